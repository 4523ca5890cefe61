"""Chooses the operator's next step for the whole site. This module does no I/O.

Each finding advises without knowing the others, and scripts, metrics and alerts get it that way. People are shown a
`Plan` instead, in which one step comes first, and in which advice that would do harm now is held back. `channel_steps`
has the rules for the database servers of one channel.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from kingbus.admin.health.channel_steps import hold_back, revise_channel
from kingbus.admin.health.checks.finding import Finding, condense_findings_for_display
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.source_effects import semi_sync_off_command
from kingbus.admin.health.status_rows import receiver_status_by_channel
from kingbus.admin.health.subjects import SubjectKind
from kingbus.base.problems import Effect, ProblemCode
from kingbus.base.texts import add_channel_option_to_commands

NO_RESTART_TEXT: Final = (
    "Do not restart or shut down a source whose commits hang, or switch its semi-sync off by hand: that can lose data."
)
NO_ANSWER_TEXT: Final = (
    f"{NO_RESTART_TEXT} If all members are down and cannot be back soon, the emergency exit lets "
    "commits go on: `kingbus source semi-sync off HOST:PORT --as USER`"
)


@dataclass(frozen=True, slots=True)
class Plan:
    """The problems as people see them, condensed and in the order in which to deal with them.

    The action of the first problem is the next step, and the `cautions` go with it. A problem whose advice is held back
    has neither an action nor advice.
    """

    problems: Sequence[Finding]
    cautions: Sequence[str] = ()

    def next_step_as_json(self) -> dict[str, object] | None:
        """Return the `next_step` of JSON output. Scripts depend on its keys."""
        if not self.problems:
            return None
        first = self.problems[0]
        return {
            "code": first.code,
            "subject": str(first.subject),
            "action": first.action,
            "is_waiting": first.effect is Effect.WAITS,
            "cautions": list(self.cautions),
            "held_back": [
                {"code": each.code, "subject": str(each.subject)} for each in self.problems if not each.action
            ],
        }


def choose_next_step(report: ClusterHealthReport | None, findings: Sequence[Finding], **options: str) -> Plan:
    """Put the next step first, and hold back the advice that would do harm now.

    `findings` begin with the worst. `report` is None if the node does not answer. The connection `options`, quoted for
    a shell, are added to each command.
    """
    if report is None:
        return Plan(findings, [NO_RESTART_TEXT])
    codes = {each.code for each in findings}
    revised, cautions = list(findings), [NO_RESTART_TEXT] if ProblemCode.COMMITS_WAIT in codes else []
    if any(each.kind.means_no_leader for each in findings):
        exits = [] if ProblemCode.NODE_CUT_OFF in codes else _describe_exits(report)
        revised = _revise_without_leader(findings, exits)
        if ProblemCode.NO_MAJORITY in codes:
            told = (replace(revised[0], advice=each) for each in exits)
            cautions += [each.copy_with_connection_options(**options).advice for each in told]
    else:
        for channel, source in receiver_status_by_channel(report).items():
            revised = revise_channel(channel, source, revised)
        if ProblemCode.FOUNDER_UNHEARD in codes:
            revised = _revise_without_founder(revised)
    if any(map(_needs_all_other_members, findings)):
        revised = [hold_back(e) if e.kind.restarts_member else e for e in revised]
    problems = condense_findings_for_display(revised)
    if step := next((each for each in problems if each.action), None):
        problems.sort(key=lambda each: each is not step)
    return Plan([each.copy_with_connection_options(**options) for each in problems], cautions)


def _needs_all_other_members(found: Finding) -> bool:
    if found.kind.means_absent_member:
        return found.leaves_no_fault_tolerance
    is_behind = found.code == ProblemCode.MEMBER_BEHIND and found.severity != "warning"
    return is_behind or found.kind.means_no_leader


def _revise_without_founder(findings: Sequence[Finding]) -> list[Finding]:
    """Put the unheard founder ahead of its effects, and drop the advice that would end the wait for it."""

    def revise(found: Finding) -> Finding:
        if found.kind.means_absent_member:
            return replace(found, advice=found.action)  # Its alternatives replace or remove the member.
        return hold_back(found) if found.code == ProblemCode.FAILOVER_UNREADY else found

    step = next(each for each in findings if each.code == ProblemCode.FOUNDER_UNHEARD)
    if any(each.code == ProblemCode.LOGS_DIFFER for each in findings):
        # The founder is back with its log, so the step is to choose a log.
        return [hold_back(each) if each.action == step.action else revise(each) for each in findings]
    first = next(at for at, each in enumerate(findings) if each is step or each.kind.means_absent_member)
    revised = [revise(each) for each in findings if each is not step]
    revised.insert(first, step)
    return revised


def _describe_exits(report: ClusterHealthReport) -> list[str]:
    status = report["cluster_status"]
    return [
        add_channel_option_to_commands(
            "If the members are really down, not just cut off from this node, and cannot be back soon, the emergency "
            f"exit lets commits go on without the relay: `{semi_sync_off_command(address)}`",
            channel,
        )
        for channel, address in (status.get("awaited_by", {}) if status else {}).items()
    ]


def _revise_without_leader(findings: Sequence[Finding], exits: Sequence[str]) -> list[Finding]:
    """Put the relay's return first, then the emergency exit, and only then any last resort."""
    cause = next(each for each in findings if each.kind.means_no_leader)
    first, last_resort = cause.advice_parts or (cause.advice, "")
    advice = ". ".join(filter(None, (first, *exits, last_resort)))

    def revise(found: Finding) -> Finding:
        if found.code == ProblemCode.COMMITS_WAIT and found.follows:
            return replace(found, advice=advice)
        return hold_back(found) if found.subject.kind in {SubjectKind.SOURCE, SubjectKind.SERVER} else found

    return [replace(cause, advice=advice), *(revise(e) for e in findings if e is not cause)]
