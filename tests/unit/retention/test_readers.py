"""Which readers the relay waits for, and for how long."""

import pytest

from kingbus.binlog.write_mark import WriteMark
from kingbus.retention.gate import PullFacts
from kingbus.retention.readers import Reader, ReaderWatch, SourcePace

FILE_BYTES = 1000


def at(offset):
    return Reader(0, "archive", "the archive", offset // FILE_BYTES, offset % FILE_BYTES + 4)


def given_up_after(reads, writes, *, lag=3600, has_marks=lambda _: True):
    """The second in which the archiver is given up during one long pause. Rates depend on the time."""
    watch, read, written = ReaderWatch(lambda *_: FILE_BYTES), 0, 0
    for now in range(1000):
        watch.observe([at(read)], [], now)
        mark = WriteMark(server_uuid="s", counter=written) if has_marks(now) else None
        pace = SourcePace(lag_seconds=lag + now, paused_seconds=now, mark=mark)
        if watch.reason_to_give_up(at(read), pace, now):
            return now
        read, written = read + reads(now), written + writes(now)
    return None


@pytest.mark.parametrize(
    ("reads", "writes", "seconds"),
    [
        pytest.param(lambda _: 80, lambda _: 70, None, id="faster"),
        pytest.param(lambda _: 1, lambda _: 0, None, id="idle source"),
        pytest.param(lambda t: 0 if t % 18 else 900, lambda _: 9, None, id="large parts"),
        pytest.param(lambda _: 80, lambda t: 9000 * (t < 10), None, id="past burst"),
        pytest.param(lambda _: 80, lambda t: 200 * (400 < t < 460), None, id="later burst"),
        pytest.param(lambda _: 0, lambda _: 0, 10, id="never begins"),
        pytest.param(lambda t: 80 * (t < 5), lambda _: 0, 25, id="stalls"),
        pytest.param(lambda _: 70, lambda _: 80, 30, id="slower"),
        pytest.param(lambda _: 80, lambda t: 160 * (t >= 500), 650, id="slower later"),
        pytest.param(lambda t: -20 if t % 3 == 2 else 10, lambda _: 0, 39, id="in circles"),
        pytest.param(lambda t: -900 if t == 90 else 10, lambda _: 1, None, id="starts over"),
    ],
)
def test_archiver_is_waited_for_while_it_gains_on_the_source(reads, writes, seconds):
    assert given_up_after(reads, writes) == seconds


def test_relay_without_a_backlog_makes_no_long_pause_even_for_a_fast_archiver():
    assert given_up_after(lambda _: 80, lambda _: 1, lag=0) == 300


def test_growing_lag_ends_the_wait_if_the_sources_rate_is_unknown():
    assert given_up_after(lambda _: 80, lambda _: 1, has_marks=lambda _: False) == 30
    assert given_up_after(lambda _: 80, lambda _: 1, has_marks=lambda t: t != 60) is None


def test_archiver_that_a_purge_moves_on_is_still_stalled_until_it_reads():
    watch = ReaderWatch(lambda _, file: FILE_BYTES if file > 1 else None)
    first = Reader(0, "archive", "the archive", 1, 0)
    watch.observe([first], [], 0)
    watch.observe([first._replace(file=2)], [], 11)
    assert watch.reason_to_give_up(first, SourcePace(), 11) == "it makes no progress"
    watch.observe([first._replace(file=2, position=500)], [], 12)
    assert not watch.reason_to_give_up(first, SourcePace(), 12)


def test_slow_archiver_is_waited_for_again_only_after_it_has_caught_up():
    watch, current = ReaderWatch(lambda *_: FILE_BYTES), SourcePace(lag_seconds=0)
    watch.observe([at(0)], [], 0)
    assert watch.reason_to_give_up(at(0), SourcePace(lag_seconds=0, paused_seconds=300), 0)
    watch.observe([at(10)], [], 1)
    assert watch.reason_to_give_up(at(10), current, 1)
    watch.observe([], [at(20)], 2)
    watch.observe([at(30)], [], 3)
    assert not watch.reason_to_give_up(at(30), current, 3)


@pytest.mark.parametrize(
    ("keeps", "lag", "may_pause"),
    [
        (0, 1e9, True),
        (86400, 82000, True),
        (86400, 83000, False),
        (60, 29, True),
        (60, 30, False),
        (-1, 0, False),
        (60, None, True),
    ],
)
def test_receiver_stops_pausing_well_before_the_source_expires_a_file(keeps, lag, may_pause):
    assert PullFacts(lag_seconds=lag, source_keeps_seconds=keeps).may_pause == may_pause
