"""Sockets that are read while the loop is idle, on the real clock and real sockets."""

import contextvars
import socket

import pytest
import trio

from kingbus.base.net.idle_reads import CONSECUTIVE_SOCKET_READS_MAX, IdleReadingClock, wait_readable


class Wire:
    """A pair of sockets. `read` takes a byte and lets the test decide what follows."""

    def __init__(self) -> None:
        self.near, self.far = socket.socketpair()
        self.near.setblocking(False)
        self.taken = b""

    async def wait(self, then) -> bool:
        def read() -> bool:
            self.taken += self.near.recv(1)
            return then()

        return await wait_readable(self.near.fileno(), read)


@pytest.fixture
def wire():
    made = Wire()
    with made.near, made.far:
        yield made


def run(scene):
    async def limited():
        await trio.sleep(0.001)  # trio's own tasks have started
        with trio.fail_after(60):
            return await scene()

    return trio.run(limited, clock=IdleReadingClock(trio.abc.Instrument()))


def test_event_loop_keeps_reading_a_socket_until_the_callback_wakes_its_task(wire):
    wire.far.send(b"abcd")
    assert run(lambda: wire.wait(lambda: wire.taken != b"abc")) is False
    assert wire.taken == b"abc"


def test_inline_socket_reads_are_disabled_when_trio_uses_a_custom_clock(wire):
    wire.far.send(b"a")
    assert trio.run(wire.wait, lambda: True) is True
    assert wire.taken == b""


def test_inline_reads_of_a_busy_socket_yield_to_trio_after_a_limit(wire):
    wire.far.send(bytes(3 * CONSECUTIVE_SOCKET_READS_MAX))
    assert run(lambda: wire.wait(lambda: True)) is True
    assert len(wire.taken) == CONSECUTIVE_SOCKET_READS_MAX


def test_socket_read_callback_error_is_raised_even_if_the_task_is_cancelled(wire):
    scope = trio.CancelScope()

    def fail():
        scope.cancel()
        raise KeyError

    async def scene():
        with scope:
            await wire.wait(fail)

    wire.far.send(b"ab")
    with pytest.raises(KeyError):
        run(scene)
    assert wire.taken == b"a"


def test_socket_read_callback_is_skipped_if_another_callback_cancelled_its_task(wire):
    other = Wire()

    async def scene():
        async with trio.open_nursery() as nursery:
            for each in (wire, other):
                nursery.start_soon(each.wait, lambda: nursery.cancel_scope.cancel() or True)

    with other.near, other.far:
        wire.far.send(b"aa")
        other.far.send(b"aa")
        run(scene)
    assert wire.taken + other.taken == b"a"


def test_timers_threads_and_socket_close_interrupt_inline_socket_reads(wire):
    async def scene():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(wire.wait, lambda: True)
            await trio.sleep(0.001)
            await trio.to_thread.run_sync(int)
            trio.lowlevel.notify_closing(wire.near)

    with pytest.RaisesGroup(trio.ClosedResourceError):
        run(scene)


def test_socket_read_callback_runs_in_the_context_of_its_task(wire):
    channel, seen = contextvars.ContextVar("channel"), []

    async def scene():
        channel.set("shop")
        await wire.wait(lambda: seen.append(channel.get()))

    wire.far.send(b"a")
    run(scene)
    assert seen == ["shop"]
