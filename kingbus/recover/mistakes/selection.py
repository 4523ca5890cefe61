"""Selects binlog transactions by GTID, time, table and connection ID.

`kingbus binlog find` lists the selected transactions, `kingbus recover undo` reverts them, and `kingbus recover run`
skips them. If the search may have missed a transaction, a listing is not exact, and the others fail.
"""

import sys
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Final

from kingbus.admin.api.client import AdminClient
from kingbus.base.errors import KingbusError
from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT
from kingbus.base.inputs.times import parse_time
from kingbus.mysql.binlog.gtid import GtidSet, iter_gtid_strings
from kingbus.recover.mistakes.finding import SelectionSummary, list_found_transactions, search_binlog
from kingbus.recover.mistakes.log.found import BinlogSearchResult, gtid_set_of_transactions
from kingbus.recover.search.commit_times import MICROSECONDS_PER_SECOND
from kingbus.recover.search.limits import SearchWarningCode, may_have_missed
from kingbus.recover.search.question import (
    SELECTED_TRANSACTIONS_MAX,
    format_rfc3339_time,
    format_transaction_gtids,
    transactions,
)
from kingbus.recover.search.transaction_search import XA_COMMITTED_OUTCOME, XA_ROLLED_BACK_OUTCOME

RELAY_BEHIND_HINT: Final = "repeat the command when the relay has caught up, or name the GTIDs alone"
_REQUEST_GTID_SET_CHARS_MAX: Final = 16_000
"""The maximum length of the GTID set in one request, because a node limits the length of URLs."""
_GROUP_CHARS: Final = 70
_LISTED_CONNECTIONS_MAX: Final = 100
_UNIX_EPOCH_ISO_TIME: Final = "1970-01-01T00:00:00Z"
_KEPT_TRANSACTION_FIELDS: Final = ("gtid", "position", "size", "time", "server_id")
_BINLOG_FIND_COMMAND_HINT: Final = "`kingbus binlog find` shows the transactions and their GTIDs"
_HINTS_BY_WARNING_CODE: Final[Mapping[str, str]] = {
    SearchWarningCode.BEHIND: RELAY_BEHIND_HINT,
    SearchWarningCode.BEFORE_LOG: "if the mistake began later than that, give the time at which it began",
    SearchWarningCode.NO_CONNECTION: "choose by time and table instead",
    SearchWarningCode.CONNECTION_REUSED: "choose times in which only one connection had this ID",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionSelection:
    """The operator's criteria for selecting binlog transactions, such as GTIDs, times and tables. A transaction must
    match all criteria.

    The keys of `search_conditions` are the query parameters of `GET /binlog/find`.
    """

    gtids: GtidSet | None = None
    search_conditions: Mapping[str, str] = field(default_factory=dict)
    is_relay_caught_up: bool = False
    """Whether the relay node is known to have received all transactions that could match, so that its warning about
    lagging behind the source can be ignored.
    """


def find_selected_transactions(
    api: AdminClient, channel: str, selection: TransactionSelection, summary: SelectionSummary
) -> list[BinlogSearchResult]:
    """Search the relay's binlog for all transactions that match `selection`, and return them oldest first, each with
    its binlog file and the fields in `_KEPT_TRANSACTION_FIELDS`.

    Raises KingbusError if any match may have been missed. `summary` receives the statistics even then, provided that
    the search finished.
    """
    gtids, given = selection.gtids, dict(selection.search_conditions)
    assert gtids or given, "nothing would select everything"
    collected = _SearchResultCollector(selection)
    if gtids is None:
        # Always send a start time, because only then does the relay node warn that older matching transactions may be
        # in binlog files that it no longer stores.
        given.setdefault("from", _UNIX_EPOCH_ISO_TIME)
    parts = [given] if gtids is None else [given | {"gtid": text} for text in _split_gtid_set_for_requests(gtids)]
    lasts = [search_binlog(api, channel, part, collected.add_result_line) for part in parts]
    if any(last["is_cut"] for last in lasts):
        raise _too_many_matches_error(collected.count - 1)
    collected.fill_summary(summary)
    found = collected.found
    if gtids is not None and not given and len(found) < gtids.count():
        missing = gtids.subtract(gtid_set_of_transactions(found))
        why = next(filter(None, (last["warning"] for last in lasts)), "")
        raise KingbusError(
            why or f"transaction {next(iter_gtid_strings(missing))} is not in the log that the relay has stored",
            hint=_BINLOG_FIND_COMMAND_HINT,
        )
    for last in lasts if given else ():
        _require_complete_search_result(last, parts[0], selection)
    if not found:
        why = lasts[-1]["warning"]
        raise KingbusError("no transaction matches" + (f": {why}" if why else ""), hint=_BINLOG_FIND_COMMAND_HINT)
    _reject_ambiguous_subsecond_limits(found, given)
    if len(parts) > 1:
        files = _rank_binlog_files_by_age(api, channel, found)
        found.sort(key=lambda each: (files[each["file"]], each["position"]))
    return found


def _require_complete_search_result(
    last: Mapping[str, Any], given: Mapping[str, str], selection: TransactionSelection
) -> None:
    """Raise KingbusError if the final line of a binlog search (`last`) has a warning which means that matching
    transactions may have been missed. A warning of an unknown kind counts too.
    """
    for warning in last["warnings"]:
        code = warning["code"]
        if not may_have_missed([code], given) or (code == SearchWarningCode.BEHIND and selection.is_relay_caught_up):
            continue
        raise KingbusError(
            f"the selection is not certain to include all matching transactions: {warning['text']}",
            hint=_HINTS_BY_WARNING_CODE.get(code, _BINLOG_FIND_COMMAND_HINT),
        )


def _reject_ambiguous_subsecond_limits(found: Sequence[BinlogSearchResult], given: Mapping[str, str]) -> None:
    """Raise KingbusError if the search's start or end time has a fraction of a second, and a found transaction was
    committed within that same second.

    MariaDB and MySQL 5.7 log commit times in whole seconds, so the transaction could lie on either side of the limit.
    """
    for name, whole in ("from", {0}), ("to", {0, 999_999}):
        limit = parse_time(given[name], zone=UTC) if name in given else None
        if limit is None or limit.microsecond in whole:
            continue
        second = format_rfc3339_time(int(limit.timestamp()) * MICROSECONDS_PER_SECOND)
        if doubtful := next((each for each in found if each["time"] == second), None):
            raise KingbusError(
                f"the selection is not certain: the binlog records only the second in which {doubtful['gtid']} was "
                f"committed, {second}, so that transaction may lie on either side of the time limit {given[name]}",
                hint="give the time limit in whole seconds to include all of that second, or "
                "select the transactions by their GTIDs alone",
            )


def _too_many_matches_error(most: int) -> KingbusError:
    return KingbusError(
        f"more than {most:,} transactions match the selection, which is too many to process at once",
        hint="choose a shorter time range; you can undo a long range in several parts, starting with the newest",
    )


def _split_gtid_set_for_requests(gtids: GtidSet) -> Iterator[str]:
    """Split a GTID set into strings that are each short enough for the URL of one binlog search request."""
    part, room, group = GtidSet(), _REQUEST_GTID_SET_CHARS_MAX, None
    for uuid, tag, first, last in gtids.runs():
        if room <= 0:
            yield format_transaction_gtids(part)
            part, room, group = GtidSet(), _REQUEST_GTID_SET_CHARS_MAX, None
        part.add(uuid, tag, first, last)
        room -= len(f"{first}..{last}:") + _GROUP_CHARS * (group != (uuid, tag))
        group = uuid, tag
    yield format_transaction_gtids(part)


def _rank_binlog_files_by_age(api: AdminClient, channel: str, found: list[BinlogSearchResult]) -> dict[str, int]:
    """Map the name of each binlog file that holds one of the transactions `found` to a number that sorts the files from
    oldest to newest.

    Neither file names nor GTIDs reliably show that order, so the relay is asked to search for one GTID from each file,
    and answers in binlog order.
    """
    samples = {each["file"]: each["gtid"] for each in found}
    if len(samples) == 1:
        return dict.fromkeys(samples, 0)
    text = format_transaction_gtids(transactions(",".join(samples.values())))
    if len(text) > _REQUEST_GTID_SET_CHARS_MAX:
        raise KingbusError(
            f"the given GTIDs are spread over {len(samples):,} binlog files, which is too many to process at once",
            hint="select the transactions by time, table or connection instead of by GTID",
        )
    files = {hit["file"]: at for at, hit in enumerate(list_found_transactions(api, channel, gtid=text)[0])}
    if files.keys() != samples.keys():
        raise KingbusError("a binlog file was purged during the search", hint="repeat the command")
    return files


class _SearchResultCollector:
    """Collects the transactions that a binlog search returns, and statistics about them. Only a few fields of each
    transaction are kept, to save memory.
    """

    def __init__(self, selection: TransactionSelection) -> None:
        self.found: list[BinlogSearchResult] = []
        self.count = 0
        self._is_searched = bool(selection.search_conditions)
        self._connection = int(selection.search_conditions.get("connection", 0))
        self._connections: Counter[tuple[int, int | None]] = Counter()
        self._tables: Counter[str] = Counter()
        self._rows: Counter[str] = Counter()
        self._uncounted = self._xa = 0

    def add_result_line(self, line: Mapping[str, Any]) -> None:
        if (hit := line.get("found")) is None:
            return
        self.count += 1
        if self.count > SELECTED_TRANSACTIONS_MAX:
            raise _too_many_matches_error(SELECTED_TRANSACTIONS_MAX)
        if self._is_searched and hit["xa"] == XA_ROLLED_BACK_OUTCOME:
            return
        self._require_gtid_and_committed_xa(hit)
        self.found.append({"file": sys.intern(hit["file"]), **{key: hit[key] for key in _KEPT_TRANSACTION_FIELDS}})
        self._connections[hit["server_id"], hit.get("connection")] += 1
        self._tables.update(hit["tables"])
        self._rows.update(hit["changes"])
        self._uncounted += hit["rows"] is None
        self._xa += bool(hit["xa"])

    def _require_gtid_and_committed_xa(self, hit: BinlogSearchResult) -> None:
        if not hit["gtid"]:
            raise KingbusError(
                f"the transaction at {hit['file']}:{hit['position']} has no GTID", hint=SWITCH_GTIDS_ON_HINT
            )
        if hit["xa"] not in {None, XA_COMMITTED_OUTCOME}:
            raise KingbusError(
                f"{hit['gtid']} is an XA transaction that was {hit['xa']}, not committed",
                hint="XA RECOVER lists the transactions that XA ROLLBACK can still roll back",
            )
        is_unread = hit["rows"] is None and not hit["kind"]
        is_other = self._connection and hit["connection"] != self._connection
        if self._is_searched and (is_unread or is_other):
            raise KingbusError(
                f"transaction {hit['gtid']} cannot be read, so it is unknown whether it matches the search conditions"
            )

    def fill_summary(self, summary: SelectionSummary) -> None:
        times = [each["time"] for each in self.found if each["time"]]
        summary.transactions = len(self.found)
        summary.first = min(times, key=datetime.fromisoformat, default=None)
        summary.last = max(times, key=datetime.fromisoformat, default=None)
        summary.connection_count = len(self._connections)
        summary.connections = [
            {"server_id": server, "connection": connection, "transactions": count}
            for (server, connection), count in self._connections.most_common(_LISTED_CONNECTIONS_MAX)
        ]
        summary.tables = dict(self._tables.most_common())
        summary.rows = {kind: rows for kind, rows in self._rows.items() if rows}
        summary.uncounted, summary.xa = self._uncounted, self._xa
