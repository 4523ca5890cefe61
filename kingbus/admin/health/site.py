"""Summarizes each channel's database servers for `kingbus status` and the web page. This module does no I/O.

A summary answers four questions: which server is the primary, are commits safe, which server would take over, and are
guards (`kingbus source guard`) running. An answer is `ok` only with evidence; anything unknown is shown as unknown.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Literal, TypeAlias, TypedDict, get_args

from kingbus.admin.health.checks.finding import LISTED_NAMES_MAX, Finding
from kingbus.admin.health.quorum import RaftQuorumStatus
from kingbus.admin.health.report import ClusterHealthReport, get_receiver_error_code, list_connected_replicas
from kingbus.admin.health.source_effects import blocks_commits_for_long, describe_waiting_commits, has_hung_disk
from kingbus.admin.health.status_rows import describe_failover_readiness, receiver_status_by_channel
from kingbus.admin.health.subjects import Subject, SubjectKind
from kingbus.admin.health.summary import format_duration_rounded_down
from kingbus.admin.health.table import is_managed
from kingbus.base.api_types import FailoverReadinessData, InstanceData, SyncerStatusData
from kingbus.base.inputs.units import parse_time
from kingbus.base.problems import ProblemCode
from kingbus.base.texts import add_channel_option_to_commands
from kingbus.mysql.servers.identity import derive_server_identity

RECENT_FAILOVER_SECONDS: Final = 3600
"""For this many seconds after a replica was promoted to source, `kingbus status` shows a "Last promotion" line."""

Severity: TypeAlias = Literal["ok", "warning", "degraded", "down"]
SEVERITIES: Final[Sequence[Severity]] = get_args(Severity)

PRIMARY_ROLE_LABEL: Final = "primary"
SUCCESSOR_FITNESS_LABEL: Final = "successor"
_ROLE_DISPLAY_NAMES: Final = {"source": PRIMARY_ROLE_LABEL, "former-source": "former primary"}
_COMMITS_WAITING_TEXT: Final = "WAITING: applications cannot write at the primary"
_UNFINISHED_PROMOTION_STATES: Final = frozenset({"begun", "switched", "calling-off"})


class StatusSummaryLine(TypedDict):
    """The text and severity of one summary line in `kingbus status`. Each replication channel has four such lines:
    Primary, Commits, Automatic failover and Guards.
    """

    text: str
    severity: Severity


class DatabaseServerTableRow(TypedDict):
    """One row of the table of MySQL servers in `kingbus status`, describing a primary, a replica or a former primary
    that kingbus manages.
    """

    address: str
    role: str
    """The server's role: `primary`, `replica`, `former primary` or `seeding`."""
    state: str
    """The database server's state in `kingbus status`: `up`, `replicating`, `not replicating`, `not rejoined`,
    `read-only`, `suspect`, `lost`, `down` or `unknown`. A `suspect` server may have wrong rows, and a `lost` server is
    a former primary that has not answered since the failover.
    """
    lag: int | None
    """The replication lag in seconds. None for the primary, and if the lag is unknown."""
    priority: int | None
    fitness: str | None
    """Whether this replica could be promoted to primary in a failover: `successor` (the first choice), `ready`,
    `behind`, `unfit` or `unchecked`. None for the primary itself.
    """
    reason: str
    """Why this replica could not be promoted to primary in a failover, or a warning about promoting it. Empty if there
    is nothing to report.
    """
    verified_at: str | None
    severity: Severity
    member: str | None
    """The name of the kingbus node from which this MySQL server replicates, or None if it is not connected
    to any node.
    """


class GuardTableRow(TypedDict):
    """The status of one `kingbus source guard` process, which performs automatic failovers. `state` is `running`, or
    `missing` if a guard is expected but none runs; `name` is then None.
    """

    name: str | None
    state: str
    severity: Severity


