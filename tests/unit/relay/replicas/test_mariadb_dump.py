"""What MariaDB's replicas are sent: by GTID, by position, and by what they know of its events."""

from dataclasses import replace
from functools import partial

import pytest
import trio.testing

from kingbus.base.pb.command_pb2 import Command, Purge, ReceiverSession
from kingbus.mysql.binlog.checksum import has_valid_crc
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.ingest import BinlogStreamParser
from kingbus.mysql.binlog.mariadb import decode_gtid_list
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition, make_domain_server_key, split_domain_server_key
from kingbus.relay.log import gtid_position
from kingbus.relay.log.ended_log import PointInTimeLog
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.log.served_rows import IndexedBatchMetadata, decode_cached_gtid_set
from kingbus.relay.replicas.dump.request import DumpRequest
from kingbus.relay.replicas.dump.session import DumpSession
from kingbus.relay.replicas.dump.shared_sender import CaughtUpReplicaSender
from kingbus.relay.replicas.dump.source_reports import SourceReportCache, SourceStateReport
from kingbus.relay.replicas.dump.start import DumpStartPosition
from kingbus.relay.state.command import encode_command
from tests.support.events import packets_of
from tests.support.mariadb_events import ROWS, TABLE_MAP, XID, MariaDBFile, some_of_everything
from tests.support.relay_node import RelayNode, by_position
from tests.support.replicas.cluster_reads import Cluster
from tests.support.replicas.mariadb_dumps import KNOWS_ALL, at, holding
from tests.support.replicas.together import Together

FILE = "mdb-bin.000001"
GTID_LIST = str(int(EventType.GTID_LIST))


class Feeding:
    """A node that has the first `count` events of a file, and gets the rest when told to."""

    def __init__(self, file: MariaDBFile, count: int, *, batch_bytes: int = 300) -> None:
        self.node = RelayNode()
        wanted = ReceiverSession(epoch=1, source_uuid="mariadb-server-1", flavor="mariadb")
        self.node.command(Command(receiver_session=wanted))
        self._stream = BinlogStreamParser(
            self.node.relay.state.get_replication_resume_position(), batch_bytes=batch_bytes
        )
        self._packets = packets_of(list(file.sent_from(4)))
        more = len(self._packets) - len(file.events)  # the ROTATE that begins a dump
        self.take(count + more)

    def go_on(self) -> None:
        """The rest comes."""
        self.take(len(self._packets))

    def take(self, count: int) -> None:
        taken, self._packets = self._packets[:count], self._packets[count:]
        for packet in taken:
            self._stream.receive(packet)
        for batch in self._stream.take(idle=True):
            self.node.commit(encode_command(Command(event_batch=batch.meta), batch.packets))


async def test_a_dump_by_position_sends_the_file_unchanged() -> None:
    """Byte for byte, ANNOTATE_ROWS, checkpoints and the GTID_LIST with it."""
    file = some_of_everything()
    replica = await holding(file).dump(by_position(FILE, **KNOWS_ALL))
    assert replica.stored == [event.event for event in file.events]
    for stored in file.events[3:]:
        if stored.start in file.visible_ends():
            rest = await holding(file).dump(by_position(FILE, stored.start, **KNOWS_ALL))
            assert rest.stored[1:] == [e.event for e in file.events if e.start >= stored.start]


