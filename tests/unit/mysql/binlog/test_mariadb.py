"""MariaDB's GTIDs, events and streams, and what it makes of them for clients that know less."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.base.crc import crc32
from kingbus.base.pb.command_pb2 import Command, ReceiverSession
from kingbus.mysql.binlog import artificial
from kingbus.mysql.binlog.checksum import has_valid_crc
from kingbus.mysql.binlog.errors import (
    BinlogFileNameReusedError,
    DumpStartsMidFileError,
    DuplicateReplicaIdError,
    FatalSourceErrorPacket,
    FirstEventsReceivedError,
    FragmentedRowsError,
    InconsistentTransactionError,
    MalformedEventError,
    MalformedStreamError,
    PurgedTransactionsError,
    SourceLostStoredEventsError,
    exception_for_err_packet,
)
from kingbus.mysql.binlog.event_types import PARTIAL_ROW_DATA, EventType
from kingbus.mysql.binlog.events import read_query_text
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError, format_gtid
from kingbus.mysql.binlog.ingest import BinlogStreamParser, ResumePoint
from kingbus.mysql.binlog.mariadb import MariaDBGtid, build_artificial_gtid_list, decode_gtid_list
from kingbus.mysql.binlog.mariadb_compat import build_replacement_event, build_unsupported_event_lookup
from kingbus.mysql.binlog.mariadb_gtid import (
    MalformedGtidPositionError,
    MariadbGtidPosition,
    make_domain_server_key,
    split_domain_server_key,
)
from kingbus.mysql.binlog.mariadb_order import format_gtid_binlog_state
from kingbus.mysql.servers.wire.commands import to_gtid_resume_point
from kingbus.relay.state.relay_state import RelayState
from tests.support.events import packets_of
from tests.support.mariadb_events import ROWS, XID, MariaDBFile, some_of_everything

NUMBERS = st.integers(1, 60)
SERVERS = st.tuples(st.integers(0, 3), st.integers(1, 3))


def gtids(text):
    return GtidSet.parse(text)


# GTIDs ------------------------------------------------------------------------------------------


@given(st.lists(st.tuples(SERVERS, NUMBERS, NUMBERS)))
def test_mariadb_gtid_sets_round_trip_through_text_and_binary_encoding(parts):
    """With holes, and with numbers that do not begin at 1."""
    made = GtidSet()
    for (domain, server), one, other in parts:
        made.add(make_domain_server_key(domain, server), "", min(one, other), max(one, other))
    assert gtids(str(made)) == made
    assert GtidSet.decode(made.encode()) == made


@given(st.dictionaries(st.integers(0, 3), st.tuples(st.integers(1, 3), NUMBERS)))
def test_mariadb_gtid_position_holds_the_last_gtid_of_each_domain(last):
    """As text, and as the end of a set, whoever of the domain's servers wrote the rest of it."""
    position = MariadbGtidPosition(last)
    assert MariadbGtidPosition.parse(str(position)) == position
    made = gtids(str(position))
    for domain, (server, number) in last.items():
        made.add(make_domain_server_key(domain, server + 1), "", 1, number - 1) if number > 1 else None
    assert MariadbGtidPosition.from_gtid_set(made) == position
    assert position.contains(made)
    beyond = {domain: (1, number + 1) for domain, (_, number) in last.items()}
    assert MariadbGtidPosition(beyond).is_at_or_past(position)
    assert not last or not position.is_at_or_past(MariadbGtidPosition(beyond))
    assert MariadbGtidPosition(beyond).domains_ahead_of(position) == MariadbGtidPosition(beyond)


@pytest.mark.parametrize("text", ["0-1", "0-1-0", "0-1-x", "4294967296-1-1", "0-1-5..4", "0-1-5-6"])
def test_malformed_mariadb_gtid_is_quoted_in_the_error(text):
    """Both where a set and where a position is read."""
    with pytest.raises(MalformedGtidSetError, match=r"0-1|4294967296"):
        gtids(text)
    with pytest.raises(MalformedGtidPositionError, match="domain-server-sequence"):
        MariadbGtidPosition.parse(text)


