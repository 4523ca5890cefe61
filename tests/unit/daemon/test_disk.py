"""What of the reserve is the index's: its share, or the most that it took lately."""

from dataclasses import dataclass, field

import pytest

from kingbus.base.threads import BlockingCallRunner
from kingbus.daemon.disk import NodeDiskUsageTracker
from kingbus.relay.state.retention import compute_rocksdb_disk_budget

RESERVE = 80 << 20
SHARE = compute_rocksdb_disk_budget(RESERVE)


@dataclass
class Held:
    """A log of two segments."""

    reserve_bytes: int = RESERVE
    index_bytes: int = 0
    segment_bytes: int = 8 << 20

    saved_bytes: dict[int, int] = field(default_factory=dict)
    room: int = 100

    def has_room(self, pending_bytes: int) -> bool:
        return pending_bytes <= self.room

    def segment_sizes(self) -> tuple[tuple[int, ...], tuple[int, ...]]:
        return (1, 11), (8 << 20, 100)


@dataclass
class Growing:
    """A database that takes what the test says, one look after the other."""

    looks: list[int] = field(default_factory=list)

    def disk_bytes(self) -> int:
        return self.looks.pop(0)


async def inline(function):
    """A runner without a thread, for thousands of calls."""
    return function()


async def test_disk_usage_counts_at_least_the_space_reserved_for_the_index() -> None:
    """An index that takes little leaves the rest of its share free."""
    store = Held()
    disk = NodeDiskUsageTracker(store=store, database=Growing([SHARE // 2]), runner=BlockingCallRunner(1))
    await disk.measure_index_database_size()
    usage = disk.get_disk_usage()
    assert (usage.index_bytes, usage.reserve_bytes) == (SHARE, RESERVE)
    assert (list(usage.segment_first_indexes), list(usage.sizes)) == ([1, 11], [8 << 20, 100])


async def test_peak_index_size_is_remembered_and_decays_over_time() -> None:
    """A peak is remembered for some time, with something on top, and forgotten in the end."""
    store = Held()
    looks = [SHARE // 2, 2 * SHARE, *[SHARE // 2] * 9000]
    disk = NodeDiskUsageTracker(store=store, database=Growing(looks), runner=inline)
    for _ in range(3):
        await disk.measure_index_database_size()
    assert 2 * SHARE < store.index_bytes < 2.2 * SHARE
    for _ in range(1000):
        await disk.measure_index_database_size()
    assert SHARE < store.index_bytes < 1.6 * SHARE
    for _ in range(7000):
        await disk.measure_index_database_size()
    assert store.index_bytes == SHARE


@pytest.mark.parametrize(
    ("exceeds", "only_open_left", "is_full"),
    [(False, False, True), (False, True, True), (True, False, True), (True, True, False)],
)
def test_disk_quota_is_exceeded_only_when_just_the_active_binlog_remains(
    *, exceeds: bool, only_open_left: bool, is_full: bool
) -> None:
    """Where it is told to, and only once no purge can make room any more."""
    disk = NodeDiskUsageTracker(store=Held(), database=Growing(), runner=BlockingCallRunner(1), exceeds=exceeds)
    assert disk.is_full(101, only_open_left=lambda: only_open_left) == is_full
    assert not disk.is_full(100, only_open_left=lambda: only_open_left)


def test_temporary_disk_use_while_catching_up_does_not_trigger_a_purge() -> None:
    """Nor is one segment more afterwards, unless the receiver would have to pause."""
    store = Held(reserve_bytes=20 << 20)
    disk = NodeDiskUsageTracker(store=store, database=Growing(), runner=inline)
    assert disk.get_disk_usage().oldest_index_that_fits() == 11
    for is_on in (True, False):
        disk.set_catching_up(is_on=is_on)
        assert disk.get_disk_usage().oldest_index_that_fits() == 1
    store.room = -1
    assert disk.get_disk_usage().oldest_index_that_fits() == 11
