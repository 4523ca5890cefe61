"""Row events are shown as what they change, and what cannot be decoded says why."""

import pytest
import zstandard

from kingbus.mysql.rows import decoded_rows
from kingbus.mysql.rows.decoded_rows import RowDecoder
from tests.support.binlog.row_events import (
    DELETE,
    PAYLOAD,
    QUERY,
    TABLE_ID,
    UPDATE,
    WRITE,
    event,
    row,
    rows_event,
    table_map,
)
from tests.support.changes import compressed_transaction


@pytest.mark.parametrize("crc", [True, False])
def test_inserts_updates_and_deletes_are_decoded_with_and_without_checksums(crc: bool) -> None:
    """With and without checksums; names of columns are known only where the source writes them."""
    decoder = RowDecoder(crc=crc)
    assert decoder.decode(table_map(crc=crc)) is None
    inserted = decoder.decode(rows_event(WRITE, row(1, "früh"), row(-2, None), crc=crc))
    table = {"schema": "shop", "table": "items"}
    assert inserted == [
        {"change": "insert", **table, "values": {"UNKNOWN_COL0": 1, "UNKNOWN_COL1": "früh"}},
        {"change": "insert", **table, "values": {"UNKNOWN_COL0": -2, "UNKNOWN_COL1": None}},
    ]
    (updated,) = decoder.decode(rows_event(UPDATE, row(1, "a"), row(1, "b"), crc=crc)) or []
    assert updated["before"]["UNKNOWN_COL1"] == "a"
    assert updated["after"]["UNKNOWN_COL1"] == "b"
    (deleted,) = decoder.decode(rows_event(DELETE, row(5, "x"), crc=crc)) or []
    assert (deleted["change"], deleted["values"]["UNKNOWN_COL0"]) == ("delete", 5)
    assert decoder.decode(event(QUERY, bytes(13) + b"\0BEGIN", crc=crc)) is None


def test_insert_of_only_default_values_decodes_to_a_row_without_columns() -> None:
    """In a minimal row image. With bytes after it the event would have no end."""
    decoder = RowDecoder(crc=True)
    decoder.decode(table_map(crc=True))
    body = TABLE_ID + b"\x01\x00" + b"\x02\x00" + b"\x02" + b"\x00"
    (inserted,) = decoder.decode(event(WRITE, body, crc=True)) or []
    assert inserted["values"] == {}
    (refused,) = decoder.decode(event(WRITE, body + b"\x00", crc=True)) or []
    assert "no columns" in refused["error"]


def test_minimal_row_image_decodes_only_the_logged_columns() -> None:
    """A column that was not written is not NULL."""
    decoder = RowDecoder(crc=True)
    decoder.decode(table_map(crc=True))
    only_first = TABLE_ID + b"\x01\x00" + b"\x02\x00" + b"\x02" + b"\x01"
    inserted = decoder.decode(event(WRITE, only_first + row(7, None)[:5], crc=True))
    assert [each["values"] for each in inserted or []] == [{"UNKNOWN_COL0": 7}]


def test_undecodable_row_events_are_reported_with_a_reason() -> None:
    """An unknown table, a compressed transaction, an event that is cut: one error, no end."""
    decoder = RowDecoder(crc=True)
    write = rows_event(WRITE, row(1, "a"), crc=True)
    assert "describes its table" in str(decoder.decode(write))
    assert "compressed" in str(decoder.decode(event(PAYLOAD, b"x", crc=True)))
    decoder.decode(table_map(crc=True))
    broken = rows_event(WRITE, row(1, "abc")[:-2], crc=True)
    assert "error" in (decoder.decode(broken) or [{}])[0]
    assert "error" not in (decoder.decode(write) or [{}])[0]


def test_a_compressed_transaction_is_decoded_within_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    def decoded(count: int, cut: int = 0) -> list[object]:
        inside = table_map(crc=False) + rows_event(WRITE, row(7, "a"), crc=False) * count
        whole = compressed_transaction(zstandard.compress(inside), len(inside))
        shown = RowDecoder(crc=True).decode(whole[: len(whole) - cut] + bytes(4)) or []
        return [each.get("error") or each["values"]["UNKNOWN_COL0"] for each in shown]

    monkeypatch.setattr(decoded_rows, "ROWS_MAX", 2)
    assert decoded(2) == [7, 7]
    assert decoded(3) == [
        7,
        7,
        "the compressed transaction exceeds the display limit, so the rest of the transaction is not shown",
    ]
    assert decoded(2, cut=3) == ["the compressed transaction is truncated"]


def test_decoded_output_of_a_large_row_event_is_truncated(monkeypatch: pytest.MonkeyPatch) -> None:
    """With how much is left out."""
    monkeypatch.setattr(decoded_rows, "ROWS_MAX", 2)
    decoder = RowDecoder(crc=True)
    decoder.decode(table_map(crc=True))
    shown = decoder.decode(rows_event(WRITE, *(row(n, "a") for n in range(5)), crc=True)) or []
    assert [each.get("error") for each in shown] == [None, None, "3 more rows are not shown"]
