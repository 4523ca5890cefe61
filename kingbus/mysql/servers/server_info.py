"""Dataclasses for the identity, settings and GTID sets that the relay reads from a source database server.

It also computes how long that server keeps its binlog files, from MySQL's expiry variables or from the rules of its
provider. This module does no I/O.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Literal, TypeAlias

from kingbus.base.pb.command_pb2 import ReceiverSession
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.protocol.providers import PROVIDER_VARIABLES, Provider, identify_provider
from kingbus.mysql.protocol.versions import parse_server_version, server_flavor_of
from kingbus.mysql.servers.copies import Copy
from kingbus.mysql.servers.disk_counters import DiskCounters
from kingbus.mysql.servers.group import ReplicationGroup
from kingbus.mysql.servers.semi_sync import SemiSyncState

VARIABLES_READ_FROM_SOURCE: Final[dict[str, str | int]] = {
    "binlog_direct_non_transactional_updates": "OFF",
    "binlog_format": "ROW",
    "binlog_order_commits": "ON",
    "binlog_row_image": "FULL",
    "binlog_row_metadata": "MINIMAL",
    "binlog_row_value_options": "",
    "binlog_rows_query_log_events": "OFF",
    "binlog_transaction_compression": "OFF",
    "character_set_server": "utf8mb4",
    "collation_server": "utf8mb4_0900_ai_ci",
    "default_storage_engine": "InnoDB",
    "explicit_defaults_for_timestamp": "ON",
    "log_bin_use_v1_row_events": "OFF",
    "lower_case_file_system": "OFF",
    "lower_case_table_names": 0,
    "max_binlog_size": 1 << 30,
}
"""The system variables whose values the relay reads from the source when it connects, and then reports as its own.
Until then it reports these defaults of MySQL.
"""

DEFAULT_SOURCE_TIMEOUT_SECONDS: Final = 60
"""The timeout for each step of the login and for each answer, unless `connect-timeout` is set. It equals the default of
a replica's `replica_net_timeout`.
"""

AUTO_MODE: Final = "auto"
"""Stands in the stored settings until the source has answered. With it, an empty `start_from` is chosen then too."""
GTID_MODE: Final = "gtid"
FILE_POSITION_MODE: Final = "position"
"""The replication mode in which the relay resumes by binlog file and position. In the other mode, `GTID_MODE`, the
relay resumes by GTID set.
"""

BINLOG_EXPIRY_VARIABLES: Final[tuple[str, ...]] = (
    "binlog_expire_logs_seconds",
    "expire_logs_days",
    "binlog_expire_logs_auto_purge",
)
"""The variables that determine when a server purges its binary log. `binlog_expire_logs_seconds` takes precedence over
`expire_logs_days`, and since MySQL 8.0.29 neither applies while `binlog_expire_logs_auto_purge` is OFF.
"""

BINLOG_FILTER_NAMES: Final = ("binlog_do_db", "binlog_ignore_db")
"""The options that keep databases out of a binary log. SHOW BINARY LOG STATUS has them, and only newer versions of
MariaDB have such variables.
"""

ReplicationState: TypeAlias = Literal["running", "stopped", "configured", "none", "unseen"]
"""Whether a server replicates from another server.

