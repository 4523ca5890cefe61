"""No problem is added to the table without a real fault that shows that its action helps."""

import pytest

from kingbus.base.problems import problem_kinds
from tests.support.drill_results import declared
from tests.support.managed_drills import IMPOSSIBLE, list_unfit

AT_PROVIDER = declared(is_managed=True)


def test_every_problem_code_is_covered_by_a_fault_injection_scenario() -> None:
    """See `scripts/drill problem --help`."""
    assert declared().keys() == problem_kinds().keys()


@pytest.mark.parametrize("code", problem_kinds())
def test_a_code_is_either_drilled_at_a_managed_server_or_cannot_occur_there(code: str) -> None:
    assert (code in AT_PROVIDER) != (code in IMPOSSIBLE), "see tests/support/managed_drills.py"


def test_only_codes_are_said_to_be_impossible() -> None:
    assert IMPOSSIBLE.keys() <= problem_kinds().keys()


@pytest.mark.parametrize(
    ("text", "is_unfit"),
    [
        ("kingbus source failover --to db2:3306 --as USER", True),
        ("bring it back, or promote another server", True),
        ("`kingbus source fence db1:3306 --as USER`", True),
        ("kingbus source rejoin db1:3306 --as USER", True),
        ("at the source: SET GLOBAL read_only = OFF", True),
        ("at the source: START REPLICA", True),
        ("on the replica: START REPLICA", False),
        ("`kingbus source failover --to db2:3306`, then `kingbus doctor --as USER`", False),
    ],
)
def test_advice_that_a_providers_administrator_cannot_follow_is_found(text: str, is_unfit: bool) -> None:
    assert list(list_unfit({"problems": [{"action": text, "count": 1}]})) == [text] * is_unfit
