"""A node whose disk is full waits with what it has, and says nothing that is not true."""

from types import SimpleNamespace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from kingbus.cluster.node.append_task import RaftLogAppendTask
from kingbus.cluster.storage.errors import DiskFullError
from kingbus.raft.types import APPEND_THREAD, Entry, HardState, Message, MessageType


class Log:
    def __init__(self):
        self.full = True
        self.tried = 0
        self.written = []
        self.published = []

    def write(self, write):
        self.tried += 1
        if self.full:
            raise DiskFullError("the disk of /log is full")
        self.written.append(write)

    def publish(self, write):
        self.published.append(write)

    def note_idle(self):
        return False


class Room:
    def __init__(self):
        self.errors = []
        self.again = trio.Event()

    async def wait_for_log_space(self, error):
        self.errors.append(str(error))
        await self.again.wait()
        self.again = trio.Event()

    async def for_state(self):
        raise AssertionError("nothing is applied here")


async def inline(function, *arguments):
    await trio.lowlevel.checkpoint()
    return function(*arguments)


def task(log, room, delivered):
    async def install(snapshot, write):
        raise AssertionError("no snapshot")

    return RaftLogAppendTask(
        log=log,
        compaction=SimpleNamespace(is_to_be_cut=False),
        runner=inline,
        recorded=HardState(),
        install=install,
        deliver=delivered.extend,
        room=room,
    )


def append_message(index):
    response = Message(MessageType.APP_RESP, to=2, index=index)
    return Message(
        MessageType.STORAGE_APPEND, to=APPEND_THREAD, term=1, entries=[Entry(1, index)], responses=[response]
    )


async def test_append_on_a_full_disk_is_retried_and_acknowledged_only_once_written(autojump_clock):
    """The same write is tried again; what came meanwhile follows it, in order."""
    log, room, delivered = Log(), Room(), []
    append = task(log, room, delivered)
    append.put(append_message(1))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(append.run)
        await wait_all_tasks_blocked()
        for tries in (1, 2, 3):
            assert log.tried == tries
            assert delivered == log.published == []
            append.put(append_message(tries + 1))
            log.full = tries < 3
            room.again.set()
            await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()

    assert len(room.errors) == 3
    assert [entry.index for write in log.written for entry in write.entries] == [1, 2, 3, 4]
    assert log.published == log.written
    assert [message.index for message in delivered] == [1, 2, 3, 4]


async def test_full_disk_is_fatal_without_a_handler_that_waits_for_free_space(autojump_clock):
    """Who has nobody to wait for room ends with the error, as ever."""
    append = task(Log(), None, [])
    append.put(append_message(1))

    with pytest.raises(DiskFullError):
        await append.run()


async def test_log_writer_rechecks_free_disk_space_immediately_when_asked(autojump_clock):
    """It does not wait until the log is idle, which that of a busy source never is."""
    log = Log()
    noted = []
    log.note_idle = lambda: noted.append(trio.current_time())
    append = task(log, Room(), [])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(append.run)
        await trio.sleep(10)
        assert len(noted) == 1
        append.recheck_disk_space()
        await trio.sleep(0.1)
        assert len(noted) == 2
        nursery.cancel_scope.cancel()
