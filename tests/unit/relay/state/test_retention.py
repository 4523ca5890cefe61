"""Which files are kept: the reserve comes first, then age, files-min and the needs of replicas."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.relay.state.retention import (
    NodeDiskUsage,
    OldestBinlogNeededByReplica,
    RetentionPolicy,
    compute_rocksdb_disk_budget,
    decide_automatic_purge,
    estimate_file_receive_times,
    limit_segment_size,
    purge_before,
    purge_to,
)

NOBODY_KEEPS = RetentionPolicy(file_age_seconds_max=0.5, files_min=1)


def rows(*starts: int, times: tuple[int, ...] = ()) -> list[FileRow]:
    times = times or tuple(range(100, 100 + len(starts)))
    found = []
    for number, (start, time) in enumerate(zip(starts, times, strict=True)):
        closed = number < len(starts) - 1
        last = starts[number + 1] - 1 if closed else start + 5
        found.append(
            FileRow(
                ordinal=number + 1,
                served_name=f"f{number + 1}",
                first_index=start,
                last_index=last,
                first_received=time,
                last_received=time,
                closed=closed,
            )
        )
    return found


def usage(*sizes: int, reserve: int = 1000, index: int = 100, segment: int = 100) -> NodeDiskUsage:
    """Segments that begin at 1, 11, 21 and so on."""
    return NodeDiskUsage(
        segment_first_indexes=[1 + 10 * number for number in range(len(sizes))],
        sizes=sizes,
        segment_bytes=segment,
        reserve_bytes=reserve,
        index_bytes=index,
    )


@st.composite
def worlds(draw):
    """A node's segments, files that lie across them, needs and a policy."""
    segment = draw(st.integers(10, 100))
    sizes = draw(st.lists(st.integers(1, segment + 20), min_size=1, max_size=12))
    reserve = draw(st.integers(0, 1500))
    disk = usage(*sizes, reserve=reserve, index=draw(st.integers(0, 200)), segment=segment)
    last = disk.segment_first_indexes[-1] + 9
    starts = sorted(draw(st.sets(st.integers(1, last), min_size=1, max_size=12)))
    times = sorted(draw(st.lists(st.integers(1, 1000), min_size=len(starts), max_size=len(starts))))
    files = rows(*starts, times=tuple(times))
    needs = draw(
        st.lists(
            st.builds(
                OldestBinlogNeededByReplica,
                replica=st.sampled_from("abcd"),
                index=st.sampled_from(starts),
                seen_seconds_ago=st.floats(0, 200),
            ),
            max_size=4,
        )
    )
    policy = RetentionPolicy(
        file_age_seconds_max=draw(st.none() | st.floats(0, 900)),
        files_min=draw(st.integers(0, 8)),
        absent_replica_wait_seconds=draw(st.floats(0, 200)),
    )
    return disk, files, needs, policy


@given(worlds())
def test_purge_meets_the_disk_quota_or_keeps_only_the_active_binlog(world):
    """What is kept always fits: its segments, the two extra ones, and the index."""
    disk, files, needs, policy = world
    made = decide_automatic_purge(
        files, reserve_index=disk.oldest_index_that_fits(), policy=policy, needs=needs, now=1000.0
    )
    assert made.first in files
    kept = disk.count_retained_bytes_from(made.first.first_index)
    fits = kept <= disk.target
    if fits:
        at = len([start for start in disk.segment_first_indexes if start <= made.first.first_index]) - 1
        left = NodeDiskUsage(
            segment_first_indexes=disk.segment_first_indexes[at:],
            sizes=disk.sizes[at:],
            segment_bytes=disk.segment_bytes,
            reserve_bytes=disk.reserve_bytes,
            index_bytes=disk.index_bytes,
        )
        # A last segment that is fuller than a segment is one entry that is larger than it.
        too_full = max(0, disk.sizes[-1] - disk.segment_bytes)
        assert left.allocated_disk_bytes + disk.index_bytes <= disk.reserve_bytes + too_full
    else:
        assert made.first == files[-1] or made.first.first_index >= disk.segment_first_indexes[-1]


@given(worlds())
def test_purge_for_disk_space_removes_no_more_binlogs_than_necessary(world):
    """Without an age, purging one file less would not have been enough."""
    disk, files, needs, _ = world
    made = decide_automatic_purge(
        files, reserve_index=disk.oldest_index_that_fits(), policy=RetentionPolicy(), needs=needs, now=1000.0
    )
    at = files.index(made.first)
    assert bool(made.reason) == (at > 0)
    if at:
        assert made.reason == "reserve"
        assert disk.count_retained_bytes_from(files[at - 1].first_index) > disk.target


