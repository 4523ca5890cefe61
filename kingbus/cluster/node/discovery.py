"""Implements the RPCs with which a starting node finds out what runs at a peer URL.

A member answers `cluster` with the member list, and `health` with its Raft role. A node without a log answers `empty`.

Non-members may call them, because a starting or joining node knows only an address. If the cluster requires TLS
certificates, a non-member gets the full member list only by naming a member that was added but has never run. Bodies
are JSON, with hexadecimal ids. This module must not depend on sockets.
"""

import json
from collections.abc import Callable, Collection, Mapping
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from typing import Any

from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.member import Member
from kingbus.base.texts import describe_json_error
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.transport.call import call_url
from kingbus.transport.connection import Dial, dial
from kingbus.transport.errors import CallRefusedError, PeerUnreachableError
from kingbus.transport.transport import Transport

CLUSTER_INFO_RPC_METHOD = "cluster"
HEALTH_RPC_METHOD = "health"
EMPTY_NODE_RPC_METHOD = "empty"
# The timeout for asking another node about its cluster or health. It is generous, because a running member answers in
# milliseconds.
PEER_QUERY_SECONDS_MAX = 3.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterInfoReply:
    """A member's description of its cluster, sent to a node that is starting or joining: the member list, the leader,
    and the members known to have run before (`bootstrapped`).

    `key_id` identifies the cluster's secret key without revealing it, and is empty if unknown. `origin_id` is the
    cluster's original id, if a recovery has changed the id. `acknowledged` maps each member to the newest Raft term and
    index that it acknowledged while the replying member was leader. `requires_tls` says whether members must present
    certificates.
    """

    cluster: Cluster
    member_id: int
    leader_id: int
    bootstrapped: frozenset[int]
    key_id: str = ""
    origin_id: int = 0
    acknowledged: Mapping[int, tuple[int, int]] = field(default_factory=dict)
    requires_tls: bool = False
    log_id: int = 0
    has_leader: bool = False
    """Whether the member knows a leader. Another member's `leader_id` is hidden from a caller that may not see it."""
    last_index: int = 0
    """The end of the member's log."""
    is_current: bool = True
    """False while the member replays its log after a start or an election, and so may not know who has run."""

    def encode(self) -> bytes:
        """Encode this description of the cluster as the JSON body of the `cluster` RPC reply."""
        cluster = self.cluster
        return json.dumps(
            {
                "cluster_id": f"{cluster.cluster_id:x}",
                "index": cluster.index,
                "members": [
                    {
                        "id": f"{member.id:x}",
                        "name": member.name,
                        "peer_urls": member.peer_urls,
                        "admin_urls": member.admin_urls,
                        "learner": member.learner,
                        "promote": member.promote,
                    }
                    for member in cluster
                ],
                "removed": [f"{each:x}" for each in sorted(cluster.removed)],
                "removed_names": sorted(cluster.removed_names),
                "member_id": f"{self.member_id:x}",
                "leader_id": f"{self.leader_id:x}",
                "bootstrapped": [f"{each:x}" for each in sorted(self.bootstrapped)],
                "key_id": self.key_id,
                "origin_id": f"{self.origin_id:x}",
                "requires_tls": self.requires_tls,
                "log_id": f"{self.log_id:x}",
                "has_leader": self.has_leader,
                "last_index": self.last_index,
                "is_current": self.is_current,
                "acknowledged": {f"{each:x}": at for each, at in self.acknowledged.items()},
            }
        ).encode()

    @classmethod
    def decode(cls, data: bytes) -> ClusterInfoReply:
        """Parse a member's JSON description of its cluster. Raises ValueError if the description is malformed."""
        try:
            found: dict[str, Any] = json.loads(data)
            members = tuple(
                Member(
                    id=int(each["id"], 16),
                    name=str(each["name"]),
                    peer_urls=tuple(map(str, each["peer_urls"])),
                    admin_urls=tuple(map(str, each["admin_urls"])),
                    learner=bool(each["learner"]),
                    promote=bool(each["promote"]),
                )
                for each in found["members"]
            )
            cluster = Cluster(
                cluster_id=int(found["cluster_id"], 16),
                index=int(found["index"]),
                members=tuple(sorted(members, key=lambda member: member.id)),
                removed=frozenset(int(each, 16) for each in found["removed"]),
                removed_names=frozenset(map(str, found["removed_names"])),
            )
            return cls(
                cluster=cluster,
                member_id=int(found["member_id"], 16),
                leader_id=int(found["leader_id"], 16),
                bootstrapped=frozenset(int(each, 16) for each in found["bootstrapped"]),
                key_id=str(found["key_id"]),
                origin_id=int(found["origin_id"], 16),
                requires_tls=bool(found["requires_tls"]),
                log_id=_checked_log_id(int(found["log_id"], 16)),
                has_leader=bool(found["has_leader"]),
                last_index=int(found["last_index"]),
                is_current=bool(found["is_current"]),
                acknowledged={
                    int(each, 16): (int(term), int(index)) for each, (term, index) in found["acknowledged"].items()
                },
            )
        except (KeyError, TypeError, ValueError, AttributeError, OverflowError, RecursionError) as error:
            raise ValueError(f"not a description of a cluster: {describe_json_error(error)}") from None


def _checked_log_id(number: int) -> int:
    if not 0 <= number < 1 << 64:
        raise ValueError("the log id is not an unsigned 64-bit number")
    return number


class Stance(StrEnum):
    """What an empty node says to founding the cluster."""

    READY = "ready"
    UNSURE = "unsure"
    KNOWS_CLUSTER = "knows-cluster"


