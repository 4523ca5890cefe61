"""`GET /binlog/ranges`: the events of transactions that a search has found."""

import base64
import json
import re
from collections.abc import Mapping
from typing import Annotated, Final

import trio
from fastapi.responses import Response

from kingbus.accounts.roles import Role
from kingbus.admin.api import replies
from kingbus.admin.api.errors import BadRequestError, NotFoundError, UnavailableError, body_of
from kingbus.admin.common.operation import ChannelName, Query, Route
from kingbus.admin.http.access import Send
from kingbus.admin.http.find_routes import MEDIA_TYPE, QUERY_CHARACTERS_MAX
from kingbus.admin.http.long_reply import LongReply
from kingbus.admin.service.operations import Operations
from kingbus.errors import KingbusError
from kingbus.recovery.ranges import read_ranges
from kingbus.recovery.whole_log import whole_log

READERS_MAX: Final = 2
_LINE_BYTES: Final = 96 << 10
_RANGES: Final = re.compile(r"[0-9]{1,19}-[0-9]{1,19}(,[0-9]{1,19}-[0-9]{1,19})*")


class Ranges:
    """The route, and the limit on simultaneous readers."""

    TAG = "binlog"

    def __init__(self, operations: Operations) -> None:
        self._operations = operations
        self._running = trio.Semaphore(READERS_MAX)

    @Route(
        "GET",
        "/binlog/ranges",
        role=Role.REPLICATION,
        summary="Parts of a file in log or archive",
        description="`ranges` is `START-END,…` with rising positions of events. One JSON object "
        'per line: `{"has_checksums"}`, then `{"data"}` in base64, and at the end `{"message"}`.',
        responses={
            200: {"content": {MEDIA_TYPE: {}}},
            **{status: {"model": replies.Failure} for status in (400, 404, 503)},
        },
    )
    def ranges(
        self,
        file: str,
        ranges: Annotated[str, Query(max_length=QUERY_CHARACTERS_MAX)],
        channel: ChannelName = "",
    ) -> Response:
        self._operations.channel(channel)  # raises NotFoundError
        ends = list(map(int, re.split("[-,]", ranges))) if _RANGES.fullmatch(ranges) else []
        if not ends or ends != sorted(ends):
            raise BadRequestError("ranges must be START-END,… with rising positions")
        pairs = list(zip(ends[::2], ends[1::2], strict=True))
        return _Answer(self._operations, channel, file, pairs, self._running)


class _Answer(LongReply):
    """Reads while it is sent."""

    def __init__(
        self,
        operations: Operations,
        channel: str,
        file: str,
        ranges: list[tuple[int, int]],
        readers: trio.Semaphore,
    ) -> None:
        busy = UnavailableError(
            f"this node is busy with {READERS_MAX} readers of transactions",
            hint="try again later, or ask another node",
        )
        super().__init__(places=readers, busy=busy, media_type=MEDIA_TYPE)
        self._channel = operations.channel(channel)
        self._file = file
        self._ranges = ranges

    async def write(self, send: Send) -> None:
        async def send_line(line: Mapping[str, object], *, is_last: bool = False) -> None:
            body = json.dumps(line).encode() + b"\n"
            await send({"type": "http.response.body", "body": body, "more_body": not is_last})

        async def send_data(data: bytes) -> None:
            for at in range(0, len(data), _LINE_BYTES):
                await send_line({"data": base64.b64encode(data[at : at + _LINE_BYTES]).decode()})

        relay = self._channel.relay
        held = relay.state.file_named(self._file)
        is_whole = held is not None and not held.cut_position
        log = await whole_log(relay, None if is_whole else self._channel.archive)
        file = log.state.file_named(self._file)
        if file is None:
            raise NotFoundError(f"no such file: {self._file}")
        await self.begin(send)
        await send_line({"has_checksums": bool(file.start.checksum_algorithm)})
        try:
            await read_ranges(log, file, self._ranges, send_data)
        except KingbusError as error:
            await send_line(body_of(error), is_last=True)
        else:
            await send_line({"message": "success"}, is_last=True)