def test_gtids_are_written_as_mariadb_writes_them():
    """In sets, alone, and beside MySQL's, which look alike at their beginning."""
    uuid = "10000000-1111-2222-3333-444444444444:1-5"
    assert str(gtids(f"0-1-5,{uuid}")) in {f"0-1-5,{uuid}", f"{uuid},0-1-5"}
    assert format_gtid(make_domain_server_key(7, 2101), "", 9) == "7-2101-9"
    several = gtids("0-1-3..5:8..9,0-2-5,1-1-1")
    assert format_gtid_binlog_state(several, MariadbGtidPosition.from_gtid_set(several)) == "0-2-5,0-1-9,1-1-1"


# Events -----------------------------------------------------------------------------------------


GTID_CAPTURED = bytes.fromhex(
    "4469006b a2 35080000 2a000000 7e010000 0800 0900000000000000 00000000 0c 000000000000 4a942fd5"
)
EMPTY_LIST_CAPTURED = bytes.fromhex("2969006b a3 35080000 1d000000 1d010000 0000 00000000 0000 c1678923")
FAKE_LIST_CAPTURED = bytes.fromhex(
    "00000000 a3 35080000 2b000000 28020000 2000 01000000 00000000 35080000 0900000000000000543e4b21"
)


def test_events_captured_from_mariadb_are_parsed() -> None:
    """From a server of 10.11; what is made up is what it makes, byte for byte."""
    gtid = MariaDBGtid.decode(GTID_CAPTURED)
    assert (gtid.domain, gtid.server, gtid.sequence, gtid.flags) == (0, 2101, 9, 0x0C)
    assert not decode_gtid_list(EMPTY_LIST_CAPTURED, crc_bytes=4)
    assert str(decode_gtid_list(FAKE_LIST_CAPTURED, crc_bytes=4)) == "0-2101-9"
    position = MariadbGtidPosition.parse("0-2101-9")
    assert build_artificial_gtid_list(position, 552, server_id=2101, crc=True) == FAKE_LIST_CAPTURED
    begin = build_replacement_event(GTID_CAPTURED, 0, crc=True)
    assert begin is not None and read_query_text(begin, crc_bytes=4) == b"BEGIN"
    for size in range(len(EMPTY_LIST_CAPTURED) - 4):
        with pytest.raises(MalformedEventError):
            decode_gtid_list(FAKE_LIST_CAPTURED[:size], crc_bytes=0)


@pytest.mark.parametrize("crc", [True, False])
@pytest.mark.parametrize("capability", range(5))
@pytest.mark.parametrize("annotate", [True, False])
def test_dummy_events_for_older_replicas_have_the_same_length_as_the_replaced_events(crc, capability, annotate):
    """And an intact checksum; what is left out is so only for who tolerates holes."""
    table = build_unsupported_event_lookup(capability, annotate=annotate)
    for stored in some_of_everything(crc=crc).events:
        if not table[stored.event[4]]:
            continue
        made = build_replacement_event(stored.event, capability, crc=crc)
        if made is None:
            assert capability >= 2
            continue
        assert len(made) == len(stored.event)
        assert made[4] in {EventType.QUERY, EventType.USER_VAR}
        assert not crc or has_valid_crc(made)
        # Size, position and time stay; who reads on finds the next event where it is.
        assert made[:4] + made[5:17] == stored.event[:4] + stored.event[5:17]
        if made[4] == EventType.QUERY:
            text = read_query_text(made, crc_bytes=4 if crc else 0)
            assert text == b"BEGIN" or b"# Dummy event".startswith(text[:13])
            is_group = stored.event[4] == EventType.GTID_MARIADB and not stored.event[31] & 1
            assert (text == b"BEGIN") == is_group
    assert not build_unsupported_event_lookup(4, annotate=True).any()


