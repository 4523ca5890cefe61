"""The routes for the binlog files that this node stores: their list, their events and their bytes."""

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from typing import Annotated, Final

import trio

from kingbus.admin.api.errors import BadRequestError, NotFoundError
from kingbus.admin.api.schema import Data
from kingbus.admin.channels.channel import Channel
from kingbus.admin.common.operation import ChannelName, NonJsonReply, QueryParameter, Route
from kingbus.admin.files import models
from kingbus.admin.files.file_list import BinlogFileLister
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.sql.session import BinlogEventRow

# This limits the binlog events in one reply to a few megabytes. A client gets the following events with the `from`
# parameter.
EVENTS_PER_REPLY_MAX: Final = 10_000
# This limits the binlog bytes in one reply, because each request holds them in memory. A client gets the following
# bytes with the `from` parameter.
FILE_CONTENT_REPLY_BYTES_MAX: Final = 4 << 20
FILE_SIZE_HTTP_HEADER: Final = "kingbus-file-bytes"
FILE_CLOSED_HTTP_HEADER: Final = "kingbus-file-closed"
_BINARY_MEDIA_TYPE: Final = "application/octet-stream"

IncludeGtidsParameter = Annotated[
    bool, QueryParameter(description="set to false to omit each binlog file's `previous_gtids`, which may be large")
]
_EventPositionParameter = Annotated[
    int, QueryParameter(alias="from", ge=0, description="the binlog position of the first event to list")
]
_ByteOffsetParameter = Annotated[
    int, QueryParameter(alias="from", ge=0, description="the offset in the binlog file of the first byte to return")
]


class EventData(Data):
    file: str
    position: int
    event_type: str
    server_id: int
    end_position: int
    info: str


class BinlogFileRoutes:
    """Reads the binlog files of the node that received the request."""

    TAG = "binlog"

    def __init__(self, channel: Callable[[str], Channel]) -> None:
        self._channel = channel
        self._lists = BinlogFileLister()

    @Route("GET", "/binlog/files", role=AdminApiRole.READ, summary="The files held", error_statuses=(404,))
    def files(
        self, channel: ChannelName = "", *, gtids: IncludeGtidsParameter = True
    ) -> AsyncIterator[Sequence[models.FileData]]:
        found = self._channel(channel)
        return self._lists.list_local_files(found.relay.state, found.archive, gtids=gtids)

    @Route(
        "GET",
        "/binlog/events",
        role=AdminApiRole.REPLICATION,
        summary="List the events of a binlog file stored on this node",
        error_statuses=(400, 404),
        has_large_reply=True,
    )
    async def events(
        self,
        file: str,
        position: _EventPositionParameter = 4,
        limit: Annotated[int, QueryParameter(ge=1, le=EVENTS_PER_REPLY_MAX)] = 100,
        channel: ChannelName = "",
    ) -> list[EventData]:
        """List the events of a binlog file from `position` on, like SHOW BINLOG EVENTS. Raises NotFoundError for an
        unknown file, and BadRequestError for an invalid position.
        """
        try:
            found = await self._channel(channel).list_binlog_events(file, position, 0, limit)
        except MySQLError as error:
            raise BadRequestError(error.message) from error
        if found is None:
            raise NotFoundError(f"no such file: {file}")
        return await trio.to_thread.run_sync(describe_binlog_events, found)

    @Route(
        "GET",
        "/binlog/content",
        role=AdminApiRole.REPLICATION,
        summary="Download the raw bytes of a binlog file stored on this node",
        description="Returns at most `limit` bytes from the offset `from` on, and never more "
        f"than the last complete transaction. The header `{FILE_SIZE_HTTP_HEADER}` tells how "
        f"many bytes the file has, and `{FILE_CLOSED_HTTP_HEADER}` whether the file is closed.",
        error_statuses=(400, 404, 503),
        extra_openapi_responses={200: {"content": {_BINARY_MEDIA_TYPE: {}}}},
    )
    async def content(
        self,
        file: str,
        offset: _ByteOffsetParameter = 0,
        limit: Annotated[int, QueryParameter(ge=1, le=FILE_CONTENT_REPLY_BYTES_MAX)] = FILE_CONTENT_REPLY_BYTES_MAX,
        channel: ChannelName = "",
    ) -> NonJsonReply:
        """Return raw bytes of a binlog file. `offset` counts the stored bytes, so it equals the binlog position unless
        parts of the file are missing.
        """
        chunk = await self._channel(channel).read_binlog_bytes(file, offset, limit)
        if chunk is None:
            raise NotFoundError(f"no such file: {file}")
        headers = {FILE_SIZE_HTTP_HEADER: str(chunk.total), FILE_CLOSED_HTTP_HEADER: str(chunk.closed).lower()}
        return NonJsonReply(content=chunk.data, media_type=_BINARY_MEDIA_TYPE, headers=headers)


def describe_binlog_events(found: Iterable[BinlogEventRow]) -> list[EventData]:
    """Convert binlog events to their reply models."""
    return [EventData.model_validate(event, from_attributes=True) for event in found]
