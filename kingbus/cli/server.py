"""`kingbus server ...`: the replica-facing listener of one node."""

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
    show_table,
)

if TYPE_CHECKING:
    from kingbus.admin.client import AdminClient

app = typer.Typer(help="The replica-facing listener of a node.", no_args_is_help=True)

_REPLICA_COLUMNS = {
    "uuid": "REPLICA",
    "server_id": "ID",
    "host": "HOST",
    "state": "STATE",
    "tls": "TLS",
    "last_gtid": "LAST GTID",
    "lag_transactions": "BEHIND",
    "lag_seconds": "SECONDS",
    "bytes_until_cut_off": "BYTES TO CUT-OFF",
}


@app.command()
def start(
    addr: Annotated[str, typer.Option("--addr", help="HOST:PORT to listen on.")],
    user: Annotated[str, typer.Option("--user", help="The user that replicas log in as.")],
    password_file: PasswordFile = None,
    admin_user: Annotated[
        bool | None,
        typer.Option(
            "--admin-user/--no-admin-user",
            help="Let it also administer by SQL (default: unchanged; no for a new user).",
        ),
    ] = None,
    channel: Channel = "",
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
) -> None:
    """Listen for replicas (password: --password-file or KINGBUS_SERVER_PASSWORD)."""
    found = password(password_file, "KINGBUS_SERVER_PASSWORD")
    if found is None:
        raise UsageError("a password is needed: --password-file or KINGBUS_SERVER_PASSWORD")
    with client(admin, token_file) as api:
        body: dict[str, Any] = {"addr": addr, "user": user, "password": found}
        before = api.ask("GET", "/binlog/server/status" + query_of(channel))["user"]
        if admin_user or (admin_user is None and before == user and _administers(api, user)):
            body["admin"] = True
        api.ask("PUT", "/binlog/server/start", of_channel(channel, body))
        if _is_of_cluster(api, user):
            complain(
                f"kingbus: warning: at this listener {user!r} replaces the cluster's user of that "
                "name: its password, rights, REQUIRE and channel no longer apply here"
            )
    if before not in {"", user}:
        complain(
            f"kingbus: {before!r} may still log in. "
            f"When no replica uses it any longer, remove it in SQL: DROP USER '{before}'"
        )
    from kingbus.sql.users import password_warning

    if warning := password_warning(user, found):
        complain(f"kingbus: warning: {warning}")


def _is_of_cluster(api: "AdminClient", user: str) -> bool:
    """Whether the cluster has a user of this name for any host, as far as the API tells."""
    from kingbus.admin.client import AdminApiError

    try:
        users = api.ask("GET", "/users")
    except AdminApiError:
        return False
    return any(
        (each["name"], each["host"], each["listener_of"]) == (user, "%", []) for each in users
    )


def _administers(api: "AdminClient", user: str) -> bool:
    """Whether this node's listener has an administrator of this name, as far as the API tells."""
    from kingbus.admin.client import AdminApiError

    try:
        node, users = api.ask("GET", "/status")["name"], api.ask("GET", "/users")
    except AdminApiError:
        return False
    return any(
        each["name"] == user and each["role"] == "admin" and node in each["listener_of"]
        for each in users
    )


@app.command()
def stop(
    channel: Channel = "", admin: Admin = DEFAULT_ADMIN_URL, token_file: TokenFile = None
) -> None:
    """Stop listening for replicas, and end their dumps."""
    with client(admin, token_file) as api:
        api.ask("PUT", "/binlog/server/stop", of_channel(channel))


@app.command()
def status(
    channel: Channel = "",
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
    as_json: Json = False,
) -> None:
    """Show the listener and its replicas."""
    with client(admin, token_file) as api:
        facts: dict[str, Any] = api.ask("GET", "/binlog/server/status" + query_of(channel))
    if as_json:
        show_json(facts)
        return
    replicas = facts.pop("slaves")
    show_facts(facts)
    if replicas:
        say("")
        show_replicas(replicas)


def show_replicas(replicas: list[dict[str, Any]]) -> None:
    """Attached replicas as a table."""
    show_table(replicas, _REPLICA_COLUMNS)
