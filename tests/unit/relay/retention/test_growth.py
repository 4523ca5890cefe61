"""How long a log takes to grow by so much."""

from dataclasses import replace

from kingbus.relay.retention.growth import LogGrowthEstimator
from kingbus.relay.state.retention import NodeDiskUsage


def test_the_time_to_write_a_given_size_is_estimated_from_recent_growth() -> None:
    """By what was written lately, through new segments and purges; unknown at first and idle."""
    usage = NodeDiskUsage(
        segment_first_indexes=(1,), sizes=(500,), segment_bytes=1000, reserve_bytes=1 << 20, index_bytes=0
    )
    growth = LogGrowthEstimator()
    assert growth.estimate_seconds_to_grow(100, 0) is None
    growth.record_disk_usage(usage, 0)
    growth.record_disk_usage(replace(usage, sizes=(700,)), 5)
    assert growth.estimate_seconds_to_grow(100, 5) is None, "too early to tell"
    growth.record_disk_usage(replace(usage, segment_first_indexes=(1, 9), sizes=(1000, 300)), 10)
    assert growth.estimate_seconds_to_grow(1600, 10) == 20
    growth.record_disk_usage(replace(usage, segment_first_indexes=(20,), sizes=(1100,)), 20)  # the others are purged
    assert growth.estimate_seconds_to_grow(1600, 20) == 20
    assert not growth.has_enough_samples
    for now in range(30, 700, 10):
        growth.record_disk_usage(replace(usage, segment_first_indexes=(20,), sizes=(1100,)), now)
    assert growth.estimate_seconds_to_grow(1600, 700) is None, "nothing was written for ten minutes"
    assert growth.has_enough_samples


def test_packing_increases_the_estimated_time_until_the_disk_quota_is_full() -> None:
    """The rate is that of writing, also if a segment shrinks between two looks."""
    usage = NodeDiskUsage(
        segment_first_indexes=(1,), sizes=(500,), segment_bytes=1000, reserve_bytes=1 << 20, index_bytes=0
    )
    growth = LogGrowthEstimator()
    growth.record_disk_usage(usage, 0)
    growth.record_disk_usage(
        replace(usage, segment_first_indexes=(1, 9), sizes=(250, 500), packing_savings_by_segment={1: 750}), 10
    )
    assert growth.estimate_seconds_to_grow(1000, 10) == 10
    assert growth.estimate_seconds_to_grow(2000, 10) == 50
    growth.record_disk_usage(
        replace(usage, segment_first_indexes=(1, 9, 20), sizes=(250, 1000, 500), packing_savings_by_segment={1: 750}),
        20,
    )
    assert growth.estimate_seconds_to_grow(2000, 20) == 50, "the newest closed segment waits for its turn"
    growth.record_disk_usage(replace(usage, segment_first_indexes=(9, 20, 21), sizes=(1000, 1000, 500)), 30)
    assert growth.estimate_seconds_to_grow(2000, 30) == 20, "large entries stay as they are"


def test_log_size_target_allows_for_projected_index_growth() -> None:
    """Once the log is large enough to tell by how much."""
    usage = NodeDiskUsage(
        segment_first_indexes=(1,), sizes=(8 << 30,), segment_bytes=0, reserve_bytes=90 << 30, index_bytes=2 << 30
    )
    assert replace(usage, database_used_bytes=1 << 30).projected_log_capacity == 80 << 30
    assert replace(usage, database_used_bytes=1 << 20).projected_log_capacity == 88 << 30
    assert replace(usage, database_used_bytes=1 << 30, sizes=(1 << 20,)).projected_log_capacity == 88 << 30
