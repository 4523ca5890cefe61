"""A node whose database is damaged: made anew from a log that has everything, else named."""

from pathlib import Path

import httpx

from kingbus.cluster.storage.log import RaftLogStore
from tests.support.cluster import KingbusNode
from tests.support.waiting import wait_for

SMALL = {"reserve-data-size": "64MB", "segment-size": "16MB"}


def test_corrupt_state_database_is_rebuilt_from_the_raft_log_unless_the_log_was_purged(tmp_path: Path) -> None:
    """What the log says is there again; where the log was cut the start is refused, with why."""
    node = KingbusNode("n1", tmp_path / "n1", settings=SMALL)
    try:
        node.start()
        wait_for(node.is_leader, what="leadership", tolerate=(httpx.HTTPError,))
        node.start_listener(user="someone")
        before = node.status()["id"]
        assert node.stop() == 0

        (node.data_dir / "state" / "CURRENT").write_text("rubbish")
        node.start()
        assert "rebuilding the database from the log" in node.output()
        wait_for(lambda: node.listener_status()["user"] == "someone", what="the listener's user")
        assert node.status()["id"] == before
        wait_for(lambda: "repaired its damaged index" in str(node.get("/events")), what="the event")
        assert node.stop() == 0
        assert (node.data_dir / "state.damaged-1").is_dir()

        log = RaftLogStore.open(node.data_dir / "log", segment_bytes=16 << 20, reserve_bytes=64 << 20)
        log.truncate_before(log.last_index())
        log.close()
        (node.data_dir / "state" / "CURRENT").write_text("rubbish")
        node.launch()
        assert node.wait_end() == 1
        assert "state is damaged: Corruption: CURRENT" in node.output()
        assert "in use" not in node.output()
    finally:
        node.kill9()
