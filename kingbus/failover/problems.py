"""The problems of promotions, guards, database servers and proxies, the check for proxies that need a new file or a
reload, and the links from these problems to their causes. This module does no I/O.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from kingbus.admin.health.checks.causes import FEATURE_LINKS, CauseAndEffect, get_finding
from kingbus.admin.health.checks.examination import add_checks
from kingbus.admin.health.checks.finding import LISTED_NAMES_MAX, Finding, build_finding
from kingbus.admin.health.checks.sources import check_source_clocks
from kingbus.admin.health.report import ClusterHealthReport, read_obstacle_kind
from kingbus.admin.health.status_rows import build_replica_display_names, source_subject
from kingbus.admin.health.subjects import Subject, SubjectKind
from kingbus.base.api_types import ProxyData, SyncerStatusData
from kingbus.base.problems import (
    SERVERS_DIVERGE_ALERT,
    CodeWithRow,
    Effect,
    Need,
    ProblemCode,
    ProblemKind,
    PrometheusAlertRule,
    Remedy,
    add_problems,
)
from kingbus.base.texts import format_promotion_command, format_proxy_advice
from kingbus.relay.state.failover_obstacles import FailoverObstacleKind

FINDINGS_MAX: Final = 5
_PROMOTION_INCOMPLETE_ALERT: Final = PrometheusAlertRule("KingbusPromotionIncomplete", "2m")
_INSTANCE_LOST_ALERT: Final = PrometheusAlertRule("KingbusInstanceLost", "2m")
_GUARD_FAILED_ALERT: Final = PrometheusAlertRule("KingbusGuardFailed", "1m")
_CANDIDATE_DIFFERS_ALERT: Final = PrometheusAlertRule("KingbusCandidateDiffers", "10m")
_AWAIT_COOL_DOWN_ADVICE: Final = (
    "wait until the cool-down after the last failover ends, or restart the guards with a shorter --cool-down"
)
AWAIT_COOL_DOWN_ACTION: Final = "wait for the cool-down"
CLEAR_FAILURES_COMMAND: Final = "kingbus source clear-failures"
LIST_INSTANCES_COMMAND: Final = "kingbus instance list"


def with_promotion_by_hand(action: str) -> str:
    return f"{action}; if the source dies meanwhile, promote by hand"


class FailoverProblem(CodeWithRow):
    """The problems that only this feature names."""

    # The formatter would put each row into a second pair of brackets.
    # fmt: off
    PROMOTION_COMMITS = "promotion-commits", ProblemKind(
        "warning", _PROMOTION_INCOMPLETE_ALERT,
        "a promotion by hand has replaced a lost source whose commits were not known to be safe",
        "rejoin the former source, or run kingbus source review --accept commits",
        effect=Effect.CHANGES_ROLE,
        is_stored=True,
    )
    PROMOTION_EVENTS = "promotion-events", ProblemKind(
        "warning", _PROMOTION_INCOMPLETE_ALERT,
        "scheduled events do not run since a promotion",
        "enable or disable them, or run kingbus source review --accept events",
        is_stored=True,
    )
    PROMOTION_SETTINGS = "promotion-settings", ProblemKind(
        "warning", _PROMOTION_INCOMPLETE_ALERT,
        "the new primary differs from the settings that the applications had at the former one",
        "give it the former values, or run kingbus source review --accept settings",
        is_stored=True,
    )
    PROMOTION_ACCOUNTS = "promotion-accounts", ProblemKind(
        "warning", _PROMOTION_INCOMPLETE_ALERT,
        "the new primary lacks accounts or grants that the applications had at the former one",
        "create them, or run kingbus source review --accept accounts",
        is_stored=True,
    )
    HOOK_FAILED = "hook-failed", ProblemKind(
        "degraded", _GUARD_FAILED_ALERT,
        "after a guard's promotion, the `--hook` has failed, has not ended within 30 s, or was missing at that guard",
        f"move the applications to the new source, then run {CLEAR_FAILURES_COMMAND}",
        is_stored=True,
    )
    REJOIN_REFUSED = "rejoin-refused", ProblemKind(
        "warning", _GUARD_FAILED_ALERT,
        "a guard cannot make a former source or a restarted server a replica",
        "remove the cause that the problem names; a guard keeps trying",
        effect=Effect.CHANGES_ROLE,
        is_stored=True,
        unpromotable_rank=6,
    )
    GUARD_FAILED = "guard-failed", ProblemKind(
        "warning", _GUARD_FAILED_ALERT,
        "a guard cannot log in at a recorded server, or cannot make a change that the server needs",
        "remove the cause that the problem names",
        is_stored=True,
    )
    COOL_DOWN = "cool-down", ProblemKind(
        "warning", PrometheusAlertRule("KingbusFailoverCoolDown", "0s"),
        "a guard has promoted a server, and no further automatic failover happens until `--cool-down` has passed",
        with_promotion_by_hand(AWAIT_COOL_DOWN_ACTION),
        f"{_AWAIT_COOL_DOWN_ADVICE}. If the source dies meanwhile: `{format_promotion_command()}`",
        "automatic failover pauses, because whatever brought the last source down might bring down one server after "
        "another",
        effect=Effect.WAITS,
        needs=Need.SAFE_COMMITS,
        fallbacks=[Remedy(AWAIT_COOL_DOWN_ACTION, _AWAIT_COOL_DOWN_ADVICE)],
        concerns_role=True,
        concerns_guards=True,
        names_candidate=True,
    )
    PROXY_OUTDATED = "proxy-outdated", ProblemKind(
        "warning", PrometheusAlertRule("KingbusProxyOutdated", "2m"),
        "a proxy may not reach the primary, a candidate, or enough nodes",
        format_proxy_advice("what is missing", kind="servers or node"),
        cause="the address has changed, or the file is older than the server or node, or spells it differently",
    )
    INSTANCE_DOWN = "instance-down", ProblemKind(
        "warning", _INSTANCE_LOST_ALERT,
        "a recorded database server does not answer",
        "start the database server",
        unpromotable_rank=1,
        ends_once="answering",
    )
    INSTANCE_REPLACED = "instance-replaced", ProblemKind(
        "warning", _INSTANCE_LOST_ALERT,
        "a different or wiped MySQL server answers at the address of a recorded database server",
        "kingbus instance seed HOST:PORT --as USER",
        effect=Effect.ERASES,
        unpromotable_rank=2,
    )
    INSTANCE_UNFIT = "instance-unfit", ProblemKind(
        "warning", _INSTANCE_LOST_ALERT,
        "a replica that is allowed to be promoted in a failover is currently unfit for promotion",
        LIST_INSTANCES_COMMAND,
        unpromotable_rank=5,
        ends_once="promotable",
    )
    INSTANCE_STOPPED = "instance-stopped", ProblemKind(
        "warning", _INSTANCE_LOST_ALERT,
        "the applier or receiver of a recorded replica has stopped at an error, or has been stopped for three hours",
        "on the replica: remove the cause of the error, if there is one, then START REPLICA",
    )
    VOLUME_FULL = "volume-full", ProblemKind(
        "degraded", PrometheusAlertRule("KingbusDatabaseVolumeFull", "30s"),
        "a guard on a database server's machine finds the volume of the server's data directory full",
        "free space on that volume, or enlarge it",
        only_warning_if="the server is not the source",
        is_stored=True,
    )
    INSTANCE_DIFFERS = "instance-differs", ProblemKind(
        "warning", _CANDIDATE_DIFFERS_ALERT,
        "a candidate differs from the source in settings that change stored data or who may log in",
        "kingbus doctor --as USER",
    )
    INSTANCE_LACKS_ACCOUNTS = "instance-lacks-accounts", ProblemKind(
        "warning", _CANDIDATE_DIFFERS_ALERT,
        "a candidate lacks accounts or grants that applications have at the source",
        "kingbus instance copy-accounts HOST:PORT --from HOST:PORT --as USER",
    )
    INSTANCE_SUSPECT = "instance-suspect", ProblemKind(
        "warning", _INSTANCE_LOST_ALERT,
        "a candidate for promotion may have other rows than the source, so guards do not promote it",
        "kingbus instance verify HOST:PORT --as USER",
        is_stored=True,
        unpromotable_rank=4,
    )
    TRANSACTIONS_KEPT = "transactions-kept", ProblemKind(
        "degraded", SERVERS_DIVERGE_ALERT,
        "a former source has transactions that the relay never received, and that a guard will not roll back",
        "kingbus source rejoin HOST:PORT --as USER",
        effect=Effect.CHANGES_ROLE,
        advice_erases=True,
        is_stored=True,
        unpromotable_rank=3,
    )
    # fmt: on


_NO_FAILOVER_CANDIDATE_TEXT: Final = "no other server could replace a dead source"
_UNPROMOTABLE_SERVER_CODES: Final = sorted(
    (code for code in FailoverProblem if code.kind.unpromotable_rank), key=lambda code: code.kind.unpromotable_rank
)
"""The problem codes that explain why a database server cannot be promoted if the source fails."""


def check_proxy_files(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding for each group of proxies that lack the same, the worst first.

    Anybody can pose as a proxy. So the findings are few and only warn, their subject is fixed, and their advice has no
    text that a proxy has sent.
    """
    status = report["cluster_status"]
    groups: dict[object, list[ProxyData]] = {}
    for each in status.get("proxies", ()) if status else ():
        missing = each["missing_primary"], tuple(each["missing_candidates"]), *map(tuple, _list_gaps(each))
        if any(missing):
            groups.setdefault((each["channel"], missing), []).append(each)
    ordered = sorted(groups.values(), key=lambda e: (not e[0]["missing_primary"], not e[0]["missing_candidates"]))
    yield from map(_describe_proxies, ordered[:FINDINGS_MAX])