@given(worlds())
def test_purge_by_age_keeps_the_minimum_file_count_and_binlogs_replicas_need(world):
    """Files purged by age alone are old, leave `files_min` files, and are needed by no recent replica."""
    disk, files, needs, policy = world
    made = decide_automatic_purge(
        files, reserve_index=disk.oldest_index_that_fits(), policy=policy, needs=needs, now=1000.0
    )
    at = files.index(made.first)
    if made.reason == "age":
        assert policy.file_age_seconds_max is not None
        assert len(files) - at >= max(policy.files_min, 1)
        assert all(row.last_received < 1000.0 - policy.file_age_seconds_max for row in files[:at])
        for need in needs:
            if need.seen_seconds_ago <= policy.absent_replica_wait_seconds:
                assert need.index >= made.first.first_index


@given(worlds())
def test_purge_decision_lists_the_replicas_that_need_a_purged_binlog(world):
    """The decision names exactly the replicas that need a purged file."""
    disk, files, needs, policy = world
    made = decide_automatic_purge(
        files, reserve_index=disk.oldest_index_that_fits(), policy=policy, needs=needs, now=1000.0
    )
    lost = [need.replica for need in needs if need.index < made.first.first_index]
    assert list(made.replicas_losing_files) == lost


@given(worlds(), st.integers(0, 300))
def test_bytes_until_purge_predicts_when_a_binlog_is_purged(world, more):
    """The file stays while fewer bytes are added than predicted, and goes once more are added."""
    disk, files, _, _ = world
    index = files[0].first_index
    left = disk.bytes_until_purge(index)
    if not left or index >= disk.segment_first_indexes[-1]:
        return
    grown = NodeDiskUsage(
        segment_first_indexes=disk.segment_first_indexes,
        sizes=[*disk.sizes[:-1], disk.sizes[-1] + more],
        segment_bytes=disk.segment_bytes,
        reserve_bytes=disk.reserve_bytes,
        index_bytes=disk.index_bytes,
    )
    made = decide_automatic_purge(files, reserve_index=grown.oldest_index_that_fits(), policy=RetentionPolicy())
    if more <= left:
        assert made.first == files[0]
    elif len(files) > 1:
        assert made.first != files[0]


def test_nothing_is_purged_while_there_is_space():
    """Everything fits, and no age is set."""
    files = rows(1, 11, 21)
    made = decide_automatic_purge(
        files, reserve_index=usage(90, 90, 50).oldest_index_that_fits(), policy=RetentionPolicy()
    )
    assert (made.first, made.reason, made.is_current_file_too_large) == (files[0], "", False)


def test_binlog_spanning_log_segments_is_purged_as_a_whole():
    """The second file begins in a segment that has to go, so it goes, too."""
    disk = usage(400, 400, 400, 50, reserve=1100)
    files = rows(1, 8, 33)
    assert disk.oldest_index_that_fits() == 21
    made = decide_automatic_purge(files, reserve_index=disk.oldest_index_that_fits(), policy=RetentionPolicy())
    assert (made.first, made.reason) == (files[2], "reserve")


def test_disk_quota_overrides_replica_needs_and_the_minimum_file_count():
    """An attached replica that needs the oldest file is cut off, and named."""
    disk = usage(400, 400, 50, reserve=900)
    files = rows(1, 11, 21)
    need = OldestBinlogNeededByReplica(replica="r1", index=1, seen_seconds_ago=0)
    made = decide_automatic_purge(
        files, reserve_index=disk.oldest_index_that_fits(), policy=RetentionPolicy(files_min=9), needs=[need]
    )
    assert (made.first, made.replicas_losing_files) == (files[1], ("r1",))


def test_active_binlog_is_kept_and_flagged_when_it_alone_exceeds_the_disk_quota():
    """The decision says so: the receiver has to stop, or to exceed the reserve."""
    disk = usage(400, 400, 400, 50, reserve=500)
    files = rows(1, 5)
    made = decide_automatic_purge(files, reserve_index=disk.oldest_index_that_fits(), policy=NOBODY_KEEPS, now=1e9)
    assert (made.first, made.is_current_file_too_large) == (files[1], True)


def test_purging_by_age_waits_for_a_replica_only_for_a_limited_time():
    """A replica seen an hour ago is waited for, one seen a day ago is not."""
    files = rows(1, 11, 21, 31)
    policy = RetentionPolicy(file_age_seconds_max=10, absent_replica_wait_seconds=3600)

    def first(seen_seconds_ago):
        need = OldestBinlogNeededByReplica(replica="r", index=11, seen_seconds_ago=seen_seconds_ago)
        return decide_automatic_purge(files, reserve_index=1, policy=policy, needs=[need], now=1000.0).first

    assert first(3599) == files[1]
    assert first(3601) == files[3]


