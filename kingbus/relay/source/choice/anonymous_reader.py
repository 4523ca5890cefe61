"""Lists the events of a new server for `anonymous_part`. Each read has a time limit, and the next one goes on."""

from contextlib import closing, suppress
from dataclasses import replace
from typing import Final

import trio

from kingbus.base.texts import quote_sql_string
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.servers.errors import SourceBusyError, SourceRefusedError
from kingbus.mysql.servers.reader import ServerQueries
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE, SourceInfo
from kingbus.relay.source.choice.anonymous_part import AnonymousPart, AnonymousPartFinder, ListedEvent
from kingbus.relay.source.choice.dumps import ServerAccess
from kingbus.relay.source.choice.inputs import RelaySourceState
from kingbus.relay.state.rising_names import get_next_file_name
from kingbus.relay.state.source_variables import gtids_by_position

LISTING_SECONDS_MAX: Final = 10.0
"""After this long, the status shows how far the log has been listed."""
_EVENTS_PER_QUERY: Final = 2000
_ER_ERROR_WHEN_EXECUTING_COMMAND: Final = 1220


def may_have_anonymous_part(known: RelaySourceState, info: SourceInfo) -> bool:
    """Return whether a MySQL server still has files from before the relay's change to GTIDs."""
    is_mysql = info.flavor != MARIADB and info.waived_gtids is None
    if not is_mysql or known.config.mode == FILE_POSITION_MODE:
        return False
    return not info.gtid_purged.contains(gtids_by_position(known.source))


class AnonymousPartReader:
    """Reads one server's anonymous part, and keeps it, because it no longer changes with `gtid_mode=ON`."""

    def __init__(self, known: RelaySourceState, info: SourceInfo) -> None:
        assert known.source is not None
        # The relay has what a former source wrote, and cannot tell a server's writes if it has the source's id.
        is_former = any(old.server_uuid == info.server_uuid.lower() for old in known.choice.retired)
        own_id = None if is_former or info.server_id == known.source.source_id else info.server_id
        self._finder = AnonymousPartFinder(own_id=own_id, early=gtids_by_position(known.source), provider=info.provider)
        self._lock = trio.Lock()
        self._file, self._position, self._is_done = "", FIRST_EVENT_POSITION, False
        self._is_announced = True
        """Whether `_file` is known to exist."""
        self.part = AnonymousPart(unread_from="its start")

    def is_outdated(self, info: SourceInfo) -> bool:
        """Return whether the server's log was reset since it was listed."""
        return not info.gtid_executed.contains(self.part.gtids.union(self.part.through_file))

    async def read(self, access: ServerAccess, seconds: float) -> None:
        """List on, and update `part`. What the server refuses to list stays unread. Raises KingbusError."""
        with trio.move_on_after(min(seconds, LISTING_SECONDS_MAX)):
            async with self._lock:
                connection, _ = await access.reach()
                with closing(connection), suppress(SourceRefusedError):
                    # A statement may have bytes that are no text.
                    await connection.run_queries_in_thread(lambda it: it.rows("SET character_set_results = binary"))
                    while not self._is_done:
                        await connection.run_queries_in_thread(self._list_on)
                        self.part = self._finder.result(f"{self._file}:{self._position}")
                    self.part = await connection.run_queries_in_thread(self._complete)

    def _complete(self, server: ServerQueries) -> AnonymousPart:
        """Return the part of a log that has been listed. Blocks."""
        part = self._finder.result()
        if part.end is None:
            return part
        # The change to gtid_mode=ON has begun another file.
        head = _list_events(server, get_next_file_name(part.end[0]), FIRST_EVENT_POSITION, 2)
        return replace(part, through_file=GtidSet.parse("".join(it.info for it in head if it.kind == "Previous_gtids")))

    def _list_on(self, server: ServerQueries) -> None:
        """List and take the next events. Blocks."""
        try:
            events = _list_events(server, self._file, self._position, _EVENTS_PER_QUERY)
        except (SourceRefusedError, SourceBusyError) as error:
            if error.code != _ER_ERROR_WHEN_EXECUTING_COMMAND or not self._file:
                raise
            oldest = _list_events(server, "", FIRST_EVENT_POSITION, 1)[0].file
            if (len(oldest), oldest) > (len(self._file), self._file):
                self._file, self._position = oldest, FIRST_EVENT_POSITION
            elif self._is_announced:
                raise
            else:
                self._is_done = True
            return
        last = events[-1] if events else None
        if last is not None and len(events) == _EVENTS_PER_QUERY:
            # The events of a compressed transaction share one position, and the limit may have cut them.
            whole = [event for event in events if event.position != last.position]
            self._file, self._position, self._is_announced = last.file, last.position if whole else events[0].end, True
            events = whole or events
        else:
            self._file, self._position = get_next_file_name(last.file if last else self._file), FIRST_EVENT_POSITION
            self._is_announced = last is not None and last.kind in {"Rotate", "Stop"}
        for event in events:
            self._finder.take(event)
        self._is_done = self._finder.has_seen_enough


def _list_events(server: ServerQueries, file: str, position: int, limit: int) -> list[ListedEvent]:
    """Return the events from a place on. "" means the oldest file."""
    where = f"IN {quote_sql_string(file)} " if file else ""
    rows = server.rows(f"SHOW BINLOG EVENTS {where}FROM {position} LIMIT {limit}")
    return [
        ListedEvent(_decode(name), int(start), _decode(kind), int(origin), int(end), _decode(info))
        for name, start, kind, origin, end, info in rows
    ]


def _decode(value: bytes | str | None) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else value or ""
