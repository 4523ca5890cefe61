"""The tables of problems and alerts in findings.md; the rest of that page is written by hand."""

from kingbus.base.problems import ProblemKind, problem_kinds
from scripts.reference import alerts
from scripts.reference.markdown import code, line, table, with_generated


def with_tables(page: str) -> str:
    """The page with the present tables after its markers."""
    return with_generated(page, {"Problems": _problems(), "Alerts": _alerts()})


def _problems() -> str:
    rows = [
        (
            f"`{name}`",
            kind.severity,
            "2" if kind.breaks_functionality else "1",
            _meaning(kind),
            f"`{kind.action}`" if kind.action.startswith("kingbus ") else line(kind.action),
        )
        for name, kind in problem_kinds().items()
    ]
    return table(("code", "severity", "`doctor` exits", "means", "action"), rows)


def _meaning(kind: ProblemKind) -> str:
    return line(kind.description + (f". Only a warning if {kind.only_warning_if}" if kind.only_warning_if else ""))


def _alerts() -> str:
    codes = {alert.name: each for alert, each in alerts.codes_by_alert().items()}
    rows = [
        (
            f"`{rule['alert']}`",
            rule["for"],
            code(codes.get(rule["alert"], ())),
            alerts.WRITTEN.get(rule["alert"], {}).get("fires", ""),
        )
        for rule in alerts.rules()
    ]
    return table(("alert", "after", "for the problems", "and by other metrics, when"), rows)
