"""The form in which the admin API reports a problem."""

from collections.abc import Iterable
from typing import Literal

from kingbus.admin.api.schema import Data
from kingbus.base.problems import Problem, problem_kinds


class ProblemData(Data):
    """A problem of the database server or cluster node named by `subject`.

    `action` tells the operator what to do, and `step` is the same advice as one command or short sentence. Both may be
    empty.
    """

    code: str
    severity: Literal["warning", "degraded", "down"]
    subject: str
    text: str
    action: str
    step: str = ""
    effect: str = ""
    """What `step` does: `none`, `waits`, `changes-role` or `erases`."""
    advice_erases: bool = False
    """Whether `action` offers to erase a server as an alternative."""
    step_if_unsafe: str = ""
    """What to advise instead unless commits are safe, if `step` offers a promotion."""
    is_cause_unknown: bool = False
    """Whether the action only guesses at the cause, so that another problem may explain this one."""
    awaits_guard: bool = False
    """Whether a guard would make the read-only source writable, if a restart is the cause."""
    shown_text: str = ""
    """`text` without the command that ends the guards' pause, if it has that."""
    statements: str | None = None
    """The SQL in `action` that grants the relay its reserved connection."""


def describe_problems(raised: Iterable[Problem], member: str = "") -> list[ProblemData]:
    """Convert problems to their admin API models. A problem that names no affected server is attributed to the cluster
    node `member`.
    """
    return [
        ProblemData(
            code=each.code,
            severity="warning" if each.is_only_warning else problem_kinds()[each.code].severity,
            subject=each.subject or member,
            text=each.text,
            action=each.advice or each.action,
            step=each.action,
            effect=(each.effect or problem_kinds()[each.code].effect).value,
            advice_erases=each.advice_erases,
            step_if_unsafe=each.action_if_unsafe,
            is_cause_unknown=each.is_cause_unknown,
            awaits_guard=each.awaits_guard,
            shown_text=each.shown_text,
            statements=each.statements,
        )
        for each in raised
    ]
