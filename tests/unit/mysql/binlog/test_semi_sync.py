"""The semi-sync form of a stream becomes the plain one, whatever it is cut into."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.mysql.binlog import semi_sync
from kingbus.mysql.binlog.errors import MalformedStreamError
from kingbus.mysql.binlog.semi_sync import SemiSyncHeaderStripper, build_ack_packet

SHORT = 60  # instead of 16 MiB - 1


class Collected:
    """Takes the plain stream."""

    def __init__(self):
        self.data = bytearray()
        self.room = bytearray(1 << 16)
        self.error = None

    def get_write_buffer(self):
        return memoryview(self.room)

    def commit_written_bytes(self, count):
        self.data += self.room[:count]

    def receive(self, data):
        self.data += data

    def abort_with_error(self, error):
        self.error = error


def event(size, fill=7):
    """An event of `size` bytes that says so where events do."""
    assert size >= 19
    return bytes((fill,)) * 9 + size.to_bytes(4, "little") + bytes((fill,)) * (size - 13)


def framed(payload, number, length_max=SHORT):
    """The packets of a payload, and the number behind them."""
    out = b""
    for start in range(0, len(payload) + 1, length_max):
        part = payload[start : start + length_max]
        out += len(part).to_bytes(3, "little") + bytes((number & 0xFF,)) + part
        number += 1
    return out, number


def plain(events, length_max=SHORT):
    out, number = [], 1
    for each, _ in events:
        packets, number = framed(b"\0" + each, number, length_max)
        out.append(packets)
    return b"".join(out)


def marked(events, length_max=SHORT):
    """As a source sends it: it numbers from 1 again behind each event that asks."""
    out, number = [], 1
    for each, asks in events:
        payload = b"\0\xef" + bytes((asks,)) + each
        packets, number = framed(payload, number, length_max)
        out.append(packets)
        number = 1 if asks else number
    return b"".join(out)


def converted(data, cuts=(), length_max=SHORT):
    sink = Collected()
    stream = SemiSyncHeaderStripper(sink, packet_length_max=length_max)
    for start, stop in zip((0, *cuts), (*cuts, len(data)), strict=True):
        rest = data[start:stop]
        while rest:
            room = stream.get_write_buffer()
            count = min(len(room), len(rest))
            room[:count] = rest[:count]
            stream.commit_written_bytes(count)
            rest = rest[count:]
    return stream, sink


EVENTS = st.lists(st.tuples(st.integers(19, 3 * SHORT), st.booleans()), min_size=1, max_size=30)


@settings(deadline=None)
@given(EVENTS, st.lists(st.integers(0, 3000), max_size=6), st.sampled_from((22, 40, SHORT, 1000)))
def test_semi_sync_headers_are_stripped_however_the_stream_is_split(shape, cuts, passed_on_from):
    """Same events, same split as without semi-sync, numbers that run on, however it is read, and from whatever length
    on packets are passed on in parts.
    """
    events = [(event(size, fill=at), asks) for at, (size, asks) in enumerate(shape)]
    data = marked(events)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(semi_sync, "PASSED_ON_FROM", passed_on_from)
        stream, sink = converted(data, sorted(min(cut, len(data)) for cut in cuts))

    assert sink.error is None
    assert bytes(sink.data) == plain(events)
    assert stream.asked == sum(asks for _, asks in shape)
    assert stream.is_asked == bool(stream.asked)
    assert stream.is_active


@pytest.mark.parametrize("size", range(SHORT - 4, SHORT + 3))
def test_events_near_16_mib_are_split_into_the_same_packets_as_without_semi_sync(size):
    """Two bytes less make one packet of two, or an empty packet of a short one."""
    events = [(event(size), True), (event(30), False)]
    assert bytes(converted(marked(events))[1].data) == plain(events)


def test_16_mib_semi_sync_packets_are_converted_to_standard_protocol_packets():
    """With the real size of a packet, where the guess over small ones works on what is around."""
    largest = 0xFFFFFF
    events = [(event(40), False)] * 2000 + [(event(largest - 1), True)] + [(event(40), True)] * 2000
    stream, sink = converted(marked(events, largest), length_max=largest)
    assert sink.error is None
    assert bytes(sink.data) == plain(events, largest)
    assert stream.asked == 2001


@pytest.mark.parametrize("sizes", [[300_000], [30, 200_000, 30, 40], [20_000] * 12])
def test_semi_sync_headers_are_stripped_from_large_single_packet_events(sizes):
    """They are handed on where they lie."""
    events = [(event(size, fill=at + 1), at % 2 == 0) for at, size in enumerate(sizes)]
    for cuts in ((), (len(marked(events, 0xFFFFFF)) // 2,)):
        stream, sink = converted(marked(events, 0xFFFFFF), cuts, length_max=0xFFFFFF)
        assert sink.error is None
        assert bytes(sink.data) == plain(events, 0xFFFFFF)
        assert stream.asked == sum(asks for _, asks in events)


def test_a_stream_without_semi_sync_headers_is_passed_on_unchanged():
    """The first event of a plain stream has time 0 and cannot be taken for a mark."""
    events = [(event(30, fill=0), False), (event(30, fill=0xEF), False)]
    data = plain(events)
    stream, sink = converted(data, [3, 5, 40])
    assert bytes(sink.data) == data
    assert stream.is_active is False and not stream.is_asked


def test_an_error_packet_has_no_semi_sync_header_and_is_passed_on_unchanged():
    """It ends a stream at any place, the first included, and goes through as it is."""
    error, _ = framed(b"\xff\xd4\x04#HY000no", 1)
    assert bytes(converted(error)[1].data) == error
    begun = [(event(30), False)]
    behind, _ = framed(b"\xff\xd4\x04#HY000no", 2)
    assert bytes(converted(marked(begun) + behind)[1].data) == plain(begun) + behind


def test_a_framing_error_ends_the_stream_after_the_complete_events():
    """A missing mark, a number that does not begin again, an event of another size."""
    good = [(event(30), True)]
    unmarked, _ = framed(b"\0" + event(30), 1)
    not_again, _ = framed(b"\0\xef\0" + event(30), 2)
    other_size = framed(b"\0\xef\0" + event(200)[:100], 1)[0]
    for bad, words in (
        (unmarked, "has no semi-sync header"),
        (not_again, "sequence number 2 instead of 1"),
        (other_size, "the size 200 in its header"),
    ):
        _, sink = converted(marked(good) + bad)
        assert isinstance(sink.error, MalformedStreamError) and words in str(sink.error)
        assert bytes(sink.data).startswith(plain(good))


def test_semi_sync_ack_matches_the_bytes_sent_by_a_real_replica():
    """The captured one."""
    assert build_ack_packet("binlog.000006", 0x255) == (
        bytes.fromhex("160000 00 ef 5502000000000000") + b"binlog.000006"
    )
