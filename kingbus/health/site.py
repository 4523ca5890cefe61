"""Describes the database servers of each channel, for `kingbus status` and the page. Pure.

A site answers four questions: who is the primary, are commits safe, who would take over, and are
the guards running. An answer is `ok` only with evidence; whatever is unknown is called unknown.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Literal, TypeAlias, TypedDict, get_args

from kingbus.api_types import InstanceData, SyncerStatusData
from kingbus.health.checks.finding import NAMED_MAX, Finding
from kingbus.health.quorum import Quorum
from kingbus.health.released_texts import error_code_of
from kingbus.health.report import Report, attached_replicas
from kingbus.health.source_effects import holds_commits, waiting_commits
from kingbus.health.status_rows import readiness, sources_of
from kingbus.health.summary import duration
from kingbus.inputs.units import parse_time
from kingbus.state.identity import identity_of
from kingbus.texts import for_channel

RECENT_SECONDS: Final = 3600
"""How long after a failover `kingbus status` still mentions it."""

Severity: TypeAlias = Literal["ok", "warning", "degraded", "down"]
SEVERITIES: Final[Sequence[Severity]] = get_args(Severity)

PRIMARY: Final = "primary"
SUCCESSOR: Final = "successor"
_ROLES: Final = {"source": PRIMARY, "former-source": "former primary"}
_WAITING: Final = "WAITING: applications cannot write at the primary"
_OPEN_PROMOTION: Final = frozenset({"begun", "switched", "calling-off"})


class Answer(TypedDict):
    """One line of a channel's summary in `kingbus status`, about the primary, the safety of
    commits, the failover candidate or the guards.
    """

    text: str
    severity: Severity


class InstanceRow(TypedDict):
    """One database server that the cluster has recorded, as a row of the table in `kingbus
    status`.
    """

    address: str
    role: str
    """The server's role: `primary`, `replica`, `former primary` or `seeding`."""
    state: str
    """The server's state: `up`, `replicating`, `not replicating`, `not rejoined`, `read-only`,
    `suspect`, `lost`, `down` or `unknown`. A `lost` server has not answered since it was replaced.
    """
    lag: int | None
    """The replication lag in seconds. None for the primary, and if the lag is unknown."""
    priority: int | None
    fitness: str | None
    """The server's fitness for promotion: `successor`, `ready`, `behind`, `unfit` or `unchecked`.
    None for the primary.
    """
    reason: str
    """Why the server could not be promoted, or a warning about its promotion; else empty."""
    verified_at: str | None
    severity: Severity
    member: str | None
    """The name of the cluster node from which the server replicates."""


class GuardRow(TypedDict):
    """One failover guard process in `kingbus status`. Its state is `running`, or `missing` for an
    expected guard, which then has no name.
    """

    name: str | None
    state: str
    severity: Severity


class Site(TypedDict):
    """The summary of one channel's database servers. `kingbus status --json` prints this
    dictionary, so its keys are a released interface.
    """

    channel: str
    primary: Answer
    commits: Answer
    successor: Answer
    guards: Answer
    instances: list[InstanceRow]
    """The channel's servers in display order: the primary, the successor, the servers with a
    problem, and then the rest.
    """
    guard_rows: list[GuardRow]
    recent_failover: str | None


def sites_of(report: Report, findings: Sequence[Finding], now: float) -> list[Site]:
    """Summarize the database servers of each channel that has recorded servers. `now` is a Unix
    time.

    Only the leader reports these servers, so a channel whose source is unknown is left out.
    """
    return [
        _site(report, channel, source, findings, now)
        for channel, source in sources_of(report).items()
        if _has_instances(source)
    ]


def _has_instances(source: SyncerStatusData) -> bool:
    """Return whether a channel has guards or recorded replicas. A plain relay lists only its source
    and its configured addresses.
    """
    failover = source.get("failover")
    if failover and (failover["is_guarded"] or failover["guards"]):
        return True
    return any(
        each["role"] != "source" and (each["identity"] or each["role"] != "replica")
        for each in source.get("instances") or ()
    )


def _site(
    report: Report, channel: str, source: SyncerStatusData, findings: Sequence[Finding], now: float
) -> Site:
    site: Site = {
        "channel": channel,
        "primary": _primary(source),
        "commits": _commits(source),
        "successor": _successor(source, channel),
        "guards": _guards(source),
        "instances": [],
        "guard_rows": _guard_rows(source),
        "recent_failover": _recent_failover(source, now),
    }
    members = _members_by_identity(report, channel)
    for instance in source.get("instances") or ():
        row = _instance_row(instance, source, members)
        severities = [row["severity"], *_severities(findings, instance, channel)]
        row["severity"] = worst(severities)
        site["instances"].append(row)
    if not Quorum(report["cluster"]).has_leader:
        _mark_unknown(site, _address(source))
    site["instances"].sort(key=_importance)
    return site


def worst(severities: Iterable[Severity]) -> Severity:
    """Return the worst of the severities, or `ok` if there is none."""
    return max(severities, key=SEVERITIES.index, default="ok")


