"""Defines the `kingbus server` subcommands. `start`, `stop` and `status` manage the port on which one node serves
replicas, and `check` tests that port on all nodes.
"""

from pathlib import Path
from typing import Annotated

import typer

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.base.api_types import StartServer
from kingbus.base.texts import quote_sql_string
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.descriptions import format_listener_status_fields
from kingbus.cli.common.option_values import parse_duration_option, require_password
from kingbus.cli.common.options import (
    DEFAULT_ADMIN_URL,
    AdminUrlOption,
    ChannelOption,
    JsonOutputOption,
    PasswordFileOption,
    TokenFileOption,
)
from kingbus.cli.common.outcomes import ExitCode, UsageError
from kingbus.cli.common.output import (
    format_channel_suffix,
    print_stderr,
    print_stdout,
    show_fields,
    show_json,
    show_table,
)

CHECK_TIMEOUT_SECONDS_MAX = 3600

_REPLICA_COLUMNS = {
    "uuid": "REPLICA",
    "server_id": "ID",
    "host": "HOST",
    "state": "STATE",
    "tls": "TLS",
    "last_gtid": "LAST GTID",
    "lag_transactions": "UNSENT",
    "lag_seconds": "UNSENT SECONDS",
    "bytes_until_cut_off": "BYTES TO CUT-OFF",
}


def start(
    addr: Annotated[str, typer.Option("--addr", help="HOST:PORT to listen on.")],
    user: Annotated[str | None, typer.Option("--user", help="A user for replicas to create at this node only.")] = None,
    password_file: PasswordFileOption = None,
    admin_user: Annotated[
        bool | None,
        typer.Option(
            "--admin-user/--no-admin-user",
            help="Also let the user run administrative SQL statements (default: unchanged; no for a new user).",
        ),
    ] = None,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Start listening for replicas on one node.

    The cluster's users can log in there, and those that the listener had before. The password for --user is in
    --password-file or KINGBUS_SERVER_PASSWORD.
    """
    if user == "":  # An empty name may come from an unset variable in a script.
        raise UsageError("--user needs the name of a user")
    if user is None and (password_file is not None or admin_user is not None):
        raise UsageError("--password-file, --admin-user and --no-admin-user need --user")
    found = require_password(password_file, "KINGBUS_SERVER_PASSWORD") if user else ""
    with create_admin_client(admin, token_file, asks_others=False) as api:
        if user is None:
            _start_listener(api, {"addr": addr}, channel)
            return
        body: StartServer = {"addr": addr, "user": user, "password": found}
        before = api.get_binlog_server_status(channel=channel)["user"]
        if admin_user or (admin_user is None and before == user and _is_listener_admin(api, user)):
            body["admin"] = True
        _start_listener(api, body, channel)
        if _is_cluster_user(api, user):
            print_stderr(
                f"kingbus: warning: at this listener {user!r} replaces the cluster's user of that name: the cluster "
                "user's password, rights, REQUIRE and channel no longer apply here"
            )
    if before not in {"", user}:
        print_stderr(
            f"kingbus: {before!r} may still log in. When no replica uses it any longer, remove it in "
            f"SQL: DROP USER {quote_sql_string(before)}"
        )
    from kingbus.relay.accounts.users import long_password_warning

    if warning := long_password_warning(user, found):
        print_stderr(f"kingbus: warning: {warning}")


def _start_listener(api: AdminClient, body: StartServer, channel: str) -> None:
    api.put_binlog_server_start(body, channel=channel)
    suffix = format_channel_suffix(channel)
    print_stdout(f"the node at {api.url} listens on {body['addr']} for replicas{suffix}")


def _is_cluster_user(api: AdminClient, user: str) -> bool:
    """Return whether the cluster has a cluster-wide user with this name and the host `%`. Return False if the API
    refuses the request.
    """
    try:
        users = api.get_users()
    except AdminApiError:
        return False
    return any((each["name"], each["host"], each["listener_of"]) == (user, "%", []) for each in users)


def _is_listener_admin(api: AdminClient, user: str) -> bool:
    """Return whether `user` is the login configured for this node's replica port (`kingbus server start --user`) and
    has the admin role. Return False if the admin API refuses the request.
    """
    try:
        node, users = api.get_status()["name"], api.get_users()
    except AdminApiError:
        return False
    return any(each["name"] == user and each["role"] == "admin" and node in each["listener_of"] for each in users)


def stop(
    channel: ChannelOption = "", admin: AdminUrlOption = DEFAULT_ADMIN_URL, token_file: TokenFileOption = None
) -> None:
    """Stop listening for replicas on one node, and end the binlog streams to them."""
    with create_admin_client(admin, token_file, asks_others=False) as api:
        api.put_binlog_server_stop(channel=channel)
    print_stdout(f"the node at {api.url} no longer listens for replicas{format_channel_suffix(channel)}")


def status(
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: JsonOutputOption = False,
) -> None:
    """Show the address on which one node serves replicas, and the replicas connected there."""
    with create_admin_client(admin, token_file, asks_others=False) as api:
        reply = api.get_binlog_server_status(channel=channel)
    if as_json:
        show_json(reply)
        return
    show_fields(format_listener_status_fields(reply))
    if replicas := reply["slaves"]:
        print_stdout("")
        show_table(replicas, _REPLICA_COLUMNS)


def check(
    user: Annotated[str, typer.Option("--user", help="The user that replicas log in as.")],
    password_file: PasswordFileOption = None,
    timeout: Annotated[str, typer.Option("--timeout", help="Time limit for checking each member's listener.")] = "10s",
    ca: Annotated[
        Path | None, typer.Option("--ssl-ca", "--tls-ca", help="Require TLS, and verify the nodes with this authority.")
    ] = None,
    cert: Annotated[
        Path | None, typer.Option("--ssl-cert", "--tls-cert", help="The user's client certificate.")
    ] = None,
    key: Annotated[Path | None, typer.Option("--ssl-key", "--tls-key", help="The private key of --ssl-cert.")] = None,
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print the result as JSON.")] = False,
) -> None:
    """Connect to every member as a replica does, and read the newest transaction.

    The password is in --password-file or KINGBUS_SERVER_PASSWORD. Exits with 1 if reading from a member fails, a member
    is down, or the source refuses the account under which the user's queries are forwarded (--queries-as).
    """
    from kingbus.cli.server.probe import build_probe_login, probe_replica_ports_of_all_members, show_report

    seconds = parse_duration_option("--timeout", timeout)
    if not 0 < seconds <= CHECK_TIMEOUT_SECONDS_MAX:
        raise UsageError(f"--timeout must be above 0 and at most 1h, not {timeout}")
    if not user:
        raise UsageError("--user must not be empty")
    login = build_probe_login(
        user, require_password(password_file, "KINGBUS_SERVER_PASSWORD"), ca=ca, cert=cert, key=key
    )
    with create_admin_client(admin, token_file) as api:
        report = probe_replica_ports_of_all_members(api, login, channel=channel, seconds=seconds)
    if as_json:
        show_json(report)
    else:
        show_report(report)
    if not report["ok"]:
        raise typer.Exit(ExitCode.FAILED)
