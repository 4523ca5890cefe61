"""Decides which binlog events are sent to a replica or skipped, and when its running stream must end with an error.

The behaviour follows MySQL's Binlog_sender. This module does no I/O: it returns packet ranges and generated events,
which `dump` sends. Four rules need care:
* After events that are skipped, because the replica has them or the relay never received them, one
  heartbeat reports the new position before the next event or at the end of the binlog.
* A replica that computes its position by adding up event lengths ignores the position in a
  heartbeat, and must be moved with a ROTATE.
* As on a MySQL source, everything between a skipped transaction and the next GTID event is skipped
  too, except a ROTATE.
* If the client sees the next binlog file under a different name than the source's, the stored
  ROTATE is rewritten with that name. Its log_pos is adjusted, so that the event still starts at the
  stored position.
"""

import math
from dataclasses import replace
from typing import Final

from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.pb.command_pb2 import FileStart
from kingbus.base.pb.record_pb2 import BatchRow, FileRow
from kingbus.mysql.binlog.artificial import add_checksum, rewrite_format_description_for_dump
from kingbus.mysql.binlog.checksum import CRC_BYTES, ChecksumAlgorithm
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import RotateEvent
from kingbus.mysql.binlog.gtid import GtidSet, SkippedGtids
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION, BytesLike, EventHeader
from kingbus.mysql.binlog.mariadb import FLAG_UNTIL_REACHED, decode_gtid_list
from kingbus.mysql.binlog.mariadb_gtid import (
    MariadbGtidPosition,
    MariadbSkippedGtids,
    is_mariadb_domain_server_key,
    split_domain_server_key,
)
from kingbus.mysql.binlog.mariadb_order import mariadb_position_at_end
from kingbus.mysql.protocol import errors
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import IndexedBatchMetadata, ReadOnlyChannelState, decode_cached_gtid_set
from kingbus.relay.replicas.dump.adapter import MariadbEventAdapter, TransactionEmptier
from kingbus.relay.replicas.dump.gap_stops import error_for_gap_before_file
from kingbus.relay.replicas.dump.made_events import (
    HEARTBEAT_V1_POSITION_MAX,
    ArtificialEventBuilder,
    DumpOutputPiece,
    GeneratedEvent,
    StoredPacketRange,
    rewrite_rotate_file_name,
)
from kingbus.relay.replicas.dump.mariadb_start import error_for_new_domain
from kingbus.relay.replicas.dump.next_packets import NewlyCommittedPackets, SharedPackets
from kingbus.relay.replicas.dump.reader_memory import EventConversion, ReaderMemory
from kingbus.relay.replicas.dump.readers_log import ReadersLog
from kingbus.relay.replicas.dump.request import DumpRefusedError, DumpRequest, refused
from kingbus.relay.replicas.dump.same_server import would_skip_same_server_id_events
from kingbus.relay.replicas.dump.start import DumpStartPosition, ReplicaAheadOfRelay, WaitForFirstFile
from kingbus.relay.state.changes import VisibleEnd
from kingbus.relay.state.source_variables import position_before_log

PHASE_BYTES_MIN: Final = 8 << 20
"""Stored packets can be sent unchanged only if their MySQL sequence numbers are the ones that the replica expects.
Inserting up to 255 heartbeats achieves that, but costs about 20 kB and a millisecond. So heartbeats are inserted only
if this many bytes of the binlog file follow, and at most once per this many bytes.
"""


