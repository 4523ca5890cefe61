"""Implements `kingbus status`, which prints the overall health (OK, DEGRADED or DOWN), any problems, the database
servers, and the kingbus nodes.
"""

import io
import os
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stdout, suppress
from pathlib import Path
from typing import Annotated

import typer

from kingbus.admin.api.client import (
    AdminApiError,
    AdminClient,
    CertificateError,
    NodeWaitingError,
    UntrustedError,
    raise_if_waiting,
)
from kingbus.admin.health import first_screen
from kingbus.admin.health.checks.examination import find_problems
from kingbus.admin.health.checks.failed_requests import build_unreachable_node_finding, build_waiting_node_finding
from kingbus.admin.health.checks.finding import Finding
from kingbus.admin.health.first_screen import summarize_relay
from kingbus.admin.health.next_step import NO_ANSWER_TEXT, Plan, choose_next_step
from kingbus.admin.health.report import (
    ClusterHealthReport,
    SourceStatus,
    UnknownSourceStatus,
    list_connected_replicas,
    merge_newer_member_states,
)
from kingbus.admin.health.site import ChannelServersSummary, summarize_channels
from kingbus.admin.health.status_rows import (
    MEMBER_COLUMNS,
    REPLICA_COLUMNS,
    SOURCE_COLUMNS,
    build_member_table_rows,
    build_replica_table_rows,
    build_source_table_rows,
    format_failover_readiness_lines,
    format_log_retention_lines,
)
from kingbus.admin.health.verdict import DOWN, EXIT_CODE_BY_STATUS, OK, ClusterHealthVerdict, derive_cluster_verdict
from kingbus.base.api_types import AtRestData
from kingbus.base.errors import KingbusError
from kingbus.base.gtid_texts import shorten_gtid_sets
from kingbus.base.texts import quote_shell_word
from kingbus.cli import features
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.descriptions import format_source_status_fields
from kingbus.cli.common.options import (
    ADMIN_URL_ENV_VARIABLE,
    DEFAULT_ADMIN_URL,
    TOKEN_FILE_ENV_VARIABLE,
    AdminUrlOption,
    GuessedUrl,
    JsonOutputOption,
    StoredLoginUrl,
    TokenFileOption,
)
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.output import print_prose, print_stderr, print_stdout, show_fields, show_json, show_table

WATCH_INTERVAL_SECONDS = 2.0
CLEAR_SCREEN_SEQUENCE = "\x1b[H\x1b[2J"

_HTTP_FORBIDDEN = 403
_IGNORED_HTTP_ERROR_STATUSES = {_HTTP_FORBIDDEN, 404}
"""The HTTP statuses that `kingbus status` does not report as a problem when it fetches optional details: 403 if the
account lacks the privilege, and 404 if a channel was just removed.
"""
_CERTIFICATE_COLUMNS = {"use": "USE", "expires": "EXPIRES", "file": "FILE", "problem": "PROBLEM"}


