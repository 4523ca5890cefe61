"""Implements the peer calls `cluster` and `health`, by which members report on the cluster.

Nodes that are not members may call both, because a node that starts or joins knows only an address.
In a cluster that requires certificates, such a node sees other members only if it has the name of
an expected member. Bodies are JSON, and ids are hexadecimal. This module must not depend on
sockets.
"""

import json
import ssl
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from kingbus.membership.cluster import Cluster
from kingbus.membership.member import Member
from kingbus.node.raft_driver import RaftDriver
from kingbus.pb import peer_pb2
from kingbus.texts import describe_json_error
from kingbus.transport.call import call_url
from kingbus.transport.connection import Dial, dial
from kingbus.transport.errors import CallRefusedError, PeerUnreachableError
from kingbus.transport.transport import Transport

CLUSTER_CALL_METHOD = "cluster"
HEALTH_CALL_METHOD = "health"
# The timeout for asking another node about its cluster or health. It is generous, because a running
# member answers in milliseconds.
PEER_QUERY_SECONDS_MAX = 3.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterAnswer:
    """A member's reply to the `cluster` call: the membership, the leader, and who has taken part.

    `key_id` identifies the announced cluster key without revealing it (empty if unknown).
    `origin_id` is the cluster id that replicas and the source know, if it differs from the current
    id. `acknowledged` maps members to the newest term and index that they acknowledged to this
    member while it led. `requires_tls` is true if members refuse peers without a certificate.
    """

    cluster: Cluster
    member_id: int
    leader_id: int
    bootstrapped: frozenset[int]
    key_id: str = ""
    origin_id: int = 0
    acknowledged: Mapping[int, tuple[int, int]] = field(default_factory=dict)
    requires_tls: bool = False

    def encode(self) -> bytes:
        """Encode the answer as JSON."""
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
                "acknowledged": {f"{each:x}": at for each, at in self.acknowledged.items()},
            }
        ).encode()

    @classmethod
    def decode(cls, data: bytes) -> "ClusterAnswer":
        """Parse a member's JSON description of its cluster. Raises ValueError if the description is
        malformed.
        """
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
                removed_names=frozenset(map(str, found.get("removed_names", ()))),
            )
            return cls(
                cluster=cluster,
                member_id=int(found["member_id"], 16),
                leader_id=int(found["leader_id"], 16),
                bootstrapped=frozenset(int(each, 16) for each in found["bootstrapped"]),
                key_id=str(found.get("key_id", "")),
                origin_id=int(found.get("origin_id", "0"), 16),
                requires_tls=bool(found.get("requires_tls", False)),
                acknowledged={
                    int(each, 16): (int(term), int(index))
                    for each, (term, index) in found.get("acknowledged", {}).items()
                },
            )
        except (KeyError, TypeError, ValueError, AttributeError, RecursionError) as error:
            raise ValueError(
                f"not a description of a cluster: {describe_json_error(error)}"
            ) from None


def register_discovery_calls(
    transport: Transport,
    node: RaftDriver,
    *,
    took_part: Callable[[int], bool] = lambda _: False,
    key_id: Callable[[], str] = lambda: "",
    origin_id: int = 0,
    requires_tls: Callable[[], bool] = lambda: False,
) -> None:
    """Register this node's handlers for the peer calls `cluster` and `health`.

    `took_part` returns whether a member has ever announced itself in the applied log, and `key_id`
    returns the id of the cluster key announced there. For `origin_id`, see `ClusterAnswer`.
    """

    async def cluster(caller: int, body: bytes) -> bytes:
        known = node.cluster
        seen = {
            member.id
            for member in known
            if member.id == node.member_id
            or node.peers.is_known_to_have_log(member.id)
            or took_part(member.id)
        }
        status = node.status()
        is_closed = requires_tls()
        if is_closed and not caller:
            known = _membership_visible_to(body.decode(errors="replace"), known, seen)
            seen &= {member.id for member in known}
        return ClusterAnswer(
            cluster=known,
            requires_tls=is_closed,
            member_id=node.member_id,
            leader_id=status.leader_id if status.leader_id in known else 0,
            bootstrapped=frozenset(seen),
            key_id=key_id(),
            origin_id=origin_id,
            acknowledged={
                member.id: at
                for member in known
                if (at := node.peers.acknowledgement(member.id)) != (0, 0)
            },
        ).encode()

    async def health(caller: int, _body: bytes) -> bytes:
        if requires_tls() and not caller:
            raise CallRefusedError(
                403, "health: only for members, because this cluster requires peer certificates"
            )
        status = node.status()
        return json.dumps(
            {
                "member_id": f"{status.member_id:x}",
                "role": status.role,
                "leader_id": f"{status.leader_id:x}",
                "applied": status.applied,
            }
        ).encode()

    transport.register(CLUSTER_CALL_METHOD, cluster, strangers=True)
    transport.register(HEALTH_CALL_METHOD, health, strangers=True)


def _membership_visible_to(name: str, cluster: Cluster, seen: Collection[int]) -> Cluster:
    """Return the part of the cluster's membership that an unauthenticated node called `name` may
    see.

    If a member of that name was added but has never run, the node needs to join and sees all
    members. If that member has run before, the node sees only that member. A node with an unknown
    name sees no members.
    """
    member = cluster.named(name)
    if member is not None and member.id not in seen:
        return cluster
    return replace(cluster, members=() if member is None else (member,), removed_names=frozenset())


async def ask_cluster(
    url: str,
    *,
    name: str = "",
    hello: peer_pb2.Hello | None = None,
    timeout_seconds: float = PEER_QUERY_SECONDS_MAX,
    ssl_context: ssl.SSLContext | None = None,
    dial: Dial = dial,
) -> ClusterAnswer:
    """Ask the member at a peer URL about the cluster. Raises a TransportError on failure.

    `name` is the name of the asking node. A node that is already a member also passes a `hello`.
    """
    reply = await call_url(
        url,
        CLUSTER_CALL_METHOD,
        name.encode(),
        timeout_seconds=timeout_seconds,
        hello=hello,
        ssl_context=ssl_context,
        dial=dial,
    )
    if reply.status != 200:
        raise PeerUnreachableError(f"{url}: {reply.message or f'status {reply.status}'}")
    try:
        return ClusterAnswer.decode(reply.body)
    except ValueError as error:
        raise PeerUnreachableError(f"{url}: {error}") from None
