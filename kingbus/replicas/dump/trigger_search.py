"""Finds the views and triggers that were created before a filtered dump began.

A dump does this once, when it first meets pt-table-checksum. Only the parts of the log are read
whose notes allow for such statements.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

import numpy as np

from kingbus.binlog.checksum import CRC_BYTES
from kingbus.binlog.errors import MalformedEventError
from kingbus.binlog.event_types import EventType
from kingbus.binlog.gtid import GtidSet
from kingbus.relay.contents import (
    Contents,
    may_have_statement,
    statements_in,
    statements_with,
    types_of,
)
from kingbus.relay.served_rows import INDEX_BASE, PurgedWhileReadingError, Readable
from kingbus.relay.walk import FilteredWalk, Step
from kingbus.replicas.dump.prepared_search import ARCHIVED_FILES_MAX
from kingbus.statements.side_effects import WORDS, SideEffects
from kingbus.statements.statement import statement_of

_RETRIES: Final = 3


async def side_effects_before(
    log: Readable, end: tuple[int, int], pause: Callable[[], Awaitable[None]]
) -> SideEffects:
    """Collect the views and triggers that the log creates before `end`, a file ordinal and
    position.

    `pause` is called between the steps of the search.
    """
    for _ in range(_RETRIES):
        # Search again after a purge, because the oldest file may be purged at any time.
        with suppress(PurgedWhileReadingError):
            return await _search(log, end, pause)
    return await _search(log, end, pause)


async def _search(
    log: Readable, end: tuple[int, int], pause: Callable[[], Awaitable[None]]
) -> SideEffects:
    found = SideEffects()

    def needs(gtids: GtidSet, contents: Contents | None) -> bool:
        return may_have_statement(gtids, contents, found.words)

    files = [each for each in log.state.files if each.ordinal <= end[0]]
    archived = sum(each.first_index >= INDEX_BASE for each in files)
    steps = FilteredWalk(log, files[max(archived - ARCHIVED_FILES_MAX, 0) :], needs, end=end)
    while (step := await steps.next()) is not None:
        if step.parts:
            await log.in_thread(partial(_read, step, found))
        await pause()
    return found


def _read(step: Step, found: SideEffects) -> None:
    crc_bytes = CRC_BYTES if step.file.start.checksum_algorithm else 0
    for row, batch in step.parts:
        types = types_of(batch, row.row.packets)
        plain = statements_in(batch, types, crc_bytes=crc_bytes)[0]
        packets = np.union1d(plain, np.flatnonzero(types == EventType.QUERY_COMPRESSED))
        for _, event in statements_with(WORDS, batch, packets, crc_bytes=crc_bytes):
            with suppress(MalformedEventError):
                found.take(statement_of(event))
