"""Replaces or omits MariaDB binlog events whose types a replication client does not understand, according to the
capability level that the client announced.

During a point-in-time recovery of MariaDB, the transactions that the operator chose to skip are replaced with empty
transactions. Unlike MySQL, MariaDB tracks only the last GTID of each domain, so it cannot be told beforehand to skip
single transactions.
"""

from typing import Final

import numpy as np

from kingbus.mysql.binlog.artificial import build_event
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EventHeader
from kingbus.mysql.binlog.mariadb import rewrite_gtid_as_plain_transaction
from kingbus.mysql.binlog.mariadb_compat import build_replacement_event, build_unsupported_event_lookup
from kingbus.relay.filtering import kinds
from kingbus.relay.filtering.event_filter import COMMIT_QUERY_BODY, SUPPRESS_USE_FLAG_BYTES
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.replicas.dump.made_events import DumpOutputPiece, GeneratedEvent, StoredPacketRange
from kingbus.relay.replicas.dump.request import DumpRequest

_NON_TRANSACTION_EVENT_MASK: Final = np.isin(
    np.frombuffer(kinds.KIND_OF_EVENT_TYPE, np.uint8), (kinds.FILE, kinds.INCIDENT)
)
"""For each binlog event type code, whether such an event (for example ROTATE or INCIDENT) belongs to no transaction,
and so must still be sent when the transaction before it is emptied.
"""


class MariadbEventAdapter:
    """Replaces or omits the MariaDB binlog events that one replication client does not understand.
    The object keeps state, because a large omitted event may continue in the next batch of packets.
    """

    def __init__(self, request: DumpRequest) -> None:
        self._capability = request.mariadb_capability
        self._to_change = build_unsupported_event_lookup(self._capability, annotate=request.wants_annotations)
        self._leaves_out = False
        """Whether the last batch of packets ended inside a large event that is being omitted, so that the rest of that
        event must be omitted from the next batch too.
        """

    @property
    def client_needs_event_rewriting(self) -> bool:
        """Whether this replication client lacks support for any MariaDB binlog event type, so that its events must be
        checked before they are sent.
        """
        return bool(self._to_change.any())

    def adapt_unsupported_events(
        self, pieces: list[DumpOutputPiece], batch: DecodedEventBatch, *, crc: bool
    ) -> list[DumpOutputPiece]:
        """Take the packets and events `pieces` that are about to be sent to a replication client, and return them with
        each unsupported MariaDB event replaced or omitted.

        An unsupported event of 16 MiB or more is always omitted. That is safe because only ANNOTATE_ROWS, a comment,
        can be so long, and these clients do not compute positions from event lengths.
        """
        packets = np.flatnonzero(self._to_change[batch.event_types] & batch.event_start_mask)
        # `held` counts the packets at the start of this batch that must be dropped, because they continue a large
        # unsupported event that was omitted from the previous batch.
        held = 0
        if self._leaves_out:
            held = batch.find_next_event_packet(-1)
            self._leaves_out = batch.event_continues_after(held - 1)
        adapted: list[DumpOutputPiece] = []
        for piece in pieces:
            if isinstance(piece, GeneratedEvent):
                adapted.append(piece)
                continue
            first = max(piece.first, held)
            begin, end = np.searchsorted(packets, (first, piece.last))
            for packet in packets[begin:end].tolist():
                if first < packet:
                    adapted.append(StoredPacketRange(first=first, last=packet))
                if batch.event_continues_after(packet):
                    first = batch.find_next_event_packet(packet)
                    self._leaves_out = batch.event_continues_after(first - 1)
                    continue
                event = build_replacement_event(batch.event(packet), self._capability, crc=crc)
                if event is not None:
                    adapted.append(GeneratedEvent(event=event))
                first = packet + 1
            if first < piece.last:
                adapted.append(StoredPacketRange(first=first, last=piece.last))
        return adapted


class TransactionEmptier:
    """Replaces the transactions with the given GTIDs by empty transactions in the binlog stream to a MariaDB server
    that is being recovered.

    Every batch of events must pass through this object, because a transaction may continue in the next batch.
    """

    def __init__(self, gtids: GtidSet) -> None:
        self._gtids = gtids
        self._is_inside = False

    def empty_omitted_transactions(
        self, pieces: list[DumpOutputPiece], batch: DecodedEventBatch, *, crc: bool
    ) -> list[DumpOutputPiece]:
        """Take the packets and events `pieces` that are about to be sent to a restored MariaDB server, and return them
        with each transaction that the recovery skips reduced to its GTID event and a COMMIT.
        """
        starts, found = batch.transaction_packets, list[DumpOutputPiece]()
        for piece in pieces:
            if isinstance(piece, GeneratedEvent):
                found.append(piece)
                continue
            spans = batch.split_into_send_and_skip_ranges(
                piece.first, piece.last, self._gtids, skipping=self._is_inside
            )
            for first, last, is_sent in spans:
                self._is_inside = not is_sent
                if is_sent:
                    found.append(StoredPacketRange(first=first, last=last))
                    continue
                begins = set(starts[starts.searchsorted(first) : starts.searchsorted(last)].tolist())
                stays = _NON_TRANSACTION_EVENT_MASK[batch.event_types[first:last]] & batch.event_start_mask[first:last]
                for packet in sorted(begins.union((first + np.flatnonzero(stays)).tolist())):
                    if packet in begins:
                        found += _build_empty_transaction_events(batch, packet, crc=crc)
                    else:
                        found.append(StoredPacketRange(first=packet, last=packet + 1))
        return found


def _build_empty_transaction_events(batch: DecodedEventBatch, packet: int, *, crc: bool) -> list[GeneratedEvent]:
    """Build the two events of an empty MariaDB transaction (GTID and COMMIT) that replaces the transaction whose GTID
    event is in `packet`.

    The replacement is never longer than the original, so the replica's binlog position never gets ahead of the real
    position.
    """
    gtid, crc_bytes = batch.event(packet), CRC_BYTES * crc
    header, end = EventHeader.decode(gtid), batch.get_event_binlog_position(packet)
    begin = rewrite_gtid_as_plain_transaction(bytes(gtid[: len(gtid) - crc_bytes]))[EVENT_HEADER_BYTES:]
    made = []
    for type_, body in ((EventType.GTID_MARIADB, begin), (EventType.QUERY, COMMIT_QUERY_BODY)):
        end += EVENT_HEADER_BYTES + len(body) + crc_bytes
        event = build_event(
            type_,
            body,
            server_id=header.server_id,
            crc=crc,
            timestamp=header.timestamp,
            log_pos=end,
            flags=int.from_bytes(SUPPRESS_USE_FLAG_BYTES, "little"),
        )
        made.append(GeneratedEvent(event=event))
    return made
