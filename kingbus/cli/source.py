"""`kingbus source ...`: the source that the cluster pulls from."""

from typing import TYPE_CHECKING, Annotated, Any

import typer

from kingbus.cli.common import (
    DEFAULT_ADMIN_URL,
    Admin,
    Channel,
    Json,
    PasswordFile,
    TokenFile,
    UsageError,
    client,
    complain,
    of_channel,
    password,
    query_of,
    say,
    show_facts,
    show_json,
)
from kingbus.cli.source_options import Mode, Tls, TlsCa, TlsCert, TlsKey

if TYPE_CHECKING:
    from kingbus.admin.client import AdminClient

app = typer.Typer(help="The source that the cluster pulls from.", no_args_is_help=True)

CONNECT_SECONDS = 60
"""The default of `source.connect-timeout`."""


@app.command("set")
def set_source(
    addr: Annotated[
        str | None, typer.Option("--addr", help="HOST:PORT, or several separated by commas.")
    ] = None,
    user: Annotated[
        str | None, typer.Option("--user", help="A user with REPLICATION SLAVE.")
    ] = None,
    semi_sync: Annotated[
        bool | None,
        typer.Option(
            "--semi-sync/--no-semi-sync", help="Acknowledge transactions once a majority has them."
        ),
    ] = None,
    server_id: Annotated[
        int | None,
        typer.Option("--server-id", help="Server id for the source (0: the cluster's own)."),
    ] = None,
    start_from: Annotated[
        str,
        typer.Option(
            "--start-from", help="earliest, now or a GTID set; with --mode position a file."
        ),
    ] = "",
    mode: Mode = None,
    compression: Annotated[
        str,
        typer.Option("--compression", help="Compression of the connection: none, zlib or zstd."),
    ] = "",
    tls: Tls = None,
    tls_ca: TlsCa = None,
    tls_cert: TlsCert = None,
    tls_key: TlsKey = None,
    connect_timeout: Annotated[
        int | None,
        typer.Option("--connect-timeout", help="Seconds for each step of the login (0: 60)."),
    ] = None,
    follow: Annotated[
        str,
        typer.Option("--follow", help="In a replication group: auto, primary, secondary or any."),
    ] = "",
    flavor: Annotated[
        str, typer.Option("--flavor", help="mysql or mariadb; fixed by the cluster's first source.")
    ] = "",
    password_file: PasswordFile = None,
    channel: Channel = "",
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
) -> None:
    """Store a source without starting, or change the stored one; options that are not given are
    kept.

    The password is in --password-file or KINGBUS_SOURCE_PASSWORD. The TLS files must exist on every
    member.
    """
    if user == "":
        raise UsageError("--user must not be empty")
    addresses = [each.strip() for each in addr.split(",")] if addr is not None else []
    tls_said = {"mode": tls or None, "ca": tls_ca, "cert": tls_cert, "key": tls_key}
    settings: dict[str, Any] = {
        "mysql_addr": addresses[0] if addresses else None,
        "mysql_addrs": addresses if len(addresses) > 1 else None,
        "mysql_user": user,
        "mysql_password": password(password_file, "KINGBUS_SOURCE_PASSWORD"),
        "semi_sync": semi_sync,
        "syncer_id": server_id,
        "start_from": start_from or None,
        "mode": mode or None,
        "compression": compression or None,
        "connect_timeout": CONNECT_SECONDS if connect_timeout == 0 else connect_timeout,
        "follow": follow or None,
        "flavor": flavor or None,
        "tls": _given(tls_said) or None,
    }
    body = _given(settings)
    if not body:
        raise UsageError("nothing to store: give --addr and --user, or the options to change")
    with client(admin, token_file) as api:
        warning = _store(api, channel, body)
    if warning:
        complain(f"kingbus: warning: {warning}")


def _store(api: "AdminClient", channel: str, body: dict[str, Any]) -> Any:
    from kingbus.admin.client import AdminApiError

    try:
        return api.ask("PATCH", "/binlog/syncer/config", of_channel(channel, body))
    except AdminApiError as error:
        if error.status not in {404, 405} or not {"mysql_addr", "mysql_user"} <= body.keys():
            raise
        # A member of an earlier version, whose own command also replaced everything.
        return api.ask("PUT", "/binlog/syncer/config", of_channel(channel, body))


def _given(settings: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in settings.items() if value is not None}


@app.command("password")
def change_password(
    password_file: PasswordFile = None,
    channel: Channel = "",
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
) -> None:
    """Change the password for the source (--password-file or KINGBUS_SOURCE_PASSWORD).

    It is tried first, and pulling is not interrupted.
    """
    found = password(password_file, "KINGBUS_SOURCE_PASSWORD")
    if found is None:
        raise UsageError("a password is needed: --password-file or KINGBUS_SOURCE_PASSWORD")
    with client(admin, token_file) as api:
        api.ask("PUT", "/binlog/syncer/password", of_channel(channel, {"mysql_password": found}))


@app.command()
def start(
    channel: Channel = "", admin: Admin = DEFAULT_ADMIN_URL, token_file: TokenFile = None
) -> None:
    """Start pulling from the stored source."""
    with client(admin, token_file) as api:
        api.ask("PUT", "/binlog/syncer/start", of_channel(channel, {}))


@app.command()
def stop(
    channel: Channel = "", admin: Admin = DEFAULT_ADMIN_URL, token_file: TokenFile = None
) -> None:
    """Stop pulling, also after restarts and changes of leader."""
    with client(admin, token_file) as api:
        api.ask("PUT", "/binlog/syncer/stop", of_channel(channel))


@app.command("accept-gap")
def accept_gap(
    gtid_set: Annotated[
        str, typer.Argument(metavar="SET", help="The GTID set that the receiver's error names.")
    ],
    channel: Channel = "",
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
) -> None:
    """Continue after transactions that the source has purged or lost; replicas see the gap."""
    with client(admin, token_file) as api:
        api.ask("PUT", "/binlog/syncer/accept-gap", of_channel(channel, {"gtid_set": gtid_set}))


@app.command()
def forget(
    addr: Annotated[str, typer.Argument(metavar="HOST:PORT", help="A stored address.")],
    channel: Channel = "",
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
) -> None:
    """Take a candidate or a former source off the list, so that it is no longer asked."""
    with client(admin, token_file) as api:
        api.ask("DELETE", "/binlog/syncer/candidates", of_channel(channel, {"mysql_addr": addr}))
    say(f"{addr} is not a candidate any more")


@app.command()
def status(
    channel: Channel = "",
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
    as_json: Json = False,
) -> None:
    """Show the state of the receiver."""
    with client(admin, token_file) as api:
        facts = api.ask("GET", "/binlog/syncer/status" + query_of(channel))
    if as_json:
        show_json(facts)
        return
    problems = facts.pop("problems", [])
    retired = [each["mysql_addr"] or each["server_uuid"] for each in facts.get("retired", [])]
    facts.pop("hint", None)  # the error ends with it
    show_facts(facts | {"retired": retired})
    for each in problems:
        say(f"! {each['text']} ({each['action']})")
