"""Whether two servers have the same transaction under one GTID, by its content. Pure.

A replica logs a transaction in its own way: other positions and table ids, rows in other events,
perhaps in another format. What stays is the time of the original commit (from MySQL 8.0 on), the
time of each statement, the tables, and the values. Only the beginning of a large transaction is
compared.
"""

import hashlib
import re
from dataclasses import dataclass, replace
from typing import Final

from kingbus.binlog.boundary import EventClass, classify_query
from kingbus.binlog.errors import MalformedEventError
from kingbus.binlog.event_types import EventType
from kingbus.binlog.events import Gtid, query_text, table_id
from kingbus.binlog.gtid import format_gtid
from kingbus.binlog.mariadb import COMPLETED_XA, STANDALONE, MariaDBGtid
from kingbus.binlog.table_map import TableMap
from kingbus.mysql.versions import version_of
from kingbus.pb.command_pb2 import Fingerprint
from kingbus.rows.layout import COMPRESSED, PARTIAL, ROW_EVENTS, head_of

GTID_EVENTS: Final = frozenset({EventType.GTID, EventType.GTID_TAGGED, EventType.GTID_MARIADB})
CONTENT_BYTES_MAX: Final = 64 << 10
"""The most bytes of a transaction that are compared."""

_FINGERPRINT_BYTES: Final = 1024
_STATEMENT, _UNREADABLE = "statement", "unreadable"
_OTHER_ROWS: Final = frozenset({PARTIAL, *COMPRESSED})
"""Rows whose bytes depend on the server's settings, so that only their table is compared."""
_UNREAD: Final = frozenset(
    {EventType.TRANSACTION_PAYLOAD, EventType.QUERY_COMPRESSED, EventType.EXECUTE_LOAD_QUERY}
)
_REWRITTEN: Final = re.compile(rb"/\*.*?\*/|`|\bif (?:not )?exists\b|\bor replace\b", re.DOTALL)
"""What a replica may add to a statement."""
_DML: Final = (b"insert", b"update", b"delete", b"replace")
_HOUSEKEEPING: Final = (b"flush", b"analyze", b"optimize")


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """A statement, or consecutive rows of one kind in one table."""

    kind: str
    time: int
    """When the statement began at the server that ran it first."""
    table: bytes = b""
    form: bytes = b""
    """Rows can be compared byte for byte if this is equal, and not empty."""
    data: bytes = b""

    @property
    def is_housekeeping(self) -> bool:
        """Whether it leaves the applications' tables alone."""
        if self.kind == _STATEMENT:
            return self.data.startswith(_HOUSEKEEPING)
        return self.table.startswith(b"mysql.") or b"heartbeat" in self.table.partition(b".")[2]


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionSample:
    """A transaction, from the relay or from a server."""

    event: bytes
    """Its GTID event without the checksum."""
    changes: tuple[Change, ...] = ()
    is_whole: bool = False

    @property
    def gtid(self) -> tuple[bytes, str, int]:
        """Raises MalformedEventError."""
        if self.event[4] == EventType.GTID_MARIADB:
            found = MariaDBGtid.decode(self.event)
            return found.key, "", found.sequence
        gtid = Gtid.decode(self.event, crc_bytes=0)
        return gtid.uuid, gtid.tag, gtid.number

    @property
    def written(self) -> int:
        """When the source wrote it, in seconds since 1970 by its clock."""
        return int.from_bytes(self.event[:4], "little")

    @property
    def committed(self) -> int:
        """The original commit time in microseconds, 0 if unknown."""
        if self.event[4] == EventType.GTID_MARIADB:
            return 0
        return Gtid.decode(self.event, crc_bytes=0).committed

    @property
    def is_empty(self) -> bool:
        """Whether it changes nothing: it stands in for another, or is a group's view change."""
        return self.is_whole and not self.changes

    @property
    def is_housekeeping(self) -> bool:
        """Whether it is a heartbeat, a FLUSH or the like."""
        return self.is_whole and all(each.is_housekeeping for each in self.changes)

    def __str__(self) -> str:
        return format_gtid(*self.gtid)


