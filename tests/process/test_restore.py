"""`kingbus storage restore` as it is typed: a directory that a node starts on, or none at all."""

import json
from pathlib import Path

import httpx
import pytest
import trio

from kingbus.cluster.storage.directory import DataDirectory
from kingbus.daemon.config import ArchiveSection
from kingbus.daemon.trial import TRIAL_RESTORE_WARNING_TEXT, record_restore_origin, starts_as_trial_restore
from tests.support.archive.restore import archive_of
from tests.support.cluster import KingbusNode, run_kingbus
from tests.support.processes import free_port
from tests.support.waiting import wait_for

SMALL = {"reserve-data-size": "100MB", "segment-size": "16MB"}


@pytest.fixture
def place(tmp_path: Path) -> Path:
    """An archive in a directory, with four files."""

    async def make() -> None:
        archive, _ = await archive_of(4)
        for key, data in archive.store.objects.items():
            path = tmp_path / "archive" / key
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(data)

    trio.run(make)
    return tmp_path / "archive"


def restore(node: KingbusNode, place: Path, *more: str) -> tuple[int, str, str]:
    node.write_config()
    words = ("--from", str(place), "--config", str(node.config_file), *more)
    done = run_kingbus("storage", "restore", *words)
    return done.returncode, done.stdout, done.stderr


def test_node_starts_on_a_restored_data_directory_only_after_restore_completes(tmp_path: Path, place: Path) -> None:
    """An interrupted restore is no directory of a node: it is repeated first."""
    node = KingbusNode("n1", tmp_path / "n1", settings=SMALL)
    missing = place / "files/binlog.000003"
    missing.rename(tmp_path / "away")
    code, _, told = restore(node, place)
    assert (code, "--last-file binlog.000002" in told) == (1, True), told
    try:
        node.launch()
        assert node.wait_end() == 1
        assert "was not finished" in node.output()

        (tmp_path / "away").rename(missing)
        code, facts, told = restore(node, place, "--json")
        assert code == 0, told
        assert json.loads(facts)["files"] == 4
        assert "kingbus backup forget unknown-before-restore" in told
        assert "--take-over" in told
        left = told.partition("Left to do:")[2]
        for command in ("run", "login", "server start", "user create", "source semi-sync", "join"):
            assert f"`kingbus {command} " in left
        node.start()
        wait_for(node.is_leader, what="leadership", tolerate=(httpx.HTTPError,))
        files = [(file["name"], file["complete"]) for file in node.get("/binlog/files")]
        assert files == [(f"binlog.{number:06}", True) for number in range(1, 5)]
        assert [each["name"] for each in node.get("/backups")] == ["unknown-before-restore"]
        assert TRIAL_RESTORE_WARNING_TEXT in node.get("/status")["warnings"]
        assert node.stop() == 0
    finally:
        node.kill9()
    code, _, told = restore(node, place)
    assert (code, "is not empty" in told) == (1, True), told


def test_a_refused_restore_creates_no_files(tmp_path: Path, place: Path) -> None:
    """By a wrong place, an empty archive or an unknown file."""
    node = KingbusNode("n1", tmp_path / "n1", settings=SMALL)
    (tmp_path / "empty").mkdir()
    for told_by, words, wanted in (
        (tmp_path / "none", (), "does not exist"),
        (tmp_path / "empty", (), "has no archived file"),
        (place, ("--first-file", "binlog.7"), "has no file binlog.7"),
    ):
        code, _, told = restore(node, told_by, *words)
        assert (code, wanted in told) == (1, True), told
        assert len(told.splitlines()) == 1
        assert not node.data_dir.exists()


def test_restore_with_a_different_archive_location_is_treated_as_a_test_restore(tmp_path: Path) -> None:
    """A successor whose archive moves later stays one."""
    same, spelled, other = (ArchiveSection.model_validate({"to": to}) for to in ("s3://abc/a", "s3://abc/a/", "/b"))
    assert not starts_as_trial_restore(tmp_path, other)
    record_restore_origin(tmp_path, same)
    assert starts_as_trial_restore(tmp_path, other)
    assert starts_as_trial_restore(tmp_path, None)
    assert not starts_as_trial_restore(tmp_path, spelled)
    assert not starts_as_trial_restore(tmp_path, other)


def test_a_waiting_node_answers_its_liveness_probe_during_a_restore(tmp_path: Path, place: Path) -> None:
    """In a pod the command runs beside the node, and a failed probe would end both."""
    node = KingbusNode("n1", tmp_path / "n1", settings=SMALL)
    node.configure(initial_cluster=f"n1={node.peer_url},n2=http://127.0.0.1:{free_port()}")
    try:
        node.start()
        with DataDirectory.open_for_restore(node.data_dir):
            node.wait_output("is no longer empty")
            assert httpx.get(f"http://127.0.0.1:{node.metrics_port}/health", trust_env=False, timeout=60).is_success
        code, _, told = restore(node, place)
        assert code == 0, told
        wait_for(node.is_leader, what="the restored cluster", explain=node.output)
    finally:
        node.kill9()
