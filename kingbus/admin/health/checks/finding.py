"""Defines `Finding`, one problem as `kingbus status` and `kingbus doctor` show it, and merges related problems for
display. Default severities and advice come from `ProblemCode`. This module does no I/O.
"""

import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import reduce
from typing import Final, NamedTuple, get_args

from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.subjects import Subject, SubjectKind
from kingbus.base.api_types import MeasuresData, ProblemData
from kingbus.base.problems import (
    Effect,
    Need,
    ProblemCode,
    ProblemKind,
    Remedy,
    Severity,
    get_problem_kind,
    problem_kinds,
)
from kingbus.base.texts import add_channel_option_to_commands

# The levels OK, WARNING and BROKEN appear in `kingbus doctor --json` and decide that command's exit code. They are
# separate from a problem's severity (warning, degraded or down), which the text output shows.
OK: Final = "OK"
WARNING: Final = "WARNING"
"""The `kingbus doctor` level of a problem where everything still works, but something will fail or has too little
safety margin.
"""
BROKEN: Final = "BROKEN"
"""The `kingbus doctor` level of a problem that means that something has already stopped working. It makes the command
exit with status 2.
"""
EXIT_CODE_BY_LEVEL: Final = {OK: 0, WARNING: 1, BROKEN: 2}
LISTED_NAMES_MAX: Final = 3

_EFFECTS: Final = {each.value: each for each in Effect}
_COMMAND_PREFIX: Final = "kingbus "
_QUOTED_COMMAND_PATTERN: Final = re.compile(r"(?<=`)kingbus [^`]+(?=`)")
_COMMANDS_WITHOUT_CONNECTION: Final = frozenset({"run", "join", "config", "storage", "login"})
"""The kingbus subcommands that do not connect to the examined node's admin API. When advice suggests one of them,
options such as `--admin` are not appended.
"""


class CauseLink(NamedTuple):
    """A link from a finding to the one that causes it. `code` and `subject` identify the causing problem."""

    code: str
    subject: Subject
    effect_text: str
    """The description of the resulting problem, which `kingbus status` prints after the cause.
    Empty if the result is obvious.
    """


