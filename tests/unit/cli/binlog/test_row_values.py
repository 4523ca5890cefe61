"""Values that another reader of binary logs is known to tell wrongly."""

import pytest

from kingbus.mysql.binlog import charsets
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.rows.json_values import decode_binary_json
from kingbus.mysql.rows.row_values import decode_column_value
from kingbus.mysql.rows.table_maps import ByteReader, TableMapColumn
from kingbus.mysql.rows.times import decode_decimal


def value(type_: int, metadata: int, data: bytes, **more: object) -> object:
    column = TableMapColumn(type=type_, type_metadata=metadata, name="c", **more)
    return decode_column_value(column, ByteReader(memoryview(data)))


def test_negative_time_values_are_decoded_including_fractional_seconds():
    assert value(19, 2, (0x800000 * 256 - 1).to_bytes(4)) == "-00:00:00.01"
    assert value(19, 0, (0x800000 - (838 << 12 | 59 << 6 | 59)).to_bytes(3)) == "-838:59:59"


def test_a_zero_year_and_a_zero_timestamp_are_decoded_as_zero_values():
    assert value(13, 0, b"\0") == 0
    assert value(17, 0, bytes(4)) == "0000-00-00 00:00:00"


def test_binary_strings_are_padded_with_the_trailing_zeros_that_the_binlog_omits():
    assert value(254, 254 | 4 << 8, b"\x02\x00\xff", collation=63) == "0x00ff0000"


def test_enum_members_are_decoded_in_the_character_set_of_their_column():
    members = ["süß".encode("latin-1")]
    assert value(247, 247 | 1 << 8, b"\x01", members=members, collation=8) == "süß"
    with pytest.raises(MalformedEventError, match="no member 2"):
        value(247, 247 | 1 << 8, b"\x02", members=members, collation=8)


def test_vector_column_is_shown_as_raw_bytes():
    """Also where they are those of a text."""
    assert value(242, 4, b"\x04\0\0\0AAAA") == "0x41414141"


def test_a_decimal_keeps_all_its_digits():
    assert decode_decimal(4, 2, ByteReader(memoryview(b"\x81\x05"))) == "1.05"
    assert decode_decimal(4, 2, ByteReader(memoryview(b"\x7e\xfa"))) == "-1.05"


@pytest.mark.parametrize("data", [b"\x00\x01", b"\x02\xff\xff\x00\x00", b"\x0c\xff", b"\x0e\x00"])
def test_damaged_json_is_an_error(data):
    with pytest.raises(MalformedEventError, match="JSON"):
        decode_binary_json(data)


@pytest.mark.parametrize(
    ("collation", "codec"),
    [(8, "cp1252"), (35, "utf-16-be"), (63, ""), (255, "utf-8"), (1057, "utf-8"), (2304, "utf-8"), (2816, "utf-16-be")],
)
def test_mysql_and_mariadb_collations_map_to_python_codecs(collation, codec):
    assert charsets.codec_for_collation(collation) == codec


def test_invalid_bytes_are_not_decoded_as_text():
    assert charsets.decode_in_collation_charset(b"\xff", 255) is None
    assert charsets.decode_in_collation_charset(b"\x80\x81", 8) == "€\x81"
