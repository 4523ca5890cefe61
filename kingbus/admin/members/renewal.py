"""Replaces a member that lost its data with a new member of the same name: `member replace NAME`.

A name and a peer URL cannot be in use twice, so this takes two changes. The old member is removed, and a learner with a
new id is added, which is promoted once it has caught up. No majority is lost in between, because the old member is down
anyway. An interrupted request can be repeated.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field

import trio

from kingbus.admin.api import schema
from kingbus.admin.api.errors import ConflictError, GoneError
from kingbus.admin.common.proposals import propose
from kingbus.admin.members import models
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.membership.errors import DuplicateMemberError
from kingbus.base.membership.member import Member, normalize_urls
from kingbus.base.pb.command_pb2 import Command, JoinToken
from kingbus.base.texts import format_shell_arguments
from kingbus.cluster.node.dial_back import is_replacement_member
from kingbus.cluster.node.discovery import CLUSTER_INFO_RPC_METHOD, PEER_QUERY_SECONDS_MAX, ClusterInfoReply
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.relay_state import RelayState
from kingbus.transport.transport import Transport

_log = get_logger("admin")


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
