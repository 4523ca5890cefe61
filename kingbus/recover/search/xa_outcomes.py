"""Finds out whether the prepared XA transactions in a search result were later committed or rolled back.

The binlog records the changes at XA PREPARE. XA COMMIT or XA ROLLBACK is a separate, later transaction that shares only
the XID, and afterwards the XID may be reused.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

import numpy as np

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.statements.statement import QUERY_EVENT_TYPES, parse_query_event
from kingbus.recover.search.criteria import FoundTransaction, SearchCriteria
from kingbus.recover.search.prefilter import CandidateEventFinder, may_contain_search_match
from kingbus.recover.search.scanner import iter_event_data
from kingbus.relay.log.contents import BinlogContentSummary
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import IndexedBatchMetadata, PurgedWhileReadingError, ReadableBinlog
from kingbus.relay.log.walk import FilteredBinlogScanner

XA_PREPARED_OUTCOME: Final = "prepared"
XA_COMMITTED_OUTCOME: Final = "committed"
XA_ROLLED_BACK_OUTCOME: Final = "rolled back"

_XA_SEARCH_CRITERIA: Final = SearchCriteria(text="XA")
_OUTCOME_BY_XA_VERB: Final = {("XA", "COMMIT"): XA_COMMITTED_OUTCOME, ("XA", "ROLLBACK"): XA_ROLLED_BACK_OUTCOME}

_XaCommitOrRollback = tuple[int, str, str]
"""An XA COMMIT or XA ROLLBACK in the log: its position, its XID in lower case, and the outcome."""


async def resolve_xa_outcomes(log: ReadableBinlog, every: Sequence[FoundTransaction]) -> list[FoundTransaction]:
    """Return the search results `every`, with `xa_outcome` set to committed, rolled back or prepared for each XA
    transaction. The results must be in binlog order.

    The binlog is read from the first XA transaction until every XA COMMIT or XA ROLLBACK is found. Errors of reading
    the binlog are passed on.
    """
    result = [replace(found, xa_outcome=XA_PREPARED_OUTCOME) if found.xid else found for found in every]
    ahead = deque(at for at, found in enumerate(every) if found.xid)
    if not ahead:
        return result
    first, files = every[ahead[0]], list(log.state.files)
    numbers = {file.served_name: number for number, file in enumerate(files)}
    if first.file not in numbers:
        raise PurgedWhileReadingError(f"{first.file} was purged while it was read")
    prepared: dict[str, int] = {}
    steps = FilteredBinlogScanner(
        log, files[numbers[first.file] :], _may_have_xa_commit_or_rollback, position=first.position
    )
    with log.guard_long_read():
        while (ahead or prepared) and (step := await steps.next()) is not None:
            number = numbers[step.file.served_name]
            for position, xid, outcome in await log.in_thread(
                partial(_find_xa_commits_and_rollbacks, step.file, step.rows_and_batches)
            ):
                while ahead:
                    found = every[ahead[0]]
                    if (numbers[found.file], found.position) > (number, position):
                        break
                    prepared[found.xid.lower()] = ahead.popleft()
                if (at := prepared.pop(xid, None)) is not None:
                    result[at] = _with_xa_outcome(every[at], outcome)
    return result


def _may_have_xa_commit_or_rollback(_gtids: GtidSet, contents: BinlogContentSummary | None) -> bool:
    # When looking for XA COMMIT and XA ROLLBACK, ignore ROWS_QUERY and ANNOTATE_ROWS events, because these statements
    # change no rows and never appear there.
    return may_contain_search_match(_XA_SEARCH_CRITERIA, contents and replace(contents, has_annotation_events=False))


def _with_xa_outcome(found: FoundTransaction, outcome: str) -> FoundTransaction:
    if outcome == XA_ROLLED_BACK_OUTCOME:
        return replace(found, xa_outcome=outcome, kind="", rows=0, changes={})
    return replace(found, xa_outcome=outcome)


def _find_xa_commits_and_rollbacks(
    file: FileRow, parts: Sequence[tuple[IndexedBatchMetadata, DecodedEventBatch]]
) -> list[_XaCommitOrRollback]:
    crc_bytes = CRC_BYTES if file.start.checksum_algorithm else 0
    relevant = CandidateEventFinder(_XA_SEARCH_CRITERIA, crc_bytes=crc_bytes)
    ends = []
    for row, batch in parts:
        packets = relevant.find_candidate_packets(batch, row.batch_row.packets)
        assert packets is not None, "the criteria have a text"
        for packet in packets[np.isin(batch.event_types[packets], list(QUERY_EVENT_TYPES))].tolist():
            event, _, _ = next(iter_event_data(batch, packet, packet + 1, crc_bytes=crc_bytes))
            try:
                statement = parse_query_event(event)
            except MalformedEventError:
                continue
            if outcome := _OUTCOME_BY_XA_VERB.get((statement.verb, statement.object_kind)):
                ends.append(
                    (batch.get_event_binlog_position(packet), statement.savepoint_name_or_xa_id.lower(), outcome)
                )
    return ends