def status(
    check: Annotated[bool, typer.Option("--check", help="Exit with 0 for OK, 1 for DEGRADED and 2 for DOWN.")] = False,
    watch: Annotated[bool, typer.Option("--watch", help="Repeat every 2 seconds, until Ctrl-C.")] = False,
    verbose: Annotated[bool, typer.Option("--verbose", help="Show all tables, and details of this node.")] = False,
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Show the state of the cluster, its members, its source and all replicas."""
    # Scripts may rely on the labels of the tables, so a pipe always gets them.
    brief = sys.stdout.isatty() and not verbose
    if watch:
        if check or as_json:
            raise UsageError("--watch cannot be combined with --check or --json")
        watched(lambda: _print_status_or_error(admin, token_file, verbose=verbose, brief=brief))
        return
    try:
        report = fetch_cluster_health_report(admin, token_file)
    except NodeWaitingError as waiting:
        if as_json:
            verdict, findings = judge_waiting_node(waiting)
            known = _fetch_waiting_node_report(waiting, admin, token_file)
            show_json(known | verdict_as_json(verdict, findings, choose_next_step(None, findings)))
        else:
            _print_waiting_node(waiting)
        raise typer.Exit(EXIT_CODE_BY_STATUS[DOWN] if check else 0) from None
    except KingbusError as error:
        if not check:
            if as_json and not isinstance(error, UsageError):
                _print_node_down_verdict(admin, error, as_json=True)
            elif _is_unanswered(admin, error):
                raise KingbusError(f"{error.explain()}. {NO_ANSWER_TEXT}") from error
            raise
        # With --check, exit with 2 (DOWN) if the status cannot be fetched. The usual exit code for errors is 1, which
        # monitoring would read as DEGRADED.
        _print_node_down_verdict(admin, error, as_json=as_json)
        raise typer.Exit(EXIT_CODE_BY_STATUS[DOWN]) from None
    findings = gather_findings(report, admin, token_file)
    verdict = derive_cluster_verdict(report["cluster"], findings)
    options = connection_options(admin, token_file)
    if as_json:
        plan = choose_next_step(report, findings, **options)
        sites = summarize_channels(report, findings, time.time())
        show_json({**report, **verdict_as_json(verdict, findings, plan), "sites": sites})
    else:
        _print_status_report(report, findings, options, verbose=verbose, brief=brief)
    if check and verdict.exit_code:
        raise typer.Exit(verdict.exit_code)


def judge_waiting_node(waiting: NodeWaitingError) -> tuple[ClusterHealthVerdict, list[Finding]]:
    """Return the verdict and the finding. Its commands get no --admin, because they are for another member."""
    found = build_waiting_node_finding(waiting.name, waiting.reason, waiting.hint)
    return ClusterHealthVerdict(status=DOWN, reason=found.text), [found]


def _print_waiting_node(waiting: NodeWaitingError) -> None:
    verdict, _ = judge_waiting_node(waiting)
    print_stdout(str(verdict), f"  to do: {waiting.hint}", f"  {NO_ANSWER_TEXT}")


def _fetch_waiting_node_report(waiting: NodeWaitingError, admin: str, token_file: Path | None) -> dict[str, object]:
    """Return the keys that scripts find at any node without a leader, as far as the waiting node can fill them."""
    report: dict[str, object] = dict.fromkeys(("node", "server", "archive", "cluster_status"))
    report |= {"cluster": [], "channels": [], "sites": [], "failed": {}, "named_sources": {}, "admin_ports": {}}
    report["clock_differences"] = {}
    report["source"] = {"status": None, "error": str(waiting)}
    with suppress(KingbusError), create_admin_client(admin, token_file) as api:
        report["node"] = api.get_status()
        report["server"] = api.get_binlog_server_status()
        report["cluster"] = api.get_cluster()
    return report


def _print_node_down_verdict(admin: str, error: KingbusError, *, as_json: bool) -> None:
    verdict = ClusterHealthVerdict(status=DOWN, reason=error.explain())
    if as_json:
        findings = [build_unreachable_node_finding(admin, verdict.reason)]
        show_json(verdict_as_json(verdict, findings, choose_next_step(None, findings)))
    else:
        print_stdout(str(verdict))
        if _is_unanswered(admin, error):
            print_stderr(NO_ANSWER_TEXT)


def _is_unanswered(admin: str, error: KingbusError) -> bool:
    is_silent = isinstance(error, AdminApiError) and not error.status and not isinstance(admin, GuessedUrl)
    return is_silent and not isinstance(error, CertificateError)


def verdict_as_json(verdict: ClusterHealthVerdict, findings: Sequence[Finding], plan: Plan) -> dict[str, object]:
    """Return the fields that the JSON output of `kingbus status` and `kingbus doctor` share."""
    return {
        "verdict": {"status": verdict.status, "reason": verdict.reason},
        "problems": [each.to_json_problem() for each in findings],
        "next_step": plan.next_step_as_json(),
    }


def watched(show: Callable[[], None], pause: Callable[[float], None] = time.sleep) -> None:
    """Call `show` repeatedly, each time on a cleared screen, until Ctrl-C."""
    with suppress(KeyboardInterrupt):
        while True:
            page = io.StringIO()
            with redirect_stdout(page):
                show()
            sys.stdout.write((CLEAR_SCREEN_SEQUENCE if sys.stdout.isatty() else "") + page.getvalue())
            sys.stdout.flush()
            pause(WATCH_INTERVAL_SECONDS)


def _print_status_or_error(admin: str, token_file: Path | None, *, verbose: bool, brief: bool = False) -> None:
    """Print one refresh of `kingbus status --watch`. If the node does not answer, print DOWN with the error instead of
    exiting, so that the user sees when the node is back.

    Raises AdminApiError if the credentials or the CA are wrong, because waiting cannot help.
    """
    try:
        report = fetch_cluster_health_report(admin, token_file)
    except NodeWaitingError as waiting:
        _print_waiting_node(waiting)
    except AdminApiError as error:
        if error.status in {401, 403} or isinstance(error, UntrustedError):
            raise
        print_stdout(f"{DOWN} {error}")
        if _is_unanswered(admin, error):
            print_stdout(NO_ANSWER_TEXT)
    else:
        findings = gather_findings(report, admin, token_file)
        _print_status_report(report, findings, connection_options(admin, token_file), verbose=verbose, brief=brief)


def fetch_cluster_health_report(admin: str, token_file: Path | None) -> ClusterHealthReport:
    """Fetch the state of the cluster, its sources, its replicas and its archive from one node's admin API, for
    `kingbus status` and `kingbus doctor`.
    """
    from kingbus.admin.status.admin_ports import probe_down_members

    with create_admin_client(admin, token_file) as api:
        raise_if_waiting(node := api.get_status())
        report: ClusterHealthReport = {
            "node": node,
            "cluster": api.get_cluster(),
            "server": api.get_binlog_server_status(),
            "archive": features.registered().fetch_archive_status(api),
            "source": _fetch_default_source_status(api),
            "channels": [],
            "cluster_status": None,
            "failed": {},
            "named_sources": {},
        }
        with _record_request_failure(report, "/channels"):
            report["channels"] = api.get_channels()
        with _record_request_failure(report, "/cluster/status"):
            report["cluster_status"] = api.get_cluster_status()
        report["cluster"] = merge_newer_member_states(report["cluster_status"], report["cluster"])
        named = [each["name"] for each in report["channels"] if each["name"]]
        # If the default replication channel's source status is unknown, as when the cluster has no leader, do not ask
        # for the other channels, whose requests would fail in the same way.
        for name in named if report["source"]["status"] else ():
            try:
                report["named_sources"][name] = api.get_binlog_syncer_status(channel=name)
            except AdminApiError as error:
                if error.status not in _IGNORED_HTTP_ERROR_STATUSES:
                    report["named_sources"][name] = {"status": None, "error": str(error)}
    probes = probe_down_members(report["cluster"], api.clock_difference)
    report["admin_ports"], report["clock_differences"] = probes
    return report


def _fetch_default_source_status(api: AdminClient) -> SourceStatus:
    """Fetch the state of replication from the default channel's source. If the request fails, for example because the
    cluster has no leader, return an unknown status with the error, so that the rest of `kingbus status` can still be
    shown.
    """
    try:
        return api.get_binlog_syncer_status()
    except AdminApiError as error:
        unknown: UnknownSourceStatus = {"status": None, "error": str(error)}
        if error.status == _HTTP_FORBIDDEN:
            unknown["forbidden"] = True
        return unknown


@contextmanager
def _record_request_failure(report: ClusterHealthReport, path: str) -> Iterator[None]:
    """Catch an AdminApiError in the `with` block, and store its text in `report["failed"]` under the request's `path`,
    so that `kingbus status` can continue. Errors that indicate no fault, such as a missing privilege, are ignored.
    """
    try:
        yield
    except AdminApiError as error:
        if error.status not in _IGNORED_HTTP_ERROR_STATUSES:
            report["failed"][path] = str(error)


def gather_findings(
    report: ClusterHealthReport, admin: str, token_file: Path | None, more: Sequence[Finding] = ()
) -> list[Finding]:
    """Run the health checks on the cluster's status report, and return the problems found plus those in `more`. This
    command's --admin and --token-file are added to the fix commands that the problems suggest.
    """
    options = connection_options(admin, token_file)
    return [each.copy_with_connection_options(**options) for each in (*find_problems(report, time.time()), *more)]


def connection_options(admin: str, token_file: Path | None) -> dict[str, str]:
    """Return the options that a suggested command needs in order to reach the same node."""
    options = {}
    if not isinstance(admin, StoredLoginUrl) and admin != os.environ.get(ADMIN_URL_ENV_VARIABLE, DEFAULT_ADMIN_URL):
        options["admin"] = quote_shell_word(admin)
    if token_file is not None and str(token_file) != os.environ.get(TOKEN_FILE_ENV_VARIABLE):
        options["token_file"] = quote_shell_word(token_file)
    return options


def _print_status_report(
    report: ClusterHealthReport,
    findings: Sequence[Finding],
    options: Mapping[str, str] | None = None,
    *,
    verbose: bool,
    brief: bool = False,
) -> None:
    sites = first_screen.sort_channels_worst_first(summarize_channels(report, findings, time.time()))
    plan = choose_next_step(report, findings, **(options or {}))
    _print_health_and_server_summary(report, findings, plan, sites)
    if brief and derive_cluster_verdict(report["cluster"], findings).status == OK:
        _print_relay_summary(report, sites)
    else:
        _print_relay_tables(report, sites)
    if verbose:
        _print_verbose_sections(report)


def _print_relay_summary(report: ClusterHealthReport, sites: Sequence[ChannelServersSummary]) -> None:
    print_prose("", *summarize_relay(report, time.time()))
    print_prose(*format_failover_readiness_lines(report, answered={site["channel"] for site in sites}))
    replicas = build_replica_table_rows(report)
    # With a table of instances above, list only the replicas that need a look.
    if listed := [row for row in replicas if not sites or row["state"] != "attached"]:
        print_stdout("", "REPLICAS")
        show_table(listed, {key: name for key, name in REPLICA_COLUMNS.items() if key != "uuid"})
        print_stdout("Sent does not mean applied.")
    for show in features.registered().status_tables:
        show(report, True)
    print_stdout("Add --verbose for all tables.")


def _print_relay_tables(report: ClusterHealthReport, sites: Sequence[ChannelServersSummary]) -> None:
    print_stdout("", "MEMBERS")
    show_table(build_member_table_rows(report), MEMBER_COLUMNS)
    print_stdout("", "SOURCE")
    if sources := build_source_table_rows(report):
        show_table(sources, SOURCE_COLUMNS)
        print_prose(*format_failover_readiness_lines(report, answered={site["channel"] for site in sites}))
    else:
        print_stdout(report["source"]["error"] or "none: kingbus source set")
    print_stdout(*format_log_retention_lines(report, time.time()))
    print_stdout("", "REPLICAS")
    if replicas := build_replica_table_rows(report):
        show_table(replicas, REPLICA_COLUMNS)
    else:
        print_stdout("none")
    if list_connected_replicas(report):
        print_stdout(
            "Sent does not mean applied: to check which transactions the replicas have applied, "
            "run `kingbus doctor` with --replica-user."
        )
    for show in features.registered().status_tables:
        show(report, False)


def _print_health_and_server_summary(
    report: ClusterHealthReport, findings: Sequence[Finding], plan: Plan, sites: Sequence[ChannelServersSummary]
) -> None:
    """Print the top part of `kingbus status`: the overall health and the problems, followed by a summary and a table of
    each replication channel's database servers.
    """
    verdict = derive_cluster_verdict(report["cluster"], findings)
    above, later = first_screen.split_problems_for_screen(verdict, plan, sites)
    _print_problems(
        first_screen.format_verdict_and_problems(
            verdict, above, len(later), is_site=bool(sites), cautions=plan.cautions
        )
    )
    for member in report["cluster_status"]["members"] if report["cluster_status"] else ():
        if left_out := member["replicas_left_out"]:
            print_stdout(f"! {member['name']}: {left_out} more replicas")
    for site in sites:
        print_prose("", *first_screen.format_channel_summary(report, site, above if later else findings))
    if sites:
        print_stdout("", "INSTANCES")
        rows = first_screen.database_server_table_rows(sites, time.time())
        show_table(rows, first_screen.database_server_table_columns(sites))
        print_prose(*first_screen.format_unfit_server_reasons(sites, findings))
    if later:
        _print_problems(["", first_screen.MORE_PROBLEMS_HEADING, *first_screen.format_problems_with_remedies(later)])


def _print_problems(lines: Sequence[str]) -> None:
    """Print problems and remedies. Only a remedy keeps a command with a long GTID set, which errors repeat."""
    is_remedy = (line.startswith(first_screen.REMEDY_INDENT) for line in lines)
    print_stdout(*(shorten_gtid_sets(line, keeps_commands=keeps) for line, keeps in zip(lines, is_remedy, strict=True)))


def _print_verbose_sections(report: ClusterHealthReport) -> None:
    """Print the additional sections of `kingbus status --verbose`: the contacted node's details, member addresses,
    replication state, channels and certificates.
    """
    from kingbus.cli.channel import show_channels
    from kingbus.cli.member import show_members

    left_out = {"recoveries", "certificates", "warnings", "problems"}
    node = {key: value for key, value in report["node"].items() if key not in left_out}
    print_stdout("", "NODE")
    show_fields(node | {"at_rest": _describe_log_storage(report["node"].get("at_rest"))})
    print_stdout("", "ADDRESSES")
    show_members(report["cluster"], as_json=False)
    print_stdout("", "RECEIVER")
    error = shorten_gtid_sets(report["source"]["error"] or "", keeps_commands=False)
    show_fields(format_source_status_fields({**report["source"], "error": error}))
    if len(report["channels"]) > 1:
        print_stdout("", "CHANNELS")
        show_channels(report["channels"], as_json=False)
    if certificates := report["node"].get("certificates"):
        print_stdout("", "CERTIFICATES")
        show_table(certificates, _CERTIFICATE_COLUMNS)


def _describe_log_storage(at_rest: AtRestData | None) -> str | None:
    """Describe in one line how the node's Raft log is compressed and encrypted on disk, how much space that saves, and
    how many of the log's segment files are affected.
    """
    if at_rest is None:
        return None
    words = []
    if at_rest["compress"] != "none":
        words.append(f"{at_rest['compress']} level {at_rest['level']}")
    if at_rest["encrypt"] != "none":
        words.append(f"sealed with {at_rest['encrypt']} {at_rest['key_id']}")
    if at_rest["ratio"] is not None:
        stored, data = at_rest["stored_bytes"], at_rest["data_bytes"]
        words.append(f"{stored} bytes stored for {data} (x {at_rest['ratio']})")
    segments = f"of {at_rest['segments']} segments {at_rest['transformed_segments']} transformed, "
    return ", ".join(words or ["unchanged"]) + f"; {segments}{at_rest['sealed_segments']} sealed"