@pytest.mark.parametrize("number", range(8))
async def test_a_dump_by_gtid_skips_transactions_that_the_replica_has(number: int) -> None:
    """What begins the file comes all the same, then a GTID_LIST with the end of the stretch."""
    file = some_of_everything()
    replica = await holding(file).dump(at(f"0-1-{number}" if number else ""))
    events = [event for event in replica.stored if event[4] != EventType.GTID_LIST or event[17] == 0]
    sent = [e for e in file.events if e.gtid is not None and e.gtid[2] > number]
    description, *rest = events[:3]
    assert rest == [event.event for event in file.events[1:3]]
    # A replica drops its temporary tables at a description that was created: not one that is behind it already.
    stored = file.events[0].event
    assert has_valid_crc(description)
    assert description[71:75] == (bytes(4) if number else stored[71:75])
    assert description[:71] + description[75:-4] == stored[:71] + stored[75:-4]
    assert [e for e in events if e[4] == EventType.GTID_MARIADB] == [e.event for e in sent]
    made = [e for e in replica.stored if e[4] == EventType.GTID_LIST and e[17] == 0x20]
    assert len(made) == (number > 0)
    if made:
        assert str(decode_gtid_list(made[0], crc_bytes=4)) == f"0-1-{number}"
        end = sent[0].start if sent else file.position
        assert int.from_bytes(made[0][13:17], "little") == end
    assert not [kind for kind in replica.kinds if kind.startswith("beat")]


async def test_mariadb_dump_skips_transactions_per_domain_up_to_the_replica_position() -> None:
    """A replica may be far in one domain and know nothing of another."""
    file = MariaDBFile().begin()
    file.insert(1, domain=0).insert(1, domain=7).insert(2, domain=0, server=2).insert(2, domain=7)
    replica = await holding(file).dump(at("0-1-1,7-1-1"))
    sent = [e for e in replica.stored if e[4] == EventType.GTID_MARIADB]
    assert sent == [e.event for e in file.events if e.gtid is not None and e.gtid[2] == 2]
    replica = await holding(file).dump(at("0-2-2"))
    sent = [e for e in replica.stored if e[4] == EventType.GTID_MARIADB]
    assert [int.from_bytes(e[27:31], "little") for e in sent] == [7, 7]


@pytest.mark.parametrize("until", [{}, {"until": MariadbGtidPosition.parse("0-1-7")}])
@pytest.mark.parametrize("last", range(1, 8))
async def test_recovery_dump_matches_a_source_whose_binlog_ends_at_the_recovery_target(
    last: int, until: dict[str, MariadbGtidPosition]
) -> None:
    """A replica is told the same; a position that comes later is not reached."""
    file = some_of_everything()
    begins = [at for at, event in enumerate(file.events) if event.begins]
    then = Feeding(file, [*begins, len(file.events)][last] - (last == 2)).node
    state = then.relay.state
    end = BinlogStopPosition(ordinal=1, file=FILE, position=state.visible.position, executed=state.executed)
    assert str(end.executed) == f"0-1-{last}"
    for had in ("", "0-1-1", f"0-1-{last}"):
        request = at(had, non_blocking=False, **until)
        async with then.dumping(request) as expected:
            pass
        async with holding(file).dumping(replace(request, end=end)) as replica:
            pass
        assert replica.events == expected.events
        assert replica.finished == expected.finished == (last == 7 and bool(until))


async def test_recovery_dump_hides_gtid_domains_that_start_after_the_target() -> None:
    """The row with the end says what it has up to there, and so names no later domain."""
    file = MariaDBFile().begin().insert(1).insert(2)
    end = BinlogStopPosition(ordinal=1, file=FILE, position=file.position, executed=GtidSet.parse("0-1-2"))
    relay = holding(file.insert(3).insert(1, domain=5), batch_bytes=1 << 20).relay
    whole = await relay.find_row(relay.state.files[0], end.position - 1)
    assert whole is not None and whole.batch_row.end_position == file.position
    row = await PointInTimeLog(relay, end).find_row(relay.state.files[0], end.position - 1)
    assert row is not None
    assert decode_cached_gtid_set(row.batch_row.gtids) == end.executed


@pytest.mark.parametrize(("had", "until"), [(0, 3), (2, 3), (2, 7), (3, 3), (5, 2)])
async def test_a_dump_stops_at_the_replicas_until_position(had: int, until: int) -> None:
    """The last it is sent is a GTID_LIST that says so, and then the dump ends."""
    file = some_of_everything()
    wanted = MariadbGtidPosition.parse(f"0-1-{until}")
    request = at(f"0-1-{had}" if had else "", until=wanted, non_blocking=False)
    replica = await holding(file).dump(request)
    assert replica.finished
    sent = [e for e in replica.stored if e[4] == EventType.GTID_MARIADB]
    numbers = range(had + 1, until + 1)
    assert [int.from_bytes(e[19:27], "little") for e in sent] == list(numbers)
    last = replica.stored[-1]
    assert last[4] == EventType.GTID_LIST
    assert int.from_bytes(last[19:23], "little") == 1 << 28 | 1


