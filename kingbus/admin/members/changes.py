"""The admin API routes that list, add, update, remove and replace the nodes of the Raft cluster, and that transfer
leadership.
"""

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import trio

from kingbus.admin.api import schema
from kingbus.admin.api.errors import BadRequestError, ConflictError, NotFoundError
from kingbus.admin.api.member_requests import Forward, unpacked
from kingbus.admin.channels.part import ChannelPart
from kingbus.admin.common.audit import AuditLogWriter, redact_request_body
from kingbus.admin.common.operation import (
    WRITE_ROUTE_ERROR_STATUSES,
    AppliedRaftState,
    ForwardedLeaderOperation,
    HttpRequestContext,
    LeaderRoute,
    LostReplyRetryRule,
    Route,
)
from kingbus.admin.common.proposals import propose
from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.admin.members import models
from kingbus.admin.members.renewal import MemberReplacement, revoke_join_tokens_used_by_name
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.errors import NotALearnerError, NotAVoterError
from kingbus.base.membership.member import Member, normalize_url
from kingbus.base.pb.command_pb2 import Command, MemberAttributes
from kingbus.base.problems import SELF_REMOVAL_AUDIT_TEXT, Problem, get_problem_kind
from kingbus.base.security.secrets import WrongKeyError
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.raft.errors import ProposalDroppedError
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.authentication import carry_over_login_requirement
from kingbus.relay.state.relay_state import RelayState

SET_MEMBER_ATTRIBUTES_PATH: Final = "/internal/attributes"
_MEMBER_ROUTE_ERROR_STATUSES: Final = (*WRITE_ROUTE_ERROR_STATUSES, 410)

_log = get_logger("admin")


def member_list_from_state(applied: AppliedRaftState, _body: object) -> Any:
    """Build the list of cluster members from this node's own state. It serves as the reply to a membership change that
    succeeded although the leader's reply was lost.
    """
    return schema.dump_models(describe_members(applied.cluster, applied.cluster_wide_state))


def was_member_added(applied: AppliedRaftState, body: Any) -> bool:
    """Return whether the member that an `AddMember` body describes is now in the cluster."""
    added = applied.cluster.named(body["name"])
    return added is not None and normalize_url(body["peer_url"]) in added.peer_urls


def _was_member_replaced(applied: AppliedRaftState, body: Any) -> bool:
    by = applied.cluster.named(body.get("new_name") or "")
    return by is not None and not by.learner


