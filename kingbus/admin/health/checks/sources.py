"""The health checks for source servers: whether the relay receives their transactions, how far it lags, and whether
semi-sync works. This module does no I/O.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from kingbus.admin.health.checks.addresses import best_candidate, fill_addresses
from kingbus.admin.health.checks.finding import Finding, build_finding, finding_from_member_problem
from kingbus.admin.health.checks.warnings import list_self_reported_problems
from kingbus.admin.health.quorum import RaftQuorumStatus
from kingbus.admin.health.report import ClusterHealthReport, get_receiver_error_code, read_obstacle_kind
from kingbus.admin.health.source_effects import (
    COMMITS_WAIT_TEXT,
    advise_semi_sync_off,
    blocks_commits_for_long,
    describe_waiting_commits,
    has_hung_disk,
)
from kingbus.admin.health.status_rows import receiver_status_by_channel, source_subject
from kingbus.admin.health.subjects import Subject, SubjectKind
from kingbus.admin.health.summary import REPLICA_LAG_WARNING_SECONDS, format_duration_rounded_down
from kingbus.admin.health.table import identify_source_provider, is_managed
from kingbus.base.api_types import SyncerStatusData
from kingbus.base.inputs.units import parse_time
from kingbus.base.problems import CLOCK_SKEW_SECONDS_MAX, Effect, ProblemCode, get_problem_kind, problem_kinds
from kingbus.base.texts import format_promotion_command
from kingbus.mysql.protocol.providers import ADVISED_BINLOG_RETENTION_SECONDS_MIN, advise_longer_retention
from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.relay.state.failover_obstacles import END_MAINTENANCE_COMMAND, FailoverObstacleKind

PURGE_WARNING_LEAD_SECONDS: Final = 86400
"""How many seconds in advance to warn that the source server will purge binlogs that kingbus has not received yet. A
full day leaves an operator time to react, even on a weekend.
"""

_DECISIONS_THAT_MAY_OFFER_SEED: Final = frozenset({"abandoned", "errant", "filtered", "lagging", "stranded", "stray"})


def check_database_servers(report: ClusterHealthReport) -> Iterator[Finding]:
    """Report the problems that the leader has detected at the database servers: current sources, replicas that could be
    promoted, and former sources.
    """
    for channel, source in receiver_status_by_channel(report).items():
        for problem in source.get("problems") or ():
            is_source = problem["subject"] == source.get("current_addr")
            subject = Subject(SubjectKind.SOURCE if is_source else SubjectKind.SERVER, problem["subject"], channel)
            text = problem["text"]
            found = finding_from_member_problem(problem, subject, is_mild=False, text=text, headline=text)
            is_cause = is_source and problem["code"] == get_receiver_error_code(source)
            if is_cause and source["status"] != "running":
                found = _add_waiting_commits_note(found, source)
            yield fill_addresses(found, source).with_channel_name(channel)


def find_sources_not_replicating(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding for each source server from which kingbus is not replicating, unless another health check already
    reports the cause.
    """
    lacks_room = any(
        problem["code"] in {ProblemCode.DISK_FULL, ProblemCode.RESERVE_FULL}
        for _, problem in list_self_reported_problems(report)
    )
    for channel, source in receiver_status_by_channel(report).items():
        if source["status"] == "running":
            continue
        if lacks_room and get_receiver_error_code(source) == ProblemCode.RESERVE_FULL:
            # Skip this source, because the full disk that pauses replication is already reported as a member's problem.
            continue
        of_source = (
            problem for problem in source.get("problems") or () if problem["subject"] == source.get("current_addr")
        )
        if any(
            problem["code"] in {get_receiver_error_code(source), ProblemCode.SOURCE_STOPPED} for problem in of_source
        ):
            # Skip this source, because the leader has listed the same error among the database servers' problems, which
            # `check_database_servers` reports.
            continue
        yield _build_not_replicating_finding(source, source_subject(source, channel)).with_channel_name(channel)


