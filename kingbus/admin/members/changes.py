"""The admin API routes that list, add, update, remove and replace the nodes of the Raft cluster, and that transfer
leadership.

`member replace NAME` replaces a member that lost its data with a new member of the same name. A name and a peer URL
cannot be in use twice, so this takes two changes. The old member is removed, and a learner with a new id is added,
which is promoted once it has caught up. No majority is lost in between, because the old member is down anyway. An
interrupted request can be repeated.
"""

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

import trio

from kingbus.admin.api import schema
from kingbus.admin.api.errors import BadRequestError, ConflictError, GoneError, NotFoundError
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
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.errors import DuplicateMemberError, NotALearnerError, NotAVoterError
from kingbus.base.membership.member import Member, normalize_url, normalize_urls
from kingbus.base.pb.command_pb2 import Command, JoinToken, MemberAttributes
from kingbus.base.problems import SELF_REMOVAL_AUDIT_TEXT, Problem, get_problem_kind
from kingbus.base.security.secrets import WrongKeyError
from kingbus.base.texts import format_shell_arguments
from kingbus.cluster.node.dial_back import is_replacement_member
from kingbus.cluster.node.discovery import CLUSTER_INFO_RPC_METHOD, PEER_QUERY_SECONDS_MAX, ClusterInfoReply
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.raft.errors import ProposalDroppedError
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.authentication import carry_over_login_requirement
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.relay_state import RelayState
from kingbus.transport.transport import Transport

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


@dataclass(eq=False, kw_only=True)
class MemberReplacement:
    """Carries out `kingbus member replace`, which replaces a cluster node that lost its data by an empty node of the
    same name. `states` returns the states of all replication channels.
    """

    node: RaftDriver
    relays: RelayStateMachine
    transport: Transport
    states: Callable[[], Iterable[RelayState]]
    _lock: trio.Lock = field(default_factory=trio.Lock, init=False)

    def add_member_details_to_request(self, request: models.ReplaceMember) -> models.ReplaceMember:
        """Add the id, Raft role and URLs of the node being replaced to the request. If the request is resent after the
        node was already removed, the leader can still add its replacement.
        """
        member = self.node.cluster.named(request.name)
        if member is None:
            return request
        known = {
            "id": schema.member_id_text(member.id),
            "learner": not _is_or_will_be_voter(member),
            "peer_url": request.peer_url or member.peer_urls[0],
            "admin_url": request.admin_url or next(iter(member.admin_urls), None),
        }
        return request.model_copy(update=known)

    async def replace_with_empty_node(self, request: models.ReplaceMember) -> None:
        """On the Raft leader, remove a node that is down from the cluster, and add an empty node of the same name in
        its place. Raises ConflictError if the node is still up, and other KingbusErrors if a membership change fails.
        """
        async with self._lock:
            cluster = self.node.cluster
            urls = normalize_urls([request.peer_url] if request.peer_url is not None else [])
            admin_urls = [request.admin_url] if request.admin_url is not None else []
            former_id = int(request.id or "0", 16)
            if cluster.named(request.name) is None and request.name in cluster.removed_names:
                if not urls:
                    raise GoneError(
                        f"member {request.name!r} was removed, so its peer URL is unknown",
                        hint="repeat the command with the node's peer URL: "
                        f"kingbus member replace {format_shell_arguments(request.name)} --peer-url URL",
                    )
                new = await self._add_replacement_member(request.name, urls, admin_urls, votes=not request.learner)
                await self._copy_listener_configs(former_id, new)
                return
            old = cluster.find(request.name)
            # If an interrupted `member replace` has already added this member as the replacement, finish that attempt
            # by copying the old member's settings for replica connections.
            if is_replacement_member(old, cluster):
                await self._copy_listener_configs(former_id, old)
            if set(urls) <= set(old.peer_urls):
                urls = old.peer_urls
                if await self._is_pending_replacement(old):
                    return
            elif (owner := cluster.at(urls[0])) is not None:
                raise DuplicateMemberError(f"peer URL {urls[0]} belongs to {owner.name}")
            await self._require_member_is_down(old)
            await self.node.membership.remove(old.id)
            new = await self._add_replacement_member(
                old.name, urls, admin_urls or old.admin_urls, votes=_is_or_will_be_voter(old)
            )
            await self._copy_listener_configs(old.id, new)

    async def _add_replacement_member(
        self, name: str, urls: Iterable[str], admin_urls: Iterable[str], *, votes: bool
    ) -> Member:
        await revoke_join_tokens_used_by_name(self.node, self.relays, name)
        member = await self.node.membership.add(name, list(urls), list(admin_urls), learner=True, promote=votes)
        _log.info("member replaced", name=name, id=f"{member.id:x}")
        return member

    async def _is_pending_replacement(self, member: Member) -> bool:
        """Return whether an earlier `member replace` added this member, and its empty node has not started or caught up
        yet. A repeated request then has nothing to do.
        """
        if not is_replacement_member(member, self.node.cluster):
            return False
        active = self.node.peers.active()
        if member.id in active:
            return member.promote
        if member.id in self.relays.state.members or self.node.peers.was_heard(member.id):
            return False
        # Ask the other nodes whether this member has ever been running. A node that has seen it would refuse an empty
        # node under the same member id, so the member must then be replaced again.
        for other in active - {self.node.member_id}:
            with suppress(KingbusError, ValueError):
                reply = await self.transport.call(other, CLUSTER_INFO_RPC_METHOD, timeout=PEER_QUERY_SECONDS_MAX)
                if member.id in ClusterInfoReply.decode(reply.body).bootstrapped:
                    return False
        return True

    async def _require_member_is_down(self, member: Member) -> None:
        """Raise ConflictError if the node that is to be replaced is still running. Wait up to two election timeouts
        first, because a node that was just stopped still appears to be up.
        """
        node = self.node
        if member.id != node.member_id:
            with trio.move_on_after(2 * node.settings.election_seconds):
                while member.id in node.peers.active() or not node.peers.can_judge_liveness:
                    node.check_leader()
                    await node.wait_for_next_iteration()
                return
        raise ConflictError(
            f"{member.name} is up, and replacing it with an empty node would discard its copy of the Raft log",
            hint="if the node's data is damaged, stop the node and repeat `kingbus member replace`",
        )

    async def _copy_listener_configs(self, old_id: int, new: Member) -> None:
        if old_id not in self.node.cluster.removed:
            return
        for state in self.states():
            if (stored := state.servers.get(old_id)) is not None and new.id not in state.servers:
                config = copy_protobuf_message(stored)
                config.member_id = new.id
                await propose(self.node, self.relays.state, Command(server_config=config))


def _is_or_will_be_voter(member: Member) -> bool:
    return member.promote or not member.learner


async def revoke_join_tokens_used_by_name(node: RaftDriver, relays: RelayStateMachine, name: str) -> None:
    """Before a member name is reused, revoke the join tokens with which an earlier node of that name joined.

    Otherwise the old token's record would prevent the new node, if it joins without a token, from requesting the
    cluster's encryption key.
    """
    if node.cluster.named(name) is not None:
        return
    for token in [each for each in relays.state.join_tokens.values() if each.used_by == name]:
        revoked = JoinToken(id=token.id, revoked=True)
        await propose(node, relays.state, Command(join_token=revoked))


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
