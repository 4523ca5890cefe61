"""MariaDB's GTID and GTID_LIST events.

Layouts: MariaDB's `sql/log_event.h`, checked against captured events.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from struct import Struct
from typing import Final

from kingbus.mysql.binlog.artificial import build_event
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, FLAG_ARTIFICIAL_EVENT, BytesLike
from kingbus.mysql.binlog.mariadb_gtid import (
    GTID_SEQUENCE_NUMBER_MAX,
    GtidRangeTuple,
    MariadbGtidPosition,
    make_domain_server_key,
)

# The body of a MariaDB GTID event has the sequence number (u64), the domain (u32) and flags (u8), followed by a commit
# id or padding, and possibly an XID. The server id is in the event header.
GTID_SERVER_ID_OFFSET: Final = 5
GTID_SEQUENCE_OFFSET: Final = EVENT_HEADER_BYTES
GTID_DOMAIN_OFFSET: Final = EVENT_HEADER_BYTES + 8
GTID_FLAGS_OFFSET: Final = EVENT_HEADER_BYTES + 12
GTID_EVENT_BYTES_MIN: Final = EVENT_HEADER_BYTES + 13

FLAG_STANDALONE: Final = 0x01
"""The flag in a MariaDB GTID event that marks a transaction of a single statement, such as DDL, which no COMMIT or XID
event follows.
"""
FLAG_COMPLETED_XA: Final = 0x80
"""The flag in a MariaDB GTID event that marks an XA COMMIT or XA ROLLBACK. Such a transaction consists of that single
statement.
"""
_COMMIT_ID, _DDL, _PREPARED_XA = 0x02, 0x20, 0x40

_GTID_LIST_ENTRY_STRUCT: Final = Struct("<IIQ")
_GTID_LIST_COUNT_STRUCT: Final = Struct("<I")
_GTID_LIST_COUNT_MASK: Final = 0x0FFF_FFFF
"""The bits of a GTID_LIST's first word that count its entries. The highest four bits are flags."""

FLAG_UNTIL_REACHED: Final = 1 << 28
"""The flag in a MariaDB GTID_LIST event that tells the replica that it has reached its START SLAVE UNTIL position."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MariaDBGtid:
    """The decoded fields of a MariaDB GTID event."""

    domain: int
    server: int
    sequence: int
    flags: int

    @classmethod
    def decode(cls, event: BytesLike) -> MariaDBGtid:
        """Decode the event, with or without its checksum. Raises MalformedEventError."""
        if len(event) < GTID_EVENT_BYTES_MIN:
            raise MalformedEventError(f"a GTID event of {len(event)} bytes is too short")
        return cls(
            domain=int.from_bytes(event[GTID_DOMAIN_OFFSET : GTID_DOMAIN_OFFSET + 4], "little"),
            server=int.from_bytes(event[GTID_SERVER_ID_OFFSET : GTID_SERVER_ID_OFFSET + 4], "little"),
            sequence=int.from_bytes(event[GTID_SEQUENCE_OFFSET : GTID_SEQUENCE_OFFSET + 8], "little"),
            flags=event[GTID_FLAGS_OFFSET],
        )

    @property
    def domain_server_key(self) -> bytes:
        """This GTID's domain id and server id, packed into 16 bytes. `GtidSet` stores MariaDB GTIDs under this key,
        where MySQL GTIDs have the server uuid.
        """
        return make_domain_server_key(self.domain, self.server)


def read_group_commit_id(gtid: bytes) -> bytes:
    """Return the group commit id in a GTID event, or b"" if the transaction was committed alone."""
    return gtid[GTID_FLAGS_OFFSET + 1 : GTID_FLAGS_OFFSET + 9] if gtid[GTID_FLAGS_OFFSET] & _COMMIT_ID else b""


def rewrite_gtid_as_plain_transaction(gtid: bytes) -> bytes:
    """Rewrite a MariaDB GTID event, given without its checksum, so that it starts an ordinary transaction instead of a
    DDL statement or an XA transaction.

    The extra flags after the commit id are dropped too, because they could announce a part of a two-phase ALTER.
    """
    flags = gtid[GTID_FLAGS_OFFSET] & ~(FLAG_STANDALONE | _DDL | _PREPARED_XA | FLAG_COMPLETED_XA)
    commit_id = read_group_commit_id(gtid) or bytes(6)
    return gtid[:GTID_FLAGS_OFFSET] + bytes((flags,)) + commit_id


def decode_gtid_list(event: BytesLike, *, crc_bytes: int) -> GtidSet:
    """Convert a MariaDB GTID_LIST event to a GTID set. A listed GTID such as `0-1-5` adds the sequence numbers 1 to 5
    for that domain and server.

    Raises MalformedEventError.
    """
    gtids = GtidSet()
    for run in _iter_gtid_list_entries(event, crc_bytes):
        gtids.add(*run)
    return gtids


def position_in_gtid_list(event: BytesLike, *, crc_bytes: int) -> MariadbGtidPosition:
    """Return the MariaDB GTID position that a GTID_LIST event describes: the last listed GTID of each replication
    domain. Raises MalformedEventError.
    """
    return MariadbGtidPosition({}).after(_iter_gtid_list_entries(event, crc_bytes))


def _iter_gtid_list_entries(event: BytesLike, crc_bytes: int) -> Iterator[GtidRangeTuple]:
    end = len(event) - crc_bytes
    if end < EVENT_HEADER_BYTES + _GTID_LIST_COUNT_STRUCT.size:
        raise MalformedEventError(f"a GTID_LIST event of {len(event)} bytes is too short")
    count = _GTID_LIST_COUNT_STRUCT.unpack_from(event, EVENT_HEADER_BYTES)[0] & _GTID_LIST_COUNT_MASK
    at = EVENT_HEADER_BYTES + _GTID_LIST_COUNT_STRUCT.size
    if at + count * _GTID_LIST_ENTRY_STRUCT.size > end:
        raise MalformedEventError(f"a GTID_LIST event without room for its {count} entries")
    for _ in range(count):
        domain, server, sequence = _GTID_LIST_ENTRY_STRUCT.unpack_from(event, at)
        at += _GTID_LIST_ENTRY_STRUCT.size
        if sequence > GTID_SEQUENCE_NUMBER_MAX:
            raise MalformedEventError("an invalid GTID in a GTID_LIST")
        if sequence:
            yield make_domain_server_key(domain, server), "", 1, sequence


def build_artificial_gtid_list(
    position: MariadbGtidPosition, log_pos: int, *, server_id: int, crc: bool, flags: int = 0
) -> bytes:
    """Build the artificial GTID_LIST event that tells a MariaDB replica its GTID position at the binlog offset
    `log_pos`, for example after transactions were skipped.
    """
    entries: Sequence[bytes] = [
        _GTID_LIST_ENTRY_STRUCT.pack(domain, server, sequence)
        for domain, (server, sequence) in sorted(position.last.items())
    ]
    return build_event(
        EventType.GTID_LIST,
        # If there are no GTIDs, pad the GTID_LIST event with two zero bytes, as MariaDB does.
        _GTID_LIST_COUNT_STRUCT.pack(len(entries) | flags) + (b"".join(entries) or b"\0\0"),
        server_id=server_id,
        crc=crc,
        log_pos=log_pos,
        flags=FLAG_ARTIFICIAL_EVENT,
    )