@pytest.mark.parametrize("more", [0, 1])
async def test_dump_with_an_until_position_sends_the_last_transaction_completely(more: int) -> None:
    """Over however many entries the last transaction goes, and whether anything follows it."""
    file = MariaDBFile().begin().insert(1)
    file.group(0, 1, 2, [(TABLE_MAP[0], b"t" * 30), *[(ROWS[0], b"r" * 400)] * 5, XID])
    wanted = [event.event for event in file.events[1:]]
    for number in range(3, 3 + more):
        file.insert(number)
    request = at("", until=MariadbGtidPosition.parse("0-1-2"), non_blocking=False)
    replica = await holding(file).dump(request)
    assert replica.finished
    assert replica.stored[1:-1] == wanted
    assert replica.stored[-1][4] == EventType.GTID_LIST


async def test_gtid_absent_from_the_binlog_is_accepted_unless_gtid_strict_mode_is_on() -> None:
    """Numbers before and behind it are there."""
    file = MariaDBFile().begin().insert(1).insert(5).insert(6)
    node = holding(file)
    replica = await node.dump(at("0-1-3"))
    sent = [e for e in replica.stored if e[4] == EventType.GTID_MARIADB]
    assert [int.from_bytes(e[19:27], "little") for e in sent] == [5, 6]
    refusal = (await node.dump(at("0-1-3", strict=True))).refusal
    assert refusal is not None and "missing the GTID 0-1-3 requested" in refusal.message


async def test_invalid_positions_are_refused_with_mariadbs_error_messages() -> None:
    """Purged, ahead, diverged; a domain that the log does not know is another source's."""
    first = some_of_everything().rotate("mdb-bin.000002")
    second = some_of_everything("mdb-bin.000002", first=8, gtids=GtidSet.parse("0-1-7"))
    node = holding(first, second)
    assert (await node.dump(at("0-1-14,9-9-9"))).refusal is None
    ahead = (await node.dump(at("0-1-15"))).refusal
    assert ahead is not None and ahead.code == 1236
    assert ahead.message == (
        "Error: connecting slave requested to start from GTID 0-1-15, which is not in the master's binlog"
    )
    diverged = (await node.dump(at("0-5-9"))).refusal
    assert diverged is not None and "diverged due to executing extra" in diverged.message
    assert (await node.dump(at("0-1-3"))).refusal is None
    node.command(Command(purge=Purge(first_index=node.relay.state.files[1].first_index)))
    purged = (await node.dump(at("0-1-3"))).refusal
    assert purged is not None and "Could not find GTID state requested" in purged.message
    assert (await node.dump(at("0-1-7"))).refusal is None


async def sent_numbers(node: RelayNode, request: DumpRequest) -> tuple[list[int], str]:
    """The sequence numbers that a replica gets, and what it is refused with."""
    replica = await node.dump(request)
    gtids = [event for event in replica.stored if event[4] == EventType.GTID_MARIADB]
    numbers = [int.from_bytes(event[19:27], "little") for event in gtids]
    return numbers, replica.refusal.message if replica.refusal else ""


def two_domains(*, server: int = 1, first: int = 1) -> tuple[MariaDBFile, int]:
    """Domain 0, and 5, of which nothing is in the first events, whose count is the second."""
    file = MariaDBFile().begin().insert(1).insert(2)
    count = len(file.events)
    file.insert(3)
    for number in range(first, first + 3):
        file.insert(number, domain=5, server=server)
    return file, count


