"""The fast path gives the same entries, state and errors as the general one, or does nothing."""

import re
from dataclasses import dataclass
from itertools import pairwise

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from kingbus.base.pb.command_pb2 import Command
from kingbus.mysql.binlog.checksum import append_crc
from kingbus.mysql.binlog.errors import SourceStreamError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.fast_path_parser import FAST_PATH_INPUT_BYTES_MAX, INCOMPLETE_TRANSACTION_RESULT
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.ingest import BinlogStreamParser, ResumePoint
from kingbus.mysql.binlog.semi_sync import SemiSyncHeaderStripper
from kingbus.relay.state.command import encode_command
from tests.support.events import MODERN, OLD, BinlogFile, frame, query
from tests.support.mariadb_events import DDL, TRANSACTIONAL, MariaDBFile

A, B = bytes(range(16)), bytes(range(100, 116))
LENGTH_MAX = 600  # instead of 16 MiB: a longer event spans several packets


def statement(text):
    return EventType.QUERY, query(text)


BEGIN, XID, ROWS = statement(b"BEGIN"), (EventType.XID, bytes(8)), (EventType.WRITE_ROWS, bytes(40))
INSERT = [BEGIN, (EventType.TABLE_MAP, b"t" * 30), ROWS, XID]
USUAL = [
    INSERT,
    [BEGIN, (EventType.WRITE_ROWS, bytes(300)), XID],
    [BEGIN, statement(b"INSERT"), statement(b"ROLLBACK TO a"), statement(b"COMMIT")],
    [statement(b"XA START 'a'"), ROWS, statement(b"XA END 'a'"), (EventType.XA_PREPARE, bytes(14))],
    [statement(b"XA ROLLBACK 'a'")],
    [statement(b"CREATE TABLE t (a INT)")],
    [(EventType.INTVAR, bytes(9)), statement(b"INSERT")],
    [(EventType.TRANSACTION_PAYLOAD, bytes(70))],
]
ODD = [
    [],
    [BEGIN, ROWS],
    [BEGIN, XID, ROWS],
    [BEGIN, (EventType.WRITE_ROWS, bytes(900)), XID],
    [BEGIN, (EventType.STOP, b""), XID],
    [BEGIN, (EventType.INCIDENT, bytes(3)), (200, b"unknown"), XID],
    [(EventType.QUERY, b"short")],
]


@dataclass(frozen=True, kw_only=True)
class Kind:
    """Of a source, and of the connection to it."""

    server: str = "modern"
    crc: bool = True
    marks: bool | None = True
    """Whether events have semi-sync headers; None if semi-sync was not requested."""
    is_numbered: bool = True
    channel: int = 0


SERVERS = ["modern", "old", "anonymous", "old anonymous", "mariadb", "mariadb 11.8"]