def _list_gaps(proxy: ProxyData) -> tuple[list[str], list[str]]:
    """Return the servers that have moved, and the missing nodes if these matter by now."""
    return proxy.get("moved_servers", []), [] if proxy.get("reaches_enough_nodes") else proxy["missing_nodes"]


def _describe_proxies(proxies: Sequence[ProxyData]) -> Finding:
    first = proxies[0]
    primary, candidates, (moved, nodes) = first["missing_primary"], first["missing_candidates"], _list_gaps(first)
    faults, steps = [], []
    if primary:
        faults.append(f"lacks the primary {primary}, so its applications reach no database")
    if candidates:
        faults.append(f"lacks {', '.join(candidates)}, which a failover may make the primary")
    if faults:
        steps.append(format_proxy_advice(", ".join(filter(None, (primary, *candidates)))))
    if moved:
        faults.append(f"may still dial the former address of {', '.join(moved)}")
        steps.append("at each such proxy, check that /etc/hosts or DNS gives the new address")
        steps.append("then give it the haproxy.cfg of this release, and reload HAProxy even if the file is the same")
    if nodes:
        faults.append(
            f"lacks or cannot reach the node{'s' if len(nodes) > 1 else ''} {', '.join(nodes)}, "
            "so it may miss the next failover"
        )
        steps.append(format_proxy_advice(f"the metrics-addr of {', '.join(nodes)}", kind="node"))
        steps.append("if it is there already, reload HAProxy, and let the proxy reach that address")
    names = ", ".join(
        f"{e['address']} ({e['name']})" if e["name"] else e["address"] for e in proxies[:LISTED_NAMES_MAX]
    )
    if len(proxies) > LISTED_NAMES_MAX:
        names += f" and {len(proxies) - LISTED_NAMES_MAX} more"
    problem = f"{'each' if len(proxies) > 1 else 'the'} proxy at {names} {'; it '.join(faults)}"
    subject = Subject(SubjectKind.PROXIES, channel=first["channel"])
    return build_finding(FailoverProblem.PROXY_OUTDATED, subject, problem, action="; ".join(steps))


