"""Runs the binlog stream on a replica's connection, reads the replica's semi-sync acknowledgements, and chooses the
error with which the stream ends.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

import trio

from kingbus.base import metrics
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.log import get_logger
from kingbus.cluster.storage.errors import CorruptRecordError
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.protocol.errors import (
    MySQLError,
    ProtocolError,
    duplicate_replica_id_error,
    fatal_dump_error,
    internal_error,
    mariadb_duplicate_replica_id_error,
    next_binlog_purged_error,
)
from kingbus.mysql.protocol.programs import ClientProgram
from kingbus.relay.filtering.changelog_tables import PatternsWithGhostChangelogs
from kingbus.relay.replicas.connections import Connection, RunningDump
from kingbus.relay.replicas.dump.request import STATE_ALL_SENT, DumpProgress, DumpRequest
from kingbus.relay.replicas.server.context import ServerContext
from kingbus.relay.replicas.server.filter_record import record_replica_has_table_filter
from kingbus.relay.replicas.wire.streams import ReplicaStreamWriter, Stream, get_unwrapped_socket

RECEIVE_BUFFER_BYTES = 64 * 1024

_log = get_logger("binlog_server")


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