class Source:
    """Writes a file, and sends it."""

    def __init__(self, kind):
        self.kind = kind
        self.is_mariadb = kind.server.startswith("mariadb")
        if self.is_mariadb:
            self.file = MariaDBFile(crc=kind.crc, gathered=kind.server != "mariadb").begin()
        else:
            version = OLD if "old" in kind.server else MODERN
            self.file = BinlogFile("bin.000001", version=version, crc=kind.crc).begin()
        self.number = 1

    def write(self, number, parts, *, origin=0, tag=""):
        """The events of a new transaction."""
        file, before = self.file, len(self.file.events)
        if self.is_mariadb:
            is_begun = parts[:1] == [BEGIN] or len(parts) > 2
            parts = parts[1:] if is_begun else parts
            file.group(origin // 2, 1 + origin, number, parts, flags=TRANSACTIONAL if is_begun else DDL)
        elif "anonymous" in self.kind.server and not origin:
            file.transaction(b"", 0, parts)
        else:
            tag = tag if file.version == MODERN else ""
            file.transaction(B if origin else A, number, parts, tag=tag)
        return [each.event for each in file.events[before:]]

    def packets(self, events, *, asks=True):
        """With semi-sync, the last event asks for an acknowledgement."""
        sent = b""
        for at, event in enumerate(events, 1):
            is_asking = bool(self.kind.marks) and asks and at == len(events)
            mark = bytes((0xEF, is_asking)) if self.kind.marks else b""
            packet, number = frame(b"\0" + mark + event, self.number, length_max=LENGTH_MAX)
            self.number = 1 if is_asking else number + (not self.kind.is_numbered)
            sent += packet
        return sent

    def opening(self):
        """The head of the file and a first transaction, which shows whether there are lengths."""
        self.write(1, INSERT)
        return self.packets(list(self.file.sent_from(4)))


class Reader:
    """A stream, what it has returned, and how it ended."""

    def __init__(self, kind):
        self.resume = ResumePoint(
            channel=kind.channel,
            epoch=3,
            session=77,
            by_position=False,
            file_name="",
            position=0,
            executed=GtidSet(),
            file_created=0,
            file_start=None,
            last_transaction=None,
            dump_position=4,
            gtid_mode="anonymous" not in kind.server,
        )
        self.stream = BinlogStreamParser(
            self.resume, first_rotate_has_crc=kind.crc, packet_length_max=LENGTH_MAX, is_numbered=kind.is_numbered
        )
        self.semi_sync = None
        if kind.marks is not None:
            self.semi_sync = SemiSyncHeaderStripper(self.stream, packet_length_max=LENGTH_MAX)
        self.entries, self.error, self.held, self.fast_path_batches = [], None, b"", 0

    def general(self, data):
        data, self.held = self.held + data, b""
        inlet = self.semi_sync or self.stream
        if data and self.error is None:
            inlet.get_write_buffer()[: len(data)] = data
            inlet.commit_written_bytes(len(data))
        try:
            while batches := self.stream.take(idle=True):
                self.entries += map(entry_of, batches)
        except SourceStreamError as error:
            # An error in a run of events names its start, which depends on how it was read.
            self.error = type(error), re.sub(r"(between positions|at position) \d+", "", str(error))

    def fast(self, data):
        before = self.state()
        batch = self.stream.parse_on_fast_path(self.held + data, self.semi_sync, FAST_PATH_INPUT_BYTES_MAX)
        if batch is None or batch is INCOMPLETE_TRANSACTION_RESULT:
            assert self.state() == before
        if batch is None:
            self.general(data)
            return
        self.held = (self.held + data)[batch.consumed_bytes :]
        if batch.consumed_bytes:
            self.entries.append(entry_of(batch))
            self.fast_path_batches += 1

    def state(self):
        stream, state, semi_sync = self.stream, self.stream._state, self.semi_sync
        domains = state.domains
        return (
            (str(self.resume.executed), stream.last_event_time),
            (state.sequence, state.cursor, state.batched_end, stream.trailing_skipped_range, stream.has_partial_input),
            stream.incident,
            [dict(each) for each in (domains._ends, domains._highest, domains._last)],
            semi_sync and (semi_sync.next_number, semi_sync._sent, semi_sync.asked),
        )


def entry_of(batch):
    """Anonymous transactions are only counted. The general path counts anew with each read."""
    runs = batch.meta.gtid_runs
    for at in reversed(range(1, len(runs))):
        if not runs[at].uuid and not runs[at - 1].uuid:
            runs[at - 1].last += runs[at].last - runs[at].first + 1
            del runs[at]
    return encode_command(Command(event_batch=batch.meta), batch.packets), batch.events


def assert_same(kind, pieces):
    """Returns the reader that prefers the fast path."""
    general, fast = Reader(kind), Reader(kind)
    for piece in pieces:
        general.general(piece)
        fast.fast(piece)
        assert fast.entries == general.entries
        if general.error is not None:
            break
    fast.general(b"")
    assert (fast.entries, fast.error) == (general.entries, general.error)
    assert general.error is not None or fast.state() == general.state()
    return fast


@st.composite
def kinds(draw):
    marks = draw(st.sampled_from([True, True, False, None]))
    return Kind(
        server=draw(st.sampled_from(SERVERS)),
        crc=draw(st.sampled_from([True, True, False])),
        marks=marks,
        is_numbered=marks is not None or draw(st.booleans()),
        channel=draw(st.sampled_from([0, 5])),
    )


def changed(data, at, bits=1):
    return data[:at] + bytes((data[at] ^ bits,)) + data[at + 1 :]


@seed(42)
@settings(max_examples=200, deadline=None)
@given(kinds(), st.randoms(use_true_random=True))
def test_fast_and_general_parsers_agree_on_any_binlog_stream(kind, random):
    """Valid or damaged, and cut anywhere. Some damage comes with a checksum that fits it."""
    source, number = Source(kind), 1
    opening, sent, ends = source.opening(), b"", []
    for _ in range(random.randint(1, 10)):
        oddity = random.randrange(40)
        number = max(1, number + {0: 0, 1: -2, 2: 5}.get(oddity, 1))
        if oddity == 3:
            source.file.position += random.choice([0, 500])
            sent += source.packets([source.file.heartbeat(source.file.position)], asks=False)
        events = source.write(
            number,
            random.choice(ODD if oddity in {4, 5} else USUAL),
            origin=random.choice([0, 0, 0, 1, 2]),
            tag=random.choice(["", "", "", "tag"]),
        )
        which = random.randrange(len(events))
        if oddity in {6, 7}:
            event = changed(events[which], random.randrange(len(events[which])), 1 << number % 8)
            events[which] = append_crc(event[:-4]) if kind.crc else event
        elif oddity == 8:
            events[which : which + 1] = [events[which]] * random.choice([0, 2])
        packets = source.packets(events, asks=random.random() < 0.7)
        if oddity in {9, 10} and packets:
            packets = changed(packets, random.randrange(7 if oddity == 9 else len(packets)))
        sent += packets
        ends.append(len(sent))
    cuts = {end for end in ends if random.random() < 0.6}
    cuts |= {random.randint(0, len(sent)) for _ in range(random.choice([0, 1, 5]))}
    pieces = [sent[a:b] for a, b in pairwise(sorted({0, *cuts, len(sent)}))]
    assert_same(kind, [opening, *pieces])


@pytest.mark.parametrize("marks", [True, False, None])
@pytest.mark.parametrize("crc", [True, False])
@pytest.mark.parametrize("server", SERVERS)
def test_typical_transactions_are_parsed_on_the_fast_path(server, crc, marks):
    """Alone, in two reads, and as a group from several origins whose packet numbers wrap."""
    kind = Kind(server=server, crc=crc, marks=marks)
    source = Source(kind)
    pieces = [source.opening()]
    for number, parts in enumerate(USUAL, 2):
        packets = source.packets(source.write(number, parts))
        pieces += [packets[:90], packets[90:]] if number % 2 else [packets]
    group = [source.write(n, INSERT, origin=n % 3, tag="t" if n % 5 == 0 else "") for n in range(20, 84)]
    pieces.append(b"".join(source.packets(events) for events in group))
    reader = assert_same(kind, pieces)
    assert (reader.fast_path_batches, reader.error) == (len(USUAL) + 1, None)


@pytest.mark.parametrize("server", ["modern", "mariadb 11.8"])
def test_fast_and_general_parsers_agree_on_any_corrupted_byte(server):
    kind = Kind(server=server)
    source = Source(kind)
    opening, packets = source.opening(), source.packets(source.write(2, USUAL[5]))
    for at in range(len(packets)):
        assert_same(kind, [opening, changed(packets, at)])


@pytest.mark.parametrize("numbers", [[1], [2, 2], [2, 3, 5, 3]])
@pytest.mark.parametrize("server", ["modern", "mariadb"])
def test_parser_rejects_a_duplicate_gtid(server, numbers):
    kind = Kind(server=server)
    source = Source(kind)
    opening = source.opening()
    again = b"".join(source.packets(source.write(number, INSERT)) for number in numbers)
    reader = assert_same(kind, [opening, again])
    assert reader.error is not None
    assert not reader.fast_path_batches


def test_parser_rejects_a_binlog_stream_with_a_missing_transaction():
    source = Source(Kind())
    opening = source.opening()
    source.write(2, INSERT)
    reader = assert_same(Kind(), [opening, source.packets(source.write(3, INSERT))])
    assert reader.error is not None


def test_decreasing_mariadb_sequence_number_falls_back_to_the_general_parser():
    kind = Kind(server="mariadb")
    source = Source(kind)
    pieces = [source.opening(), source.packets(source.write(9, INSERT))]
    pieces.append(source.packets(source.write(5, INSERT, origin=1)))
    reader = assert_same(kind, pieces)
    assert (reader.fast_path_batches, reader.error) == (1, None)


@pytest.mark.parametrize(("marks", "asks"), [(True, True), (True, False), (None, False)])
def test_fast_parser_is_used_only_when_the_source_requests_a_semi_sync_ack(marks, asks):
    """There it is gathered into large batches."""
    kind = Kind(marks=marks)
    source, reader = Source(kind), Reader(kind)
    reader.general(source.opening())
    packets = source.packets(source.write(2, INSERT), asks=asks)
    batch = reader.stream.parse_on_fast_path(packets, reader.semi_sync, len(packets) - 1)
    assert batch.is_awaited if asks else batch is None


@pytest.mark.parametrize("server", ["modern", "old", "mariadb"])
@pytest.mark.parametrize("form", ["alone", "with a GTID", "in a transaction"])
def test_fast_and_general_parsers_both_record_the_last_incident_event(server, form):
    """Bytes in an event that look like its type are none."""
    kind, incident = Kind(server=server), (EventType.INCIDENT, bytes(3))
    source = Source(kind)
    alike = [BEGIN, (EventType.WRITE_ROWS, bytes([EventType.INCIDENT]) * 40), XID]
    pieces = [source.opening(), source.packets(source.write(2, alike))]
    assert assert_same(kind, pieces).stream.incident == ""
    events, file = [], source.file
    for number in (3, 4):
        if form == "alone":
            events.append(file.add(*incident).events[-1].event)
        else:
            events += source.write(number, [incident] if "GTID" in form else [BEGIN, incident, XID])
    end = file.events[-2 if form == "in a transaction" else -1].end
    pieces += [source.packets(events), source.packets(source.write(5, INSERT))]
    reader = assert_same(kind, pieces)
    assert (reader.error, reader.stream.incident) == (None, f"{file.name}:{end}")
