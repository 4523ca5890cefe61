"""Stops, changes and starts a channel, and restores its threads after a failure. The caller holds the locks.

STOP REPLICA comes at a moment at which it need not wait for MySQL's connection failover monitor. That thread logs in at
a node every 5 s. Nothing interrupts the login, not even KILL, so a silent node holds it for two attempts of
`replica_net_timeout`. STOP REPLICA wakes the monitor only once: a sleeping monitor ends at once, but a busy one
finishes its attempt and then sleeps for 5 s.

The other I/O threads of a semi-sync replica must pause while one replication channel is started or stopped. MySQL and
MariaDB have a single server-wide flag that says whether incoming events have a semi-sync header. Each I/O thread sets
that flag when it starts, and clears it when it stops. Any other running I/O thread would then misread its next event,
and stop with an error.

A channel's connection options are read and built here too, so that `kingbus instance add` can copy them for a test
login and restore them after a failure. Options have the form that `ReplicationSqlDialect.change_source` takes. The
replication delay, the filters and all other settings of the applier are never written, so they stay as they are.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.mysql.servers.attachment import NET_TIMEOUT_SECONDS, change_channel_statements, remove_channels_statements
from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted, tls_change_source_options
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.server import AdminServerConnection

STOP_REPLICA_SECONDS_MAX: Final = 120.0
_MONITOR_WAIT_SECONDS_MAX: Final = 2 * NET_TIMEOUT_SECONDS + 3
_POLL_SECONDS: Final = 0.02
_STATES_QUERY: Final = "SELECT state FROM information_schema.processlist WHERE user = 'system user'"
_BUSY_STATES: Final = ("Connecting to", "Fetching source member", "Updating fetched source member")
ChangeSourceOptions = dict[str, str]
AUTO_FAILOVER_OPTION: Final = "CONNECTION_AUTO_FAILOVER"
"""The name, without its SOURCE_ prefix, of the CHANGE REPLICATION SOURCE option that makes a MySQL replica switch to
another listed source when its connection fails.
"""

_TLS_VERIFY_BY_DEFAULT_SINCE_VERSION: Final = (11, 4)
_STATUS_COLUMN_BY_QUOTED_OPTION: Final = {
    "HOST": "source_host",
    "USER": "source_user",
    "BIND": "source_bind",
    "NETWORK_NAMESPACE": "network_namespace",
    "PUBLIC_KEY_PATH": "source_public_key_path",
    "SSL_CA": "source_ssl_ca_file",
}
_STATUS_COLUMN_BY_UNQUOTED_OPTION: Final = {
    "PORT": "source_port",
    "CONNECT_RETRY": "connect_retry",
    "RETRY_COUNT": "source_retry_count",
    "GET_PUBLIC_KEY": "get_source_public_key",
    "AUTO_POSITION": "auto_position",
    "USE_GTID": "using_gtid",
    "HEARTBEAT_PERIOD": "replica_heartbeat_period",
}
"""Maps each CHANGE REPLICATION SOURCE option whose value is written without quotes to the SHOW REPLICA STATUS column
that shows its current value.
"""
_CONNECTION_CONFIG_QUERY: Final = (
    "SELECT * FROM performance_schema.replication_connection_configuration WHERE channel_name = {}"
)
_CONFIG_COLUMN_BY_UNQUOTED_OPTION: Final = {
    "HEARTBEAT_PERIOD": "HEARTBEAT_INTERVAL",
    AUTO_FAILOVER_OPTION: "SOURCE_CONNECTION_AUTO_FAILOVER",
}
_CONFIG_COLUMN_BY_QUOTED_OPTION: Final = {"COMPRESSION_ALGORITHMS": "COMPRESSION_ALGORITHM"}


def change_channel(
    server: AdminServerConnection, link: ReplicaStatus, options: Mapping[str, str], *meanwhile: str
) -> None:
    """Set a channel's options, run the statements `meanwhile`, and start the threads that run in `link`."""
    stop, change, start = change_channel_statements(server.get_sql_dialect(), link, options)
    wait_for_idle_monitor(server)
    run_and_restart(server, [stop, change, *meanwhile], start)


def run_and_restart(server: AdminServerConnection, changes: Sequence[str], start: str) -> None:
    """Stop and change a channel, and start it again even after an error or if this process is killed or cut off.

    A guard would assume that an operator had stopped the channel, and leave it so.
    """

    def change() -> None:
        try:
            server.execute_in_one_request([*changes, start], seconds=STOP_REPLICA_SECONDS_MAX)
        except KingbusError:
            with suppress(KingbusError):
                server.ask(start)
            raise

    # Python waits for an executor's thread before it exits, unlike for the calling daemon thread.
    with ThreadPoolExecutor(1) as pool:
        pool.submit(change).result()


def remove_channels(server: AdminServerConnection, names: Iterable[str]) -> None:
    sql = remove_channels_statements(server.get_sql_dialect(), names)
    server.execute_statements(sql, seconds=STOP_REPLICA_SECONDS_MAX)