class DumpSession:
    """Tracks one replica's position in the binlog, and decides which events are sent to it and which are skipped.

    Call `start` until it returns a `DumpStartPosition`, then call `open_stream_at_position`, and then pass in the
    batches of events in binlog order.
    """

    def __init__(self, request: DumpRequest, *, server_id: int) -> None:
        self._request = request
        self._made = ArtificialEventBuilder(request, server_id=server_id)
        self.server_id = server_id
        self._adapter = MariadbEventAdapter(request)
        self._memory = ReaderMemory(request)
        self._emptier = TransactionEmptier(request.gtids_to_send_empty) if request.gtids_to_send_empty else None
        self._excluded: SkippedGtids | None = request.gtid_set
        self._given_up = GtidSet()
        self._window: MariadbSkippedGtids | None = None
        if isinstance(request.gtid_set, MariadbGtidPosition):
            self._excluded = self._window = MariadbSkippedGtids(request.gtid_set, request.until)
        # The binlog file and position at which the replica's stream started, kept because MySQL's error texts quote
        # them.
        self._first_file = ""
        self._first_position = 0
        self._newest_file_at_start = 0
        # Whether the current binlog file may have MariaDB event types that this client does not understand.
        self._adapts = False
        # This is true if the current file was written by a server with the replica's server id.
        self._shares_id = False
        self._has_position = isinstance(request.gtid_set, MariadbGtidPosition)
        # The number of the binlog file, and the position in it, up to which events were sent to the replica or skipped.
        self.file = 0
        self.position = 0
        self._skipping = False
        self._owes_heartbeat = False
        # Whether the replica has already read part of the current binlog file on an earlier connection, and so has seen
        # its FORMAT_DESCRIPTION event.
        self._was_here = False
        # The MariaDB replica's GTID (server id, sequence number) in each replication domain for which the relay has no
        # transactions yet. Each is checked when its domain first appears.
        self._unknown_domains: dict[int, tuple[int, int]] = {}
        # The binlog file number and position at which heartbeats were last inserted to make the connection's packet
        # sequence ids match those of the stored packets.
        self._phased = 0, 0
        self._inspected: IndexedBatchMetadata | None = None
        # This caches whether the batch of events in `_inspected` has transactions that the replica must not be sent.
        self._met = False

    @property
    def artificial_events(self) -> ArtificialEventBuilder:
        """The object that builds heartbeat, ROTATE and similar events for this replica, in the format of the current
        binlog file.
        """
        return self._made

    @property
    def conversion(self) -> EventConversion | None:
        """How the output must change the current file's events, from the FORMAT_DESCRIPTION on, or None."""
        return self._memory.conversion

    def start(
        self, state: ReadOnlyChannelState, *, caught_up: bool = False, now: float = math.inf
    ) -> DumpStartPosition | ReplicaAheadOfRelay | WaitForFirstFile:
        """Decide at which binlog file and position the replica's stream starts, or that the replica must wait. Raises
        DumpRefusedError if it must be refused. See `ReadersLog.locate`.
        """
        self._drop_restored_gtids(state)
        self._newest_file_at_start = state.visible.file
        return ReadersLog(state, self._request.rising_names).locate(self._request, caught_up=caught_up, now=now)

    def _drop_restored_gtids(self, state: ReadOnlyChannelState) -> None:
        """Serve a MariaDB domain from its beginning if the replica has the source's own backup."""
        had = self._request.gtid_set
        if self._window is None or not isinstance(had, MariadbGtidPosition):
            return
        rest = dict(had.last)
        for domain, gtid in position_before_log(state.source, state.executed).last.items():
            if rest.get(domain) == gtid:
                del rest[domain]
                self._window.had.ahead.pop(domain, None)
                self._unknown_domains.pop(domain, None)
        self._request = replace(self._request, gtid_set=MariadbGtidPosition(rest))

    def skip_gtids_declared_lost(self, given_up: GtidSet) -> None:
        """Make the dump skip the transactions that an operator declared lost (`given_up`). This takes effect with the
        next transaction, and only if the replica uses GTIDs.
        """
        if given_up == self._given_up:
            return
        self._given_up, self._inspected = given_up, None
        if self._window is not None:
            self._window.given_up = given_up
        else:
            self._excluded = self._request.gtids_to_skip(given_up)

    def build_events_for_waiting_client(
        self, name: str, position: int, file: FileRow, format_description: BytesLike
    ) -> list[GeneratedEvent]:
        """Build the ROTATE and FORMAT_DESCRIPTION events for a replica whose dump cannot start yet.
        A replica accepts heartbeats only after these two events.

        The events put the replica at the binlog file `name` and `position`, with the event format of `file`.
        `open_stream_at_position` may be called afterwards.
        """
        rotate = self._made.build_rotate_to_file(FileRow(served_name=name), position)
        start = file.start
        if self._memory.needs_added_checksums(file):
            start = FileStart(checksum_algorithm=ChecksumAlgorithm.CRC32, event_types=start.event_types)
            format_description = add_checksum(format_description)
        self._made.set_format_description(start, format_description)
        self.position = position
        described = rewrite_format_description_for_dump(format_description, log_pos=0)
        return [rotate, GeneratedEvent(event=described)]

    def open_stream_at_position(self, begin: DumpStartPosition, format_description: BytesLike) -> list[GeneratedEvent]:
        """Position the replica's stream at `begin`, and return the events to send first: a ROTATE and, if the stream
        starts in the middle of the binlog file, a copy of that file's `format_description` event.
        """
        file, position = begin.file, begin.position
        if begin.completed_gtids is not None:
            self._request = replace(self._request, gtid_set=begin.completed_gtids)
            self._excluded = self._request.gtids_to_skip(self._given_up)
        self._first_file, self._first_position = file.served_name, position
        self.file, self.position = file.ordinal, position
        timestamp = self._memory.start_in(
            file, format_description, is_newest=file.ordinal >= self._newest_file_at_start
        )
        events = [self._made.build_rotate_to_file(file, position, timestamp=timestamp)]
        self._set_format_description(file.start, format_description)
        if isinstance(self._request.gtid_set, MariadbGtidPosition):
            had = self._request.gtid_set.last
            self._unknown_domains = {domain: had[domain] for domain in begin.unknown_domains}
            assert self._window is not None
            for domain in begin.domains_after_gap:
                self._window.had.ahead.pop(domain, None)
            self._was_here = self._is_before_replica_start_gtid()
        if position == FIRST_EVENT_POSITION:
            return events
        stored_log_pos = EventHeader.decode(format_description).log_pos
        described = rewrite_format_description_for_dump(
            format_description,
            # Set log_pos to 0 for a replica that uses file and position, which would otherwise move its position back
            # to the end of this FORMAT_DESCRIPTION event.
            log_pos=0 if self._excluded is None or file.cut_position else stored_log_pos,
        )
        return [*events, GeneratedEvent(event=described)]

    @property
    def needs_first_gtid_of_file(self) -> bool:
        """Whether the dump must look up the first GTID of its starting binlog file and pass it to
        `record_first_gtid_of_file`. That is needed for a MySQL replica that uses GTID auto-positioning.
        """
        request = self._request
        return isinstance(request.gtid_set, GtidSet) and not request.file_name

    def record_first_gtid_of_file(self, transaction: tuple[bytes, str, int]) -> None:
        """Infer from `transaction`, the first GTID of the starting binlog file, whether the replica has read part of
        that file before.

        If so, the file's FORMAT_DESCRIPTION event is later sent in modified form. The original could signal a source
        restart, and make the replica drop temporary tables that are still in use.
        """
        excluded = self._excluded
        self._was_here = excluded is not None and excluded.contains_gtid(*transaction)

    def are_unsent_events_still_stored(self, state: ReadOnlyChannelState) -> bool:
        """Return whether the relay still has all binlog events from this replica's current position on, that is, none
        of them has been purged.
        """
        file = state.file(self.file)
        if file is not None:
            return file.cut_position <= self.position
        following = state.file(self.file + 1)
        return self._made.has_rotated and following is not None and not following.cut_position

    def enter_next_file(
        self, file: FileRow, *, left: FileRow | None, format_description: BytesLike = b""
    ) -> list[GeneratedEvent]:
        """Move the replica's position to the start of the next binlog `file`, and return the generated events, such as
        a ROTATE, that announce the change.

        `left` is the previous file, or None if it has been purged; the first returned events may still refer to it.
        `format_description` is the new file's FORMAT_DESCRIPTION event.
        """
        assert file.ordinal == self.file + 1
        end_position = self.position if left is None else left.end_position
        events = [] if self._request.sums_event_lengths_for_position else self._move_to_file_end(end_position)
        self._owes_heartbeat, self._was_here = False, self._is_before_replica_start_gtid()
        self.file, self.position = file.ordinal, FIRST_EVENT_POSITION
        self._skipping = False
        timestamp = self._memory.enter(file, format_description)
        events.append(self._made.build_rotate_to_file(file, FIRST_EVENT_POSITION, timestamp=timestamp))
        self._set_format_description(file.start, format_description)
        return events

    def error_for_gap_before_file(self, file: FileRow, *, is_new: bool) -> DumpRefusedError | None:
        """Return the error that stops the replica before the binlog `file` if it needs earlier transactions that the
        relay never received, and otherwise None.

        `is_new` says that the file arrived after the replica connected, in which case a MySQL GTID replica is only made
        to reconnect.
        """
        request = self._request
        may_be_stale = is_new and request.is_server and isinstance(request.gtid_set, GtidSet)
        return error_for_gap_before_file(request, file, self._excluded, may_be_stale=may_be_stale)

    def error_for_no_checksum_support(
        self, file: FileRow, description_bytes: int, *, is_new: bool = False
    ) -> DumpRefusedError | None:
        """Return an error if the binlog `file` has event checksums but the client has not announced checksum support,
        and otherwise None.

        Such a client would mistake the checksum for event data. The error is sent after the ROTATE event for this file.
        If the file arrived during the dump (`is_new`), the client is only made to reconnect: libraries announce their
        support only after they were told that the log has checksums.
        """
        if self._request.checksum is not None or not file.start.checksum_algorithm:
            return None
        if is_new:
            return refused(errors.reconnect_for_checksums_error())
        end = FIRST_EVENT_POSITION + description_bytes
        return refused(errors.checksum_unsupported_error(file.served_name, self._first_position, end))

    def build_mid_event_position_error(self) -> DumpRefusedError:
        """Build the error for a replica that asked to start at a binlog position in the middle of an event."""
        return refused(errors.position_inside_event_error(self._first_file, self._first_position, self._first_position))

    def purged(self) -> DumpRefusedError:
        """Build the error for a replica whose current binlog file was purged before it had read the whole file."""
        return refused(
            errors.next_binlog_purged_error(self._first_file, self._first_position, self._made.file_name, self.position)
        )

    def _set_format_description(self, start: FileStart, format_description: BytesLike) -> None:
        self._made.set_format_description(start, format_description)
        self.set_tables(self._request.tables)
        writer = EventHeader.decode(format_description).server_id if format_description else 0
        self._shares_id = self._request.is_server and writer == self._request.server_id

    def set_tables(self, tables: TablePatterns | None) -> None:
        """Note by which list the output filters the following events."""
        if tables is not self._request.tables:
            self._request = replace(self._request, tables=tables)
        # With a table filter, `TableFilteredDumpOutput` replaces unsupported MariaDB events itself, after filtering.
        self._adapts = self._made.is_mariadb and self._adapter.client_needs_event_rewriting and tables is None

    def error_for_same_server_id(self, row: IndexedBatchMetadata, *, is_new: bool) -> DumpRefusedError | None:
        """Return an error if the batch of binlog events `row` has transactions that the replica needs but would
        silently skip, because they carry its own server id. Otherwise return None.
        """
        if not self._shares_id or not would_skip_same_server_id_events(row.batch_row, self._request, is_new=is_new):
            return None
        return refused(errors.same_server_id_error(self._request.server_id, self._made.file_name))

    def may_dump_end_in_batch(self, row: IndexedBatchMetadata, *, is_new: bool) -> bool:
        """Return whether the dump may end within the batch of events that `row` describes, either with an error or
        because a MariaDB replica reaches its START SLAVE UNTIL position.
        """
        until = self._window.until if self._window is not None else None
        return (
            (
                until is not None
                and bool(until.ahead)
                and until.is_target_reached_in(decode_cached_gtid_set(row.batch_row.gtids))
            )
            or self.find_new_gtid_domain_in_batch(row) is not None
            or self.error_for_same_server_id(row, is_new=is_new) is not None
        )

    def update_gtid_positions_for_file(self, file: FileRow, state: ReadOnlyChannelState) -> None:
        """Record which of a MariaDB replica's start and stop GTIDs precede the binlog file `file`.
        Call this before the dump starts in that file or moves on to it.
        """
        window = self._window
        if window is not None and any(tracker.ahead for tracker in window.places):
            before = decode_cached_gtid_set(state.previous_gtids(file))
            for tracker in window.places:
                tracker.advance_to_file_start(before, mariadb_position_at_end(before, file.fallen))

    def batch_has_start_or_until_gtid(self, row: IndexedBatchMetadata) -> bool:
        """Return whether the batch of binlog events `row` reaches a MariaDB replica's start GTID or its START SLAVE
        UNTIL GTID. If so, the caller must read the batch and pass it to `locate_start_and_until_gtids`.
        """
        window = self._window
        return window is not None and any(
            tracker.ahead and tracker.is_target_reached_in(decode_cached_gtid_set(row.batch_row.gtids))
            for tracker in window.places
        )

    def locate_start_and_until_gtids(self, row: IndexedBatchMetadata, batch: DecodedEventBatch) -> None:
        """Find where a MariaDB replica's start GTID and START SLAVE UNTIL GTID lie in this batch of binlog events. Only
        transactions between these two GTIDs are sent, and their order is not known from the batch's GTID set alone.
        """
        assert self._window is not None
        self._inspected = None
        for tracker in self._window.places:
            tracker.advance_over_transactions(batch.list_gtid_ranges_before(row.batch_row.packets))

    def _is_before_replica_start_gtid(self) -> bool:
        """Return whether the stream is still before a MariaDB replica's start GTID in some replication domain, so that
        it is passing transactions which the replica already has.
        """
        window = self._window
        return window is not None and bool(window.had.ahead.keys() - self._unknown_domains.keys())

    def find_new_gtid_domain_in_batch(self, row: IndexedBatchMetadata) -> int | None:
        """Return a MariaDB replication domain that is part of the replica's GTID position and appears in the relay's
        log for the first time in this batch of events, or None. The replica's GTID in that domain must then be checked
        with `check_replica_gtid_in_new_domain`.
        """
        if self._unknown_domains:
            for uuid in decode_cached_gtid_set(row.batch_row.gtids).uuids():
                if is_mariadb_domain_server_key(uuid) and split_domain_server_key(uuid)[0] in self._unknown_domains:
                    return split_domain_server_key(uuid)[0]
        return None

    def check_replica_gtid_in_new_domain(self, domain: int, state: ReadOnlyChannelState) -> None:
        """Check a MariaDB replica's GTID in a replication `domain` whose first transaction has just reached the relay.
        Raises DumpRefusedError if that GTID is not in the binlog.
        """
        self._drop_restored_gtids(state)
        if domain not in self._unknown_domains:
            return
        refusal = error_for_new_domain(domain, self._unknown_domains.pop(domain), state.executed)
        if refusal is not None:
            raise refused(refusal)

    def skip_row_if_not_needed(self, row: IndexedBatchMetadata, first: int, file: FileRow) -> bool:
        """Skip the batch of events that `row` describes, from packet `first` on, if the replica already has all of its
        transactions. Return whether the batch was skipped.

        A skipped batch need not be read from disk. The last batch of a binlog file is never skipped, because it may end
        with a ROTATE.
        """
        if self._excluded is None or row.index >= file.last_index:
            return False
        if not self._skipping and (first or row.batch_row.first_transaction):
            return False
        gtids = decode_cached_gtid_set(row.batch_row.gtids)
        if gtids:
            if not self._has_skipped_gtids(row) or not self._excluded.contains(gtids):
                return False
        elif row.batch_row.first_transaction < row.batch_row.packets:
            return False  # Anonymous transactions are in no GTID set, so they are never skipped.
        self._move_to_batch_start(row.batch_row, first, file)
        self._skipping = True
        self._owes_heartbeat = True
        self.position = row.batch_row.end_position
        return True

    def select_pieces_to_send(
        self,
        row: IndexedBatchMetadata,
        batch: DecodedEventBatch,
        first: int,
        file: FileRow,
        state: ReadOnlyChannelState,
    ) -> list[DumpOutputPiece]:
        """Decide what the replica is sent for one batch of binlog events, from packet `first` on.
        Return the ranges of stored packets that the replica lacks, together with the artificial events that must go
        between them.
        """
        last = row.batch_row.packets
        assert 0 <= first < last <= batch.count
        assert row.batch_row.file == self.file
        self._move_to_batch_start(row.batch_row, first, file)
        pieces: list[DumpOutputPiece] = []
        for start, end, send in self._split_by_skipped_gtids(row, batch, first, last):
            if not send:
                self._skipping = self._owes_heartbeat = True
                continue
            self._skipping = False
            if self._owes_heartbeat:
                self.position = batch.get_event_binlog_position(start)
                pieces += self.build_position_events_after_skip()
            pieces.append(StoredPacketRange(first=start, last=end))
        self.position = row.batch_row.end_position
        if batch.event_type(last - 1) == EventType.ROTATE:
            self._forward_rotate_event(pieces, batch, last - 1, file, state)
        if (
            row.batch_row.start_position == FIRST_EVENT_POSITION
            and not first
            and self._has_seen_format_description(batch)
        ):
            pieces = self._replace_format_description(pieces, batch)
        if self._emptier is not None:
            pieces = self._emptier.empty_omitted_transactions(pieces, batch, crc=self._made.crc)
        return self._adapter.adapt_unsupported_events(pieces, batch, crc=self._made.crc) if self._adapts else pieces

    def _has_seen_format_description(self, batch: DecodedEventBatch) -> bool:
        """Return whether the replica has read part of this binlog file before, and so has already seen its
        FORMAT_DESCRIPTION event. `batch` is the file's first batch of events.

        A MariaDB replica has done so if its GTID position is beyond the file's GTID_LIST event.
        """
        had = self._request.gtid_set
        if self._was_here or not isinstance(had, MariadbGtidPosition):
            return self._was_here
        if batch.count < 2 or batch.event_type(1) != EventType.GTID_LIST:
            return False
        before = decode_gtid_list(batch.event(1), crc_bytes=CRC_BYTES if self._made.crc else 0)
        known = {each: end for each, end in had.last.items() if each not in self._unknown_domains}
        return not MariadbGtidPosition.from_gtid_set(before).is_at_or_past(MariadbGtidPosition(known))

    def _replace_format_description(
        self, pieces: list[DumpOutputPiece], batch: DecodedEventBatch
    ) -> list[DumpOutputPiece]:
        """In the events `pieces` that are about to be sent, replace the binlog file's FORMAT_DESCRIPTION with a copy
        that does not signal a source restart.

        Otherwise a replica that has read part of this file before would drop temporary tables that it still needs. A
        MySQL source does the same.
        """
        head = pieces[0]
        assert isinstance(head, StoredPacketRange) and not head.first, "a description is never left out"
        description = batch.event(0)
        log_pos = EventHeader.decode(description).log_pos
        made = rewrite_format_description_for_dump(description, log_pos=log_pos)
        rest = [StoredPacketRange(first=1, last=head.last)] if head.last > 1 else []
        return [GeneratedEvent(event=made), *rest, *pieces[1:]]

    def can_send_row_unchanged(self, row: IndexedBatchMetadata, first: int, file: FileRow) -> bool:
        """Return whether the replica can be sent the whole batch of events that `row` describes, exactly as it is
        stored on disk.

        The batch then need not be read into memory; call `advance_past_batch` after sending it. The result is False for
        the last batch of a binlog file, which may end with a ROTATE.
        """
        each = row.batch_row
        if first or not each.HasField("first_sequence") or row.index >= file.last_index:
            return False
        if self._adapts or self._emptier is not None or self.conversion is not None:
            return False
        if each.start_position == FIRST_EVENT_POSITION and (self._has_position or self._was_here):
            return False
        if self._skipping or self._owes_heartbeat or each.start_position != self.position:
            return False
        return not self._has_skipped_gtids(row)

    def _has_skipped_gtids(self, row: IndexedBatchMetadata) -> bool:
        """Return whether the batch of binlog events `row` has any transaction that must not be sent, for example
        because the replica already has it. The result for the latest batch is cached.
        """
        if self._inspected is not row:
            self._inspected = row
            excluded = self._excluded
            self._met = excluded is not None and excluded.meets(decode_cached_gtid_set(row.batch_row.gtids))
        return self._met

    def skips(self, gtid: tuple[bytes, str, int] | None) -> bool:
        """Return whether the replica is not sent this transaction, as when it already has it."""
        return self._excluded is not None and gtid is not None and self._excluded.contains_gtid(*gtid)

    def advance_past_batch(self, row: IndexedBatchMetadata) -> None:
        """Move the dump's binlog position to the end of a batch of events that was sent completely."""
        self.position = row.batch_row.end_position

    def count_sequence_alignment_heartbeats(self, row: IndexedBatchMetadata, file: FileRow, sequence: int) -> int:
        """Return how many heartbeats must be sent first so that the batch's stored packets have the MySQL sequence
        numbers that the replica expects, and can be sent unchanged.

        `sequence` is the number of the next packet. The result is 0 if no heartbeats are needed or allowed: only a
        replica that asked for heartbeats gets them, and only if enough of the binlog file follows.
        """
        missing = (row.batch_row.first_sequence - sequence) & 0xFF
        asked_for = bool(self._request.heartbeat_period_s)
        fits_heartbeat = self._made.uses_heartbeat_v2 or file.end_position <= HEARTBEAT_V1_POSITION_MAX
        if not (missing and asked_for and fits_heartbeat):
            return 0
        if self.position == FIRST_EVENT_POSITION or file.end_position - self.position < PHASE_BYTES_MIN:
            return 0
        if self._phased[0] == self.file and self.position - self._phased[1] < PHASE_BYTES_MIN:
            return 0
        return missing

    def build_alignment_heartbeats(self, count: int) -> list[GeneratedEvent]:
        """Build `count` heartbeat events to send to the replica between two transactions.

        Each heartbeat uses up one MySQL packet sequence id, so that the following stored packets already have the ids
        that the replica expects and need no renumbering.
        """
        self._phased = self.file, self.position
        return [self.build_heartbeat_event()] * count

    def insert_alignment_heartbeats(
        self, row: IndexedBatchMetadata, batch: DecodedEventBatch, count: int
    ) -> list[DumpOutputPiece]:
        """Return all stored packets of the batch, with `count` heartbeats inserted before the first transaction that
        starts in the batch. The heartbeats make the later packets' stored sequence numbers correct; see
        `count_sequence_alignment_heartbeats`.
        """
        last, end = row.batch_row.packets, row.batch_row.end_position
        starts = batch.transaction_packets
        if not count or not len(starts):
            self.position = end
            return [StoredPacketRange(first=0, last=last)]
        start = int(starts[0])
        self.position = batch.get_event_binlog_position(start)
        beats = self.build_alignment_heartbeats(count)
        self.position = end
        return [StoredPacketRange(first=0, last=start), *beats, StoredPacketRange(first=start, last=last)]

    def can_use_shared_packets(self, visible: VisibleEnd) -> bool:
        """Return whether this replica can be sent the same new packets as all other caught-up replicas. The replica
        must have received everything up to the end of the log (`visible`), and must need no checks of its own on later
        events.
        """
        is_there = (self.file, self.position) == (visible.file, visible.position)
        inspects = self._shares_id or self._request.until or self._emptier is not None or self.conversion is not None
        owes_events = self._owes_heartbeat or self._made.awaits_description
        return is_there and not owes_events and not inspects

    def take(self, packets: NewlyCommittedPackets) -> SharedPackets | None:
        """Advance the dump's position past newly committed packets that were prepared for all caught-up replicas, and
        return the packets without the MariaDB events that this replica does not know.

        Return None if the packets must be examined individually, as when the replica already has some of their GTIDs.
        Call this only if `can_use_shared_packets` is true.
        """
        if self._skipping and not packets.begins_transaction:
            return None
        if self._excluded is not None:
            unknown = self._unknown_domains
            for uuid, tag, first, last in packets.gtid_ranges:
                if uuid and self._excluded.overlaps_range(uuid, tag, first, last):
                    return None
                if unknown and is_mariadb_domain_server_key(uuid) and split_domain_server_key(uuid)[0] in unknown:
                    return None
        self._skipping = False
        self.position = packets.end.position
        if not self._adapts:
            return packets.stored
        request = self._request
        return packets.stored.adapt_for_mariadb_client(
            request.mariadb_capability, annotate=request.wants_annotations, crc=self._made.crc
        )

    def _split_by_skipped_gtids(
        self, row: IndexedBatchMetadata, batch: DecodedEventBatch, first: int, last: int
    ) -> list[tuple[int, int, bool]]:
        excluded = self._excluded
        if excluded is None:
            return [(first, last, True)]
        follows = self._skipping and (first or row.batch_row.first_transaction)
        if not follows and not self._has_skipped_gtids(row):
            return [(first, last, True)]
        return batch.split_into_send_and_skip_ranges(first, last, excluded, skipping=self._skipping)

    def _forward_rotate_event(
        self,
        pieces: list[DumpOutputPiece],
        batch: DecodedEventBatch,
        packet: int,
        file: FileRow,
        state: ReadOnlyChannelState,
    ) -> None:
        """Add the ROTATE event that ends a binlog file to the output `pieces`, even if the transactions before it were
        skipped. The event is rewritten if this client sees the next file under a different name.
        """
        event = batch.event(packet)
        crc_bytes = CRC_BYTES if self._made.crc else 0
        rotate = RotateEvent.decode(event, crc_bytes=crc_bytes)
        self._memory.note_rotate(rotate.file_name)
        served_name = self._made.next_file_name_for_client(
            file, state.get_next_served_file_name(file, rotate.file_name)
        )
        is_sent = bool(pieces) and isinstance(pieces[-1], StoredPacketRange) and pieces[-1].last > packet
        if is_sent:
            sent = pieces.pop()
            assert isinstance(sent, StoredPacketRange)
            if sent.first < packet:
                pieces.append(StoredPacketRange(first=sent.first, last=packet))
        elif self._owes_heartbeat:
            behind, self.position = self.position, batch.get_event_binlog_position(packet)
            pieces += self.build_position_events_after_skip()
            self.position = behind
        if served_name == rotate.file_name:
            if pieces and isinstance(pieces[-1], StoredPacketRange) and pieces[-1].last == packet:
                pieces[-1] = StoredPacketRange(first=pieces[-1].first, last=packet + 1)
            else:
                pieces.append(StoredPacketRange(first=packet, last=packet + 1))
        else:
            pieces.append(GeneratedEvent(event=rewrite_rotate_file_name(event, served_name, crc=self._made.crc)))
        self._owes_heartbeat = False
        self._made.file_name = served_name
        self._made.has_rotated = True

    def _move_to_batch_start(self, row: BatchRow, first: int, file: FileRow) -> None:
        """Move the dump's binlog position to the start of the batch of events `row`. The position changes only across a
        recorded gap (a part of the file that the relay never received), and the replica must then be told its new
        position.
        """
        if first or row.start_position == self.position:
            return
        start, end = self.position, row.start_position
        known = any(gap.start <= start and end <= gap.end for gap in file.gaps)
        assert start < end and known, f"rows of {file.name} are not contiguous: {start} to {end}"
        self.position = end
        self._owes_heartbeat = True

    @property
    def was_last_event_skipped(self) -> bool:
        """Whether the latest binlog event was skipped instead of sent to the replica. A heartbeat may then be sent,
        because the replica is not in the middle of a transaction.
        """
        return self._skipping

    def events_at_end_of_log(self, visible: VisibleEnd) -> list[GeneratedEvent]:
        """Return the events to send when the replica has reached `visible`, the end of the binlog.
        If the last events were skipped, a heartbeat or similar event reports the new position; otherwise the list is
        empty.
        """
        if visible.file != self.file:
            return []
        request, made = self._request, self._made
        is_by_position = (request.is_server or request.is_library) and request.kind == "position"
        if is_by_position and made.is_mariadb and visible.position > self.position:
            # The binlog file ends in a part that the relay never received. Move a MariaDB reader past that part with
            # a ROTATE. A replica ignores the position in a heartbeat, a library may get none, and an offset before that
            # part has two meanings.
            self.position, self._owes_heartbeat = visible.position, False
            return made.build_position_reset_events(self.position)
        return self._move_to_file_end(visible.position)

    def _move_to_file_end(self, end_position: int) -> list[GeneratedEvent]:
        """Advance the replica's position to `end_position`, the end of the current binlog file, and return the events
        that report any jump. A jump occurs if the file's last events were skipped, or never received by the relay.
        """
        if end_position > self.position:
            self.position = end_position
            self._owes_heartbeat = True
        return self.build_position_events_after_skip()

    def build_position_events_after_skip(self) -> list[GeneratedEvent]:
        """If binlog events were skipped since the last event sent, return the heartbeat, GTID_LIST or ROTATE that tells
        the replica its new position. Otherwise return an empty list.
        """
        if not self._owes_heartbeat:
            return []
        self._owes_heartbeat = False
        if isinstance(self._request.gtid_set, MariadbGtidPosition) and not self._made.has_rotated:
            # Like a MariaDB source, report the binlog position after skipped events with an artificial GTID_LIST event
            # that repeats the replica's GTID position.
            return [self._made.gtid_list(self._request.gtid_set, self.position)]
        if self._request.sums_event_lengths_for_position and not self._made.has_rotated:
            return self._made.build_position_reset_events(self.position)
        return [self.build_heartbeat_event()] if self.may_send_extra_heartbeat else []

    def build_stop_event_if_until_reached(self) -> GeneratedEvent | None:
        """If a MariaDB replica has reached its START SLAVE UNTIL position, return the GTID_LIST event that tells it to
        stop. Otherwise return None.

        Call this only between transactions, because the last transaction may span several batches of events.
        """
        until, window = self._request.until, self._window
        if until is None or window is None or window.until is None or window.until.ahead:
            return None
        return self._made.gtid_list(until, self.position, FLAG_UNTIL_REACHED)

    @property
    def can_send_heartbeat(self) -> bool:
        """Whether the replica accepts a heartbeat at its current binlog position."""
        return self._made.can_send_heartbeat(self.position)

    @property
    def may_send_extra_heartbeat(self) -> bool:
        """Whether this client tolerates a heartbeat event outside its regular heartbeat period, for example to report
        its position after skipped events.
        """
        if self._made.is_mariadb and not self._request.heartbeat_period_s:
            # A MariaDB server sends no unrequested heartbeats, and mariadb-binlog fails if it gets one.
            return False
        return self._made.can_send_heartbeat(self.position)

    def build_heartbeat_event(self) -> GeneratedEvent:
        """Build a heartbeat event with the replica's current binlog file and position. Call this only if
        `can_send_heartbeat` is true.
        """
        return self._made.build_heartbeat_event(self.position)
