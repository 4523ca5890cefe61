"""Reads a transaction's GTID event from the relay's log, and by a short dump from the source.

`history` decides what they prove about the source's history.
"""

from bisect import bisect_left
from typing import Final, TypeAlias

from kingbus.binlog.checksum import CRC_BYTES
from kingbus.binlog.errors import (
    OPERATOR_CODES,
    PASSING_CODES,
    MalformedEventError,
    ReplacedAtSourceError,
    error_fields,
    error_packet,
)
from kingbus.binlog.event_types import EventType
from kingbus.binlog.events import FormatDescription
from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.header import HEADER_BYTES
from kingbus.log import get_logger
from kingbus.mysql.constants import PACKET_PAYLOAD_MAX
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.channel_log import ChannelLog
from kingbus.relay.served_batch import PACKET_HEADER
from kingbus.relay.served_rows import PurgedWhileReadingError, Row, gtids_of
from kingbus.source.connection import SourceConnection
from kingbus.source.facts import SourceRefusedError, SourceUnreachableError
from kingbus.source.history import GTID_EVENTS, Witness

READ_BYTES: Final = 256 << 10
ROWS_AT_ONCE: Final = 512
_REQUEST_CODES: Final = frozenset((1236, 1773))
"""Errors about what a dump asks for. The session's dump asks for something else."""

_log = get_logger("receiver")


Stored: TypeAlias = tuple[Witness, FileRow]
"""A stored transaction and its file."""


async def last_stored(log: ChannelLog) -> Stored | None:
    """The last visible transaction with a GTID, and its file; None if there is none."""
    for file in reversed(log.state.files):
        position = file.end_position
        while (row := await log.find_row(file, position)) is not None:
            if row.row.first_transaction < row.row.packets and row.row.gtids:
                try:
                    batch = (await log.read_batches(row.index, row.index))[row.index]
                except PurgedWhileReadingError:
                    return None
                starts = batch.transaction_packets
                packet = int(starts[starts < row.row.packets][-1])
                crc_bytes = CRC_BYTES if file.start.checksum_algorithm else 0
                return Witness.of(batch.event(packet), crc_bytes=crc_bytes), file
            if row.row.start_position <= max(file.start_position, file.cut_position):
                break
            position = row.row.start_position - 1
    return None


async def find_stored(log: ChannelLog, uuid: bytes, tag: str, number: int) -> Stored | None:
    """Any transaction by its GTID, and its file; None if it is not stored."""
    state = log.state

    def is_before(file: FileRow) -> bool:
        return GtidSet.decode(state.previous_gtids(file)).contains_gtid(uuid, tag, number)

    place = bisect_left(state.files, True, key=is_before) - 1
    if place < 0:
        return None
    file = state.files[place]
    after = file.first_index - 1
    while rows := await log.read_rows(after, ROWS_AT_ONCE):
        for row in rows:
            if row.row.file != file.ordinal:
                return None
            if gtids_of(row.row.gtids).contains_gtid(uuid, tag, number):
                witness = await _in_row(log, row, file, (uuid, tag, number))
                return None if witness is None else (witness, file)
        after = rows[-1].index
    return None


async def _in_row(
    log: ChannelLog, row: Row, file: FileRow, wanted: tuple[bytes, str, int]
) -> Witness | None:
    try:
        batch = (await log.read_batches(row.index, row.index))[row.index]
    except PurgedWhileReadingError:
        return None
    crc_bytes = CRC_BYTES if file.start.checksum_algorithm else 0
    for packet in batch.transaction_packets.tolist():
        found = Witness.of(batch.event(packet), crc_bytes=crc_bytes)
        if found.gtid == wanted:
            return found
    return None


async def ask_source(connection: SourceConnection, wanted: Witness) -> Witness | None:
    """The source's GTID event of this transaction, from a dump that starts with it.

    None, which proves nothing, if another transaction comes first, or none, or the source cannot
    serve this dump. Raises SourceUnreachableError if the dump breaks off, and SourceRefusedError if
    the user may not have any.
    """
    data, room = bytearray(), memoryview(bytearray(READ_BYTES))
    crc_bytes, is_inside = 0, False
    while True:
        count = connection.read_now(room)
        if count is None:
            await connection.wait_readable()
            continue
        if count == 0:
            raise SourceUnreachableError(
                f"{connection.address}: connection lost while {wanted} was compared"
            )
        data += room[:count]
        at = 0
        while len(data) - at >= PACKET_HEADER:
            length = int.from_bytes(data[at : at + 3], "little")
            begin = at + PACKET_HEADER
            if len(data) < begin + length:
                break
            payload, at = bytes(data[begin : begin + length]), begin + length
            is_first, is_inside = not is_inside, length == PACKET_PAYLOAD_MAX
            if not is_first:
                continue
            if payload[:1] == b"\xff":
                _check_refusal(payload, connection.address, wanted)
            if payload[:1] != b"\0":
                return None
            event = payload[1:]
            if len(event) < HEADER_BYTES:
                raise MalformedEventError(f"an event of {len(event)} bytes")
            if event[4] == EventType.FORMAT_DESCRIPTION:
                crc_bytes = FormatDescription.decode(event).crc_bytes
            elif event[4] in GTID_EVENTS:
                found = Witness.of(event, crc_bytes=crc_bytes)
                return found if found.gtid == wanted.gtid else None
        del data[:at]


def _check_refusal(packet: bytes, address: str, wanted: Witness) -> None:
    """Raise for an ERR packet, unless the source may answer this one dump so for ever."""
    code, state, text = error_fields(packet)
    reason = f"{address}: {wanted} could not be compared: {text} (error {code})"
    error = error_packet(code, state, text)
    if code in PASSING_CODES or isinstance(error, ReplacedAtSourceError):
        raise SourceUnreachableError(reason, hint=error.hint)
    if code in OPERATOR_CODES - _REQUEST_CODES:
        raise SourceRefusedError(reason)
    _log.warning("the source refuses a comparison", reason=reason)
