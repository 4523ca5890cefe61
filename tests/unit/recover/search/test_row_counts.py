"""Rows are counted right for any columns and NULLs, one event at a time and many together."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.mysql.binlog.artificial import build_event
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.payload import TransactionPayloadDecompressor
from kingbus.mysql.binlog.table_map import decompress_mariadb_data
from kingbus.recover.search.row_counts import NUMPY_COUNT_EVENTS_MIN, TableRowCounter
from tests.support.changes import DELETE_ROWS, TABLE_MAP, UPDATE_ROWS, WRITE_ROWS

KINDS = {
    "INT": (b"\x03", b"", 4, 0),
    "BIGINT": (b"\x08", b"", 8, 0),
    "DATETIME(3)": (b"\x12", b"\x03", 7, 0),
    "DECIMAL(10,2)": (b"\xf6", b"\x0a\x02", 5, 0),
    "CHAR(10)": (b"\xfe", b"\xfe\x0a", 0, 1),
    "VARCHAR(500)": (b"\x0f", b"\xf4\x01", 0, 2),
    "BLOB": (b"\xfc", b"\x02", 0, 2),
    "JSON": (b"\xf5", b"\x04", 0, 4),
}
"""Type, metadata, size, and length of the length."""


def table(columns: list[str]) -> TableRowCounter:
    body = bytes(6) + b"\x01\x00" + b"\x01d\x00" + b"\x01t\x00" + bytes((len(columns),))
    body += b"".join(KINDS[each][0] for each in columns)
    metadata = b"".join(KINDS[each][1] for each in columns)
    body += bytes((len(metadata),)) + metadata + bytes((len(columns) + 7) // 8)
    return TableRowCounter(build_event(TABLE_MAP, body, server_id=1, crc=False))


def bits(each: list[bool]) -> bytes:
    return sum(on << at for at, on in enumerate(each)).to_bytes((len(each) + 7) // 8, "little")


@given(data=st.data(), columns=st.lists(st.sampled_from(list(KINDS)), min_size=1, max_size=20))
@settings(max_examples=150, deadline=None)
def test_rows_in_row_events_are_counted_correctly_even_with_minimal_images(
    data: st.DataObject, columns: list[str]
) -> None:
    """Also where images lack columns, as with a minimal row image."""
    there = data.draw(st.lists(st.booleans(), min_size=len(columns), max_size=len(columns)))
    there[0] = True
    type_ = data.draw(st.sampled_from([WRITE_ROWS, UPDATE_ROWS, DELETE_ROWS]))
    images = 2 if type_ == UPDATE_ROWS else 1
    random = data.draw(st.randoms(use_true_random=False))

    def image() -> bytes:
        present = [KINDS[each] for each, is_there in zip(columns, there, strict=True) if is_there]
        nulls = [random.random() < 0.3 for _ in present]
        made = bits(nulls)
        for (_, _, size, prefix), is_null in zip(present, nulls, strict=True):
            length = random.randrange(300 if prefix > 1 else 10) if prefix else size
            if not is_null:
                made += (length.to_bytes(prefix, "little") if prefix else b"") + bytes(length)
        return made

    unused = [data.draw(st.booleans())] * (-len(columns) % 8)
    present = bits([*there, *unused])
    head = bytes(6) + b"\x01\x00\x02\x00" + bytes((len(columns),)) + present * images
    counts = data.draw(st.lists(st.integers(0, 9), min_size=1, max_size=2 * NUMPY_COUNT_EVENTS_MIN))
    events = [
        build_event(type_, head + b"".join(image() for _ in range(count * images)), server_id=1, crc=False)
        for count in counts
    ]
    assert table(columns).count_rows_in_events(events) == sum(counts)


@pytest.mark.parametrize("count", [1, NUMPY_COUNT_EVENTS_MIN])
def test_minimal_row_image_without_columns_counts_as_one_row(count: int) -> None:
    """In a minimal row image. Bytes without columns would have no end."""
    head = bytes(6) + b"\x01\x00\x02\x00" + b"\x02\x00"
    event = build_event(WRITE_ROWS, head, server_id=1, crc=False)
    assert table(["INT", "INT"]).count_rows_in_events([event] * count) == count
    event = build_event(WRITE_ROWS, head + b"\x00", server_id=1, crc=False)
    with pytest.raises(MalformedEventError, match="does not fit"):
        table(["INT", "INT"]).count_rows_in_events([event] * count)


@pytest.mark.parametrize("count", [1, NUMPY_COUNT_EVENTS_MIN])
def test_row_event_that_does_not_match_its_table_map_raises(count: int) -> None:
    head = bytes(6) + b"\x01\x00\x02\x00" + b"\x01\x01"
    event = build_event(WRITE_ROWS, head + b"\x00\x01\x02", server_id=1, crc=False)
    with pytest.raises(MalformedEventError, match="does not fit"):
        table(["INT"]).count_rows_in_events([event] * count)
    with pytest.raises(MalformedEventError, match="1 columns, and the table has 2"):
        table(["INT", "INT"]).count_rows_in_events([event] * count)


def test_truncated_payload_or_row_event_raises_malformed_event_error() -> None:
    """Of the kinds that are read before their rows. A search then goes on without the number."""
    event = build_event(EventType.TRANSACTION_PAYLOAD, b"\x02", server_id=1, crc=False)
    with pytest.raises(MalformedEventError, match="shorter than its content"):
        list(TransactionPayloadDecompressor().take(event))
    with pytest.raises(MalformedEventError, match="shorter than its content"):
        decompress_mariadb_data(b"", 0, bytes_max=100)
