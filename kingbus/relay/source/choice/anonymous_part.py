"""Finds the part of a new server's log that has anonymous transactions, and weighs its own ones there. Pure.

With `gtid_mode=ON`, MySQL ends every dump at an anonymous transaction. It still lists them in SHOW BINLOG EVENTS, so
the relay can name them, but never relay them. The same holds for transactions with GTIDs that lie between them.
"""

import re
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.protocol.providers import Provider
from kingbus.mysql.statements.statement import QualifiedTableName, parse_statement_text
from kingbus.mysql.statements.summary import UNREAD, TransactionSummary, summarize_statement, summarize_table_rows
from kingbus.relay.source.choice.own_transactions import OwnTransactions
from kingbus.relay.source.choice.weighing import is_harmless

GTIDS_IN_A_ROW: Final = 10_000
"""After so many transactions with GTIDs, no anonymous one is expected any more."""
_NAMED_CHANGES_MAX: Final = 20
_USE_PATTERN: Final = re.compile(r"use `((?:[^`]|``)*)`; ")
_TABLE_PATTERN: Final = re.compile(r"table_id: \d+ \((.*?)\.(.*)\)", re.DOTALL)


class ListedEvent(NamedTuple):
    """One row of SHOW BINLOG EVENTS."""

    file: str
    position: int
    kind: str
    origin: int
    end: int
    info: str


@dataclass(frozen=True, slots=True, kw_only=True)
class AnonymousPart:
    """A server's log up to its last anonymous transaction."""

    end: tuple[str, int] | None = None
    """Where the next transaction begins, if the part ends inside a file. A dump by GTID would begin at its start."""
    through_file: GtidSet = field(default_factory=GtidSet)
    """All GTIDs up to the end of that file. A dump that wants none of them begins after it."""
    gtids: GtidSet = field(default_factory=GtidSet)
    """The transactions with GTIDs in the part."""
    changes: tuple[str, ...] = ()
    """What the server's own transactions in the part change, except the harmless ones."""
    has_anonymous_changes: bool = False
    harmless_gtids: GtidSet = field(default_factory=GtidSet)
    unread_from: str = ""
    """How far the log has been listed, unless that is done."""

    def describe(self, undecided: GtidSet) -> str:
        """Say what the server changed, as a predicate. `undecided` is named if no change is."""
        named = ", ".join(escape_and_truncate(text, 200) for text in self.changes) or str(undecided)
        more = ", perhaps more" if len(self.changes) == _NAMED_CHANGES_MAX or self.unread_from else ""
        return f"has changes from before gtid_mode=ON that the relay lacks, and that readers cannot get ({named}{more})"

    def find_dump_start(self, had: GtidSet, purged: GtidSet) -> tuple[str, int]:
        """Return the file and position for a dump of all GTIDs but `had`. The file is "" if the server may choose."""
        is_needed = had.contains(self.gtids) and not had.union(purged).contains(self.through_file)
        return self.end if self.end and is_needed else ("", FIRST_EVENT_POSITION)

    def add_harmless_to(self, own: OwnTransactions) -> OwnTransactions:
        """Return `own` with the part's harmless transactions, which readers must go on without."""
        found = self.harmless_gtids
        return replace(own, harmless=own.harmless.union(found), needless=own.needless.union(found))


@dataclass(slots=True)
class _Stretch:
    gtids: GtidSet = field(default_factory=GtidSet)
    own: GtidSet = field(default_factory=GtidSet)
    changed: GtidSet = field(default_factory=GtidSet)
    changes: dict[str, None] = field(default_factory=dict)


class AnonymousPartFinder:
    """Takes a server's listed events in order. `early` are the GTIDs from before the relay's change to GTIDs."""

    def __init__(self, *, own_id: int | None, early: GtidSet, provider: Provider | None) -> None:
        self._own_id, self._early, self._providers = own_id, early, [provider]
        self._part, self._since = _Stretch(), _Stretch()
        self._in_a_row = 0
        self._file = ""
        """The file of the last anonymous transaction."""
        self._end: tuple[str, int] | None = None
        self._has_anonymous_changes = False
        self._gtid: GtidSet | None = None
        self._is_weighing = False

    @property
    def has_seen_enough(self) -> bool:
        return self._in_a_row >= GTIDS_IN_A_ROW

    def result(self, unread_from: str = "") -> AnonymousPart:
        part = self._part
        return AnonymousPart(
            end=self._end,
            gtids=part.gtids.copy(),
            changes=tuple(part.changes),
            has_anonymous_changes=self._has_anonymous_changes,
            harmless_gtids=part.own.subtract(part.changed),
            unread_from=unread_from,
        )

    def take(self, event: ListedEvent) -> None:
        if event.kind == "Anonymous_Gtid":
            self._begin_anonymous(event)
        elif event.kind.startswith("Gtid"):
            self._begin_with_gtid(event)
        elif self._is_weighing and (summary := _summarize(event)) and not is_harmless(summary, self._providers):
            stretch = self._part if self._gtid is None else self._since
            if len(stretch.changes) < _NAMED_CHANGES_MAX:
                stretch.changes[summary.text] = None
            stretch.changed.update(self._gtid or GtidSet())
            self._has_anonymous_changes |= self._gtid is None

    def _begin_anonymous(self, event: ListedEvent) -> None:
        if self._since.gtids:
            part, since, self._since = self._part, self._since, _Stretch()
            part.gtids.update(since.gtids)
            part.own.update(since.own)
            part.changed.update(since.changed)
            part.changes |= dict.fromkeys(list(since.changes)[: max(0, _NAMED_CHANGES_MAX - len(part.changes))])
        self._file, self._end, self._in_a_row = event.file, None, 0
        self._gtid, self._is_weighing = None, event.origin == self._own_id

    def _begin_with_gtid(self, event: ListedEvent) -> None:
        self._gtid = gtid = GtidSet.parse(event.info.partition("'")[2].rstrip("'"))
        if event.file == self._file and self._end is None:
            self._end = event.file, event.position
        is_early = self._early.contains(gtid)
        # While the source gave out these GTIDs, the server may still have written without any.
        self._in_a_row += not (self._file and is_early)
        self._is_weighing = event.origin == self._own_id and not is_early
        self._since.gtids.update(gtid)
        if self._is_weighing:
            self._since.own.update(gtid)


def _summarize(event: ListedEvent) -> TransactionSummary | None:
    """Return what an event changes, or None if it only frames a transaction or carries its values."""
    if event.kind == "Table_map":
        table = _TABLE_PATTERN.match(event.info)
        return summarize_table_rows(QualifiedTableName(table[1], table[2])) if table else UNREAD
    if event.kind == "Incident":
        return UNREAD
    if event.kind not in {"Query", "Execute_load_query"} or event.info in {"BEGIN", "COMMIT"}:
        return None
    use = _USE_PATTERN.match(event.info)
    schema, text = (use[1].replace("``", "`"), event.info[use.end() :]) if use else ("", event.info)
    return summarize_statement(parse_statement_text(text, schema))
