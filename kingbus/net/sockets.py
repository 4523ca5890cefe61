"""Opens the sockets that kingbus listens on.

An unusable address gives one error that names it. `bind` and `listen` are for addresses that a node
opens while it starts; `open_listeners` is for those opened later, and does not block the event
loop.
"""

import errno
import socket

import trio

from kingbus.errors import KingbusError
from kingbus.inputs.addresses import INVALID_HOST_MESSAGE, Address

LISTEN_BACKLOG = 0xFFFF
"""The number of connections that may wait to be accepted on a listening socket. The operating
system lowers the number to its own limit.
"""


class ListenError(KingbusError):
    """An address that cannot be listened on."""


class AddressInUseError(ListenError):
    """Another process, or another listener of this node, uses the address."""


def listen(address: Address, *, what: str) -> socket.socket:
    """Open a listening socket; `what` names the configuration key in errors. Raises ListenError."""
    opened = bind(address, what=what)
    start_listening(opened, address, what=what)
    return opened


def bind(address: Address, *, what: str) -> socket.socket:
    """Open a bound socket that does not accept yet: connections are refused. Raises ListenError."""
    try:
        found = socket.getaddrinfo(
            address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
    except (OSError, UnicodeError) as error:
        raise _listen_error(address, error, what) from error
    family, kind, protocol, _, place = found[0]
    opened = socket.socket(family, kind, protocol)
    try:
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        opened.bind(place)
        opened.setblocking(False)
    except OSError as error:
        opened.close()
        raise _listen_error(address, error, what) from error
    return opened


def start_listening(opened: socket.socket, address: Address, *, what: str) -> None:
    """Start listening on a bound socket. If that fails, close the socket and raise ListenError."""
    try:
        opened.listen(LISTEN_BACKLOG)
    except OSError as error:
        opened.close()
        raise _listen_error(address, error, what) from error


async def open_listeners(address: Address) -> list[trio.SocketListener]:
    """Listen on every address of the host; `*` means all addresses of this machine.

    Raises ListenError.
    """
    host = None if address.host == "*" else address.host
    try:
        return await trio.open_tcp_listeners(address.port, host=host, backlog=LISTEN_BACKLOG)
    except (OSError, UnicodeError) as error:
        raise _listen_error(address, error) from error


def bound_address(opened: socket.socket) -> Address:
    """Return the address of a bound socket, with the port that the system actually assigned."""
    host, port = opened.getsockname()[:2]
    return Address(host=host, port=port)


def _listen_error(address: Address, error: OSError | UnicodeError, what: str = "") -> ListenError:
    prefix = f"{what}: " if what else ""
    if isinstance(error, UnicodeError):
        return ListenError(f"{prefix}listen on {address}: {INVALID_HOST_MESSAGE}")
    kind = AddressInUseError if error.errno == errno.EADDRINUSE else ListenError
    return kind(f"{prefix}listen on {address}: {(error.strerror or str(error)).lower()}")
