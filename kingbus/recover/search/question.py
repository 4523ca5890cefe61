"""Parses the options of a binlog transaction search, runs the search, and reports the results as JSON.

The admin API and the command line both use this module, so it must not depend on the transport.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import lru_cache
from itertools import pairwise
from typing import Any, Final

import trio

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.inputs.times import TimeParseError, parse_time
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError, format_gtid, iter_gtid_strings
from kingbus.mysql.binlog.mariadb_gtid import is_mariadb_domain_server_key, make_domain_server_key, parse_gtid
from kingbus.mysql.statements.statement import CHANGE_KINDS, QualifiedTableName
from kingbus.recover.search.commit_times import MICROSECONDS_PER_SECOND
from kingbus.recover.search.connections import find_files_after_restart
from kingbus.recover.search.criteria import FoundTransaction, SearchCriteria, explain_unlogged_changes
from kingbus.recover.search.limits import (
    SearchWarningCode,
    SearchWarnings,
    format_long_statement_warning,
    format_missing_connection_id_warning,
)
from kingbus.recover.search.stop_position import RecoveryStopPointNotFoundError
from kingbus.recover.search.transaction_search import (
    XA_PREPARED_OUTCOME,
    XA_ROLLED_BACK_OUTCOME,
    TransactionSearch,
    find_transactions_around_time,
    resolve_xa_outcomes,
)
from kingbus.relay.log.served_rows import ReadableBinlog, ReadOnlyChannelState
from kingbus.relay.state.gaps import gtids_purged_before_first_file, missing_before

SELECTED_TRANSACTIONS_MAX: Final = 200_000
"""The maximum number of transactions that one command may select, either to undo them or to leave them out of a
point-in-time recovery.
"""
SEARCH_RESULTS_MAX: Final = 250_000
"""The maximum number of results of one transaction search. It is larger than `SELECTED_TRANSACTIONS_MAX`, so that a
command that selects transactions can tell when there are too many.
"""
PROGRESS_SECONDS: Final = 0.5
RESULTS_PER_JSON_BATCH: Final = 200
"""How many search results are converted to JSON and reported at once. A larger number would block the event loop for
more than a few milliseconds.
"""
HELD_MAX: Final = 10_000
"""The maximum number of search results that are buffered before the binlog is scanned to learn whether their XA
transactions were committed or rolled back.
"""
_WARNING_LIST_CHARS_MAX: Final = 500
_GTID_IN_ACCEPTED_GAP_MESSAGE: Final = "is in an accepted gap, and was never received"

SearchResultJson = Mapping[str, Any]
SearchResultCallback = Callable[[Sequence[SearchResultJson]], Awaitable[None]]
"""A callback that receives the output of a binlog search as a list of JSON objects: `{"found": …}` for each
transaction, and `{"read": …, "size": …}` for progress.
"""


class SearchOptionError(KingbusError):
    """The options of a transaction search are invalid. The message begins with the name of the option."""

    http_status = 400


class SearchRequest:
    """The parsed options of one search for transactions in the binlog.

    If `moment` is set, the search asks only for the last transaction before that time and the first one after it.
    """

    def __init__(self, given: Mapping[str, str], *, limit: int, min_rows: int = 0) -> None:
        """Parse the search options in `given`, such as `{"table": "shop.orders"}`. Times without a zone are in UTC.

        Raises SearchOptionError for an invalid option, and RecoveryStopPointNotFoundError if `time` or `from` is in the
        future.
        """
        try:
            gtids = transactions(given["gtid"]) if given.get("gtid") else None
        except MalformedGtidSetError as error:
            raise SearchOptionError(f"gtid: {error}") from error
        self.limit = limit
        self.moment = _parse_time_option(given, "time")
        self.criteria = replace(
            _parse_table_criteria(given.get("table", "")),
            kind=_parse_change_kind(given.get("kind", "")),
            text=given.get("statement", ""),
            gtids=gtids,
            since=_parse_time_option(given, "from"),
            until=_parse_time_option(given, "to", may_be_future=True),
            min_rows=min_rows,
            connection=int(given.get("connection") or 0),
        )
        if self.moment is not None and self.criteria != SearchCriteria():
            raise SearchOptionError(
                "time cannot be combined with other conditions; to search a time range, use the options `from` and `to`"
            )
        since, until = self.criteria.since, self.criteria.until
        if since is not None and until is not None and since > until:
            raise SearchOptionError("from is later than to: the time range must begin before it ends")


def transactions(text: str) -> GtidSet:
    """Parse a GTID set in which MariaDB's `0-1-9` means that transaction alone, not all up to it.

    Raises MalformedGtidSetError.
    """
    found = GtidSet()
    for part in text.split(","):
        gtid = parse_gtid(part.strip())
        if gtid is None:
            found.update(GtidSet.parse(part))
        else:
            domain, server, sequence = gtid
            found.add(make_domain_server_key(domain, server), "", sequence, sequence)
    return found


def format_transaction_gtids(gtids: GtidSet) -> str:
    """Format a GTID set so that `transactions` parses the text back to the same set. That parser reads MariaDB's
    `0-1-9` as one transaction, not as all transactions up to 9.
    """
    ones = GtidSet()
    for uuid, tag, first, _ in gtids.runs():
        if first == 1 and is_mariadb_domain_server_key(uuid):
            ones.add(uuid, tag, 1, 1)
    return ",".join(filter(None, [*iter_gtid_strings(ones), str(gtids.subtract(ones))]))


def _parse_table_criteria(text: str) -> SearchCriteria:
    """Build the search criteria from the `table` option: either a list of patterns such as `shop.*,crm.users`, or one
    unquoted SCHEMA.TABLE name with unusual characters.
    """
    if not text:
        return SearchCriteria()
    try:
        return SearchCriteria.for_table_patterns(TablePatterns.parse(text))
    except ValueError as error:
        schema, _, name = text.partition(".")
        if "`" in text or "," in text or "%" in text or "*" in text:
            raise SearchOptionError(f"table {error}") from error
        if not (schema and name):
            hint = "Write SCHEMA.TABLE, or SCHEMA.* for all."
            raise SearchOptionError(f"table: {text!r} has no schema", hint=hint) from error
        return SearchCriteria(tables=(QualifiedTableName(schema, name),))


def _parse_change_kind(text: str) -> str:
    kind = text.lower()
    if kind and kind not in CHANGE_KINDS:
        raise SearchOptionError(f"kind: {text!r} is not one of {', '.join(CHANGE_KINDS)}")
    return kind


def _parse_time_option(given: Mapping[str, str], name: str, *, may_be_future: bool = False) -> int | None:
    if not given.get(name):
        return None
    try:
        found = parse_time(given[name], zone=UTC)
    except TimeParseError as error:
        raise SearchOptionError(f"{name}: {error}", hint=error.hint) from error
    if found > datetime.now(UTC) and not may_be_future:
        raise RecoveryStopPointNotFoundError(f"{name}: {found.isoformat(sep=' ')} is in the future")
    return round(found.timestamp() * MICROSECONDS_PER_SECOND)


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchSummary:
    """The summary of a finished binlog search.

    `is_cut` says that the search stopped at the result limit, so there may be more matches. `search_warnings` says why
    matches may have been missed.
    """

    is_cut: bool
    is_empty: bool
    search_warnings: SearchWarnings


async def run_search_request(
    log: ReadableBinlog, question: SearchRequest, report: SearchResultCallback
) -> SearchSummary:
    """Search the binlog for the transactions that `question` describes, and pass them to `report` as JSON, oldest
    first.

    Raises RecoveryStopPointNotFoundError if the requested time is before all transactions, and any error of reading the
    binlog.
    """
    if question.moment is not None:
        before, after = await find_transactions_around_time(log, question.moment)
        for side, found in (("before", before), ("after", after)):
            for ended in await resolve_xa_outcomes(log, [found] if found else []):
                await report([{"found": {**found_transaction_to_json(ended), "side": side}}])
        return SearchSummary(
            is_cut=False, is_empty=False, search_warnings=await build_uncovered_range_warnings(log, question)
        )
    search = TransactionSearch(log, question.criteria, limit=question.limit, follows_renames=True)
    results = _ResultReporter(log, question.criteria, report)
    reported_at = trio.current_time()
    while (part := await search.step()) is not None:
        await results.add(part)
        if trio.current_time() - reported_at >= PROGRESS_SECONDS:
            await report([{"read": search.scan_progress.read, "size": search.scan_progress.size}])
            reported_at = trio.current_time()
    await results.report_buffered_results()
    limits = await build_uncovered_range_warnings(log, question)
    if search.rename_scan_error:
        limits[SearchWarningCode.RENAMES_UNREAD] = (
            "a table that was renamed later may be found only by the name that it had at the "
            f"time, because the later log cannot be read: {search.rename_scan_error}"
        )
    if search.cut:
        limits[SearchWarningCode.LONG_STATEMENT] = format_long_statement_warning(search.cut)
    if question.criteria.connection:
        limits[SearchWarningCode.NO_CONNECTION] = format_missing_connection_id_warning(search.unnamed)
        limits[SearchWarningCode.CONNECTION_REUSED] = await results.connection_id_reuse_warning()
    return SearchSummary(
        is_cut=search.left <= 0, is_empty=results.is_empty, search_warnings=limits | dict(results.iter_warnings())
    )


class _ResultReporter:
    """Passes the results of a transaction search to the `report` callback.

    A prepared XA transaction is reported with its outcome (commit or rollback), which lies later in the log. So once
    such a transaction is found, results are buffered, and the outcomes of many are looked up in one scan.
    """

    def __init__(self, log: ReadableBinlog, criteria: SearchCriteria, report: SearchResultCallback) -> None:
        self.is_empty = True
        self._log = log
        self._criteria = criteria
        self._report = report
        self._held: list[FoundTransaction] = []
        self._prepared: list[str] = []
        self._left_out: list[str] = []
        self._first_file = self._last_file = ""
        self._servers: set[int] = set()

    async def add(self, part: Sequence[FoundTransaction]) -> None:
        is_waiting = bool(self._held) or any(found.xid for found in part)
        self._held += part
        if not is_waiting or len(self._held) >= HELD_MAX:
            await self.report_buffered_results()

    async def report_buffered_results(self) -> None:
        criteria, held, self._held = self._criteria, self._held, []
        wants_changes = any((criteria.has_table_condition, criteria.kind, criteria.text, criteria.min_rows))
        listed = []
        for found in await resolve_xa_outcomes(self._log, held):
            name = found.gtid or f"{found.file}:{found.position}"
            if found.xa_outcome == XA_PREPARED_OUTCOME:
                self._prepared.append(name)
            if found.xa_outcome == XA_ROLLED_BACK_OUTCOME and wants_changes:
                self._left_out.append(name)
            else:
                listed.append(found)
                self.is_empty = False
                self._first_file, self._last_file = self._first_file or found.file, found.file
                self._servers.add(found.server_id)
        for at in range(0, len(listed), RESULTS_PER_JSON_BATCH):
            some = listed[at : at + RESULTS_PER_JSON_BATCH]
            await self._report([{"found": found_transaction_to_json(found)} for found in some])

    async def connection_id_reuse_warning(self) -> str:
        """Return a warning if the results of a search by connection id may come from different connections that had the
        same id, as after a server restart. Otherwise return "".
        """
        files = await find_files_after_restart(self._log, self._first_file, self._last_file)
        if files:
            times = (
                f"{format_rfc3339_time(f.start.created * MICROSECONDS_PER_SECOND)} ({f.served_name})" for f in files
            )
            why = f"the source seems to have been restarted or replaced at {', '.join(times)}"
        elif len(self._servers) > 1:
            why = f"they come from the servers {', '.join(map(str, sorted(self._servers)))}"
        else:
            return ""
        return (
            f"these may be different connections with the id {self._criteria.connection}, since a "
            f"server counts anew at each start: {escape_and_truncate(why, _WARNING_LIST_CHARS_MAX)}"
        )

    def iter_warnings(self) -> Iterator[tuple[SearchWarningCode, str]]:
        for code, what, names in (
            (SearchWarningCode.XA_ROLLED_BACK, "rolled back, and are not listed", self._left_out),
            (SearchWarningCode.XA_PREPARED, "only prepared, as far as the log goes", self._prepared),
        ):
            if names:
                named = escape_and_truncate(", ".join(names), _WARNING_LIST_CHARS_MAX)
                yield code, f"the search found XA transactions that were {what}: {named}"
        if self.is_empty:
            yield SearchWarningCode.NOT_LOGGED, explain_unlogged_changes(self._criteria)


async def build_uncovered_range_warnings(log: ReadableBinlog, question: SearchRequest) -> SearchWarnings:
    """Return warnings if a search asks for times or GTIDs that the stored binlog does not cover, because they were
    purged or never received. Errors of reading the binlog are passed on.
    """
    criteria, state = question.criteria, log.state
    older = gtids_purged_before_first_file(state)
    times = [time for time in (criteria.since, criteria.until) if time is not None]
    begins = await _find_oldest_binlog_time(log) if state.files and older and times else 0
    is_early = any(time < begins for time in times)
    early = f"log and archive only begin at {format_rfc3339_time(begins)}" if is_early else ""
    gtids = criteria.gtids
    if gtids is None:
        return {
            SearchWarningCode.BEFORE_LOG: early,
            SearchWarningCode.GAP: _format_gap_in_time_range_warning(state, question, older),
        }

    def said(missing: GtidSet, why: str) -> str:
        return f"{_format_gtids_for_warning(missing)} {why}" if missing else ""

    def compare() -> SearchWarnings:
        too_old = said(gtids.intersect(older), "is older than log and archive, so it cannot be searched")
        return {
            SearchWarningCode.BEFORE_LOG: "; ".join(filter(None, [early, too_old])),
            SearchWarningCode.GAP: said(gtids.intersect(state.purged).subtract(older), _GTID_IN_ACCEPTED_GAP_MESSAGE),
            SearchWarningCode.NOT_IN_LOG: said(
                gtids.subtract(state.executed), "is not in the log that the relay has received"
            ),
        }

    return await log.in_thread(compare)


async def _find_oldest_binlog_time(log: ReadableBinlog) -> int:
    """Return the time at which the oldest stored binlog file begins, in microseconds.

    If the file's beginning was purged, the file's recorded start time is too early, so the time of its first remaining
    transaction is read.
    """
    file = log.state.files[0]
    if not file.cut_position:
        return file.first_time * MICROSECONDS_PER_SECOND
    search = TransactionSearch(log, SearchCriteria(), limit=1)
    while (part := await search.step()) is not None:
        if part:
            return part[0].time
    return file.last_time * MICROSECONDS_PER_SECOND


def _format_gap_in_time_range_warning(state: ReadOnlyChannelState, question: SearchRequest, older: GtidSet) -> str:
    """Return a warning if transactions that the relay never received (accepted gaps) may fall in the searched time
    range, or else "". A gap's time is estimated from the binlog files before and after it.
    """
    gaps = state.purged.subtract(older).subtract(state.waived_gtids)
    since, until = (question.moment or question.criteria.since, question.moment or question.criteria.until)
    unnamed = []
    for file, following in pairwise(state.files):
        is_later = until is not None and until < file.first_time * MICROSECONDS_PER_SECOND
        is_earlier = since is not None and since > (following.last_time + 1) * MICROSECONDS_PER_SECOND
        if following.missing_before and (is_later or is_earlier):
            gaps = gaps.subtract(missing_before(following))
        elif following.follows_gap and not (is_later or is_earlier):
            unnamed.append(following.served_name)
    missing = [_format_gtids_for_warning(gaps)] if gaps else []
    if unnamed:
        names = escape_and_truncate(", ".join(unnamed), _WARNING_LIST_CHARS_MAX)
        missing.append(f"what the source wrote just before {names}")
    return "; ".join(f"{each} {_GTID_IN_ACCEPTED_GAP_MESSAGE}" for each in missing)


def _format_gtids_for_warning(gtids: GtidSet) -> str:
    """Format a GTID set for a warning. A single transaction is written as a plain GTID, such as MariaDB's `0-1-9`, and
    a long set is truncated.
    """
    if gtids.count() == 1:
        uuid, tag, number, _ = next(iter(gtids.runs()))
        return format_gtid(uuid, tag, number)
    return escape_and_truncate(str(gtids), _WARNING_LIST_CHARS_MAX)


def found_transaction_to_json(found: FoundTransaction) -> dict[str, Any]:
    """Convert one result of a binlog search to the JSON object that the admin API and `--json` output. Unknown values
    become null.
    """
    return {
        "time": format_rfc3339_time(found.time),
        "gtid": found.gtid or None,
        "file": found.file,
        "position": found.position,
        "size": found.size,
        "kind": found.kind or None,
        "tables": list(found.tables),
        "rows": found.rows,
        "changes": dict(found.changes),
        "statement": found.statement or None,
        "server_id": found.server_id,
        "thread_id": found.thread_id,
        "connection": found.connection,
        "xa": found.xa_outcome or None,
    }


def format_rfc3339_time(microseconds: int) -> str | None:
    """Format a time as RFC 3339 in UTC, with a fraction only if it has one. Return None for 0."""
    if not microseconds:
        return None
    seconds, part = divmod(microseconds, MICROSECONDS_PER_SECOND)
    return f"{_format_unix_seconds_as_iso(seconds)}.{part:06}Z" if part else f"{_format_unix_seconds_as_iso(seconds)}Z"


@lru_cache(maxsize=16)
def _format_unix_seconds_as_iso(seconds: int) -> str:
    """Format Unix seconds as an ISO 8601 time in UTC, without a zone suffix. The result is cached, because thousands of
    transactions may share one commit second.
    """
    return datetime.fromtimestamp(seconds, UTC).isoformat().removesuffix("+00:00")
