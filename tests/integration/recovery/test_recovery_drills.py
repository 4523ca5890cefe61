"""A few of the drills of `scripts/drill recovery`, and that their judge notices what is wrong."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.drills.recovery.data_drills import perform
from tests.drills.recovery.databases import Pool
from tests.drills.recovery.hints import hint_in, numbers_in, options_in, statements_in
from tests.drills.recovery.incidents import Incident
from tests.drills.recovery.judges import CLEAN, REFUSED, WARNED, ending_of, judge
from tests.drills.recovery.operators import Operator
from tests.drills.recovery.sites import Site, ViolationError

INDEPENDENT_ROWS, CUT_OFF = 8, 23


@pytest.fixture(scope="module")
def pool(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pool]:
    made = Pool(tmp_path_factory.mktemp("recovery"))
    yield made
    made.end()


@pytest.mark.mysql
def test_following_the_hint_of_a_refused_recovery_restores_the_correct_data(pool: Pool, tmp_path: Path) -> None:
    outcome = perform(Incident.of(CUT_OFF), pool, tmp_path / "drill")

    assert not outcome.violation
    assert (outcome.endings, outcome.followed) == ((REFUSED, CLEAN), ("another backup",))


@pytest.mark.mysql
def test_recovery_test_checker_rejects_wrong_data_and_unnecessary_warnings(pool: Pool, tmp_path: Path) -> None:
    incident = Incident.quiet(INDEPENDENT_ROWS)
    site = Site(incident, pool.of(incident.flavor), tmp_path)
    try:
        site.happen()
        operator = Operator(site)
        ending, words = ending_of(operator.recover())
    finally:
        site.end()

    judge(site, operator, ending, words)
    for needless in (WARNED, REFUSED):
        with pytest.raises(ViolationError, match="although all is sound"):
            judge(site, operator, needless, "")
    site.restored.run("SET sql_log_bin = 0", "UPDATE shop.visits SET amount = -1 LIMIT 1")
    site.restored.run("SET sql_log_bin = 1")
    with pytest.raises(ViolationError, match="wrong data"):
        judge(site, operator, ending, words)


@pytest.mark.parametrize(
    ("status", "stdout", "stderr"),
    [
        (0, "done\n", ""),
        (0, '{"exact": false, "warnings": ["it is not"], "refused": null}', ""),
        (0, '{"exact": true, "warnings": ["it is not"], "refused": null}', ""),
        (1, '{"exact": false, "warnings": [], "refused": "no hint"}', "kingbus: no hint\n"),
        (2, "", "kingbus: no such option (see --help)\n"),
    ],
)
def test_test_checker_rejects_command_output_without_a_clear_result(status: int, stdout: str, stderr: str) -> None:
    with pytest.raises(ViolationError, match="no proper ending"):
        ending_of(subprocess.CompletedProcess([], status, stdout, stderr))


def test_test_helper_extracts_options_and_sql_from_a_printed_hint() -> None:
    hint = (
        "add --accept-dependent (it warns), --discard-gtids '0-2-7' or --without 0-1-7..9,0-1-12."
        " On the server: RESET MASTER; SET GLOBAL gtid_slave_pos='0-1-5'; and repeat the command"
    )

    assert hint_in(f"kingbus: it failed (error 1062) ({hint})") == hint
    assert options_in(hint) == {"--accept-dependent": "", "--discard-gtids": "0-2-7", "--without": "0-1-7..9,0-1-12"}
    assert statements_in(hint) == ["RESET MASTER", "SET GLOBAL gtid_slave_pos='0-1-5'"]
    assert numbers_in("0-1-2:7..9,0-1-12") == {2, 7, 8, 9, 12}
    assert numbers_in("3e11fa47-71ca-11e1-9e33-c80aa9429562:1-2:5") == {1, 2, 5}