def _find_causes_of_unreadiness(
    _report: ClusterHealthReport, channel: str, source: SyncerStatusData, findings: Sequence[Finding]
) -> Iterator[CauseAndEffect]:
    """Yield links from an automatic failover that would not work to the fault that causes this."""
    name = source_subject(source, channel)
    unready, readiness = get_finding(findings, name, ProblemCode.FAILOVER_UNREADY), source.get("failover")
    if unready is None or not (readiness and readiness["guards"]):
        # If no guard (`kingbus source guard`) is running, the unavailable failover is a problem of its own, and not a
        # consequence of another fault.
        return
    yield unready, get_finding(findings, name, ProblemCode.SOURCE_STOPPED), ""
    kind = read_obstacle_kind(source)
    if kind is FailoverObstacleKind.NO_CANDIDATE:
        causes = [
            get_finding(findings, Subject(SubjectKind.SERVER, row["address"], channel), *_UNPROMOTABLE_SERVER_CODES)
            for row in source.get("instances", ())
            if row["may_promote"] and row["role"] != "source"
        ]
        if causes and all(causes):
            yield unready, causes[0], _NO_FAILOVER_CANDIDATE_TEXT
    else:
        alike = (
            each for each in findings if each is not unready and (each.subject, each.action) == (name, unready.action)
        )
        is_isolated = kind is FailoverObstacleKind.NO_CONTACT and source["status"] == "running"
        code = ProblemCode.SOURCE_UNREACHABLE if is_isolated else FailoverProblem.COOL_DOWN
        cause = get_finding(findings, name, code) or next(alike, None)
        yield (unready, cause, "a dead source would not be replaced by an automatic failover")


