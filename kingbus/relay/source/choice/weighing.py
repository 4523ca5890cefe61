"""Says what follows from a transaction's weight at a change of primary, with and without GTIDs. Pure.

Two kinds of transactions are weighed: those that the new server wrote before it took over, and those that the old
server wrote afterwards. The modes differ in how they find them, but not in what they do about them.

A transaction is *harmless* if it was read to its end, and is the bookkeeping of the server's provider or changes no
data. It needs no decision. Every other transaction is named, and the operator decides.

Readers can get the new server's changes only after the old server's later ones, which is not the order in which that
server applied them. So the first offer is a gap, unless that order is proven not to matter: all of the changes are
additions (see `mysql.statements.additions`), and the old server has since logged nothing that
`mysql.statements.additions` names.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from kingbus.mysql.protocol.providers import Provider
from kingbus.mysql.statements.additions import Addition
from kingbus.mysql.statements.summary import TransactionSummary, Weight
from kingbus.relay.source.choice.columns import ColumnDifference

_NEW_READERS_TEXT: Final = (
    "Each reader then gets an error at the gap: every connector needs a new snapshot, and every replica must be made "
    "anew"
)


def is_harmless(summary: TransactionSummary, providers: Collection[Provider | None] = tuple(Provider)) -> bool:
    """Return whether readers and servers may differ by this transaction, if one of `providers` runs its server."""
    return summary.weight is Weight.MAINTENANCE or (
        summary.weight is Weight.BOOKKEEPING and not summary.providers.isdisjoint(providers)
    )


def is_needless(summary: TransactionSummary, *, is_table_new: bool) -> bool:
    """Return whether readers are better off without this harmless transaction of a new server.

    A replica may lack a provider's table, or have newer rows in it from the old source. It needs the provider's DDL and
    the rows of such a new table, because the new server will write there again. A statement like FLUSH cannot stop a
    replica, and relaying it keeps the replica's GTID set equal to the source's.
    """
    return summary.weight is Weight.BOOKKEEPING and not (summary.is_definition or is_table_new)


def are_at_end(additions: Iterable[Addition], differences: Mapping[str, ColumnDifference]) -> bool:
    """Return whether the table maps show that each column which was added with AFTER follows all old columns."""
    tails: dict[str, set[str]] = {}
    for table, difference in differences.items():
        before, after = ([it.name.casefold() for it in side] for side in (difference.before, difference.after))
        if all(each.has_logged_name for each in (*difference.before, *difference.after)) and (
            after[: len(before)] == before
        ):
            tails[table.casefold()] = set(after[len(before) :])
    return all(each.placed <= tails.get(each.table, set()) for each in additions)


def describe_later_ddl(text: str) -> str:
    return f"The old source has logged a statement since ({text}), which may have had another result at the new server"


def advise_gap(commands: str) -> str:
    return f"Go on with a gap: {commands}. {_NEW_READERS_TEXT}"


def advise_on_additions(*, relay: str, leave_out: str) -> str:
    """Offer to relay changes whose order is proven not to matter. `leave_out` may be empty."""
    advice = f"They only add indexes or last columns, on which no later statement depends. Relay them: {relay}"
    return f"{advice}. Only if readers must not get them, leave them out: {leave_out}" if leave_out else advice


def advise_without_gap(*, relay: str, leave_out: str) -> str:
    """Offer the ways on that need the operator's knowledge, and follow the offer of a gap. One may be empty."""
    offers = {
        "Only if you know that readers lack them, and that nothing which the old source wrote later depends on them or "
        "touches their rows, relay them": relay,
        "Only if readers already have these rows, as after a copy, or can do without them, leave them out": leave_out,
    }
    return ". ".join(f"{condition}: {command}" for condition, command in offers.items() if command)


def advise_on_other_columns(lead: str, command: str = "") -> str:
    """Say what readers need if they get no statement for a change of columns. `lead` says when that applies.

    `command` goes on at a server whose other columns no relayed statement explains, unless the advice has named it.
    """
    go_on = f". Then go on: {command}" if command else ""
    return (
        f"{lead}, wait until each reader has all that the relay has, make the same change of columns at each replica, "
        f"and stop the connectors that track the schema{go_on}. Afterwards start those connectors so that they read "
        "the schema anew"
    )