def _mark_unknown(site: Site, address: str) -> None:
    """Mark a channel's summary and servers as unknown, because the leader that reported them has
    been lost since.
    """
    unknown = _answer("unknown: the relay has no leader", "down")
    site["primary"] = _answer(f"unknown: the relay has no leader; the last was {address}", "down")
    site["commits"] = site["successor"] = site["guards"] = unknown
    site["guard_rows"] = []
    for row in site["instances"]:
        row["state"], row["lag"] = "unknown", None
        row["fitness"] = row["fitness"] and "unchecked"
        row["severity"] = worst((row["severity"], "warning"))


# The four answers ---------------------------------------------------------------------------------


def _answer(text: str, severity: Severity) -> Answer:
    return {"text": text, "severity": severity}


def _address(source: SyncerStatusData) -> str:
    return source.get("current_addr") or source["mysql_addr"]


def _codes(source: SyncerStatusData, address: str | None = None) -> set[str]:
    """Collect the codes of the channel's problems, or only of those of one server."""
    problems = source.get("problems") or ()
    return {each["code"] for each in problems if address in {None, each["subject"]}}


def _primary_state(source: SyncerStatusData) -> tuple[str, Severity]:
    """Return the state of the source as in an `InstanceRow`, with its severity."""
    codes = _codes(source, _address(source))
    entries = [each for each in source.get("instances") or () if each["role"] == "source"]
    if source["status"] != "running":
        is_lost = error_code_of(source) == "source-unreachable" and source.get("error")
        return ("down", "down") if is_lost else ("unknown", "degraded")
    if codes & {"demoted", "not-promoted"} or any(each.get("awaits_opening") for each in entries):
        return "read-only", "degraded"
    if "source-suspect" in codes or any(each.get("suspect") for each in entries):
        return "suspect", "degraded"
    return "up", "ok"


def _primary(source: SyncerStatusData) -> Answer:
    address, promotion = _address(source), source.get("promotion")
    if promotion and promotion["state"] in _OPEN_PROMOTION:
        change = f"{promotion['candidate']} in place of {promotion['replaces']}"
        return _answer(f"undecided: the promotion of {change} has not ended", "degraded")
    state, severity = _primary_state(source)
    if state == "up" and "second-writer" in _codes(source):
        return _answer(f"{address}, but another server takes writes too", "down")
    remark = {
        "up": "",
        "down": ", but the relay cannot reach it",
        "unknown": ", as far as is known: the relay does not pull from it",
        "read-only": ", but it is read-only or a replica",
        "suspect": ", but its rows are suspect",
    }[state]
    return _answer(address + remark, severity)


def _commits(source: SyncerStatusData) -> Answer:
    is_pulled = source["status"] == "running"
    # Report waiting commits even while replicating or without semi-sync, because a full disk or a
    # source's own semi-sync setting also blocks them.
    if "commits-wait" in _codes(source) and (is_pulled or not source.get("semi_sync")):
        return _answer(_WAITING, "down")
    if not source.get("semi_sync"):
        return _answer("NOT protected: without semi-sync, a failover may lose commits", "warning")
    if not is_pulled:
        return _commits_without_receiver(source)
    is_safe = source.get("commits_are_safe")
    if is_safe is False or "second-writer" in _codes(source):
        return _answer("NOT safe: a confirmed commit may be missing from the relay", "degraded")
    if is_safe is None or not source.get("semi_sync_active"):
        return _answer("unknown: the relay has no proof that the primary waits for it", "warning")
    return _safe_commits(source)


def _safe_commits(source: SyncerStatusData) -> Answer:
    """Describe commits that are safe at this moment, with what limits the guarantee."""
    if loss := source.get("known_loss"):
        return _answer(f"safe now, but the relay may lack earlier ones: {loss}", "warning")
    if "semi-sync-weak" in _codes(source):
        return _answer("safe now, but the primary's semi-sync settings can end that", "warning")
    return _answer("safe: every confirmed commit is in the relay", "ok")


def _commits_without_receiver(source: SyncerStatusData) -> Answer:
    """Describe the commits of a source with semi-sync from which nothing is pulled."""
    if holds_commits(source):
        condition = ", even if it is up" if _primary_state(source)[0] == "down" else ""
        return _answer(_WAITING + condition, "down")
    if waiting := waiting_commits(source):
        return _answer(f"NOT safe: {waiting}", "degraded")
    return _answer("NOT safe: the primary confirms commits without the relay", "degraded")


def _candidate(source: SyncerStatusData) -> str | None:
    """Return the server that a guard would promote, or None if that server has since become
    unreachable or may have lost rows.
    """
    failover = source.get("failover")
    named = failover["candidate"] if failover else None
    is_ruled_out = any(
        each["address"] == named and (_is_suspect(each) or each.get("verdict") == "unreachable")
        for each in source.get("instances") or ()
    )
    return None if is_ruled_out else named


