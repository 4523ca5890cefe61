"""Reads from the relay the DDL statements that ran before and after the transactions that an undo reverts or a recovery
skips.
"""

from bisect import bisect_left
from collections.abc import Collection, Sequence
from functools import partial

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.recover.mistakes.history import StoredBinlogApiClient
from kingbus.recover.mistakes.log.former_keys import find_tables_replaced_by_rename
from kingbus.recover.mistakes.log.found import BinlogSearchResult, is_logged_after
from kingbus.recover.mistakes.log.later_ddl import LoggedDdl
from kingbus.recover.mistakes.log.timeline import DdlTimeline


def read_ddl_timeline(
    history: StoredBinlogApiClient,
    own: Sequence[BinlogSearchResult],
    names: Collection[str],
    executed: GtidSet,
    *,
    ignores_case: bool,
    known: Sequence[LoggedDdl] = (),
) -> DdlTimeline:
    """Read from the relay the DDL statements that may affect the tables of the unwanted transactions `own`, which are
    given oldest first.

    `names` lists the tables that these transactions change. DDL from before them is read only if it is needed to
    interpret later DDL and `known` does not supply it.
    """
    schemas = {_casefolded_schema_name(name) for name in names}
    hits, unseen = history.find_ddl_after_transaction(own[0], executed)
    later = history.read_ddl_statements(hits, schemas)
    timeline = DdlTimeline(later, ignores_case=ignores_case)

    # Consider every table that DDL changed in the schemas of the transactions to undo, not only their own tables.
    # Foreign key parent tables matter too, and are not known yet.
    changed = {table for ddl in later for table in ddl.parsed_statement.tables}
    histories = [timeline.schema_history(each, 0) for each in changed if _casefolded_schema_name(str(each)) in schemas]
    # Older DDL is also needed for a table that the transactions to undo changed and that was dropped since, because it
    # may have been only the temporary copy made by an abandoned online schema change.
    dropped = [it for it in histories if not it.table and any(str(n) in names for n in it.table_names)]
    wanting = dropped + [
        ddl_history
        for ddl_history in histories
        if ddl_history.needs_older_ddl or any(step.statement.may_drop_constraint for step in ddl_history.steps)
    ]
    replaced = set(find_tables_replaced_by_rename(timeline))
    wanting += [ddl_history for ddl_history in histories if replaced.intersection(ddl_history.table_names)]
    if wanting and not known:
        is_own = any(str(name) in names for ddl_history in wanting for name in ddl_history.table_names)
        earlier = history.find_ddl_before_transaction(own[0], executed, reads_archive=is_own)
        known = history.read_ddl_statements(earlier, schemas)
    if known:
        timeline = DdlTimeline((*known, *later), ignores_case=ignores_case)

    timeline.start, timeline.unseen = len(timeline.ddl) - len(later), unseen
    for point, ddl in enumerate(later, timeline.start + 1):
        at = bisect_left(own, x=True, lo=1, key=partial(is_logged_after, other=ddl.transaction))
        if at < len(own):
            timeline.own_points[own[at]["gtid"]] = point
    return timeline


def _casefolded_schema_name(name: str) -> str:
    """Return the case-folded schema part of a "schema.table" name, for selecting the DDL of that schema.

    A schema name that contains a dot is cut at the dot, which can only select too much DDL, never too little.
    """
    return name.partition(".")[0].casefold()
