"""Which counters and file sizes prove that commits hang at the source's disk."""

import pytest
import trio

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.disk_counters import DiskCounters
from kingbus.relay.source.disk.rule import (
    DISK_HANG_SECONDS,
    DiskSample,
    DiskVerdict,
    DiskWaits,
    Unmeasured,
    judge_growth,
    measure_growth,
    seconds_allowed,
)

STUCK = {"is_redo_pending": True, "prepares": 1}
QUEUED = {"queued_pages": 160, "writes": 1}
HANGS = {
    "one commit at the redo log": lambda _: STUCK,
    "writers that reconnect": lambda at: STUCK | {"prepares": at},
    "a FLUSH during the hang": lambda at: STUCK | {"locks": int(at > 10)},
    "a page that is not read": lambda _: {"are_pages_pending": True, "writes": 1},
    "pages in the doublewrite buffer": lambda _: QUEUED | {"queued_writes": 160},
    "no free page": lambda at: {"free_page_waits": at, "writes": 1},
    "one commit at the binary log": lambda _: {"gtids": "7", "prepares": 1},
}
HARMLESS = {
    "idle": lambda _: {},
    "idle on a frozen disk": lambda _: {"is_redo_pending": True},
    "a lock": lambda at: {"writes": at},
    "a snapshot under a lock": lambda at: STUCK | {"locks": 1, "writes": at},
    "semi-sync": lambda at: {"prepares": at},
    "a slow redo log": lambda at: STUCK | {"redo_done": at // 25},
    "slow pages": lambda at: {"are_pages_pending": True, "writes": 1, "pages_done": at // 25},
    "a lock after compressed pages": lambda _: QUEUED,
    "a lock after other files were written": lambda _: QUEUED | {"queued_writes": -5},
    "a slow doublewrite buffer": lambda at: QUEUED | {"queued_writes": 160, "pages_done": at // 25},
    "few free pages": lambda at: {"free_page_waits": at, "writes": 1, "pages_done": at // 25},
    "commits that need no flush": lambda at: STUCK | {"progress": at},
    "commits that the relay does not fetch": lambda at: {"gtids": str(at), "prepares": at},
    "gtid_next": lambda _: {"gtids": "7"},
}


def sample(at, gtids="", progress=0, **counters):
    unwritten = GtidSet.parse(gtids and f"50b5308f-e4f4-11f1-a9f2-02fc00000002:{gtids}")
    return DiskSample(at=at, counters=DiskCounters(**counters), progress=progress, unwritten=unwritten)


def longest_wait(samples):
    waits, longest = DiskWaits(), 0
    for each in samples:
        waits.record(each)
        longest = max(longest, waits.innodb_seconds, waits.binlog_seconds)
    return longest


@pytest.mark.parametrize("name", [*HANGS, *HARMLESS])
def test_a_hang_needs_a_writer_and_a_request_that_does_not_end(name):
    samples = [sample(at, **(HANGS | HARMLESS)[name](at)) for at in range(2, 100, 2)]
    assert (longest_wait([sample(0), *samples]) >= DISK_HANG_SECONDS) == (name in HANGS)
    assert name in HARMLESS or longest_wait(samples) >= DISK_HANG_SECONDS, "a new leader finds it too"


def record(samples):
    waits = DiskWaits()
    for each in samples:
        waits.record(each)
    return waits


def test_queued_pages_are_proven_only_against_an_earlier_count():
    stuck = [sample(at, **QUEUED, queued_writes=-840) for at in range(2, 40, 2)]
    assert record([sample(0, queued_pages=0, queued_writes=-1000), *stuck]).innodb_seconds >= DISK_HANG_SECONDS
    new_leaders = record(stuck)
    assert new_leaders.is_innodb_in_doubt and not new_leaders.innodb_seconds


@pytest.mark.parametrize("moves", [False, True])
def test_a_stuck_commit_needs_no_counters(moves):
    waits = record([sample(0), sample(2)])
    for at in range(10, 50):
        waits.record_stuck_commit(at, progress=moves and at // 8)
    assert (waits.innodb_seconds >= DISK_HANG_SECONDS, waits.is_innodb_in_doubt) == (not moves, not moves)


@pytest.mark.parametrize(("prepares", "running", "is_held"), [(1, 3, True), (1, 2, False), (0, 3, False)])
def test_a_commit_without_a_gtid_is_suspected_but_proves_nothing(prepares, running, is_held):
    waits = record([sample(0, running=2), *(sample(at, prepares=prepares, running=running) for at in range(2, 60, 2))])
    assert bool(waits.prepared_seconds) == is_held
    assert not (waits.innodb_seconds or waits.binlog_seconds)


def test_a_frozen_machine_that_wakes_has_no_hanging_disk():
    assert longest_wait([sample(0, **STUCK), sample(100, **STUCK)]) < DISK_HANG_SECONDS


@pytest.mark.parametrize(
    ("first", "last", "has_sent_all", "verdict"),
    [
        (0, 0, False, DiskVerdict.HANGS),
        (4096, 4096, True, DiskVerdict.HANGS),
        (4096, 4096, False, DiskVerdict.UNKNOWN),
        (10**6, 10**7, True, DiskVerdict.WORKS),
        (0, Unmeasured.UNKNOWN, True, DiskVerdict.HANGS),
        (10**6, Unmeasured.UNKNOWN, True, DiskVerdict.UNKNOWN),
        (10**6, Unmeasured.BLOCKED, True, DiskVerdict.UNKNOWN),
        (Unmeasured.UNKNOWN, Unmeasured.UNKNOWN, True, DiskVerdict.UNKNOWN),
        (Unmeasured.BLOCKED, Unmeasured.BLOCKED, True, DiskVerdict.HANGS),
        (Unmeasured.BLOCKED, 0, True, DiskVerdict.WORKS),
    ],
)
def test_a_file_that_grows_or_cannot_be_measured_is_no_hang(first, last, has_sent_all, verdict):
    assert judge_growth(first, last, is_innodb_stuck=False, has_sent_all=has_sent_all) is verdict


async def test_growth_is_measured_closely_with_few_dumps():
    async def measure(growth):
        asked = []

        async def has_position(position):
            await trio.lowlevel.checkpoint()
            asked.append(position)
            assert len(asked) <= 20 and position < 1 << 32
            return position <= 500 + growth

        return await measure_growth(has_position, 500)

    assert (await measure(-1), await measure(0)) == (Unmeasured.UNKNOWN, 0)
    for growth in (1, 5000, 10**6, 10**9):
        assert growth < await measure(growth) <= max(growth + 4096, growth * 1.02)
    assert seconds_allowed(await measure(5 << 30)) > 86400
