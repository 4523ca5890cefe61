"""Sorts the transactions of a server into harmless ones and changes, by the rule in `weighing`. Pure."""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kingbus.base.pb.command_pb2 import FileStart
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.event_types import GTID_EVENT_TYPES, EventType
from kingbus.mysql.binlog.events import QUERY_SCHEMA_LENGTH_OFFSET, read_query_text
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EVENT_TYPE_OFFSET
from kingbus.mysql.binlog.mariadb import FLAG_STANDALONE, MariaDBGtid
from kingbus.mysql.protocol.providers import Provider
from kingbus.mysql.statements.additions import Addition
from kingbus.mysql.statements.redefinitions import Redefinition
from kingbus.mysql.statements.statement import QUERY_EVENT_TYPES, QualifiedTableName
from kingbus.mysql.statements.summary import UNREAD, TransactionSummary, summarize_transaction
from kingbus.relay.source.choice.columns import ColumnDifference, select_unexplained
from kingbus.relay.source.choice.content import ComparableTransactionPrefix
from kingbus.relay.source.choice.flavors.server_sets import Gtid
from kingbus.relay.source.choice.weighing import is_harmless, is_needless

CHANGES_MAX: Final = 100
"""After so many changes, the rest of a server's own transactions is read only for additions, or for DDL that explains
columns.
"""
INTERVALS_MAX: Final = 1000
"""Needless transactions are stored in the Raft log. Beyond so many intervals, further bookkeeping is relayed."""
_NAMED_CHANGES_MAX: Final = 5
_SHAPES_MAX: Final = 256
_SHAPE_PARTS_MAX: Final = 32
_TABLE_MAP_NAMES_OFFSET: Final = EVENT_HEADER_BYTES + 8
_TELLING_EVENT_TYPES: Final = frozenset(
    map(
        int, (*QUERY_EVENT_TYPES, EventType.TABLE_MAP, EventType.XID, EventType.TRANSACTION_PAYLOAD, EventType.INCIDENT)
    )
)
_NUMBER_PATTERN: Final = re.compile(rb"(?<=[ ,(='])\d+(?![\w$])")


class LogPlace(NamedTuple):
    """Where a dump by position can begin, with what it must know of that file."""

    file: str
    position: int
    start: FileStart


