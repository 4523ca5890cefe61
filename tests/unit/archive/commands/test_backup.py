"""`kingbus backup`: notes of backups."""

import json
from pathlib import Path

import pytest

from kingbus.cli.main import run_cli_command
from kingbus.mysql.binlog.gtid import GtidSet
from tests.support.admin.running_api import RunningApi

SET = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-100"


def test_backups_can_be_recorded_listed_and_forgotten(
    api: RunningApi, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    """Noted, listed and forgotten; one that is not there is named."""
    api.pair.shared.state.executed = GtidSet.parse(SET)
    assert run_cli_command(["backup", "note", "sunday", "--gtids", SET]) == 0
    heading, row = capsys.readouterr().out.splitlines()
    assert heading.split() == ["BACKUP", "NOTED", "COMPLETE", "GTIDS"]
    assert row.split()[0] == "sunday"
    assert row.endswith(SET)
    assert run_cli_command(["backup", "list", "--json"]) == 0
    assert [each["gtids"] for each in json.loads(capsys.readouterr().out)] == [SET]
    info = tmp_path / "xtrabackup_binlog_info"
    info.write_text(f"binlog.000003\t157\t{SET}\n")
    assert run_cli_command(["backup", "note", "monday", "--backup", str(tmp_path)]) == 0
    assert capsys.readouterr().out.splitlines()[1].startswith("monday")
    info.write_text("binlog.000003\t157\n")
    assert run_cli_command(["backup", "note", "monday", "--backup", str(tmp_path)]) == 2
    assert "binlog.000003:157" in capsys.readouterr().err
    assert run_cli_command(["backup", "note", "monday"]) == 2
    assert run_cli_command(["backup", "forget", "sunday"]) == 0
    assert run_cli_command(["backup", "forget", "sunday"]) == 1
    assert "no such backup: sunday" in capsys.readouterr().err
