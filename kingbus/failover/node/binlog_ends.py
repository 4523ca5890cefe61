"""Bookmarks the end of a candidate's binary log while it grows.

The next comparison of transactions then starts near that end. An idle server is not asked.
"""

import math
from contextlib import suppress
from typing import Final

import trio

from kingbus.base.errors import KingbusError
from kingbus.relay.source.choice.bookmarks import BinlogPlace
from kingbus.relay.source.choice.inquiry import SourceExaminer
from kingbus.relay.source.choice.logins import SourceLoginParameters

STEP_BYTES: Final = 4 << 20
QUERY_SECONDS_MAX: Final = 5.0
FAILURE_PAUSE_SECONDS: Final = 60.0


class BinlogEndPoll:
    """Asks one server for its end after the relay's log, or the server's, has grown by a step."""

    def __init__(self) -> None:
        self._relay_end: tuple[int, int] | None = None
        self._end: BinlogPlace | None = None
        self._is_growing = False
        self._not_before = -math.inf

    def is_due(self, relay_end: tuple[int, int]) -> bool:
        has_grown = self._is_growing or _has_grown(self._relay_end, relay_end)
        return has_grown and trio.current_time() >= self._not_before

    async def poll(self, inquiry: SourceExaminer, login: SourceLoginParameters, relay_end: tuple[int, int]) -> None:
        self._not_before = trio.current_time() + FAILURE_PAUSE_SECONDS
        with trio.move_on_after(QUERY_SECONDS_MAX), suppress(KingbusError):
            if end := await inquiry.bookmark_binlog_end(login):
                # A lagging server goes on writing after the relay's log has stopped growing.
                self._is_growing = _has_grown(self._end, end)
                self._relay_end, self._end, self._not_before = relay_end, end, -math.inf


def _has_grown(before: tuple[object, int] | None, now: tuple[object, int]) -> bool:
    start = before[1] if before is not None and before[0] == now[0] else 0
    return now[1] - start >= STEP_BYTES
