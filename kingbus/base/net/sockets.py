"""Opens the TCP sockets on which a kingbus node listens, and raises ListenError with the address if that fails.

`open_bound_socket` and `open_listening_socket` block, and are used during startup. `open_listeners` is async, and is
used for ports that are opened while the node runs.
"""

import errno
import itertools
import socket
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from functools import lru_cache
from typing import Final, Self

import trio

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import INVALID_HOST_MESSAGE, Address
from kingbus.base.net import own_machine
from kingbus.base.net.lookups import AddressInfo

LISTEN_BACKLOG = 0xFFFF
"""The number of connections that may wait to be accepted on a listening socket. The operating system lowers the number
to its own limit.
"""
_UNUSABLE_ADDRESS: Final = frozenset({errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.EINVAL, errno.ENODEV})
_wildcard_names: Final = {"*"}


class ListenError(KingbusError):
    """A listening socket cannot be opened, for example because the port is in use or the host is not a
    local address.
    """


class AddressInUseError(ListenError):
    """A listening socket cannot be opened because its port is already in use, by another process or by this node."""


class ForeignAddressError(ListenError):
    """A listening socket cannot be opened because this machine does not have the address."""


class BoundPort:
    """The sockets of one port, one for each usable address of its host. Network addresses come first."""

    def __init__(self, sockets: Sequence[socket.socket]) -> None:
        self.sockets = sockets

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        for each in self.sockets:
            each.close()

    def dup(self) -> BoundPort:
        return BoundPort([each.dup() for each in self.sockets])

    def stop_listening(self) -> None:
        for each in self.sockets:
            with suppress(OSError):  # It may never have listened.
                each.shutdown(socket.SHUT_RD)

    async def wait_for_client(self) -> None:
        async def watch(opened: socket.socket) -> None:
            await trio.lowlevel.wait_readable(opened)
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for each in self.sockets:
                nursery.start_soon(watch, each)

    def listeners(self) -> list[trio.SocketListener]:
        return [trio.SocketListener(trio.socket.from_stdlib_socket(each)) for each in self.sockets]

    def listener(self) -> trio.abc.Listener[trio.SocketStream]:
        """Return one listener for all sockets. Closing it closes them."""
        return self.listeners()[0] if len(self.sockets) == 1 else _JointListener(self)


class _JointListener(trio.abc.Listener[trio.SocketStream]):
    def __init__(self, port: BoundPort) -> None:
        self._port = port
        self._owned = [trio.socket.from_stdlib_socket(each) for each in port.sockets]
        self._turns = itertools.cycle(port.sockets)

    async def accept(self) -> trio.SocketStream:
        while True:
            await self._port.wait_for_client()
            for each in itertools.islice(self._turns, len(self._port.sockets)):
                with suppress(BlockingIOError, ConnectionError):
                    return trio.SocketStream(trio.socket.from_stdlib_socket(each.accept()[0]))

    async def aclose(self) -> None:
        for each in self._owned:
            each.close()
        await trio.lowlevel.checkpoint()


def widen_to_all_addresses(name: str) -> None:
    """Let this process listen at all addresses wherever it is to listen at `name`."""
    _wildcard_names.add(name.lower())


def name_client(ip: str) -> str:
    """Name a client as other machines know it. One that has used this machine's widened name comes from loopback."""
    return min(_wildcard_names - {"*"}, default=ip) if _is_loopback(ip) else ip


@lru_cache(maxsize=4096)  # asked for every connector, twice a second
def _is_loopback(ip: str) -> bool:
    return Address(host=ip, port=0).is_loopback


def open_listening_socket(address: Address, *, what: str) -> BoundPort:
    """Open a listening port; `what` names the configuration key in errors. Raises ListenError."""
    opened = open_bound_socket(address, what=what)
    start_listening(opened, address, what=what)
    return opened


def open_bound_socket(address: Address, *, what: str) -> BoundPort:
    """Bind a port without listening, so that clients are still refused. Raises ListenError, which names `what`."""
    try:
        found = socket.getaddrinfo(_host(address), address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        return bind_usable(found[:1] if address.host == "*" else found, is_dual_stack=len(found) == 1)
    except (OSError, UnicodeError) as error:
        raise _listen_error(address, error, what) from error


def bind_usable(found: Sequence[AddressInfo], *, is_dual_stack: bool = False) -> BoundPort:
    """Bind those addresses that this machine has, all with the same port. Raises OSError.

    If there are network addresses, one of them must be usable. A machine that boots may not have it yet.
    """
    ranked = sorted(dict.fromkeys(found), key=_rank)
    bound: list[socket.socket] = []
    errors: list[OSError] = []
    with ExitStack() as stack:
        for each in ranked:
            is_private = own_machine.is_loopback(ranked[0][4][0])
            if (is_private or not bound) and _rank(each) > _rank(ranked[0]):
                break
            try:
                port = bound[0].getsockname()[1] if bound else each[4][1]
                bound.append(stack.enter_context(_bind(each, port, is_dual_stack=is_dual_stack)))
            except OSError as error:
                if error.errno not in _UNUSABLE_ADDRESS:
                    raise
                errors.append(error)
        if not bound:
            raise errors[0]
        stack.pop_all()
    return BoundPort(bound)


def _rank(found: AddressInfo) -> tuple[bool, bool]:
    return own_machine.is_link_local(found[4][0]), own_machine.is_loopback(found[4][0])


def _bind(found: AddressInfo, port: int, *, is_dual_stack: bool) -> socket.socket:
    family, kind, protocol, _, place = found
    opened = socket.socket(family, kind, protocol)
    try:
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6 and not is_dual_stack:
            opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        opened.bind((place[0], port, *place[2:]))
        opened.setblocking(False)
    except OSError:
        opened.close()
        raise
    return opened


def _host(address: Address) -> str | None:
    return None if address.host.lower() in _wildcard_names else address.host


def start_listening(opened: BoundPort, address: Address, *, what: str) -> None:
    """Start listening on a bound port. If that fails, close it and raise ListenError."""
    try:
        for each in opened.sockets:
            each.listen(LISTEN_BACKLOG)
    except OSError as error:
        opened.close()
        raise _listen_error(address, error, what) from error


async def open_listeners(address: Address) -> list[trio.SocketListener]:
    """Listen at each usable address of a host, or at all addresses for `*`. Raises ListenError."""
    host, port = _host(address), address.port
    try:
        opened = bind_usable(
            await trio.socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        )
    except (OSError, UnicodeError) as error:
        raise _listen_error(address, error) from error
    start_listening(opened, address, what="")
    return opened.listeners()


def bound_address(opened: BoundPort) -> Address:
    """Return a port's first address, with the number that the system actually assigned."""
    host, port = opened.sockets[0].getsockname()[:2]
    return Address(host=host, port=port)


def _listen_error(address: Address, error: OSError | UnicodeError, what: str = "") -> ListenError:
    prefix = f"{what}: " if what else ""
    if isinstance(error, UnicodeError):
        return ListenError(f"{prefix}listen on {address}: {INVALID_HOST_MESSAGE}")
    kinds = {errno.EADDRINUSE: AddressInUseError, errno.EADDRNOTAVAIL: ForeignAddressError}
    kind = kinds.get(error.errno or 0, ListenError)
    return kind(f"{prefix}listen on {address}: {(error.strerror or str(error)).lower()}")
