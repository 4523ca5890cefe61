"""Replaces or omits MariaDB binlog events whose types a replication client does not understand, according to the
capability level that the client announced.
"""

import numpy as np

from kingbus.mysql.binlog.mariadb_compat import build_replacement_event, build_unsupported_event_lookup
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.replicas.dump.made_events import DumpOutputPiece, GeneratedEvent, StoredPacketRange
from kingbus.relay.replicas.dump.request import DumpRequest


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