@pytest.mark.parametrize("batch_bytes", [300, 16 << 20])
async def test_binlog_gtid_pos_is_computed_for_every_binlog_position(
    batch_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As a source knows them, for a replica by position that is switched to GTIDs later."""
    monkeypatch.setattr(gtid_position, "ENTRIES", 2)
    first, _ = two_domains()
    second = MariaDBFile("mdb-bin.000002").begin(GtidSet.parse("0-1-3,5-1-3")).insert(4).insert(5)
    node = holding(first, second, batch_bytes=batch_bytes)
    had: dict[int, tuple[int, int]] = {}
    for row, file in zip(node.relay.state.files, (first, second), strict=True):
        for event in file.events:
            assert await gtid_position.find_gtid_position_before(node.relay, row, event.start) == MariadbGtidPosition(
                had
            )
            if event.gtid is not None:
                domain, server = split_domain_server_key(event.gtid[0])
                had[domain] = server, event.gtid[2]
        at_end = await gtid_position.find_gtid_position_before(node.relay, row, file.position)
        assert at_end == MariadbGtidPosition(had)
        assert await gtid_position.find_gtid_position_before(node.relay, row, file.position - 1) is None


@pytest.mark.parametrize(
    ("had", "server", "first", "text"),
    [
        ("5-9-1000", 1, 1, "GTID 5-9-1000, which is not in the master's binlog"),
        ("5-9-2", 1, 1, "diverged"),
        ("5-9-2", 1, 7, "diverged"),
        ("5-1-2", 1, 1, ""),
        ("5-1-3,8-8-8", 1, 1, ""),
    ],
)
@pytest.mark.parametrize("batch_bytes", [300, 16 << 20])
async def test_replica_gtid_position_is_validated_when_its_domain_first_appears(
    had: str, server: int, first: int, text: str, batch_bytes: int
) -> None:
    """An earlier master's position in it must not leave out this one's transactions."""
    file, count = two_domains(server=server, first=first)
    feed = Feeding(file, count, batch_bytes=batch_bytes)
    request = at(f"0-1-1,{had}", non_blocking=False)
    sender, replica = CaughtUpReplicaSender(feed.node.relay), Together(request)
    async with trio.open_nursery() as nursery:
        await nursery.start(sender.run)
        nursery.start_soon(partial(replica.attach, feed.node, sender=sender))
        await trio.testing.wait_all_tasks_blocked()
        feed.go_on()
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    replica.check()
    refusal = replica.refusal.message if replica.refusal else ""
    assert text in refusal and bool(text) == bool(refusal)
    gtids = [event for event in replica.stored if event[4] == EventType.GTID_MARIADB]
    domains = [int.from_bytes(event[27:31], "little") for event in gtids]
    had_of_it = MariadbGtidPosition.parse(had).last[5][1]
    assert domains == [0, 0] + [5] * (3 - had_of_it) if not text else set(domains) == {0}
    again = (await feed.node.dump(request)).refusal if text else None
    assert bool(again) == bool(text)


async def test_a_replica_waits_for_a_domain_that_only_the_source_has(autojump_clock: object) -> None:
    """Served at once, it would be refused at that domain's first transaction."""
    file, count = two_domains(server=1, first=1)
    feed = Feeding(file, count)

    async def ask() -> SourceStateReport:
        return SourceStateReport(gtids_still_to_receive=GtidSet.parse("5-1-3"))

    reports = SourceReportCache(ask)
    options = {"catch_up": Cluster(feed.node), "reports": reports}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reports.run)
        async with feed.node.dumping(at("0-1-1,5-1-2", non_blocking=False), **options) as replica:
            await trio.sleep(60)
            assert not replica.raw
            feed.go_on()
            await trio.sleep(1)
        nursery.cancel_scope.cancel()
    gtids = [event for event in replica.stored if event[4] == EventType.GTID_MARIADB]
    assert [int.from_bytes(event[27:31], "little") for event in gtids] == [0, 0, 5]


