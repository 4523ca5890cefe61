"""The time of a transaction, and the end at a time, when the log's timestamps mislead."""

import re

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.recover.search import time_search
from kingbus.recover.search.stop_position import find_end_at_time
from kingbus.recover.search.whole_log import open_log_with_archive
from kingbus.relay.log.served_rows import ReadableBinlog
from tests.support.archived_node import ArchivedNode
from tests.support.recovery.searches import found, numbers
from tests.support.relay_logs import GTID, QUERY, ROWS, UUID_A, XID, BinlogFile, gtids, packets_of
from tests.support.relay_node import RelayNode

START = 1_700_000_000


def at(seconds: float) -> int:
    return START * 1_000_000 + round(seconds * 1e6)


class Log:
    """Transactions 1, 2, 3... in a batch each. Times are seconds after START."""

    def __init__(self) -> None:
        self.node = RelayNode()
        self.node.session()
        self.count = self._sent = self._files = 0
        self.file = self._next_file(0)

    def _next_file(self, now: int) -> BinlogFile:
        self._files, self._sent = self._files + 1, 0
        before = gtids(f"a:1-{self.count}" if self.count else "")
        return BinlogFile(f"binlog.{self._files:06}", UUID_A, before, time=START + now - 2)

    def rotate(self, now: int) -> None:
        self.file.time = START + now - 1
        self.file.rotate(f"binlog.{self._files + 1:06}")
        self.node.batch(self.file, packets_of(self.file.events[self._sent :]))
        self.file = self._next_file(now)

    def add(
        self,
        stamp: float,
        *,
        exact: bool = True,
        original: float | None = None,
        took: int | None = None,
        received: float | None = None,
        caught_up: bool = False,
    ) -> None:
        """With `took` it is a statement, otherwise it has rows."""
        self.count += 1
        body = b"\x01" + UUID_A + self.count.to_bytes(8, "little") + b"\x02" + bytes(16)
        if original is not None:
            body += (at(stamp) | 1 << 55).to_bytes(7, "little") + at(original).to_bytes(7, "little")
        elif exact:
            body += at(stamp).to_bytes(7, "little")
        change = (ROWS, bytes(10))
        if took is not None:
            change = (QUERY, bytes(4) + took.to_bytes(4, "little", signed=True) + bytes(6) + b"DO")
        for kind, data in ((GTID, body), (QUERY, bytes(14) + b"BEGIN"), change, (XID, bytes(8))):
            self.file.time = START + int(stamp) - 1
            gtid = (UUID_A, "", self.count) if kind == GTID else None
            self.file._add(kind, data, gtid=gtid, in_transaction=True, ends=kind == XID)
        self.node.received_time = 0 if received is None else START + int(received)
        self.node.caught_up_time = at(received or 0) // 1000 if caught_up else 0
        self.node.batch(self.file, packets_of(self.file.events[self._sent :]))
        self._sent = len(self.file.events)

    async def end(self, until: float, log: ReadableBinlog | None = None) -> tuple[int, list[str]]:
        """How many transactions are before the end, and the options that its doubt names."""
        end = await find_end_at_time(log or self.node.relay, START + until)
        options = re.findall(r"`--(\w+) [^`]*:(\d+)`", end.uncertainty_warning)
        assert bool(options) == bool(end.uncertainty_warning)
        return end.end.executed.count(), [" ".join(each) for each in options]


@pytest.mark.parametrize("caught_up", [False, True])
@pytest.mark.parametrize(("exact", "took"), [(True, None), (False, 0), (False, None)])
async def test_recovery_target_time_gives_no_warning_when_commit_times_are_in_order(
    exact: bool, took: int | None, caught_up: bool
) -> None:
    log = Log()
    for second in (10, 12, 15):
        log.add(second + 0.5, exact=exact, took=took, received=second + 0.6, caught_up=caught_up)
    assert await log.end(13.5) == (2, [])


@pytest.mark.parametrize("caught_up", [False, True])
async def test_a_whole_second_is_no_doubt_at_a_busy_source_that_logs_only_seconds(caught_up: bool) -> None:
    log = Log()
    for stamp in (11.5, 12.4, 12.999, 13.01, 13.6, 14.2):
        log.add(stamp, exact=False, received=stamp + 0.005 if caught_up else 100, caught_up=caught_up)
    assert await log.end(13) == (2 if caught_up else 3, [])
    assert (await log.end(13.5))[1], "a transaction of that second may lie on either side"