def check_waiting_commits(report: ClusterHealthReport) -> Iterator[Finding]:
    """Report each source server whose semi-sync commits are blocked because the relay is not receiving its binlog.
    Other checks report why the relay is not receiving.
    """
    status = report["cluster_status"]
    if not RaftQuorumStatus(report["cluster"]).has_leader:
        # Without a leader nobody asks the source, and the exit cannot be recorded.
        unless = "unless the emergency exit was taken"
        for channel, address in (status.get("awaited_by", {}) if status else {}).items():
            name = Subject(SubjectKind.SOURCE, address, channel)
            yield build_finding(
                ProblemCode.COMMITS_WAIT,
                name,
                f"{COMMITS_WAIT_TEXT}, whose cluster has no leader, {unless}",
                headline=f"{COMMITS_WAIT_TEXT}, {unless}",
                action="bring a majority of the members back, so that the cluster can elect a leader",
                advice="bring a majority of the members back, so that the cluster can elect "
                f"a leader. {advise_semi_sync_off(address)}",
            ).with_channel_name(channel)
        return
    for channel, source in receiver_status_by_channel(report).items():
        is_passing = source["status"] == "connecting" and not source.get("error")
        if source["status"] == "running" or is_passing or not blocks_commits_for_long(source):
            continue
        if has_hung_disk(source):
            continue  # The leader reports the true cause.
        is_lost = get_receiver_error_code(source) == ProblemCode.SOURCE_UNREACHABLE
        text = f"if it is up, {COMMITS_WAIT_TEXT}" if is_lost else COMMITS_WAIT_TEXT
        cause = _build_not_replicating_finding(source, source_subject(source, channel))
        found = build_finding(
            ProblemCode.COMMITS_WAIT,
            source_subject(source, channel),
            text,
            headline="if the source is up, its commits wait for the relay" if is_lost else text,
            cause="the source has semi-sync on, but nothing is pulled from it, so nobody acknowledges its commits",
            action=cause.action,
            advice=f"{cause.advice.removesuffix('.')}. Do not shut the source down or switch its semi-sync off by "
            "hand: both confirm the waiting commits to applications, although the relay lacks them",
        )
        yield replace(found, effect=cause.effect, advice_erases=cause.advice_erases).with_channel_name(channel)


def _add_waiting_commits_note(found: Finding, source: SyncerStatusData) -> Finding:
    """Extend a problem that keeps the relay from receiving binlogs with a note that the source's commits are blocked,
    if that is the case.

    With semi-sync, the source cannot commit until the relay acknowledges again.
    """
    check_waiting_commits = describe_waiting_commits(source)
    if not check_waiting_commits:
        return found
    advice = found.advice
    # Suggest switching semi-sync off only if the source server itself is healthy. If a failover may follow, the source
    # must not confirm commits that the relay lacks, because they would be lost.
    if found.code in {ProblemCode.SOURCE_STOPPED, ProblemCode.SOURCE_PASSWORD, ProblemCode.SOURCE_PRIVILEGE}:
        address = source.get("current_addr") or source["mysql_addr"]
        advice = f"{advice.removesuffix('.')}. {advise_semi_sync_off(address)}"
    # Add no text about blocked commits if the semi-sync timeout is long, because the check `check_waiting_commits`
    # reports that case as a separate outage.
    if blocks_commits_for_long(source):
        return replace(found, breaks_functionality=True, advice=advice)
    headline = f"{found.headline}; {COMMITS_WAIT_TEXT}"
    if found.code == ProblemCode.SOURCE_UNREACHABLE:
        check_waiting_commits, headline = f"if it is up, {check_waiting_commits}", found.headline
    return replace(
        found,
        breaks_functionality=True,
        problem=f"{found.problem}; {check_waiting_commits}",
        text=f"{found.text}; {check_waiting_commits}",
        headline=headline,
        advice=advice,
    )


_CHECK_ADDRESS_ACTION: Final = "check the source's address and the network to it, because the relay has never pulled"
_CHECK_ADDRESS_ADVICE: Final = (
    f"{_CHECK_ADDRESS_ACTION}. With apply-changes, correct a wrong address in the files; otherwise run "
    "`kingbus source stop`, `kingbus source set --addr HOST:PORT` and `kingbus source start`"
)


def _has_never_pulled(source: SyncerStatusData) -> bool:
    return source.get("last_binlog_file") == "" and not source.get("source_uuid")


