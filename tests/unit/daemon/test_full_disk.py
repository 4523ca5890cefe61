"""A full disk: what is said of it."""

from pathlib import Path
from types import SimpleNamespace

import trio

from kingbus.base import metrics
from kingbus.cluster.storage.ballast import DiskBallastFile
from kingbus.cluster.storage.errors import DiskFullError
from kingbus.daemon.full_disk import DiskSpaceMonitor
from tests.support.storage.simulated_disk import SimulatedDisk

SIZE = 1000


class Node:
    looks = 0

    def recheck_disk_space(self):
        self.looks += 1


class World:
    def __init__(self):
        self.disk = SimulatedDisk(capacity=1 << 20)
        self.ballast = DiskBallastFile(Path("/ballast"), SIZE, files=self.disk)
        self.ballast.try_reserve_space()
        self.store = SimpleNamespace(is_out_of_room=False)
        self.room = DiskSpaceMonitor(store=self.store, ballast=self.ballast, runner=self)
        self.changes = 0

    async def __call__(self, function, *arguments):
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    def changed(self):
        self.changes += 1


async def test_disk_full_is_reported_until_there_is_space_for_a_new_segment(autojump_clock):
    """It says so, asks the log to look, and all is well again with the room."""
    world, node = World(), Node()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(world.room.run, node, world.changed)
        await trio.sleep(3)
        assert world.room.reason == ""
        assert not node.looks
        world.store.is_out_of_room = True
        await trio.sleep(3)
        assert "no room for another segment" in world.room.reason
        assert metrics.STORAGE_DISK_FULL._value.get() == 1
        assert node.looks
        assert world.changes == 1
        world.store.is_out_of_room = False
        await trio.sleep(3)
        nursery.cancel_scope.cancel()
    assert world.room.reason == ""
    assert metrics.STORAGE_DISK_FULL._value.get() == 0
    assert world.changes == 2


async def test_applying_entries_pauses_until_emergency_disk_space_is_reserved_again(autojump_clock):
    """Who applies waits, and goes on with the ballast."""
    world, node = World(), Node()
    await world.room.for_state()
    world.disk.capacity = world.disk._used()
    world.ballast.release()
    applied = []

    async def apply():
        await world.room.for_state()
        applied.append(trio.current_time())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(world.room.run, node, world.changed)
        nursery.start_soon(apply)
        await trio.sleep(30)
        assert not applied
        assert "cannot be applied until space is freed" in world.room.reason
        world.disk.capacity = 1 << 20
        await trio.sleep(3)
        nursery.cancel_scope.cancel()
    assert applied
    assert world.room.reason == ""


async def test_log_write_blocked_by_a_full_disk_is_reported_until_it_succeeds(autojump_clock):
    """Also while it is tried again, so that it does not come and go."""
    world, node = World(), Node()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(world.room.run, node, world.changed)
        for _ in range(5):
            await world.room.wait_for_log_space(DiskFullError("the disk of /log is full"))
            assert "/log" in world.room.reason
        assert world.changes <= 1
        await trio.sleep(5)
        nursery.cancel_scope.cancel()
    assert world.room.reason == ""
