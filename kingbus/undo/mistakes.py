"""Takes the transactions to undo as a stream of bytes, and keeps their row events in a file."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import IO, Final

from kingbus.binlog.checksum import CRC_BYTES, RESIDUE
from kingbus.binlog.errors import MalformedEventError
from kingbus.binlog.event_types import EventType
from kingbus.binlog.events import table_id
from kingbus.binlog.header import EVENT_TYPE_AT, HEADER_BYTES, EventHeader
from kingbus.binlog.payload import PayloadReader
from kingbus.binlog.table_map import BODY_AT, table_names
from kingbus.crc import crc32
from kingbus.recovery.descriptions import HEAD_CHARS, QUERIES, query_of
from kingbus.recovery.row_counts import ROW_EVENTS
from kingbus.recovery.statements import DDL, Table, read_statement
from kingbus.texts import plain
from kingbus.undo.errors import RefusedError

_NO_FOREIGN_KEY_CHECKS: Final = 2
_CASCADES_ARE_LOGGED: Final = 16
"""Set by MySQL 9.6 and later, unless it runs with `innodb_native_foreign_keys`."""
_SAVEPOINT: Final = re.compile(r"(SAVEPOINT|ROLLBACK TO) [`\"]?(.*?)[`\"]?", re.DOTALL)


@dataclass(slots=True)
class Use:
    """How the mistake has changed one table."""

    gtids: list[str] = field(default_factory=list)
    kinds: set[str] = field(default_factory=set)
    cascading: set[str] = field(default_factory=set)
    """The kinds that foreign keys may have passed on without a trace in the log."""
    start: int = 0
    end: int = 0
    """Its events lie between these places in the file."""


class Mistake:
    """Transactions, oldest first. The methods raise RefusedError and MalformedEventError."""

    def __init__(self, file: IO[bytes]) -> None:
        self.uses: dict[Table, Use] = {}
        self.size = 0
        self._file = file
        self._maps: list[tuple[Table, bytes]] = []
        self._numbers: dict[bytes, int] = {}
        self._mapped: dict[int, int] = {}
        self._savepoints: dict[str, int] = {}
        self._gtid = ""
        self._crc_bytes = self._crc = 0
        self._outer, self._inner = bytearray(), bytearray()
        self._payload = PayloadReader()
        self._payload_left = 0

    def begin(self, gtid: str, *, has_checksums: bool) -> None:
        self._gtid, self._crc_bytes = gtid, CRC_BYTES * has_checksums
        self._savepoints, self._mapped = {}, {}

    def end(self) -> None:
        if self._outer or self._inner or self._payload_left:
            raise MalformedEventError(f"{self._gtid} ends within an event")

    def take(self, data: bytes) -> None:
        """The next bytes of the transaction; they may end anywhere."""
        outer = self._outer
        outer += data
        while len(outer) >= (1 if self._payload_left else HEADER_BYTES):
            if self._payload_left:
                self._unpack(_cut(outer, self._payload_left))
            elif outer[EVENT_TYPE_AT] == EventType.TRANSACTION_PAYLOAD:
                self._payload, self._payload_left, self._crc = PayloadReader(), _size(outer), 0
            elif len(outer) >= (size := _size(outer)):
                event = _cut(outer, size)
                self._check(crc32(event))
                self._read(event[: size - self._crc_bytes])
            else:
                break

    def events(self, table: Table) -> Iterator[tuple[bytes, bytes]]:
        """The row events of a table, oldest first, each after its table map."""
        use = self.uses[table]
        at = use.start
        while at < use.end:
            self._file.seek(at)
            number, size = divmod(int.from_bytes(self._file.read(8)), 1 << 32)
            at += 8 + size
            mapped, table_map = self._maps[number]
            if mapped == table:
                yield table_map, self._file.read(size)

    def _check(self, crc: int) -> None:
        if self._crc_bytes and crc != RESIDUE:
            raise MalformedEventError(f"an event of {self._gtid} has a wrong checksum")

    def _unpack(self, part: bytes) -> None:
        inner = self._inner
        self._payload_left -= len(part)
        self._crc = crc32(part, self._crc)
        for data in self._payload.unpack(part):
            inner += data
            while len(inner) >= HEADER_BYTES and len(inner) >= (size := _size(inner)):
                self._read(_cut(inner, size))
        if not self._payload_left:
            self._check(self._crc)
            if not self._payload.is_complete:
                raise MalformedEventError(f"the compressed events of {self._gtid} are truncated")

    def _read(self, event: bytes) -> None:
        type_ = event[EVENT_TYPE_AT]
        if type_ == EventType.TABLE_MAP:
            number = self._numbers.setdefault(event[BODY_AT:], len(self._maps))
            if number == len(self._maps):
                names = (each.decode(errors="replace") for each in table_names(event)[:2])
                self._maps.append((Table(*names), event))
            self._mapped[table_id(event)] = number
        elif type_ in ROW_EVENTS:
            self._keep(event, ROW_EVENTS[type_])
        elif type_ in QUERIES:
            self._read_statement(*query_of(event))
        elif type_ == EventType.INCIDENT:
            raise RefusedError(f"{self._gtid} is an incident: the source did not log its changes")

    def _keep(self, event: bytes, kind: str) -> None:
        number = self._mapped.get(table_id(event))
        if number is None:
            raise MalformedEventError(f"{self._gtid} has rows of a table that it does not describe")
        use = self.uses.setdefault(self._maps[number][0], Use(start=self.size))
        if self._gtid not in use.gtids[-1:]:
            use.gtids.append(self._gtid)
        use.kinds.add(kind)
        if not event[BODY_AT - 2] & (_NO_FOREIGN_KEY_CHECKS | _CASCADES_ARE_LOGGED):
            use.cascading.add(kind)
        self.size += self._file.write((number << 32 | len(event)).to_bytes(8))
        self.size += self._file.write(event)
        use.end = self.size

    def _read_statement(self, text: str, schema: str) -> None:
        if kind := read_statement(text[:HEAD_CHARS], schema).kind:
            what = "is DDL" if kind == DDL else "was logged in statement format"
            raise RefusedError(
                f"{self._gtid} {what}, so the log lacks the former values: {plain(text, 120)}"
            )
        found = _SAVEPOINT.fullmatch(text)
        if found and found[1] == "SAVEPOINT":
            self._savepoints[found[2].casefold()] = self.size
        elif found and found[2].casefold() in self._savepoints:
            self.size = self._file.seek(self._savepoints[found[2].casefold()])
            self.uses = {table: use for table, use in self.uses.items() if use.start < self.size}
            for use in self.uses.values():
                use.end = min(use.end, self.size)
        elif text.startswith("ROLLBACK"):
            raise RefusedError(f"{self._gtid} was rolled back, and the log does not say how far")


def _size(events: bytearray) -> int:
    size = EventHeader.decode(events).size
    if size < HEADER_BYTES:
        raise MalformedEventError(f"an event of {size} bytes")
    return size


def _cut(data: bytearray, size: int) -> bytes:
    part = bytes(memoryview(data)[:size])
    del data[:size]
    return part