def read_channel(server: AdminServerConnection, name: str) -> ReplicaStatus:
    """Read a channel's status. A channel that does not exist counts as stopped."""
    return next((each for each in server.replica_status() if each.name == name), ReplicaStatus(name=name))


def restore_threads(server: AdminServerConnection, before: ReplicaStatus) -> None:
    """Start or stop a channel's threads so that they match the status `before`."""
    dialect, wanted = server.get_sql_dialect(), _running_threads(before)
    changed = sorted(wanted ^ _running_threads(read_channel(server, before.name)), reverse=True)
    for thread in [""] if wanted == {"IO_THREAD", "SQL_THREAD"} else changed:
        verb = dialect.start if thread in {"", *wanted} else dialect.stop_replica_statement
        server.ask(dialect.statement_for_channel(verb, before.name, thread), seconds=STOP_REPLICA_SECONDS_MAX)


def stop_started_threads(server: AdminServerConnection, before: Iterable[ReplicaStatus]) -> bool:
    """Stop the threads that were stopped in `before`, and return whether any of them ran."""
    dialect, now = server.get_sql_dialect(), {each.name: each for each in server.replica_status()}
    stops = [
        dialect.statement_for_channel(dialect.stop_replica_statement, link.name, thread)
        for link in before
        if link.name in now
        for thread in sorted(_running_threads(now[link.name]) - _running_threads(link))
    ]
    server.execute_statements(stops)
    return bool(stops)


def _running_threads(link: ReplicaStatus) -> set[str]:
    threads = {"IO_THREAD": link.receives != "No", "SQL_THREAD": link.applies}
    return {name for name, runs in threads.items() if runs}


def is_monitor_busy(server: AdminServerConnection) -> bool:
    """Return whether the monitor is seen asking a node, which takes the PROCESS privilege."""
    dialect = server.get_sql_dialect()
    if not dialect.supports_connection_failover:
        return False
    busy = sum(str(state).startswith(_BUSY_STATES) for (state,) in server.rows(_STATES_QUERY))
    # A connecting I/O thread shows the same state as the monitor.
    return busy > 0 and busy > sum(
        str(row["Replica_IO_State"]).startswith(_BUSY_STATES) for row in server.ask(dialect.replica_status_statement)
    )


def wait_for_idle_monitor(server: AdminServerConnection, while_busy: Callable[[], None] = lambda: None) -> None:
    """Wait until the monitor sleeps, but only as long as one silent node should hold it."""
    deadline = time.monotonic() + _MONITOR_WAIT_SECONDS_MAX
    while is_monitor_busy(server) and time.monotonic() < deadline:
        while_busy()
        time.sleep(_POLL_SECONDS)


def acknowledges(server: AdminServerConnection) -> bool:
    """Tell whether a replica's receivers use semi-sync now, or would at their next start."""
    values = server.show_global_values("VARIABLES LIKE 'rpl_semi_sync_%_enabled'")
    values |= server.show_global_values("STATUS LIKE 'Rpl_semi_sync_%_status'")
    sides = ("rpl_semi_sync_replica_", "rpl_semi_sync_slave_")
    return any(name.startswith(sides) and value == "ON" for name, value in values.items())


@contextmanager
def pause_semi_sync_io_threads(server: AdminServerConnection, *, but: str | None = None) -> Iterator[None]:
    """Stop the I/O threads of a semi-sync replica while the block runs, except the thread of the channel named `but`.

    The appliers keep running, so the relay logs are kept. A server that is not a semi-sync replica is left unchanged.
    """
    dialect = server.get_sql_dialect()
    links = server.replica_status() if acknowledges(server) else []
    running = [link for link in links if link.receives != "No" and link.name != but]
    for link in running:
        if dialect.is_mariadb and link.has_backlog and not link.applies:
            raise KingbusError(
                f"{server.address} is a semi-sync replica whose applier is stopped, so pausing its "
                "receiver would discard its relay log",
                hint=f"run there first: {dialect.statement_for_channel(dialect.start, link.name)}",
            )
    with ExitStack() as resume:
        for link in running:
            resume.callback(_restart_io_thread, server, link.name)
            stop = dialect.statement_for_channel(dialect.stop_replica_statement, link.name, "IO_THREAD")
            server.ask(stop, seconds=STOP_REPLICA_SECONDS_MAX)
        yield


def _restart_io_thread(server: AdminServerConnection, name: str) -> None:
    """Restart the I/O thread of a paused replication channel, unless the channel has been removed meanwhile."""
    if any(link.name == name for link in server.replica_status()):
        dialect = server.get_sql_dialect()
        server.ask(dialect.statement_for_channel(dialect.start, name, "IO_THREAD"))


