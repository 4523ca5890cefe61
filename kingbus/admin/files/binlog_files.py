"""The routes for the binlog files that this node stores: their list, their events and their bytes.

The lists are built in worker threads, a few files at a time. Each file is listed with the GTID set executed before it,
which can be a megabyte of text, and there may be thousands of files. For closed files, that text is therefore formatted
once and cached in compressed form.
"""

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Annotated, Final, TypeAlias
from weakref import WeakKeyDictionary
from zlib import compress, decompress

import trio

from kingbus.admin.api.errors import BadRequestError, NotFoundError
from kingbus.admin.api.schema import Data, time_text
from kingbus.admin.channels.channel import Channel, ChannelArchive
from kingbus.admin.common.operation import ChannelName, NonJsonReply, QueryParameter, Route
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.file_content import iterate_missing_ranges
from kingbus.relay.sql.session import BinlogEventRow
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.gaps import follows_accepted_gap, is_binlog_file_complete, missing_before
from kingbus.relay.state.relay_state import RelayState

if TYPE_CHECKING:
    pass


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


FILES_AT_ONCE: Final = 200
GTID_SET_BYTES_PER_CHUNK: Final = 2 << 20
"""How many bytes of encoded GTID sets are decompressed in one iteration of the event loop, which takes a few
milliseconds.
"""

_GTIDS_NOT_REQUESTED: Final = b""
_FileToFormat: TypeAlias = tuple[FileRow, bytes | None, bytes, bool | None, str]
"""The input for formatting one binlog file in an API reply: the file's metadata, its cached previous-GTIDs text or
None, its binary-encoded previous GTIDs if no text is cached, whether it is archived, and its rising name.
"""


class FileData(Data):
    """A binlog file that the relay stores. `previous_gtids` is the GTID set executed before the file, or null if the
    request asked to omit GTID sets.

    `first_time` and `last_time` are the timestamps of the file's first and last events. `last_received` is when the
    cluster received the last event.
    """

    name: str
    size: int
    epoch: int
    complete: bool
    first_index: int
    previous_gtids: str | None
    first_time: str | None
    last_time: str | None
    last_received: str | None
    closed: bool
    gaps: list[tuple[int, int]]
    missing_before: str | None
    """The GTID set that the relay never received between the previous binlog file and this one, after an operator ran
    `kingbus source accept-gap`. Null if nothing is missing, or if the source has no GTIDs.
    """
    follows_gap: bool = False
    """Whether an accepted gap lies between the previous file and this one, with or without GTIDs."""
    archived: bool | None
    source_name: str | None = None
    """The file's name at the server that wrote it. Positions are the same there."""
    is_of_current_source: bool | None = None
    """Whether the file belongs to the binary log that the relay pulls now. False for a former source's file, and for
    one from before an accepted gap or a restore of the source.
    """
    connector_name: str | None = None
    """The rising name under which users with `queries_as` or `tables` see the file. Without GTIDs, all readers do."""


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
    ) -> AsyncIterator[Sequence[FileData]]:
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


class BinlogFileLister:
    """Lists the stored binlog files of one node, and caches their GTID sets as text."""

    def __init__(self) -> None:
        self._held: WeakKeyDictionary[RelayState, dict[int, bytes]] = WeakKeyDictionary()
        """For each channel, the compressed text of each binlog file's previous GTID set, keyed by the file's sequence
        number.
        """

    async def list_local_files(
        self, state: RelayState, archive: ChannelArchive | None, *, gtids: bool = True
    ) -> AsyncIterator[Sequence[FileData]]:
        """Yield API descriptions of this node's binlog files, a few at a time and oldest first. If `gtids` is false,
        omit `previous_gtids`.
        """
        texts = self._held.setdefault(state, {})
        for ordinal in [each for each in list(texts) if state.file(each) is None]:
            del texts[ordinal]
        taken: list[_FileToFormat] = []
        set_bytes = 0
        for held in list(state.files):
            known = texts.get(held.ordinal) if gtids else _GTIDS_NOT_REQUESTED
            encoded = state.previous_gtids(held) if known is None else b""
            if known is None and not encoded:
                continue  # Skip a file that has been purged since the listing began.
            # Copy the index record of the open binlog file, because it keeps changing while another thread formats it.
            row = held if held.closed else copy_protobuf_message(held)
            archived = archive.is_file_archived(held) if archive is not None else None
            taken.append((row, known, encoded, archived, state.monotonic_file_names.get_renumbered_name(held)))
            set_bytes += len(encoded)
            if len(taken) >= FILES_AT_ONCE or set_bytes >= GTID_SET_BYTES_PER_CHUNK:
                yield await trio.to_thread.run_sync(_format_binlog_files, texts, taken, state.epoch)
                taken, set_bytes = [], 0
        if taken:
            yield await trio.to_thread.run_sync(_format_binlog_files, texts, taken, state.epoch)


def _format_binlog_files(
    texts: dict[int, bytes], taken: Iterable[_FileToFormat], current_epoch: int
) -> Sequence[FileData]:
    """Convert a batch of binlog files to admin API models. Cache each closed file's formatted previous-GTIDs text in
    `texts`.
    """
    found = []
    for row, known, encoded, archived, rising_name in taken:
        text = None
        if known is None:
            text = str(GtidSet.decode(encoded))
            if row.closed:
                texts[row.ordinal] = compress_text(text)
        elif known is not _GTIDS_NOT_REQUESTED:
            text = decompress_text(known)
        found.append(
            describe_binlog_file(
                row, previous_gtids=text, archived=archived, rising_name=rising_name, current_epoch=current_epoch
            )
        )
    return found


def describe_binlog_file(
    row: FileRow, *, previous_gtids: str | None, archived: bool | None, rising_name: str, current_epoch: int
) -> FileData:
    """Build the admin API's description of a binlog file that this node stores.

    `archived` is None if no binlog archive is configured, and `previous_gtids` is None if the client asked to omit GTID
    sets.
    """
    return FileData(
        name=row.served_name,
        size=row.end_position,
        epoch=row.epoch,
        complete=is_binlog_file_complete(row),
        first_index=row.first_index,
        previous_gtids=previous_gtids,
        first_time=time_text(row.first_time),
        last_time=time_text(row.last_time),
        last_received=time_text(row.last_received),
        closed=row.closed,
        gaps=list(iterate_missing_ranges(row)),
        missing_before=str(missing_before(row)) or None,
        follows_gap=follows_accepted_gap(row),
        archived=archived,
        source_name=row.name,
        is_of_current_source=row.epoch == current_epoch,
        connector_name=rising_name,
    )


def compress_text(text: str) -> bytes:
    return compress(text.encode(), 1)


def decompress_text(text: bytes) -> str:
    return decompress(text).decode()
