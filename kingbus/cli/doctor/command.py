"""`kingbus doctor`: finds problems of the cluster, with their causes and solutions."""

from pathlib import Path
from typing import Annotated, Final

import typer

from kingbus.admin.api.client import AdminApiError, CertificateError, NodeWaitingError
from kingbus.admin.health.checks.addresses import list_uncompared_candidates
from kingbus.admin.health.checks.failed_requests import build_unreachable_node_finding
from kingbus.admin.health.checks.finding import (
    EXIT_CODE_BY_LEVEL,
    OK,
    WARNING,
    Finding,
    sort_by_severity,
    worst_finding_level,
)
from kingbus.admin.health.checks.source_logins import (
    drop_retested_refusals,
    find_refused_queries_as_logins,
    user_subject,
)
from kingbus.admin.health.checks.sources import (
    find_brief_provider_retention,
    list_sources_with_unknown_retention,
    list_sources_with_unmeasured_retention,
)
from kingbus.admin.health.next_step import Plan, choose_next_step
from kingbus.admin.health.report import ClusterHealthReport, list_connected_replicas
from kingbus.admin.health.status_rows import build_replica_display_names, receiver_status_by_channel
from kingbus.admin.health.verdict import DOWN, ClusterHealthVerdict, derive_cluster_verdict
from kingbus.base.security.secrets import Secret
from kingbus.cli import features
from kingbus.cli.command_line import ServerExamination
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.operator_login import TargetPasswordFileOption, build_operator_account, iter_recorded_servers
from kingbus.cli.common.option_values import password, reject_password_in_user_name
from kingbus.cli.common.options import (
    DEFAULT_ADMIN_URL,
    AdminUrlOption,
    JsonOutputOption,
    PasswordFileOption,
    TokenFileOption,
)
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.output import print_prose, print_stderr, print_stdout, show_json
from kingbus.cli.status import (
    connection_options,
    fetch_cluster_health_report,
    gather_findings,
    judge_waiting_node,
    verdict_as_json,
)

_REPLICA_HINT: Final = "with --replica-user NAME, doctor also checks what they have applied"
_UNMEASURED_HINT: Final = "it is only configured so far. The relay warns if it sees the provider purge sooner"
_RETENTION_HINT: Final = (
    "the relay cannot read how long the provider keeps binary logs, which by default may be minutes. "
    "It should be a day or more. To ask as the server's administrator: kingbus doctor --as USER"
)


