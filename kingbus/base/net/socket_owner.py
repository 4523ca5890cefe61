"""Asks the kernel which user of this machine holds the other end of a TCP connection. See sock_diag(7)."""

import os
import socket
import struct
from typing import Any, Final, Protocol

_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLM_F_REQUEST: Final = 1
_HEADER: Final = struct.Struct("=IHH8x")
"""`nlmsghdr`: length, type and flags."""
_REQUEST: Final = struct.Struct("=BB6x2s2s16s16s4x8s")
"""`inet_diag_req_v2`: family, protocol, the socket's own and its peer's port and address, and a cookie."""
_REPLY: Final = struct.Struct("=xB62xII")
"""`inet_diag_msg`: state, user and inode."""
_NO_COOKIE: Final = b"\xff" * 8
_CONNECTED_STATES: Final = frozenset({1, 4, 5})
"""ESTABLISHED, and FIN_WAIT1 and 2 for a client that has closed only its sending side."""
_ROOT: Final = 0


class ConnectedSocket(Protocol):
    @property
    def family(self) -> socket.AddressFamily: ...
    def getsockname(self) -> Any: ...
    def getpeername(self) -> Any: ...


def is_from_own_user(accepted: ConnectedSocket) -> bool:
    """Tell whether the client is a process of this machine that runs as this process's user, or as root."""
    return find_client_user(accepted) in {os.geteuid(), _ROOT}


def find_client_user(accepted: ConnectedSocket) -> int | None:
    """Return the client's user id, or None if the client is elsewhere or gone, or the kernel does not say."""
    try:
        request = _build_request(accepted)
        with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
            kernel.send(_HEADER.pack(_HEADER.size + len(request), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST) + request)
            reply = kernel.recv(4096, socket.MSG_DONTWAIT)  # The kernel has answered during `send`.
        # This fails after a reset, when the client's port may already belong to somebody else.
        accepted.getpeername()
    except OSError:
        return None
    if _HEADER.unpack_from(reply)[1] != _SOCK_DIAG_BY_FAMILY:
        return None
    state, user, inode = _REPLY.unpack_from(reply, _HEADER.size)
    # A closed socket has no inode, and may be shown as root's. If none is left, the kernel may name a listener instead.
    return int(user) if inode and state in _CONNECTED_STATES else None


def _build_request(accepted: ConnectedSocket) -> bytes:
    ends = accepted.getpeername(), accepted.getsockname()
    ports = (end[1].to_bytes(2) for end in ends)
    hosts = (socket.inet_pton(accepted.family, end[0].partition("%")[0]) for end in ends)
    return _REQUEST.pack(accepted.family, socket.IPPROTO_TCP, *ports, *hosts, _NO_COOKIE)
