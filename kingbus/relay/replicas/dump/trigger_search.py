"""Searches older binlog events for the views and triggers that were created before a dump with a table filter
(`--tables`) began.

A dump runs this search once, when it first meets a statement of pt-table-checksum. Parts of the log whose stored
summaries show no such DDL are not read.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

import numpy as np

from kingbus.mysql.binlog.checksum import CRC_BYTES
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.statements.side_effects import VIEW_OR_TRIGGER_DDL_KEYWORDS, ViewAndTriggerTracker
from kingbus.mysql.statements.statement import parse_query_event
from kingbus.relay.log.contents import (
    BinlogContentSummary,
    find_statements_with_words,
    get_packet_event_types,
    locate_batch_statements,
    may_contain_statement_words,
)
from kingbus.relay.log.served_rows import ARCHIVED_BATCH_INDEX_BASE, PurgedWhileReadingError, ReadableBinlog
from kingbus.relay.log.walk import BinlogScanStep, FilteredBinlogScanner
from kingbus.relay.replicas.dump.prepared_search import SEARCHED_ARCHIVE_FILES_MAX

_SCAN_RETRIES_AFTER_PURGE_MAX: Final = 3


async def find_views_and_triggers(
    log: ReadableBinlog, end: tuple[int, int], pause: Callable[[], Awaitable[None]]
) -> ViewAndTriggerTracker:
    """Scan the binlog up to `end` (a file number and position), and return the views and triggers that its DDL
    statements create.

    `pause` is called between the steps of the scan, for example to send heartbeats.
    """
    for _ in range(_SCAN_RETRIES_AFTER_PURGE_MAX):
        # Restart the scan if a binlog file is purged while it is being read, which can happen to the oldest file at any
        # time.
        with suppress(PurgedWhileReadingError):
            return await _scan_log_for_triggers(log, end, pause)
    return await _scan_log_for_triggers(log, end, pause)


async def _scan_log_for_triggers(
    log: ReadableBinlog, end: tuple[int, int], pause: Callable[[], Awaitable[None]]
) -> ViewAndTriggerTracker:
    found = ViewAndTriggerTracker()

    def needs(gtids: GtidSet, contents: BinlogContentSummary | None) -> bool:
        return may_contain_statement_words(gtids, contents, found.relevant_keywords)

    files = [each for each in log.state.files if each.ordinal <= end[0]]
    archived = sum(each.first_index >= ARCHIVED_BATCH_INDEX_BASE for each in files)
    steps = FilteredBinlogScanner(log, files[max(archived - SEARCHED_ARCHIVE_FILES_MAX, 0) :], needs, end=end)
    while (step := await steps.next()) is not None:
        if step.rows_and_batches:
            await log.in_thread(partial(_collect_trigger_statements, step, found))
        await pause()
    return found


def _collect_trigger_statements(step: BinlogScanStep, found: ViewAndTriggerTracker) -> None:
    crc_bytes = CRC_BYTES if step.file.start.checksum_algorithm else 0
    for row, batch in step.rows_and_batches:
        types = get_packet_event_types(batch, row.batch_row.packets)
        plain = locate_batch_statements(batch, types, crc_bytes=crc_bytes)[0]
        packets = np.union1d(plain, np.flatnonzero(types == EventType.QUERY_COMPRESSED))
        for _, event in find_statements_with_words(VIEW_OR_TRIGGER_DDL_KEYWORDS, batch, packets, crc_bytes=crc_bytes):
            with suppress(MalformedEventError):
                found.track_statement(parse_query_event(event))