def doctor(
    user: Annotated[
        str | None,
        typer.Option(
            "--as",
            metavar="USER",
            help="Also log in to every recorded server as this user, and say whether the site is "
            "ready for the relay, semi-sync, automatic failover and undo.",
        ),
    ] = None,
    target_password_file: TargetPasswordFileOption = None,
    replica_user: Annotated[
        str,
        typer.Option(
            "--replica-user",
            help="Also log in to each attached replica as this user, who needs REPLICATION "
            "CLIENT, and check which transactions the replica has applied.",
        ),
    ] = "",
    password_file: PasswordFileOption = None,
    send_password: Annotated[
        bool,
        typer.Option(
            "--send-password",
            help="With --replica-user: send the password itself if a server asks for it, at "
            "whatever address a replica has registered.",
        ),
    ] = False,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Find problems in the whole cluster and print each with its cause and solution, the worst first.

    Each problem is DOWN, DEGRADED or a WARNING, as in `kingbus status`. The command exits with 0 if nothing is found, 2
    if something does not work now, and otherwise 1. The password of --replica-user is in --password-file or
    KINGBUS_REPLICA_PASSWORD.

    With --as, the command also prints the lines of my.cnf and the grants that each database server lacks, and exits
    with 1 if a server is not ready for relaying, semi-sync, automatic failover or undo. What a managed source cannot
    offer does not count. It changes no server.
    """
    secret = _read_replica_password(replica_user, password_file)
    if user is None and target_password_file is not None:
        raise UsageError("--target-password-file is for --as")
    servers = None if user is None else _begin_examination(user, target_password_file, admin, token_file)
    not_asked: list[dict[str, str]] = []
    is_alone, report, scope = False, None, ""
    try:
        report = fetch_cluster_health_report(admin, token_file)
        if servers is not None and servers.report_crashes(report):
            report = fetch_cluster_health_report(admin, token_file)
    except NodeWaitingError as waiting:
        verdict, findings = judge_waiting_node(waiting)
    except AdminApiError as error:
        if error.status or isinstance(error, CertificateError):
            # Do not report the cluster as down: the node answered, so a token, --ca or a clock is likely wrong.
            raise
        findings = [build_unreachable_node_finding(admin, str(error))]
        verdict = ClusterHealthVerdict(status=DOWN, reason=error.explain())
    else:
        of_logins, not_asked = _find_queries_as_login_problems(report, admin, token_file)
        more_findings = [*of_logins, *find_brief_provider_retention(report)]
        findings = sort_by_severity(gather_findings(report, admin, token_file, more_findings))
        unmeasured = list_sources_with_unmeasured_retention(report)
        not_asked += [{"subject": f"binlog retention of {each}", "reason": _UNMEASURED_HINT} for each in unmeasured]
        if servers is None:
            unknown = list_sources_with_unknown_retention(report)
            not_asked += [{"subject": f"binlog retention of {each}", "reason": _RETENTION_HINT} for each in unknown]
            scope = ", but the source's binlog retention is unknown" if unknown else ""
        not_asked += [{"subject": subject, "reason": reason} for subject, reason in list_uncompared_candidates(report)]
        is_alone = len(report["cluster"]) == 1
        if secret is not None:
            of_replicas, silent = _find_replica_status_problems(report, replica_user, secret, is_trusted=send_password)
            findings = sort_by_severity([*findings, *of_replicas])
            not_asked += silent
        elif list_connected_replicas(report):
            not_asked.append({"subject": "replicas", "reason": _REPLICA_HINT})
        verdict = derive_cluster_verdict(report["cluster"], findings)
    plan = choose_next_step(report, findings, **connection_options(admin, token_file))
    status = worst_finding_level(findings)
    if servers is not None:
        servers.assess(report, outage=verdict.reason if verdict.status == DOWN else "")
        if status == OK and servers.has_blocking_problems:
            status = WARNING
    notes = _list_notes(report)
    if as_json:
        listed = [_finding_to_json(finding) for finding in findings]
        own = {"status": status, "findings": listed, "not_asked": not_asked} | ({"notes": notes} if notes else {})
        show_json(own | (servers.as_json() if servers else {}) | verdict_as_json(verdict, findings, plan))
    else:
        if findings or status == OK:
            if servers is not None and servers.has_advice:
                scope = " in the cluster, but see the advice for the database servers below"
            _print_plan(plan, is_alone=is_alone, scope=scope)
        else:
            print_stdout(
                "WARNING the cluster has no problem now, but the database servers are not ready "
                "for every feature listed below"
            )
        if servers is not None:
            servers.show()
        for note in notes:
            print_stderr(f"kingbus: note: {note}")
        for skipped in not_asked:
            print_stderr(f"kingbus: not checked: {skipped['subject']}: {skipped['reason']}")
    if code := EXIT_CODE_BY_LEVEL[status]:
        raise typer.Exit(code)


def _begin_examination(user: str, password_file: Path | None, admin: str, token_file: Path | None) -> ServerExamination:
    if (examine := features.registered().examine_servers) is None:
        raise UsageError("--as needs the failover feature, which this program lacks")
    servers = iter_recorded_servers(admin, token_file, None)
    return examine(admin, token_file, build_operator_account("--as", user, password_file, servers=servers))


def _list_notes(report: ClusterHealthReport | None) -> list[str]:
    """List what does no harm today, and so leaves the exit code alone."""
    sources = receiver_status_by_channel(report).values() if report else ()
    return [warning for each in sources if (warning := each.get("file_names_warning"))]


def _read_replica_password(user: str, file: Path | None) -> Secret | None:
    """Read the password of --replica-user; return None if that option is not given."""
    if not user:
        if file is not None:
            raise UsageError("--password-file is for --replica-user")
        return None
    found = password(file, "KINGBUS_REPLICA_PASSWORD")
    if found is None:
        raise UsageError("--replica-user needs its password: --password-file or KINGBUS_REPLICA_PASSWORD")
    reject_password_in_user_name("--replica-user", user, found)
    return Secret(found)


def _find_queries_as_login_problems(
    report: ClusterHealthReport, admin: str, token_file: Path | None
) -> tuple[list[Finding], list[dict[str, str]]]:
    """Check the MySQL accounts under which the relay forwards users' SQL queries to the source (`--queries-as`). Return
    a problem for each account whose login the source refuses, and a list of the accounts that could not be checked.
    """
    try:
        with create_admin_client(admin, token_file) as api:
            logins = api.get_users_source_logins()
    except AdminApiError as error:
        return [], [{"subject": "accounts of --queries-as", "reason": str(error)}]
    drop_retested_refusals(report, logins)
    return list(find_refused_queries_as_logins(logins)), [
        {"subject": f"--queries-as of {user_subject(login)}", "reason": login["reason"]}
        for login in logins
        if login["result"] == "unchecked"
    ]


def _find_replica_status_problems(
    report: ClusterHealthReport, user: str, secret: Secret, *, is_trusted: bool
) -> tuple[list[Finding], list[dict[str, str]]]:
    """Log in to each attached replica and read its SHOW REPLICA STATUS. Return the replication problems found, and a
    list of the replicas that could not be queried.
    """
    from kingbus.admin.health.checks.appliers import check_replica_appliers, select_channels_from_relay
    from kingbus.cli.doctor.replica_servers import query_all_replica_statuses

    findings: list[Finding] = []
    not_asked = []
    names = build_replica_display_names(report)
    for replica, answer in query_all_replica_statuses(
        list_connected_replicas(report), user, secret, is_trusted=is_trusted
    ):
        name = names.subject_of(replica)
        if isinstance(answer, str):
            not_asked.append({"subject": str(name), "reason": answer})
        else:
            findings += check_replica_appliers(name, select_channels_from_relay(answer, report))
    return findings, not_asked


def _finding_to_json(finding: Finding) -> dict[str, str | None]:
    return {
        "severity": finding.doctor_level,
        "code": finding.code,
        "subject": str(finding.subject),
        "problem": finding.problem,
        "cause": finding.cause or None,
        "action": finding.advice,
    }


def _print_plan(plan: Plan, *, is_alone: bool, scope: str) -> None:
    if not plan.problems:
        print_stdout(f"OK nothing found{scope}" + ("; a single member has no redundancy" if is_alone else ""))
    for finding in plan.problems:
        print_prose(f"{finding.severity.upper()} {finding.subject}: {finding.problem}")
        if finding.cause:
            print_prose(f"  cause: {finding.cause}")
        if finding.action:
            print_prose(f"  to do: {finding.advice}")
        else:
            print_stdout("  not yet: take the first step above, then run this command again")
        for caution in plan.cautions if finding is plan.problems[0] else ():
            # The advice may name the same command, with connection options added.
            if caution.removesuffix("`") not in finding.advice:
                print_prose(f"  {caution}")
