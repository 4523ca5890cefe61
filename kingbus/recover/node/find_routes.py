"""The route `GET /binlog/find`, which searches the binary log for transactions and streams the matches as one JSON
object per line. A search stops when its client disconnects. The matching logic belongs in other modules.

The same search finds the names of tables in the log, for the check of a user's `--tables`.
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from time import time as now
from typing import Annotated, Final

import trio
from fastapi.responses import Response

from kingbus.admin.api.errors import UnavailableError, body_of
from kingbus.admin.api.schema import Failure
from kingbus.admin.common.operation import ChannelName, QueryParameter, Route
from kingbus.admin.http.access import AsgiSend
from kingbus.admin.http.answers import StreamedReply
from kingbus.admin.service.operations import AdminOperationRegistry
from kingbus.admin.users.capture_checks import DatabaseTablePairs
from kingbus.archive.errors import ArchiveEncryptionKeyError, ArchiveStorageError
from kingbus.archive.node.routes import get_archiver
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.log import get_logger
from kingbus.recover.search.commit_times import MICROSECONDS_PER_SECOND
from kingbus.recover.search.criteria import SearchCriteria
from kingbus.recover.search.limits import SearchWarningCode, format_relay_lag_warning, warnings_as_json
from kingbus.recover.search.question import SEARCH_RESULTS_MAX, SearchRequest, run_search_request
from kingbus.recover.search.transaction_search import TransactionSearch
from kingbus.recover.search.whole_log import open_log_with_archive
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.served_rows import ReadableBinlog
from kingbus.relay.state.gaps import gtids_purged_before_first_file

CONCURRENT_SEARCHES_MAX: Final = 2
"""The maximum number of concurrent binlog searches on one node. Each search occupies a CPU core, which must not slow
down serving replicas.
"""
NDJSON_MEDIA_TYPE: Final = "application/x-ndjson"
QUERY_CHARACTERS_MAX: Final = 32 << 10
LEADER_WAIT_SECONDS_MAX: Final = 2.0
"""How long a binlog search waits for the leader to confirm that this node is up to date. The time is short, because a
search also works without a leader.
"""
ARCHIVE_READ_SECONDS_MAX: Final = 10.0
"""During a binlog search, the timeout for one read from the binlog archive: either refreshing its list of files, or
fetching one chunk of a file.
"""

_log = get_logger("admin")
_SearchTextParameter = Annotated[str, QueryParameter(max_length=QUERY_CHARACTERS_MAX)]
_TIME_QUERY_PARAMETER: Final = QueryParameter(
    max_length=100, description="a date and time, read as UTC unless it names another time zone"
)
_SearchTimeParameter = Annotated[str, _TIME_QUERY_PARAMETER]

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


class BinlogSearchRoutes:
    """Serves `GET /binlog/find`, and limits the number of simultaneous searches."""

    TAG = "binlog"

    def __init__(self, operations: AdminOperationRegistry) -> None:
        self._operations = operations
        self._running = trio.Semaphore(CONCURRENT_SEARCHES_MAX)

    @Route(
        "GET",
        "/binlog/find",
        role=AdminApiRole.REPLICATION,
        summary="Search log and archive for transactions",
        description='The reply has one JSON object per line: `{"found": …}` for each matching transaction, oldest '
        'first; `{"read", "size"}` at intervals, as progress in bytes; and at the end `{"message", "is_cut", '
        '"warning", "warnings"}`. `warnings` lists the parts of `warning` as `{"code", "text"}`, with the codes '
        f"{', '.join(f'`{code}`' for code in SearchWarningCode)}. The last line repeats the `connection` filter.",
        extra_openapi_responses={
            200: {"content": {NDJSON_MEDIA_TYPE: {}}},
            **{status: {"model": Failure} for status in (400, 404, 409, 503)},
        },
    )
    def find(
        self,
        table: _SearchTextParameter = "",
        kind: _SearchTextParameter = "",
        gtid: _SearchTextParameter = "",
        statement: _SearchTextParameter = "",
        time: _SearchTimeParameter = "",
        since: Annotated[str, replace(_TIME_QUERY_PARAMETER, alias="from")] = "",
        to: _SearchTimeParameter = "",
        connection: Annotated[int, QueryParameter(ge=0, le=0xFFFFFFFF)] = 0,
        min_rows: Annotated[int, QueryParameter(ge=0, le=1 << 53)] = 0,
        limit: Annotated[int, QueryParameter(ge=1, le=SEARCH_RESULTS_MAX)] = SEARCH_RESULTS_MAX,
        channel: ChannelName = "",
    ) -> Response:
        given = {
            "table": table,
            "kind": kind,
            "gtid": gtid,
            "statement": statement,
            "time": time,
            "from": since,
            "to": to,
            "connection": str(connection),
        }
        # Validate the replication channel's name now, because a 404 cannot be sent once the streamed reply has begun.
        self._operations.channel(channel)
        question = SearchRequest(given, limit=limit, min_rows=min_rows)
        return _BinlogSearchResponse(self._operations, channel, question, self._running)


class _BinlogSearchResponse(StreamedReply):
    """An HTTP response that runs a binlog search and streams each matching transaction as a JSON line."""

    def __init__(
        self, operations: AdminOperationRegistry, channel: str, question: SearchRequest, searches: trio.Semaphore
    ) -> None:
        busy = UnavailableError(
            f"this node is busy with {CONCURRENT_SEARCHES_MAX} searches", hint="try again later, or ask another node"
        )
        super().__init__(slots=searches, busy=busy, media_type=NDJSON_MEDIA_TYPE)
        self._operations = operations
        self._channel = channel
        self._question = question

    async def _lag_warning(self) -> str:
        """Return a warning if a binlog search may miss recent transactions, because the relay lags behind the source or
        this node cannot confirm that it is current. Otherwise return an empty string.
        """
        until = self._question.moment or self._question.criteria.until
        with trio.move_on_after(LEADER_WAIT_SECONDS_MAX), suppress(KingbusError):
            receiver = await self._operations.sources.receiver(self._channel, wait=False)
            await self._operations.catch_up()
            return format_relay_lag_warning(receiver, until=until and until / MICROSECONDS_PER_SECOND, now=now())
        return (
            "the search may miss recent transactions: this node may be behind, and no leader "
            "confirms that it is up to date"
        )

    async def _open_log_for_search(self) -> tuple[ReadableBinlog, str]:
        """Open the binary log for a search, as the archived files followed by this node's own files. Return the log and
        a warning, which is empty if all files can be searched.

        If the archive is unavailable, only this node's files are searched, and the warning says why. A wrong archive
        encryption key is raised instead if the archive may hold matching transactions, because retrying cannot fix it.
        """
        found = self._operations.channel(self._channel)
        try:
            log = await open_log_with_archive(
                found.relay, get_archiver(found), retry_for_seconds=0, answer_seconds=ARCHIVE_READ_SECONDS_MAX
            )
        except ArchiveStorageError as error:
            if isinstance(error, ArchiveEncryptionKeyError) and await self._may_match_purged_files(found.relay):
                raise
            return found.relay, (
                "transactions in purged binlog files may be missing, because only the log was "
                f"searched, not the archive: {error}"
            )
        if (archive := get_archiver(found)) and archive.catalogue.locked and await self._may_match_purged_files(log):
            archive.catalogue.require_all_encryption_keys()
        return log, ""

    async def _may_match_purged_files(self, log: ReadableBinlog) -> bool:
        """Return whether binlog files that this node has already purged could contain transactions that match the
        search's time range and GTIDs.
        """
        criteria, files = self._question.criteria, log.state.files
        if not files or files[0].ordinal == 1:
            return False
        since = self._question.moment or criteria.since
        if since is not None and since >= (files[0].first_time + 1) * MICROSECONDS_PER_SECOND:
            return False
        return criteria.gtids is None or await log.in_thread(
            partial(criteria.gtids.overlaps, gtids_purged_before_first_file(log.state))
        )

    async def write(self, send: AsgiSend) -> None:
        is_begun = False

        async def send_lines(lines: Sequence[Mapping[str, object]], *, is_last: bool = False) -> None:
            nonlocal is_begun
            if not is_begun:
                is_begun = True
                await self.send_status_and_headers(send)
            body = b"".join(json.dumps(line).encode() + b"\n" for line in lines)
            await send({"type": "http.response.body", "body": body, "more_body": not is_last})

        try:
            behind = await self._lag_warning()
            log, warning = await self._open_log_for_search()
            gtids = self._question.criteria.gtids
            if gtids is not None and not await log.in_thread(partial(gtids.subtract, log.state.executed)):
                behind = ""
            answered = await run_search_request(log, self._question, send_lines)
            limits = {
                SearchWarningCode.BEHIND: behind,
                SearchWarningCode.NO_ARCHIVE: warning,
            } | answered.search_warnings
            last = {"message": "success", "is_cut": answered.is_cut, **warnings_as_json(limits)}
            if connection := self._question.criteria.connection:
                last["connection"] = connection
            await send_lines([last], is_last=True)
        except KingbusError as error:
            if not is_begun:
                raise
            await send_lines([body_of(error)], is_last=True)
        except Exception:
            if not is_begun:
                raise
            _log.exception("a search failed")
            await send_lines(
                [{"message": "internal error during the binlog search; see this node's log for details"}], is_last=True
            )
