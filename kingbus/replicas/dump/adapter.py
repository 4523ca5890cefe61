"""Replaces or leaves out the events of a MariaDB source that a client does not know."""

import numpy as np

from kingbus.binlog.mariadb_compat import build_replacement_event, unsupported_event_types
from kingbus.relay.served_batch import ServedBatch
from kingbus.replicas.dump.made_events import DumpOutputPiece, GeneratedEvent, StoredPackets
from kingbus.replicas.dump.request import DumpRequest


class MariadbEventAdapter:
    """Replaces or omits the MariaDB events that one dump's client does not understand. The object
    keeps state, because an omitted event may continue in the next batch of packets.
    """

    def __init__(self, request: DumpRequest) -> None:
        self._capability = request.mariadb_capability
        self._to_change = unsupported_event_types(
            self._capability, annotate=request.wants_annotations
        )
        self._leaves_out = False
        """Whether the last batch of packets ended inside a large event that is being omitted, so
        that the rest of that event must be omitted from the next batch too.
        """

    @property
    def is_needed(self) -> bool:
        """Whether MariaDB has event types that this client does not know."""
        return bool(self._to_change.any())

    def adapt_unsupported_events(
        self, pieces: list[DumpOutputPiece], batch: ServedBatch, *, crc: bool
    ) -> list[DumpOutputPiece]:
        """Return the dump's output `pieces` with every event that the client does not understand
        replaced or omitted.

        Unknown events of 16 MiB or more are always omitted. Only ANNOTATE_ROWS, a comment, can be
        so long, and these clients do not compute positions from lengths.
        """
        packets = np.flatnonzero(self._to_change[batch.event_types] & batch.begins_event)
        # Packets before the index `held` belong to an omitted event from the previous batch.
        held = 0
        if self._leaves_out:
            held = batch.next_event_packet(-1)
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
                    adapted.append(StoredPackets(first=first, last=packet))
                if batch.event_continues_after(packet):
                    first = batch.next_event_packet(packet)
                    self._leaves_out = batch.event_continues_after(first - 1)
                    continue
                event = build_replacement_event(batch.event(packet), self._capability, crc=crc)
                if event is not None:
                    adapted.append(GeneratedEvent(event=event))
                first = packet + 1
            if first < piece.last:
                adapted.append(StoredPackets(first=first, last=piece.last))
        return adapted
