"""The table of what replicas need: the newest entry wins, and the table is bounded."""

import pytest

from kingbus.relay.retention.replica_needs import (
    TRACKED_REPLICAS_MAX,
    ReplicaPositionTable,
    decode_retention_needs,
    encode_retention_needs,
)
from kingbus.relay.state.retention import OldestBinlogNeededByReplica


class Clock:
    now = 1000.0

    def __call__(self) -> float:
        return self.now


def indexes(table: ReplicaPositionTable) -> dict[str, int]:
    return {need.replica: need.index for need in table.list_unforgotten_replicas()}


def test_merging_replica_positions_keeps_the_most_recently_seen_position() -> None:
    """It does not matter which node it is from, nor in which order they arrive."""
    clock = Clock()
    here = ReplicaPositionTable(clock)
    here.record_attached_replica("a", 10)
    clock.now += 20
    here.merge_reported_positions([OldestBinlogNeededByReplica(replica="a", index=5, seen_seconds_ago=30)])
    assert indexes(here) == {"a": 10}
    here.merge_reported_positions([OldestBinlogNeededByReplica(replica="a", index=15, seen_seconds_ago=3)])
    assert indexes(here) == {"a": 15}
    assert here.list_unforgotten_replicas()[0].seen_seconds_ago == 3


def test_replica_positions_keep_their_last_seen_age_when_sent_between_nodes() -> None:
    """A table that comes back from another node adds nothing, and its entries keep aging."""
    clock = Clock()
    here, there = ReplicaPositionTable(clock), ReplicaPositionTable(clock)
    here.record_attached_replica("a", 10)
    for _ in range(5):
        clock.now += 10
        there.merge_reported_positions(decode_retention_needs(encode_retention_needs(here.list_unforgotten_replicas())))
        here.merge_reported_positions(decode_retention_needs(encode_retention_needs(there.list_unforgotten_replicas())))
    assert (
        here.list_unforgotten_replicas()
        == there.list_unforgotten_replicas()
        == [OldestBinlogNeededByReplica(replica="a", index=10, seen_seconds_ago=50)]
    )


def test_replica_forget_removes_the_replica_from_retention_tracking_on_all_nodes() -> None:
    """Until it comes back. The other node still had it."""
    clock = Clock()
    here, there = ReplicaPositionTable(clock), ReplicaPositionTable(clock)
    here.record_attached_replica("a", 10, 3, "db7")
    there.merge_reported_positions(here.list_unforgotten_replicas())
    clock.now += 20
    here.forget_replica("a", 15, 3)
    here.merge_reported_positions(decode_retention_needs(encode_retention_needs(there.list_all_replicas())))
    there.merge_reported_positions(decode_retention_needs(encode_retention_needs(here.list_all_replicas())))
    assert here.list_unforgotten_replicas() == there.list_unforgotten_replicas() == []
    here.merge_reported_positions([OldestBinlogNeededByReplica(replica="a", index=15, seen_seconds_ago=0, channel=3)])
    assert here.list_unforgotten_replicas() == [], "the report may be stale"
    clock.now += 11
    there.record_attached_replica("a", 20, 3, "db7")
    here.merge_reported_positions(decode_retention_needs(encode_retention_needs(there.list_all_replicas())))
    assert indexes(here) == {"a": 20}


def test_refused_replica_is_marked_on_all_nodes_until_it_reconnects() -> None:
    clock = Clock()
    here, there = ReplicaPositionTable(clock), ReplicaPositionTable(clock)
    there.record_attached_replica("a", 10)
    here.merge_reported_positions(there.list_unforgotten_replicas())
    clock.now += 3
    here.record_replica_disconnect(
        OldestBinlogNeededByReplica(replica="a", index=10, seen_seconds_ago=3.1, dump_refusal_reason="ahead")
    )
    there.record_replica_disconnect(OldestBinlogNeededByReplica(replica="a", index=10, seen_seconds_ago=3))
    there.merge_reported_positions(decode_retention_needs(encode_retention_needs(here.list_all_replicas())))
    here.merge_reported_positions(decode_retention_needs([["a", 10, 1.0]]))  # a stale report
    assert (
        here.list_unforgotten_replicas()[0].dump_refusal_reason
        == there.list_unforgotten_replicas()[0].dump_refusal_reason
        == "ahead"
    )
    clock.now += 11
    there.record_attached_replica("a", 20)
    there.record_replica_disconnect(
        OldestBinlogNeededByReplica(replica="a", index=10, seen_seconds_ago=4, dump_refusal_reason="ahead")
    )
    here.merge_reported_positions(decode_retention_needs(encode_retention_needs(there.list_all_replicas())))
    assert (
        here.list_unforgotten_replicas()
        == there.list_unforgotten_replicas()
        == [OldestBinlogNeededByReplica(replica="a", index=20, seen_seconds_ago=0)]
    )
    assert decode_retention_needs([["a", 1, 1.0, 0, "", 0, 99]])[0].dump_refusal_reason == "other"


