"""Refuses a replica that has the same server id or server UUID as the relay's source.

A replica silently skips events that carry its own server id. Normally it detects this conflict when it connects to its
source, but here it sees only the relay's id and UUID. The relay therefore makes the comparison, because the replica
would otherwise lose every transaction without an error.
"""

from collections.abc import Awaitable, Callable
from uuid import UUID

from kingbus.base.pb.record_pb2 import BatchRow, FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EventHeader
from kingbus.mysql.binlog.mariadb_gtid import is_mariadb_domain_server_key
from kingbus.mysql.protocol import errors
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.log.served_rows import PurgedWhileReadingError, ReadableBinlog, decode_cached_gtid_set
from kingbus.relay.replicas.dump.file_heads import read_description
from kingbus.relay.replicas.dump.request import DumpRequest
from kingbus.relay.sql.replica_status import ReplicaStatusValues


async def error_for_duplicate_identity(
    relay: ReadableBinlog, request: DumpRequest, receiver: Callable[[], Awaitable[ReplicaStatusValues | None]] | None
) -> MySQLError | None:
    """Return the error for a replica with the current source's server id or uuid, or None.

    `receiver` returns the status of the relay's own replication, or None if there is no source.
    """
    if not request.is_server:
        return None
    state = relay.state
    if request.replica_uuid in state.source_uuids:
        # The replica has the UUID of a past or present source. Accept a former source that now replicates, but refuse a
        # clone of the server from which the relay is currently replicating.
        status = await receiver() if receiver is not None else None
        if status is None or status.state != "running" or status.source_uuid != request.replica_uuid:
            return None
        return errors.same_server_uuid_error(request.replica_uuid)
    newest = state.files[-1]
    if await _read_file_writer_server_id(relay, newest) != request.server_id:
        return None
    return errors.same_server_id_error(request.server_id, newest.served_name)


async def _read_file_writer_server_id(relay: ReadableBinlog, file: FileRow) -> int:
    """Return the server id in the binlog file's FORMAT_DESCRIPTION event, which identifies the server that wrote the
    file. Return 0 if the file was just purged.
    """
    try:
        return EventHeader.decode(await read_description(relay, file)).server_id
    except PurgedWhileReadingError:
        return 0


def would_skip_same_server_id_events(row: BatchRow, request: DumpRequest, *, is_new: bool) -> bool:
    """Return whether the replica would silently skip transactions in this batch of events that it does not have. A
    replica skips events that carry its own server id.

    Call this only for binlog files written by a server with the replica's server id. `is_new` says that the batch
    arrived after the dump began; transactions under the replica's own uuid are then ones that the replica has just
    written itself.
    """
    if row.first_transaction >= row.packets:
        return False
    gtids, had = decode_cached_gtid_set(row.gtids), request.gtid_set
    if any(map(is_mariadb_domain_server_key, gtids.uuids())):
        # MariaDB's GTIDs have no server uuid to tell two servers with one id apart. So refuse only for newly arrived
        # transactions, since older ones may be the replica's own, from its time as the source.
        return is_new and (had is None or not had.contains(gtids))
    if isinstance(had, GtidSet):
        gtids = gtids.subtract(had)
    elif not gtids:
        return True  # The transactions have no GTIDs, so assume that the replica lacks them.
    if is_new or had is None:
        return bool(gtids.uuids() - _parse_replica_uuid_as_set(request))
    return bool(gtids)


def _parse_replica_uuid_as_set(request: DumpRequest) -> set[bytes]:
    try:
        return {UUID(request.replica_uuid).bytes}
    except ValueError:
        return set()