class ChannelServersSummary(TypedDict):
    """The summary that `kingbus status` shows for one replication channel: its primary, commit safety, failover
    readiness and MySQL servers. `kingbus status --json` prints this dictionary, so its keys must not change.
    """

    channel: str
    primary: StatusSummaryLine
    commits: StatusSummaryLine
    successor: StatusSummaryLine
    guards: StatusSummaryLine
    instances: list[DatabaseServerTableRow]
    """The channel's database servers in display order: the primary, the replica that would replace it in a failover,
    the servers with a problem, and then the rest.
    """
    guard_rows: list[GuardTableRow]
    recent_failover: str | None


def summarize_channels(
    report: ClusterHealthReport, findings: Sequence[Finding], now: float
) -> list[ChannelServersSummary]:
    """Return the `kingbus status` summary for each channel whose database servers are managed by kingbus. `now` is a
    Unix time.

    Only the leader knows these servers, so a channel is left out if its status could not be fetched from the leader.
    """
    return [
        _summarize_channel(report, channel, source, failover, findings, now)
        for channel, source in receiver_status_by_channel(report).items()
        if (failover := source.get("failover")) and _has_guards_or_known_replicas(source)
    ]


def _has_guards_or_known_replicas(source: SyncerStatusData) -> bool:
    """Return whether kingbus manages this channel's database servers, because a guard is expected or a replica is
    recorded.

    A channel that merely relays binlogs lists only its source and that source's configured addresses.
    """
    failover = source.get("failover")
    if failover and (failover["is_guarded"] or failover["guards"]):
        return True
    return any(
        each["role"] != "source" and (each["identity"] or each["role"] != "replica")
        for each in source.get("instances") or ()
    )


def _summarize_channel(
    report: ClusterHealthReport,
    channel: str,
    source: SyncerStatusData,
    failover: FailoverReadinessData,
    findings: Sequence[Finding],
    now: float,
) -> ChannelServersSummary:
    site: ChannelServersSummary = {
        "channel": channel,
        "primary": _describe_primary(source),
        "commits": _describe_commit_safety(source),
        "successor": _describe_failover_candidate(source, failover, channel),
        "guards": _describe_running_guards(source, failover),
        "instances": [],
        "guard_rows": _build_guard_rows(source),
        "recent_failover": _describe_recent_failover(source, now),
    }
    members = _serving_node_by_replica(report, channel)
    for instance in source.get("instances") or ():
        row = _build_database_server_row(instance, source, members)
        severities = [row["severity"], *_list_server_severities(findings, instance, channel)]
        row["severity"] = worst_severity(severities)
        site["instances"].append(row)
    if not RaftQuorumStatus(report["cluster"]).has_leader:
        _mark_channel_summary_unknown(site, _current_source_address(source))
    site["instances"].sort(key=_server_display_order_key)
    return site


def worst_severity(severities: Iterable[Severity]) -> Severity:
    """Return the worst of the severities, or `ok` if there is none."""
    return max(severities, key=SEVERITIES.index, default="ok")


def _mark_channel_summary_unknown(site: ChannelServersSummary, address: str) -> None:
    """Set a channel's summary lines and server states to "unknown", because the cluster has lost the leader that
    reported them. `address` is the last known primary.
    """
    unknown = _make_summary_line("unknown: the relay has no leader", "down")
    site["primary"] = _make_summary_line(f"unknown: the relay has no leader; the last was {address}", "down")
    site["commits"] = site["successor"] = site["guards"] = unknown
    site["guard_rows"] = []
    for row in site["instances"]:
        row["state"], row["lag"] = "unknown", None
        row["fitness"] = row["fitness"] and "unchecked"
        row["severity"] = worst_severity((row["severity"], "warning"))


# The following functions build the four summary lines: primary, commits, automatic failover and guards.


def _make_summary_line(text: str, severity: Severity) -> StatusSummaryLine:
    return {"text": text, "severity": severity}


def _current_source_address(source: SyncerStatusData) -> str:
    return source.get("current_addr") or source["mysql_addr"]


