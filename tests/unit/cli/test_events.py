"""`kingbus events`."""

import sys
from pathlib import Path

import pytest

from kingbus.base.pb.command_pb2 import JournalLine
from tests.support import processes
from tests.support.admin.running_api import RunningApi
from tests.support.waiting import wait_for


@pytest.mark.process
def test_events_follow_flushes_each_event_to_stdout_immediately(api: RunningApi, tmp_path: Path) -> None:
    """The next one may take days, and Python would keep both until it has 8 KB."""
    line = JournalLine(time=10**15, kind="member", subject="n1", state="up", text="n1 is up")
    api.pair.shared.state.journal = (line,)
    log = tmp_path / "events"
    following = processes.start(
        [sys.executable, "-m", "kingbus", "events", "--follow", "--admin", api.url],
        log=log,
        environment=processes.THIS_TREE.environment() | {"PYTHONUNBUFFERED": ""},
    )
    try:
        wait_for(lambda: "n1 is up" in log.read_text(), what="the event")
    finally:
        processes.kill(following)
