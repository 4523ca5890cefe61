"""Events say first that a warning has ended, and tell of commits that may have hung."""

from kingbus.admin.journal.observations import CommitObserver
from kingbus.cli.events import _print_events
from tests.support.health.reports import Captured


def test_the_end_of_a_warning_comes_first(capsys: Captured) -> None:
    _print_events([{"time": "T", "kind": "warning", "state": "obsolete", "text": "unsafe"}])
    assert capsys.readouterr().out == "T  warning (no longer applies) unsafe\n"


def test_commits_may_have_hung_at_a_source_that_the_leader_never_acknowledged() -> None:
    assert "may have hung" in CommitObserver("")._describe_switch_off()
