"""When what was received becomes a batch."""

import pytest

from kingbus.relay.source.stream.batch_delay import (
    BACKLOG_BATCH_DELAY_SECONDS_MAX,
    BACKLOG_BURST_BYTES_MIN,
    DELAY_PER_PENDING_BATCH_SECONDS,
    DISK_PAGE_BYTES,
    DISK_WRITE_WAIT_SECONDS_MAX,
    SKIP_READ_PAUSE_BYTES_MIN,
    SMALL_BATCH_INTERVAL_FACTOR,
    SMALL_BATCHES_IN_FLIGHT_MAX,
    EventBatchTimer,
)

TRANSACTION = 400


def pause_after(gathering, count, now, *, in_flight=0, is_awaited=False, write_seconds=0.0):
    gathering.received(count, now)
    return gathering.pause(now, in_flight=in_flight, is_awaited=is_awaited, write_seconds=write_seconds)


def test_single_transaction_is_proposed_without_batching_delay():
    """However recent the last batch is, once that is applied."""
    gathering = EventBatchTimer()
    assert pause_after(gathering, TRANSACTION, 1.0) is None
    gathering.proposed(1.0)
    assert pause_after(gathering, TRANSACTION, 1.0) is None


@pytest.mark.parametrize("in_flight", [1, 3])
def test_later_transactions_do_not_extend_the_batching_delay_of_the_first(in_flight):
    """Later transactions do not make the first wait longer."""
    gathering = EventBatchTimer()
    gathering.proposed(0.0)
    due = in_flight * DELAY_PER_PENDING_BATCH_SECONDS
    for now in (0.001, 0.004):
        pause = pause_after(gathering, TRANSACTION, now, in_flight=in_flight)
        assert (pause.seconds, pause.is_source_streaming) == (pytest.approx(due - now), False)
    assert pause_after(gathering, 0, due, in_flight=in_flight) is None


def test_batch_interval_is_measured_from_the_end_of_a_slow_log_write():
    """The spacing begins at its end, and nothing is left of it once the batch is applied."""
    gathering = EventBatchTimer()
    gathering.proposed(0.0)
    for now, write_seconds in ((0.005, 0.005), (0.025, 0.025), (0.035, 0.03)):
        pause = pause_after(gathering, TRANSACTION, now, in_flight=1, write_seconds=write_seconds)
        assert now + pause.seconds == pytest.approx(write_seconds + DELAY_PER_PENDING_BATCH_SECONDS)
    assert pause_after(gathering, 0, 0.036, write_seconds=0.05) is None


def test_batching_delay_is_capped_when_the_leaders_disk_stalls():
    gathering = EventBatchTimer()
    gathering.proposed(0.0)
    now = DISK_WRITE_WAIT_SECONDS_MAX + DELAY_PER_PENDING_BATCH_SECONDS
    assert pause_after(gathering, TRANSACTION, now, in_flight=1, write_seconds=now) is None


def test_small_event_batch_waits_while_too_many_raft_proposals_are_in_flight():
    gathering = EventBatchTimer()
    gathering.proposed(0.0)
    assert pause_after(gathering, TRANSACTION, 60.0, in_flight=SMALL_BATCHES_IN_FLIGHT_MAX) is not None
    assert pause_after(gathering, 0, 61.0, in_flight=SMALL_BATCHES_IN_FLIGHT_MAX - 1) is None


def test_no_batching_delay_applies_when_no_events_were_received():
    """So that a source that has fallen silent is noticed."""
    assert pause_after(EventBatchTimer(), 0, 1.0, in_flight=SMALL_BATCHES_IN_FLIGHT_MAX) is None


def test_a_burst_of_events_is_batched_until_it_ends():
    gathering = EventBatchTimer()
    gathering.received(BACKLOG_BURST_BYTES_MIN, 1.0)
    assert pause_after(gathering, 10, 1.0).is_source_streaming
    assert pause_after(gathering, BACKLOG_BURST_BYTES_MIN, 1.001).is_source_streaming
    assert pause_after(gathering, TRANSACTION, 1.002) is None


def test_batching_delay_for_a_continuous_event_stream_is_capped():
    gathering = EventBatchTimer()
    assert pause_after(gathering, BACKLOG_BURST_BYTES_MIN, 0.0).is_source_streaming
    assert pause_after(gathering, BACKLOG_BURST_BYTES_MIN, BACKLOG_BATCH_DELAY_SECONDS_MAX) is None


def test_batching_does_not_delay_a_source_that_waits_for_an_acknowledgement():
    assert pause_after(EventBatchTimer(), 10 * BACKLOG_BURST_BYTES_MIN, 1.0, is_awaited=True) is None


def rest_after(gathering, *sizes, is_awaited=False, is_midway=False):
    for size in sizes:
        gathering.proposed(0.0, size)
    gathering.drained(is_awaited=is_awaited, is_midway=is_midway)
    return gathering.rests_until


def test_receiver_pauses_between_batches_unless_the_batch_interval_is_zero():
    assert rest_after(EventBatchTimer(0.01), DISK_PAGE_BYTES) == 0.01
    assert rest_after(EventBatchTimer(0.01), TRANSACTION) == 0.01 * SMALL_BATCH_INTERVAL_FACTOR
    assert rest_after(EventBatchTimer(0.01)) is None
    assert rest_after(EventBatchTimer(0), TRANSACTION) is None


def test_batching_delay_is_skipped_for_waiting_commits_large_transactions_and_backlog():
    gathering = EventBatchTimer(0.01)
    assert rest_after(gathering, TRANSACTION, is_awaited=True) is None
    assert rest_after(gathering, TRANSACTION, is_midway=True) is None
    assert rest_after(gathering, SKIP_READ_PAUSE_BYTES_MIN, TRANSACTION) is None
    assert rest_after(gathering, DISK_PAGE_BYTES) == 0.01
