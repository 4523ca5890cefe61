"""Decoded row events, for `kingbus binlog events --rows`."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from kingbus.cli.common.output import say
from kingbus.inputs.units import format_size
from kingbus.mysql.versions import version_of

READ_BYTES: Final = 1 << 20
EVENT_BYTES_MAX: Final = 16 << 20
"""Larger events are not fetched."""
DESCRIPTION_BYTES_MAX: Final = 1 << 10

Read = Callable[[int, int], bytes]
"""Bytes of the file: offset and how many at most."""


def decode_rows(
    events: Sequence[dict[str, Any]], read: Read, *, gaps: Sequence[Sequence[int]]
) -> None:
    """Add `rows` to each event; null unless it is a row event."""
    from kingbus.rows.decoded_rows import RowDecoder

    has_crc, is_mariadb = _file_format(read)
    decoder = RowDecoder(crc=has_crc, is_mariadb=is_mariadb)
    window = _Window(read)
    for event in events:
        position, size = event["position"], event["end_position"] - event["position"]
        if size > EVENT_BYTES_MAX:
            event["rows"] = [{"error": f"an event of {format_size(size)} is not fetched"}]
            continue
        missing = sum(end - begin for begin, end in gaps if end <= position)
        event["rows"] = decoder.decode(window.take(position - missing, size))


def _file_format(read: Read) -> tuple[bool, bool]:
    """Whether events have a checksum, and whether they are MariaDB's.

    The file's first event shows it. If that is no longer held, the first held event's checksum is
    tested.
    """
    from kingbus.binlog.checksum import is_intact
    from kingbus.binlog.event_types import EventType
    from kingbus.binlog.events import FormatDescription
    from kingbus.binlog.header import FIRST_POSITION, EventHeader

    start = read(FIRST_POSITION, DESCRIPTION_BYTES_MAX)
    if not start:
        return True, False  # nothing is held, so there is nothing to decode
    header = EventHeader.decode(start)
    if header.type == EventType.FORMAT_DESCRIPTION:
        description = FormatDescription.decode(start[: header.size])
        return bool(description.crc_bytes), version_of(description.server_version).is_mariadb
    if header.size > len(start):
        start = read(FIRST_POSITION, min(header.size, EVENT_BYTES_MAX))
    return is_intact(start[: header.size]), False


class _Window:
    """The last part that was read. Events are read in order."""

    def __init__(self, read: Read) -> None:
        self._read = read
        self._start = 0
        self._data = b""

    def take(self, offset: int, size: int) -> bytes:
        at = offset - self._start
        if at < 0 or at + size > len(self._data):
            self._start, at, self._data = offset, 0, b""
            while len(self._data) < size:
                more = self._read(offset + len(self._data), max(READ_BYTES, size))
                if not more:
                    break
                self._data += more
        return self._data[at : at + size]


def show_rows(event: dict[str, Any]) -> None:
    """Print the rows of an event."""
    for line in row_lines(event):
        say(f"    {line}")


def row_lines(event: dict[str, Any]) -> Iterator[str]:
    """One line for each row of an event."""
    for row in event["rows"] or ():
        if "error" in row:
            yield f"({row['error']})"
            continue
        table = f"{row['change']} {row['schema']}.{row['table']}"
        parts = [row[key] for key in ("values", "before", "after") if key in row]
        yield f"{table} {' -> '.join(map(str, parts))}"
