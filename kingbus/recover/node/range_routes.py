"""The routes `GET /binlog/ranges` and `/binlog/since`, which stream the binlog events that `kingbus recover undo` needs
to reverse transactions.
"""

import base64
import json
import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import asdict
from functools import partial
from typing import Annotated, Any, Final

import trio
from fastapi.responses import Response

from kingbus.admin.api.errors import BadRequestError, NotFoundError, UnavailableError, body_of
from kingbus.admin.api.schema import Failure
from kingbus.admin.common.operation import ChannelName, QueryParameter, Route
from kingbus.admin.http.access import AsgiSend
from kingbus.admin.http.answers import StreamedReply
from kingbus.admin.service.operations import AdminOperationRegistry
from kingbus.archive.node.routes import get_archiver
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.node.find_routes import NDJSON_MEDIA_TYPE, QUERY_CHARACTERS_MAX
from kingbus.recover.search.criteria import SearchCriteria
from kingbus.recover.search.ranges import BinlogChunk, read_file_ranges, read_table_transactions
from kingbus.recover.search.whole_log import open_log_with_archive
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.served_rows import ReadableBinlog

CONCURRENT_RANGE_READERS_MAX: Final = 2
_DATA_BYTES_PER_LINE: Final = 96 << 10
_POSITION_RANGES_PATTERN: Final = re.compile(r"[0-9]{1,19}-[0-9]{1,19}(,[0-9]{1,19}-[0-9]{1,19})*")
_OPENAPI_RESPONSES: Final[dict[int, dict[str, Any]]] = {
    200: {"content": {NDJSON_MEDIA_TYPE: {}}},
    **{status: {"model": Failure} for status in (400, 404, 503)},
}

_JsonLineSender = Callable[[Mapping[str, object]], Awaitable[None]]
_BinlogReadFunction = Callable[[ReadableBinlog, FileRow, _JsonLineSender], Awaitable[None]]


class BinlogRangeRoutes:
    """Serves `/binlog/ranges` and `/binlog/since`, and limits the number of simultaneous readers."""

    TAG = "binlog"

    def __init__(self, operations: AdminOperationRegistry) -> None:
        self._operations = operations
        self._running = trio.Semaphore(CONCURRENT_RANGE_READERS_MAX)

    @Route(
        "GET",
        "/binlog/ranges",
        role=AdminApiRole.REPLICATION,
        summary="Read byte ranges of a stored or archived binlog file",
        description="`ranges` is a list `START-END,…` of ascending binlog event positions. The reply has one JSON "
        'object per line: first the file\'s `{"has_checksums", "created"}`, then the events as `{"data"}` in base64, '
        'and at the end `{"message"}`.',
        extra_openapi_responses=_OPENAPI_RESPONSES,
    )
    def ranges(
        self,
        file: str,
        ranges: Annotated[str, QueryParameter(max_length=QUERY_CHARACTERS_MAX)],
        channel: ChannelName = "",
    ) -> Response:
        # Validate the replication channel's name now, because a 404 cannot be sent once the streamed reply has begun.
        self._operations.channel(channel)
        ends = list(map(int, re.split("[-,]", ranges))) if _POSITION_RANGES_PATTERN.fullmatch(ranges) else []
        if not ends or ends != sorted(ends):
            raise BadRequestError("ranges must be START-END,… with rising positions")
        pairs = list(zip(ends[::2], ends[1::2], strict=True))
        return _BinlogRangeResponse(
            self._operations, channel, file, partial(_stream_position_ranges, pairs), self._running
        )

    @Route(
        "GET",
        "/binlog/since",
        role=AdminApiRole.REPLICATION,
        summary="Stream the transactions after a binlog position that may change the given tables",
        description="`tables` is a list of table patterns, or empty for all tables. Transactions on other tables may "
        'be included, so the list is not an access control. The reply has one JSON object per line: `{"has_checksums", '
        '"read", "size"}` before each chunk, the events as `{"data"}` in base64, and at the end `{"message"}`. '
        "At a gap that was accepted without GTIDs, the reply ends with an error that names the next file.",
        extra_openapi_responses=_OPENAPI_RESPONSES,
    )
    def since(
        self,
        file: str,
        position: Annotated[int, QueryParameter(ge=0, le=1 << 53)],
        tables: Annotated[str, QueryParameter(max_length=QUERY_CHARACTERS_MAX)] = "",
        channel: ChannelName = "",
    ) -> Response:
        try:
            wanted = SearchCriteria.for_table_patterns(TablePatterns.parse(tables)) if tables else SearchCriteria()
        except ValueError as error:
            raise BadRequestError(f"tables {error}") from error
        read = partial(_stream_table_events_since, position, list(wanted.candidate_tables))
        return _BinlogRangeResponse(self._operations, channel, file, read, self._running)


