"""Builds the protocol commands with which the relay asks a source for a binlog dump that continues where the relay's
own binary log ends.

A command is a pair of the command byte and the body, as PyMySQL sends it.
"""

from dataclasses import replace
from typing import Final

from kingbus.base.pb.command_pb2 import SourceRange
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MYSQL
from kingbus.mysql.binlog.resume import ResumePoint
from kingbus.mysql.protocol.commands import (
    BinlogDumpCommand,
    BinlogDumpGtidCommand,
    RegisterReplicaCommand,
    encode_binlog_dump_command,
    encode_binlog_dump_gtid_command,
    encode_register_replica,
)
from kingbus.mysql.protocol.constants import DumpFlag
from kingbus.mysql.protocol.versions import parse_server_version

# This is the largest position that COM_BINLOG_DUMP can carry, because its field has 32 bits.
_POSITION_MAX: Final = 0xFFFF_FFFF
REPORT_HOST_BYTES_MAX: Final = 60
"""The longest host name that a server accepts from a replica in COM_REGISTER_SLAVE."""


def to_gtid_resume_point(point: ResumePoint) -> ResumePoint:
    """Return a copy of `point`, the place where the relay resumes replication, that resumes by GTID set instead of by
    file and position. This is needed if the source no longer has the binlog file under the known name.
    """
    return replace(point, by_position=False, last_transaction=None, dump_position=FIRST_EVENT_POSITION)


def resume_point_for_header_only_dump(point: ResumePoint) -> ResumePoint:
    """Adapt the point at which the relay resumes replication, for a short dump that fetches only the header events of a
    binlog file.

    This is needed if the source began a dump in the middle of a file whose beginning the relay does not have.
    """
    return replace(to_gtid_resume_point(point), file_name="")


def resume_point_for_range(point: ResumePoint, due: SourceRange) -> ResumePoint:
    """Adapt the point at which a relay without GTIDs resumes to the next range of its place; see
    `relay.state.places`.
    """
    if due.start == FIRST_EVENT_POSITION:
        return replace(resume_point_for_header_only_dump(point), until=due.end)
    return replace(
        point,
        stored_end=point.position,
        position=due.start,
        dump_position=due.start,
        last_transaction=None,
        until=due.end,
    )


def build_dump_from_file_start(file_name: str, *, server_id: int) -> tuple[int, bytes]:
    """Build a COM_BINLOG_DUMP for a file from its beginning, which MariaDB supports too."""
    return by_position(file_name, FIRST_EVENT_POSITION, server_id=server_id)


def by_position(
    file_name: str, position: int, *, server_id: int, flags: DumpFlag = DumpFlag.USE_HEARTBEAT_EVENT_V2
) -> tuple[int, bytes]:
    """Build a COM_BINLOG_DUMP that starts at this file and position."""
    command = BinlogDumpCommand(file=file_name, position=position, flags=flags, server_id=server_id)
    return _split_command_byte_and_body(encode_binlog_dump_command(command))


def build_dump_by_gtid_set_command(
    gtids: GtidSet,
    *,
    server_id: int,
    file_name: str = "",
    position: int = FIRST_EVENT_POSITION,
    flags: DumpFlag = DumpFlag.USE_HEARTBEAT_EVENT_V2,
) -> tuple[int, bytes]:
    """Build a COM_BINLOG_DUMP_GTID for all transactions that are not in the set."""
    command = BinlogDumpGtidCommand(
        file=file_name, position=position, flags=flags, server_id=server_id, gtid_set=gtids.encode()
    )
    return _split_command_byte_and_body(encode_binlog_dump_gtid_command(command))


def _split_command_byte_and_body(payload: bytes) -> tuple[int, bytes]:
    return payload[0], payload[1:]


def clamp_resume_point_to_4gib(point: ResumePoint, version: str, flavor: str = MYSQL) -> ResumePoint:
    """Return the binlog `point` at which the relay resumes replication, moved back to the start of its file if the
    position exceeds 4 GiB and the source cannot start there.

    COM_BINLOG_DUMP has a 32-bit position. COM_BINLOG_DUMP_GTID has 64 bits, but works for this only on MySQL 5.7 or
    later with GTIDs. With other sources the file is read again, and known events are dropped on arrival. Only a huge
    transaction makes a file exceed 4 GiB.
    """
    is_old = flavor == MARIADB or parse_server_version(version).is_mysql_before(5, 7)
    if (is_old or not point.gtid_mode) and point.by_position and point.dump_position > _POSITION_MAX:
        return replace(point, dump_position=FIRST_EVENT_POSITION)
    return point


def mariadb_start_gtid_position(point: ResumePoint) -> str | None:
    """Return the value for MariaDB's `@slave_connect_state` that resumes replication at `point`, or None if replication
    resumes by file and position.
    """
    return None if point.by_position else str(point.mariadb_resume_position)


def build_dump_command(
    point: ResumePoint, *, server_id: int, flavor: str = MYSQL, first_file: str | None = None
) -> tuple[int, bytes]:
    """Build the binlog dump command that continues where the relay's binary log ends (`point`).

    With `first_file`, the command is COM_BINLOG_DUMP of that file; see `choose_start_binlog_file`. That is allowed only
    for an empty relay, and is required for an empty relay without GTIDs.

    A dump by position uses COM_BINLOG_DUMP. Past 4 GiB it uses the GTID form with file name, position and an *empty*
    set, so that nothing is skipped. A dump by GTID uses the GTID form without a file name. MariaDB supports only
    COM_BINLOG_DUMP, where the same flag also requests ANNOTATE_ROWS.
    """
    if flavor == MARIADB and not point.by_position:
        return build_dump_from_file_start("", server_id=server_id)
    if point.by_position and point.dump_position <= _POSITION_MAX:
        return by_position(point.file_name, point.dump_position, server_id=server_id)
    if first_file is not None and not point.by_position:
        return build_dump_from_file_start(first_file, server_id=server_id)
    assert point.gtid_mode, "see `clamp_resume_point_to_4gib`"
    if not point.by_position:
        return build_dump_by_gtid_set_command(point.executed, server_id=server_id)
    return build_dump_by_gtid_set_command(
        GtidSet(), server_id=server_id, file_name=point.file_name, position=point.dump_position
    )


def build_register_replica_body(*, server_id: int, host: str, port: int, is_probe: bool = False) -> bytes:
    """Build the body of COM_REGISTER_SLAVE. User and password stay empty, as with real replicas.

    With `is_probe`, the user is longer than MySQL accepts. The server then checks the account's privilege as usual, and
    afterwards refuses the registration with error 1105.
    """
    name = host.encode()[:REPORT_HOST_BYTES_MAX].decode(errors="ignore")
    command = RegisterReplicaCommand(server_id=server_id, host=name, port=port & 0xFFFF, source_id=0)
    return encode_register_replica(command, user=b"-" * 255 if is_probe else b"")[1:]