@dataclass(eq=False, kw_only=True)
class MemberOperations:
    """The admin operations that list and change the nodes of the Raft cluster.

    `name` is this node's name. `dial_back` checks that a joining node is reachable, and `drain` makes a node send its
    replicas to other nodes. `source_problems` returns the replication problems of all channels.
    """

    TAG = "members"

    name: str
    node: RaftDriver
    relays: RelayStateMachine
    keys: ClusterKeyDistributor
    dial_back: Callable[..., Awaitable[None]]
    drain: Callable[[int], Awaitable[None]]
    channel_parts: Callable[[], Sequence[ChannelPart]]
    forward: Forward
    audit: AuditLogWriter
    renewal: MemberReplacement
    source_problems: Callable[[], Iterable[Problem]]

    @Route(
        "GET",
        "/cluster",
        role=AdminApiRole.READ,
        summary="List the cluster's members, and show which is the leader",
        reveals_no_channel_data=True,
        reveals_no_table_data=True,
    )
    def cluster(self) -> list[models.ClusterMemberData]:
        status = self.node.status()
        leader, up = schema.member_id_text(status.leader_id), set(map(schema.member_id_text, status.up))
        return [
            models.ClusterMemberData(**dict(member), is_leader=member.id == leader, is_up=member.id in up)
            for member in self.list_members()
        ]

    @Route(
        "GET",
        "/members",
        role=AdminApiRole.READ,
        summary="The members",
        reveals_no_channel_data=True,
        reveals_no_table_data=True,
    )
    def list_members(self) -> list[models.MemberData]:
        return describe_members(self.node.cluster, self.relays.state)

    def _check_new_leader_can_replicate(self) -> None:
        """Raise ConflictError if the source currently refuses the relay's login. The present leader may still have a
        working connection, but a new leader would have to log in again and could not replicate.
        """
        for each in self.source_problems():
            if get_problem_kind(each.code).may_mean_refused_login:
                raise ConflictError(
                    f"the node {self.name} must keep leading the cluster, because {each.text}", hint=each.advice
                )

    def _resolve_wildcard_peer_url(self, request: models.AddMember, call: HttpRequestContext) -> models.AddMember:
        try:
            return request.seen_from(call.host)
        except ValueError as error:
            raise BadRequestError(str(error)) from None

    @LeaderRoute(
        "POST",
        "/members",
        role=AdminApiRole.ADMIN,
        summary="Add a member",
        audit_words="add/added a member",
        needs_peer_port=True,
        dials=("peer_url",),
        prepare_request_method=_resolve_wildcard_peer_url,
        retry_rule=LostReplyRetryRule(
            already_done_http_status=409, is_done=was_member_added, build_success_reply=member_list_from_state
        ),
    )
    async def add(self, request: models.AddMember) -> list[models.MemberData]:
        """Add a node to the Raft cluster and return the list of members. A joining node can safely repeat
        its request.
        """
        is_added = await self.validate_joining_member(request)
        await revoke_join_tokens_used_by_name(self.node, self.relays, request.name)
        return await self.add_validated_member(request, is_added=is_added)

    async def validate_joining_member(self, request: models.AddMember) -> bool:
        """Check that a joining node has the right cluster key and is reachable at its peer URL, and raise an error if
        not. Return whether an earlier attempt has already added the node.
        """
        await self._require_joiner_has_cluster_key(request)
        if not request.dial_back:
            return False
        await self.dial_back(request.peer_url, name=request.name, token=request.dial_back)
        known = self.node.cluster.named(request.name)
        if known is None or normalize_url(request.peer_url) not in known.peer_urls:
            return False
        _require_same_role_on_join_retry(request, known)
        return True

    async def add_validated_member(self, request: models.AddMember, *, is_added: bool) -> list[models.MemberData]:
        """Add a member to the cluster after `validate_joining_member` has accepted it, and return the member list."""
        if is_added:
            return self.list_members()
        admin_urls = [request.admin_url] if request.admin_url is not None else []
        member = await self.node.membership.add(
            request.name,
            [request.peer_url],
            admin_urls,
            learner=request.learner or request.promote,
            promote=request.promote,
        )
        _log.info("member added", name=member.name, id=f"{member.id:x}", learner=member.learner)
        return self.list_members()

    async def _require_joiner_has_cluster_key(self, request: models.AddMember) -> None:
        """Raise ConflictError if the joining node is configured with a different encryption key than the cluster's.
        Such a node could not decrypt the stored passwords and would shut down.
        """
        if not request.key_id:
            return
        announced = self.relays.state.cluster_key
        key_id = announced.key_id if announced is not None else (await self.keys.wait_for_cluster_key()).key_id
        if request.key_id != key_id:
            raise ConflictError(
                f"{request.name} has cluster key {request.key_id}, but the cluster has {key_id}",
                hint=WrongKeyError.hint,
            )

    @LeaderRoute(
        "PUT",
        "/members",
        role=AdminApiRole.ADMIN,
        summary="Move a member to another peer URL",
        audit_words="move/moved a member to another peer URL",
        error_statuses=_MEMBER_ROUTE_ERROR_STATUSES,
        needs_peer_port=True,
        dials=("new_peer_url",),
    )
    async def update(self, request: models.UpdateMember) -> list[models.MemberData]:
        member = self.node.cluster.find(request.name)
        if member.peer_urls == (normalize_url(request.new_peer_url),):
            # The member already has the requested peer URL, perhaps from an earlier attempt, so there is nothing to
            # change.
            return self.list_members()
        await self.node.membership.update(member.id, [request.new_peer_url])
        _log.info("member moved", name=member.name, peer_url=request.new_peer_url)
        return self.list_members()

    @contextlib.asynccontextmanager
    async def _moving_replicas_off(self, member: Member) -> AsyncIterator[None]:
        """Have the node and the guards send a member's replicas to other nodes, before the block removes it."""
        with contextlib.ExitStack() as stack:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.drain, member.id)
                for part in self.channel_parts():
                    nursery.start_soon(part.prepare_removal, member.id, stack)
            yield
        with contextlib.suppress(KingbusError, ProposalDroppedError):  # The removal has succeeded all the same.
            for part in self.channel_parts():
                await part.note_removal(member)

    async def _audit_own_removal(
        self, request: models.RemoveMember | models.ReplaceMember, call: HttpRequestContext
    ) -> models.RemoveMember | models.ReplaceMember:
        """If the request removes this very node from the cluster, write its audit log entry now, because a removed node
        can no longer write to the audit log.
        """
        member_id = request.id if isinstance(request, models.RemoveMember) else None
        own_id = schema.member_id_text(self.node.status().member_id)
        if (member_id == own_id) if member_id else (request.name == self.name):
            await self.audit.record_request(
                who=call.caller.name,
                address=call.host or "",
                action=call.action,
                details=redact_request_body(call.body),
                refusal=SELF_REMOVAL_AUDIT_TEXT,
            )
        return request

    @LeaderRoute(
        "DELETE",
        "/members",
        role=AdminApiRole.ADMIN,
        summary="Remove a member",
        audit_words="remove/removed a member",
        error_statuses=_MEMBER_ROUTE_ERROR_STATUSES,
        prepare_request_method=_audit_own_removal,
        retry_rule=LostReplyRetryRule(already_done_http_status=410, build_success_reply=member_list_from_state),
    )
    async def remove(self, request: models.RemoveMember) -> list[models.MemberData]:
        if request.id is not None:
            what = f"member {request.name!r} with id {request.id}"
            member = self.node.cluster.require(int(request.id, 16), what=what)
        else:
            member = self.node.cluster.find(request.name)
        if request.peer_url is not None and normalize_url(request.peer_url) not in member.peer_urls:
            raise NotFoundError(f"member {member.name} has no peer URL {request.peer_url}")
        if member.name == self.name:
            self._check_new_leader_can_replicate()
        # Check that the member may be removed before its replicas are sent to other nodes.
        await self.node.membership.check_removal(member.id)
        async with self._moving_replicas_off(member):
            await self.node.membership.remove(member.id)
        _log.info("member removed", name=member.name, id=f"{member.id:x}")
        return self.list_members()

    @LeaderRoute(
        "POST",
        "/members/promote",
        role=AdminApiRole.ADMIN,
        summary="Make a learner a voter",
        audit_words="make/made a learner a voter",
        error_statuses=_MEMBER_ROUTE_ERROR_STATUSES,
    )
    async def promote(self, request: models.NameMember) -> list[models.MemberData]:
        member = self.node.cluster.find(request.name)
        if member.learner:
            # Ignore the error if the learner has become a voter by itself while this request waited.
            with contextlib.suppress(NotALearnerError):
                await self.node.membership.promote(member.id)
                _log.info("member promoted", name=member.name)
        return self.list_members()

    @LeaderRoute(
        "POST",
        "/members/demote",
        role=AdminApiRole.ADMIN,
        summary="Make a voter a learner",
        audit_words="make/made a voter a learner",
        error_statuses=_MEMBER_ROUTE_ERROR_STATUSES,
    )
    async def demote(self, request: models.NameMember) -> list[models.MemberData]:
        member = self.node.cluster.find(request.name)
        if member.learner:
            return self.list_members()
        if member.name == self.name:
            self._check_new_leader_can_replicate()
        with contextlib.suppress(NotAVoterError):
            await self.node.membership.demote(member.id)
            _log.info("member demoted", name=member.name)
        return self.list_members()

    async def _prepare_replace_request(
        self, request: models.ReplaceMember, call: HttpRequestContext
    ) -> models.ReplaceMember:
        if request.new_name is None:
            return self.renewal.add_member_details_to_request(request)
        await self._audit_own_removal(request, call)
        return request

    @LeaderRoute(
        "POST",
        "/members/replace",
        role=AdminApiRole.ADMIN,
        summary="Replace a cluster member with an empty node of the same name, or with another node",
        audit_words="replace/replaced a member",
        error_statuses=_MEMBER_ROUTE_ERROR_STATUSES,
        needs_peer_port=True,
        dials=("peer_url",),
        prepare_request_method=_prepare_replace_request,
        retry_rule=LostReplyRetryRule(
            already_done_http_status=410, is_done=_was_member_replaced, build_success_reply=member_list_from_state
        ),
    )
    async def replace(self, request: models.ReplaceMember) -> list[models.MemberData]:
        if request.new_name is None:
            await self.renewal.replace_with_empty_node(request)
            return self.list_members()
        replaced = self.node.cluster.find(request.name)
        if replaced.name == self.name:
            self._check_new_leader_can_replicate()
        await revoke_join_tokens_used_by_name(self.node, self.relays, request.new_name)
        peer_urls = [request.peer_url] if request.peer_url is not None else []
        admin_urls = [request.admin_url] if request.admin_url is not None else []
        if not peer_urls:
            self.node.cluster.find(request.new_name)  # A mistyped name should move no replica.
        async with self._moving_replicas_off(replaced):
            member = await self.node.membership.replace(replaced.id, request.new_name, peer_urls, admin_urls)
        _log.info("member replaced", name=replaced.name, by=member.name, id=f"{member.id:x}")
        return self.list_members()

    @LeaderRoute(
        "POST",
        "/leader/transfer",
        role=AdminApiRole.OPERATE,
        summary="Transfer leadership",
        audit_words="transfer/transferred leadership",
        body_is_optional=True,
        error_statuses=_MEMBER_ROUTE_ERROR_STATUSES,
    )
    async def transfer(self, request: models.TransferLeader) -> models.LeaderData:
        """Transfer the Raft leadership to another member, and return the new leader's id and name."""
        target = self.node.cluster.find(request.name) if request.name else None
        if target is not None and target.learner:
            raise ConflictError(f"member {target.name} is a learner and cannot lead")
        if target is None or target.name != self.name:
            self._check_new_leader_can_replicate()
        leader_id = await self.node.handover.transfer(target.id if target else None)
        leader = self.node.cluster.require(leader_id)
        return models.LeaderData(id=schema.member_id_text(leader.id), name=leader.name)

    async def publish_own_attributes(self, attributes: MemberAttributes) -> None:
        """Store the attributes that this node publishes about itself, such as its version and admin URLs, in the Raft
        log, and wait until they are applied here.
        """
        await self.forward("PUT", SET_MEMBER_ATTRIBUTES_PATH, attributes)

    @ForwardedLeaderOperation("PUT", SET_MEMBER_ATTRIBUTES_PATH)
    async def set_attributes(self, body: object) -> str:
        """On the leader, store the attributes that a member publishes about itself, such as its version and
        admin URLs.
        """
        attributes = unpacked(body, MemberAttributes())
        self.node.cluster.require(attributes.member_id)
        carry_over_login_requirement(attributes, self.relays.state.members.get(attributes.member_id))
        await propose(self.node, self.relays.state, Command(member_attributes=attributes))
        return ""


