"""The fixture that stores a log without a node stores what a receiver does."""

from contextlib import closing
from typing import Any

import pytest

from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.state_store import StateStore
from kingbus.relay.state.command import decode_command
from tests.support import repeated_binlog
from tests.support.cluster import KingbusNode
from tests.support.committed_log import halt, store_as_committed
from tests.support.installations import Installation
from tests.support.relayed_files import assert_same_files, wait_for_end
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql


def stored_after(node: KingbusNode, position: int) -> list[tuple[Any, ...]]:
    """Batches, packets and rows, without what depends on the session or the moment."""
    found = []
    with (
        closing(RaftLogStore.open_for_reading(node.data_dir / "log")) as log,
        closing(StateStore.open_for_reading(node.data_dir / "state")) as database,
    ):
        for index, row in database.read_batch_metadata_rows(0, 1, 1000):
            if row.start_position < position:
                continue
            command, packets = decode_command(log.read(index, index + 1, 1)[0].data)
            meta, unnumbered = command.event_batch, bytearray(packets)
            for place, offset in enumerate(memoryview(meta.packet_offsets).cast("I")):
                assert unnumbered[offset + 3] == (meta.first_sequence + place) % 256
                unnumbered[offset + 3] = 0
            assert meta.received_time >= meta.last_time
            # A receiver does not know that it is caught up before its first transaction.
            assert not found or meta.caught_up_time // 1000 == meta.received_time
            meta.session = meta.sequence = meta.first_sequence = 0
            meta.received_time = meta.caught_up_time = 0
            found.append((command, unnumbered, row))
    return found


def test_benchmark_log_generator_writes_the_same_raft_log_as_a_live_receiver(
    world: World, modern: Installation
) -> None:
    source, filled = world.relayed(modern)
    repeated_binlog.prepare(source)
    live = world.cluster(count=1, directory="live")
    live.start_receiver(source)
    for cluster in (filled, live):
        cluster.wait_for_gtids(source.gtid_executed(), source)
    halt(filled)
    (node,), (_, position) = live.nodes, source.binlog_position()
    statements = [
        "CREATE DATABASE other",
        "CREATE TABLE other.t (id INT AUTO_INCREMENT PRIMARY KEY, v BLOB)",
        *(f"INSERT INTO other.t (v) VALUES (REPEAT('a', {size}))" for size in range(0, 3000, 50)),
        "UPDATE other.t SET v = 'b' WHERE id < 5",
    ]
    for statement in statements:
        source.execute(statement)
        wait_for(
            lambda: node.status()["executed_gtid_set"] == source.gtid_executed(),
            what="the receiver to store it",
            every=0.002,
        )
    live.stop()
    repeated_binlog.repeat(source, position, 4)

    assert store_as_committed(filled, source) == 5 * len(statements)

    for member in filled:
        assert stored_after(member, position)[: len(statements)] == stored_after(node, position)
    filled.start()
    source.execute("INSERT INTO other.t (v) VALUES ('later')")
    filled.wait_for_gtids(source.gtid_executed(), source)
    wait_for_end(filled, source)
    filled.wait_equal()
    assert_same_files(world.directory / "fetched", filled.followers()[0], source)
