"""Fetches from the relay's binlog the transactions that an undo reverts or a recovery skips, the transactions that were
logged after them, and the DDL statements that ran before and after them.
"""

import base64
import time
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from datetime import timedelta
from functools import partial
from itertools import batched, groupby, takewhile
from typing import Any, Final

from kingbus.admin.api.client import AdminClient
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.table_patterns import exact_table_pattern
from kingbus.base.progress import ProgressBarUpdate
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.statements.statement import CHANGE_KIND_DDL, QualifiedTableName
from kingbus.recover.mistakes.finding import (
    SEARCH_RESULT_LINE_TIMEOUT_SECONDS,
    SelectionSummary,
    list_found_transactions,
)
from kingbus.recover.mistakes.log.former_keys import find_tables_replaced_by_rename
from kingbus.recover.mistakes.log.found import (
    BinlogSearchResult,
    gtid_set_of_transactions,
    is_in_gtid_set,
    is_logged_after,
    transaction_time,
)
from kingbus.recover.mistakes.log.later_log import LaterChangeCollector
from kingbus.recover.mistakes.log.timeline import DdlStatementReader, DdlTimeline, LoggedDdl
from kingbus.recover.mistakes.log.transactions import TransactionReader
from kingbus.recover.mistakes.selection import RELAY_BEHIND_HINT, TransactionSelection, find_selected_transactions
from kingbus.recover.search.limits import SearchWarningCode, read_search_warning_codes
from kingbus.recover.search.question import SEARCH_RESULTS_MAX, format_transaction_gtids, transactions

_CATCH_UP_SECONDS_MAX: Final = 5.0
_BINLOG_RANGES_PER_REQUEST_MAX: Final = 600
"""The maximum number of binlog byte ranges in one request to the relay, because the list of ranges must fit
into a URL.
"""
_GTID_SET_CHARS_MAX: Final = 8000
_TABLE_NAMES_BYTES_MAX: Final = 2000
_SEARCH_RESULTS_MAX: Final = 5000


