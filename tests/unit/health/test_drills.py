"""No problem is added to the table without a real fault that shows that its action helps."""

from kingbus.health.table import PROBLEM_KINDS_BY_CODE
from tests.support.drill_results import declared


def test_every_problem_code_is_covered_by_a_fault_injection_scenario() -> None:
    """See `scripts/drill problem --help`."""
    assert declared().keys() == PROBLEM_KINDS_BY_CODE.keys()