`stopped` means that replication is set up but not running. `configured` means that the server has named channels, which
may be running. `unseen` means that there is no sign of replication, but the user may not see the replica status.
"""

BINLOG_RETENTION_VARIABLES: Final = (*BINLOG_EXPIRY_VARIABLES, *PROVIDER_VARIABLES)
"""The server variables needed to compute the binlog retention: MySQL's expiry settings, and variables that identify
a provider.
"""
RDS_RETENTION_QUERY: Final = "CALL mysql.rds_show_configuration"
BINLOG_RETENTION_DELETE_AT_ONCE: Final = -1
"""The binlog retention value that means that the server deletes each binlog file as soon as it is closed. The value 0
cannot be used for this, because it means that files never expire.
"""

_AURORA_DEFAULT_RETENTION_SECONDS: Final = 86400
"""Without a configured retention, Aurora still keeps binlog files for about a day."""
_RDS_RETENTION_SETTING_NAME: Final = "binlog retention hours"


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceSettings:
    """The source server's settings that can change without a restart, and that the relay therefore polls during
    replication.
    """

    gtid_mode: str
    variables: Mapping[str, str] = field(default_factory=dict)
    """Selected global variables of the source, by name. The relay reports the same values to replicas that query these
    variables.
    """
    unlogged: str = ""
    """The name of the setting, `log_replica_updates` or `log_slave_updates`, if the source is itself a replica and does
    not log what it applies. Otherwise empty.
    """
    group: ReplicationGroup | None = None
    """The Group Replication group as the source reports it, or None on MariaDB or if the MySQL user may not read the
    member table.
    """
    binlog_retention_seconds: int = 0
    """For how many seconds the source keeps closed binlog files: 0 for forever or unknown, and -1 for not at all."""
    has_semi_sync: bool = False
    semi_sync: bool = True
    """Whether semi-sync is enabled. This is also true if the source has no semi-sync plugin."""
    provider: Provider | None = None
    """The provider of which the server shows a sign."""
    logs_replica_updates: bool = True
    clock: int = field(default=0, compare=False)
    """The source's Unix time when it was asked."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceInfo(SourceSettings):
    """The identity, settings and GTID sets of a source server, as read just before the relay requests its binlog on the
    same connection.
    """

    address: str
    version: str
    server_id: int
    server_uuid: str
    has_binlog: bool
    gtid_executed: GtidSet
    gtid_purged: GtidSet
    gtid_owned: GtidSet = field(default_factory=GtidSet)
    """The transactions that are being committed. They may be in the binary log already, but are not in
    `gtid_executed`.
    """
    waived_gtids: GtidSet | None = None
    """If the source is a relay, the transactions that it has waived. None for a database server."""
    gtids_by_position: GtidSet = field(default_factory=GtidSet)
    """If the source is a relay, what it received before it changed to GTIDs. It refuses a reader that lacks any."""
    copies: tuple[Copy, ...] = ()
    """If the source is a relay, the copies that it has left out."""
    checksum: str
    """The source's binlog checksum algorithm: CRC32 or NONE."""
    clock: int
    """Unix time by the source's clock."""
    clock_read_between: tuple[float, float] | None = field(default=None, compare=False)
    """This machine's Unix times just before and after the query for `clock`."""
    max_binlog_size: int = 0
    """The source's `max_binlog_size` in bytes, or 0 if unknown."""
    read_only: bool = False
    """Whether the source is read-only, so that only replication and administrators can write."""
    position: MariadbGtidPosition = field(default_factory=lambda: MariadbGtidPosition({}))
    """For MariaDB, the most recently logged GTID of each replication domain, which need not have the highest sequence
    number.
    """
    binlog_engine: str = ""
    """MariaDB's `binlog_storage_engine`, or "" if the binary log is in ordinary files."""
    is_galera: bool = False
    """Whether the source is a MariaDB Galera node. All nodes of such a cluster write under one server id."""
    galera_membership_problem: str = ""
    """Why this Galera node is not receiving its cluster's transactions, such as being outside the primary component, or
    "" if the node is healthy.
    """
    group_name: str = ""
    """The uuid in the GTIDs of the server's replication group, if a group is configured."""
    account: str = ""
    """The relay's CURRENT_USER() at this server, or "" if unknown."""
    host_port_and_datadir: str = ""
    """The server's host name, port and data directory, which distinguish a server from its clone."""
    replication: ReplicationState = "unseen"
    applied: MariadbGtidPosition = field(default_factory=lambda: MariadbGtidPosition({}))
    """MariaDB's `gtid_slave_pos`: the last GTID of each domain that the server has applied as a replica. These
    transactions may be missing from its binary log, for example after a restore.
    """

    @property
    def server_instance_key(self) -> tuple[str, str]:
        """The server's UUID with its host name, port and data directory. Two connections with equal keys lead to the
        same server, even if a clone shares the UUID.
        """
        return self.server_uuid.lower(), self.host_port_and_datadir

    @property
    def flavor(self) -> str:
        """The server's flavor: `mysql` or `mariadb`."""
        return server_flavor_of(self.version)


@dataclass(frozen=True, slots=True, kw_only=True)
class SourcePollResult:
    """The result of the relay's frequent poll of the source: whether it is read-only, its semi-sync state, and the
    transactions being committed.
    """

    read_only: bool
    semi_sync: SemiSyncState | None = None
    """The state of semi-sync, or None if the source has no semi-sync plugin."""
    logging: GtidSet = field(default_factory=GtidSet)
    """The transactions that the source has assigned a GTID to, but may not have written to its binary log yet."""
    disk: DiskCounters | None = None
    """Only some polls of a connection have these."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StandbyConnectionAccount:
    """The name, connection limit and role dependence of the relay's MySQL account. They decide whether each relay node
    can keep an idle spare connection open to the source.
    """

    name: str
    """The account as `'user'@'host'`, quoted for SQL."""
    max_user_connections: int
    """The account's `max_user_connections`, or 0 if it has no limit of its own."""
    needs_role_to_replicate: bool
    """Whether the account has the replication privilege only through a role. While a role is active, a GRANT that waits
    for a semi-sync acknowledgement blocks every statement of the session.
    """


def placeholder_source_info(address: str) -> SourceInfo:
    """Build a placeholder `SourceInfo` for a source that has not answered yet."""
    return SourceInfo(
        address=address,
        version="",
        server_id=0,
        server_uuid="",
        gtid_mode="",
        has_binlog=True,
        gtid_executed=GtidSet(),
        gtid_purged=GtidSet(),
        checksum="",
        clock=0,
    )


