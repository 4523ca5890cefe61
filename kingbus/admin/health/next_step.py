"""Chooses the operator's next step for the whole site. This module does no I/O.

Each finding advises without knowing the others, and scripts, metrics and alerts get it that way. People are shown a
`Plan` instead, in which one step comes first, and in which advice that would do harm now is held back.

The database servers of each channel have rules of their own. While it is open which server will take writes, one step
settles that, and other advice that changes a server's role or erases its data is held back. The first rule that matches
wins.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, cast

from kingbus.admin.health.checks.addresses import best_candidate
from kingbus.admin.health.checks.finding import Finding, condense_findings_for_display
from kingbus.admin.health.report import ClusterHealthReport, read_obstacle_kind
from kingbus.admin.health.source_effects import blocks_commits_for_long, has_hung_disk, semi_sync_off_command
from kingbus.admin.health.status_rows import receiver_status_by_channel
from kingbus.admin.health.subjects import SubjectKind
from kingbus.admin.health.table import pick_remedy
from kingbus.base.api_types import FailoverReadinessData, SyncerStatusData
from kingbus.base.problems import Effect, Need, ProblemCode
from kingbus.base.texts import add_channel_option_to_commands, format_promotion_command
from kingbus.relay.state.failover_obstacles import END_MAINTENANCE_COMMAND, FailoverObstacleKind
from kingbus.relay.state.promotion import PROMOTION_BEGUN, PROMOTION_SOURCE_SWITCHED

NO_RESTART_TEXT: Final = (
    "Do not restart or shut down a source whose commits hang, or switch its semi-sync off by hand: that can lose data."
)
NO_ANSWER_TEXT: Final = (
    f"{NO_RESTART_TEXT} If all members are down and cannot be back soon, the emergency exit lets "
    "commits go on: `kingbus source semi-sync off HOST:PORT --as USER`"
)

_RISKY_EFFECTS: Final = frozenset({Effect.CHANGES_ROLE, Effect.ERASES})
_DATABASE_SERVERS: Final = frozenset({SubjectKind.SOURCE, SubjectKind.SERVER, SubjectKind.REPLICA})
_NO_GUARDS: Final = cast(
    "FailoverReadinessData", {"is_guarded": False, "guards": [], "candidate": None, "obstacle": ""}
)
_IF_STUCK: Final = "If this lasts for minutes, read the guard's output"
_END_PAUSE: Final = "Only when that work is done, repeat the maintenance command with off, not on"
_SEE_MANUAL: Final = "If it will not return, see 'The source is dead' in the manual"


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


def hold_back(found: Finding) -> Finding:
    return found.with_action("", Effect.NONE)


def revise_channel(channel: str, source: SyncerStatusData, findings: Sequence[Finding]) -> list[Finding]:
    """Return all findings, with those of this channel revised and its first step ahead of them."""
    rules = _Rules(channel, source, findings)
    step = rules.first_step()
    revised = [rules.revise(each, step) if rules.owns(each) else each for each in findings]
    if step is not None:
        revised.remove(step)
        revised.insert(next(at for at, each in enumerate(findings) if rules.owns(each)), step)
    return [_as_shown(each) if each.shown_text else each for each in revised]


def _as_shown(found: Finding) -> Finding:
    text, channel = found.shown_text, found.subject.channel
    return replace(found, text=text, problem=text, headline=f"channel {channel}: {text}" if channel else text)


class _Rules:
    """The rules for one channel. A step is one of its findings, perhaps with another action."""

    def __init__(self, channel: str, source: SyncerStatusData, findings: Sequence[Finding]) -> None:
        self._channel = channel
        self._source = source
        self._address = source.get("current_addr") or source["mysql_addr"]
        self._failover = failover = source.get("failover") or _NO_GUARDS
        self._by_code = {each.code: each for each in reversed(findings) if self.owns(each)}
        self._obstacle_kind = read_obstacle_kind(source)
        self._is_paused = bool(failover.get("maintenance_until"))
        self._may_have_guards = bool(failover["guards"] or failover.get("guards_unknown"))
        self._guards_act = self._may_have_guards and not self._is_paused

    def owns(self, found: Finding) -> bool:
        return found.subject.channel == self._channel and found.subject.kind in _DATABASE_SERVERS

    def first_step(self) -> Finding | None:
        """Return the step that settles which server takes writes; None if that is not in doubt."""
        get = self._by_code.get
        if found := get(ProblemCode.SECOND_WRITER):
            return found
        if found := get(ProblemCode.PROMOTION_OPEN):
            return self._end_promotion(found)
        if (found := get(ProblemCode.COMMITS_WAIT)) and has_hung_disk(self._source):
            return self._replace_hung_source(found)
        if (found := get(ProblemCode.SOURCE_UNREACHABLE)) and self._source["status"] != "running":
            return self._regain_source(found)
        if found := get(ProblemCode.SOURCE_SUSPECT):
            is_stalled = ProblemCode.COMMITS_WAIT in self._by_code and ProblemCode.HISTORY_DIFFERS not in self._by_code
            return get(ProblemCode.SOURCE_STOPPED) or (self._cause_of_stall() if is_stalled else found)
        return self._reopen_source(found) if (found := get(ProblemCode.DEMOTED)) else None

    def revise(self, found: Finding, step: Finding | None) -> Finding:
        """Return a finding as it is shown beside `step`."""
        if found.code == ProblemCode.SEMI_SYNC_OFF and ProblemCode.DEMOTED in self._by_code:
            problem = "semi-sync is off while it is read-only"
            found = replace(found, problem=problem, text=f"{found.subject}: {problem}")
            if step and step.code == ProblemCode.DEMOTED and self._failover.get("has_source_restarted"):
                return hold_back(found)  # The guard switches it on before it allows writes.
        if step is not None:
            if found == self._by_code[step.code]:
                return step
            if found.code == ProblemCode.COMMITS_WAIT and found.follows:
                return replace(found, advice=step.advice)
            is_risky = found.kind.concerns_role or found.effect in _RISKY_EFFECTS
            if is_risky and found.code != ProblemCode.SECOND_WRITER:
                return hold_back(found)
            if found.advice_erases and found.code != ProblemCode.SECOND_WRITER:
                return replace(found, advice=found.action, advice_erases=False)
        if (
            found.code in {ProblemCode.SOURCE_SETTING, ProblemCode.SOURCE_FILTERS}
            and ProblemCode.COMMITS_WAIT in self._by_code
        ):
            return hold_back(found)  # Its remedy is a restart of the source.
        if found.code == ProblemCode.FAILOVER_UNREADY and self._obstacle_kind is FailoverObstacleKind.PAUSED:
            return self._wait_for_work(found, _END_PAUSE)
        remedy = pick_remedy(found.remedies, self._source)
        # `fill_addresses` has picked one as if commits were safe.
        if remedy and remedy is not pick_remedy(found.remedies, self._source, Need.SAFE_COMMITS):
            return found.with_action(remedy.action, found.effect, remedy.advice)
        return found

    def _cause_of_stall(self) -> Finding:
        stall = self._by_code[ProblemCode.COMMITS_WAIT]
        if stall.follows is None:
            return stall
        is_login = stall.follows.code in {ProblemCode.SOURCE_PASSWORD, ProblemCode.SOURCE_PRIVILEGE}
        return self._by_code[stall.follows.code if is_login else ProblemCode.SOURCE_SUSPECT]

    def _end_promotion(self, found: Finding) -> Finding:
        promotion = self._source.get("promotion")
        if not promotion:
            return found
        candidate, state = promotion["candidate"], promotion["state"]
        is_down = any(
            each["address"] == candidate and each.get("verdict") == "unreachable"
            for each in self._source.get("instances") or ()
        )
        is_lost = ProblemCode.SOURCE_UNREACHABLE in self._by_code and self._source.get("error")
        if state == PROMOTION_SOURCE_SWITCHED and is_lost:
            return self._step(found, f"bring the new source {candidate} back. {_SEE_MANUAL}")
        if state == PROMOTION_SOURCE_SWITCHED and ProblemCode.SOURCE_SUSPECT in self._by_code:
            return self._by_code[ProblemCode.SOURCE_SUSPECT]
        if self._guards_act:
            who = "a guard" if promotion["by_guard"] else "the operator's command, or else a guard,"
            return self._step(found, f"wait: {who} is ending the promotion of {candidate}. {_IF_STUCK}", Effect.WAITS)
        if state == PROMOTION_BEGUN and is_down:
            return self._step(found, "kingbus source call-off --as USER")
        return found

    def _regain_source(self, found: Finding) -> Finding:
        source, obstacle = self._source, self._obstacle_kind
        if self._is_paused:
            return self._wait_for_work(found, f"Start {self._address} again before the pause ends. {_SEE_MANUAL}")
        if not source.get("error"):
            return found
        if self._guards_act and (candidate := self._failover["candidate"]):
            return self._step(
                found, f"wait: a guard promotes {candidate} unless the source returns. {_IF_STUCK}", Effect.WAITS
            )
        if why := self._failover.get("guards_unknown"):
            return self._step(found, f"wait a few seconds: {why}", Effect.WAITS)
        back = f"bring the source {self._address} back"
        is_protected = source.get("semi_sync") or self._failover["is_guarded"]
        is_promotion_refused = source.get("known_loss") and best_candidate(source)
        if is_promotion_refused or (is_protected and self._may_lack_commits()):
            return self._step(found, f"{back}: it may have confirmed commits that the relay lacks. {_SEE_MANUAL}")
        if self._guards_act and obstacle is not FailoverObstacleKind.COOL_DOWN:
            return self._step(found, f"{back}: no guard can replace it yet. {_SEE_MANUAL}")
        return found

    def _may_lack_commits(self) -> bool:
        doubt = self._source.get("known_loss") or self._source.get("safety_doubt")
        return bool(doubt) or self._obstacle_kind is FailoverObstacleKind.SAFETY_UNKNOWN

    def _replace_hung_source(self, found: Finding) -> Finding:
        source, mend = self._source, f"mend the disk of {self._address}"
        if self._guards_act and (chosen := self._failover["candidate"]):
            wait = f"wait: a guard promotes {chosen} unless the disk returns. {_IF_STUCK}"
            return self._step(found, wait, Effect.WAITS)
        if self._may_lack_commits():
            return self._step(found, f"{mend}: it may have confirmed commits that the relay lacks. {_SEE_MANUAL}")
        if not (candidate := best_candidate(source)):
            return found
        # Only semi-sync keeps the server from confirming commits when its disk returns.
        first = "" if blocks_commits_for_long(source) else "power that machine off and "
        action = f"{mend}, or {first}promote a replica: `{format_promotion_command(candidate)}`"
        return self._step(found, action, Effect.CHANGES_ROLE)

    def _reopen_source(self, found: Finding) -> Finding | None:
        if not found.awaits_guard:
            return None
        if not self._may_have_guards:
            # Only a guard can tell whether the planned restart is over, so one is started before the pause is ended.
            return self._by_code.get(ProblemCode.FAILOVER_UNREADY) if self._is_paused else None
        has_restarted = self._failover.get("has_source_restarted")
        if self._is_paused and has_restarted:
            return self._step(found, END_MAINTENANCE_COMMAND, Effect.CHANGES_ROLE)
        if self._is_paused:
            # An operator may have made the source read-only in order to shut it down.
            return self._wait_for_work(found, _END_PAUSE)
        if has_restarted:
            return self._step(found, f"wait: a guard makes the source writable. {_IF_STUCK}", Effect.WAITS)
        return None

    def _wait_for_work(self, found: Finding, then: str) -> Finding:
        who = self._failover.get("maintenance_by") or "an operator"
        end = f" until {until}" if (until := self._failover.get("maintenance_until")) else ""
        return self._step(found, f"wait: {who} has paused the guards{end} for planned work. {then}", Effect.WAITS)

    def _step(self, found: Finding, action: str, effect: Effect = Effect.NONE) -> Finding:
        return found.with_action(add_channel_option_to_commands(action, self._channel), effect)
