"""Compares the content of two transactions with the same GTID, to find out whether they are the same. This module does
no I/O.

A replica logs a transaction in its own way: with other positions and table ids, with rows split into other events, and
perhaps in another format. The original commit time (from MySQL 8.0 on), the time of each statement, the tables and the
values stay the same. Only the beginning of a large transaction is compared.
"""

import hashlib
import re
from dataclasses import dataclass, field, replace
from typing import Final

from kingbus.base.pb.command_pb2 import Fingerprint
from kingbus.mysql.binlog.boundary import EventBoundaryRole, classify_query_boundary_role
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import GtidEvent, read_query_text, table_id
from kingbus.mysql.binlog.gtid import format_gtid
from kingbus.mysql.binlog.mariadb import FLAG_COMPLETED_XA, FLAG_STANDALONE, MariaDBGtid
from kingbus.mysql.binlog.table_map import TableMap
from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.mysql.rows.layout import (
    CHANGE_KIND_BY_ROW_EVENT_TYPE,
    COMPRESSED_ROW_EVENT_TYPES,
    PARTIAL_UPDATE_EVENT_TYPE,
    parse_row_event_header,
)
from kingbus.relay.source.choice.columns import ColumnDifference, compare_columns, read_logged_tables

COMPARED_TRANSACTION_BYTES_MAX: Final = 64 << 10
"""When two transactions with the same GTID are compared, only this many bytes at their beginning are examined."""

_EVENT_BYTES_MAX: Final = 2 * COMPARED_TRANSACTION_BYTES_MAX
_FINGERPRINT_BYTES: Final = 1024
_STATEMENT, _UNREADABLE = "statement", "unreadable"
_KINDS_WITH_OLD_ROWS: Final = frozenset(
    CHANGE_KIND_BY_ROW_EVENT_TYPE[each] for each in (EventType.UPDATE_ROWS, EventType.DELETE_ROWS)
)
_INCOMPARABLE_ROW_EVENTS: Final = frozenset({PARTIAL_UPDATE_EVENT_TYPE, *COMPRESSED_ROW_EVENT_TYPES})
"""The row event types (partial JSON updates and compressed rows) whose bytes can differ between a source and its
replica for the same change. For these events only the table name is compared.
"""
_UNPARSED_EVENT_TYPES: Final = frozenset(
    {EventType.TRANSACTION_PAYLOAD, EventType.QUERY_COMPRESSED, EventType.EXECUTE_LOAD_QUERY}
)
_REPLICA_ADDED_SQL_PATTERN: Final = re.compile(rb"/\*.*?\*/|`|\bif (?:not )?exists\b|\bor replace\b", re.DOTALL)
"""Matches the parts that a replica may add when it logs a statement: comments, backticks, IF EXISTS and OR REPLACE."""
_DML_KEYWORDS: Final = (b"insert", b"update", b"delete", b"replace")
_MAINTENANCE_KEYWORDS: Final = (b"flush", b"analyze", b"optimize")


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionChange:
    """One change within a transaction: an SQL statement, or consecutive row events of one kind (such as inserts) for
    one table. Changes are compared to check whether two servers have the same transaction.
    """

    kind: str
    time: int
    """The Unix time at which the statement began on the server that originally ran it. Replicas log the same value."""
    table: bytes = b""
    row_format: bytes = b""
    """The server's release series, column types and column bitmaps, which together determine how the rows are encoded.
    Two changes can be compared byte for byte only if this value is equal and not empty.
    """
    data: bytes = b""

    @property
    def is_maintenance_or_heartbeat(self) -> bool:
        """Whether the change leaves application data alone: FLUSH, ANALYZE or OPTIMIZE, or rows in the `mysql` schema
        or in a heartbeat table.
        """
        if self.kind == _STATEMENT:
            return self.data.startswith(_MAINTENANCE_KEYWORDS)
        return self.table.startswith(b"mysql.") or b"heartbeat" in self.table.partition(b".")[2]


