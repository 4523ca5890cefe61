"""The drills' view of the connectors' settings in the manual."""

from tests.drills.clients.settings import read_options


def test_both_connectors_get_the_same_keep_alive_and_buffer_and_no_address() -> None:
    debezium = read_options("debezium")

    assert set(debezium) == {"debezium.connect.keep.alive.interval.ms", "debezium.binlog.buffer.size"}
    assert read_options("flink-cdc") == {f"flink.{key}": value for key, value in debezium.items()}
