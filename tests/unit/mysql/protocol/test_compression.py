"""Frames of the compressed protocol, against what zlib and zstd themselves make of them."""

import zlib

import pytest
import zstandard
from hypothesis import given
from hypothesis import strategies as st

from kingbus.mysql.protocol.compression import (
    FRAME_HEADER_BYTES,
    UNCOMPRESSED_FRAME_BYTES,
    ZSTD_LEVEL_MAX,
    CompressedFrameReader,
    CompressionAlgorithm,
    CompressionCodec,
    ZlibCodec,
    ZstdCodec,
    codec,
    encode_frame,
    negotiated_algorithm,
    split_into_frames,
)
from kingbus.mysql.protocol.constants import Capability
from kingbus.mysql.protocol.errors import MalformedPacketError, PacketsOutOfOrderError
from kingbus.mysql.protocol.messages import HandshakeResponse, decode_handshake_response

CODECS: list[CompressionCodec] = [ZlibCodec(), ZstdCodec()]
FLAGS = Capability.PROTOCOL_41 | Capability.SECURE_CONNECTION | Capability.PLUGIN_AUTH


@pytest.mark.parametrize("each", CODECS)
@given(
    data=st.one_of(st.binary(min_size=1, max_size=300), st.integers(1, 3000).map(lambda size: b"abcd" * size)),
    cut=st.integers(0, 12000),
)
def test_compressed_frames_round_trip_across_partial_reads(each: CompressionCodec, data: bytes, cut: int) -> None:
    """Whatever it is, and in whatever pieces it arrives."""
    frame = encode_frame(each, data, 0)
    reader = CompressedFrameReader(each)
    out = b""
    for part in (frame[:cut], frame[cut:]):
        reader.feed(part)
        out += reader.next_frame_content() or b""

    assert out == data
    assert len(frame) <= len(data) + FRAME_HEADER_BYTES
    assert reader.next_frame_content() is None
    assert reader.next_sequence == 1


def test_compressed_frames_match_the_mysql_wire_format() -> None:
    """Short things as they are, with 0 for the plain length; others as a zlib or zstd stream."""
    assert encode_frame(ZlibCodec(), b"x" * 49, 7) == b"\x31\0\0\x07\0\0\0" + b"x" * 49
    plain = b"x" * 0x10203
    zipped = encode_frame(ZlibCodec(), plain, 256)
    assert zipped[3:7] == b"\x00\x03\x02\x01"
    assert int.from_bytes(zipped[:3], "little") == len(zipped) - FRAME_HEADER_BYTES
    assert zlib.decompress(zipped[FRAME_HEADER_BYTES:]) == plain
    packed = encode_frame(ZstdCodec(5), plain, 1)
    assert zstandard.decompress(packed[FRAME_HEADER_BYTES:]) == plain


def test_large_buffers_become_frames_of_a_bounded_size() -> None:
    """Nothing is lost at the cuts."""
    data = bytes(range(256)) * 3000
    parts = list(split_into_frames(data))

    assert b"".join(parts) == data
    assert [len(part) for part in parts] == [
        UNCOMPRESSED_FRAME_BYTES,
        UNCOMPRESSED_FRAME_BYTES,
        len(data) - 2 * UNCOMPRESSED_FRAME_BYTES,
    ]


@pytest.mark.parametrize("each", CODECS)
@pytest.mark.parametrize("wrong", ["short", "more", "less", "garbage", "trailing", "bomb"])
def test_frames_whose_payload_does_not_match_their_header_are_refused(each: CompressionCodec, wrong: str) -> None:
    """A payload that does not hold exactly what its header says; no more than that is unpacked."""
    body = {
        "short": each.compress(b"a" * 100)[:-3],
        "more": each.compress(b"a" * 101),
        "less": each.compress(b"a" * 99),
        "garbage": b"garbage",
        "trailing": each.compress(b"a" * 100) + b"z",
        "bomb": each.compress(bytes(1 << 24)),
    }[wrong]
    reader = CompressedFrameReader(each)
    reader.feed(len(body).to_bytes(3, "little") + b"\0" + (100).to_bytes(3, "little") + body)

    with pytest.raises(MalformedPacketError, match="a compressed packet"):
        reader.next_frame_content()


def test_compressed_frames_carry_sequence_numbers() -> None:
    """One after the other, over 255, or from 0 again with a new command."""
    reader = CompressedFrameReader(ZlibCodec())
    for number in [*range(256), 0, 1, 0, 1, 2]:
        reader.feed(encode_frame(ZlibCodec(), b"x", number))
        assert reader.next_frame_content() == b"x"
    reader.feed(encode_frame(ZlibCodec(), b"x", 4))
    with pytest.raises(PacketsOutOfOrderError):
        reader.next_frame_content()


@pytest.mark.parametrize(
    ("flags", "algorithm"),
    [
        (Capability(0), None),
        (Capability.COMPRESS, CompressionAlgorithm.ZLIB),
        (Capability.ZSTD_COMPRESSION_ALGORITHM, CompressionAlgorithm.ZSTD),
        (Capability.COMPRESS | Capability.ZSTD_COMPRESSION_ALGORITHM, CompressionAlgorithm.ZLIB),
    ],
)
def test_compression_algorithm_is_chosen_from_the_capability_flags(
    flags: Capability, algorithm: CompressionAlgorithm | None
) -> None:
    """As libmysqlclient has it: zlib where both would do."""
    assert negotiated_algorithm(FLAGS | flags) is algorithm


@pytest.mark.parametrize(("level", "taken"), [(0, 1), (1, 1), (3, 3), (22, ZSTD_LEVEL_MAX)])
def test_the_zstd_level_requested_by_a_client_is_capped(level: int, taken: int) -> None:
    """What it gets at a level above the highest is what the highest makes."""
    data = b"".join(b"%d," % (each * each) for each in range(9000))
    wanted = zstandard.ZstdCompressor(level=taken).compress(data)

    assert codec(CompressionAlgorithm.ZSTD, zstd_level=level).compress(data) == wanted


def test_zstd_level_is_the_last_byte_of_the_handshake_response() -> None:
    """One byte at the end of the handshake's answer; a client may leave it out."""
    flags = FLAGS | Capability.CONNECT_ATTRS | Capability.ZSTD_COMPRESSION_ALGORITHM
    response = HandshakeResponse(
        capabilities=flags, user="u", auth_response=b"x", auth_plugin="p", attributes={"a": "b"}, zstd_level=7
    )
    payload = response.encode()

    assert decode_handshake_response(payload) == response
    shorter = decode_handshake_response(payload[:-1])
    assert isinstance(shorter, HandshakeResponse)
    assert (shorter.zstd_level, shorter.attributes) == (0, {"a": "b"})
