"""The units run kingbus wherever it is installed, and let the node write to its archive."""

import re
from pathlib import Path

import pytest

from kingbus.setup.folder.site import SetupError
from kingbus.setup.install.services import fit_unit
from tests.support.installations import REPOSITORY

NODE = (REPOSITORY / "conf/kingbus.service").read_text()
GUARD = (REPOSITORY / "conf/kingbus-guard.service").read_text()
USUAL = ["/opt/kingbus/bin/kingbus"]


@pytest.mark.parametrize("unit", [NODE, GUARD], ids=["node", "guard"])
def test_a_unit_changes_only_for_a_program_outside_the_usual_place(unit: str) -> None:
    assert fit_unit(unit, USUAL, reads=[Path("/opt/kingbus"), Path("/usr")]) == unit
    fitted = fit_unit(unit, ["/home/a 1%/kingbus"], reads=[Path("/home/a 1%"), Path("/tmp/python")])
    assert '\nExecStart="/home/a 1%%/kingbus" ' in fitted
    assert {"ProtectHome=read-only", "BindReadOnlyPaths=/tmp/python"} <= set(fitted.splitlines())


@pytest.mark.parametrize(
    ("archive", "line"),
    [
        ("/mnt/archive", "ReadWritePaths=-/mnt/archive"),
        ("/mnt/old logs", 'ReadWritePaths="-/mnt/old logs"'),
        ("/var/tmp/archive", "BindPaths=-/var/tmp/archive"),
    ],
)
def test_the_node_may_write_to_its_archive(archive: str, line: str) -> None:
    fitted = fit_unit(NODE, USUAL, reads=[], writes=[Path(archive)])
    service = fitted.partition("[Service]")[2].partition("[Install]")[0].splitlines()
    assert {line, "UMask=0007", "ProtectHome=yes"} <= set(service)


def test_the_node_waits_for_the_mount_of_its_data_but_not_of_its_archive() -> None:
    fitted = fit_unit(NODE, USUAL, reads=[], writes=[Path("/data"), Path("/mnt/archive")], needs=[Path("/data")])
    assert _values(fitted.partition("[Service]")[0], "RequiresMountsFor") == {"/data"}


def test_a_path_cannot_add_a_line_to_a_unit() -> None:
    with pytest.raises(SetupError, match="control character"):
        fit_unit(NODE, USUAL, reads=[], writes=[Path("/mnt/a\nUser=root")])


def _values(unit: str, keys: str) -> set[str]:
    return set(" ".join(re.findall(rf"(?m)^(?:{keys})=(.*)", unit)).split())


@pytest.mark.parametrize("writes", [[], [Path("/mnt/archive")]], ids=["shipped", "with-archive"])
def test_a_database_stops_before_the_node_and_never_waits_for_its_start(writes: list[Path]) -> None:
    node = fit_unit(NODE, USUAL, reads=[], writes=writes)
    databases = {"mysql.service", "mysqld.service", "mariadb.service"}
    assert _values(node.partition("[Service]")[0], "Before") == databases
    assert _values(node, "Type") == {"simple"}
    assert not _values(node, "ExecCondition|ExecStartPre|ExecStartPost|RequiredBy")
    assert "kingbus.service" in _values(GUARD, "After")
    assert databases.isdisjoint(_values(GUARD, r"\w+"))