async def _stream_position_ranges(
    ranges: list[tuple[int, int]], log: ReadableBinlog, file: FileRow, send: _JsonLineSender
) -> None:
    start = file.start
    await send({"has_checksums": bool(start.checksum_algorithm), "created": start.created})
    await read_file_ranges(log, file, ranges, partial(_send_base64_lines, send))


async def _stream_table_events_since(
    position: int, tables: list[QualifiedTableName], log: ReadableBinlog, file: FileRow, send: _JsonLineSender
) -> None:
    async def take(part: BinlogChunk) -> None:
        await send({"has_checksums": part.has_checksums, **asdict(part.scan_progress)})
        await _send_base64_lines(send, part.data)

    await read_table_transactions(log, file, position, tables, take)


async def _send_base64_lines(send: _JsonLineSender, data: bytes) -> None:
    for at in range(0, len(data), _DATA_BYTES_PER_LINE):
        await send({"data": base64.b64encode(data[at : at + _DATA_BYTES_PER_LINE]).decode()})


class _BinlogRangeResponse(StreamedReply):
    """An HTTP response that streams events of one binlog file as JSON lines, reading them from this node or from the
    archive while it sends.
    """

    def __init__(
        self,
        operations: AdminOperationRegistry,
        channel: str,
        file: str,
        read: _BinlogReadFunction,
        readers: trio.Semaphore,
    ) -> None:
        busy = UnavailableError(
            f"this node is busy with {CONCURRENT_RANGE_READERS_MAX} other requests that read "
            "binlog transactions, which is the limit",
            hint="try again later, or ask another node",
        )
        super().__init__(slots=readers, busy=busy, media_type=NDJSON_MEDIA_TYPE)
        self._channel = operations.channel(channel)
        self._file = file
        self._read = read

    async def write(self, send: AsgiSend) -> None:
        held_back = bytearray()

        async def send_line(line: Mapping[str, object], *, is_last: bool = False) -> None:
            held_back.extend(json.dumps(line).encode() + b"\n")
            # Buffer small amounts of event data before sending, because one network write costs more than reading a
            # small transaction.
            if "data" in line and len(held_back) < _DATA_BYTES_PER_LINE:
                return
            body = bytes(held_back)
            held_back.clear()
            await send({"type": "http.response.body", "body": body, "more_body": not is_last})

        relay = self._channel.relay
        held = relay.state.find_file_by_name(self._file)
        is_whole = held is not None and not held.cut_position
        log = await open_log_with_archive(relay, None if is_whole else get_archiver(self._channel))
        file = log.state.find_file_by_name(self._file)
        if file is None:
            if (archive := get_archiver(self._channel)) is not None:
                archive.catalogue.require_all_encryption_keys()
            raise NotFoundError(f"no such file: {self._file}")
        await self.send_status_and_headers(send)
        try:
            await self._read(log, file, send_line)
        except KingbusError as error:
            await send_line(body_of(error), is_last=True)
        else:
            await send_line({"message": "success"}, is_last=True)
