"""Follows a server's binary log, and notes what it has of the relay's window, and what else lies in between.

Memory does not grow with the log. Only a transaction that the relay may lack is read on its own, and only up to a
limit. This module does no I/O.

It notes the tables for which a server has logged the relay's transactions with other columns. For each table, the last
such transaction counts, because the old source may have got the same change later. Earlier epochs are not compared,
since a change of source has settled them.

It also finds the old source's changes in a new server's log by their time alone. That is all the evidence there is if
the relay has no change of its own to compare, as when it is new.
"""

from collections import deque
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from kingbus.base.inputs.places import Place
from kingbus.base.pb.command_pb2 import FileStart
from kingbus.mysql.binlog.arrays import Int64Array
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.protocol.providers import Provider
from kingbus.mysql.statements.additions import Addition
from kingbus.mysql.statements.redefinitions import Redefinition
from kingbus.mysql.statements.summary import TransactionSummary, Weight, summarize_transaction
from kingbus.relay.source.choice.columns import ColumnDifference, LoggedTable, compare_columns
from kingbus.relay.source.choice.place.likeness import COMPARED_MAX, SAMPLES_MAX, LastSecond, Sample, take_samples
from kingbus.relay.source.choice.place.window import Window
from kingbus.relay.source.choice.transactions import MICROSECONDS, Spot, Transactions
from kingbus.relay.source.choice.weighing import is_harmless, is_needless
from kingbus.relay.state.contents import copy_protobuf_message

CHANGES_MAX: Final = 5000
"""How many transactions that the relay lacks are listed. Beyond those, none can be accepted."""
NEEDED_BOOKKEEPING_MAX: Final = 500
"""How many transactions of a provider's new tables are relayed. Later ones are left out, like heartbeats."""
TRAILING_TRANSACTIONS: Final = 100_000
"""How far the log is read past the relay's last transaction, to see one that comes late or twice."""
_RECENT_BYTES_MAX: Final = 16 << 20


@dataclass(slots=True, kw_only=True)
class ServerFile:
    name: str
    start: FileStart
    header_end: int = 0
    """Where its first transaction begins, or 0 if it has none."""
    last_end: int = 0
    """Where its last transaction ends."""
    size: int = FIRST_EVENT_POSITION
    """How far it was read, up to an event outside a transaction."""

    @property
    def created(self) -> int:
        return self.start.created


class Change(NamedTuple):
    """A transaction that the server has and the relay lacks."""

    start: Spot
    end: int
    origin: int
    text: str
    table: str
    """The first table that it names, or ""."""
    redefinitions: tuple[Redefinition, ...]
    addition: Addition | None