def test_tracked_replica_positions_expire_by_age_channel_removal_or_size_limit() -> None:
    """After the given time, or earlier if its channel is removed or there are too many."""
    clock = Clock()
    table = ReplicaPositionTable(clock)
    table.record_attached_replica("old", 1)
    clock.now += 100
    table.record_attached_replica("new", 2)
    table.record_attached_replica("of a removed channel", 2, 5)
    table.drop_stale_replicas(unseen_seconds=99, channels={0})
    assert indexes(table) == {"new": 2}
    clock.now += 1
    for number in range(TRACKED_REPLICAS_MAX):
        table.record_attached_replica(f"made-up-{number}", 2)
    assert len(table.list_unforgotten_replicas()) == TRACKED_REPLICAS_MAX
    assert "new" not in indexes(table)


def test_a_full_replica_table_still_keeps_the_replica_that_is_furthest_behind() -> None:
    """With more replicas than the table has room for, each file keeps one that reads it."""
    clock = Clock()
    table = ReplicaPositionTable(clock)
    table.record_attached_replica("behind", 1)
    table.record_attached_replica("of another channel", 2, 5)
    clock.now += 1
    for number in range(3 * TRACKED_REPLICAS_MAX):
        table.record_attached_replica(f"replica-{number}", 3)
    assert len(table.list_unforgotten_replicas()) == TRACKED_REPLICAS_MAX
    assert {"behind": 1, "of another channel": 2}.items() <= indexes(table).items()


@pytest.mark.parametrize("told", [None, 3, {"a": 1}, "abc"])
def test_malformed_replica_position_table_from_a_peer_raises_value_error(told: object) -> None:
    """There is one error for all of it."""
    with pytest.raises(ValueError, match="not a table of replicas"):
        decode_retention_needs(told)


@pytest.mark.parametrize("wrong", [3, None, [], ["a", 1], ["a", "x", 1.0], ["a", 1, "nan"], ["a", 1e999, 1.0]])
def test_invalid_replica_position_from_a_peer_does_not_discard_the_valid_positions(
    wrong: object, caplog: pytest.LogCaptureFixture
) -> None:
    """Otherwise members would forget all replicas because of one. It is logged."""
    table = encode_retention_needs([OldestBinlogNeededByReplica(replica="fine", index=7, seen_seconds_ago=1.0)])
    assert [each.replica for each in decode_retention_needs([wrong, *table])] == ["fine"]
    assert "malformed entries" in caplog.text


def test_replica_names_from_peers_are_escaped_and_truncated_to_255_characters() -> None:
    """Also names that an older member passes on."""
    [need] = decode_retention_needs([["\x1b[2J" + "x" * (1 << 20), 1, 1.0]])
    assert need.replica.startswith(r"\x1b[2Jxx")
    assert len(need.replica) == 255


def test_a_connector_stays_marked_when_a_report_lacks_the_mark() -> None:
    here, there = ReplicaPositionTable(Clock()), ReplicaPositionTable(Clock())
    here.record_replica_disconnect(
        OldestBinlogNeededByReplica(replica="a", index=5, seen_seconds_ago=3, is_connector=True)
    )
    there.merge_reported_positions(decode_retention_needs(encode_retention_needs(here.list_all_replicas())))
    there.merge_reported_positions(decode_retention_needs([["a", 5, 2], ["b", 5, 2]]))
    assert [each.is_connector for each in there.list_all_replicas()] == [True, False]
