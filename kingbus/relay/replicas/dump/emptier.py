"""During a point-in-time recovery of MariaDB, replaces the transactions that the operator chose to skip with empty
transactions in the binlog stream.

Unlike MySQL, MariaDB tracks only the last GTID of each domain, so it cannot be told beforehand to skip single
transactions.
"""

from typing import Final

import numpy as np

from kingbus.mysql.binlog.artificial import build_event
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EventHeader
from kingbus.mysql.binlog.mariadb import rewrite_gtid_as_plain_transaction
from kingbus.relay.filtering import kinds
from kingbus.relay.filtering.event_filter import COMMIT_QUERY_BODY, SUPPRESS_USE_FLAG_BYTES
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.replicas.dump.made_events import DumpOutputPiece, GeneratedEvent, StoredPacketRange

_NON_TRANSACTION_EVENT_MASK: Final = np.isin(
    np.frombuffer(kinds.KIND_OF_EVENT_TYPE, np.uint8), (kinds.FILE, kinds.INCIDENT)
)
"""For each binlog event type code, whether such an event (for example ROTATE or INCIDENT) belongs to no transaction,
and so must still be sent when the transaction before it is emptied.
"""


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