class LogMatcher:
    """Compares a server's log, as it is fed, with the relay's window. `at` is a place that an operator has named."""

    def __init__(self, window: Window, *, server_id: int, provider: Provider | None, at: Place | None = None) -> None:
        self.server_id = server_id
        self.provider = provider
        self.at = at
        self.files: list[ServerFile] = []
        self.changes: list[Change] = []
        """Those that need a decision."""
        self.needed_bookkeeping: list[Change] = []
        """A provider's DDL, and the later rows of its tables, without which a replica would stop at the next row."""
        self.later_ddl: tuple[Spot, str] | None = None
        """The first DDL after the first change that the relay may have served. It is sought only after an addition."""
        self.served_since: int | None = None
        """The earliest second among the transactions after that addition that the relay may have served."""
        self.unlisted_from: Spot | None = None
        """Where changes begin that `changes` has no room for."""
        self.named: Spot | None = None
        """`at`, once it has turned out to lie between two transactions."""
        self.reshaped: dict[str, ColumnDifference] = {}
        """The tables for which the server has logged one of the relay's transactions with other columns, and how."""
        self.following: list[Sample] = []
        """The first transactions of the relay's origins after a named place."""
        self.last_second = LastSecond(window if at is not None else Window(parts=()))
        is_blind = at is not None and self.last_second.is_blind and window.source_id != server_id
        self.unread = UnreadChanges(window) if is_blind else None
        """With `at`, if the relay has no change to compare: where the old source's later changes begin."""
        self.first_replicated: Spot | None = None
        """The first transaction that came from the relay's source, or from that source's origins."""
        self.latest_by_origin: dict[int, int] = {}
        self._recent: deque[tuple[Transactions, list[int]]] = deque()
        self._use(window)

    def _use(self, window: Window) -> None:
        self.window = window
        self._tables = TableComparison(window, self.reshaped)
        self.first_shared: Spot | None = None
        self.shared_end: Spot | None = None
        """The end of the last transaction, in the server's order, that the relay has. None if that is unknown."""
        self.repeated: Spot | None = None
        """Where the server has one of the relay's transactions a second time."""
        self.last_older: Spot | None = None
        """The last transaction that is older than the window."""
        self._covers_window = False
        self._trailing = -1
        self._stamped = stamped = np.flatnonzero(window.stamps) if window.has_stamps else np.empty(0, np.int64)
        self._keys, firsts, self._key_numbers, self._wanted = np.unique(
            window.keys[stamped], return_index=True, return_inverse=True, return_counts=True
        )
        self._window_numbers = stamped[firsts]
        self._seen = np.zeros(len(self._keys), np.int64)
        self._origins = np.unique(window.origins)
        # An origin's transaction that the window lacks is one that the relay has had, if it is older than this.
        self._floors = {origin: (second + 1) * MICROSECONDS for origin, second in window.left_at.items()}
        origins, stamps = window.origins[stamped], window.stamps[stamped]
        self._oldest = {int(each): int(stamps[origins == each].min()) for each in np.unique(origins)}

    def move_window(self, window: Window) -> None:
        """Go on with a later window. Unless `at` is set, the log need only be fed again from `cursor`."""
        assert self.at is None
        # What the earlier window lacked may be in this one.
        origins = set(np.unique(window.origins).tolist())
        lacked = next((each.start for each in self.changes if each.origin in origins), None)
        if (back := min(filter(None, (self.first_shared, lacked, self.unlisted_from)), default=None)) is not None:
            del self.files[back.file + 1 :]
            self.files[-1].size = self.files[-1].last_end = back.position
            self.changes = [each for each in self.changes if each.start < back]
            self.needed_bookkeeping = [each for each in self.needed_bookkeeping if each.start < back]
            self.later_ddl = self.later_ddl if self.later_ddl and self.later_ddl[0] < back else None
            self.unlisted_from = None
        self._use(window)

    @property
    def cursor(self) -> Spot:
        """Where the log must be fed from."""
        return Spot(len(self.files) - 1, self.files[-1].size)

    @property
    def has_seen_enough(self) -> bool:
        """Whether the rest of the log cannot change the verdict."""
        is_named = self.at is None or self.named is not None
        return is_named and self._trailing >= (TRAILING_TRANSACTIONS if self.window.has_stamps else SAMPLES_MAX)

    def begin_file(self, name: str, start: FileStart) -> None:
        # The start is part of a batch's metadata, which a reference would keep.
        self.files.append(ServerFile(name=name, start=copy_protobuf_message(start)))

    def pass_to(self, position: int) -> None:
        """Note that the present file was read up to `position`, where no transaction is open."""
        file = self.files[-1]
        file.size = position
        at = self.at
        if self.named is not None or at is None or at.file != file.name:
            return
        if at.position in {FIRST_EVENT_POSITION, position, file.last_end}:
            self.named = Spot(len(self.files) - 1, min(at.position, file.last_end or FIRST_EVENT_POSITION))

    def add(self, found: Transactions) -> None:
        """Take the next transactions of the present file."""
        number, file = len(self.files) - 1, self.files[-1]
        self._note_named_place(found, number)
        if self.unread is not None:
            self.unread.add(found, number)
        file.header_end = file.header_end or int(found.starts[0])
        file.last_end = file.size = int(found.ends[-1])
        had_shared = self.first_shared is not None
        is_shared = self._match(found, number)
        self._doubt_shared_end(found, number)
        is_lacked = ~is_shared
        for origin in _list_distinct(found.origins):
            own = found.origins == origin
            if origin != self.server_id and (origin == self.window.source_id or origin in self._origins):
                start = Spot(number, int(found.starts[own][0]))
                self.first_replicated = min(self.first_replicated or start, start)
            self.latest_by_origin[origin] = max(self.latest_by_origin.get(origin, 0), int(found.stamps[own].max()))
            if origin in self._oldest:
                is_older = own & ~is_shared & (found.times < self._oldest[origin])
                self._note_older(found, number, is_older & (found.stamps > 0), origin)
                is_lacked &= ~(is_older | (own & (found.stamps == 0)))
            elif origin == self.server_id or (origin in self._floors and self.window.has_stamps):
                is_lacked &= ~(own & (found.times < self._floors.get(origin, 0)))
            elif not had_shared:
                # Another server's transaction from before the window says nothing about the relay.
                is_lacked &= ~own | np.logical_or.accumulate(is_shared)
        self._list_changes(found, number, is_lacked)
        self._note_later_ddl(found, number, ~is_lacked)
        self._count_trailing(found, is_shared)

    def _note_later_ddl(self, found: Transactions, file: int, is_served: NDArray[np.bool_]) -> None:
        if self.later_ddl is None and self.changes and self.changes[0].addition is not None:
            first = self.changes[0].start
            is_later = is_served & ((found.starts > first.position) | (file > first.file))
            self.served_since = found.find_earliest_second(is_later, self.served_since)
            for number, text in found.iter_dependent(is_later):
                self.later_ddl = Spot(file, int(found.starts[number])), text
                break

    def _match(self, found: Transactions, file: int) -> NDArray[np.bool_]:
        if not len(self._keys):
            return np.zeros(len(found), np.bool_)
        keys = found.keys
        numbers = np.minimum(np.searchsorted(self._keys, keys), len(self._keys) - 1)
        is_shared: NDArray[np.bool_] = (self._keys[numbers] == keys) & (found.stamps > 0)
        shared = np.flatnonzero(is_shared)
        if len(shared):
            np.add.at(self._seen, numbers[shared], 1)
            again = shared[self._seen[numbers[shared]] > self._wanted[numbers[shared]]]
            if len(again) and self.repeated is None:
                self.repeated = Spot(file, int(found.starts[again[-1]]))
            self.first_shared = self.first_shared or Spot(file, int(found.starts[shared[0]]))
            self.shared_end = Spot(file, int(found.ends[shared[-1]]))
            self._tables.add_shared(found, shared, self._window_numbers[numbers[shared]])
        return is_shared

    def _doubt_shared_end(self, found: Transactions, file: int) -> None:
        """Forget `shared_end` if a former source's transaction without a commit time follows: the relay may have it."""
        if self.shared_end is not None and not found.stamps.all():
            starts = found.starts[(found.stamps == 0) & np.isin(found.origins, list(self._floors))]
            if len(starts) and Spot(file, int(starts[-1])) >= self.shared_end:
                self.shared_end = None

    def _note_older(self, found: Transactions, file: int, is_older: NDArray[np.bool_], origin: int) -> None:
        if len(older := np.flatnonzero(is_older)):
            self.last_older = max(self.last_older or Spot(0, 0), Spot(file, int(found.starts[older[-1]])))
            self._covers_window |= origin == self.window.origins[self._stamped[0]]

    def _list_changes(self, found: Transactions, file: int, is_lacked: NDArray[np.bool_]) -> None:
        if self.unlisted_from is not None:
            return
        for number in np.flatnonzero(is_lacked).tolist():
            start = Spot(file, int(found.starts[number]))
            if len(self.changes) == CHANGES_MAX:
                self.unlisted_from = start
                return
            summary = summarize_transaction(found.read_events(number))
            table = f"{summary.table.schema}.{summary.table.name}" if summary.table else ""
            end, origin = int(found.ends[number]), int(found.origins[number])
            change = Change(start, end, origin, summary.text, table, summary.redefinitions, summary.addition)
            # What it has replicated is the old source's, whose provider may be another.
            if not is_harmless(summary, [self.provider] if origin == self.server_id else list(Provider)):
                self.changes.append(change)
            elif self._is_needed_bookkeeping(change, summary):
                self.needed_bookkeeping.append(change)

    def _is_needed_bookkeeping(self, change: Change, summary: TransactionSummary) -> bool:
        # Before it replicates, a server may be setting up the provider's tables that replicas have already.
        is_replica = self.first_replicated is not None and self.first_replicated < change.start
        if not is_replica or change.origin != self.server_id or summary.weight is not Weight.BOOKKEEPING:
            return False
        needed = self.needed_bookkeeping
        return len(needed) < NEEDED_BOOKKEEPING_MAX and not is_needless(
            summary, is_table_new=any(each.table == change.table for each in needed)
        )

    def _count_trailing(self, found: Transactions, is_shared: NDArray[np.bool_]) -> None:
        window = self.window
        if self._trailing >= 0:
            self._trailing = 0 if is_shared.any() else self._trailing + len(found)
        elif window.has_stamps:
            if ((found.origins == window.origins[-1]) & (found.stamps >= window.stamps[-1])).any():
                self._trailing = 0
        elif self.named is not None:
            self._trailing = 0

    def _note_named_place(self, found: Transactions, file: int) -> None:
        """See whether `at` lies among these transactions, and keep those of the relay's origins around it."""
        at = self.at
        if at is None:
            return
        is_due = self.named is None and at.file == self.files[-1].name
        if is_due and (at.position == FIRST_EVENT_POSITION or at.position in np.append(found.starts, found.ends)):
            self.named = Spot(file, at.position)
        self.last_second.add(found, file)
        related = np.flatnonzero(np.isin(found.origins, self._origins))
        count = len(related)
        if self.named is not None:
            count = int(np.searchsorted(found.starts[related], self.named.position)) if self.named.file == file else 0
            if len(self.following) < COMPARED_MAX:
                self.following += take_samples((found, each) for each in related[count : count + COMPARED_MAX].tolist())
        if count:
            self._tables.add_preceding(found, related[:count][found.stamps[related[:count]] == 0])
            self._recent.append((found, related[:count][-SAMPLES_MAX:].tolist()))
            while len(self._recent) > 1 and (
                len(self._recent) > SAMPLES_MAX or sum(each.held_bytes for each, _ in self._recent) > _RECENT_BYTES_MAX
            ):
                self._recent.popleft()

    def list_preceding(self) -> list[tuple[Transactions, int]]:
        """List the last transactions of the relay's origins before `at`, the newest first."""
        return [(found, number) for found, numbers in reversed(self._recent) for number in reversed(numbers)]

    def list_missing(self) -> list[int]:
        """List the numbers in the window of the transactions that the server should have logged and has not.

        What precedes the first one that it has may be in a purged file, or in the copy that it was made from.
        """
        is_missing = (self._seen < self._wanted)[self._key_numbers]
        if not self._covers_window and len(had := np.flatnonzero(self._seen[self._key_numbers])):
            origins, stamps = self.window.origins[self._stamped], self.window.stamps[self._stamped]
            is_missing[: had[0]] = False
            # An accepted change of an earlier new server stands later in the relay's log than in any server's.
            is_missing &= (origins == origins[had[0]]) | (stamps >= stamps[had[0]])
        missing: list[int] = self._stamped[is_missing].tolist()
        return missing

    @property
    def shared_count(self) -> int:
        return int(np.minimum(self._seen, self._wanted).sum())

    @property
    def newest_shared_number(self) -> int:
        """The number in the window of the newest transaction that the server has, or -1."""
        had = np.flatnonzero(self._seen[self._key_numbers])
        return int(self._stamped[had[-1]]) if len(had) else -1