def test_a_replica_that_needs_purged_files_does_not_block_purging():
    """It was cut off earlier."""
    files = rows(11, 21)
    need = OldestBinlogNeededByReplica(replica="r", index=5, seen_seconds_ago=0)
    policy = RetentionPolicy(file_age_seconds_max=1)
    made = decide_automatic_purge(files, reserve_index=1, policy=policy, needs=[need], now=1000.0)
    assert (made.first, made.replicas_losing_files) == (files[1], ())


def test_a_manual_purge_stops_before_files_that_are_being_read():
    """As in MySQL, what an attached replica reads stays, and what an absent one needs goes."""
    files = rows(1, 11, 21, 31)
    reading = OldestBinlogNeededByReplica(replica="r", index=11, seen_seconds_ago=1)
    away = OldestBinlogNeededByReplica(replica="s", index=1, seen_seconds_ago=60)
    assert purge_to(files, files[3], [reading, away], 5).first == files[1]
    made = purge_to(files, files[3], [away], 5)
    assert (made.first, made.reason, made.replicas_losing_files) == (files[3], "by hand", ("s",))
    assert purge_to(files, files[0], [], 5).reason == ""


def test_purging_before_a_time_uses_each_files_last_write():
    """Purges up to the first file that was written to since then, and never the open one."""
    files = rows(1, 11, 21, 31, times=(100, 300, 200, 400))
    assert purge_before(files, 250, [], 5, now=1e9).first == files[1]
    assert purge_before(files, 301, [], 5, now=1e9).first == files[3]
    assert purge_before(files, 1e9, [], 5, now=1e9).first == files[3]
    assert purge_before(files, 100, [], 5, now=1e9).first == files[0]
    assert purge_before([], 100, [], 5, now=1e9).first is None


def test_file_age_ignores_event_timestamps():
    """A replayed backup counts from when it was received, and a future date stops nothing."""
    files = rows(1, 11, 21, 31, times=(100, 110, 120, 130))
    for file, time in zip(files, (1, 10**9, 2, 3), strict=True):
        file.first_time = file.last_time = file.start.created = time
    assert estimate_file_receive_times(files, 200) == [100, 110, 120, 130]


def test_a_file_that_arrived_under_a_clock_that_was_behind_is_as_young_as_its_last_event():
    files = rows(1, 11, 21, times=(5, 6, 7))
    for file, time in zip(files, (150, 0, 230), strict=True):
        file.last_time = time
    assert estimate_file_receive_times(files, 200) == [150, 150, 200]


@pytest.mark.parametrize(
    ("times", "found"),
    [
        ((0, 0, 0, 0), [200, 200, 200, 200]),  # of an earlier version, and nothing came since
        ((0, 0, 150, 160), [150, 150, 150, 160]),  # received before what came then
        ((100, 999, 150, 160), [100, 150, 150, 160]),  # by a clock that was ahead
        ((100, 110, 120, 999), [100, 110, 120, 200]),
        ((100, 5, 6, 160), [100, 100, 100, 160]),  # by one that was behind
    ],
)
def test_an_unknown_receive_time_is_estimated_from_other_files(times, found):
    """The time is never earlier than when the file was received, as far as other files show."""
    files = rows(1, 11, 21, 31, times=times)
    assert estimate_file_receive_times(files, 200) == found


@given(st.integers(2 << 20, 1 << 40), st.integers(1 << 20, 4 << 30))
def test_disk_quota_always_fits_four_log_segments_and_the_index(reserve, wanted):
    """Any reserve that is not tiny has room for four segments and its index."""
    size = limit_segment_size(reserve, wanted)
    assert size <= wanted
    assert compute_rocksdb_disk_budget(reserve) <= reserve // 4
    if reserve >= 8 << 20:
        assert 4 * size + compute_rocksdb_disk_budget(reserve) <= reserve


def test_index_gets_64_mib_plus_two_percent_of_the_disk_quota():
    """The share is as designed, except for small reserves."""
    assert compute_rocksdb_disk_budget(20 << 30) == (64 << 20) + int((20 << 30) * 0.02)
    assert compute_rocksdb_disk_budget(48 << 20) == 12 << 20
    assert limit_segment_size(48 << 20, 8 << 20) == 8 << 20
    assert limit_segment_size(20 << 30, 256 << 20) == 256 << 20
