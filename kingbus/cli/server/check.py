"""Implements `kingbus server check`, which connects to every cluster member like a replica, in parallel, and reports
whether each member serves the newest transaction.
"""

from concurrent.futures import wait
from pathlib import Path
from typing import Final, TypedDict
from urllib.parse import urlsplit

from kingbus.admin.api.client import AdminClient
from kingbus.base.api_types import MemberStatusData
from kingbus.base.background import run_in_daemon_thread
from kingbus.base.inputs.addresses import Address
from kingbus.base.pb.command_pb2 import TlsOptions
from kingbus.base.security.secrets import Secret
from kingbus.cli.common.errors import UsageError
from kingbus.cli.common.option_values import reject_password_in_user_name
from kingbus.cli.common.output import format_channel_suffix, print_prose, show_table
from kingbus.cli.server.probe import ListenerProbe, ProbeLogin
from kingbus.mysql.servers.wire.driver import create_bare_tls_context

_LISTENER_RESULT_COLUMNS: Final = {
    "member": "MEMBER",
    "listener": "LISTENER",
    "result": "RESULT",
    "tls": "TLS",
    "transaction": "TRANSACTION READ",
    "behind_bytes": "BYTES BEHIND",
    "behind_seconds": "SECONDS",
}


class ListenerCheckResult(TypedDict):
    member: str
    listener: str | None
    result: str
    failed_step: str | None
    error: str | None
    tls: str | None
    transaction: str | None
    behind_bytes: int | None
    behind_seconds: int | None


class ListenerCheckReport(TypedDict):
    ok: bool
    channel: str
    members: list[ListenerCheckResult]
    errors: list[str]
    notes: list[str]


def build_probe_login(user: str, password: str, *, ca: Path | None, cert: Path | None, key: Path | None) -> ProbeLogin:
    """Build the credentials and TLS context with which `kingbus server check` logs in to each node like a replica.
    Raises UsageError for invalid options.
    """
    reject_password_in_user_name("--user", user, password)
    if key is not None and cert is None:
        raise UsageError("--ssl-key needs --ssl-cert")
    mode = "verify-identity" if ca else "required" if cert else "preferred"
    tls = TlsOptions(mode=mode, ca=str(ca or ""))
    context = create_bare_tls_context(tls)
    try:
        if ca is not None:
            context.load_verify_locations(ca)
    except OSError as error:
        raise UsageError(f"--ssl-ca {ca} cannot be used: {error.strerror}") from error
    try:
        if cert is not None:
            context.load_cert_chain(cert, key, password="")
    except OSError as error:
        raise UsageError(f"--ssl-cert {cert} or its key cannot be used: {error.strerror}") from error
    return ProbeLogin(user=user, password=Secret(password), tls=tls, ssl_context=context)


def probe_replica_ports_of_all_members(
    api: AdminClient, login: ProbeLogin, *, channel: str, seconds: float
) -> ListenerCheckReport:
    """Connect to every member's port for replicas in parallel, read the channel's newest transaction there, and return
    the report of `kingbus server check`. Raises AdminApiError.
    """
    members = api.get_cluster_status()["members"]
    others = [each["name"] for each in api.get_channels() if each["name"] not in {"", channel}]
    newest = api.get_binlog_server_newest(channel=channel)
    probes: dict[str, ListenerProbe] = {}
    nodes = api.get_binlog_server_nodes(channel=channel)["nodes"]
    if channel and not nodes and _is_user_bound_to_channel(api, login.user, channel):
        nodes = api.get_binlog_server_nodes()["nodes"]
    for node in nodes:
        address = Address(host=node["host"], port=node["port"])
        # Replace a wildcard address, which only a single-node cluster reports, by the host of the admin URL.
        if address.is_wildcard:
            address = Address(host=urlsplit(api.url).hostname or "", port=address.port)
        probes[node["name"]] = ListenerProbe(address, login, newest, seconds)
    # A probe that is still running after that time is abandoned.
    wait([run_in_daemon_thread(probe.run) for probe in probes.values()], seconds)

    rows = [_build_listener_result(member, probes.get(member["name"])) for member in members]
    errors = [f"{row['member']}: {row['failed_step']}: {row['error']}" for row in rows if row["result"] == "failed"]
    if not any(row["listener"] for row in rows):
        errors.append(f"no node listens for replicas{format_channel_suffix(channel)}; see kingbus server start")
    if not newest["is_current"]:
        errors.append(
            "no leader confirms which transaction is the cluster's newest, so the listeners may "
            "be out of date; see kingbus status"
        )
    notes = [
        f"{name}: the user's statements could not be checked: {reason}"
        for name, probe in probes.items()
        if (reason := probe.unchecked)
    ]
    if newest["is_current"]:
        receiver = api.get_binlog_syncer_status(channel=channel)["status"]
        if receiver != "running":
            notes.append(f"the source may have newer transactions (receiver: {receiver})")
    if newest["file"] and newest["end"] is None:
        notes.append("the relay holds no transaction, so the check reads only the start of its last binlog file")
    if others and not channel:
        notes.append(f"check the other channels with --channel: {', '.join(others)}")
    return ListenerCheckReport(ok=not errors, channel=channel, members=rows, errors=errors, notes=notes)


def _is_user_bound_to_channel(api: AdminClient, user: str, channel: str) -> bool:
    """Return whether `kingbus channel bind` has limited the user to this replication channel. Such a user gets that
    channel's binlog even on the default channel's port.
    """
    users = api.get_users(channel=channel)
    return any((each["name"], each["channel"]) == (user, channel) for each in users)


def _build_listener_result(member: MemberStatusData, probe: ListenerProbe | None) -> ListenerCheckResult:
    error, step = (probe.error, probe.step) if probe else (None, None)
    if error is None and not member["isUp"]:
        error, step = member["problem"] or "it is down", "member"
    return ListenerCheckResult(
        member=member["name"],
        listener=str(probe.address) if probe else None,
        result="failed" if error is not None else "ok" if probe else "no listener",
        failed_step=None if error is None else step,
        error=error,
        tls=probe.tls if probe else None,
        transaction=probe.transaction if probe else None,
        behind_bytes=member.get("behind_bytes"),
        behind_seconds=member.get("behind_seconds"),
    )


def show_report(report: ListenerCheckReport) -> None:
    show_table(report["members"], _LISTENER_RESULT_COLUMNS)
    print_prose(*report["errors"], *report["notes"])
