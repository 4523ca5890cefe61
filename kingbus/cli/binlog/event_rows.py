"""Decodes and prints row events, for `kingbus binlog events --rows`."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from kingbus.admin.api.client import AdminClient
from kingbus.base.inputs.units import format_size
from kingbus.mysql.protocol.versions import parse_server_version

READ_BUFFER_BYTES: Final = 1 << 20
DECODED_EVENT_BYTES_MAX: Final = 16 << 20
"""`kingbus binlog events --rows` does not download or decode events that are larger than this."""
FORMAT_DESCRIPTION_BYTES_MAX: Final = 1 << 10

BinlogReadFunction = Callable[[int, int], bytes]
"""A function that reads from a binlog file, given an offset and a maximum number of bytes."""


def add_rows(api: AdminClient, channel: str, file: str, events: list[dict[str, Any]]) -> None:
    """For `kingbus binlog events --rows`, download the listed events from the node, decode their changed rows, and
    store the rows in each event's dict under the key `rows`.
    """
    from kingbus.cli.binlog.file_sources import RunningNodeBinlogFiles

    node = RunningNodeBinlogFiles(api, channel)
    decode_rows(events, partial(node.read_file_range, file), gaps=node.fetch_unstored_ranges(file))


def decode_rows(events: Sequence[dict[str, Any]], read: BinlogReadFunction, *, gaps: Sequence[Sequence[int]]) -> None:
    """Read each listed binlog event with `read`, decode its changed rows, and store them in the event's dict under the
    key `rows`. The value is None for events other than row events.
    """
    from kingbus.mysql.rows.decoded_rows import RowDecoder

    has_crc, is_mariadb = _detect_checksum_and_flavor(read)
    decoder = RowDecoder(crc=has_crc, is_mariadb=is_mariadb)
    window = _BinlogReadBuffer(read)
    for event in events:
        position, size = event["position"], event["end_position"] - event["position"]
        if size > DECODED_EVENT_BYTES_MAX:
            event["rows"] = [{"error": f"an event of {format_size(size)} is not fetched"}]
            continue
        missing = sum(end - begin for begin, end in gaps if end <= position)
        event["rows"] = decoder.decode(window.read_range(position - missing, size))


def _detect_checksum_and_flavor(read: BinlogReadFunction) -> tuple[bool, bool]:
    """Return whether the file's events have checksums, and whether they come from MariaDB.

    The file's FORMAT_DESCRIPTION event shows both. If that event is no longer stored, the checksum of the first stored
    event is tested instead.
    """
    from kingbus.mysql.binlog.checksum import has_valid_crc
    from kingbus.mysql.binlog.event_types import EventType
    from kingbus.mysql.binlog.events import FormatDescription
    from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION, EventHeader

    start = read(FIRST_EVENT_POSITION, FORMAT_DESCRIPTION_BYTES_MAX)
    if not start:
        # The binlog file has no events to decode, so the returned checksum and MariaDB flags are arbitrary.
        return True, False
    header = EventHeader.decode(start)
    if header.type == EventType.FORMAT_DESCRIPTION:
        description = FormatDescription.decode(start[: header.size])
        return bool(description.crc_bytes), parse_server_version(description.server_version).is_mariadb
    if header.size > len(start):
        start = read(FIRST_EVENT_POSITION, min(header.size, DECODED_EVENT_BYTES_MAX))
    return has_valid_crc(start[: header.size]), False


class _BinlogReadBuffer:
    """Caches the most recently downloaded block of a binlog file, so that reading consecutive small events does not
    need one request per event.
    """

    def __init__(self, read: BinlogReadFunction) -> None:
        self._read = read
        self._start = 0
        self._data = b""

    def read_range(self, offset: int, size: int) -> bytes:
        at = offset - self._start
        if at < 0 or at + size > len(self._data):
            self._start, at, self._data = offset, 0, b""
            while len(self._data) < size:
                more = self._read(offset + len(self._data), max(READ_BUFFER_BYTES, size))
                if not more:
                    break
                self._data += more
        return self._data[at : at + size]


def format_decoded_rows(event: dict[str, Any]) -> Iterator[str]:
    """Yield one line of text for each decoded row of an event."""
    for row in event["rows"] or ():
        if "error" in row:
            yield f"({row['error']})"
            continue
        table = f"{row['change']} {row['schema']}.{row['table']}"
        parts = [row[key] for key in ("values", "before", "after") if key in row]
        yield f"{table} {' -> '.join(map(str, parts))}"