def _require_same_role_on_join_retry(request: models.AddMember, known: Member) -> None:
    """When a node repeats its join request, raise ConflictError if it now asks to be a Raft learner but was added as a
    voter, or the reverse.
    """
    if request.learner and not (known.learner and not known.promote):
        is_now = "will become a voter" if known.learner else "is already a voter"
        raise ConflictError(f"member {known.name} {is_now}", hint="join without --learner")
    if request.promote and known.learner and not known.promote:
        raise ConflictError(
            f"member {known.name} is already a learner (without a vote), and was not added to become a voter",
            hint="join with --learner; the node can be promoted to a voter afterwards",
        )


def describe_members(cluster: Cluster, state: RelayState) -> list[models.MemberData]:
    """Build the admin API's list of cluster nodes, sorted by name. A member has the admin URLs that it has announced,
    or else those with which it was added.
    """
    announced = {member.id: state.members.get(member.id) or MemberAttributes() for member in cluster}
    return [
        models.MemberData(
            id=schema.member_id_text(member.id),
            name=member.name,
            peer_urls=list(member.peer_urls),
            admin_urls=list(announced[member.id].admin_urls or member.admin_urls),
            is_learner=member.learner,
            version=announced[member.id].version or None,
        )
        for member in sorted(cluster, key=lambda member: member.name)
    ]