async def test_recovery_target_time_uses_immediate_commit_times_and_warns_of_source_lag() -> None:
    """The doubt names both sides, and the end that the first server had at that time."""
    log = Log()
    for here, there in ((10.1, 10), (60, 20), (61, 25), (62, 40)):
        log.add(here, original=there)
    assert await log.end(30) == (1, ["after 3", "before 2"])
    doubt = (await find_end_at_time(log.node.relay, START + 30)).uncertainty_warning
    assert re.search(r"after \S+:1 \(.*22:13:30.*before \S+:2 \(.*22:14:20.*22:13:40", doubt)
    assert await log.end(70) == (4, ["after 4"]), "more of that time may be on its way"


async def test_search_finds_and_reports_a_delayed_transaction_with_an_old_commit_time() -> None:
    log = Log()
    log.add(10)
    log.add(20)
    log.add(21, original=-3600)
    assert await log.end(15) == (1, ["after 3", "before 2"])
    assert numbers(await found(log.node.relay, since=at(15))) == [2, 3]


@pytest.mark.parametrize(
    ("took", "received", "caught_up", "end"),
    [
        (8, None, False, (1, ["after 2", "before 2"])),
        (None, 28, True, (1, ["after 2", "before 2"])),
        (None, 100, False, (2, ["before 2", "before 3"])),
        (None, None, False, (2, ["before 2", "before 3"])),
        (0, 100, False, (2, [])),
    ],
)
async def test_search_by_end_time_excludes_a_statement_that_finished_after_that_time(
    took: int | None, received: int | None, caught_up: bool, end: tuple[int, list[str]]
) -> None:
    """It is left out if its duration or its receipt shows that it ended later."""
    log = Log()
    log.add(10, exact=False, took=0)
    log.add(20, exact=False, took=took, received=received, caught_up=caught_up)
    log.add(40, exact=False, took=0)
    assert await log.end(25) == end


async def test_search_excludes_the_end_times_own_second_if_timestamps_have_no_fractions() -> None:
    log = Log()
    log.add(10, exact=False, took=0)
    log.add(20, exact=False, took=0)
    assert await log.end(20.5) == (1, ["after 2", "before 2"])
    assert await log.end(21) == (2, [])


@pytest.mark.parametrize(("took", "received", "caught_up"), [(-9980, None, False), (None, 20, False), (None, 20, True)])
async def test_event_with_a_future_timestamp_does_not_end_a_search_by_time(
    took: int | None, received: int | None, caught_up: bool
) -> None:
    log = Log()
    log.add(10_000, exact=False, took=took, received=received, caught_up=caught_up)
    for second in (30, 40):
        log.add(second, exact=False, took=0, received=received and second)
    assert await log.end(35) == (2, [])
    assert numbers(await found(log.node.relay, until=at(25))) == [1]


@pytest.mark.parametrize(
    ("ahead", "until", "end"), [(-3600, 105, (2, ["after 3", "before 3"])), (300, 399, (3, ["before 2", "after 3"]))]
)
async def test_recovery_by_time_warns_if_clock_skew_after_failover_may_include_later_commits(
    ahead: int, until: int, end: tuple[int, list[str]]
) -> None:
    """By whichever clock the time is meant, nothing later is applied in silence."""
    log = Log()
    log.add(10, received=10, caught_up=True)
    log.rotate(50)
    for second in (100, 110):
        log.add(second + ahead, received=second, caught_up=True)
    assert await log.end(until) == end


async def test_search_by_time_uses_the_last_receive_time_of_an_archived_binlog() -> None:
    log = Log()
    log.add(10_000, exact=False, received=10)
    log.rotate(11)
    log.add(30, received=30)
    log.add(40, received=40)
    archived = ArchivedNode(log.node)
    await archived.archive_all()
    archived.purge(1)
    assert await log.end(35, await open_log_with_archive(log.node.relay, archived.archiver)) == (2, [])


@given(
    steps=st.lists(
        st.tuples(st.integers(1, 9), st.sampled_from([0, 0, -500, 500]), st.booleans()), min_size=2, max_size=12
    ),
    data=st.data(),
)
@settings(max_examples=40, deadline=None)
def test_search_by_time_is_correct_despite_source_clock_jumps(
    steps: list[tuple[int, int, bool]], data: st.DataObject
) -> None:
    """However the source's clock jumps, an end and a search go by the real times."""
    log, times = Log(), [0]
    for pause, wrong, rotates in steps:
        times.append(now := times[-1] + pause)
        log.add(now + wrong, received=now, caught_up=True)
        if rotates:
            log.rotate(now)
    del times[0]
    limit = data.draw(st.integers(times[0], times[-1])) + 0.5
    count = sum(each <= limit for each in times)

    async def check() -> None:
        every, relay = list(range(1, len(times) + 1)), log.node.relay
        assert (await log.end(limit))[0] == count
        assert numbers(await found(relay, since=at(limit))) == every[count:]
        assert numbers(await found(relay, until=at(limit))) == every[:count]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time_search, "NEAR_BYTES", 200)
        trio.run(check)
