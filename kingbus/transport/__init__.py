"""Connections between members: two lanes per peer for Raft messages, and calls.

A `Transport` serves one member of a `Cluster`. It is given a host that receives messages (`TransportEvents`;
`SilentEvents` is a base class that ignores all of them) and a listener to serve. `codec` is the wire format; `call`
sends a request to a member of which only the address is known; `security` says who may connect, and `tls` encrypts.

| module | contains |
|---|---|
| `transport`, `peer`, `queues` | sending to all members, to one, and what waits |
| `lane_receiver` | receiving the messages of one lane |
| `connection`, `codec`, `hello` | one connection, its frames, and who may open it |
| `address_check`, `clones` | which of two processes is a member |
| `call`, `methods`, `kept_connections` | requests with a reply |
| `security`, `tls`, `errors` | certificates, encryption, and what may fail |
"""

from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.member import Member
from kingbus.transport.call import CallReply
from kingbus.transport.connection import open_listener
from kingbus.transport.errors import (
    AddressInUseError,
    CallRefusedError,
    HelloRefusedError,
    PeerUnreachableError,
    TransportError,
)
from kingbus.transport.peer import PeerFacts, SilentEvents, Timings, TransportEvents
from kingbus.transport.transport import Transport

__all__ = [
    "AddressInUseError",
    "CallRefusedError",
    "CallReply",
    "Cluster",
    "HelloRefusedError",
    "Member",
    "PeerFacts",
    "PeerUnreachableError",
    "SilentEvents",
    "Timings",
    "Transport",
    "TransportError",
    "TransportEvents",
    "open_listener",
]