def _successor(source: SyncerStatusData, channel: str) -> Answer:
    """Describe the server that would take over. The guards' own choice is shown, since ranking the
    servers again could name another.
    """
    failover = source.get("failover")
    if not failover:
        return _answer("unknown: the leader is too old to report it", "warning")
    if failover["candidate"] != _candidate(source):
        return _answer(f"unknown: {failover['candidate']} has just become unfit", "warning")
    text = readiness(failover)
    if "--channel" not in text:
        text = for_channel(text, channel)
    return _answer(text, "ok" if failover["candidate"] else "warning")


def _guards(source: SyncerStatusData) -> Answer:
    failover = source.get("failover")
    if not failover:
        return _answer("unknown: the leader is too old to report them", "warning")
    if names := failover["guards"]:
        more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
        return _answer(f"{len(names)} running: {', '.join(names[:NAMED_MAX])}{more}", "ok")
    if failover["is_guarded"]:
        return _answer("NONE running, though one is expected", "warning")
    return _answer("none: a dead primary has to be replaced by hand", "warning")


def _guard_rows(source: SyncerStatusData) -> list[GuardRow]:
    failover = source.get("failover")
    if not failover:
        return []
    if failover["is_guarded"] and not failover["guards"]:
        return [{"name": None, "state": "missing", "severity": "warning"}]
    return [{"name": name, "state": "running", "severity": "ok"} for name in failover["guards"]]


def _recent_failover(source: SyncerStatusData, now: float) -> str | None:
    promotion = source.get("promotion")
    if not promotion or promotion["state"] != "done" or not promotion["time"]:
        return None
    age = max(now - parse_time(promotion["time"]), 0)
    if age > RECENT_SECONDS:
        return None
    who = "A guard" if promotion["by_guard"] else "An operator"
    change = f"{promotion['candidate']} in place of {promotion['replaces']}"
    return f"{who} promoted {change} {duration(age)} ago."


# The instances ------------------------------------------------------------------------------------


def _members_by_identity(report: Report, channel: str) -> dict[str, str]:
    """Map the identity of each attached replica of a channel to the member that serves it."""
    return {
        identity: each["node"]
        for each in attached_replicas(report)
        if each["channel"] == channel
        for identity in (each["uuid"].lower(), identity_of("", each["server_id"]))
        if identity
    }


def _instance_row(
    instance: InstanceData, source: SyncerStatusData, members: Mapping[str, str]
) -> InstanceRow:
    is_primary = instance["role"] == "source"
    state, severity = _primary_state(source) if is_primary else _replica_state(instance, source)
    fitness = None if is_primary else _fitness(instance, source)
    is_absent = is_primary or state in {"down", "lost"}
    return {
        "address": instance["address"],
        "role": _ROLES.get(instance["role"], instance["role"]),
        "state": state,
        "lag": None if is_absent else instance.get("seconds_behind"),
        "priority": instance.get("priority"),
        "fitness": fitness,
        "reason": "" if is_primary else instance.get("reason", ""),
        "verified_at": instance.get("verified_at"),
        "severity": severity,
        "member": None if is_absent else members.get(instance["identity"]),
    }


def _is_suspect(instance: InstanceData) -> bool:
    return bool(instance.get("suspect") or instance["lacks"] or instance.get("is_unexamined"))


def _replica_state(instance: InstanceData, source: SyncerStatusData) -> tuple[str, Severity]:
    """Return the state of a server other than the source, with its severity."""
    has_answered, is_pulled = bool(instance.get("version")), source["status"] == "running"
    is_stopped = instance.get("code") == "stopped" or instance.get("is_replicating") is False
    states: tuple[tuple[bool, str, Severity], ...] = (
        (instance.get("verdict") == "unreachable", "down", "warning"),
        (instance["awaits_rejoin"] and is_pulled and not has_answered, "lost", "warning"),
        (_is_suspect(instance), "suspect", "warning"),
        (not has_answered, "unknown", "warning"),
        (instance["awaits_rejoin"] or bool(instance["held"]), "not rejoined", "warning"),
        (is_stopped, "not replicating", "warning"),
        (instance.get("seconds_behind") is not None, "replicating", "ok"),
    )
    return next(((state, severity) for applies, state, severity in states if applies), ("up", "ok"))


def _fitness(instance: InstanceData, source: SyncerStatusData) -> str:
    if instance["address"] == _candidate(source):
        return SUCCESSOR
    verdict = instance.get("verdict", "unchecked")
    return "unfit" if verdict == "unreachable" else verdict


def _severities(
    findings: Sequence[Finding], instance: InstanceData, channel: str
) -> list[Severity]:
    """List the severities of the findings about a server other than the source.

    The source is also the subject of findings about guards and the relay, which are not its fault.
    """
    subject = f"server {instance['address']}" + (f" of channel {channel}" if channel else "")
    return [each.severity for each in findings if each.subject == subject]


def _importance(row: InstanceRow) -> tuple[bool, bool, int]:
    return row["role"] != PRIMARY, row["fitness"] != SUCCESSOR, -SEVERITIES.index(row["severity"])