def _collect_problem_codes(source: SyncerStatusData, address: str | None = None) -> set[str]:
    """Return the codes of the problems that the leader reports for a channel's database servers.
    With `address`, return only the codes for that server.
    """
    problems = source.get("problems") or ()
    return {each["code"] for each in problems if address in {None, each["subject"]}}


def _primary_state_and_severity(source: SyncerStatusData) -> tuple[str, Severity]:
    """Return the source server's state for the table in `kingbus status` (up, down, unknown, read-only or suspect), and
    the severity of that state.
    """
    codes = _collect_problem_codes(source, _current_source_address(source))
    entries = [each for each in source.get("instances") or () if each["role"] == "source"]
    if has_hung_disk(source):
        return "down", "down"
    if source["status"] != "running":
        is_lost = get_receiver_error_code(source) == ProblemCode.SOURCE_UNREACHABLE and source.get("error")
        return ("down", "down") if is_lost else ("unknown", "degraded")
    if codes & {ProblemCode.DEMOTED, ProblemCode.NOT_PROMOTED} or any(each.get("awaits_opening") for each in entries):
        return "read-only", "degraded"
    if ProblemCode.SOURCE_SUSPECT in codes or any(each.get("suspect") for each in entries):
        return "suspect", "degraded"
    return "up", "ok"


def _describe_primary(source: SyncerStatusData) -> StatusSummaryLine:
    address, promotion = _current_source_address(source), source.get("promotion")
    if promotion and promotion["state"] in _UNFINISHED_PROMOTION_STATES:
        change = f"{promotion['candidate']} in place of {promotion['replaces']}"
        return _make_summary_line(f"undecided: the promotion of {change} as the new primary has not ended", "degraded")
    state, severity = _primary_state_and_severity(source)
    if state == "up" and ProblemCode.SECOND_WRITER in _collect_problem_codes(source):
        return _make_summary_line(f"{address}, but another server takes writes too (split brain)", "down")
    if state == "up" and ProblemCode.SOURCE_UNREACHABLE in _collect_problem_codes(source, address):
        return _make_summary_line(f"{address}, but other machines cannot reach it", "degraded")
    remark = {
        "up": "",
        "down": ", but its disk hangs" if has_hung_disk(source) else ", but the relay cannot reach it",
        "unknown": ", as far as is known: the relay does not pull from it",
        "read-only": ", but it is read-only or a replica",
        "suspect": ", but its rows are suspect",
    }[state]
    return _make_summary_line(address + remark, severity)


def _describe_commit_safety(source: SyncerStatusData) -> StatusSummaryLine:
    is_pulled = source["status"] == "running"
    # Blocked commits are reported even if the relay is connected, or is not configured for semi-sync. A full relay
    # disk, or semi-sync that was enabled directly on the source, blocks them too.
    if ProblemCode.COMMITS_WAIT in _collect_problem_codes(source) and (is_pulled or not source.get("semi_sync")):
        return _make_summary_line(_COMMITS_WAITING_TEXT, "down")
    if not source.get("semi_sync"):
        return _make_summary_line("NOT protected: without semi-sync, a failover may lose commits", "warning")
    if not is_pulled:
        return _describe_commits_without_relay(source)
    is_safe = source.get("commits_are_safe")
    if is_safe is False or ProblemCode.SECOND_WRITER in _collect_problem_codes(source):
        return _make_summary_line("NOT safe: a confirmed commit may be missing from the relay", "degraded")
    if is_safe is None or not source.get("semi_sync_active"):
        return _make_summary_line(
            "unknown: the relay has no proof that the primary waits for its semi-sync acknowledgement", "warning"
        )
    return _describe_safe_commits(source)


