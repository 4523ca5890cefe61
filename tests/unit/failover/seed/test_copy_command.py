"""The command of `--with` is checked without running any of it."""

from pathlib import Path

import pytest

from kingbus.base.errors import KingbusError
from kingbus.failover.seed.copy_command import check_command_can_start, supports_seed_check
from tests.support.installations import REPOSITORY

pytestmark = pytest.mark.process

SCRIPT = REPOSITORY / "conf/seed-mariadb.sh"


@pytest.mark.parametrize(
    "command",
    [
        "no-such-program x",
        "./no/such/script.sh /var/lib/mysql",
        "UNIT=db env A=b no-such-program | cat",
        "bash no-such-script.sh",
        f"{REPOSITORY}/README.md",
        "true 'unclosed",
        "if true; then true",
    ],
)
def test_copy_command_that_cannot_be_executed_is_refused(command: str) -> None:
    with pytest.raises(KingbusError, match="--with"):
        check_command_can_start(command)


@pytest.mark.parametrize(
    "command",
    [
        "export A=b; true",
        "cd /; ./later",
        "A=$(echo a b); true",
        "A=b; true",
        "(true)",
        "{ true; }",
        "if true; then true; fi",
        "copy () { true; }; copy",
        "$UNKNOWN_TO_US x",
        "sh -c 'true'",
        "env -i true",
        "true;true",
    ],
)
def test_valid_copy_command_passes_validation_without_being_run(command: str, tmp_path: Path) -> None:
    check_command_can_start(f"{command}; touch {tmp_path}/ran")
    assert not (tmp_path / "ran").exists()


def test_copy_command_self_check_runs_only_for_the_bundled_seed_script() -> None:
    for command in (f"{SCRIPT} /data", f"env UNIT=db bash {SCRIPT} /data"):
        assert supports_seed_check(command)
    for command in ("true", f"sudo {SCRIPT} /data", f"env -i {SCRIPT}", f"{SCRIPT} /data && true"):
        assert not supports_seed_check(command)
