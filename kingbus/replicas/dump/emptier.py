"""Sends empty transactions in place of the transactions that a point-in-time recovery of MariaDB
omits.

MariaDB has a GTID position and no GTID set, so it cannot be told beforehand to skip single
transactions.
"""

from typing import Final

import numpy as np

from kingbus.binlog.artificial import build_event
from kingbus.binlog.checksum import CRC_BYTES
from kingbus.binlog.event_types import EventType
from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.header import HEADER_BYTES, EventHeader
from kingbus.binlog.mariadb import as_ordinary_gtid_event
from kingbus.filtering import kinds
from kingbus.filtering.event_filter import COMMIT_QUERY_BODY, SUPPRESS_USE_FLAG_BYTES
from kingbus.relay.served_batch import ServedBatch
from kingbus.replicas.dump.made_events import DumpOutputPiece, GeneratedEvent, StoredPackets

_IS_OUTSIDE_TRANSACTION: Final = np.isin(
    np.frombuffer(kinds.KIND_OF_EVENT_TYPE, np.uint8), (kinds.FILE, kinds.INCIDENT)
)
"""For each event type, whether such an event can follow a transaction without being part of it."""


class TransactionEmptier:
    """Replaces chosen transactions of one dump with empty transactions.

    The emptier must see every batch of the dump, since a transaction may continue in the next
    batch.
    """

    def __init__(self, gtids: GtidSet) -> None:
        self._gtids = gtids
        self._is_inside = False

    def empty_omitted_transactions(
        self, pieces: list[DumpOutputPiece], batch: ServedBatch, *, crc: bool
    ) -> list[DumpOutputPiece]:
        """Return the dump's output `pieces` with each transaction that is to be omitted reduced to
        its GTID event and a COMMIT.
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
                    found.append(StoredPackets(first=first, last=last))
                    continue
                begins = set(
                    starts[starts.searchsorted(first) : starts.searchsorted(last)].tolist()
                )
                stays = (
                    _IS_OUTSIDE_TRANSACTION[batch.event_types[first:last]]
                    & batch.begins_event[first:last]
                )
                for packet in sorted(begins.union((first + np.flatnonzero(stays)).tolist())):
                    if packet in begins:
                        found += _empty_transaction(batch, packet, crc=crc)
                    else:
                        found.append(StoredPackets(first=packet, last=packet + 1))
        return found


def _empty_transaction(batch: ServedBatch, packet: int, *, crc: bool) -> list[GeneratedEvent]:
    """Build an empty transaction with the GTID of the event in `packet`.

    The result is no longer than any stored transaction, so the replica's position never runs ahead.
    """
    gtid, crc_bytes = batch.event(packet), CRC_BYTES * crc
    header, end = EventHeader.decode(gtid), batch.position_of(packet)
    begin = as_ordinary_gtid_event(bytes(gtid[: len(gtid) - crc_bytes]))[HEADER_BYTES:]
    made = []
    for type_, body in ((EventType.GTID_MARIADB, begin), (EventType.QUERY, COMMIT_QUERY_BODY)):
        end += HEADER_BYTES + len(body) + crc_bytes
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
