"""The table of replicas over a restart."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.layout import REPLICA_POSITIONS_FILE
from kingbus.daemon.replica_memory import LOADED_LAST_SEEN_AGE_SECONDS_MIN, KnownReplicasFile
from kingbus.relay.state.retention import OldestBinlogNeededByReplica

DAY, YEAR = 86400, 365 * 86400
AWAY = OldestBinlogNeededByReplica(
    replica="a", index=7, seen_seconds_ago=100, channel=2, host="db7", dump_refusal_reason="ahead"
)
ATTACHED = OldestBinlogNeededByReplica(replica="b", index=9, seen_seconds_ago=0)


def memory(path: Path, *, now: float, cluster_id: int = 1, proven: float | None = None) -> KnownReplicasFile:
    def write_file(name: str, data: bytes) -> None:
        if not path.exists():
            raise StorageError("no room")
        (path / name).write_bytes(data)

    def proven_time() -> float:
        trio.current_time()  # as the real one, which fails in a thread
        return proven or now

    directory: Any = SimpleNamespace(path=path, write_file=write_file)
    return KnownReplicasFile(
        directory,
        cluster_id=cluster_id,
        runner=BlockingCallRunner(1),
        wait_seconds=DAY,
        proven_time=proven_time,
        clock=lambda: now,
    )


async def test_last_seen_age_of_saved_replicas_includes_the_nodes_downtime(tmp_path: Path) -> None:
    """None counts as attached afterwards, and none belongs to another cluster."""
    await memory(tmp_path, now=1000).save_if_changed([AWAY, ATTACHED])
    assert await memory(tmp_path, now=1002).load() == [
        replace(AWAY, seen_seconds_ago=102),
        replace(ATTACHED, seen_seconds_ago=LOADED_LAST_SEEN_AGE_SECONDS_MIN),
    ]
    assert (await memory(tmp_path, now=0).load())[0] == AWAY
    assert await memory(tmp_path, now=1002, cluster_id=2).load() == []


async def test_a_replica_outlasts_a_start_with_a_clock_that_is_ahead(tmp_path: Path) -> None:
    """Its files are kept meanwhile, also over a second such start, and it is listed again with the right clock."""
    await memory(tmp_path, now=1000).save_if_changed([AWAY, ATTACHED])
    for now in (YEAR, YEAR + 50):
        wrong = memory(tmp_path, now=now, proven=1100)
        assert await wrong.load() == []
        assert wrong.list_doubtful_needs() == [replace(ATTACHED, seen_seconds_ago=100)]
        await wrong.save_if_changed([])
    assert await memory(tmp_path, now=1200).load() == [replace(ATTACHED, seen_seconds_ago=200)]


async def test_a_clock_that_is_only_hours_ahead_does_not_shorten_the_wait_for_a_replica(tmp_path: Path) -> None:
    """The list drops the replica too early. Its files are kept all the same, also after the clock is right again."""
    await memory(tmp_path, now=1000).save_if_changed([ATTACHED])
    for now in (DAY, 1100):
        started = memory(tmp_path, now=now, proven=1100)
        await started.save_if_changed(await started.load())
        await started.save_if_changed([])
        assert started.list_doubtful_needs() == [replace(ATTACHED, seen_seconds_ago=100)]
    await started.save_if_changed([replace(ATTACHED, index=20)])
    assert started.list_doubtful_needs() == []


@pytest.mark.parametrize(("saved_at", "now"), [(1000, 1200), (YEAR, 1200)], ids=["reboot", "clock was ahead"])
async def test_a_start_that_ages_no_replica_raises_no_doubt(tmp_path: Path, saved_at: float, now: float) -> None:
    await memory(tmp_path, now=saved_at).save_if_changed([ATTACHED])
    started = memory(tmp_path, now=now)
    assert (len(await started.load()), started.list_doubtful_needs()) == (1, [])


@pytest.mark.parametrize(("proven", "listed"), [(1001 + DAY, []), (1100, [replace(ATTACHED, index=20)])])
async def test_a_doubt_ends_with_the_proven_time_or_with_news(tmp_path: Path, proven: float, listed: list) -> None:
    await memory(tmp_path, now=1000).save_if_changed([ATTACHED])
    returned = memory(tmp_path, now=YEAR, proven=proven)
    await returned.load()
    await returned.save_if_changed(listed)
    assert returned.list_doubtful_needs() == []


async def test_replica_list_is_saved_only_when_changed_or_after_a_failed_write(tmp_path: Path) -> None:
    """A write that fails is tried again."""
    path = tmp_path / "later"
    kept = memory(path, now=1000)
    await kept.save_if_changed([AWAY])
    path.mkdir()
    await kept.save_if_changed([AWAY])
    (path / REPLICA_POSITIONS_FILE).unlink()
    await kept.save_if_changed([AWAY])
    assert await kept.load() == []


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"cluster_id": 1, "time": "x"}', "\udcff"])
async def test_corrupt_replica_list_file_is_ignored(tmp_path: Path, text: str) -> None:
    (tmp_path / REPLICA_POSITIONS_FILE).write_text(text, errors="surrogateescape")
    assert await memory(tmp_path, now=0).load() == []
