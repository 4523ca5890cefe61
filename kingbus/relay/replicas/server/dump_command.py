"""Builds a `DumpRequest` from a replica's COM_BINLOG_DUMP or COM_BINLOG_DUMP_GTID command and the user variables that
it set beforehand, such as its heartbeat period.
"""

from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.gtid import ReplicaGtids
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MariadbGtidPosition
from kingbus.mysql.protocol.commands import BinlogDumpCommand, BinlogDumpGtidCommand
from kingbus.mysql.protocol.constants import MARIADB_SEND_ANNOTATE_ROWS, DumpFlag
from kingbus.mysql.protocol.errors import gtid_mode_not_on_error, unknown_command_error
from kingbus.relay.replicas.dump.request import DumpRequest, decode_gtid_set, parse_mariadb_gtid_position
from kingbus.relay.replicas.server.served_properties import ClientVisibleProperties
from kingbus.relay.sql.session import Session


def build_identity_only_request(
    command: BinlogDumpCommand | BinlogDumpGtidCommand, session: Session, *, is_server: bool
) -> DumpRequest:
    """Build a `DumpRequest` with only the replica's server id and UUID. It is used to record which replica was refused
    when its binlog request was invalid or not allowed.
    """
    return DumpRequest(
        kind="position",
        non_blocking=_is_non_blocking_dump(command),
        server_id=command.server_id,
        replica_uuid=escape_and_truncate(session.user_variables.replica_uuid),
        is_server=is_server,
    )


def _is_non_blocking_dump(command: BinlogDumpCommand | BinlogDumpGtidCommand) -> bool:
    """Return whether the client wants the binlog stream to end at the newest event instead of waiting for more. As in
    MySQL, server id 0 implies this.
    """
    return bool(command.flags & DumpFlag.NON_BLOCK) or command.server_id == 0


def build_dump_request(
    command: BinlogDumpCommand | BinlogDumpGtidCommand, session: Session, *, is_server: bool = False
) -> DumpRequest:
    """Combine a replica's COM_BINLOG_DUMP or COM_BINLOG_DUMP_GTID command with its session's user variables into a
    `DumpRequest`. Raises MySQLError if the command cannot be served.

    `is_server` says that the client is a database server and not a CDC tool.
    """
    properties = session.properties
    variables = session.user_variables
    gtid_set: ReplicaGtids | None = None
    until: MariadbGtidPosition | None = None
    is_mariadb = properties.flavor == MARIADB
    if is_mariadb and isinstance(command, BinlogDumpGtidCommand):
        raise unknown_command_error()
    if is_mariadb and variables.mariadb_position is not None:
        gtid_set = parse_mariadb_gtid_position(variables.mariadb_position)
        if variables.mariadb_until is not None:
            until = parse_mariadb_gtid_position(variables.mariadb_until)
    elif isinstance(command, BinlogDumpGtidCommand):
        if properties.gtid_mode != "ON":
            raise gtid_mode_not_on_error(properties.gtid_mode)
        gtid_set = decode_gtid_set(command.gtid_set)
    flags = command.flags
    return DumpRequest(
        kind="position" if gtid_set is None else "gtid",
        # A MariaDB replica that uses GTIDs also sends a binlog file and position when it reconnects. Ignore them,
        # because its GTID position takes precedence.
        file_name="" if isinstance(gtid_set, MariadbGtidPosition) else command.file,
        position=FIRST_EVENT_POSITION if isinstance(gtid_set, MariadbGtidPosition) else command.position,
        gtid_set=gtid_set,
        mariadb_capability=variables.mariadb_capability,
        until=until,
        strict=str(variables.get("slave_gtid_strict_mode") or 0) not in {"0", "OFF"},
        ignores_duplicates=str(variables.get("slave_gtid_ignore_duplicates") or 0) not in {"0", "OFF"},
        wants_annotations=is_mariadb and bool(flags & MARIADB_SEND_ANNOTATE_ROWS),
        non_blocking=_is_non_blocking_dump(command),
        # Ignore MySQL's flag for version 2 heartbeat events if the client or the source is MariaDB, where the same bit
        # has another meaning.
        heartbeat_v2_accepted=bool(flags & DumpFlag.USE_HEARTBEAT_EVENT_V2)
        and not variables.uses_mariadb_dump_flags
        and not is_mariadb,
        heartbeat_period_s=variables.heartbeat_period_s,
        checksum=variables.checksum,
        server_id=command.server_id,
        replica_uuid=escape_and_truncate(variables.replica_uuid),
        is_server=is_server,
        rising_names=properties.rising_names if isinstance(properties, ClientVisibleProperties) else None,
        is_connector=isinstance(properties, ClientVisibleProperties) and properties.is_for_connector,
        # Ignore the replica's request for semi-sync if the relay does not offer it, as a MySQL source without the
        # semi-sync plugin would.
        semi_sync=variables.wants_semi_sync and session.offers_semi_sync,
    )
