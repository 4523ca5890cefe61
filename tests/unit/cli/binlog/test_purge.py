"""`kingbus binlog purge` where replicas would be cut off."""

import os
import sys
from dataclasses import replace

import pytest

from kingbus.admin.api.errors import UnavailableError
from kingbus.cli.binlog.commands import _warn_of_replicas_needing_files, warning_about_unpurged_files
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.main import run_cli_command
from kingbus.relay.retention.purger import ReplicaPurgeForecast
from kingbus.relay.state.retention import OldestBinlogNeededByReplica
from tests.support.admin.running_api import RunningApi
from tests.support.terminal import run_on_terminal

PURGE = ["binlog", "purge", "--to", "binlog.000002"]


@pytest.fixture
def api_with_loss(api: RunningApi) -> RunningApi:
    need = OldestBinlogNeededByReplica(replica="3e11", index=1, seen_seconds_ago=60, host="db7")
    api.pair.n1.purger.held = {"binlog.000002"}
    api.pair.n1.purger.lost = [
        ReplicaPurgeForecast(retention_need=need, bytes_until_file_purged=9, seconds_until_file_purged=None)
    ]
    return api


def test_without_a_terminal_a_purge_that_cuts_off_replicas_needs_yes(
    api_with_loss: RunningApi, capsys: pytest.CaptureFixture[str]
) -> None:
    """By host and uuid, on stderr."""
    assert run_cli_command(PURGE) == 1
    said = capsys.readouterr().err
    assert "replica db7 3e11, last seen 20" in said and "add --yes" in said
    assert not api_with_loss.pair.n1.purger.asked
    assert run_cli_command([*PURGE, "--yes"]) == 0
    assert api_with_loss.pair.n1.purger.asked == ["binlog.000002"]


def test_status_and_doctor_report_a_replica_that_a_purge_has_cut_off(
    api_with_loss: RunningApi, capsys: pytest.CaptureFixture[str]
) -> None:
    """Its status is worse than that of one that soon will be, which is also named first."""
    purger = api_with_loss.pair.n2.purger
    purger.lost = [replace(each, needs_purged_file=True) for each in api_with_loss.pair.n1.purger.lost]
    assert run_cli_command(["status"]) == 0
    assert "DEGRADED replica db7: it is cut off" in capsys.readouterr().out
    assert run_cli_command(["doctor"]) == 2
    assert "kingbus replica forget 3e11" in capsys.readouterr().out


def test_purge_names_the_binlogs_kept_because_they_are_in_use() -> None:
    """A purge that does not reach the wanted file says so, as a MySQL server does."""
    files = ["binlog.000011", "binlog.000012"]
    assert warning_about_unpurged_files("binlog.000012", files).startswith("binlog.000011 and later files stay")
    assert not warning_about_unpurged_files("binlog.000011", files)
    assert not warning_about_unpurged_files("", files)


@pytest.mark.parametrize(
    ("more", "answer", "code", "purges"), [([], b"n\n", 1, 0), ([], b"y\n", 0, 1), (["--yes"], b"", 0, 1)]
)
def test_a_purge_that_cuts_off_replicas_asks_for_confirmation_on_a_terminal(
    api_with_loss: RunningApi, monkeypatch: pytest.MonkeyPatch, more: list[str], answer: bytes, code: int, purges: int
) -> None:
    """Nothing is purged without a yes; nobody is asked where nobody is cut off."""
    ours, theirs = os.openpty()
    os.write(ours, answer)
    with open(theirs) as terminal, open(os.dup(theirs), "w") as messages:  # noqa: PTH123
        monkeypatch.setattr(sys, "stdin", terminal)
        monkeypatch.setattr(sys, "stderr", messages)
        purger = api_with_loss.pair.n1.purger
        assert run_cli_command([*PURGE, *more]) == code
        assert len(purger.asked) == purges
        purger.lost = []
        assert run_cli_command(PURGE) == 0
    os.close(ours)


def test_purge_asks_for_confirmation_if_the_affected_replicas_cannot_be_determined(
    api_with_loss: RunningApi, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """As during an election, which may be over when the files are purged."""

    async def fail(*_: object, **__: object) -> None:
        raise UnavailableError("no leader")

    monkeypatch.setattr(api_with_loss.pair.n1.purger, "would_cut_off", fail)
    with create_admin_client(api_with_loss.url, None) as api:
        assert _warn_of_replicas_needing_files(api, "", {"to": "binlog.000002"})
    assert "replicas may still need these files: no leader" in capsys.readouterr().err


@pytest.mark.process
@pytest.mark.parametrize(
    ("zone", "time", "asks"),
    [
        ("JST-9", "2026-03-01 12:00", True),
        ("JST-9", "2026-03-01 12:00Z", False),
        ("JST-9", "2 hours ago", False),
        ("UTC0", "2026-03-01 12:00", False),
    ],
)
def test_purge_asks_if_the_time_has_two_readings(api: RunningApi, zone: str, time: str, asks: bool) -> None:
    words = ["binlog", "purge", "--before", time, "--admin", api.url]
    done = run_on_terminal(words, {"TZ": zone}, answers={"Purge nevertheless?": "n"})
    assert ("12:00:00 UTC" in done.stderr and "03:00:00 UTC" in done.stderr) == asks, done
    assert (done.returncode, len(api.pair.n1.purger.asked)) == ((1, 0) if asks else (0, 1)), done
