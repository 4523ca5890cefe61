"""Tools for a stopped node, on a log that is sealed."""

from pathlib import Path

import pytest

from kingbus.base.pb.command_pb2 import ClusterKey, Command
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.cli.binlog.file_sources import DataDirectoryBinlogFiles
from kingbus.cli.main import run_cli_command
from kingbus.cluster.storage.at_rest import LogEncodingSettings, LogEncryptionKey
from kingbus.cluster.storage.errors import MissingEncryptionKeyError
from kingbus.daemon.offline.force_new_cluster import lock_and_inspect_member
from kingbus.raft.types import Entry
from kingbus.relay.state.command import encode_command
from tests.support.lost_majority import Machine

Captured = pytest.CaptureFixture[str]


@pytest.fixture
def secret(tmp_path: Path) -> ClusterKeyring:
    """The key; it lies in the file `key`."""
    found = ClusterKeyring.generate_random_key()
    found.store(tmp_path / "key")
    return found


@pytest.fixture
def machine(tmp_path: Path, secret: ClusterKeyring) -> Machine:
    """A stopped member whose log is sealed."""
    return Machine(tmp_path / "data", real=True, form=LogEncodingSettings(key=LogEncryptionKey.of(secret)))


def names(machine: Machine) -> list[str]:
    return sorted(path.name for path in machine.log_path.glob("*-*.segment"))


def test_recover_needs_the_cluster_key_to_open_an_encrypted_log(
    tmp_path: Path, secret: ClusterKeyring, machine: Machine, capsys: Captured
) -> None:
    """Without the key nothing is changed. No segment is begun: there may be no room for one."""
    words = ["storage", "recover", "--force-new-cluster", "--data-dir", str(tmp_path / "data")]
    words += ["--yes-i-am", "a"]
    before, segments = machine.examine(), names(machine)
    assert run_cli_command(words) == 1
    assert f"is sealed with cluster key {secret.key_id}" in capsys.readouterr().err
    assert machine.examine() == before

    assert run_cli_command([*words, "--cluster-key-file", str(tmp_path / "key")]) == 0

    assert machine.examine().is_only_member
    assert names(machine) == segments


@pytest.mark.usefixtures("machine")
@pytest.mark.parametrize("is_site", [True, False])
def test_recover_lists_the_steps_that_fit_the_installation(
    tmp_path: Path, secret: ClusterKeyring, capsys: Captured, is_site: bool
) -> None:
    secret.store(key := tmp_path / "cluster.key")
    if is_site:
        (tmp_path / "installed-from").touch()
    words = ["storage", "recover", "--force-new-cluster", "--data-dir", str(tmp_path / "data"), "--yes-i-am", "a"]
    assert run_cli_command([*words, "--cluster-key-file", str(key)]) == 0
    told = capsys.readouterr().err
    assert ("`kingbus setup update --replace" in told, "`kingbus join" in told) == (is_site, not is_site)


def test_recover_says_whether_the_given_file_has_the_cluster_key(tmp_path: Path, secret: ClusterKeyring) -> None:
    data, key, other = tmp_path / "data", tmp_path / "key", tmp_path / "other"
    ClusterKeyring.generate_random_key().store(other)
    announcement = encode_command(Command(cluster_key=ClusterKey(key_id=secret.key_id)))
    Machine(data, real=True, more=[Entry(2, 7, data=announcement)])
    for file, said in (key, f"in {key}"), (other, f"not in {other}"), (None, "not in the data directory"):
        with lock_and_inspect_member(data, key_file=file) as member:
            assert member.summary_for_operator["cluster_key"] == said


def test_verify_opens_an_encrypted_log_with_the_key_file_in_the_data_directory(
    tmp_path: Path, secret: ClusterKeyring, machine: Machine, capsys: Captured
) -> None:
    """Where a leader made it, nobody has to name it; without it the database is not judged."""
    verify = ["storage", "verify", "--data-dir", str(tmp_path / "data")]
    assert run_cli_command(verify) == 0
    told = capsys.readouterr().out
    assert "the database was not checked" in told
    assert f"is sealed with cluster key {secret.key_id}" in told

    secret.store(tmp_path / "data" / "cluster.key")

    assert run_cli_command(verify) == 0
    assert "the database matches the log up to index 4" in capsys.readouterr().out


def test_export_opens_an_encrypted_log_after_a_forced_recovery(
    tmp_path: Path, machine: Machine, capsys: Captured
) -> None:
    """Segments are then of two clusters."""
    data, key = tmp_path / "data", tmp_path / "key"
    with pytest.raises(MissingEncryptionKeyError), DataDirectoryBinlogFiles(data):
        pass
    words = ["storage", "recover", "--force-new-cluster", "--data-dir", str(data)]
    assert run_cli_command([*words, "--yes-i-am", "a", "--cluster-key-file", str(key)]) == 0
    with DataDirectoryBinlogFiles(data, key) as source:
        assert source.files() == []
    assert run_cli_command(["binlog", "export", "--to", str(tmp_path), "--cluster-key-file", str(key)]) == 2
    assert "--data-dir" in capsys.readouterr().err


@pytest.mark.parametrize("words", [["find"], ["export", "--to", "files"]])
def test_cluster_key_file_option_is_rejected_without_data_dir(words: list[str], capsys: Captured) -> None:
    """It has its own: the option would be ignored."""
    assert run_cli_command(["binlog", *words, "--cluster-key-file", "key"]) == 2
    assert "--cluster-key-file is for --data-dir" in capsys.readouterr().err