class StoredBinlogApiClient:
    """A client of the relay's admin API that searches and reads the stored and archived binlog files of one replication
    channel.
    """

    def __init__(self, api: AdminClient, channel: str) -> None:
        self._api = api
        self._channel = channel
        self._search_binlog = partial(list_found_transactions, api, channel)

    def fetch_received_gtids(self) -> GtidSet:
        status = self._api.get_binlog_server_status(channel=self._channel)
        return GtidSet.parse(status["executed_gtid_set"])

    def wait_and_get_missing_gtids(self, executed: GtidSet, *, is_mariadb: bool) -> GtidSet:
        """Wait a few seconds for the relay to receive the GTIDs that a server has `executed`, and return the GTIDs that
        the relay still lacks.
        """
        # On MariaDB, wait only for the last GTID of each originating server. MariaDB reports only that sequence number,
        # and lower numbers in the same domain may belong to other servers.
        if is_mariadb:
            runs, executed = executed.runs(), GtidSet()
            for uuid, tag, _, last in runs:
                executed.add(uuid, tag, last, last)
        give_up_at = time.monotonic() + _CATCH_UP_SECONDS_MAX
        while True:
            lacking = executed.subtract(self.fetch_received_gtids())
            if not lacking or time.monotonic() > give_up_at:
                return lacking
            time.sleep(0.05)

    def find_selected_transactions(
        self, selection: TransactionSelection, summary: SelectionSummary, lacking: GtidSet
    ) -> list[BinlogSearchResult]:
        """Search the relay's binlog for the transactions that the operator has selected by GTID, time, table or
        connection.

        `lacking` holds the server's GTIDs that the relay has not received yet. If there are any, a search could miss
        transactions, so only a selection by GTIDs is accepted.
        """
        if lacking and selection.gtids is None:
            raise KingbusError(
                "the selection is not certain to be complete, because the relay lacks these "
                f"transactions of the server: {escape_and_truncate(str(lacking), 200)}",
                hint=RELAY_BEHIND_HINT,
            )
        return find_selected_transactions(self._api, self._channel, selection, summary)

    def find_oldest_in_gtid_set(self, gtids: GtidSet, *, limit: int) -> tuple[list[BinlogSearchResult], bool]:
        """Find the oldest `limit` transactions of a GTID set in the relay's binlog. Also return whether part of the set
        falls into a gap, a range for which the relay has no binlog files.

        The result is empty if the GTID set is too long to fit into a request.
        """
        text = format_transaction_gtids(gtids)
        if not 0 < len(text) < _GTID_SET_CHARS_MAX:
            return [], False
        found, last = self._search_binlog(gtid=text, limit=limit)
        return found, SearchWarningCode.GAP in read_search_warning_codes(last)

    def stream_transactions(
        self,
        found: Sequence[BinlogSearchResult],
        into: TransactionReader,
        advance: Callable[[int], None] = lambda _: None,
    ) -> None:
        """Download the binlog events of the transactions `found` from the relay, and feed them to the reader `into`.
        Call `advance` with the size of each received chunk, for a progress bar.
        """
        for _, group in groupby(found, lambda hit: hit["file"]):
            for some in batched(group, _BINLOG_RANGES_PER_REQUEST_MAX, strict=False):
                self._read_transactions_of_file(deque(some), into, advance)

    def _read_transactions_of_file(
        self, ahead: deque[BinlogSearchResult], into: TransactionReader, advance: Callable[[int], None]
    ) -> None:
        has_checksums, left = False, 0

        def take(line: Mapping[str, Any]) -> None:
            nonlocal has_checksums, left
            if "data" not in line:
                has_checksums = line["has_checksums"]
                return
            data, at = base64.b64decode(line["data"]), 0
            while at < len(data):
                if not left:
                    left = ahead[0]["size"]
                    into.begin_transaction(ahead.popleft()["gtid"], has_checksums=has_checksums)
                part = data[at : at + left]
                into.feed(part)
                at, left = at + len(part), left - len(part)
                if not left:
                    into.end_transaction()
            advance(len(data))

        file = ahead[0]["file"]
        ranges = ",".join(f"{hit['position']}-{hit['position'] + hit['size']}" for hit in ahead)
        self._api.get_binlog_ranges(
            take, file=file, ranges=ranges, channel=self._channel, seconds=SEARCH_RESULT_LINE_TIMEOUT_SECONDS
        )
        if ahead or left:
            raise KingbusError(
                f"the relay node has not sent all of the requested transactions in the binlog file {file}"
            )

    def stream_later_transactions(
        self, first: BinlogSearchResult, into: LaterChangeCollector, bar: ProgressBarUpdate
    ) -> None:
        """Download from the relay all transactions after `first` that may have changed the tables affected by an undo,
        and feed their events to the collector `into`. Progress is shown through `bar`.
        """

        def take(line: Mapping[str, Any]) -> None:
            if "data" in line:
                into.cutter.feed(base64.b64decode(line["data"]))
            else:
                into.cutter.has_checksums = line["has_checksums"]
                bar(
                    description="reading the later log for changes to the same tables",
                    completed=line["read"],
                    total=line["size"],
                )

        names = format_table_search_parameter(into.all_table_names)
        self._api.get_binlog_since(
            take,
            file=first["file"],
            position=first["position"] + first["size"],
            tables=names if len(names.encode()) < _TABLE_NAMES_BYTES_MAX else "",
            channel=self._channel,
            seconds=SEARCH_RESULT_LINE_TIMEOUT_SECONDS,
        )
        into.cutter.check_stream_complete()

    def iter_transactions_after(
        self, first: BinlogSearchResult, gtids: GtidSet, *, page: int = _SEARCH_RESULTS_MAX, **conditions: Any
    ) -> Iterator[BinlogSearchResult]:
        """Search the relay's binlog for the transactions in `gtids` that were logged after the transaction `first` and
        match `conditions`, and yield them oldest first.

        `conditions` are query parameters of `GET /binlog/find`. Each request asks for about `page` transactions.
        """
        later = self._gtids_after_transaction(first, gtids)
        while later:
            is_short = len(format_transaction_gtids(later)) < _GTID_SET_CHARS_MAX
            asked = later if is_short else _merge_gtid_ranges_per_server(later)
            text, limit = format_transaction_gtids(asked), page + asked.count() - later.count()
            gtid = text if len(text) < _GTID_SET_CHARS_MAX else None
            found, last = self._search_binlog(
                gtid=gtid, limit=min(limit, _SEARCH_RESULTS_MAX) if gtid else SEARCH_RESULTS_MAX, **conditions
            )
            yield from (hit for hit in found if _is_later_transaction(hit, first, later))
            if not last["is_cut"]:
                return
            if not gtid:
                raise KingbusError("the relay's binlog has too many later transactions to be searched in full")
            later = later.subtract(_merge_gtid_ranges_per_server(gtid_set_of_transactions(found)))
            later, page = self._gtids_after_transaction(found[-1], later), 2 * page

    def find_ddl_shortly_before(self, first: BinlogSearchResult, seconds: int) -> list[BinlogSearchResult]:
        """Find the DDL that began at most `seconds` before the transaction `first`."""
        end = transaction_time(first) + timedelta(seconds=1)
        since = (end - timedelta(seconds=seconds)).isoformat()
        found, _ = self._search_binlog(kind=CHANGE_KIND_DDL, from_=since, to=end.isoformat())
        return [hit for hit in found if is_logged_after(first, hit)]

    def _gtids_after_transaction(self, first: BinlogSearchResult, executed: GtidSet) -> GtidSet:
        """Return the GTIDs in `executed` that may have been logged after the transaction `first`, by removing those
        that certainly precede it.
        """
        earlier = GtidSet()
        uuid, tag, number, _ = next(transactions(first["gtid"]).runs())
        earlier.add(uuid, tag, 1, number)
        if executed.uuids() != {uuid}:
            for file in self._api.get_binlog_files(channel=self._channel):
                if file["name"] == first["file"]:
                    earlier.update(GtidSet.parse(file["previous_gtids"] or ""))
        return executed.subtract(earlier)

    def find_ddl_after_transaction(
        self, first: BinlogSearchResult, executed: GtidSet
    ) -> tuple[list[BinlogSearchResult], str]:
        """Search the relay's binlog for the DDL transactions in the GTID set `executed` that follow the transaction
        `first`. Return them with the reason why the list may be incomplete, or "".

        The search uses GTIDs rather than times, because an ALTER TABLE is logged with its start time, which may be days
        earlier.
        """
        later = self._gtids_after_transaction(first, executed)
        if not later:
            return [], ""
        text = format_transaction_gtids(later)
        found, last = self._search_binlog(kind=CHANGE_KIND_DDL, gtid=text if len(text) < _GTID_SET_CHARS_MAX else None)
        unseen = "the log has a gap" if SearchWarningCode.GAP in read_search_warning_codes(last) else ""
        return [
            hit for hit in found if _is_later_transaction(hit, first, later)
        ], "the log has too much DDL to be searched completely" if last["is_cut"] else unseen

    def find_ddl_before_transaction(
        self, first: BinlogSearchResult, executed: GtidSet, *, reads_archive: bool
    ) -> list[BinlogSearchResult]:
        """Find the DDL transactions that precede the transaction `first`, going back as far as the relay has binlog
        files without a gap. With `reads_archive`, archived files are searched too.
        """
        files = self._api.get_binlog_files(channel=self._channel)
        starts = [""] if reads_archive else []
        if own := [file for file in files if file["name"] == first["file"]]:
            starts += [file["previous_gtids"] or "" for file in (files[0], *own)]
        later = self._gtids_after_transaction(first, executed)
        for start in dict.fromkeys(starts):
            text = format_transaction_gtids(executed.subtract(GtidSet.parse(start)))
            found, last = self._search_binlog(
                kind=CHANGE_KIND_DDL, gtid=text if len(text) < _GTID_SET_CHARS_MAX else None
            )
            if not (last["is_cut"] or SearchWarningCode.GAP in read_search_warning_codes(last)):
                return list(takewhile(lambda hit: not _is_later_transaction(hit, first, later), found))
        return []

    def find_ddl_in_gtid_set(self, gtids: GtidSet) -> list[BinlogSearchResult]:
        """Search the relay's binlog for the transactions in `gtids` that are DDL statements."""
        asked = _merge_gtid_ranges_per_server(gtids)
        found = self._search_binlog(kind=CHANGE_KIND_DDL, gtid=format_transaction_gtids(asked))[0] if asked else []
        return [hit for hit in found if is_in_gtid_set(hit, gtids)]

    def read_ddl_statements(self, found: Sequence[BinlogSearchResult], schemas: Collection[str]) -> list[LoggedDdl]:
        """Read from the relay the full text of the DDL transactions `found`, which a binlog search returns only in
        abbreviated form.

        Only a CREATE TABLE ... SELECT outside `schemas` is skipped, because it may be huge and its row events show
        which table it changes. No other statement is skipped, because a search result may not list all tables of a
        statement that cannot be parsed.
        """
        prefixes = tuple(f"{schema}.".casefold() for schema in schemas)
        near = [
            ddl
            for ddl in found
            if not ddl["rows"]
            or ddl["statement"].startswith("CREATE OR REPLACE")
            or any(name.casefold().startswith(prefixes) for name in ddl["tables"])
        ]
        into = DdlStatementReader(near)
        self.stream_transactions(near, into)
        return into.logged


def format_table_search_parameter(tables: Iterable[QualifiedTableName]) -> str:
    """Format these tables as the comma-separated `table` parameter of a binlog search."""
    return ",".join(exact_table_pattern(table.schema, table.name) for table in tables)


def _merge_gtid_ranges_per_server(gtids: GtidSet) -> GtidSet:
    """Merge each server's GTID ranges into one range, so that 1-5:9-12 becomes 1-12. A GTID set with many ranges would
    be too long for the URL of a binlog search.
    """
    filled, firsts = GtidSet(), dict[tuple[bytes, str], int]()
    for uuid, tag, first, last in gtids.runs():
        filled.add(uuid, tag, firsts.setdefault((uuid, tag), first), last)
    return filled


def _is_later_transaction(hit: BinlogSearchResult, first: BinlogSearchResult, later: GtidSet) -> bool:
    return bool(hit["gtid"]) and is_in_gtid_set(hit, later) and is_logged_after(hit, first)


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
