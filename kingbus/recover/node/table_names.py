"""Finds the names of tables in the log, for the check of a user's `--tables`."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import trio

from kingbus.admin.users.capture_checks import DatabaseTablePairs
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.recover.search.criteria import SearchCriteria
from kingbus.recover.search.transaction_search import TransactionSearch
from kingbus.relay.log.served_rows import ReadableBinlog

BINLOG_TABLE_SEARCH_SECONDS_MAX: Final = 4.0
_MATCHES_PER_PATTERN_MAX: Final = 20
_OTHER_TRANSACTIONS_MAX: Final = 500


async def find_table_names_in_log(log: ReadableBinlog, patterns: TablePatterns) -> DatabaseTablePairs:
    """Search the log for the tables of each pattern, ignoring case, and for others that a typo may have meant."""
    names: DatabaseTablePairs = []
    wanted = (*patterns.including_patterns, *patterns.excluding_patterns)
    deadline = trio.current_time() + BINLOG_TABLE_SEARCH_SECONDS_MAX
    for done, pattern in enumerate(wanted):
        texts = [pattern.text.removeprefix("!")]
        # Keep excluded tables from filling the limited number of results.
        if not pattern.text.startswith("!"):
            texts += (each.text for each in patterns.excluding_patterns)
        share, db = max(deadline - trio.current_time(), 0) / (len(wanted) - done), pattern.db.lower()
        # Try every dot as the separator, because either name may contain dots.
        names += [
            (name[:dot], name[dot + 1 :])
            for name in await _search_log(log, texts, _MATCHES_PER_PATTERN_MAX, share)
            for dot, letter in enumerate(name)
            if letter == "." and db.matches(name[:dot].lower())
        ]
    if patterns.inclusions_without_match(names):
        others = await _search_log(log, ["*.*"], _OTHER_TRANSACTIONS_MAX, 1.0)
        names += [(db_name, table) for db_name, _, table in (each.partition(".") for each in others)]
    return names


async def _search_log(log: ReadableBinlog, texts: Sequence[str], limit: int, seconds: float) -> set[str]:
    """Return the tables, as `DB.TABLE`, of up to `limit` transactions that match these patterns."""
    search = TransactionSearch(log, SearchCriteria.for_table_patterns(TablePatterns.from_patterns(texts)), limit=limit)
    names: set[str] = set()
    # A purge may end the search early.
    with trio.move_on_after(seconds), suppress(KingbusError):
        while (found := await search.step()) is not None:
            names.update(name for transaction in found for name in transaction.tables)
    return names
