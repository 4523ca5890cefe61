"""Says what follows from a transaction's weight at a change of primary, with and without GTIDs. Pure.

Two kinds of transactions are weighed: those that the new server wrote before it took over, and those that the old
server wrote afterwards. The modes differ in how they find them, but not in what they do about them.

A transaction is *harmless* if it was read to its end, and is a provider's bookkeeping or changes no data. It needs no
decision at either server. Every other transaction is named, and the operator decides.

A change of the new server is *overtaken* if its order matters against a transaction that follows it in that server's
log, and that the relay has served already. Readers could only get the two in the wrong order.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import Final

from kingbus.source.choice.columns import ColumnDifference, has_names, moves_values
from kingbus.source.choice.writes import Write
from kingbus.statements.redefinitions import Redefinition
from kingbus.statements.summary import TransactionSummary, Weight
from kingbus.texts import escape_and_truncate

_NAMED_TABLES_MAX: Final = 10
_ANY: Final = ~(Write.SETS_CHARSET | Write.SETS_RULES | Write.RELINKS)
_REDEFINES: Final = Write.RESHAPES | Write.REPLACES
_OVERTAKERS: Final = {
    Write.INSERTS: _REDEFINES | Write.EMPTIES,
    Write.REWRITES: _REDEFINES | Write.EMPTIES | Write.REWRITES | Write.RUNS,
    Write.RESHAPES: _REDEFINES,
    Write.CREATES: _REDEFINES,
    Write.SETS_CHARSET: Write.INHERITS | Write.SETS_CHARSET,
    Write.SETS_RULES: Write.RUNS,
    Write.RELINKS: Write.REWRITES | Write.RUNS,
    **dict.fromkeys((Write.RUNS, Write.EMPTIES, Write.REPLACES, Write.DERIVES, Write.PLACES), _ANY),
}
"""The later writes that overtake each write of a new server."""
OVERTAKEN_ONLY_BY_DDL: Final = Write.INSERTS | Write.RESHAPES | Write.CREATES | Write.SETS_CHARSET
OVERTAKEN_BY_ROWS: Final = ~(OVERTAKEN_ONLY_BY_DDL | Write.INHERITS)


@dataclass(frozen=True, slots=True, kw_only=True)
class Overtaken:
    """The tables of overtaken changes. What is unknown counts as overtaken, unless only DDL could overtake it."""

    tables: frozenset[str] = frozenset()
    placed: frozenset[str] = frozenset()
    """Those among them that count only because a column was given a position."""
    relinked: frozenset[str] = frozenset()
    """The parents of changed foreign keys, if rows were updated or deleted there afterwards."""
    doubtful: frozenset[str] = frozenset()
    """Those for which the later transactions could not all be read."""
    has_unread: bool = False
    """Whether it is unknown what one of the changes writes."""
    unchecked: frozenset[str] = frozenset()
    """Those that only DDL could have overtaken, which was not all read. Any switch after a long log can have them."""

    def __bool__(self) -> bool:
        return bool(self.tables or self.relinked or self.doubtful or self.has_unread)

    def with_moved_values(
        self, differences: Mapping[str, ColumnDifference], redefinitions: Collection[Redefinition]
    ) -> Overtaken:
        """Let the maps of redefined tables decide whether the new server gave the relay's rows other values."""
        redefined = {each.table for each in redefinitions if each.added or each.dropped or each.modified}
        moved = {table for table, each in differences.items() if table.casefold() in redefined and moves_values(each)}
        unmoved = self.placed & {table for table, each in differences.items() if has_names(each)}
        return replace(self, tables=self.tables - unmoved | moved, doubtful=self.doubtful - moved)

    def describe(self) -> str:
        parts = []
        if self.tables:
            parts.append(
                f"Its changes of {_name_tables(self.tables)} are overtaken: readers already have later writes there, "
                "so it may be that neither relaying nor leaving out gives them the primary's rows"
            )
        if self.relinked:
            parts.append(
                "It has changed a foreign key, and readers already have later updates or deletes in "
                f"{_name_tables(self.relinked)}. If these cascade by that key, it may be that neither relaying nor "
                "leaving out gives replicas the primary's rows. If not, the key needs no gap, and can be relayed"
            )
        if self.doubtful or self.has_unread:
            what = "other changes" if self.tables else "changes"
            what = what if self.has_unread else f"changes of {_name_tables(self.doubtful)}"
            parts.append(
                f"It is unknown whether its {what} are overtaken by later writes that readers already have, because "
                "not all could be read. If so, it may be that neither relaying nor leaving out gives readers the "
                "primary's rows"
            )
        if self.unchecked and not self:
            parts.append(
                f"Not all of its later log could be read. If the old source ran DDL on {_name_tables(self.unchecked)} "
                "after these changes, other than for indexes, readers need those tables anew"
            )
        return ". ".join(parts)