def _build_not_replicating_finding(source: SyncerStatusData, name: Subject) -> Finding:
    status, error, code = (source["status"], source.get("error") or "", get_receiver_error_code(source))
    if status == "stopped" and not error:
        problem = "nothing is pulled from it"
        found = build_finding(ProblemCode.SOURCE_STOPPED, name, problem, headline="source stopped")
        return _add_waiting_commits_note(fill_addresses(found, source), source)
    if status == "connecting" and not error:
        headline = "the receiver is connecting to the source"
        problem = "it has not answered yet"
        action = "wait for the receiver to connect; only if that fails, bring the source back"
        found = build_finding(ProblemCode.SOURCE_UNREACHABLE, name, problem, headline=headline, action=action)
        return replace(found, breaks_functionality=False, effect=Effect.WAITS)
    # Prefer the hint that the leader sent with the replication error to the general advice, because that hint names the
    # actual GTID sets and addresses.
    hint = source.get("hint", "") if source.get("code") not in {None, "refused"} else ""
    if code == ProblemCode.SOURCE_DAMAGED and is_managed(source):
        hint = ""  # Only the provider can reach the file.
    code = code if get_problem_kind(code).receiver_text else ProblemCode.SOURCE_ERROR
    problem = get_problem_kind(code).receiver_text or "the relay receives no binlog events from this source"
    cause = error.removesuffix(f" ({hint})")
    what = "nothing comes from the source" if code == ProblemCode.WRONG_SERVER else f"source {status}"
    # If the replication error comes with a hint, an operator has to make a decision and a retry would not help. So
    # suggest `kingbus source status`, which shows the choices.
    action = "kingbus source status" if hint and code == ProblemCode.SOURCE_ERROR else ""
    changes_role = code == ProblemCode.SOURCE_UNREACHABLE
    if code == ProblemCode.SOURCE_UNREACHABLE:
        is_waiting = source.get("code") not in {None, "unreachable", "source"}
        what = "nothing comes from the source" if is_waiting else "the source cannot be reached"
        if read_obstacle_kind(source) is FailoverObstacleKind.PAUSED:
            action = f"start the source again, and only then run {END_MAINTENANCE_COMMAND}"
        elif candidate := best_candidate(source):
            action = f"bring the source back, or promote a replica: `{format_promotion_command(candidate)}`"
            hint = hint or problem_kinds()[code].advice
        elif _has_never_pulled(source) and not is_waiting:
            action, hint, changes_role = _CHECK_ADDRESS_ACTION, _CHECK_ADDRESS_ADVICE, False
    found = build_finding(
        code,
        name,
        problem,
        text=f"{name}: {problem}: {cause}",
        headline=f"{what}: {error}" if error else what,
        cause=cause,
        action=action,
        advice=hint,
    )
    found = replace(
        found,
        effect=Effect.CHANGES_ROLE if changes_role and action else found.effect,
        advice_erases=bool(hint) and source.get("code") in _DECISIONS_THAT_MAY_OFFER_SEED,
    )
    return _add_waiting_commits_note(fill_addresses(found, source), source)


