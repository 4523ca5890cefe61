"""Reads and builds the connection options of a replication channel, so that `kingbus instance add` can copy them for a
test login and restore them after a failure.

Options have the form that `ReplicationSqlDialect.change_source` takes. The replication delay, the filters and all other
settings of the applier are never written, so they stay as they are.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from kingbus.base.inputs.addresses import Address
from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted, tls_change_source_options
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.server import AdminServerConnection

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
