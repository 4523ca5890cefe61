"""A server's answers are read alike however they are cut into blocks."""

import pytest

from kingbus.mysql.protocol.answers import EndOfResponseMarkerQuery, ServerResponseReader, decode_text_result_set
from kingbus.mysql.protocol.packet import frame_payload_as_packets
from kingbus.mysql.protocol.result_charsets import UTF8, WIDE_CHARSETS, Charset
from kingbus.mysql.protocol.resultset import Column, ResultSet


def sent(result: ResultSet, charset: Charset = UTF8) -> bytes:
    payloads = enumerate(result.encode(deprecate_eof=False, charset=charset), 1)
    return b"".join(frame_payload_as_packets(payload, number)[0] for number, payload in payloads)


@pytest.mark.parametrize("charset", [UTF8, *WIDE_CHARSETS], ids=lambda each: each.name)
def test_end_marker_query_result_is_found_in_the_reply_stream_at_any_read_size(charset: Charset) -> None:
    name = "0123456789abcdef"
    own = ResultSet(columns=[Column(name=name)], rows=[["1"], [None], [""]])
    for before in (b"", sent(ResultSet(columns=[Column(name="a")], rows=[[name[:-1]]]))):
        stream = before + sent(own, charset)
        for size in range(1, len(stream) + 1):
            blocks = (stream[at : at + size] for at in range(0, len(stream), size))
            marker, reader, copied = EndOfResponseMarkerQuery(name), ServerResponseReader(), b""
            while not marker.answer:
                copied += marker.extract_earlier_responses(next(blocks))
            assert copied == before
            assert reader.feed(marker.answer) or any(map(reader.feed, blocks))
            assert decode_text_result_set(reader.payloads) == own
