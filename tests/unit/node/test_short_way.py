"""A small batch is written, answered and applied in one turn, unless the disk does not keep up."""

import threading
from concurrent.futures import Future

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from kingbus.daemon.threads import QUICK_SECONDS, QuickThread
from kingbus.node.writes import SMALL_BYTES
from kingbus.raft.types import Entry, MessageType
from kingbus.storage.errors import FatalStorageError, NoRoomError
from tests.unit.node.test_node import Bench

FIRST, SECOND = Entry(1, 1, data=b"x"), Entry(1, 2, data=b"y")


class Quick:
    """Writes at once, unless the test makes the disk stall or fail."""

    def __init__(self):
        self.stalls = False
        self.error = None

    def begin(self, write, _last_seconds):
        result = Future()
        self.finish = lambda: result.set_result(write())
        if self.error is not None:
            result.set_exception(self.error)
        elif not self.stalls:
            self.finish()
        return result


async def follower(nursery, quick, **more):
    bench = Bench(quick=quick, **more)
    nursery.start_soon(bench.node.run)
    bench.hear(MessageType.HEARTBEAT)
    await wait_all_tasks_blocked()
    bench.transport.sent.clear()
    return bench


def acknowledged(bench):
    return [each.index for each in bench.transport.sent if each.type is MessageType.APP_RESP]


async def test_a_follower_answers_in_the_turn_in_which_it_reads(nursery, mock_clock):
    """No other task has to run."""
    bench = await follower(nursery, Quick())
    bench.append(FIRST, commit=1)
    assert (bench.disk.entries, acknowledged(bench), bench.machine.data) == ([FIRST], [1], [b"x"])


async def test_a_small_batch_does_not_overtake_a_large_one(nursery, mock_clock):
    """The large one goes to a thread, and what follows waits for it."""
    bench = await follower(nursery, Quick())
    large = Entry(1, 1, data=bytes(SMALL_BYTES + 1))
    bench.runner.close()
    bench.append(large)
    await wait_all_tasks_blocked()
    bench.append(SECOND, commit=2)
    assert bench.disk.entries == acknowledged(bench) == []
    bench.runner.opened.set()
    await wait_all_tasks_blocked()
    assert bench.machine.data == [large.data, b"y"]


async def test_a_write_that_stalls_is_acknowledged_once_it_has_ended(nursery, mock_clock):
    """Heartbeats are answered meanwhile, and nothing is written twice."""
    quick = Quick()
    bench = await follower(nursery, quick)
    writes, quick.stalls = bench.log.writes, True
    bench.runner.close()
    bench.append(FIRST)
    bench.append(SECOND)
    bench.hear(MessageType.HEARTBEAT)
    await wait_all_tasks_blocked()
    meanwhile = bench.transport.kinds()
    quick.finish()
    bench.runner.opened.set()
    await wait_all_tasks_blocked()

    assert meanwhile == [MessageType.HEARTBEAT_RESP]
    assert (bench.disk.entries, acknowledged(bench)) == ([FIRST, SECOND], [1, 2])
    assert bench.log.writes == writes + 2


async def test_a_write_that_found_no_room_is_repeated(nursery, mock_clock):
    """By the append task, which can wait for space."""
    quick = Quick()
    bench = await follower(nursery, quick)
    quick.error = NoRoomError("full")
    bench.append(FIRST)
    assert acknowledged(bench) == []
    await wait_all_tasks_blocked()
    assert (bench.disk.entries, acknowledged(bench)) == ([FIRST], [1])


async def test_a_write_that_fails_ends_the_node(mock_clock):
    """It is neither repeated nor acknowledged."""
    quick = Quick()
    with pytest.RaisesGroup(FatalStorageError):
        async with trio.open_nursery() as nursery:
            bench = await follower(nursery, quick)
            quick.error = FatalStorageError("the sync failed")
            bench.append(FIRST)
    assert bench.disk.entries == acknowledged(bench) == []


async def test_nothing_is_applied_while_the_disk_is_full(nursery, mock_clock):
    """The database has used up its ballast."""

    class Room:
        takes_state = False
        freed = trio.Event()
        for_state = freed.wait

    bench = await follower(nursery, Quick(), room=Room())
    bench.append(FIRST, commit=1)
    await wait_all_tasks_blocked()
    assert bench.machine.data == []
    Room.freed.set()
    await wait_all_tasks_blocked()
    assert bench.machine.data == [b"x"]


async def test_a_new_commit_index_is_not_answered_but_a_probe_is(nursery, mock_clock):
    """The leader probes with the same message if it has lost the acknowledgement."""
    bench = await follower(nursery, Quick())
    bench.append(FIRST)
    bench.hear(MessageType.APP, index=1, log_term=1, commit=1)
    assert acknowledged(bench) == [1]
    bench.hear(MessageType.APP, index=1, log_term=1, commit=1)
    assert acknowledged(bench) == [1, 1]


def test_the_event_loop_does_not_wait_for_a_disk_that_stalls():
    """Not until the write has ended, and not at all after a slow write."""
    quick, disk = QuickThread(), threading.Event()
    result = quick.begin(lambda: disk.wait(10), 0.0)
    assert not result.done()
    disk.set()
    assert result.result() is True
    assert quick.begin(pytest.fail, 2 * QUICK_SECONDS) is None
