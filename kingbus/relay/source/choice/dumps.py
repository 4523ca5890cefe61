"""Reads a database server's binary log for the judge, with dumps that end where the log does.

`read_log` is a pass through all that follows a place, with the receiver's parser. `Dump` is for chosen transactions,
which a failover may wait for: it can begin inside an unknown file, hands out each event as it arrives, and does not
stop at faults in the events that it passes over.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from typing import Final, NamedTuple, TypeAlias

import trio

from kingbus.base.pb.command_pb2 import EventBatch, FileStart
from kingbus.mysql.binlog.checksum import CRC_BYTES, has_valid_crc
from kingbus.mysql.binlog.errors import (
    DamagedSourceBinlogError,
    MalformedEventError,
    ReplicationStreamEndedError,
    exception_for_err_packet,
    parse_err_packet,
)
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import FormatDescription, RotateEvent
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES, EVENT_TYPE_OFFSET, FIRST_EVENT_POSITION, EventHeader
from kingbus.mysql.binlog.ingest import BinlogStreamParser, IngestedBatch, ResumePoint
from kingbus.mysql.binlog.mariadb import decode_gtid_list
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.protocol.constants import PACKET_PAYLOAD_MAX, DumpFlag
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import SourceUnreachableError
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.mysql.servers.wire.commands import build_dump_by_gtid_set_command, by_position
from kingbus.relay.log.served_batch import PACKET_HEADER_BYTES, DecodedEventBatch
from kingbus.relay.source.choice.anonymous_part import AnonymousPart
from kingbus.relay.source.choice.content import strip_checksum_and_truncate
from kingbus.relay.source.choice.own_transactions import LogPlace
from kingbus.relay.source.choice.transactions import Transactions, TransactionSplitter

SOCKET_READ_BYTES: Final = 256 << 10
_UNPASSED_EVENT_TYPES: Final = frozenset(
    map(int, (EventType.ROTATE, EventType.FORMAT_DESCRIPTION, EventType.GTID_MARIADB))
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerAccess:
    """One server, and a way to open connections that lead to it."""

    info: SourceInfo
    reach: Callable[[], Awaitable[tuple[SourceConnection, SourceInfo]]]
    """Opens a new connection, and returns it with the server's current identity and GTID sets."""
    dump_server_id: int
    """It must differ from the relay's id, or the server would end the relay's replication."""
    is_compressed: bool

    @asynccontextmanager
    async def connect(self, subject: object) -> AsyncIterator[tuple[Dump, SourceInfo]]:
        """Log in for one dump, and yield it with the server's present state. Errors name `subject`."""
        connection, now = await self.reach()
        with closing(connection):
            yield Dump(connection, subject, self.dump_server_id), now


class DumpRequest(NamedTuple):
    """What a dump asks for. Without a file, the server begins with its oldest one, or searches by the GTIDs."""

    file: str = ""
    position: int = FIRST_EVENT_POSITION
    without: GtidSet | None = None
    """The transactions that MySQL leaves out."""
    after: MariadbGtidPosition | None = None
    """The position after which MariaDB begins."""

    def build_command(self, server_id: int) -> tuple[int, bytes]:
        if self.without is None:
            return by_position(self.file, self.position, server_id=server_id, flags=DumpFlag.NON_BLOCK)
        return build_dump_by_gtid_set_command(
            self.without, server_id=server_id, file_name=self.file, position=self.position, flags=DumpFlag.NON_BLOCK
        )


def request_only(wanted: GtidSet, info: SourceInfo, past: AnonymousPart | None = None) -> DumpRequest:
    """Ask MySQL for these transactions alone, so that the dump does not end at the anonymous ones of `past`."""
    had = info.gtid_executed.union(info.gtid_owned).subtract(wanted)
    return DumpRequest(*(past or AnonymousPart()).find_dump_start(had, info.gtid_purged), without=had)


