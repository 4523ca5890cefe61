"""Sends invitations to the peer URLs of disconnected members, so that a node that starts there with an empty data
directory learns of its cluster.

Such a node's configuration may name no other member, if the node founded the cluster or joined it later. The node would
then start a second cluster, so it first listens for an invitation. An invitation only says which member to contact;
whether the node may join is decided as for any other node. This module must not depend on how a node starts.
"""

import json
import random
import socket
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Final

import trio

from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.errors import MembershipError
from kingbus.base.membership.member import Member, check_member_name, normalize_url
from kingbus.base.net.connection_limits import ConnectionLimiter, ConnectionSlot
from kingbus.base.net.open_files import PortConnectionLimits
from kingbus.base.pb import peer_pb2
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.cluster.node.discovery import PEER_QUERY_SECONDS_MAX, ask_if_empty
from kingbus.transport.call import call_url
from kingbus.transport.connection import Connection, Dial, name_of
from kingbus.transport.errors import CallRefusedError, TransportError
from kingbus.transport.security import Security
from kingbus.transport.tls import CLUSTER_NAME
from kingbus.transport.transport import Transport

INVITE_RPC_METHOD: Final = "invite"
INVITATION_INTERVAL_SECONDS: Final = 0.5
# Peeking at this many bytes of a new connection is enough to see a complete TLS ClientHello.
_TLS_PEEK_BYTES: Final = 4096
_UNGREETED_CONNECTIONS_MAX: Final = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterJoinInvitation:
    """A message from a running cluster to a node with an empty data directory, telling the node that it is registered
    as the member `name` at `peer_url`. The node then tries to join instead of creating a second cluster.

    `sender` and `sender_url` identify the member to contact.
    """

    name: str
    peer_url: str
    sender: str
    sender_url: str

    @classmethod
    def decode(cls, body: bytes) -> ClusterJoinInvitation:
        """Parse the JSON body of an `invite` RPC, with which a cluster tells an empty node that it is a member. Raises
        CallRefusedError if the body is malformed.
        """
        try:
            found = json.loads(body)
            return cls(
                name=check_member_name(found["name"]),
                peer_url=normalize_url(found["peer_url"]),
                sender=check_member_name(found["sender"]),
                sender_url=normalize_url(found["sender_url"]),
            )
        except ValueError, KeyError, TypeError, AttributeError, RecursionError, MembershipError:
            raise CallRefusedError(400, "not an invitation") from None

    @property
    def members(self) -> tuple[tuple[str, tuple[str, ...]], ...]:
        """The (name, peer URLs) pairs of the invited node and of the inviting member, for use as the `initial-cluster`
        setting when the node joins.
        """
        return (self.name, (self.peer_url,)), (self.sender, (self.sender_url,))


async def invite_disconnected_members(
    member_id: int,
    cluster: Callable[[], Cluster],
    connected: Callable[[], Collection[int]],
    dial: Dial,
    empty: set[int],
) -> None:
    """Periodically send an `invite` RPC to each disconnected member, until cancelled. A node that starts at that
    address with an empty data directory then learns of this cluster, instead of creating a second cluster.

    Every member sends these messages, so that this also works while there is no leader. The ids of the members
    that answer as empty nodes are kept in `empty`.
    """
    calling: set[int] = set()

    async def invite(member: Member, own: Member) -> None:
        is_empty = False
        for url in member.peer_urls:
            invitation = ClusterJoinInvitation(
                name=member.name, peer_url=url, sender=own.name, sender_url=own.peer_urls[0]
            )
            body = json.dumps(asdict(invitation)).encode()
            with suppress(TransportError):
                reply = await call_url(url, INVITE_RPC_METHOD, body, timeout_seconds=PEER_QUERY_SECONDS_MAX, dial=dial)
                if reply.status == 200 and (node := await ask_if_empty(url, dial=dial)) is not None:
                    is_empty |= node.name == member.name
        (empty.add if is_empty else empty.discard)(member.id)
        calling.discard(member.id)

    async with trio.open_nursery() as nursery:
        while True:
            await trio.sleep_until(next_aligned_wakeup_time(INVITATION_INTERVAL_SECONDS))
            own = cluster().get(member_id)
            if own is None or len(cluster()) == 1:
                continue
            present = connected()
            empty.difference_update(present)
            skipped = {member_id, *calling, *present}
            for member in cluster():
                if member.id not in skipped:
                    calling.add(member.id)
                    nursery.start_soon(invite, member, own)


class InvitationListener:
    """Listens on the peer port of a node that starts with an empty data directory, to detect whether an existing
    cluster already has a member `name` at this address.
    """

    def __init__(self, name: str, security: Security, *, invited: Callable[[str, str], None]) -> None:
        """Prepare the port. `invited` gets the name and peer URL of each member that sends an invitation."""
        self._name = name
        self._invited = invited
        self.transport = Transport(
            member_id=0,
            cluster=Cluster(cluster_id=0),
            random=random.SystemRandom(),
            security=security,
            greeted=self._record_peer_hello,
        )
        self.transport.register(INVITE_RPC_METHOD, self._answer_invitation, strangers=True)
        self.invitation: ClusterJoinInvitation | None = None
        self._has_members_hello = False
        self.other_name = ""
        """The name in an invitation to this address that was meant for another member."""
        self._without_hello: set[str] = set()

    @property
    def was_contacted_by_member(self) -> bool:
        """Whether a member of an existing cluster has tried to connect to this empty node. This prevents a second
        founding even if no invitation arrives.

        A member normally identifies itself with a hello message. A member that requires TLS certificates sends no
        hello, but repeatedly starts a TLS handshake with the cluster's server name. A single such connection does not
        count, because it may come from a slow client that is no member.
        """
        has_dialled = self._has_members_hello or len(self._without_hello) > 1
        return has_dialled and not self.other_name

    async def _answer_invitation(self, _caller: int, body: bytes) -> bytes:
        invitation = ClusterJoinInvitation.decode(body)
        if invitation.name != self._name:
            self.other_name = invitation.name
        elif invitation.sender != self._name:
            self.invitation = invitation
            self._invited(invitation.sender, invitation.sender_url)
        return b""

    async def serve(self, listener: trio.abc.Listener[trio.SocketStream]) -> None:
        """Accept connections on the peer port until cancelled. The latest invitation is kept in `invitation`."""

        async def accept(stream: trio.SocketStream, visitor: ConnectionSlot) -> None:
            with suppress(OSError), trio.move_on_after(PEER_QUERY_SECONDS_MAX):
                # Detect a cluster member by the server name (SNI) in its TLS ClientHello. That name is unencrypted, so
                # peeking at the socket finds it.
                peeked = await stream.socket.recv(_TLS_PEEK_BYTES, socket.MSG_PEEK)
                if CLUSTER_NAME.encode() in peeked and len(self._without_hello) < _UNGREETED_CONNECTIONS_MAX:
                    self._without_hello.add(name_of(stream))
            await self.transport.accept(stream, visitor)

        door = ConnectionLimiter("peers", PortConnectionLimits.for_current_process().peers)
        async with trio.open_nursery() as nursery:
            await door.serve([listener], accept, refuse=trio.aclose_forcefully, nursery=nursery)

    def _record_peer_hello(self, hello: peer_pb2.Hello, connection: Connection) -> None:
        self._without_hello.discard(connection.peer_name)
        self._has_members_hello |= bool(hello.cluster_id and hello.receiver)