@dataclass(frozen=True, slots=True, kw_only=True)
class ComparableTransactionPrefix:
    """The GTID event and first changes of a transaction, used to check whether the relay and a server have the same
    transaction under one GTID.
    """

    event: bytes
    """The transaction's GTID event, without the checksum."""
    changes: tuple[TransactionChange, ...] = ()
    is_complete: bool = False
    table_events: tuple[bytes, ...] = field(default=(), compare=False)
    """The TABLE_MAP events, or the compressed event that holds them."""
    server_version: str = field(default="", compare=False)

    @property
    def gtid(self) -> tuple[bytes, str, int]:
        """The transaction's GTID as (uuid or MariaDB key, tag, number). Raises MalformedEventError."""
        if self.event[4] == EventType.GTID_MARIADB:
            found = MariaDBGtid.decode(self.event)
            return found.domain_server_key, "", found.sequence
        gtid = GtidEvent.decode(self.event, crc_bytes=0)
        return gtid.uuid, gtid.tag, gtid.number

    @property
    def event_timestamp(self) -> int:
        """The Unix time at which the source wrote the transaction, by the source's clock."""
        return int.from_bytes(self.event[:4], "little")

    @property
    def original_commit_microseconds(self) -> int:
        """The original commit time in microseconds, 0 if unknown."""
        if self.event[4] == EventType.GTID_MARIADB:
            return 0
        return GtidEvent.decode(self.event, crc_bytes=0).original_commit_microseconds

    @property
    def is_empty(self) -> bool:
        """Whether the transaction changes nothing, like an injected empty transaction or a replication group's view
        change.
        """
        return self.is_complete and not self.changes

    @property
    def is_maintenance_or_heartbeat(self) -> bool:
        """Whether the transaction was read completely and leaves application data alone, like a FLUSH or an update of a
        heartbeat table.
        """
        return self.is_complete and all(each.is_maintenance_or_heartbeat for each in self.changes)

    def __str__(self) -> str:
        return format_gtid(*self.gtid)


