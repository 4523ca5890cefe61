"""Which connections a full port keeps, and that errors do not end the accept loop."""

import errno
import os
import socket

import pytest
import trio

from kingbus.base.net.connection_limits import (
    ConnectionLimiter,
    ConnectionLimits,
    ConnectionSlot,
    close_write_side_and_drain,
    per_address_limit_key,
)


def enter(limiter: ConnectionLimiter, *hosts: str) -> list[ConnectionSlot]:
    found = [limiter.admit_connection(host) for host in hosts]
    assert None not in found
    return [each for each in found if each is not None]


async def test_connection_limit_evicts_the_oldest_idle_connection_of_the_busiest_address() -> None:
    """An address with many connections loses its first one; other addresses lose none."""
    limiter = ConnectionLimiter("x", ConnectionLimits(total=4, per_client_address=4, unauthenticated_connections_max=4))
    other, first, second, third = enter(limiter, "10.0.0.1", "10.0.0.2", "10.0.0.2", "10.0.0.2")
    enter(limiter, "10.0.0.3")
    assert [each.scope.cancel_called for each in (other, first, second, third)] == [0, 1, 0, 0]
    assert len(limiter) == 4
    limiter.leave(first)  # its task calls this too
    assert len(limiter) == 4


async def test_connection_limiter_never_evicts_authenticated_or_active_connections() -> None:
    """A port that is full of them refuses new ones."""
    limiter = ConnectionLimiter("x", ConnectionLimits(total=2, per_client_address=2, unauthenticated_connections_max=2))
    known, answered = enter(limiter, "10.0.0.1", "10.0.0.1")
    known.mark_authenticated()
    known.mark_idle()
    answered.mark_active()
    assert limiter.admit_connection("10.0.0.2") is None
    answered.mark_idle()
    assert limiter.admit_connection("10.0.0.2") is not None
    assert not known.scope.cancel_called


async def test_per_address_connection_limit_leaves_slots_for_other_addresses() -> None:
    """Beyond its share, it loses an idle connection of its own or is refused."""
    limiter = ConnectionLimiter("x", ConnectionLimits(total=4, per_client_address=2, unauthenticated_connections_max=4))
    for each in enter(limiter, "10.0.0.1", "10.0.0.1"):
        each.mark_authenticated()
    assert limiter.admit_connection("::ffff:10.0.0.1") is None
    assert limiter.admit_connection("10.0.0.2") is not None


async def test_unauthenticated_connections_have_their_own_limit() -> None:
    """They cannot crowd out clients that log in."""
    limiter = ConnectionLimiter("x", ConnectionLimits(total=9, per_client_address=9, unauthenticated_connections_max=2))
    slots = enter(limiter, *["10.0.0.1"] * 5)
    assert [each.scope.cancel_called for each in slots] == [1, 1, 1, 0, 0]
    slots[0].mark_authenticated()  # its login finished after it was evicted
    assert limiter.unauthenticated == 2
    for each in slots:
        limiter.leave(each)
    assert (len(limiter), limiter.unauthenticated) == (0, 0)


def test_an_ipv6_network_counts_as_one_address() -> None:
    """One machine usually has a whole /64."""
    assert (
        per_address_limit_key("2001:db8::1")
        == per_address_limit_key("2001:db8::ffff:1")
        != per_address_limit_key("2001:db8:0:1::1")
    )
    assert per_address_limit_key("::ffff:10.0.0.1") == "10.0.0.1"


class Failing(trio.abc.Listener[trio.SocketStream]):
    """Cannot accept at first, because no file can be opened."""

    def __init__(self, listener: trio.SocketListener) -> None:
        self._listener = listener
        self._tries = 0

    async def accept(self) -> trio.SocketStream:
        self._tries += 1
        if self._tries <= 3:
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return await self._listener.accept()

    async def aclose(self) -> None:
        await self._listener.aclose()


async def test_accept_loop_survives_accept_errors_and_handler_exceptions(caplog: pytest.LogCaptureFixture) -> None:
    """Neither a lack of files, which is logged once, nor what a connection's task raises."""

    async def talk(stream: trio.SocketStream, slot: ConnectionSlot) -> None:
        match await stream.receive_some():
            case b"raise":
                async with trio.open_nursery():
                    raise ValueError("a defect")
            case b"stay":
                slot.mark_authenticated()
        await stream.send_all(b"fine")
        await close_write_side_and_drain(stream, seconds=10)

    async def refuse(stream: trio.SocketStream) -> None:
        await stream.send_all(b"full")
        await close_write_side_and_drain(stream)

    opened = trio.socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    await opened.bind(("127.0.0.1", 0))
    opened.listen()
    limiter = ConnectionLimiter("x", ConnectionLimits(total=1, per_client_address=1, unauthenticated_connections_max=1))
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:

            async def serve() -> None:
                await limiter.serve([Failing(trio.SocketListener(opened))], talk, refuse=refuse, nursery=nursery)

            async def ask(what: bytes) -> bytes:
                async with await trio.open_tcp_stream(*opened.getsockname()) as client:
                    await client.send_all(what)
                    return bytes(await client.receive_some())

            nursery.start_soon(serve)
            assert [await ask(b"raise"), await ask(b"x")] == [b"", b"fine"]
            async with await trio.open_tcp_stream(*opened.getsockname()) as client:
                await client.send_all(b"stay")
                assert await client.receive_some() == b"fine"
                assert list(map(str, limiter.problems())) == []
                assert await ask(b"x") == b"full"
                assert list(map(str, limiter.problems())) == ["x were refused: 1 connections are open"]
            nursery.cancel_scope.cancel()
    assert caplog.text.count("no connection can be accepted") == 1
    assert "a defect" in caplog.text