def _list_distinct(numbers: NDArray[np.int64]) -> list[int]:
    distinct: list[int] = (numbers[:1] if (numbers == numbers[0]).all() else np.unique(numbers)).tolist()
    return distinct


@dataclass(eq=False, repr=False)
class TableComparison:
    """Is fed a server's log in order. `differences` describes the columns of each table that differs."""

    window: Window
    differences: dict[str, ColumnDifference]

    def add_shared(self, found: Transactions, theirs: Int64Array, ours: Int64Array) -> None:
        """Compare the transactions `theirs` among `found` with the same ones, `ours`, in the window."""
        is_due = ours >= self.window.of_earlier_epochs
        theirs, ours = theirs[is_due], ours[is_due]
        for number in found.select_last_of_tables(theirs):
            part, at = self.window.locate(int(ours[np.searchsorted(theirs, number)]))
            known = part.read_tables(at)
            for name, table in found.read_tables(number).items():
                if name in known:
                    self._compare(name, known[name], table)

    def add_preceding(self, found: Transactions, numbers: Int64Array) -> None:
        """Compare transactions before a named place. Without commit times, origin and second identify them."""
        seconds = found.read_seconds()
        for number in found.select_last_of_tables(numbers[np.isin(seconds[numbers], self._last_seconds)]):
            for name, table in found.read_tables(number).items():
                known = self._last_tables.get(name)
                if known is not None and known[:2] == (found.origins[number], seconds[number]):
                    self._compare(name, known[2], table)

    def _compare(self, name: str, old: LoggedTable, new: LoggedTable) -> None:
        if difference := compare_columns(old, new):
            self.differences[name] = difference
        else:
            self.differences.pop(name, None)

    @cached_property
    def _last_tables(self) -> dict[str, tuple[int, int, LoggedTable]]:
        """The origin, second and map of each table's last transaction in the window."""
        tables, earlier = {}, self.window.of_earlier_epochs
        for part in self.window.parts:
            seconds = part.read_seconds()
            for number in part.select_last_of_tables(np.arange(max(0, earlier), len(part))):
                for name, table in part.read_tables(number).items():
                    tables[name] = int(part.origins[number]), int(seconds[number]), table
            earlier -= len(part)
        return tables

    @cached_property
    def _last_seconds(self) -> Int64Array:
        return np.array(sorted({second for _, second, _ in self._last_tables.values()}), np.int64)


class UnreadChanges:
    """Is fed a server's log in order, and divides the old source's transactions by the relay's last second."""

    def __init__(self, window: Window) -> None:
        self._origin, self._second = window.source_id, window.last_second
        self.older_end: Spot | None = None
        """The end of the last transaction from before that second."""
        self.doubtful: Spot | None = None
        """The first change of that very second, which may precede the relay's end or follow it."""
        self.first: Spot | None = None
        """The first later change, which the relay certainly lacks."""

    def add(self, found: Transactions, file: int) -> None:
        if self.first is not None:
            return
        seconds = np.where(found.stamps > 0, found.stamps // MICROSECONDS, found.read_seconds())
        is_of_source = found.origins == self._origin
        for number in np.flatnonzero(is_of_source & (seconds >= self._second)).tolist():
            is_later, start = seconds[number] > self._second, Spot(file, int(found.starts[number]))
            is_wanted = is_later or self.doubtful is None
            if is_wanted and not is_harmless(summarize_transaction(found.read_events(number))):
                if is_later:
                    self.first = start
                    break
                self.doubtful = start
        if len(older := np.flatnonzero(is_of_source & (seconds < self._second))):
            self.older_end = Spot(file, int(found.ends[older[-1]]))