class Dump:
    """Reads the events of a binlog dump one by one. If an event spans several packets, only the first is returned."""

    def __init__(self, connection: SourceConnection, subject: object, server_id: int = 0) -> None:
        self.address = connection.address
        self.file_start = FileStart()
        """What the FORMAT_DESCRIPTION of the present file says."""
        self.refusal: tuple[int, str, str] | None = None
        """The code, SQL state and text of the error with which the server has ended the dump, if any."""
        self._connection = connection
        self._subject = subject
        self._server_id = server_id
        self._data = bytearray()
        self._room = memoryview(bytearray(SOCKET_READ_BYTES))
        self._is_inside = False
        self._crc_bytes, self._rotate, self._event = 0, b"", b""

    async def start(self, request: DumpRequest) -> None:
        if request.after is not None:
            await self._connection.set_gtid_start_position(str(request.after))
        await self._connection.start_dump(*request.build_command(self._server_id))

    async def read_event(self, sequences: Collection[int] = ()) -> bytes:
        """Return the next event, without its checksum and truncated if it is large, or b"" at the end of the dump.

        With `sequences`, MariaDB's transactions with other sequence numbers may be passed unparsed. Raises
        MalformedEventError, and SourceUnreachableError if the dump breaks off.
        """
        payload = await self._read_packet(sequences)
        if payload[:1] != b"\0":
            self.refusal = parse_err_packet(payload) if payload[:1] == b"\xff" else None
            return b""
        event = self._event = payload[1:]
        if len(event) < EVENT_HEADER_BYTES:
            raise MalformedEventError(f"an event of {len(event)} bytes, which is shorter than a binlog event header")
        if event[EVENT_TYPE_OFFSET] == EventType.FORMAT_DESCRIPTION:
            described, created = FormatDescription.decode(event), EventHeader.decode(event).timestamp
            self._crc_bytes = described.crc_bytes
            self.file_start = FileStart(
                created=created, server_version=described.server_version, checksum_algorithm=described.checksum
            )
        elif event[EVENT_TYPE_OFFSET] == EventType.ROTATE:
            self._rotate = event
        return strip_checksum_and_truncate(event, self._crc_bytes)

    def locate_event(self) -> LogPlace | None:
        """Return where the last event begins, if that is known."""
        position = EventHeader.decode(self._event).log_pos - len(self._event)
        if not self._rotate or position < FIRST_EVENT_POSITION:
            return None
        # A ROTATE precedes the FORMAT_DESCRIPTION that says whether events have checksums.
        crc_bytes = CRC_BYTES if has_valid_crc(self._rotate) else 0
        return LogPlace(RotateEvent.decode(self._rotate, crc_bytes=crc_bytes).file_name, position, self.file_start)

    def decode_gtid_list(self) -> GtidSet:
        """Decode the last event, which is a GTID_LIST."""
        return decode_gtid_list(self._event, crc_bytes=self._crc_bytes)

    @property
    def has_wrong_checksum(self) -> bool:
        """Whether the last event came in one packet, and its checksum is wrong."""
        return bool(self._crc_bytes) and len(self._event) + 1 < PACKET_PAYLOAD_MAX and not has_valid_crc(self._event)

    @property
    def is_file_unreadable(self) -> bool:
        """Whether the server has ended the dump because a binlog file is damaged or gone."""
        error = self.refusal and exception_for_err_packet(*self.refusal)
        return isinstance(error, DamagedSourceBinlogError)

    async def open_file(self, file: str, position: int = FIRST_EVENT_POSITION) -> bytes:
        """Begin the dump there, and return the event that shows that the server has opened the file, or b""."""
        await self.start(DumpRequest(file, position))
        # The artificial ROTATE may be sent before the file is opened.
        return await self.read_event() and await self.read_event()

    async def _read_packet(self, sequences: Collection[int]) -> bytes:
        while True:
            if sequences and not self._is_inside:
                self._drop_events_before(sequences)
            await self._fill_buffer_to_size(PACKET_HEADER_BYTES)
            length = int.from_bytes(self._data[:3], "little")
            await self._fill_buffer_to_size(PACKET_HEADER_BYTES + length)
            payload = bytes(self._data[PACKET_HEADER_BYTES : PACKET_HEADER_BYTES + length])
            del self._data[: PACKET_HEADER_BYTES + length]
            is_first, self._is_inside = not self._is_inside, length == PACKET_PAYLOAD_MAX
            if is_first:
                return payload

    def _drop_events_before(self, sequences: Collection[int]) -> None:
        """Drop buffered events up to a new file or a MariaDB GTID with one of these numbers."""
        data, at, size = self._data, 0, len(self._data)
        body = PACKET_HEADER_BYTES + 1 + EVENT_HEADER_BYTES
        while at + body <= size:
            length = data[at] | data[at + 1] << 8 | data[at + 2] << 16
            end, kind = at + PACKET_HEADER_BYTES + length, data[at + PACKET_HEADER_BYTES + 5]
            if end > size or length == PACKET_PAYLOAD_MAX or data[at + PACKET_HEADER_BYTES]:
                break
            if kind in _UNPASSED_EVENT_TYPES and (
                kind != EventType.GTID_MARIADB or int.from_bytes(data[at + body : at + body + 8], "little") in sequences
            ):
                break
            at = end
        del data[:at]

    async def _fill_buffer_to_size(self, size: int) -> None:
        while len(self._data) < size:
            count = self._connection.read_without_waiting(self._room)
            if count is None:
                await self._connection.wait_readable()
                continue
            if count == 0:
                raise SourceUnreachableError(f"{self.address}: connection lost while {self._subject} was compared")
            self._data += self._room[:count]
            await trio.lowlevel.checkpoint()


