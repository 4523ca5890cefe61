"""`kingbus binlog events --rows`: the rows of a file of which not everything is held."""

from typing import Any

import pytest

from kingbus.cli.binlog.event_rows import READ_BUFFER_BYTES, decode_rows
from kingbus.mysql.binlog.header import BINLOG_FILE_MAGIC
from tests.support.binlog.row_events import QUERY, WRITE, event, row, rows_event, table_map


@pytest.mark.parametrize("crc", [True, False])
@pytest.mark.parametrize("first_bytes", [10, 5000, 2 * READ_BUFFER_BYTES])
def test_rows_are_decoded_even_if_the_start_of_the_file_is_not_stored(crc: bool, first_bytes: int) -> None:
    """The file's description is not held any more, so the first event shows by itself whether it has a checksum; a
    large one, too.
    """
    first = event(QUERY, bytes(13) + b"\0" + bytes(first_bytes), crc=crc)
    events = [first, table_map(crc=crc), rows_event(WRITE, row(7, "seven"), crc=crc)]
    held, cut = BINLOG_FILE_MAGIC + b"".join(events), 900
    shown: list[dict[str, Any]] = []
    at = cut
    for each in events:
        shown.append({"position": at, "end_position": at + len(each)})
        at += len(each)
    decode_rows(shown, lambda offset, size: held[offset : offset + size], gaps=[(4, cut)])
    assert [each["rows"] for each in shown[:2]] == [None, None]
    (inserted,) = shown[2]["rows"]
    assert list(inserted["values"].values()) == [7, "seven"]


def test_decoding_a_file_without_stored_events_raises_no_error() -> None:
    """It was cut, and nothing came since."""
    decode_rows([], lambda offset, size: BINLOG_FILE_MAGIC[offset : offset + size], gaps=[(4, 900)])
