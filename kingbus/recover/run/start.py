"""Before a recovery applies anything, checks that the restored server's GTID set really describes the data that the
server contains.
"""

from collections.abc import Callable
from itertools import islice
from typing import Final

from kingbus.base.api_types import RecoveryPlanData
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.gtid import GtidSet, abbreviate_gtid_set, format_gtid_set, gtid_set_flavor
from kingbus.mysql.binlog.mariadb_gtid import MYSQL
from kingbus.mysql.servers.dialect import quoted
from kingbus.recover.mistakes.history import StoredBinlogApiClient
from kingbus.recover.plan.roll_forward import find_missing_gtids, parse_single_gtid
from kingbus.recover.run.checks import has_complete_gtid_executed_table, reset_binlog_and_gtids_statements
from kingbus.recover.run.evidence import GTID_SET_CHARS_MAX
from kingbus.recover.run.samples import RowSampleResult, find_provably_unapplied_gtids
from kingbus.recover.run.target import RestoredServer
from kingbus.recover.run.target_status import RestoredServerError, RestoredServerStatus

_UUIDS_PER_SEARCH_REQUEST_MAX: Final = 80
"""How many server UUIDs, each with its last GTID, are sent in one binlog search request. The limit keeps the request's
URL short enough.
"""


def find_gtid_gaps(
    start: GtidSet, history: StoredBinlogApiClient, plan_after: Callable[[str], RecoveryPlanData]
) -> tuple[GtidSet, str]:
    """Return the GTIDs that are missing from the set `start` although the binlog has them before the set's newest
    transaction, and the GTID of that newest transaction.

    "Newest" means last in the binlog rather than highest in number, because Group Replication members assign numbers in
    blocks.
    """
    holes, newest, upto = GtidSet(), "", GtidSet()
    if gtid_set_flavor(start) != MYSQL or len(list(islice(start.runs(), 2))) < 2:
        return holes, newest
    lasts = list({(uuid, tag): last for uuid, tag, _, last in start.runs()}.items())
    for at in range(0, len(lasts), _UUIDS_PER_SEARCH_REQUEST_MAX):
        ends = GtidSet()
        for (uuid, tag), last in lasts[at : at + _UUIDS_PER_SEARCH_REQUEST_MAX]:
            ends.add(uuid, tag, last, last)
        found, _ = history.find_oldest_in_gtid_set(ends, limit=_UUIDS_PER_SEARCH_REQUEST_MAX)
        if found and not upto.contains(parse_single_gtid(found[-1]["gtid"])):
            newest = found[-1]["gtid"]
            upto = GtidSet.parse(plan_after(newest)["end"])
    return find_missing_gtids(start, upto), newest


def require_gtid_gaps_never_applied(
    target: RestoredServer,
    status: RestoredServerStatus,
    start: GtidSet,
    history: StoredBinlogApiClient,
    plan_after: Callable[[str], RecoveryPlanData],
    *,
    is_named: bool,
) -> None:
    """Raise RestoredServerError unless the restored server's rows prove that the transactions in the gaps of its GTID
    set were never applied.

    InnoDB stores only the GTIDs of transactions that it took part in. So in a copy made without the binary logs, other
    applied transactions appear as gaps, just like the transactions that a parallel replica has not applied yet. A GTID
    set given by the operator proves nothing, because it may have been read from this same server.
    """
    holes, newest = find_gtid_gaps(start, history, plan_after)
    if not holes:
        return
    unknown = holes.subtract(find_provably_unapplied_gtids(history, target, holes, start.union(holes)))
    if not unknown:
        return
    statements = reset_binlog_and_gtids_statements(status, start.union(unknown))
    if has_complete_gtid_executed_table(status) and status.executed.contains(start):
        statements = [f"SET GLOBAL gtid_purged={quoted(f'+{unknown}')}"]

    def repeat(closed: GtidSet) -> str:
        option = f" with --backup-gtids '{start.union(closed)}'" if is_named else ""
        return f"repeat the command{option}"

    raise RestoredServerError(
        f"the {'backup' if is_named else 'server'}'s GTID set has holes, and nothing shows whether their changes are "
        f"in its data. The missing GTIDs are: {abbreviate_gtid_set(unknown)}",
        hint="if the backup is a copy of a source's files without its binary logs, it contains those transactions; "
        f"then run on the server: {'; '.join(statements)}; and {repeat(unknown)}. Only if it is a copy of a replica "
        "that had not applied them yet: run the statements that "
        f"`kingbus recover plan --backup-gtids '{start}' --after {newest}` prints, and {repeat(holes)}",
    )


def require_sampled_rows_match_gtids(
    sample: RowSampleResult, status: RestoredServerStatus, start: GtidSet, backup: GtidSet
) -> None:
    """Raise RestoredServerError if the rows sampled from the restored server belong to another binlog position than its
    GTID set `start`.

    `backup` is the GTID set of the named backup, or `start` if no backup was named.
    """
    if not sample.is_gtid_set_wrong:
        return
    hint = (
        "name the backup that it holds: --backup PATH or --backup-gtids SET. If that is this one, "
        "it is not of one moment, like a dump that took no snapshot: restore another backup"
    )
    if find_missing_gtids(backup, start):
        statements = "; ".join(reset_binlog_and_gtids_statements(status, backup))
        hint = f"if the backup was loaded again, on the server: {statements}; and repeat the command"
    raise RestoredServerError(
        "the server's rows are not those of its GTID set "
        f"{escape_and_truncate(format_gtid_set(start), GTID_SET_CHARS_MAX)}. {sample.difference_summary}",
        hint=hint,
    )