class AdviceParts(NamedTuple):
    """Advice that ends with a last resort. The emergency exit is put between its parts."""

    first: str
    last_resort: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One problem that `kingbus status` or `kingbus doctor` reports, with its severity, cause and remedy. `subject`
    names what is affected: a cluster member, a source server, a replica, the binlog archive or the whole cluster.
    """

    code: str
    severity: Severity
    breaks_functionality: bool
    subject: Subject
    problem: str
    """The description of the finding without the name of the affected node or server, such as "it is down". Output
    prints `subject` before this text.
    """
    text: str
    """The one-line description of the finding including the affected node or server, by default in the form "subject:
    problem".
    """
    cause: str
    action: str
    """The short remedy that `kingbus status` prints for this problem: a complete command or one sentence."""
    advice: str
    """The detailed instructions for fixing this finding, which `kingbus doctor` prints under the label "to do"."""
    effect: Effect = Effect.NONE
    """What `action` does."""
    advice_erases: bool = False
    """Whether `advice` offers to erase a server, at least as an alternative."""
    remedies: tuple[Remedy, ...] = ()
    """The remedies among which the next step may still pick, best first."""
    advice_parts: AdviceParts | None = None
    is_cause_unknown: bool = False
    """Whether the action only guesses at the cause, so that another problem may explain this one."""
    awaits_guard: bool = False
    """Whether a guard would make the read-only source writable, if a restart is the cause."""
    shown_text: str = ""
    """What people see in place of `text`, if that has a command which only the next step may show."""
    is_reported: bool = False
    """Whether a member has reported the problem. Otherwise a check has inferred it."""
    headline: str = ""
    """The short description of this problem for the first line of `kingbus status`. If it is empty, that line uses
    `text`.
    """
    leaves_no_fault_tolerance: bool = False
    """Whether this problem leaves the cluster without fault tolerance, so that the status line warns that one more
    failure stops it.
    """
    plural: str = ""
    """The predicate used when several replicas with this problem are reported in one line, such as "are cut off" in "3
    replicas are cut off".
    """
    follows: CauseLink | None = None
    """The link to the other finding that causes this one, or None. The module `causes` sets this field."""

    @property
    def kind(self) -> ProblemKind:
        return get_problem_kind(self.code)

    @property
    def doctor_level(self) -> str:
        """This problem's level in the output of `kingbus doctor --json`: BROKEN if something has stopped working, and
        otherwise WARNING.
        """
        return BROKEN if self.breaks_functionality else WARNING

    def to_json_problem(self) -> dict[str, str]:
        """Convert this finding to a dict for the `problems` list in JSON status output.
        Users' scripts depend on the keys, so they must not change.
        """
        keys = ("code", "severity", "subject", "text", "action")
        return {key: str(getattr(self, key)) for key in keys}

    def with_action(self, action: str, effect: Effect, advice: str = "") -> Finding:
        """Return a copy with another remedy, which offers neither to erase nor to promote as an alternative."""
        advice = advice or quote_command(action)
        return replace(self, action=action, advice=advice, effect=effect, advice_erases=False, remedies=())

    def with_channel_name(self, channel: str) -> Finding:
        """Return a copy of this problem for a named replication channel: its suggested commands get `--channel`, and
        its headline names the channel.
        """
        if not channel:
            return self
        return replace(
            self,
            action=add_channel_option_to_commands(self.action, channel),
            advice=add_channel_option_to_commands(self.advice, channel),
            headline=self.headline and f"channel {channel}: {self.headline}",
        )

    def copy_with_connection_options(self, **options: str) -> Finding:
        """Return a copy of this problem in which each suggested kingbus command has the connection `options`, such as
        `--admin`, so that it can be pasted and run.

        The values must already be quoted for a shell.
        """

        def complete(command: str) -> str:
            words = shlex.split(command)
            named = {f"--{name.replace('_', '-')}": value for name, value in options.items()}
            more = "".join(f" {key} {value}" for key, value in named.items() if key not in words)
            if words[1] in _COMMANDS_WITHOUT_CONNECTION or words[1:3] == ["instance", "copy-accounts"]:
                return command
            return command.replace(" -- ", f"{more} -- ", 1) if "--" in words else command + more

        def completed(command: str) -> str:
            try:
                return complete(command)
            # If a suggested command cannot be split into shell words, leave it without the added options. The text may
            # come from another node, so it may be malformed.
            except ValueError, IndexError:
                return command

        def add_options_to_quoted_commands(text: str) -> str:
            return _QUOTED_COMMAND_PATTERN.sub(lambda found: completed(found[0]), text)

        return replace(
            self,
            action=(completed if self.action.startswith(_COMMAND_PREFIX) else add_options_to_quoted_commands)(
                self.action
            ),
            advice=add_options_to_quoted_commands(self.advice),
        )


def quote_command(action: str) -> str:
    return f"`{action}`" if action.startswith(_COMMAND_PREFIX) else action


def build_finding(code: str, subject: Subject | str, problem: str, *, is_mild: bool = False, **texts: str) -> Finding:
    """Build a finding with the given `code` for `subject`, or for the member of that name.

    `texts` sets fields of `Finding`, such as `cause` and `action`, and a `last_resort` ends the advice. Other fields
    get their defaults from `problem_kinds`. `is_mild` lowers the severity to a warning.
    """
    kind = problem_kinds()[code]
    assert kind.only_warning_if or not is_mild, f"the table does not say when {code} is mild"
    action = texts.get("action") or kind.action
    advice = texts.get("advice") or ("" if texts.get("action") else kind.advice)
    advice = advice or quote_command(action)
    parts = AdviceParts(advice, texts["last_resort"]) if texts.get("last_resort") else None
    return Finding(
        code=code,
        severity="warning" if is_mild else kind.severity,
        breaks_functionality=kind.breaks_functionality and not is_mild,
        subject=Subject(SubjectKind.MEMBER, subject) if isinstance(subject, str) else subject,
        problem=problem,
        text=texts.get("text") or f"{subject}: {problem}",
        cause=texts.get("cause") or kind.cause,
        action=action,
        advice=". ".join(parts) if parts else advice,
        effect=kind.effect,
        advice_erases=kind.advice_erases,
        remedies=kind.remedies,
        advice_parts=parts,
        headline=texts.get("headline", ""),
        plural=texts.get("plural", ""),
    )


def finding_from_member_problem(
    problem: ProblemData, subject: Subject | str, *, is_mild: bool = False, **texts: str
) -> Finding:
    """Convert a problem from a member's status reply into a `Finding`.

    If the problem's code is unknown, because the member runs a newer version, the severity that the member reported is
    used.
    """
    code, severity, step = problem["code"], problem["severity"], problem.get("step", "")
    texts |= {"action": step, "advice": "" if problem["action"] == step else problem["action"]}
    if code not in problem_kinds():
        unknown = build_finding(ProblemCode.MEMBER_WARNS, subject, problem["text"], is_mild=False, **texts)
        found = replace(unknown, code=code, severity=severity)
    else:
        is_mild = bool(problem_kinds()[code].only_warning_if) and (is_mild or severity == "warning")
        found = build_finding(code, subject, problem["text"], is_mild=is_mild, **texts)
    if other := problem.get("step_if_unsafe"):
        found = replace(found, remedies=(Remedy(found.action, found.advice, Need.SAFE_COMMITS), Remedy(other, other)))
    return replace(
        found,
        # An effect that only a newer release knows counts as a risk.
        effect=_EFFECTS.get(problem.get("effect") or found.effect, Effect.CHANGES_ROLE),
        advice_erases=found.advice_erases or problem.get("advice_erases", False),
        is_cause_unknown=problem.get("is_cause_unknown", False),
        awaits_guard=problem.get("awaits_guard", False),
        shown_text=problem.get("shown_text", ""),
        is_reported=True,
    )


def condense_findings_for_display(findings: Iterable[Finding]) -> list[Finding]:
    """Condense the list of findings for display: fold consequences into their causes, and merge identical problems of
    several nodes or replicas into one entry.
    """
    return merge_identical_problems(_merge_effects_into_causes(list(findings)))


def _merge_effects_into_causes(findings: Sequence[Finding]) -> list[Finding]:
    """Fold each finding that is only a consequence into the one that causes it. The merged entry takes the list
    position of whichever of the two came first.
    """
    causes = {(each.code, each.subject): each for each in findings if each.follows is None}
    groups: dict[Finding, list[Finding]] = {}
    for found in findings:
        cause = found.follows and causes.get((found.follows.code, found.follows.subject))
        if cause:
            groups.setdefault(cause, []).append(found)
        else:
            groups.setdefault(found, [])
    return [reduce(_merge_effect_into_cause, some, cause) for cause, some in groups.items()]


def _merge_effect_into_cause(cause: Finding, consequence: Finding) -> Finding:
    """Combine a finding and its consequence into one entry. The entry keeps the remedy for the cause, and takes the
    code and severity of the more severe problem.
    """
    assert consequence.follows is not None
    effect = consequence.follows.effect_text and f"; {consequence.follows.effect_text}"
    worse, advice = sort_by_severity([cause, consequence])[0], cause.advice
    # If the consequence is an outage, such as blocked commits, append its advice too. That advice names an emergency
    # workaround, or warns against a harmful one.
    if consequence.severity == "down":
        own = advice.removesuffix(".")
        advice = consequence.advice if own in consequence.advice else f"{own}. {consequence.advice}"
    return replace(
        cause,
        code=worse.code,
        severity=worse.severity,
        breaks_functionality=cause.breaks_functionality or consequence.breaks_functionality,
        problem=cause.problem + effect,
        text=cause.text + effect,
        advice=advice,
    )


def merge_identical_problems(findings: Iterable[Finding]) -> list[Finding]:
    """Merge findings that differ only in the affected node or replica into a single one that names all of them, to
    shorten the output.
    """
    alike: dict[tuple[str, ...], list[Finding]] = {}
    for found in findings:
        own = found.problem, found.cause, found.action, found.advice
        what = (found.plural,) if found.plural else own
        alike.setdefault((found.code, found.severity, *what), []).append(found)
    return [some[0] if len(some) == 1 else _merge_findings(some) for some in alike.values()]


def _merge_subjects(some: Sequence[Subject]) -> Subject:
    distinct = dict.fromkeys(some)
    return some[0] if len(distinct) == 1 else Subject(SubjectKind.SEVERAL, ", ".join(map(str, distinct)))


def _merge_findings(some: Sequence[Finding]) -> Finding:
    first = some[0]
    if not first.plural:
        subject = _merge_subjects([found.subject for found in some])
        headline = "; ".join(dict.fromkeys(found.headline for found in some if found.headline))
        text = f"{subject}: {first.problem}"
        no_spare = any(found.leaves_no_fault_tolerance for found in some)
        return replace(first, subject=subject, text=text, headline=headline, leaves_no_fault_tolerance=no_spare)
    names = ", ".join(found.subject.full_name for found in some[:LISTED_NAMES_MAX])
    if len(some) > LISTED_NAMES_MAX:
        names += f" and {len(some) - LISTED_NAMES_MAX} more"
    is_one_cause = all(found.cause == first.cause for found in some)
    is_one_advice = all(found.advice == first.advice for found in some)
    return replace(
        first,
        subject=Subject(SubjectKind.SEVERAL, f"{len(some)} replicas ({names})"),
        problem=f"they {first.plural}",
        text=f"{len(some)} replicas {first.plural}: {names}",
        cause=first.cause if is_one_cause else problem_kinds()[first.code].cause,
        advice=first.advice
        if is_one_advice
        else f"{first.advice} (this advice is for {first.subject}; --json shows the advice for each replica)",
    )


def iter_member_measurements(report: ClusterHealthReport) -> Iterator[tuple[str, MeasuresData]]:
    """Yield each cluster member's name with its resource measurements, such as free disk space and open files. Members
    that do not answer are skipped.
    """
    status = report["cluster_status"]
    for member in status["members"] if status else ():
        if measures := member.get("measures"):
            yield member["name"], measures


def sort_by_severity(findings: Iterable[Finding]) -> list[Finding]:
    """Sort findings with the most severe first. Within one severity, those where something has stopped working come
    first, and the order is otherwise unchanged.
    """
    order = get_args(Severity)
    return sorted(findings, key=lambda found: (-order.index(found.severity), not found.breaks_functionality))


def worst_finding_level(findings: Iterable[Finding]) -> str:
    """Return the overall `status` for `kingbus doctor --json`: BROKEN or WARNING according to the worst finding, or OK
    if there is none.
    """
    return max((found.doctor_level for found in findings), key=EXIT_CODE_BY_LEVEL.__getitem__, default=OK)
