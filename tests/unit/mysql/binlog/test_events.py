"""Events that real 9.7 and 5.6 servers sent, read and, where a source makes them up, rebuilt."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus.mysql.binlog import artificial
from kingbus.mysql.binlog.checksum import ChecksumAlgorithm, append_crc, has_valid_crc
from kingbus.mysql.binlog.errors import (
    AnonymousTransactionError,
    BinlogFileNameReusedError,
    BinlogFileNotOnSourceError,
    DamagedSourceBinlogError,
    DuplicateReplicaIdError,
    FatalSourceErrorPacket,
    MalformedEventError,
    SourceErrorPacket,
    SourceLostStoredEventsError,
    exception_for_err_packet,
)
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import (
    FormatDescription,
    GtidEvent,
    HeartbeatEvent,
    QueryEventContext,
    RotateEvent,
    decode_previous_gtids,
    read_query_text,
)
from kingbus.mysql.binlog.header import EventHeader

FDE_97_START = bytes.fromhex(
    "8c62006b0f0b0000007b0000007f00000000000400392e372e342d32" + "00" * 43 + "8c62006b13000d000800"
    "0000000400040000006300041a08000000000000020000000a0a0a2a2a001234000a28000001fde6b3eb"
)
FDE_97_FROM_MIDDLE = bytes.fromhex(
    "7963006b0f0b0000007b0000000000000000000400392e372e342d32" + "00" * 43 + "0000000013000d000800"
    "0000000400040000006300041a08000000000000020000000a0a0a2a2a001234000a28000001920d1484"
)
FDE_97_SAME_FROM_START = bytes.fromhex(
    "7963006b0f0b0000007b0000007f00000000000400392e372e342d32" + "00" * 43 + "0000000013000d000800"
    "0000000400040000006300041a08000000000000020000000a0a0a2a2a001234000a28000001e93dd9d5"
)
FDE_56_START = bytes.fromhex(
    "6b68006b0f31020000740000007800000000000400352e362e32342d6c6f67" + "00" * 40 + "6b68006b1338"
    "0d0008001200040404041200005c00041a08000000080808020000000a0a0a191900014bfe9be1"
)
ROTATE_97 = bytes.fromhex(
    "00000000040b0000002c00000000000000200004000000000000006269" + "6e6c6f672e303030303032870bcb79"
)
GTID_56 = bytes.fromhex(
    "cd68006b2131020000300000004f090000000001d0f4d74ae4f711f1a29502fc000000010f00000000000000f0125e78"
)
TAGGED_97 = bytes.fromhex(
    "4163006b2a0b00000052000000750400000000027600000002a0d502603d029103d10322c503a502c90304f103"
    "000000020404060a6d7974616708040a100c7f68378aaab660061075041283120ba1d04688"
)
LONG_TAG_97 = bytes.fromhex(
    "4163006b2a0b0000006c0000009f080000000002aa00000002a0d502603d029103d10322c503a502c90304f103"
    "000000020404063e615f6d7563685f6c6f6e6765725f7461675f6e616d655f6f665f33325f636808180a200c7f"
    "eb4d8aaab6600610dd041283120ba8cf1c63"
)
HEARTBEAT_56 = bytes.fromhex("000000001b31020000270000006106000000006d7973716c2d62696e2e30303030303247afbad4")
HEARTBEAT_97 = bytes.fromhex("00000000290b0000002c0000003a0200000000010d62696e6c6f672e3030303031350203fc3a020078e070d0")
PREVIOUS_EMPTY_56 = bytes.fromhex("6b68006b23310200001f000000970000000000000000000000000096364dc7")


def test_format_descriptions_of_real_servers_are_read():
    """Version, start time, number of event types and checksum algorithm come out right."""
    assert FormatDescription.decode(FDE_97_START) == FormatDescription(
        server_version="9.7.4-2", created=0x6B00628C, event_types=42, checksum=ChecksumAlgorithm.CRC32
    )
    assert FormatDescription.decode(FDE_56_START).event_types == 35
    assert FormatDescription.decode(FDE_56_START).server_version == "5.6.24-log"


def test_format_description_of_an_old_server_without_checksums_is_parsed():
    """Before 5.6.1 the table goes up to the end of the event."""
    body = b"\4\0" + b"5.5.62".ljust(50, b"\0") + bytes(4) + b"\x13" + bytes(27)
    event = artificial.build_event(EventType.FORMAT_DESCRIPTION, body, server_id=1, crc=False)

    described = FormatDescription.decode(event)
    assert (described.event_types, described.checksum) == (27, ChecksumAlgorithm.NONE)
    assert artificial.rewrite_format_description_for_dump(event, log_pos=EventHeader.decode(event).log_pos) == event


def test_format_description_for_a_mid_file_dump_matches_a_real_servers_bytes():
    """log_pos and created become 0 and the CRC is right, byte for byte as a 9.7 server does it."""
    assert artificial.rewrite_format_description_for_dump(FDE_97_SAME_FROM_START) == FDE_97_FROM_MIDDLE
    in_use = bytearray(FDE_97_SAME_FROM_START)
    in_use[17] |= 1
    assert artificial.rewrite_format_description_for_dump(in_use) == FDE_97_FROM_MIDDLE


def test_fake_rotate_and_heartbeat_events_match_bytes_captured_from_real_servers():
    """A fake rotate and both heartbeats are built byte for byte as captured."""
    rotate = RotateEvent.decode(ROTATE_97, crc_bytes=4)
    assert (rotate.position, rotate.file_name) == (4, "binlog.000002")
    assert artificial.build_fake_rotate_event("binlog.000002", 4, server_id=11, crc=True) == ROTATE_97

    assert HeartbeatEvent.decode(HEARTBEAT_56, crc_bytes=4) == HeartbeatEvent(
        file_name="mysql-bin.000002", position=1633, has_64_bit_position=False
    )
    assert artificial.build_heartbeat_v1_event("mysql-bin.000002", 1633, server_id=561, crc=True) == (HEARTBEAT_56)
    assert HeartbeatEvent.decode(HEARTBEAT_97, crc_bytes=4) == HeartbeatEvent(
        file_name="binlog.000015", position=570, has_64_bit_position=True
    )
    assert artificial.build_heartbeat_v2_event("binlog.000015", 570, server_id=11, crc=True) == HEARTBEAT_97


@given(st.integers(4, (1 << 40)), st.text("abc.é", min_size=1, max_size=20), st.booleans())
def test_heartbeat_and_rotate_events_round_trip(position, name, crc):
    """Name and position survive, whole where the event has room for them, with and without CRC."""
    crc_bytes = 4 if crc else 0
    v1 = artificial.build_heartbeat_v1_event(name, position, server_id=1, crc=crc)
    v2 = artificial.build_heartbeat_v2_event(name, position, server_id=1, crc=crc)
    rotate = artificial.build_fake_rotate_event(name, position, server_id=1, crc=crc)

    assert HeartbeatEvent.decode(v1, crc_bytes=crc_bytes).position == position & 0xFFFFFFFF
    # MariaDB's has the whole position before the name where the header has no room for it.
    whole = artificial.build_event(
        EventType.HEARTBEAT, position.to_bytes(8, "little") + name.encode(), server_id=1, crc=crc
    )
    assert HeartbeatEvent.decode(whole, crc_bytes=crc_bytes) == HeartbeatEvent(
        file_name=name, position=position, has_64_bit_position=True
    )
    assert HeartbeatEvent.decode(v2, crc_bytes=crc_bytes).position == position
    assert HeartbeatEvent.decode(v2, crc_bytes=crc_bytes).file_name == name
    assert RotateEvent.decode(rotate, crc_bytes=crc_bytes) == RotateEvent(position=position, file_name=name)
    for event in (v1, v2, rotate):
        assert EventHeader.decode(event).size == len(event)
        assert has_valid_crc(event) == crc


def test_gtid_events_of_real_servers_are_read():
    """The short form of 5.6 and the tagged form of 9.7 give identity and length."""
    assert GtidEvent.decode(GTID_56, crc_bytes=4) == GtidEvent(
        uuid=bytes.fromhex("d0f4d74ae4f711f1a29502fc00000001"), tag="", number=15, transaction_length=0
    )
    assert GtidEvent.decode(TAGGED_97, crc_bytes=4) == GtidEvent(
        uuid=bytes.fromhex("50b5308fe4f411f1a9f202fc00000001"),
        tag="mytag",
        number=1,
        transaction_length=285,
        original_commit_microseconds=1_795_187_521_763_176,
        immediate_commit_microseconds=1_795_187_521_763_176,
    )
    assert GtidEvent.decode(LONG_TAG_97, crc_bytes=4).tag == "a_much_longer_tag_name_of_32_ch"


@pytest.mark.parametrize("length", [250, 251, 0xFFFF, 0x10000, 0xFFFFFF, 0x1000000, 1 << 40])
@pytest.mark.parametrize("original", [False, True])
def test_transaction_lengths_of_all_widths_are_read(length, original):
    """The length is found behind one or two timestamps, in each of its widths."""
    body = b"\0" + bytes(range(16)) + (7).to_bytes(8, "little") + b"\2" + bytes(16)
    body += b"\1" * 6 + (b"\x81" + b"\2" * 7 if original else b"\1")
    width, lead = {250: (0, 250), 251: (2, 0xFC), 0xFFFF: (2, 0xFC)}.get(
        length, (3, 0xFD) if length <= 0xFFFFFF else (8, 0xFE)
    )
    body += bytes((lead,)) + (length.to_bytes(width, "little") if width else b"")
    event = artificial.build_event(EventType.GTID, body + (90704).to_bytes(4, "little"), server_id=1, crc=True)

    assert GtidEvent.decode(event, crc_bytes=4).transaction_length == length


def test_previous_gtids_of_an_empty_server_are_the_empty_set():
    """Eight zero bytes are the empty set."""
    assert not decode_previous_gtids(PREVIOUS_EMPTY_56, crc_bytes=4)


def test_sql_text_is_extracted_from_a_query_event():
    """It lies behind schema and status variables; a part of the event gives a part of it."""
    body = bytes(8) + b"\4" + bytes(2) + b"\3\0" + b"abc" + b"test\0" + b"INSERT INTO t VALUES (1)"
    event = artificial.build_event(EventType.QUERY, body, server_id=1, crc=True)

    assert read_query_text(event, crc_bytes=4) == b"INSERT INTO t VALUES (1)"
    assert read_query_text(event[:50], crc_bytes=4, size=len(event)) == b"INSERT INT"


@given(st.sampled_from(list(EventType)), st.binary(max_size=90), st.booleans())
def test_decoding_random_event_bodies_raises_only_malformed_event_error(type_, body, crc):
    """A body of any bytes is read or refused with MalformedEventError, never another exception."""
    event = artificial.build_event(type_, body, server_id=1, crc=crc)
    crc_bytes = 4 if crc else 0
    readers = [
        lambda: FormatDescription.decode(event),
        lambda: RotateEvent.decode(event, crc_bytes=crc_bytes),
        lambda: GtidEvent.decode(event, crc_bytes=crc_bytes),
        lambda: decode_previous_gtids(event, crc_bytes=crc_bytes),
        lambda: read_query_text(event, crc_bytes=crc_bytes),
        lambda: HeartbeatEvent.decode(event, crc_bytes=crc_bytes),
    ]
    for read in readers:
        try:
            read()
        except MalformedEventError:
            continue


@given(st.binary(min_size=1, max_size=200), st.data())
def test_event_checksum_detects_any_flipped_bit(data, draw):
    """The residue check fails for every single flipped bit."""
    event = bytearray(append_crc(data))
    assert has_valid_crc(event)
    bit = draw.draw(st.integers(0, len(event) * 8 - 1))
    event[bit // 8] ^= 1 << (bit % 8)

    assert not has_valid_crc(event)


def test_error_packets_are_classified_by_their_error_number_and_text():
    """Number and text decide between reconnecting, asking otherwise, and an operator."""
    assert type(exception_for_err_packet(2013, "HY000", "Lost connection")) is SourceErrorPacket
    assert not SourceErrorPacket.fatal and FatalSourceErrorPacket.fatal
    assert isinstance(exception_for_err_packet(1236, "HY000", "purged"), FatalSourceErrorPacket)
    without = "Cannot replicate anonymous transaction when AUTO_POSITION = 1, at file ..."
    assert isinstance(exception_for_err_packet(1236, "HY000", without), AnonymousTransactionError)
    early = "Cannot replicate anonymous transaction when @@GLOBAL.GTID_MODE = ON, at file ..."
    assert "ON_PERMISSIVE" in exception_for_err_packet(1236, "HY000", early).explain()
    assert isinstance(exception_for_err_packet(1045, "28000", "Access denied"), FatalSourceErrorPacket)
    replaced = "A replica with the same server_uuid/server_id as this replica has connected"
    assert isinstance(exception_for_err_packet(1236, "HY000", replaced), DuplicateReplicaIdError)
    tail = "Client requested source to start replication from position > file size"
    assert isinstance(exception_for_err_packet(1236, "HY000", tail), SourceLostStoredEventsError)
    unknown = "Could not find first log file name in binary log index file"
    assert isinstance(exception_for_err_packet(1236, "HY000", unknown), BinlogFileNotOnSourceError)
    assert not BinlogFileNameReusedError.fatal


@pytest.mark.parametrize(
    "text",
    [
        "binlog truncated in the middle of event; consider out of disk space on source; the first",
        "bogus data in log event; the first event 'binlog.000001' at 157",
        "log event entry exceeded max_allowed_packet; Increase max_allowed_packet on master; the",
        "event read from binlog did not pass crc check; the first event",
    ],
)
def test_a_source_error_about_an_unreadable_event_is_classified_as_a_broken_file(text: str) -> None:
    assert type(exception_for_err_packet(1236, "HY000", text)) is DamagedSourceBinlogError


_VARIABLES = [
    b"\x00" + bytes(4),
    b"\x01" + bytes(8),
    b"\x02\x03std\0",
    b"\x03" + bytes(4),
    b"\x04" + bytes(6),
    b"\x05\x03UTC",
    b"\x06\x03std",
    b"\x0b\x04root\x00",
    b"\x0c\x02shop\0other\0",
    b"\x0c\xfe",
    b"\x0d" + bytes(3),
    b"\x10\x01",
    b"\x12" + bytes(2),
    b"\x13\x00",
    b"\x14\x00",
]
"""Status variables of a QUERY event as MySQL writes them, none of them the one looked for."""


def query(variables: bytes, schema: bytes = b"shop") -> bytes:
    """A QUERY event without a checksum."""
    head = bytes(8) + bytes((len(schema),)) + bytes(2) + len(variables).to_bytes(2, "little")
    return bytes(19) + head + variables + schema + b"\0CREATE TABLE t (a INT)"


@given(st.permutations(_VARIABLES), st.integers(0, len(_VARIABLES)), st.integers(0, 2**64 - 1))
def test_ddl_xid_is_parsed_from_query_event_status_variables(variables: list[bytes], at: int, xid: int) -> None:
    """Between whatever other variables it stands; and its absence is seen."""
    without = b"".join(variables)
    wanted = b"\x11" + xid.to_bytes(8, "little")
    event = query(b"".join([*variables[:at], wanted, *variables[at:]]))
    found, missed = (QueryEventContext.decode(each, crc_bytes=0) for each in (event, query(without, b"")))
    assert (found.schema, found.ddl_xid) == (b"shop", xid)
    assert (missed.schema, missed.ddl_xid) == (b"", None)


def test_collation_is_extracted_from_a_query_event() -> None:
    """Behind other variables; 0 where it is not told, or not whole."""
    told = b"\x00" + bytes(4) + b"\x04" + (8).to_bytes(2, "little") + bytes(4)
    assert QueryEventContext.decode(query(told), crc_bytes=0).collation == 8
    assert QueryEventContext.decode(query(told[:-1]), crc_bytes=0).collation == 0
    assert QueryEventContext.decode(query(b""), crc_bytes=0).collation == 0


@given(st.binary(max_size=40))
def test_query_event_with_unknown_status_variables_is_still_parsed(variables: bytes) -> None:
    """Whatever stands there, the schema is right, and nothing is read behind the event."""
    assert QueryEventContext.decode(query(variables), crc_bytes=0).schema == b"shop"
    assert read_query_text(query(variables), crc_bytes=0) == b"CREATE TABLE t (a INT)"
