"""Which readers the relay waits for, and for how long."""

import pytest

from kingbus.relay.retention.gate import PullFacts
from kingbus.relay.retention.readers import Reader, ReaderWatch


@pytest.mark.parametrize(
    ("position", "seconds"),
    [
        pytest.param(lambda t: 4 + t, None, id="slow"),
        pytest.param(lambda t: 4 + t // 18, 10, id="begins late"),
        pytest.param(lambda t: 4 + (t + 17) // 18, None, id="large parts"),
        pytest.param(lambda t: 4 + min(t, 5), 25, id="stalls"),
        pytest.param(lambda t: 0 if t % 2 else 4, 10, id="reconnects"),
    ],
)
def test_reader_has_stalled_after_a_time_without_progress(position, seconds):
    watch = ReaderWatch(lambda _: False)

    def has_stalled(now):
        watch.observe([reader := Reader(0, "a", "replica a", 1, position(now))], [], now)
        return watch.has_stalled(reader, now)

    assert next(filter(has_stalled, range(1000)), None) == seconds


def test_archiver_that_a_purge_moves_on_is_still_stalled_until_it_reads():
    watch = ReaderWatch(lambda reader: reader.file == 1)
    first = Reader(0, "archive", "the archive", 1, 0)
    watch.observe([first], [], 0)
    watch.observe([first._replace(file=2)], [], 11)
    assert watch.has_stalled(first, 11)
    watch.observe([first._replace(file=2, position=500)], [], 12)
    assert not watch.has_stalled(first, 12)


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