def read_channel_options(server: AdminServerConnection, name: str) -> ChangeSourceOptions:
    """Read the connection options of the replication channel `name`, except its password, in the form of CHANGE
    REPLICATION SOURCE options. Return an empty dict if the channel does not exist.
    """
    dialect = server.get_sql_dialect()
    for row in server.ask(dialect.replica_status_statement):
        link = ReplicaStatus.from_status_row(row)
        if link.name == name:
            break
    else:
        return {}
    shown = {
        column.lower().replace("master", "source").replace("slave", "replica"): str(value)
        for column, value in row.items()
        if value is not None
    }
    # Read the replication channel's TLS certificate and key paths even if TLS is off, because pointing the channel at
    # the relay may switch TLS on.
    allowed = {column: "Yes" for column in row if column.endswith("_SSL_Allowed")}
    options = tls_change_source_options(ReplicaStatus.from_status_row(row | allowed).tls) | {
        "SSL": str(int(bool(link.tls)))
    }
    options |= {
        option: quoted(shown[column]) for option, column in _STATUS_COLUMN_BY_QUOTED_OPTION.items() if column in shown
    }
    options |= {
        option: shown[column] for option, column in _STATUS_COLUMN_BY_UNQUOTED_OPTION.items() if column in shown
    }
    if dialect.is_mariadb:
        options.pop("RETRY_COUNT", None)
        return options
    for found in server.run_first_accepted_statement(_CONNECTION_CONFIG_QUERY.format(quoted(name))) or ():
        options |= {o: str(found[c]) for o, c in _CONFIG_COLUMN_BY_UNQUOTED_OPTION.items() if c in found}
        options |= {o: quoted(found[c]) for o, c in _CONFIG_COLUMN_BY_QUOTED_OPTION.items() if found.get(c)}
    return options


def read_channel_password(server: AdminServerConnection, name: str) -> str | None:
    """Return a channel's password as an SQL string, or None if `mysql.slave_master_info` does not show it."""
    query = "SELECT user_password FROM mysql.slave_master_info WHERE channel_name = %s"
    with suppress(ServerRefusedError):  # MariaDB has no table mysql.slave_master_info.
        for (password,) in server.rows(query, (name,)):
            return quoted(password or "")
    return None


def change_source_options_for_relay(
    dialect: ReplicationSqlDialect,
    old: Mapping[str, str],
    node: Address,
    login: tuple[str, str] | None,
    *,
    tls: Mapping[str, str],
    moves: bool,
) -> ChangeSourceOptions:
    """Return the CHANGE REPLICATION SOURCE options that point a replication channel, whose current options are `old`,
    at the kingbus node `node`.

    Without `login`, the channel keeps its user and password. `tls` is added to its TLS settings. With `moves`,
    automatic connection failover to the other kingbus nodes is enabled.
    """
    user, password = login or ("", "")
    options = dialect.replication_source_options(node.host, node.port, user, password, tls=tls, moves=moves)
    if login is None:
        del options["USER"], options["PASSWORD"]
    # Clear old TLS options, which MariaDB keeps even after RESET SLAVE ALL.
    if not old and dialect.is_mariadb:
        has_own_defaults = dialect.version >= _TLS_VERIFY_BY_DEFAULT_SINCE_VERSION
        cleared = {} if has_own_defaults else {"SSL": "0", "SSL_VERIFY_SERVER_CERT": "0"}
        options = cleared | dict.fromkeys(("SSL_CA", "SSL_CERT", "SSL_KEY"), "''") | options
    if old and dialect.supports_connection_failover:
        options.setdefault(AUTO_FAILOVER_OPTION, "0")
    for name in ("AUTO_POSITION", AUTO_FAILOVER_OPTION):
        if name in old and old[name] == options.get(name):
            # Omit the unchanged option, because MySQL accepts it only while the SQL thread is stopped.
            del options[name]
    if old.get("PUBLIC_KEY_PATH", "''") != "''":
        # Clear the path of the RSA public key, because that key belongs to the replica's previous source.
        options["PUBLIC_KEY_PATH"] = "''"
    if float(old.get("HEARTBEAT_PERIOD", 0)):
        # Set the heartbeat period again, because changing the source host resets it to the default.
        options["HEARTBEAT_PERIOD"] = old["HEARTBEAT_PERIOD"]
    return options


def build_rollback_options(
    dialect: ReplicationSqlDialect, old: Mapping[str, str], new: Mapping[str, str], position: tuple[str, int]
) -> ChangeSourceOptions:
    """Return the options that undo `new`. A channel that replicated by file and position resumes at `position`."""
    options = {name: old[name] for name in (*new, "HEARTBEAT_PERIOD") if name in old}
    if AUTO_FAILOVER_OPTION in new:
        options.setdefault(AUTO_FAILOVER_OPTION, "0")
    is_by_file = old.get("USE_GTID") == "No" if dialect.is_mariadb else old["AUTO_POSITION"] == "0"
    if is_by_file and position[0]:
        options |= {"LOG_FILE": quoted(position[0]), "LOG_POS": str(position[1])}
    return options