async def has_binlog_position(connection: SourceConnection, file: str, position: int) -> bool:
    """Return whether a dump can begin there, which it can up to the file's size on disk."""
    dump = Dump(connection, file)
    await dump.open_file(file, position)
    return dump.refusal is None


async def has_begun_binlog_file(connection: SourceConnection, file: str) -> bool:
    """Return whether the server has the first event of `file`.

    A relay that waits for the file sends a FORMAT_DESCRIPTION too, but one without a position.
    """
    event = await Dump(connection, file).open_file(file)
    return bool(event) and EventHeader.decode(event).log_pos > 0


BatchTaker: TypeAlias = Callable[[IngestedBatch, list[Transactions]], bool]
"""Takes a batch and the transactions that end in it, and returns whether to read on."""


async def read_log(access: ServerAccess, take: BatchTaker, since: LogPlace | None = None, first_file: str = "") -> None:
    """Dump a server's log to its end, or until `take` returns False. Raises KingbusError.

    The dump begins at `since` in a file that was read before, or else with `first_file` or the oldest one.
    """
    point, splitter = build_resume_point(since), TransactionSplitter(since.start if since else FileStart())

    def split_and_take(batch: IngestedBatch) -> bool:
        nonlocal splitter
        if batch.meta.HasField("file_start"):
            splitter = TransactionSplitter(batch.meta.file_start)
        return take(batch, split_batch(splitter, batch))

    connection, info = await access.reach()
    with closing(connection):
        parser = BinlogStreamParser(
            point, first_rotate_has_crc=info.checksum != "NONE", is_numbered=not access.is_compressed
        )
        # At MariaDB, the second flag asks for ANNOTATE_ROWS, without which positions would jump.
        flags = DumpFlag.NON_BLOCK | DumpFlag.USE_HEARTBEAT_EVENT_V2
        await connection.start_dump(
            *by_position(
                point.file_name or first_file, point.dump_position, server_id=access.dump_server_id, flags=flags
            )
        )
        while True:
            count = _receive(connection, parser)
            try:
                while batches := parser.take(idle=not count):
                    if not all(map(split_and_take, batches)):
                        return
            except ReplicationStreamEndedError:
                return
            if count == 0:
                raise SourceUnreachableError(f"{info.address}: connection lost while its binary log was searched")
            if count is None:
                await connection.wait_readable()
            else:
                await trio.lowlevel.checkpoint()


def _receive(connection: SourceConnection, parser: BinlogStreamParser) -> int | None:
    """Fill the parser's buffer with what has arrived. Return the bytes, None if there are none, and 0 at the end."""
    room, filled, count = parser.get_write_buffer(), 0, None
    while filled < len(room) and (count := connection.read_without_waiting(room[filled:])):
        filled += count
    parser.commit_written_bytes(filled)
    return filled or count


def split_batch(splitter: TransactionSplitter, batch: IngestedBatch) -> list[Transactions]:
    decoded = DecodedEventBatch.from_decoded_entry(b"", batch.meta, memoryview(batch.packets))
    return list(splitter.add(decoded, decoded.count))


def build_resume_point(since: LogPlace | None = None) -> ResumePoint:
    """Describe a dump that is only read. It begins in a file that was read before, or else at the start of one."""
    file, position, start = since or ("", FIRST_EVENT_POSITION, FileStart())
    return ResumePoint(
        channel=0,
        epoch=0,
        session=0,
        by_position=bool(file),
        file_name=file,
        position=position,
        executed=GtidSet(),
        file_created=start.created,
        file_start=None,
        last_transaction=None,
        dump_position=position,
        gtid_mode=False,
        # Whatever GTIDs the log has, this dump does not know those before it.
        follows_place=True,
        may_repeat_gtids=True,
    )


async def read_oldest_file_start(access: ServerAccess) -> EventBatch:
    """Return the first batch's metadata, with the name and the head of the server's oldest file. It may be empty."""
    first = EventBatch()

    def take(batch: IngestedBatch, _: list[Transactions]) -> bool:
        first.CopyFrom(batch.meta)
        return False

    await read_log(access, take)
    return first
