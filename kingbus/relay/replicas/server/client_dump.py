"""Runs the binlog stream on a replica's connection, reads the replica's semi-sync acknowledgements, and chooses the
error with which the stream ends.

The `DumpRequest` is built from the replica's COM_BINLOG_DUMP or COM_BINLOG_DUMP_GTID command and the user variables
that it set beforehand, such as its heartbeat period.

If a replica receives only some tables (`--tables`), that is recorded in the cluster, so that this incomplete server is
never promoted to source.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Final

import trio

from kingbus.base import metrics
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.log import get_logger
from kingbus.base.texts import escape_and_truncate
from kingbus.cluster.storage.errors import CorruptRecordError
from kingbus.mysql.binlog.gtid import GtidSet, ReplicaGtids
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MariadbGtidPosition
from kingbus.mysql.protocol.commands import BinlogDumpCommand, BinlogDumpGtidCommand
from kingbus.mysql.protocol.constants import MARIADB_SEND_ANNOTATE_ROWS, DumpFlag
from kingbus.mysql.protocol.errors import (
    MySQLError,
    ProtocolError,
    duplicate_replica_id_error,
    fatal_dump_error,
    gtid_mode_not_on_error,
    internal_error,
    mariadb_duplicate_replica_id_error,
    next_binlog_purged_error,
    unknown_command_error,
)
from kingbus.mysql.protocol.programs import ClientProgram
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.relay.filtering.changelog_tables import PatternsWithGhostChangelogs
from kingbus.relay.replicas.connections import Connection, RunningDump
from kingbus.relay.replicas.dump.request import (
    STATE_ALL_SENT,
    DumpProgress,
    DumpRequest,
    decode_gtid_set,
    parse_mariadb_gtid_position,
)
from kingbus.relay.replicas.server.context import ServerContext
from kingbus.relay.replicas.server.served_properties import ClientVisibleProperties
from kingbus.relay.replicas.wire.streams import ReplicaStreamWriter, Stream, get_unwrapped_socket
from kingbus.relay.sql.session import Session

RECEIVE_BUFFER_BYTES = 64 * 1024

_log = get_logger("binlog_server")

FILTER_RECORD_RENEW_SECONDS: Final = 1.0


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


class ReplicaBinlogStreamer:
    """Streams binlog events on one replica's connection. The caller, `Client`, sends the final EOF or ERR packet
    afterwards.
    """

    def __init__(self, server: ServerContext, connection: Connection, stream: Stream, request: DumpRequest) -> None:
        self._server = server
        self._connection = connection
        self._stream = stream
        if connection.account_at_login is not None and connection.account_at_login.tables:
            folds = server.properties.variable("lower_case_table_names") not in {None, "0"}
            # Only real replicas also receive gh-ost's changelog tables, so exclude a restored server in a point-in-time
            # recovery.
            is_replica = request.is_server and connection.end is None
            kind = PatternsWithGhostChangelogs if is_replica else TablePatterns
            tables = kind.from_patterns(connection.account_at_login.tables, ignore_case=folds)
            request = replace(request, tables=tables)
        if connection.account_at_login is not None and connection.account_at_login.gtids_sent_as_empty:
            request = replace(
                request, gtids_to_send_empty=GtidSet.decode(connection.account_at_login.gtids_sent_as_empty)
            )
        self._dump = RunningDump(request=request, progress=DumpProgress())

    @property
    def next_sequence(self) -> int:
        """The MySQL sequence id for the EOF or ERR packet that ends the binlog stream."""
        return self._dump.progress.next_sequence

    @contextmanager
    def register_while_running(self) -> Iterator[None]:
        """Show this replica's binlog stream in metrics and status for the duration of the `with` block, and end any
        older stream of the same replica.
        """
        dump, request, thread_id = self._dump, self._dump.request, self._connection.thread_id
        self._server.connections.register_binlog_dump(self._connection, dump)
        metrics.RUNNING_BINLOG_DUMP_COUNT.inc()
        self._update_semi_sync_metrics()
        _log.info(
            "dump begins",
            thread_id=thread_id,
            host=self._connection.host,
            replica_uuid=request.replica_uuid,
            server_id=request.server_id,
        )
        try:
            yield
        finally:
            metrics.RUNNING_BINLOG_DUMP_COUNT.dec()
            self._server.connections.record_binlog_dump_ended(self._connection)
            if request.end is not None and dump.progress.state == STATE_ALL_SENT:
                self._server.finished_recovery_users.add(self._connection.user)
            self._update_semi_sync_metrics()
            _log.info("dump ends", thread_id=thread_id)

    def _update_semi_sync_metrics(self) -> None:
        """Update the semi-sync metrics when a replica's binlog stream starts or ends. The replica's metrics are removed
        only if it has no other stream, as it briefly may after a reconnect.
        """
        dump = self._dump
        if not dump.request.semi_sync:
            return
        connections, measured = self._server.connections, self._server.semi_sync
        measured.set_replica_count(connections.semi_sync_clients())
        if dump.metrics_label in connections.semi_sync_dumps():
            measured.track_unacknowledged_bytes(
                dump.metrics_label, partial(connections.unacknowledged_bytes, dump.metrics_label)
            )
        else:
            measured.remove_replica_metrics(dump.metrics_label)

    async def run(self) -> bool:
        """Send binlog events to the replica until the stream ends, and return True if the caller should send an EOF
        packet. Raises the MySQLError that the caller must send instead.

        Return False if nothing more may be sent, because the replica has disconnected or has received half a packet.
        """
        dump, sink = self._dump, ReplicaStreamWriter(self._stream)
        failure: MySQLError | None = None
        finished = False
        with dump.scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._read_acks_until_disconnect, sink, nursery.cancel_scope)
                try:
                    await record_replica_has_table_filter(self._connection, dump.request, nursery)
                    await self._server.dumper(self._get_served_request(), sink=sink, progress=dump.progress)
                    finished = True
                except MySQLError as error:
                    failure = error
                except CorruptRecordError:
                    # Report damaged binlog data with error 1236, which stops the replica and shows the message. After
                    # any other error it would silently reconnect.
                    failure = fatal_dump_error(
                        "The log of this relay node is damaged, see `kingbus status`. Use another "
                        "node, or start the replica again after the repair"
                    )
                except trio.BrokenResourceError, trio.ClosedResourceError:
                    pass
                except Exception:  # noqa: BLE001 - the replica is told, the others are not touched
                    _log.exception("a dump failed", thread_id=self._connection.thread_id)
                    failure = internal_error("the binlog dump failed with an internal error; the relay's log says why")
                nursery.cancel_scope.cancel()
        if dump.is_replaced_by_newer_dump:
            at, request = dump.progress, dump.request
            is_mariadb = self._server.properties.flavor == MARIADB
            replaced = mariadb_duplicate_replica_id_error if is_mariadb else duplicate_replica_id_error
            failure = replaced(request.file_name, request.position, at.file, at.position)
        elif dump.is_ended_by_purge:
            failure = self._purged_file_error()
        elif dump.refused is not None:
            failure = dump.refused
        if sink.is_broken:
            return False
        if failure is not None:
            dump.failure = failure
            metrics.BINLOG_DUMPS_REFUSED_TOTAL.inc()
            _log.warning(
                "a dump was refused",
                thread_id=self._connection.thread_id,
                host=self._connection.host,
                replica_uuid=dump.request.replica_uuid,
                server_id=dump.request.server_id,
                reason=failure.message,
            )
            raise failure
        return finished

    def _get_served_request(self) -> DumpRequest:
        """Return the request. A single run of mysqlbinlog is served alike with and without --connection-server-id."""
        request = self._dump.request
        is_single_run = request.non_blocking and self._connection.program is ClientProgram.MYSQLBINLOG
        return replace(request, server_id=0) if is_single_run else request

    def _purged_file_error(self) -> MySQLError:
        """Build the error for a replica that was disconnected because its binlog file was purged from this node.

        Error 1236 stops replication for good, so a retryable error is used if the file may still be served from the
        archive. Only the next dump finds that out, since a follower's list of archived files can be old.
        """
        at, request = self._dump.progress, self._dump.request
        if self._server.properties.is_served_from_archive:
            return internal_error("the log was purged during the dump; try again later")
        return next_binlog_purged_error(request.file_name, request.position, at.file, at.position)

    async def _read_acks_until_disconnect(self, sink: ReplicaStreamWriter, gone: trio.CancelScope) -> None:
        """While the binlog is being streamed, read from the replica's connection, and cancel `gone` when the replica
        disconnects.

        Semi-sync acknowledgements are recorded, and other data is ignored, as by a MySQL source.
        """
        dump = self._dump
        try:
            if (plain := get_unwrapped_socket(self._stream)) is not None:
                # Wait for the socket to become readable first. Most replicas never send anything, and waiting in
                # `receive_some` takes 2 kB more memory.
                await trio.lowlevel.wait_readable(plain)
            while data := await self._stream.receive_some(RECEIVE_BUFFER_BYTES):
                if dump.request.semi_sync:
                    dump.semi_sync_acks.receive(data)
        except trio.BrokenResourceError, trio.ClosedResourceError, ProtocolError:
            pass
        finally:
            sink.shorten_send_timeout()
        gone.cancel()


async def record_replica_has_table_filter(connection: Connection, request: DumpRequest, nursery: trio.Nursery) -> None:
    """Record in the cluster that a replica server receives only some tables (`--tables`), so that it is never promoted
    to source. The record is written before the dump begins, and renewed while the dump runs.

    `nursery` runs the renewal, and must end with the dump. Raises MySQLError, also if the list is refused.
    """
    login, session = connection.account_at_login, connection.session
    if login is None or session is None or not (login.tables and request.is_server):
        return
    key = derive_server_identity(request.replica_uuid, request.server_id)
    if login.end is None:  # A recovery has checked its own list.
        await session.properties.administration.check_table_filter(key, login)
    note = partial(session.properties.administration.record_table_filtered_replica, key, login.name)
    await note()
    nursery.start_soon(_keep_renewing_table_filter_record, note)


async def _keep_renewing_table_filter_record(note: Callable[[], Awaitable[None]]) -> None:
    """Keep rewriting the cluster's record that a replica receives only some tables. An operator clears that record by
    declaring the server's data complete again, which must not last while the server still replicates through the
    filter.
    """
    while True:
        await trio.sleep(FILTER_RECORD_RENEW_SECONDS)
        with suppress(MySQLError):
            await note()