class SampleReader:
    """Makes a TransactionSample of the events of one transaction."""

    def __init__(self, gtid_event: bytes, *, server_version: str) -> None:
        """Events have no checksums. `server_version` is that of their file."""
        self._event = gtid_event
        # Versions differ in the unused bits of a row.
        self._series = ".".join(map(str, version_of(server_version).series)).encode()
        self._changes: list[Change] = []
        self._tables: dict[int, tuple[bytes, bytes]] = {}
        self._room = CONTENT_BYTES_MAX
        self._is_whole = False
        self._has_begun = gtid_event[4] == EventType.GTID_MARIADB and not (
            MariaDBGtid.decode(gtid_event).flags & (STANDALONE | COMPLETED_XA)
        )

    @property
    def sample(self) -> TransactionSample:
        return TransactionSample(
            event=self._event, changes=tuple(self._changes), is_whole=self._is_whole
        )

    def take(self, event: bytes) -> bool:
        """Add the next event, or its beginning. Returns whether more are needed."""
        type_, time = event[4], int.from_bytes(event[:4], "little")
        try:
            if type_ == EventType.QUERY:
                self._query(query_text(event, crc_bytes=0), time)
            elif type_ == EventType.TABLE_MAP:
                self._tables[table_id(event)] = _table_of(event)
            elif type_ in ROW_EVENTS:
                self._rows(event, time)
            elif type_ in _UNREAD:
                self._changes.append(Change(kind=_UNREADABLE, time=0))
                return False
            elif type_ in {EventType.XID, EventType.XA_PREPARE}:
                self._is_whole = True
        except (IndexError, KeyError, MalformedEventError):
            # Events are relayed as they are, so one that cannot be read must not stop the relay.
            self._changes.append(Change(kind=_UNREADABLE, time=0))
            return False
        self._room -= min(len(event), CONTENT_BYTES_MAX // 8)
        return not self._is_whole and self._room > 0

    def _query(self, text: bytes, time: int) -> None:
        kind = classify_query(text)
        if kind == EventClass.BEGIN:
            self._has_begun = True
            return
        self._is_whole = kind == EventClass.END or not self._has_begun
        words = _REWRITTEN.sub(b"", text[:CONTENT_BYTES_MAX].lower()).split()
        if kind == EventClass.END or (self._has_begun and words[:1] in ([b"xa"], [b"savepoint"])):
            return
        # Servers of different versions write other statements in their own words.
        same = words if text[:8].lower().startswith(_DML) else words[:3]
        self._changes.append(Change(kind=_STATEMENT, time=time, data=b" ".join(same)))

    def _rows(self, event: bytes, time: int) -> None:
        kind = ROW_EVENTS[event[4]]
        table, columns = self._tables[table_id(event)]
        change = Change(kind=kind, time=time, table=table)
        if event[4] not in _OTHER_ROWS:
            _, bitmaps = head_of(event)
            at, end = bitmaps.start, bitmaps.stop
            form = b" ".join((self._series, columns, event[at:end]))
            change = replace(change, form=form, data=event[end : end + CONTENT_BYTES_MAX])
        last = self._changes[-1] if self._changes else None
        if last is None or (last.kind, last.table) != (kind, table):
            self._changes.append(change)
        elif last.form != change.form:
            self._changes[-1] = replace(last, form=b"", data=b"")
        else:
            self._changes[-1] = replace(last, data=(last.data + change.data)[:CONTENT_BYTES_MAX])


def _table_of(event: bytes) -> tuple[bytes, bytes]:
    """The name in a TABLE_MAP event, and the types of the columns with their metadata."""
    table = TableMap.decode(event)
    return (table.schema + b"." + table.name).lower(), event[table.types_at : table.metadata_end]


def is_another(stored: TransactionSample, found: TransactionSample, *, is_origin: bool) -> bool:
    """Whether a server has another transaction under the GTID of the stored one.

    `is_origin`: this server wrote it, and the relay received it from there.
    """
    if stored.committed and found.committed:
        return stored.committed != found.committed
    if is_origin and stored.event != found.event:
        return True
    is_whole = stored.is_whole and found.is_whole
    for number, (ours, theirs) in enumerate(zip(stored.changes, found.changes, strict=False)):
        if _UNREADABLE in {ours.kind, theirs.kind}:
            return False
        if (ours.kind == _STATEMENT) != (theirs.kind == _STATEMENT):
            return False  # a replica may log a statement as rows, and then nothing else is alike
        if number == 0 and ours.time != theirs.time:
            return True
        if (ours.kind, ours.table) != (theirs.kind, theirs.table):
            return True
        if ours.form == theirs.form and _differ(ours.data, theirs.data, is_whole=is_whole):
            return True
    # After CREATE TABLE ... SELECT, rows follow at one server and not at the other.
    has_statement = any(each.kind == _STATEMENT for each in (*stored.changes, *found.changes))
    return is_whole and not has_statement and len(stored.changes) != len(found.changes)


def _differ(one: bytes, other: bytes, *, is_whole: bool) -> bool:
    return one != other if is_whole else not (one.startswith(other) or other.startswith(one))


def fingerprint_of(sample: TransactionSample) -> Fingerprint:
    """What `has_fingerprint` needs of a transaction. It holds none of the user's data."""
    if not sample.changes:
        return Fingerprint(event=sample.event)
    first = sample.changes[0]
    form, data = (
        hashlib.blake2b(each, digest_size=8).digest()
        for each in (first.form, first.table + first.data[:_FINGERPRINT_BYTES])
    )
    return Fingerprint(event=sample.event, time=first.time, form=form, data=data)


def has_fingerprint(found: TransactionSample, known: Fingerprint) -> bool:
    """Whether a server's transaction is demonstrably the one of this fingerprint."""
    if (committed := TransactionSample(event=known.event).committed) and found.committed:
        return committed == found.committed
    theirs = fingerprint_of(found)
    # Rows that are written in another form can only be known by their time.
    return theirs.time == known.time > 0 and (
        theirs.form != known.form or theirs.data == known.data
    )