def _describe_safe_commits(source: SyncerStatusData) -> StatusSummaryLine:
    """Return the "Commits" line of `kingbus status` for a source that currently waits for the relay's semi-sync
    acknowledgements.

    The line warns if earlier commits may be missing from the relay, or if the source's settings could end the
    protection.
    """
    if loss := source.get("known_loss"):
        return _make_summary_line(
            f"safe now, but the relay may lack earlier ones among the confirmed commits: {loss}", "warning"
        )
    if ProblemCode.SEMI_SYNC_WEAK in _collect_problem_codes(source):
        return _make_summary_line(
            "safe now, but the primary's semi-sync settings can end that protection of commits", "warning"
        )
    return _make_summary_line("safe: every confirmed commit is in the relay", "ok")


def _describe_commits_without_relay(source: SyncerStatusData) -> StatusSummaryLine:
    """Return the "Commits" line of `kingbus status` for a semi-sync source from which the relay is not receiving. Its
    commits are then either blocked or unprotected.
    """
    if blocks_commits_for_long(source):
        condition = ", even if it is up" if _primary_state_and_severity(source)[0] == "down" else ""
        return _make_summary_line(_COMMITS_WAITING_TEXT + condition, "down")
    if waiting := describe_waiting_commits(source):
        return _make_summary_line(f"NOT safe: {waiting}", "degraded")
    return _make_summary_line("NOT safe: the primary confirms commits without the relay", "degraded")


def _candidate_chosen_by_guards(source: SyncerStatusData) -> str | None:
    """Return the address of the replica that the guards would promote. Return None if they have no candidate, or if
    that replica has since become unreachable or may have lost rows.
    """
    failover = source.get("failover")
    named = failover["candidate"] if failover else None
    is_ruled_out = any(
        each["address"] == named and (_may_have_wrong_rows(each) or each.get("verdict") == "unreachable")
        for each in source.get("instances") or ()
    )
    return None if is_ruled_out else named


def _describe_failover_candidate(
    source: SyncerStatusData, failover: FailoverReadinessData, channel: str
) -> StatusSummaryLine:
    """Return the "Automatic failover" line of `kingbus status`, which names the replica that would replace a dead
    source.

    The line shows the guards' own choice, because ranking the replicas again here could give a different result.
    """
    if failover["candidate"] != _candidate_chosen_by_guards(source):
        return _make_summary_line(f"unknown: {failover['candidate']} has just become unfit for promotion", "warning")
    text = describe_failover_readiness(failover)
    if "--channel" not in text:
        text = add_channel_option_to_commands(text, channel)
    return _make_summary_line(text, "ok" if failover["candidate"] else "warning")


def _describe_running_guards(source: SyncerStatusData, failover: FailoverReadinessData) -> StatusSummaryLine:
    if names := failover["guards"]:
        more = f" and {len(names) - LISTED_NAMES_MAX} more" if len(names) > LISTED_NAMES_MAX else ""
        return _make_summary_line(f"{len(names)} running: {', '.join(names[:LISTED_NAMES_MAX])}{more}", "ok")
    if why := failover.get("guards_unknown"):
        return _make_summary_line(f"not known: {why}", "warning")
    if failover["is_guarded"]:
        return _make_summary_line("NONE running, though one is expected for automatic failover", "warning")
    if is_managed(source):
        return _make_summary_line("none: this site is only a relay", "ok")
    return _make_summary_line("none: a dead primary has to be replaced by hand", "warning")


def _build_guard_rows(source: SyncerStatusData) -> list[GuardTableRow]:
    failover = source.get("failover")
    if not failover or failover.get("guards_unknown"):
        return []
    if failover["is_guarded"] and not failover["guards"]:
        return [{"name": None, "state": "missing", "severity": "warning"}]
    return [{"name": name, "state": "running", "severity": "ok"} for name in failover["guards"]]


def _describe_recent_failover(source: SyncerStatusData, now: float) -> str | None:
    promotion = source.get("promotion")
    if not promotion or promotion["state"] != "done" or not promotion["time"]:
        return None
    age = max(now - parse_time(promotion["time"]), 0)
    if age > RECENT_FAILOVER_SECONDS:
        return None
    who = "A guard" if promotion["by_guard"] else "An operator"
    change = f"{promotion['candidate']} in place of {promotion['replaces']}"
    return f"{who} promoted {change} {format_duration_rounded_down(age)} ago."