def clock_difference(info: SourceInfo, now: float) -> float:
    """Return the seconds by which the server's clock is ahead of this machine's.

    The server read its clock at some moment of the query. Take the moment that gives the smallest difference, so that a
    delay does not count. `now` stands in if the query was not timed.
    """
    asked_at, answered_at = info.clock_read_between or (now, now)
    return info.clock - min(max(info.clock, asked_at), answered_at)


def replica_keyword(info: SourceInfo) -> str:
    """Return the keyword that this server uses in its statements: REPLICA or SLAVE."""
    return "REPLICA" if parse_server_version(info.version).is_mysql_at_least(8, 0, 22) else "SLAVE"


def compute_binlog_expiry_seconds(variables: Mapping[str, str]) -> int:
    """Return for how many seconds a server keeps closed binlog files, according to its expiry variables such as
    `binlog_expire_logs_seconds`.

    The result is 0 if the server keeps the files until somebody purges them.
    """
    if variables.get("binlog_expire_logs_auto_purge", "ON") in {"OFF", "0"}:
        return 0
    for name, unit in (("binlog_expire_logs_seconds", 1), ("expire_logs_days", 86400)):
        value = variables.get(name, "")
        # Accept a decimal point, because MariaDB allows fractions of days.
        if value.replace(".", "", 1).isdecimal() and float(value):
            return int(float(value) * unit)
    return 0


def source_setting_warnings(info: SourceSettings) -> tuple[str, ...]:
    """Return a warning if the source is itself a replica with `log_replica_updates=OFF`, because the transactions that
    it applies then never reach the relay.
    """
    if not info.unlogged:
        return ()
    warning = (
        f"the source has {info.unlogged}=OFF: what it applies as a replica is not in its binary "
        "log and cannot be relayed; set it to ON there, or pull from the source's own source"
    )
    return (warning,)


def parse_gtid_owned(text: str) -> GtidSet:
    """Parse MySQL's `gtid_owned` (the transactions being committed) into a GTID set, dropping the `#thread_id` after
    each number. Return an empty set if the text cannot be parsed.
    """
    try:
        return GtidSet.parse(re.sub(r"#\d+", "", text))
    except MalformedGtidSetError:
        return GtidSet()


def get_stored_filters(info: SourceInfo, known: ReceiverSession | None) -> dict[str, str]:
    """Return the filters that an earlier session saw at this server. They count until the polls have asked again."""
    if known is None or not is_current_source(info, known):
        return {}
    names = (name for name in BINLOG_FILTER_NAMES if name in known.variables and name not in info.variables)
    return {name: known.variables[name] for name in names}


def is_current_source(info: SourceInfo, known: ReceiverSession | None) -> bool:
    """Return whether this is the server from which the relay last replicated."""
    return known is not None and known.source_uuid.lower() == info.server_uuid.lower()


def choose_mode(gtid_mode: str) -> str:
    """Return the mode in which a server with this `gtid_mode` is relayed. MariaDB counts as `ON`."""
    return GTID_MODE if gtid_mode.upper() == "ON" else FILE_POSITION_MODE


def is_rds(variables: Mapping[str, str]) -> bool:
    """Return whether the server runs on Amazon RDS or Aurora."""
    return identify_provider(variables=variables) in {Provider.RDS, Provider.AURORA}


def parse_rds_retention_hours(rows: Iterable[Sequence[Any]]) -> str | None:
    """Extract Amazon RDS's `binlog retention hours` as text from the result of `RDS_RETENTION_QUERY`, or return None if
    the setting is absent.
    """
    return next((str(row[1]) for row in rows if len(row) > 1 and row[0] == _RDS_RETENTION_SETTING_NAME), None)


def binlog_retention_seconds(
    version: str, variables: Mapping[str, str], hours: str | None, *, address: str = ""
) -> int:
    """Return for how many seconds the server keeps closed binlog files.

    The result is `BINLOG_RETENTION_DELETE_AT_ONCE` if the server keeps nothing, and 0 if it keeps files until somebody
    purges them or if that is unknown. `hours` is the result of `parse_rds_retention_hours`. Amazon and Alibaba ignore
    MySQL's expiry variables, and on Azure their value 0 means that nothing is kept.
    """
    provider = identify_provider(address=address, version=version, variables=variables)
    if hours is not None:
        if hours.isdecimal() and int(hours):
            return int(hours) * 3600
        return _AURORA_DEFAULT_RETENTION_SECONDS if provider is Provider.AURORA else BINLOG_RETENTION_DELETE_AT_ONCE
    if provider in {Provider.RDS, Provider.AURORA, Provider.ALIBABA}:
        return 0
    return compute_binlog_expiry_seconds(variables) or (
        BINLOG_RETENTION_DELETE_AT_ONCE if provider is Provider.AZURE else 0
    )