@dataclass(frozen=True, slots=True, kw_only=True)
class EmptyNodeReply:
    """An empty node's description of itself.

    `nonce` identifies its process. `cluster_id` follows from its `initial-cluster`, and is 0 unless it is a founder.
    `log_id` is the id with which it would begin the log, or 0 while it has none. `finds_all_empty` says that every
    member of which it has heard answers as an empty node.
    """

    name: str
    nonce: int
    cluster_id: int
    key_id: str
    stance: Stance
    log_id: int
    finds_all_empty: bool = False

    def encode(self) -> bytes:
        return json.dumps(asdict(self)).encode()

    @classmethod
    def decode(cls, data: bytes) -> EmptyNodeReply:
        """Parse a reply. Raises ValueError if it is malformed."""
        try:
            found = json.loads(data)
            return cls(
                name=str(found["name"]),
                nonce=int(found["nonce"]),
                cluster_id=int(found["cluster_id"]),
                key_id=str(found["key_id"]),
                stance=Stance(found["stance"]),
                log_id=_checked_log_id(int(found["log_id"])),
                finds_all_empty=bool(found["finds_all_empty"]),
            )
        except (KeyError, TypeError, ValueError, OverflowError, RecursionError) as error:
            raise ValueError(f"not a description of an empty node: {describe_json_error(error)}") from None


async def ask_if_empty(url: str, *, dial: Dial = dial) -> EmptyNodeReply | None:
    """Return what the empty node at `url` says, or None if another node runs there. Raises TransportError."""
    reply = await call_url(url, EMPTY_NODE_RPC_METHOD, timeout_seconds=PEER_QUERY_SECONDS_MAX, dial=dial)
    try:
        return EmptyNodeReply.decode(reply.body) if reply.status == 200 else None
    except ValueError as error:
        raise PeerUnreachableError(f"{url}: {error}") from None


def register_discovery_rpc_handlers(
    transport: Transport,
    node: RaftDriver,
    *,
    took_part: Callable[[int], bool] = lambda _: False,
    key_id: Callable[[], str] = lambda: "",
    origin_id: int = 0,
    requires_tls: Callable[[], bool] = lambda: False,
    log_id: Callable[[], int] = lambda: 0,
) -> None:
    """Register the `cluster` and `health` RPC handlers, with which other nodes query this node for the member list and
    its Raft role.

    `took_part` returns whether the Raft log shows that a member has run before. `key_id` returns the id of the
    cluster's secret key. `origin_id` is the cluster's original id, if a recovery has changed the id.
    """
    committed_at_start = node.status().committed

    async def cluster(caller: int, body: bytes) -> bytes:
        known = node.cluster
        seen = {
            member.id
            for member in known
            if member.id == node.member_id or node.peers.is_known_to_have_log(member.id) or took_part(member.id)
        }
        status = node.status()
        is_new_leader = status.leader_id == node.member_id and not node.leadership.is_ready
        is_closed = requires_tls()
        if is_closed and not caller:
            known = _members_for_anonymous_caller(body.decode(errors="replace"), known, seen)
            seen &= {member.id for member in known}
        return ClusterInfoReply(
            cluster=known,
            requires_tls=is_closed,
            member_id=node.member_id,
            leader_id=status.leader_id if status.leader_id in known or status.leader_id == node.member_id else 0,
            bootstrapped=frozenset(seen),
            key_id=key_id(),
            origin_id=origin_id,
            log_id=log_id(),
            has_leader=bool(status.leader_id),
            last_index=status.last_index,
            is_current=status.applied >= committed_at_start and not is_new_leader and status.catch_up is None,
            acknowledged={
                member.id: at for member in known if (at := node.peers.last_acked_term_and_index(member.id)) != (0, 0)
            },
        ).encode()

    async def health(caller: int, _body: bytes) -> bytes:
        if requires_tls() and not caller:
            raise CallRefusedError(403, "health: only for members, because this cluster requires peer certificates")
        status = node.status()
        return json.dumps(
            {
                "member_id": f"{status.member_id:x}",
                "role": status.role,
                "leader_id": f"{status.leader_id:x}",
                "applied": status.applied,
            }
        ).encode()

    transport.register(CLUSTER_INFO_RPC_METHOD, cluster, strangers=True)
    transport.register(HEALTH_RPC_METHOD, health, strangers=True)


def _members_for_anonymous_caller(name: str, cluster: Cluster, seen: Collection[int]) -> Cluster:
    """Return the part of the cluster's membership that an unauthenticated node called `name` may see.

    If a member of that name was added but has never run, the node needs to join and sees all members. If that member
    has run before, the node sees only that member. A node with an unknown name sees no members.
    """
    member = cluster.named(name)
    if member is not None and member.id not in seen:
        return cluster
    return replace(cluster, members=() if member is None else (member,), removed_names=frozenset())


async def fetch_cluster_info(url: str, *, name: str = "", dial: Dial = dial) -> ClusterInfoReply:
    """Fetch the cluster's member list and leader from the member at the peer URL `url`. Raises TransportError on
    failure.

    `name` is the calling node's name.
    """
    reply = await call_url(
        url, CLUSTER_INFO_RPC_METHOD, name.encode(), timeout_seconds=PEER_QUERY_SECONDS_MAX, dial=dial
    )
    if reply.status != 200:
        raise PeerUnreachableError(f"{url}: {reply.message or f'status {reply.status}'}")
    try:
        return ClusterInfoReply.decode(reply.body)
    except ValueError as error:
        raise PeerUnreachableError(f"{url}: {error}") from None