def _name_tables(tables: frozenset[str]) -> str:
    named = [escape_and_truncate(each, 130) for each in sorted(tables)[:_NAMED_TABLES_MAX]]
    more = len(tables) - len(named)
    return ", ".join(named) + (f" and {more:,} more" if more else "")


def is_overtaken(write: Write, *, by: Write) -> bool:
    """Return whether a new server's write must reach readers before a later write to the same table."""
    return bool(_OVERTAKERS[write] & by)


def is_harmless(summary: TransactionSummary) -> bool:
    """Return whether readers and servers may differ by this transaction without anybody's decision."""
    return summary.weight is not Weight.CHANGE


def is_needless(summary: TransactionSummary, *, is_table_new: bool) -> bool:
    """Return whether readers are better off without this transaction of a new server.

    A replica may lack a provider's table, or have newer rows in it from the old source. It needs the provider's DDL and
    the rows of such a new table, because the new server will write there again. A statement like FLUSH cannot stop a
    replica, and relaying it keeps the replica's GTID set equal to the source's.
    """
    return summary.weight is Weight.BOOKKEEPING and not (summary.is_definition or is_table_new)


def advise_on_earlier_changes(*, relay: str, leave_out: str, is_copy: bool, is_unknown: bool = False) -> str:
    """Offer the commands that relay a new server's earlier changes, and that leave them out.

    After a copy, the first offer is the one that doubles no row. With `is_unknown`, the logs cannot tell a copy.
    """
    if is_copy:
        return (
            f"If readers already have these rows, as after a copy, leave them out: {leave_out}. If readers need them "
            f"all, relay them: {relay}"
        )
    if is_unknown:
        return (
            f"If readers lack these rows, as after ordinary writes, relay them: {relay}. If readers already have them, "
            f"as after a copy, leave them out: {leave_out}"
        )
    return (
        f"If they do no harm, or readers need them, like a new column: {relay}. If readers already have these rows, or "
        f"must not get them, leave them out: {leave_out}"
    )


def advise_on_overtaken_changes(*, gap: str, relay: str, leave_out: str) -> str:
    """Offer first the commands after which readers get an error instead of wrong rows. One other may be empty."""
    others = []
    if relay:
        others.append(
            "Only if the new server changed other rows than the old source did, and neither ran DDL on those tables, "
            f"or if you renew the changed tables at all readers yourself, relay the changes: {relay}"
        )
    if leave_out:
        others.append(
            f"Only if you renew the changed tables at all readers yourself, leave the changes out: {leave_out}"
        )
    return (
        f"Go on with a gap: {gap}. Each reader then gets an error at the gap: every connector needs a new snapshot, "
        f"and every replica must be made anew. {'. '.join(others)}"
    )


def advise_on_missing_statement(command: str) -> str:
    """Give the steps around `command`, which goes on at a server whose other columns no relayed statement explains."""
    return (
        "Wait until each reader has all that the relay has. Then make the same change of columns at each replica, stop "
        f"the connectors that track the schema, and go on: {command}. Afterwards start those connectors so that they "
        "read the schema anew"
    )


def advise_on_other_columns(lead: str) -> str:
    """Say what readers need if they get no statement for a change of columns. `lead` says when that applies."""
    return (
        f"{lead}, wait until each reader has all that the relay has, make the same change of columns at each replica, "
        "and stop the connectors that track the schema. Afterwards start those connectors so that they read the "
        "schema anew"
    )