class TransactionSampleBuilder:
    """Collects a transaction's first binlog events into a `ComparableTransactionPrefix`, a summary that can be compared
    between servers.
    """

    def __init__(self, gtid_event: bytes, *, server_version: str) -> None:
        """Start a sample of a transaction with its GTID event. All events must be passed without checksums.
        `server_version` is the version of the server that wrote the binlog file.
        """
        self._event, self._server_version = gtid_event, server_version
        self._table_events: list[bytes] = []
        # Remember the server's release series (such as 8.0). Row bytes are compared only within one series, because
        # versions differ in the unused bits of a row image.
        self._series = ".".join(map(str, parse_server_version(server_version).series)).encode()
        self._changes: list[TransactionChange] = []
        self._tables: dict[int, tuple[bytes, bytes]] = {}
        self._room = COMPARED_TRANSACTION_BYTES_MAX
        self._is_whole = False
        self._has_begun = gtid_event[4] == EventType.GTID_MARIADB and not (
            MariaDBGtid.decode(gtid_event).flags & (FLAG_STANDALONE | FLAG_COMPLETED_XA)
        )

    @property
    def build_transaction_sample(self) -> ComparableTransactionPrefix:
        return ComparableTransactionPrefix(
            event=self._event,
            changes=tuple(self._changes),
            is_complete=self._is_whole,
            table_events=tuple(self._table_events),
            server_version=self._server_version,
        )

    def add_event(self, event: bytes) -> bool:
        """Add the transaction's next binlog event, which may be truncated, to the sample. Return True if the sample
        needs more events.
        """
        type_, time = event[4], int.from_bytes(event[:4], "little")
        if type_ in {EventType.TABLE_MAP, EventType.TRANSACTION_PAYLOAD}:
            self._table_events.append(event)
        try:
            if type_ == EventType.QUERY:
                self._add_query_event(read_query_text(event, crc_bytes=0), time)
            elif type_ == EventType.TABLE_MAP:
                self._tables[table_id(event)] = _parse_table_name_and_column_types(event)
            elif type_ in CHANGE_KIND_BY_ROW_EVENT_TYPE:
                self._add_rows_event(event, time)
            elif type_ in _UNPARSED_EVENT_TYPES:
                self._changes.append(TransactionChange(kind=_UNREADABLE, time=0))
                return False
            elif type_ in {EventType.XID, EventType.XA_PREPARE}:
                self._is_whole = True
        except IndexError, KeyError, MalformedEventError:
            # If an event cannot be parsed, mark the transaction as not comparable instead of raising. The relay
            # forwards events unchanged, so a parse error here must not stop replication.
            self._changes.append(TransactionChange(kind=_UNREADABLE, time=0))
            return False
        self._room -= min(len(event), COMPARED_TRANSACTION_BYTES_MAX // 8)
        return not self._is_whole and self._room > 0

    def _add_query_event(self, text: bytes, time: int) -> None:
        kind = classify_query_boundary_role(text)
        if kind == EventBoundaryRole.BEGIN:
            self._has_begun = True
            return
        self._is_whole = kind == EventBoundaryRole.END or not self._has_begun
        words = _REPLICA_ADDED_SQL_PATTERN.sub(b"", text[:COMPARED_TRANSACTION_BYTES_MAX].lower()).split()
        if kind == EventBoundaryRole.END or (self._has_begun and words[:1] in ([b"xa"], [b"savepoint"])):
            return
        # Servers of different versions reword statements other than DML, so compare only their first three words.
        same = words if text[:8].lower().startswith(_DML_KEYWORDS) else words[:3]
        self._changes.append(TransactionChange(kind=_STATEMENT, time=time, data=b" ".join(same)))

    def _add_rows_event(self, event: bytes, time: int) -> None:
        kind = CHANGE_KIND_BY_ROW_EVENT_TYPE[event[4]]
        table, columns = self._tables[table_id(event)]
        change = TransactionChange(kind=kind, time=time, table=table)
        if event[4] not in _INCOMPARABLE_ROW_EVENTS:
            _, bitmaps = parse_row_event_header(event)
            at, end = bitmaps.start, bitmaps.stop
            form = b" ".join((self._series, columns, event[at:end]))
            change = replace(change, row_format=form, data=event[end : end + COMPARED_TRANSACTION_BYTES_MAX])
        last = self._changes[-1] if self._changes else None
        if last is None or (last.kind, last.table) != (kind, table):
            self._changes.append(change)
        elif last.row_format != change.row_format:
            self._changes[-1] = replace(last, row_format=b"", data=b"")
        else:
            self._changes[-1] = replace(last, data=(last.data + change.data)[:COMPARED_TRANSACTION_BYTES_MAX])


def strip_checksum_and_truncate(event: bytes | memoryview, crc_bytes: int) -> bytes:
    """Return an event without its checksum, truncated if it is large."""
    return bytes(event[: min(len(event) - crc_bytes, _EVENT_BYTES_MAX)])


def _parse_table_name_and_column_types(event: bytes) -> tuple[bytes, bytes]:
    """Return the table name in a TABLE_MAP event, and the bytes of its column types and their metadata."""
    table = TableMap.decode(event)
    return (table.schema + b"." + table.name).lower(), event[
        table.column_types_offset : table.column_metadata_end_offset
    ]


def is_different_transaction(
    stored: ComparableTransactionPrefix,
    found: ComparableTransactionPrefix,
    *,
    is_origin: bool,
    has_own_changes: bool = False,
) -> bool:
    """Return whether a server's transaction `found` differs from the relay's transaction `stored` with the same GTID.

    `is_origin` means that this server wrote the transaction and the relay received it directly from there.
    `has_own_changes` means that it replicated the transaction after errant ones, which may have changed the same rows.
    """
    if stored.original_commit_microseconds and found.original_commit_microseconds:
        return stored.original_commit_microseconds != found.original_commit_microseconds
    if is_origin and stored.event != found.event:
        return True
    if not is_origin:
        found = _drop_images_of_own_rows(found, has_own_changes=has_own_changes)
    return do_changes_differ(stored, found)


def _drop_images_of_own_rows(
    found: ComparableTransactionPrefix, *, has_own_changes: bool
) -> ComparableTransactionPrefix:
    """Leave out the values of updated and deleted rows that the server may have changed itself.

    A replica logs such rows as it found them. Times, tables and inserted rows are still compared.
    """
    changes = tuple(
        replace(each, row_format=b"", data=b"")
        if each.kind in _KINDS_WITH_OLD_ROWS and (has_own_changes or each.is_maintenance_or_heartbeat)
        else each
        for each in found.changes
    )
    return replace(found, changes=changes)


def find_other_columns(
    stored: ComparableTransactionPrefix, found: ComparableTransactionPrefix
) -> dict[str, ColumnDifference]:
    """Return the tables for which two copies of one transaction have other columns, each with its difference."""
    ours, theirs = (read_logged_tables(each.table_events, each.server_version) for each in (stored, found))
    differences = {name: compare_columns(ours[name], theirs[name]) for name in ours.keys() & theirs.keys()}
    return {name: each for name, each in differences.items() if each}


def do_changes_differ(stored: ComparableTransactionPrefix, found: ComparableTransactionPrefix) -> bool:
    """Return whether the times, tables or rows of two transactions show that they are not the same."""
    is_whole = stored.is_complete and found.is_complete
    for number, (ours, theirs) in enumerate(zip(stored.changes, found.changes, strict=False)):
        if _UNREADABLE in {ours.kind, theirs.kind}:
            return False
        if (ours.kind == _STATEMENT) != (theirs.kind == _STATEMENT):
            # One server logged this change as a statement and the other as rows. A replica may do that for the same
            # transaction, so report no difference.
            return False
        if number == 0 and ours.time != theirs.time:
            return True
        if (ours.kind, ours.table) != (theirs.kind, theirs.table):
            return True
        if ours.row_format == theirs.row_format and _do_row_bytes_differ(ours.data, theirs.data, is_whole=is_whole):
            return True
    # A different number of changes proves a difference only if both transactions consist of row events. For CREATE
    # TABLE ... SELECT, one server may log rows and the other none.
    has_statement = any(each.kind == _STATEMENT for each in (*stored.changes, *found.changes))
    return is_whole and not has_statement and len(stored.changes) != len(found.changes)


def _do_row_bytes_differ(one: bytes, other: bytes, *, is_whole: bool) -> bool:
    return one != other if is_whole else not (one.startswith(other) or other.startswith(one))


def compute_transaction_fingerprint(sample: ComparableTransactionPrefix) -> Fingerprint:
    """Reduce a transaction to its GTID event, a timestamp and hashes, by which `matches_fingerprint` can recognize the
    transaction later. The result holds no row data.
    """
    if not sample.changes:
        return Fingerprint(event=sample.event)
    first = sample.changes[0]
    form, data = (
        hashlib.blake2b(each, digest_size=8).digest()
        for each in (first.row_format, first.table + first.data[:_FINGERPRINT_BYTES])
    )
    return Fingerprint(event=sample.event, time=first.time, form=form, data=data)


def matches_fingerprint(found: ComparableTransactionPrefix, known: Fingerprint) -> bool:
    """Return whether the transaction `found`, read from a server, is the same transaction as the one from which the
    fingerprint `known` was computed. Return False if that cannot be shown.
    """
    if (
        committed := ComparableTransactionPrefix(event=known.event).original_commit_microseconds
    ) and found.original_commit_microseconds:
        return committed == found.original_commit_microseconds
    theirs = compute_transaction_fingerprint(found)
    # If the two servers encoded the rows differently, the row hashes cannot be compared, so an equal statement time
    # counts as a match.
    return theirs.time == known.time > 0 and (theirs.form != known.form or theirs.data == known.data)
