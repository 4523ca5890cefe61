"""The samples behind the page's charts."""

from kingbus.admin.status.history import (
    HISTORY_SAMPLES_MAX,
    SAMPLE_INTERVAL_SECONDS,
    Samples,
    ThroughputAndLagSample,
    count_binlog_bytes_after,
)
from kingbus.base.pb.record_pb2 import FileRow


def test_metric_samples_from_members_are_merged_using_the_largest_lag() -> None:
    """Rates are not added up, the largest lag counts, and what nobody knows is a gap."""
    own, other, now = Samples(), Samples(), 1003 * SAMPLE_INTERVAL_SECONDS
    own.add({1000: ThroughputAndLagSample(10, None, 2), 1001: ThroughputAndLagSample(None, None, 7)}, now)
    other.add({1000: ThroughputAndLagSample(11, 0, 5), 1001: ThroughputAndLagSample(12, 1, None)}, now)
    for _ in range(2):
        own.add(Samples.model_validate_json(other.model_dump_json()).steps, now)
        assert own.before(now)[-3:] == [
            ThroughputAndLagSample(10, 0, 5),
            ThroughputAndLagSample(12, 1, 7),
            ThroughputAndLagSample(),
        ]


def test_metric_history_drops_expired_and_future_samples() -> None:
    """Nor what a member with a wrong clock puts into the future."""
    samples = Samples()
    samples.add(dict.fromkeys(range(2000), ThroughputAndLagSample(1)), 1000 * SAMPLE_INTERVAL_SECONDS)
    assert sorted(samples.steps) == list(range(1000 - HISTORY_SAMPLES_MAX, 1001))


def test_throughput_byte_count_spans_binlog_file_boundaries() -> None:
    files = [FileRow(ordinal=each, start_position=4, end_position=104) for each in (7, 8, 9)]
    assert count_binlog_bytes_after(files, 9, 104) == 0
    assert count_binlog_bytes_after(files, 8, 54) == 150
    assert count_binlog_bytes_after(files, 6, 54) == 300, "that file is purged"
    assert count_binlog_bytes_after(files, 9, 500) == 0, "the file was cut back"