def find_problems_of_running_sources(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield the findings of source servers from which kingbus is currently replicating: replication lag, a wrong Group
    Replication role, a harmful server setting, or inactive semi-sync.
    """
    for channel, source in receiver_status_by_channel(report).items():
        if source["status"] == "running":
            for late in _find_running_source_problems(source, source_subject(source, channel)):
                yield fill_addresses(late, source).with_channel_name(channel)


def _find_running_source_problems(source: SyncerStatusData, name: Subject) -> Iterator[Finding]:
    if error := source.get("error"):
        if get_receiver_error_code(source) == ProblemCode.SOURCE_ROLE:
            problem = f"it is not a {source['follows']} of its replication group"
            yield build_finding(ProblemCode.SOURCE_ROLE, name, problem, text=f"{name}: {error}", cause=error)
        else:
            problem = "one of its settings keeps transactions from the relay"
            yield build_finding(ProblemCode.SOURCE_SETTING, name, problem, cause=error)
    if (behind := source.get("seconds_behind_source") or 0) > REPLICA_LAG_WARNING_SECONDS:
        yield build_finding(
            ProblemCode.SOURCE_LAG, name, f"the relay is {format_duration_rounded_down(behind)} behind this source"
        )
    codes = {problem["code"] for problem in source.get("problems") or ()}
    is_reported = codes & {ProblemCode.SEMI_SYNC_OFF, ProblemCode.SEMI_SYNC_TIMED_OUT, ProblemCode.SEMI_SYNC_SHARED}
    if source.get("semi_sync") and not source.get("semi_sync_active") and not is_reported:
        yield build_finding(
            ProblemCode.SEMI_SYNC_OFF,
            name,
            "the source commits without waiting for the relay, though semi-sync is configured",
            cause="semi-sync is not installed on the source, was switched off, or lost its setting in a restart",
        )


def find_source_binlog_expiry_risks(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding for each source server whose binlog expiry will soon delete transactions that kingbus has not
    received yet. `report["now"]` is the current time.
    """
    for channel, source in receiver_status_by_channel(report).items():
        keeps, received = source.get("source_keeps_seconds"), source.get("last_received")
        if source["status"] == "running":
            lacks: float = source.get("seconds_behind_source") or 0
        else:
            lacks = report["now"] - parse_time(received) if received else 0
        if keeps is None or lacks <= REPLICA_LAG_WARNING_SECONDS:
            continue
        left = keeps - lacks
        if left < min(PURGE_WARNING_LEAD_SECONDS, keeps / 2):
            action = _advise_longer_retention(source, lacks)
            when = f"in {format_duration_rounded_down(left)}" if left > 0 else "now"
            kept = (
                f"closed binlog files for {format_duration_rounded_down(keeps)}" if keeps else "no closed binlog files"
            )
            yield build_finding(
                ProblemCode.SOURCE_PURGES,
                source_subject(source, channel),
                f"{when} the source may purge transactions that the relay has not received",
                cause=f"the source keeps {kept}, but the relay's newest event is "
                f"{format_duration_rounded_down(lacks)} old",
                action=action,
                advice=f"keep the source's binlog files longer until the relay has caught up, {action}",
            )


def _advise_longer_retention(source: SyncerStatusData, lacks: float) -> str:
    """Return the advice, usually a SET GLOBAL statement, for making the source server keep its binlogs longer: 30 days,
    or about a week more than kingbus's lag of `lacks` seconds if that is longer.
    """
    # A binlog retention of zero occurs only on managed servers, where nobody may SET GLOBAL.
    if (provider := identify_source_provider(source)) or is_managed(source) or not source.get("source_keeps_seconds"):
        return advise_longer_retention(provider)
    if source.get("is_retention_measured"):
        return f"{problem_kinds()[ProblemCode.RETENTION_SHORT].action}, or else in its expiry variable"
    days, version = max(30, int(lacks // 86400) + 8), source.get("source_version") or ""
    if parse_server_version(version).is_mariadb_or_mysql_before(8):
        return f"at the source: SET GLOBAL expire_logs_days = {days}"
    return f"at the source: SET GLOBAL binlog_expire_logs_seconds = {days * 86400}"


def find_brief_provider_retention(report: ClusterHealthReport) -> Iterator[Finding]:
    """Report each managed source that keeps its binlog files for less than a day. Only `kingbus doctor` asks."""
    for channel, source in receiver_status_by_channel(report).items():
        keeps, provider = source.get("source_keeps_seconds"), identify_source_provider(source)
        if source.get("is_retention_measured"):
            continue  # The leader reports what it has seen.
        # Only a provider keeps nothing, even if the status shows no other sign of it.
        if keeps is not None and keeps < ADVISED_BINLOG_RETENTION_SECONDS_MIN and (provider or not keeps):
            yield build_finding(
                ProblemCode.SOURCE_RETENTION,
                source_subject(source, channel),
                f"its provider keeps binary logs for only {format_duration_rounded_down(keeps)}"
                if keeps
                else "its provider deletes binary logs at once",
                action=advise_longer_retention(provider),
            ).with_channel_name(channel)


def list_sources_with_unknown_retention(report: ClusterHealthReport) -> list[Subject]:
    """List the managed sources from which the relay pulls, but cannot read how long they keep their binlog files."""
    return [
        source_subject(source, channel)
        for channel, source in receiver_status_by_channel(report).items()
        if source["status"] == "running"
        and source.get("source_keeps_seconds") is None
        and identify_source_provider(source)
    ]


def list_sources_with_unmeasured_retention(report: ClusterHealthReport) -> list[Subject]:
    """List the managed sources whose retention is long enough by their settings, but has not been seen yet."""
    return [
        source_subject(source, channel)
        for channel, source in receiver_status_by_channel(report).items()
        if (source.get("source_keeps_seconds") or 0) >= ADVISED_BINLOG_RETENTION_SECONDS_MIN
        and not source.get("is_retention_measured")
        and identify_source_provider(source)
    ]


def check_source_clocks(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding for each source server whose clock differs from that of the cluster's leader node by
    `CLOCK_SKEW_SECONDS_MAX` or more.
    """
    for channel, source in receiver_status_by_channel(report).items():
        ahead = source.get("clock_difference_seconds") or 0
        if abs(ahead) >= CLOCK_SKEW_SECONDS_MAX:
            way = "ahead of" if ahead > 0 else "behind"
            yield build_finding(
                ProblemCode.CLOCK_DIFFERS,
                source_subject(source, channel),
                f"its clock is {abs(ahead)} s {way} that of the leader of the relay cluster",
                cause="the source's or the leader's clock is wrong, or was wrong when the "
                "relay connected to the source",
            )
