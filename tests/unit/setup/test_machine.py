"""What `setup install` asks of systemd when a service does not start."""

import os
from pathlib import Path

import pytest

from kingbus.setup.folder.site import SetupError
from kingbus.setup.install.machine import start_services


@pytest.mark.process
@pytest.mark.parametrize("is_new", [True, False])
def test_only_a_new_service_that_fails_is_disabled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_new: bool
) -> None:
    program, calls = tmp_path / "systemctl", tmp_path / "calls"
    failing = "enable|is-active" + "|is-enabled" * is_new
    program.write_text(f'#!/bin/sh\necho "$*" >>"{calls}"\ncase $1 in {failing}) exit 1; esac\n')
    program.chmod(0o755)
    if not os.access(program, os.X_OK):
        pytest.skip("the temporary directory allows no programs, so the real systemctl would run")
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(SetupError, match="has not started"):
        start_services(["kingbus", "kingbus-guard"])
    assert calls.read_text().splitlines()[-1] == f"{'disable' if is_new else 'enable'} --now kingbus"


@pytest.mark.process
def test_a_node_that_exits_late_in_its_start_has_not_started(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node never reports a status, and is gone at the fifth question about its process."""
    program, asked = tmp_path / "systemctl", tmp_path / "asked"
    asked.write_text("0\n")
    answer = f'read n <"{asked}"; echo $((n + 1)) >"{asked}"; echo $((n < 4 ? 77 : 0))'
    program.write_text(f'#!/bin/sh\ncase "$*" in is-*) exit 1;; *MainPID*) {answer}; esac\n')
    program.chmod(0o755)
    if not os.access(program, os.X_OK):
        pytest.skip("the temporary directory allows no programs, so the real systemctl would run")
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(SetupError, match="is disabled: it has exited"):
        start_services(["kingbus"])
