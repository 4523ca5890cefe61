"""Asks the source whether a reader's offset is also one of its own, where the relay lacks that part of its log."""

from contextlib import closing, suppress
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.errors import KingbusError
from kingbus.base.texts import quote_sql_string
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_starts import EventStartScan, Finding, ScannedFile, SourceSight
from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MariadbGtidPosition
from kingbus.mysql.protocol.constants import MARIADB_SEND_ANNOTATE_ROWS, DumpFlag
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.mysql.servers.wire.commands import by_position
from kingbus.relay.source.choice.inquiry import SourceExaminer
from kingbus.relay.source.choice.logins import SourceLoginParameters

PROBE_SECONDS_MAX: Final = 25.0
"""Below the 30 seconds for which connectors wait for their first event. A second try goes on where the first ended."""
_SCANNED_FILES_MAX: Final = 100
_READ_BYTES: Final = 256 << 10

_log = log.get_logger("receiver")


class OffsetProbe:
    """Reads the source's files for one channel of this node, with one connection at a time."""

    def __init__(self, inquiry: SourceExaminer) -> None:
        self._inquiry, self._relay = inquiry, inquiry.relay
        self._lock = trio.Lock()
        self._files: dict[tuple[int, str], ScannedFile] = {}

    async def look_at(self, epoch: int, name: str, position: int) -> SourceSight:
        """Return what the source of `epoch` has at that position of its file `name`."""
        with trio.move_on_after(PROBE_SECONDS_MAX):
            async with self._lock:
                try:
                    return await self._look_at(epoch, name, position)
                except (KingbusError, MalformedEventError) as error:
                    _log.warning("cannot ask the source about a reader's offset", file=name, error=str(error))
        return SourceSight(Finding.UNKNOWN)

    async def _look_at(self, epoch: int, name: str, position: int) -> SourceSight:
        config, session = self._relay.state.source_config, self._relay.state.source
        if config is None or session is None or session.epoch != epoch or not session.source_address:
            return SourceSight(Finding.UNKNOWN)
        login = SourceLoginParameters(config=config, address=session.source_address)
        connection, info = await self._inquiry.connect_and_query_info(login)
        with closing(connection):
            if info.server_uuid.lower() != session.source_uuid.lower():
                return SourceSight(Finding.UNKNOWN)
            if len(self._files) >= _SCANNED_FILES_MAX:
                self._files.clear()
            file = self._files.setdefault((epoch, name), ScannedFile())
            gtids = await _ask_for_gtid_position(connection, name, position) if info.flavor == MARIADB else None
            finding = await _scan(connection, info, name, EventStartScan(file, position))
        # A server that was restored from a backup has those transactions only in its `gtid_purged`.
        before = None if file.previous_gtids is None else file.previous_gtids.union(info.gtid_purged)
        return SourceSight(finding, file.origin, before, gtids)


async def _ask_for_gtid_position(connection: SourceConnection, name: str, position: int) -> MariadbGtidPosition | None:
    with suppress(ServerRefusedError):
        rows = await connection.run_queries_in_thread(
            lambda server: server.rows(f"SELECT BINLOG_GTID_POS({quote_sql_string(name)}, {position})")
        )
        return MariadbGtidPosition.parse(rows[0][0]) if rows[0][0] else None
    return None


async def _scan(connection: SourceConnection, info: SourceInfo, name: str, scan: EventStartScan) -> Finding:
    flags = DumpFlag.NON_BLOCK | (MARIADB_SEND_ANNOTATE_ROWS if info.flavor == MARIADB else 0)
    await connection.start_dump(*by_position(name, scan.start, server_id=0, flags=flags))
    room = memoryview(bytearray(_READ_BYTES))
    while scan.finding is None:
        count = connection.read_without_waiting(room)
        if count == 0:
            return Finding.UNKNOWN
        if count is None:
            await connection.wait_readable()
        else:
            scan.feed(bytes(room[:count]))
            await trio.lowlevel.checkpoint()
    return scan.finding
