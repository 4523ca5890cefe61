"""Reads the settings, replicas and binlog filters of a server for `kingbus source check`, on a blocking connection. A
value that the MySQL user may not read is None.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from kingbus.mysql.protocol.providers import Provider, identify_provider
from kingbus.mysql.servers import server_info
from kingbus.mysql.servers.questions import SourceQueries
from kingbus.mysql.servers.semi_sync import SemiSyncState
from kingbus.mysql.servers.server_info import BINLOG_FILTER_NAMES, SourceInfo

_SOURCE_CHECK_VARIABLES: Final = (
    *server_info.BINLOG_RETENTION_VARIABLES,
    "binlog_checksum",
    "binlog_format",
    "binlog_row_image",
    "binlog_row_metadata",
    "group_replication_group_name",
    "gtid_strict_mode",
    "innodb_flush_log_at_trx_commit",
    "log_replica_updates",
    "log_slave_updates",
    "sync_binlog",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceConfigurationReport:
    """The settings, replicas and binlog filters of a source, which `kingbus source check` examines before the source is
    configured.
    """

    info: SourceInfo
    variables: Mapping[str, str]
    tls_version: str
    """The TLS version of the connection; "" without TLS."""
    replicas: Mapping[int, str] | None = field(default_factory=dict)
    """The addresses of the source's replicas by server id, or None if the user may not see them or listing them could
    crash the server.
    """
    filters: Mapping[str, str] | None = field(default_factory=dict)
    """The source's `binlog_do_db` and `binlog_ignore_db` filters, keyed by the option's name, or None if the user may
    not see them.
    """
    is_rds: bool = False
    rds_binlog_retention_hours: str | None = None
    """RDS's `binlog retention hours`, as text; None if the user may not read it."""
    semi_sync: SemiSyncState | None = None

    @property
    def provider(self) -> Provider | None:
        """The server's provider. The procedure of RDS is one more sign, which only this check looks for."""
        found = identify_provider(address=self.info.address, version=self.info.version, variables=self.variables)
        return Provider.RDS if self.is_rds and found is not Provider.AURORA else found


def read_source_configuration_report(questions: SourceQueries, info: SourceInfo) -> SourceConfigurationReport:
    """Read the settings, replicas and filters of a source for an operator's check. This call blocks."""
    variables = questions.variables(_SOURCE_CHECK_VARIABLES)
    encryption = questions.rows("SHOW SESSION STATUS LIKE 'Ssl_version'")
    replicas = questions.list_replicas(info.version)
    filters = read_binlog_filters(questions)
    retention = questions.query_rds_retention_hours()
    return SourceConfigurationReport(
        info=info,
        variables=variables,
        tls_version=str(encryption[0][1]) if encryption else "",
        replicas=None if replicas is None else {each: f"{host}:{port}" for each, (host, port) in replicas.items()},
        filters=filters,
        is_rds=retention is not None or server_info.is_rds(variables),
        rds_binlog_retention_hours=retention,
        semi_sync=questions.semi_sync(),
    )


def read_binlog_filters(questions: SourceQueries) -> dict[str, str] | None:
    """Read the filters of the server's binary log, or return None if the account may not see them."""
    rows = questions.run_first_accepted_statement("SHOW BINARY LOG STATUS", "SHOW MASTER STATUS")
    return None if rows is None else binlog_filters(rows)


def binlog_filters(rows: Sequence[dict[str, Any]]) -> dict[str, str]:
    """Extract the non-empty `binlog_do_db` and `binlog_ignore_db` values from the result of SHOW BINARY LOG STATUS,
    keyed by option name.
    """
    return {
        name.lower(): str(value)
        for row in rows
        for name, value in row.items()
        if value and name.lower() in BINLOG_FILTER_NAMES
    }
