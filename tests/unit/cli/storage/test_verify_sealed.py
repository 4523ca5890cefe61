"""`kingbus storage verify` of a log that is sealed."""

import json
from pathlib import Path

import pytest

from kingbus.base.security.secrets import ClusterKeyring
from kingbus.cli.main import run_cli_command
from kingbus.cluster.storage.at_rest import LogEncodingSettings, LogEncryptionKey
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.log import RaftLogStore, RaftLogWriteRequest
from kingbus.raft.types import Entry, EntryType

TEXT = b"a row of a table; " * 100


def test_verify_decrypts_entries_with_the_right_key_and_counts_them_without_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Without the key it says how much it did not open; with another's as well; neither fails."""
    secret, other = ClusterKeyring.generate_random_key(), ClusterKeyring.generate_random_key()
    for name, each in (("right", secret), ("wrong", other)):
        each.store(tmp_path / name)
    with DataDirectory.open_or_create(tmp_path / "data") as directory:
        log = RaftLogStore.open(
            directory.log_path,
            segment_bytes=64 << 10,
            reserve_bytes=1 << 20,
            at_rest=LogEncodingSettings(level=1, key=LogEncryptionKey.of(secret)),
        )
        entries = [Entry(1, index, EntryType.NORMAL, TEXT) for index in (1, 2, 3)]
        log.write(RaftLogWriteRequest(entries=entries))
        log.close()
    verify = ["storage", "verify", "--data-dir", str(tmp_path / "data")]

    assert run_cli_command(verify) == 0
    assert "3 of them are sealed and were not opened" in capsys.readouterr().out
    for name, unopened in (("wrong", 3), ("right", 0)):
        assert run_cli_command([*verify, "--json", "--cluster-key-file", str(tmp_path / name)]) == 0
        facts = json.loads(capsys.readouterr().out)
        assert (facts["entries"], facts["unopened_entries"]) == (3, unopened)
    assert run_cli_command([*verify, "--cluster-key-file", str(tmp_path / "none")]) == 1
    assert "none: No such file" in capsys.readouterr().err
