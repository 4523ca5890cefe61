"""Builds replication statements and variable names in the syntax of a given MySQL or MariaDB version, such as START
REPLICA or START SLAVE.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.base.texts import quote_sql_string
from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MYSQL
from kingbus.mysql.protocol.versions import MANAGED_FAILOVER_MYSQL_VERSION_MIN, parse_server_version

HOST_PLACEHOLDER: Final = "<host>"
USER_PLACEHOLDER: Final = "<user>"
PASSWORD_PLACEHOLDER: Final = "<password>"
"""The placeholder for a password in a statement that is printed for the operator to complete.
`HOST_PLACEHOLDER` and `USER_PLACEHOLDER` are used in the same way.
"""

_CHANGE_SOURCE_SINCE_VERSION: Final = (8, 0, 23)
_START_REPLICA_SINCE_VERSION: Final = (8, 0, 22)
_REPLICA_VARIABLES_SINCE_VERSION: Final = (8, 0, 26)
_RESET_BINARY_LOGS_SINCE_VERSION: Final = (8, 2)
_CACHING_SHA2_SINCE_VERSION: Final = (8, 0, 4)
_CLONE_PLUGIN_SINCE_VERSION: Final = (8, 0, 17)
_SET_PERSIST_SINCE_VERSION: Final = (8,)
_DEFAULT_SERVER_VERSION: Final = (8, 4, 0)
_CHANNELS_SINCE_VERSION: Final = (5, 7)
_TLS_1_2_SINCE_VERSION: Final = (5, 7)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicationSqlDialect:
    """The replication SQL syntax of one MySQL or MariaDB version, such as CHANGE MASTER TO versus CHANGE REPLICATION
    SOURCE TO.
    """

    flavor: str
    version: tuple[int, ...]

    @classmethod
    def from_flavor_and_version(cls, flavor: str, version: str) -> ReplicationSqlDialect:
        """Create the dialect for a flavor and a version string such as `8.4.6-log`."""
        return cls(flavor=flavor or MYSQL, version=parse_server_version(version).numbers or _DEFAULT_SERVER_VERSION)

    @classmethod
    def from_version_string(cls, version: str) -> ReplicationSqlDialect:
        """Create the dialect from a server's version string alone, which also shows the flavor."""
        return cls.from_flavor_and_version(parse_server_version(version).flavor, version)

    @property
    def is_mariadb(self) -> bool:
        return self.flavor == MARIADB

    @property
    def supports_set_persist(self) -> bool:
        """Whether the server supports SET PERSIST."""
        return not self.is_mariadb and self.version >= _SET_PERSIST_SINCE_VERSION

    @property
    def has_clone_plugin(self) -> bool:
        """Whether this server version ships the clone plugin."""
        return not self.is_mariadb and self.version >= _CLONE_PLUGIN_SINCE_VERSION

    @property
    def most_persistent_set_scope(self) -> str:
        """The scope of SET that lasts longest on this server: PERSIST if available, or else GLOBAL."""
        return "PERSIST" if self.supports_set_persist else "GLOBAL"

    @property
    def _replica_keyword(self) -> str:
        is_new = not self.is_mariadb and self.version >= _START_REPLICA_SINCE_VERSION
        return "REPLICA" if is_new else "SLAVE"

    @property
    def supports_connection_failover(self) -> bool:
        """Whether the server supports MySQL's asynchronous connection failover with a managed list of sources, from
        which a replica picks another source when its own fails.
        """
        return not self.is_mariadb and self.version >= MANAGED_FAILOVER_MYSQL_VERSION_MIN

    def attach(
        self,
        host: str,
        port: int,
        user: str,
        password: str,
        *,
        tls: bool | Mapping[str, str] = False,
        moves: bool = False,
    ) -> str:
        """Build the CHANGE REPLICATION SOURCE statement that makes a server replicate from `host` with GTID
        auto-positioning.

        `moves` enables MySQL's SOURCE_CONNECTION_AUTO_FAILOVER. `tls` is either a flag or a mapping of TLS options such
        as `SSL_CA`.
        """
        options = self.replication_source_options(host, port, user, password, tls=tls, moves=moves)
        return self.change_source(options)

    def replication_source_options(
        self,
        host: str,
        port: int,
        user: str,
        password: str,
        *,
        tls: bool | Mapping[str, str] = False,
        moves: bool = False,
    ) -> dict[str, str]:
        """Return the CHANGE REPLICATION SOURCE options for replicating from `host` with GTID auto-positioning, as SQL
        literals keyed by name without the `SOURCE_` prefix. `moves` enables automatic connection failover.
        """
        options = {
            "HOST": quoted(host),
            "PORT": str(port),
            "USER": quoted(user),
            "PASSWORD": quoted(password),
            "CONNECT_RETRY": "1",
        }
        if self.is_mariadb:
            options["USE_GTID"] = "slave_pos"
        else:
            options |= {"RETRY_COUNT": "2" if moves else "86400", "AUTO_POSITION": "1"}
            options |= {"CONNECTION_AUTO_FAILOVER": "1"} if moves else {}
        if tls:
            options["SSL"] = "1"
        if isinstance(tls, Mapping):
            options |= tls_change_source_options(tls)
        if not self.is_mariadb and self.version >= _CACHING_SHA2_SINCE_VERSION:
            options["GET_PUBLIC_KEY"] = "1"
        return options

    def can_use_listener_tls(self, certificate_files: Collection[str | None]) -> bool:
        """Tell whether a listener offers this server TLS. `certificate_files` has the file of its certificate, if any.

        MySQL 5.6 needs TLS 1.0 or 1.1, which come only with the certificate that has no file.
        """
        is_old = not self.is_mariadb and self.version < _TLS_1_2_SINCE_VERSION
        return bool(certificate_files) and not (is_old and any(certificate_files))

    def change_source(self, options: Mapping[str, str]) -> str:
        """Build a CHANGE REPLICATION SOURCE (or CHANGE MASTER) statement for the default channel.

        The keys of `options` lack the prefix `SOURCE_` or `MASTER_`, and the values are SQL literals, as in
        `{"PORT": "3306"}`.
        """
        word = self.source_option_prefix
        irregular = {"GET_PUBLIC_KEY": f"GET_{word}_PUBLIC_KEY", "NETWORK_NAMESPACE": "NETWORK_NAMESPACE"}
        words = [f"{irregular.get(name, f'{word}_{name}')}={sql}" for name, sql in options.items()]
        verb = "CHANGE REPLICATION SOURCE TO" if word == "SOURCE" else "CHANGE MASTER TO"
        return f"{verb} {', '.join(words)}"

    @property
    def supports_multiple_channels(self) -> bool:
        """Whether the server can replicate from several sources."""
        return self.is_mariadb or self.version >= _CHANNELS_SINCE_VERSION

    def for_channel(self, statement: str, name: str) -> str:
        """Rewrite a CHANGE REPLICATION SOURCE or START REPLICA statement so that it applies to the replication channel
        `name`. MySQL appends FOR CHANNEL, and MariaDB puts the name after the verb.
        """
        if not self.is_mariadb:
            return f"{statement} FOR CHANNEL {quoted(name)}"
        verb = "CHANGE MASTER" if statement.startswith("CHANGE") else "START SLAVE"
        return f"{verb} {quoted(name)}{statement.removeprefix(verb)}"

    def statement_for_channel(self, verb: str, name: str, rest: str = "") -> str:
        """Build a statement for the replication channel `name` from a `verb` such as `STOP REPLICA` and a `rest` such
        as `IO_THREAD`, in MySQL's or MariaDB's syntax.
        """
        if self.is_mariadb:
            return f"{verb} {quoted(name)} {rest}".rstrip()
        return f"{f'{verb} {rest}'.rstrip()} FOR CHANNEL {quoted(name)}"

    def remove_delay_statements(self, name: str) -> list[str]:
        """Build the statements that remove a channel's replication delay."""
        word = self.source_option_prefix
        verb = "CHANGE REPLICATION SOURCE" if word == "SOURCE" else "CHANGE MASTER"
        return [
            # On MySQL stop only the SQL thread, because CHANGE REPLICATION SOURCE deletes the relay log if both
            # replication threads are stopped.
            self.statement_for_channel(self.stop_replica_statement, name, "" if self.is_mariadb else "SQL_THREAD"),
            self.statement_for_channel(verb, name, f"TO {word}_DELAY = 0"),
            self.statement_for_channel(self.start, name),
        ]

    @property
    def parallel_workers_variable(self) -> str:
        """The name of the server variable that sets the number of parallel replication workers, such as
        `replica_parallel_workers`.
        """
        if self.is_mariadb:
            return "slave_parallel_threads"
        is_new = self.version >= _REPLICA_VARIABLES_SINCE_VERSION
        return "replica_parallel_workers" if is_new else "slave_parallel_workers"

    @property
    def uses_source_replica_terminology(self) -> bool:
        """Whether the server's variables and plugins are named source and replica, not master and slave."""
        return not self.is_mariadb and self.version >= _REPLICA_VARIABLES_SINCE_VERSION

    @property
    def net_timeout_variable(self) -> str:
        """The name of the variable that sets how long a replica waits for data before it reconnects:
        `replica_net_timeout` or `slave_net_timeout`.
        """
        return "replica_net_timeout" if self.uses_source_replica_terminology else "slave_net_timeout"

    @property
    def start(self) -> str:
        return f"START {self._replica_keyword}"

    @property
    def stop_replica_statement(self) -> str:
        return f"STOP {self._replica_keyword}"

    @property
    def reset_replica_statement(self) -> str:
        """The statement that deletes the relay log.

        The server then requests again the transactions that it had received but not applied.
        """
        return f"RESET {self._replica_keyword}"

    @property
    def reset_replica_all_statement(self) -> str:
        """The statement that removes the server's replication configuration."""
        return f"RESET {self._replica_keyword} ALL"

    @property
    def reset_binary_logs_statement(self) -> str:
        """The statement that deletes the binary log and the executed GTIDs."""
        is_new = not self.is_mariadb and self.version >= _RESET_BINARY_LOGS_SINCE_VERSION
        return "RESET BINARY LOGS AND GTIDS" if is_new else "RESET MASTER"

    @property
    def replica_status_statement(self) -> str:
        """The statement that shows the replica status, for all channels."""
        return "SHOW ALL SLAVES STATUS" if self.is_mariadb else f"SHOW {self._replica_keyword} STATUS"

    @property
    def binlog_status_statement(self) -> str:
        """The statement that shows the server's current binlog file, position and filters: SHOW BINARY LOG STATUS or
        SHOW MASTER STATUS.
        """
        is_new = not self.is_mariadb and self.version >= _RESET_BINARY_LOGS_SINCE_VERSION
        return "SHOW BINARY LOG STATUS" if is_new else "SHOW MASTER STATUS"

    @property
    def source_option_prefix(self) -> str:
        """The prefix of the options in CHANGE REPLICATION SOURCE on this server: SOURCE or MASTER."""
        return "SOURCE" if not self.is_mariadb and self.version >= _CHANGE_SOURCE_SINCE_VERSION else "MASTER"

    def skip_transaction_statements(self, gtid: str) -> Sequence[str]:
        """Build the statements that commit an empty transaction with this GTID, so that MySQL skips the real one."""
        return (f"SET GTID_NEXT={quoted(gtid)}", "BEGIN", "COMMIT", "SET GTID_NEXT='AUTOMATIC'")


def tls_change_source_options(tls: Mapping[str, str]) -> dict[str, str]:
    """Convert a replication channel's TLS settings, such as `{"SSL_CA": path}`, to quoted option values for a CHANGE
    REPLICATION SOURCE statement.
    """
    return {
        name: value if value in {"0", "1"} else quoted(value)
        for name, value in tls.items()
        # Drop any option whose name is not a plain identifier, because the name becomes part of an SQL statement.
        if name.isidentifier()
    }


quoted: Final = quote_sql_string