async def test_gtid_ignore_duplicates_allows_a_replica_to_be_ahead_of_the_relay() -> None:
    """It got there by another way; it gets what follows, once that is here."""
    file = MariaDBFile().begin()
    for number in range(1, 4):
        file.insert(number)
    count = len(file.events)
    for number in range(4, 8):
        file.insert(number)
    feed = Feeding(file, count)
    refused = (await feed.node.dump(at("0-1-5"))).refusal
    assert refused is not None and "not in the master's binlog" in refused.message
    request = at("0-1-5", ignores_duplicates=True, non_blocking=False)
    async with feed.node.dumping(request) as replica:
        assert replica.refusal is None
        feed.go_on()
        await trio.testing.wait_all_tasks_blocked()
        gtids = [event for event in replica.stored if event[4] == EventType.GTID_MARIADB]
    assert [int.from_bytes(event[19:27], "little") for event in gtids] == [6, 7]
    # Where the log is further, a number that it does not have is another history.
    _, text = await sent_numbers(feed.node, at("0-5-6", ignores_duplicates=True))
    assert "diverged" in text


@pytest.mark.parametrize("until", ["0-1-2", "3-1-1"])
async def test_an_until_position_before_the_start_position_ends_the_dump_at_once(until: str) -> None:
    """However far the replica is in that domain."""
    file = MariaDBFile().begin().insert(1).insert(2).insert(1, domain=3)
    request = at("0-1-9,3-1-1", until=MariadbGtidPosition.parse(until), non_blocking=False)
    assert await sent_numbers(holding(file), request) == ([], "")


@pytest.mark.parametrize("listed", ["0-1-7", "0-1-7,7-1-3"])
async def test_replicas_need_no_position_in_a_domain_that_the_source_deleted(listed: str) -> None:
    """Its GTID_LIST does not have it any more; until then a replica without it is too old."""
    first = some_of_everything()
    for number in range(1, 4):
        first.insert(number, domain=7)
    first.rotate("mdb-bin.000002")
    gtids = GtidSet()
    for domain, (server, last) in MariadbGtidPosition.parse(listed).last.items():
        gtids.add(make_domain_server_key(domain, server), "", 1, last)
    second = some_of_everything("mdb-bin.000002", first=8, gtids=gtids)
    node = holding(first, second)
    assert len((await sent_numbers(node, at("0-1-7")))[0]) == 3 + 7, "while it is held"
    node.command(Command(purge=Purge(first_index=node.relay.state.files[1].first_index)))
    numbers, text = await sent_numbers(node, at("0-1-7"))
    if "7-1-3" in listed:
        assert "Could not find GTID state requested" in text
    else:
        assert (numbers, text) == (list(range(8, 15)), "")
    assert (await sent_numbers(node, at("0-1-7,7-1-3")))[0] == list(range(8, 15))


async def test_mariadb_gtid_dump_starts_in_the_newest_binlog_containing_the_position() -> None:
    """As for MySQL's replicas; file and position of a replica that comes back do not count."""
    first = some_of_everything().rotate("mdb-bin.000002")
    second = some_of_everything("mdb-bin.000002", first=8, gtids=GtidSet.parse("0-1-7"))
    node = holding(first, second)
    assert (await node.dump(at("0-1-8"))).kinds[0] == "rotate* mdb-bin.000002:4"
    assert (await node.dump(at("0-1-6"))).kinds[0] == "rotate* mdb-bin.000001:4"


@pytest.mark.parametrize("capability", range(5))
@pytest.mark.parametrize("annotate", [True, False])
async def test_older_replicas_get_only_event_types_they_support(capability: int, annotate: bool) -> None:
    """Nothing of MariaDB's own that they do not know; positions go on without a hole that they could not stand, and
    every other event is untouched.
    """
    file = some_of_everything()
    known = {"mariadb_capability": capability, "wants_annotations": annotate}
    for request in (by_position(FILE, **known), at("0-1-2", **known)):
        replica = await holding(file).dump(request)
        types = {event[4] for event in replica.stored}
        if capability < 4:
            assert EventType.GTID_MARIADB not in types
        if capability < 3:
            assert EventType.BINLOG_CHECKPOINT not in types
        if not annotate and capability != 1:
            assert EventType.ANNOTATE_ROWS not in types
        own = range(160, 164)
        untouched = [event for event in replica.stored if event[4] not in own]
        stored = [event.event for event in file.events if event.event[4] not in own]
        if request.kind == "position":
            assert [event for event in untouched if event in stored] == stored
            if capability < 2:
                assert len(replica.stored) == len(file.events)