# Streams ----------------------------------------------------------------------------------------


def fresh(**changed):
    facts = {
        "channel": 0,
        "epoch": 1,
        "session": 1,
        "by_position": False,
        "file_name": "",
        "position": 0,
        "executed": GtidSet(),
        "file_created": 0,
        "file_start": None,
        "last_transaction": None,
        "dump_position": 4,
    }
    return ResumePoint(**{**facts, **changed})


def ingest(resume, events, *, piece=1 << 20, batch_bytes=1 << 20, crc=True):
    data = b"".join(packets_of(events))
    stream = BinlogStreamParser(resume, batch_bytes=batch_bytes, first_rotate_has_crc=crc)
    batches = []
    for at in range(0, len(data), piece):
        stream.receive(data[at : at + piece])
        batches += stream.take(idle=True)
    batches += stream.take(idle=True)  # where it raises what went wrong in the end
    return batches


def packets_in(batch):
    """Where each packet of a batch begins and ends."""
    starts = list(memoryview(batch.meta.packet_offsets).cast("I"))
    return zip(starts, [*starts[1:], len(batch.packets)], strict=True)


def visible_ends(batches):
    return {batch.meta.visible_position for batch in batches}


@pytest.mark.parametrize("piece", [7, 61, 400, 1 << 20])
@pytest.mark.parametrize("crc", [True, False])
@pytest.mark.parametrize("gathered", [True, False])
def test_transaction_boundaries_match_those_of_mariadb(piece, crc, gathered):
    """However the stream is cut, only ends of transactions are visible, and all GTIDs count; whether events inside a
    group say where they end or not, they are stored as they came.
    """
    file = some_of_everything(crc=crc, gathered=gathered)
    batches = ingest(fresh(), file.sent_from(4), piece=piece, batch_bytes=200, crc=crc)
    state = applied(batches)
    assert visible_ends(batches) <= set(file.visible_ends()) | {batch.meta.start_position for batch in batches}
    assert str(state.executed) == "0-1-7"
    assert state.visible.position == file.position
    assert state.flavor == "mariadb"
    assert sum(len(batch.meta.transaction_packets) // 4 for batch in batches) == 7
    kept = b"".join(batch.packets[at + 5 : to] for batch in batches for at, to in packets_in(batch))
    assert kept == b"".join(event.event for event in file.events)


def applied(batches, *, state=None, flavor="mariadb", start_set=None):
    """A relay state that has taken these batches in one session."""
    state = state or RelayState()
    session = ReceiverSession(
        epoch=1, source_uuid="mariadb-server-1", flavor=flavor, start_set=(start_set or GtidSet()).encode()
    )
    changes = state.apply(state.index + 1, Command(receiver_session=session))
    assert changes.is_accepted, changes.reason
    number = state.session
    for sequence, batch in enumerate(batches):
        meta = batch.meta
        meta.session, meta.sequence = number, sequence
        changes = state.apply(state.index + 1, Command(event_batch=meta), packet_bytes=len(batch.packets))
        assert changes.is_accepted, changes.reason
    return state


def test_resume_by_position_continues_the_file_without_losing_or_repeating_events():
    """From every end of a transaction: nothing is missed, and nothing taken twice."""
    file = some_of_everything()
    for end in file.visible_ends()[3:]:
        whole = [event.event for event in file.events if event.end <= end]
        rotate = artificial.build_fake_rotate_event(file.name, 4, server_id=1, crc=True)
        state = applied(ingest(fresh(), [rotate, *whole]))
        session = ReceiverSession(epoch=1, source_uuid="mariadb-server-1", flavor="mariadb")
        assert state.apply(state.index + 1, Command(receiver_session=session)).is_accepted
        point = state.get_replication_resume_position()
        assert point.by_position
        batches = ingest(point, file.sent_from(point.dump_position))
        state = applied(batches, state=state)
        assert (str(state.executed), state.visible.position) == ("0-1-7", file.position)


def resumed(file):
    """Where a relay that holds this file resumes."""
    state = applied(ingest(fresh(), file.sent_from(4)))
    return applied([], state=state).get_replication_resume_position()


def padded(*sizes, gtids_before=None):
    """A file with a transaction for each size, which is that of its rows."""
    file = MariaDBFile().begin(gtids_before)
    for number, size in enumerate(sizes, 1):
        file.group(0, 1, number, [(ROWS[0], bytes(size)), XID])
    return file


@pytest.mark.parametrize("length_max", [0xFFFFFF, 300])
def test_binlog_of_another_server_with_the_same_file_name_is_never_appended(length_max):
    """Its name and start time are equal. Wherever its next transaction lies, before the stored end, exactly up to it,
    across it or after it, none of it is left out or joined to the held file.
    """
    held = padded(40, 900)
    point = to_gtid_resume_point(resumed(held))
    for size in (*range(0, 920, 23), 402, 404, 406, 898, 902, 931):
        other = padded(40, size, 400, 40)
        # The second is a source that does not leave out what the relay has.
        for sent in (other.sent_to(point.executed), other.sent_from(4)):
            stream = BinlogStreamParser(point, packet_length_max=length_max)
            stream.receive(b"".join(packets_of(sent, length_max=length_max)))
            with pytest.raises(BinlogFileNameReusedError):
                stream.take(idle=True)
    assert padded(40, 404, 400).position == held.position, "one of them ends exactly at the stored end"
    assert ingest(point, padded(40, 900, 400).sent_to(point.executed))


@pytest.mark.parametrize("length_max", [0xFFFFFF, 300])
def test_the_relay_stops_before_a_transaction_whose_rows_are_cut_into_fragments(length_max):
    file = padded(40)
    end = file.position
    file.group(0, 1, 2, [(PARTIAL_ROW_DATA, bytes(900)), (PARTIAL_ROW_DATA, bytes(20)), XID])
    stream = BinlogStreamParser(fresh(), packet_length_max=length_max)
    stream.receive(b"".join(packets_of(file.sent_from(4), length_max=length_max)))
    assert applied(stream.take(idle=True)).visible.position == end
    with pytest.raises(FragmentedRowsError, match="PARTIAL_ROW_DATA") as raised:
        stream.take(idle=True)
    assert raised.value.fatal


def test_binlog_of_another_server_with_the_same_file_name_is_detected():
    """It begins after other GTIDs, is closed earlier, or has no event where the relay asks."""
    point = resumed(padded(40, 900))
    other_head = padded(40, 900, gtids_before=gtids("7-1-1"))
    closed = padded(40, 40).rotate("mdb-bin.000002")
    for sent in (
        list(other_head.sent_to(point.executed))[:3],
        [*closed.sent_to(point.executed), *following(point.executed)],
    ):
        with pytest.raises(BinlogFileNameReusedError):
            ingest(to_gtid_resume_point(point), sent)
    *head, event = list(padded(40, 900).sent_from(point.dump_position))[:3]
    with pytest.raises(SourceLostStoredEventsError):
        ingest(point, [*head, event[2:]])


def test_mariadb_gtid_dump_that_starts_mid_file_records_the_skipped_range_as_a_gap():
    """MariaDB tells the end of what it skips by an artificial GTID_LIST."""
    file = some_of_everything()
    skipped = next(e.start for e in file.events if e.gtid is not None and e.gtid[2] == 4)
    had = gtids("0-1-3")
    told = build_artificial_gtid_list(MariadbGtidPosition.from_gtid_set(had), skipped, server_id=1, crc=True)
    head = [event.event for event in file.events[:3]]
    tail = [event.event for event in file.events if event.start >= skipped]
    rotate = artificial.build_fake_rotate_event(file.name, 4, server_id=1, crc=True)
    batches = ingest(fresh(executed=had.copy()), [rotate, *head, told, *tail])
    state = applied(batches, start_set=had)
    assert [(gap.start, gap.end) for gap in state.files[0].gaps] == [(file.events[2].end, skipped)]
    assert str(state.executed) == "0-1-7"
    assert not state.get_replication_resume_position().by_position
    # Once more from there: all is known, and the file grows on.
    more = [MariaDBFile(file.name)]
    more[0].position, more[0].events = file.position, []
    more[0].insert(8)
    told = build_artificial_gtid_list(
        MariadbGtidPosition.from_gtid_set(state.executed), file.position, server_id=1, crc=True
    )
    session = ReceiverSession(epoch=1, source_uuid="mariadb-server-1", flavor="mariadb")
    assert state.apply(state.index + 1, Command(receiver_session=session)).is_accepted
    grown = [event.event for event in more[0].events]
    batches = ingest(state.get_replication_resume_position(), [rotate, *head, told, *grown])
    state = applied(batches, state=state)
    assert (str(state.executed), state.visible.position) == ("0-1-8", more[0].position)


@settings(max_examples=60)
@given(
    domains=st.lists(st.integers(0, 2), min_size=1, max_size=12),
    cuts=st.tuples(*[st.integers(0, 12)] * 3),
    piece=st.sampled_from([60, 700, 1 << 20]),
)
def test_dump_from_any_multi_domain_gtid_position_is_stored_and_can_be_resumed(domains, cuts, piece):
    """Wherever each domain begins: what the source sends is all there, what it left out is a gap, and a session that
    goes on from there finds its place.
    """
    file, numbers = MariaDBFile().begin(), [0, 0, 0]
    for domain in domains:
        numbers[domain] += 1
        file.insert(numbers[domain], domain=domain)
    ends = [min(pair) for pair in zip(cuts, numbers, strict=True)]
    had = gtids(",".join(f"{domain}-1-{end}" for domain, end in enumerate(ends) if end))
    batches = ingest(fresh(executed=had.copy()), file.sent_to(had), piece=piece)
    state = applied(batches, start_set=had)
    assert MariadbGtidPosition.from_gtid_set(state.executed).last == {
        domain: (1, last) for domain, last in enumerate(numbers) if last
    }
    held = [e for e in file.events if e.gtid and e.gtid[2] > ends[split_domain_server_key(e.gtid[0])[0]]]
    assert sum(len(batch.meta.transaction_packets) // 4 for batch in batches) == len(held)
    row = state.files[0]
    for event in held:
        assert event.end <= row.end_position
        assert not any(gap.start < event.end and event.start < gap.end for gap in row.gaps)
    session = ReceiverSession(epoch=1, source_uuid="mariadb-server-1", flavor="mariadb")
    assert state.apply(state.index + 1, Command(receiver_session=session)).is_accepted
    executed = state.executed.copy()
    file.insert(numbers[0] + 1, domain=0)
    point = state.get_replication_resume_position()
    sent = file.sent_from(point.dump_position) if point.by_position else file.sent_to(executed)
    state = applied(ingest(point, sent), state=state)
    assert MariadbGtidPosition.from_gtid_set(state.executed).last[0] == (1, numbers[0] + 1)


@pytest.mark.parametrize("crc", [True, False])
def test_dump_of_an_encrypted_binlog_is_stored_with_its_start_encryption_event(crc):
    """Only the file itself is encrypted; the event that says so keeps its place."""
    file = MariaDBFile(crc=crc).format_description().start_encryption().gtid_list()
    file.checkpoint().insert(1).insert(2)
    whole = ingest(fresh(), file.sent_from(4), piece=50, crc=crc)
    state = applied(whole)
    assert (str(state.executed), state.visible.position) == ("0-1-2", file.position)
    kept = b"".join(batch.packets[at + 5 : to] for batch in whole for at, to in packets_in(batch))
    assert kept == b"".join(event.event for event in file.events)
    # From a later position there are copies of both events at first, which have no position.
    session = ReceiverSession(epoch=1, source_uuid="mariadb-server-1", flavor="mariadb")
    assert state.apply(state.index + 1, Command(receiver_session=session)).is_accepted
    point = state.get_replication_resume_position()
    file.insert(3)
    sent = list(file.sent_from(point.dump_position))
    copy = bytearray(file.events[1].event)
    copy[13:17] = bytes(4)
    sent.insert(2, artificial_event(copy) if crc else bytes(copy))
    state = applied(ingest(point, sent, crc=crc), state=state)
    assert (str(state.executed), state.visible.position) == ("0-1-3", file.position)


def test_a_missing_transaction_in_a_dump_by_position_is_an_error():
    """There the source sends all: what is missing was lost, in a later file, too."""
    file = MariaDBFile().begin().insert(1)
    state = applied(ingest(fresh(), file.sent_from(4)))
    session = ReceiverSession(epoch=1, source_uuid="mariadb-server-1", flavor="mariadb")
    assert state.apply(state.index + 1, Command(receiver_session=session)).is_accepted
    point = state.get_replication_resume_position()
    assert point.by_position
    later = MariaDBFile("mdb-bin.000002").begin(gtids("0-1-1")).insert(2).insert(3)
    sent = [
        event.event
        for event in later.events
        if event.transaction != 0  # the first one
    ]
    rotate = artificial.build_fake_rotate_event(later.name, 4, server_id=1, crc=True)
    with pytest.raises(MalformedStreamError, match="says 42 bytes and end"):
        ingest(point, [*file.sent_from(point.dump_position), rotate, *sent])


def test_missing_event_is_detected_even_when_events_carry_no_log_position():
    """At the latest by the end of its group, which says where it is; nothing of it is kept."""
    file = some_of_everything(gathered=True)
    sent = list(file.sent_from(4))
    inside = [at for at, event in enumerate(sent) if at and event[13:17] == bytes(4)]
    assert len(inside) >= 8
    for at in inside:
        with pytest.raises((MalformedStreamError, InconsistentTransactionError)):
            ingest(fresh(), sent[:at] + sent[at + 1 :])
        artificial_one = bytearray(sent[at])
        artificial_one[17] |= 0x20
        with pytest.raises(MalformedStreamError, match="artificial"):
            ingest(fresh(), [*sent[:at], artificial_event(artificial_one), *sent[at + 1 :]])


def artificial_event(event):
    event[-4:] = crc32(event[:-4]).to_bytes(4, "little")
    return bytes(event)


def test_binlog_header_is_fetched_separately_when_a_dump_starts_mid_file():
    """As sources with a GTID index begin it; what lies between is a gap, or is not missing."""
    file = some_of_everything(gathered=True)
    head = file.events[1].end
    skipped = next(e.start for e in file.events if e.gtid is not None and e.gtid[2] == 4)
    for had, begins in ((gtids("0-1-3"), skipped), (GtidSet(), head)):
        with pytest.raises(DumpStartsMidFileError, match=f"{file.name} at position {begins}") as caught:
            ingest(fresh(executed=had.copy()), file.begun_inside(begins, had))
        assert caught.value.file_name == file.name

        stream = BinlogStreamParser(fresh(executed=had.copy()), head_only=True)
        stream.receive(b"".join(packets_of(file.sent_from(4))))
        batches = stream.take(idle=True)
        with pytest.raises(FirstEventsReceivedError):
            stream.take(idle=True)
        state = applied(batches, start_set=had)
        assert state.visible.position == head

        session = ReceiverSession(epoch=1, source_uuid="mariadb-server-1", flavor="mariadb")
        assert state.apply(state.index + 1, Command(receiver_session=session)).is_accepted
        point = state.get_replication_resume_position()
        sent = file.sent_from(head) if point.by_position else file.begun_inside(begins, had)
        assert point.by_position == (not had)
        state = applied(ingest(point, sent), state=state)
        assert (str(state.executed), state.visible.position) == ("0-1-7", file.position)
        gaps = [(gap.start, gap.end) for gap in state.files[0].gaps]
        assert gaps == ([(head, skipped)] if had else [])


def following(listed):
    return MariaDBFile("mdb-bin.000002").begin(listed).sent_from(4)


def test_decreasing_sequence_numbers_and_purged_transactions_are_refused():
    """Numbers that do not rise for one server, and what the source purged."""
    file = MariaDBFile().begin().insert(5).insert(6, server=2).insert(4)
    with pytest.raises(InconsistentTransactionError, match="0-1-4 after 0-1-5"):
        ingest(fresh(), file.sent_from(4))
    file = MariaDBFile().begin().insert(5, server=1).insert(4, server=2)
    with pytest.raises(PurgedTransactionsError, match="0-2-4"):
        ingest(fresh(), [*list(file.sent_from(4))[:-5], *following([(0, 1, 5), (0, 2, 4)])])
    assert ingest(fresh(), [*file.sent_from(4), *following([(0, 1, 5), (0, 2, 4)])])
    # The relay begins at a position that comes after a higher number.
    assert ingest(fresh(executed=gtids("0-1-8")), following([(0, 1, 7), (0, 2, 10)]))
    file = MariaDBFile().begin(gtids("0-1-3,0-2-9"))
    with pytest.raises(PurgedTransactionsError, match="0-2-"):
        ingest(fresh(executed=gtids("0-1-3")), file.sent_from(4))
    # A position of the domain is enough, whoever of its servers wrote the last.
    assert ingest(fresh(executed=gtids("0-2-9")), file.sent_from(4))


@pytest.mark.parametrize(
    ("code", "text", "kind"),
    [
        (4052, "A slave with the same server_uuid/server_id is already", DuplicateReplicaIdError),
        (1236, "start replication from impossible position; the first", SourceLostStoredEventsError),
        (1236, "Could not find GTID state requested by slave in any", FatalSourceErrorPacket),
    ],
)
def test_mariadb_error_packets_are_classified(code, text, kind):
    """As the same ones of MySQL, which has other numbers and words for them."""
    assert type(exception_for_err_packet(code, "HY000", text)) is kind


def test_second_gtid_list_event_in_one_binlog_is_malformed():
    """It would be the beginning of another one."""
    file = some_of_everything().gtid_list()
    with pytest.raises(MalformedStreamError, match="GTID_LIST"):
        ingest(fresh(), file.sent_from(4), batch_bytes=200, piece=100)


def test_server_flavor_is_taken_from_the_first_binlog_file():
    """A session of the other flavor is ignored by every node alike, with both named."""
    state = applied(ingest(fresh(), some_of_everything().sent_from(4)))
    session = ReceiverSession(epoch=2, source_uuid="x", flavor="mysql")
    changes = state.apply(state.index + 1, Command(receiver_session=session))
    assert changes.reason == (
        "server flavors cannot be mixed: the log comes from a mariadb source, the session from a mysql source"
    )
    # While nothing is held there is nothing that would not fit.
    empty = RelayState()
    assert empty.apply(1, Command(receiver_session=session)).is_accepted
    session.flavor = "mariadb"
    assert empty.apply(2, Command(receiver_session=session)).is_accepted
    assert empty.flavor == ""


def test_mariadb_gtid_event_too_long_to_convert_to_begin_is_malformed():
    longest = GTID_CAPTURED[:38] + bytes(257)
    begin = build_replacement_event(longest, 0, crc=False)
    assert begin is not None and len(begin) == len(longest)
    with pytest.raises(MalformedEventError):
        build_replacement_event(longest + b"\0", 0, crc=False)
