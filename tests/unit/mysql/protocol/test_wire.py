"""The basic types survive a round trip and never read past their packet."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus.mysql.protocol.errors import MalformedPacketError
from kingbus.mysql.protocol.wire import (
    PayloadFieldReader,
    encode_lenenc_bytes,
    encode_lenenc_int,
    encode_length_prefixed_bytes,
    encode_nul_terminated_bytes,
)


@given(st.integers(0, 2**64 - 1))
def test_length_encoded_integers_round_trip(value: int) -> None:
    """Every 64-bit integer is read back as written, with nothing left over."""
    reader = PayloadFieldReader(encode_lenenc_int(value))

    assert value == reader.read_lenenc_int("value")
    assert reader.remaining_byte_count == 0


@pytest.mark.parametrize(("value", "size"), [(0xFA, 1), (0xFB, 3), (0xFFFF, 3), (0x10000, 4), (0x1000000, 9)])
def test_length_encoded_integers_take_the_shortest_form(value: int, size: int) -> None:
    """The width changes exactly where the protocol says."""
    assert size == len(encode_lenenc_int(value))


@given(st.binary(max_size=300).filter(lambda data: b"\0" not in data), st.binary(max_size=300))
def test_nul_terminated_and_length_encoded_strings_round_trip(text: bytes, data: bytes) -> None:
    """NUL-terminated and length-encoded strings follow each other without loss."""
    written = encode_nul_terminated_bytes(text) + encode_lenenc_bytes(data) + encode_length_prefixed_bytes(data[:255])
    reader = PayloadFieldReader(written)

    assert text == reader.read_nul_terminated_bytes("text")
    assert data == reader.read_lenenc_bytes("data")
    assert data[:255] == reader.read_length_prefixed_bytes("data")


@given(st.binary(max_size=40), st.integers(0, 5))
def test_field_reader_never_reads_past_the_end_of_the_packet(data: bytes, kind: int) -> None:
    """Whatever the bytes, a read gives bytes of the packet or a MalformedPacketError."""
    reader = PayloadFieldReader(data)
    reads = [
        lambda: reader.read_bytes(7, "x"),
        lambda: reader.read_uint(4, "x"),
        lambda: reader.read_lenenc_int("x"),
        lambda: reader.read_lenenc_bytes("x"),
        lambda: reader.read_nul_terminated_bytes("x"),
        lambda: reader.read_length_prefixed_bytes("x"),
    ]
    with contextlib.suppress(MalformedPacketError):
        reads[kind]()
    assert 0 <= reader.remaining_byte_count <= len(data)


@pytest.mark.parametrize("first", [0xFB, 0xFF])
def test_null_and_err_markers_are_rejected_as_length_encoded_integers(first: int) -> None:
    """NULL and ERR markers are not taken for lengths."""
    with pytest.raises(MalformedPacketError, match="not a length"):
        PayloadFieldReader(bytes((first,)) + bytes(9)).read_lenenc_int("count")