# The following functions build the table of database servers.


def _serving_node_by_replica(report: ClusterHealthReport, channel: str) -> dict[str, str]:
    """Map the server UUID or server id of each connected replica of a channel to the name of the cluster member from
    which it replicates.
    """
    return {
        identity: each["node"]
        for each in list_connected_replicas(report)
        if each["channel"] == channel
        for identity in (each["uuid"].lower(), derive_server_identity("", each["server_id"]))
        if identity
    }


def _build_database_server_row(
    instance: InstanceData, source: SyncerStatusData, members: Mapping[str, str]
) -> DatabaseServerTableRow:
    is_primary = instance["role"] == "source"
    state, severity = (
        _primary_state_and_severity(source) if is_primary else _replica_state_and_severity(instance, source)
    )
    fitness = None if is_primary else _promotion_fitness_label(instance, source)
    is_absent = is_primary or state in {"down", "lost"}
    return {
        "address": instance["address"],
        "role": _ROLE_DISPLAY_NAMES.get(instance["role"], instance["role"]),
        "state": state,
        "lag": None if is_absent else instance.get("seconds_behind"),
        "priority": instance.get("priority"),
        "fitness": fitness,
        "reason": "" if is_primary else instance.get("reason", ""),
        "verified_at": instance.get("verified_at"),
        "severity": severity,
        "member": None if is_absent else members.get(instance["identity"]),
    }


def _may_have_wrong_rows(instance: InstanceData) -> bool:
    return bool(instance.get("suspect") or instance["lacks"] or instance.get("is_unexamined"))


def _replica_state_and_severity(instance: InstanceData, source: SyncerStatusData) -> tuple[str, Severity]:
    """Return the state label, such as "replicating" or "down", and the severity that `kingbus status` shows for a
    replica or former primary.
    """
    has_answered, is_pulled = bool(instance.get("version")), source["status"] == "running"
    is_stopped = instance.get("code") == "stopped" or instance.get("is_replicating") is False
    states: tuple[tuple[bool, str, Severity], ...] = (
        (instance.get("verdict") == "unreachable", "down", "warning"),
        (instance["awaits_rejoin"] and is_pulled and not has_answered, "lost", "warning"),
        (_may_have_wrong_rows(instance), "suspect", "warning"),
        (not has_answered, "unknown", "warning"),
        (instance["awaits_rejoin"] or bool(instance["held"]), "not rejoined", "warning"),
        (is_stopped, "not replicating", "warning"),
        (instance.get("seconds_behind") is not None, "replicating", "ok"),
    )
    return next(((state, severity) for applies, state, severity in states if applies), ("up", "ok"))


def _promotion_fitness_label(instance: InstanceData, source: SyncerStatusData) -> str:
    if instance["address"] == _candidate_chosen_by_guards(source):
        return SUCCESSOR_FITNESS_LABEL
    verdict = instance.get("verdict", "unchecked")
    return "unfit" if verdict == "unreachable" else verdict


def _list_server_severities(findings: Sequence[Finding], instance: InstanceData, channel: str) -> list[Severity]:
    """List the severities of the findings of one replica or former source, for its row in `kingbus status`.

    Problems listed under the current source are not included, because many of them are really faults of the relay or
    the guards.
    """
    subject = Subject(SubjectKind.SERVER, instance["address"], channel)
    return [each.severity for each in findings if each.subject == subject]


def _server_display_order_key(row: DatabaseServerTableRow) -> tuple[bool, bool, int]:
    return (
        row["role"] != PRIMARY_ROLE_LABEL,
        row["fitness"] != SUCCESSOR_FITNESS_LABEL,
        -SEVERITIES.index(row["severity"]),
    )
