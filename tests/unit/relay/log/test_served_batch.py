"""A batch as dumps see it: positions, events, cutting by transaction."""

import numpy as np
import pytest

from kingbus.mysql.binlog.event_types import EventType
from kingbus.relay.log.served_batch import DecodedEventBatch, renumber_packets
from kingbus.relay.state.command import encode_command
from tests.support import events
from tests.support.relay_logs import UUID_A, UUID_B, BinlogFile, Cutter, Packet, batch_command, gtids, packets_of


def served(file: BinlogFile, packets: list[Packet], cutter: Cutter | None = None) -> DecodedEventBatch:
    meta, raw = (cutter or Cutter(session=1, epoch=1)).cut(file, packets)
    return DecodedEventBatch(encode_command(batch_command(meta), raw))


def file_of(*transactions: int) -> BinlogFile:
    file = BinlogFile("binlog.000001", UUID_A, gtids(""))
    for number in transactions:
        file.transaction(number)
    return file


def test_cached_batch_size_includes_its_parsed_metadata() -> None:
    """The first batch of a file contains a set twice, which takes memory once it is parsed."""
    previous = gtids(",".join(f"b:{number}" for number in range(1, 4001, 2)))
    file = BinlogFile("binlog.000001", UUID_A, previous)
    file.transaction(1)
    batch = served(file, packets_of(file.events))
    assert batch.size >= len(batch.data) + batch.batch_metadata.ByteSize() > 3 * len(previous.encode())


def test_batch_maps_packets_to_binlog_positions_and_back() -> None:
    """Each of these positions gives the packet again; other positions have none."""
    file = file_of(1, 2)
    file.transaction(3, sizes=[17 << 20, 5])
    packets = packets_of(file.events)
    batch = served(file, packets)

    for number, packet in enumerate(packets):
        if packet.is_first:
            assert batch.get_event_binlog_position(number) == packet.event.start
            assert batch.find_packet_at_position(packet.event.start) == number
            assert batch.event_type(number) == packet.event.type
        else:
            assert batch.event_type(number) == -1
    assert batch.find_packet_at_position(file.events[3].start + 1) is None
    assert batch.event(3) == file.events[3].data


@pytest.mark.parametrize("cut", range(8, 12))
def test_binlog_positions_are_correct_in_a_batch_that_starts_or_ends_inside_an_event(cut: int) -> None:
    """Positions are also right in a batch that begins or ends inside an event."""
    file = file_of(1)
    file.transaction(3, sizes=[5, 33 << 20, 5])
    packets = packets_of(file.events)
    cutter = Cutter(session=1, epoch=1)
    parts = packets[:cut], packets[cut:]
    for part in parts:
        batch = served(file, part, cutter)
        for number, packet in enumerate(part):
            if packet.is_first:
                assert batch.find_packet_at_position(packet.event.start) == number
            else:
                with pytest.raises(AssertionError):
                    batch.get_event_binlog_position(number)


def test_batch_is_split_at_transaction_boundaries_into_parts_to_send_and_skip() -> None:
    """Spans alternate, contain whole transactions, and cover what was asked for."""
    file = file_of(1, 2, 3, 4, 5)
    batch = served(file, packets_of(file.events))

    def cut(known: str, first: int = 0, skipping: bool = False) -> list[tuple[int, int, bool]]:
        return batch.split_into_send_and_skip_ranges(first, batch.count, gtids(known), skipping=skipping)

    assert cut("") == [(0, 22, True)]
    assert cut("b:1-9") == [(0, 22, True)]
    assert cut("a:1-5") == [(0, 2, True), (2, 22, False)]
    assert cut("a:1-5", skipping=True) == [(0, 22, False)]
    assert cut("a:2-3") == [(0, 6, True), (6, 14, False), (14, 22, True)]
    assert cut("a:1,a:3,a:5") == [
        (0, 2, True),
        (2, 6, False),
        (6, 10, True),
        (10, 14, False),
        (14, 18, True),
        (18, 22, False),
    ]
    assert cut("a:1-2", first=6) == [(6, 10, False), (10, 22, True)]
    assert cut("a:4", first=10) == [(10, 14, True), (14, 18, False), (18, 22, True)]
    assert batch.split_into_send_and_skip_ranges(0, 10, gtids("a:2-4"), skipping=False) == [
        (0, 6, True),
        (6, 10, False),
    ]


def test_batch_gtid_filtering_distinguishes_source_uuids() -> None:
    """The numbers alone do not identify a transaction."""
    file = file_of(1, 2)
    file.uuid = UUID_B
    file.transaction(2)
    file.transaction(7)
    batch = served(file, packets_of(file.events))

    spans = batch.split_into_send_and_skip_ranges(0, batch.count, gtids("a:2,b:7"), skipping=False)

    assert spans == [(0, 6, True), (6, 10, False), (10, 14, True), (14, 18, False)]
    found = [batch.last_gtid_before_packet(packet) for packet in (0, 2, 3, 7, 11, 18)]
    assert found == [None, None, (UUID_A, "", 1), (UUID_A, "", 2), (UUID_B, "", 2), (UUID_B, "", 7)]


def test_renumbering_packets_changes_only_their_sequence_ids_and_copies_the_data() -> None:
    """It makes a copy, and the stored packets stay as they are."""
    file = file_of(*range(1, 100))
    packets = packets_of(file.events)
    batch = served(file, packets)
    before = bytes(batch.packets)

    copy = renumber_packets(batch, 10, 390, 250)

    wanted = b"".join(
        packet.data[:3] + bytes(((250 + at) & 255,)) + packet.data[4:] for at, packet in enumerate(packets[10:390])
    )
    assert bytes(copy.data) == wanted
    assert bytes(batch.packets) == before
    assert copy.dtype == np.uint8


PLAIN = b"\1" + UUID_A + (1).to_bytes(8, "little") + b"\2" + bytes(16)
REPLICATED = PLAIN + (17 | 1 << 55).to_bytes(7, "little")
TAGGED = events.BinlogFile("binlog.000001").gtid_event(UUID_A, 1, "tag", 0)[1]


@pytest.mark.parametrize(
    ("kind", "body", "times"),
    [
        pytest.param(EventType.GTID, PLAIN + (17).to_bytes(7, "little"), (17, 17), id="own"),
        pytest.param(EventType.ANONYMOUS_GTID, REPLICATED + (9).to_bytes(7, "little"), (17, 9), id="replicated"),
        pytest.param(EventType.GTID, REPLICATED + bytes(7), (17, 0), id="replicated from 5.7"),
        pytest.param(EventType.GTID, PLAIN, (0, 0), id="5.7 with a checksum"),
        pytest.param(EventType.GTID_TAGGED, TAGGED, (1_795_187_521_000_000,) * 2, id="tagged"),
        pytest.param(EventType.GTID_TAGGED, events.varlen(2) + TAGGED[1:], (0, 0), id="malformed"),
        pytest.param(EventType.QUERY, REPLICATED + bytes(7), (0, 0), id="no GTID event"),
    ],
)
def test_a_commit_time_is_0_unless_the_log_has_it(kind: EventType, body: bytes, times: tuple[int, int]) -> None:
    file = file_of()
    file._add(kind, body, gtid=(UUID_A, "", 1), in_transaction=True, ends=True)
    batch = served(file, packets_of(file.events))
    here, original = batch.read_commit_times(np.array([batch.count - 1]))
    assert (*here, *original) == times
