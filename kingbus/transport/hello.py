"""Decides whether to accept a connection from another node, based on the handshake message (the hello) with which every
such connection begins.

The decision uses the cluster membership that this node has applied. The order of the checks matters: a sender is told
that it was removed only after it has named this cluster. An unknown sender is refused only if this node's membership is
at least as new as the sender's, because otherwise the sender may be a leader that was added since. This module must not
depend on sockets.
"""

from dataclasses import dataclass
from enum import Enum

from kingbus.base.errors import DIFFERENT_LOGS_ADVICE, DIFFERENT_LOGS_TEXT
from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.errors import MembershipError
from kingbus.base.membership.member import normalize_url
from kingbus.base.pb import peer_pb2
from kingbus.transport.codec import PROTOCOL
from kingbus.version import FULL_STOP_UPGRADE_ADVICE, is_release_before

# At most this many of the addresses that another node lists in its handshake are considered. The limit is far above the
# number of addresses that a machine has.
PEER_URLS_MAX = 16


class Lane(Enum):
    """The kinds of traffic between two nodes. Each kind (a lane) uses its own connection, so that large log entries do
    not delay votes and heartbeats.
    """

    URGENT = "urgent"
    """The connection between two nodes for Raft votes, heartbeats and responses. These messages are small, and must not
    wait behind large log entries.
    """
    APPEND = "append"
    """The connection between two nodes for Raft log entries and snapshots, which must arrive in order."""
    CALL = "call"
    """A connection between two nodes for RPC requests and their replies. A cluster member may send many requests on one
    connection; any other caller only one.
    """


class Refusal:
    """The reason codes with which a node refuses another node's connection during the handshake."""

    VERSION = "version"
    CLUSTER = "cluster-mismatch"
    RECEIVER = "wrong-receiver"
    REMOVED = "removed"
    UNKNOWN = "unknown-member"
    BUSY = "busy"
    MALFORMED = "malformed"
    CERTIFICATE = "certificate"
    PLAIN = "plain"
    DISPLACED = "displaced"
    UNREACHED = "unreached"


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The decision on another node's handshake message: accepted, or refused with a code and a reason.

    `is_member` is true if the sender is a cluster member, as far as this node knows. `is_remote` marks a member that is
    not in this node's membership list yet. `peer_urls` are the sender's, if it has a newer membership than this node.
    `is_newcomer` marks a member that was added but has never taken part, and may only request what it needs to start.
    """

    lane: Lane | None = None
    code: str = ""
    reason: str = ""
    is_member: bool = False
    is_remote: bool = False
    is_newcomer: bool = False
    peer_urls: tuple[str, ...] = ()

    @property
    def accepted(self) -> bool:
        """Whether this node accepts the other node's handshake, and so keeps the connection open."""
        return not self.code

    @property
    def takes_calls(self) -> bool:
        """Whether the connecting node may reuse this connection for more than one RPC request, which only cluster
        members may.
        """
        return self.lane is Lane.CALL and self.is_member

    def reply(self) -> peer_pb2.HelloReply:
        """Build the handshake reply that tells the connecting node whether its connection is accepted, and
        if not, why.
        """
        return peer_pb2.HelloReply(
            accepted=self.accepted, code=self.code, reason=self.reason, takes_calls=self.takes_calls
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class OldestPeer:
    """The oldest node that is accepted. By default, every node is."""

    command_version: int = 1
    release: str = "0.0.0"

    def accepts(self, hello: peer_pb2.Hello) -> bool:
        """Judge a member by its command version. Other callers send none, and are judged by their release."""
        if hello.command_version:
            return hello.command_version >= self.command_version
        return not is_release_before(hello.version, self.release)


ANY_PEER = OldestPeer()


def logs_differ(own_id: int, other_id: int) -> bool:
    """Return whether two log ids are both known, and are not the same."""
    return bool(own_id and other_id) and own_id != other_id


def judge(
    hello: peer_pb2.Hello, *, member_id: int, cluster: Cluster, log_id: int = 0, oldest: OldestPeer = ANY_PEER
) -> Verdict:
    """Decide whether to accept a connection from another node, given that node's handshake message and this node's view
    of the cluster membership.

    A node that does not know the cluster yet may connect to send a request, with 0 for the ids that it does not know.
    Which methods such a node may call is checked elsewhere.
    """
    if hello.protocol != PROTOCOL:
        return Verdict(
            code=Refusal.VERSION,
            reason=f"the connecting node (kingbus {hello.version!r}) uses peer protocol "
            f"{hello.protocol} instead of {PROTOCOL}",
        )
    try:
        lane = Lane(hello.lane)
    except ValueError:
        return Verdict(code=Refusal.MALFORMED, reason=f"lane {hello.lane!r} is unknown")
    is_call = lane is Lane.CALL
    if hello.cluster_id != cluster.cluster_id and not (is_call and hello.cluster_id == 0):
        own = f"a member of {cluster.cluster_id:x}" if cluster.cluster_id else "in no cluster yet"
        return Verdict(code=Refusal.CLUSTER, reason=f"cluster {hello.cluster_id:x}, this is {own}")
    if logs_differ(log_id, hello.log_id):
        return Verdict(code=Refusal.CLUSTER, reason=f"{DIFFERENT_LOGS_TEXT}; {DIFFERENT_LOGS_ADVICE}")
    if hello.receiver != member_id and not (is_call and hello.receiver == 0):
        return Verdict(code=Refusal.RECEIVER, reason=f"meant for member {hello.receiver:x}, this is {member_id:x}")
    if hello.sender in cluster.removed:
        return Verdict(code=Refusal.REMOVED, reason=f"member {hello.sender:x} was removed from the cluster")
    if not oldest.accepts(hello):
        return Verdict(
            code=Refusal.VERSION,
            reason=f"the connecting node (kingbus {hello.version!r}) is older than {oldest.release}, and cannot run "
            f"beside this version: {FULL_STOP_UPGRADE_ADVICE}",
        )
    return _decide_if_sender_may_connect(hello, lane, cluster)


def _decide_if_sender_may_connect(hello: peer_pb2.Hello, lane: Lane, cluster: Cluster) -> Verdict:
    urls = _extract_valid_peer_urls(hello) if hello.members_index > cluster.index else ()
    if hello.cluster_id and hello.sender in cluster:
        return Verdict(lane=lane, is_member=True, peer_urls=urls)
    if lane is Lane.CALL:
        return Verdict(lane=lane)
    if hello.members_index <= cluster.index:
        return Verdict(code=Refusal.UNKNOWN, reason=f"member {hello.sender:x} is not in the cluster")
    if not urls:
        return Verdict(
            code=Refusal.UNKNOWN,
            reason=f"the connecting member {hello.sender:x} is not known to this node yet, and sent no usable peer URL",
        )
    return Verdict(lane=lane, is_member=True, is_remote=True, peer_urls=urls)


def _extract_valid_peer_urls(hello: peer_pb2.Hello) -> tuple[str, ...]:
    found = []
    for url in hello.peer_urls[:PEER_URLS_MAX]:
        try:
            found.append(normalize_url(url))
        except MembershipError:
            continue
    return tuple(found)