def _find_effects_of_server_faults(
    report: ClusterHealthReport, channel: str, source: SyncerStatusData, findings: Sequence[Finding]
) -> Iterator[CauseAndEffect]:
    """Yield (consequence, cause, text) links between findings of the same database server.
    For example, a replica's missing connection is a consequence of that server being down.
    """
    status, names = report["cluster_status"], build_replica_display_names(report)
    absent = status["away"] if status else ()
    away = {each["uuid"]: each for each in absent if each["channel"] == channel}
    for row in source.get("instances", ()):
        name = Subject(SubjectKind.SERVER, row["address"], channel)
        kept = get_finding(findings, name, FailoverProblem.TRANSACTIONS_KEPT)
        yield get_finding(findings, name, ProblemCode.NOT_REJOINED), kept, ""
        if row["identity"] in away:
            missed = get_finding(findings, names.subject_of(away[row["identity"]]), ProblemCode.REPLICA_AWAY)
            causes = FailoverProblem.INSTANCE_DOWN, FailoverProblem.INSTANCE_REPLACED, FailoverProblem.INSTANCE_STOPPED
            yield missed, get_finding(findings, name, *causes), ""


add_problems(
    FailoverProblem,
    after={
        FailoverProblem.PROMOTION_COMMITS: ProblemCode.PROMOTION_OPEN,
        FailoverProblem.HOOK_FAILED: ProblemCode.FAILOVER_UNREADY,
        FailoverProblem.INSTANCE_SUSPECT: ProblemCode.INSTANCE_STARTS_WRITABLE,
        FailoverProblem.TRANSACTIONS_KEPT: ProblemCode.SOURCE_SUSPECT,
    },
)
add_checks(check_proxy_files, after=check_source_clocks)
FEATURE_LINKS.extend((_find_causes_of_unreadiness, _find_effects_of_server_faults))