class LaterDdl(NamedTuple):
    """What a new server's log has of the old source's DDL after that server's first change."""

    text: str = ""
    """The name of the first such statement that the relay has."""
    unread_from: str = ""
    """How far the log has been read, unless the answer is certain."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnTransactions:
    """What is known of the transactions that one server wrote itself, and that the relay lacks."""

    harmless: GtidSet = field(default_factory=GtidSet)
    needless: GtidSet = field(default_factory=GtidSet)
    """The part of `harmless` that readers are better off without."""
    changes: Mapping[Gtid, str] = field(default_factory=dict)
    """What each other transaction changes, in the order of the log."""
    further: GtidSet = field(default_factory=GtidSet)
    """Those that were read after `CHANGES_MAX` changes."""
    redefinitions: Sequence[Redefinition] = ()
    """What DDL among these other transactions does to columns."""
    additions: Collection[Addition] = ()
    adding: GtidSet = field(default_factory=GtidSet)
    """Those that are additions, or change nothing although they are not in `harmless`."""
    first_change: LogPlace | None = None
    later_ddl: LaterDdl | None = None
    """None unless it was looked for."""

    def only_add(self, gtids: GtidSet) -> bool:
        """Return whether each of these transactions is an addition or harmless."""
        return self.adding.union(self.harmless).contains(gtids)

    def has_read(self, gtids: GtidSet) -> bool:
        """Return whether it is known of each of these transactions what it changes."""
        named = gtids.subtract(self.harmless).subtract(self.further)
        return sum(gtids.contains_gtid(*gtid) for gtid in self.changes) >= named.count()

    def describe(self, gtids: GtidSet) -> str:
        """Say in parentheses what these transactions change, as far as that is known."""
        texts = [text for gtid, text in self.changes.items() if gtids.contains_gtid(*gtid)]
        kinds = list(dict.fromkeys(texts))
        named = [escape_and_truncate(text, 200) for text in kinds[:_NAMED_CHANGES_MAX]]
        if not named and self.harmless:
            return (
                " (they have not been read yet, so it is unknown what they change. The server's own transactions that "
                "were read so far are harmless, and the relay reads further at its next attempt)"
            )
        if not named:
            return " (they have not been read, so it is unknown what they change)"
        if len(kinds) > len(named) or len(texts) < gtids.count():
            named.append("perhaps more")
        return f" ({', '.join(named)})"


class OwnTransactionSorter:
    """Takes a server's events, without checksums, in the order of its log. A later dump may go on where one ended.

    With `has_holes`, as on MariaDB, a GTID stands for all lower numbers of its server too. A transaction then counts as
    harmless only if all before it do. `providers` are those that may run the server.
    """

    def __init__(self, *, has_holes: bool, providers: Collection[Provider | None]) -> None:
        self.read = GtidSet()
        self.last_harmless = b""
        """The GTID event of the newest harmless transaction."""
        self._has_holes = has_holes
        self._providers = providers
        self._is_unbroken = self._only_adds = True
        self._adding, self._additions = GtidSet(), set[Addition]()
        self._harmless, self._needless = GtidSet(), GtidSet()
        self._changes: dict[Gtid, str] = {}
        self._further = GtidSet()
        self._redefinitions: dict[str, list[Redefinition]] = {}
        self._unexplained: dict[str, dict[str, ColumnDifference]] = {}
        """The differences for which DDL is still sought, by their table's case-folded name."""
        self._defined: set[QualifiedTableName | None] = set()
        self._summaries: dict[tuple[object, ...], TransactionSummary] = {}
        self._gtid: Gtid | None = None
        self._events: list[bytes] = []
        self._shape: tuple[object, ...] = ()

    @property
    def is_full(self) -> bool:
        return len(self._changes) >= CHANGES_MAX and not (self._unexplained or self._only_adds)

    def seek_ddl_for(self, differences: Mapping[str, ColumnDifference]) -> None:
        """Take any number of changes until their DDL explains these differences."""
        self._unexplained = {}
        for table, difference in differences.items():
            self._unexplained.setdefault(table.casefold(), {})[table] = difference
        for table in self._redefinitions:
            self._explain(table)

    def _explain(self, table: str) -> None:
        if left := select_unexplained(self._unexplained.pop(table, {}), self._redefinitions[table]):
            self._unexplained[table] = left

    @property
    def has_changes(self) -> bool:
        return bool(self._changes)

    def has_change_among(self, gtids: GtidSet) -> bool:
        return any(gtids.contains_gtid(*gtid) for gtid in self._changes)

    def result(self, suspects: GtidSet) -> OwnTransactions:
        """Return what is known of `suspects`."""
        return OwnTransactions(
            harmless=self._harmless.intersect(suspects),
            needless=self._needless.intersect(suspects),
            changes=dict(self._changes),
            further=self._further.intersect(suspects),
            redefinitions=tuple(each for of_table in self._redefinitions.values() for each in of_table),
            additions=frozenset(self._additions),
            adding=self._adding.intersect(suspects),
        )

    def note_purged(self) -> None:
        """Record that a transaction before all that follow cannot be read."""
        self._is_unbroken = False

    def begin_dump(self) -> None:
        """Forget a transaction in which the last dump broke off."""
        self._gtid = None

    def take(self, event: bytes, wanted: GtidSet) -> Gtid | None:
        """Take the next event, and return a wanted GTID once it is sorted. Raises MalformedEventError."""
        kind = event[EVENT_TYPE_OFFSET]
        if kind in GTID_EVENT_TYPES:
            unfinished = self._record(UNREAD)
            gtid = ComparableTransactionPrefix(event=event).gtid
            if wanted.contains_gtid(*gtid) and not self.read.contains_gtid(*gtid):
                is_alone = kind == EventType.GTID_MARIADB and MariaDBGtid.decode(event).flags & FLAG_STANDALONE
                self._gtid, self._events, self._shape = gtid, [event], (is_alone,)
            return unfinished
        if self._gtid is None or kind not in _TELLING_EVENT_TYPES:
            return None
        self._events.append(event)
        self._shape += (_reduce_to_shape(event),)
        # Heartbeats differ only in their numbers, so each shape is parsed once.
        summary = self._summaries.get(self._shape)
        if summary is None:
            summary = summarize_transaction(self._events)
            if len(self._summaries) >= _SHAPES_MAX:
                self._summaries.clear()
            self._summaries[self._shape] = summary
        return None if summary is UNREAD and len(self._shape) < _SHAPE_PARTS_MAX else self._record(summary)

    def _record(self, summary: TransactionSummary) -> Gtid | None:
        gtid, self._gtid = self._gtid, None
        if gtid is None:
            return None
        uuid, tag, number = gtid
        first = 1 if self._has_holes else number
        self.read.add(uuid, tag, first, number)
        is_further = len(self._changes) >= CHANGES_MAX
        is_change = not is_harmless(summary, self._providers)
        if is_further or is_change or (self._has_holes and not self._is_unbroken):
            self._only_adds &= (summary.addition is not None or not is_change) and len(self._additions) < INTERVALS_MAX
            if self._only_adds:
                self._adding.add(uuid, tag, number, number)
                self._additions.update([summary.addition] if summary.addition else [])
            if is_further:
                self._further.add(uuid, tag, first, number)
            else:
                self._changes[gtid], self._is_unbroken = summary.text, False
            for each in summary.redefinitions:
                self._redefinitions.setdefault(each.table, []).append(each)
                self._explain(each.table)
            return gtid
        self._harmless.add(uuid, tag, first, number)
        self.last_harmless = self._events[0]
        if summary.is_definition:
            self._defined.add(summary.table)
        has_room = self._needless.interval_count < INTERVALS_MAX
        if has_room and is_needless(summary, is_table_new=summary.table in self._defined):
            self._needless.add(uuid, tag, first, number)
        return gtid


def _reduce_to_shape(event: bytes) -> object:
    """Return what decides an event's part in a summary, without the values that change from heartbeat to heartbeat."""
    kind = event[EVENT_TYPE_OFFSET]
    if kind == EventType.QUERY:
        text = read_query_text(event, crc_bytes=0)
        end = len(event) - len(text)
        return event[end - 1 - event[QUERY_SCHEMA_LENGTH_OFFSET] : end], _NUMBER_PATTERN.sub(b"0", text)
    if kind == EventType.TABLE_MAP:
        return kind, event[_TABLE_MAP_NAMES_OFFSET:]
    return kind if kind == EventType.XID else event
