"""Recognizes a reader of the log from one connection to the next. This module does no I/O.

The readers, and what each of them sends, are listed in docs/clients.md.
"""

from typing import Final
from uuid import UUID

from kingbus.mysql.binlog.mariadb_gtid import MYSQL
from kingbus.mysql.protocol.programs import ClientProgram
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.relay.replicas.dump.request import DumpRequest
from kingbus.relay.retention.connectors import RANDOM_SERVER_ID_MIN, Connector
from kingbus.relay.state.retention import ConnectorDump

SNAPSHOT_DUMP_SECONDS_MAX: Final = 10.0
"""Flink CDC's parallel readers use their server ids for short dumps during the snapshot, and never again."""

_SERVER_UUID_VERSION: Final = 1
_RELAY_UUID_VERSION: Final = 5
_GENERATED_UUID_VERSIONS: Final = frozenset({1, 4, 6, 7})
"""The versions that are made of the time or of random bits. A connector may have a new one at every connection."""


def recognize_reader(
    request: DumpRequest, *, user: str, program: ClientProgram, registered_host: str | None, dump_id: int
) -> Connector | str:
    """Return a connector, or the name of a server or relay, or "" for a client for which no files are kept.

    `registered_host` is None if the client has not sent COM_REGISTER_SLAVE.
    """
    uuid, by_id = request.replica_uuid, f"server id {request.server_id}"
    version = _uuid_version(uuid)
    if request.end is not None or not request.server_id:
        return ""
    if request.is_server:
        return derive_server_identity(uuid, request.server_id)
    is_relay = program is ClientProgram.KINGBUS or version == _RELAY_UUID_VERSION
    may_be_server = program is ClientProgram.UNNAMED and version == _SERVER_UUID_VERSION
    if is_relay or may_be_server:
        # These stop at the end of the log only to check something.
        return "" if request.non_blocking else uuid or by_id
    if program is ClientProgram.MYSQLBINLOG and request.non_blocking:
        return ""
    if uuid and version not in _GENERATED_UUID_VERSIONS:
        name = uuid
    elif request.non_blocking and registered_host and request.server_id >= RANDOM_SERVER_ID_MIN:
        name = f"{user} at {registered_host}"
    else:
        name = f"{by_id} of {user}" if user else by_id
    dump = ConnectorDump(
        id=dump_id,
        user=user,
        uuid="" if uuid == name else uuid,
        is_polling=request.non_blocking,
        is_by_position=request.kind == "position",
        needs_rows=program is not ClientProgram.MYSQLBINLOG,
    )
    return Connector(dump=dump, first_name=name, released_name=uuid or by_id, name=name)


def may_be_snapshot_dump(request: DumpRequest, *, program: ClientProgram, flavor: str, seconds: float) -> bool:
    """Return whether a dump that has lasted `seconds` looks like one of Flink CDC's snapshot."""
    is_like_flink = flavor == MYSQL and program is ClientProgram.UNNAMED and not request.replica_uuid
    return is_like_flink and seconds < SNAPSHOT_DUMP_SECONDS_MAX


def _uuid_version(text: str) -> int | None:
    try:
        return UUID(text).version
    except ValueError:
        return None