@pytest.mark.parametrize("step", [1, 1000])
async def test_replicas_of_all_versions_are_served_together(step: int) -> None:
    """Each gets what it would get alone, also one that has a domain of its own."""
    file = some_of_everything()
    feed = Feeding(file, 3)
    sender = CaughtUpReplicaSender(feed.node.relay)
    replicas = [
        Together(replace(start, mariadb_capability=level, wants_annotations=annotate))
        for start in (by_position(FILE, non_blocking=False), at("9-9-9", non_blocking=False))
        for level in range(5)
        for annotate in (False, True)
    ]
    async with trio.open_nursery() as nursery:
        await nursery.start(sender.run)
        for replica in replicas:
            nursery.start_soon(partial(replica.attach, feed.node, sender=sender))
        await trio.testing.wait_all_tasks_blocked()
        for _ in range(0, len(file.events), step):
            feed.take(step)
            await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    for replica in replicas:
        assert replica.at_once
        alone = await feed.node.dump(replace(replica.request, non_blocking=True))
        assert replica.raw == alone.raw


@pytest.mark.parametrize("size", [0xFFFFFF - 1, 0xFFFFFF + 9, 2 * 0xFFFFFF - 1])
@pytest.mark.parametrize("batch_bytes", [300, 16 << 20])
@pytest.mark.parametrize("capability", [0, 4])
async def test_multi_packet_annotate_rows_event_is_omitted_entirely(
    size: int, batch_bytes: int, capability: int
) -> None:
    """A statement of 16 MiB has an event as large, which lies in several entries."""
    file = MariaDBFile().begin().insert(1)
    large = (EventType.ANNOTATE_ROWS, b"a" * (size - 19 - 4))
    file.group(0, 1, 2, [large, TABLE_MAP, ROWS, XID]).insert(3)
    node = holding(file, batch_bytes=batch_bytes)
    rows = [e.event for e in file.events if 19 <= e.event[4] < 160]
    for request, expected in (
        (by_position(FILE, mariadb_capability=capability), rows),
        (at("0-1-1", mariadb_capability=capability, wants_annotations=False), rows[2:]),
        (at("0-1-2", mariadb_capability=capability, wants_annotations=False), rows[4:]),
    ):
        replica = await node.dump(request)
        assert replica.refusal is None and replica.finished
        assert [event for event in replica.events if event in rows] == expected
        assert max(map(len, replica.events)) < 1000


async def test_mariadb_gtid_events_are_replaced_with_begin_for_mysql_clients() -> None:
    """So that it finds transactions where it knows them; a heartbeat is of the first form."""
    file = some_of_everything()
    request = by_position(FILE, heartbeat_v2_accepted=True)
    replica = await holding(file).dump(request)
    assert not {event[4] for event in replica.stored} & set(range(160, 164))
    assert len(replica.stored) == len(file.events)


def test_sendfile_is_used_only_if_the_replica_supports_every_event_type_in_the_batch() -> None:
    """Else it is looked at, whatever its size."""
    file = MariaDBFile().begin()
    for number in range(1, 1500):
        file.insert(number)
    node = holding(file, batch_bytes=100 << 10)
    state = node.relay.state
    (index, row), *_ = [(index, row) for index, row in node.database.rows.items() if row.HasField("first_sequence")]
    for request, is_whole in ((by_position(FILE, **KNOWS_ALL), True), (by_position(FILE), False)):
        session = DumpSession(request, server_id=1)
        begin = session.start(state)
        assert isinstance(begin, DumpStartPosition)
        session.open_stream_at_position(begin, file.events[0].event)
        session.position = row.start_position
        assert session.can_send_row_unchanged(IndexedBatchMetadata(index, row), 0, state.files[0]) is is_whole
