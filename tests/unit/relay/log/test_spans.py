"""Readers get the same from small entries with and without notes, and read less with them."""

from dataclasses import replace
from pathlib import Path

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.base import metrics
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.pb.command_pb2 import Command, Purge, ReceiverSession
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.cluster.storage.at_rest import LogEncodingSettings, LogEncryptionKey, LogEncryptionKeyring
from kingbus.cluster.storage.errors import CorruptRecordError
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.state_store import StateStore
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.ingest import BinlogStreamParser
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.plan.dependents import find_dependent_transactions
from kingbus.recover.search.stop_position import find_recovery_stop_position
from kingbus.relay.log import noting
from kingbus.relay.log.gtid_position import find_gtid_position_before
from kingbus.relay.log.served_rows import PurgedWhileReadingError
from kingbus.relay.log.spans import runs
from kingbus.relay.log.walk import FilteredBinlogScanner
from kingbus.relay.state.command import encode_command
from tests.support import changes, events
from tests.support.channel_node import add_channel, cut, remove_channel
from tests.support.disk_node import DiskNode, here
from tests.support.mariadb_events import MariaDBFile
from tests.support.recovery.searches import found, new_file, numbers
from tests.support.relay.spans import (
    ORDERS,
    assert_all_ways_agree,
    dumped,
    forget_batches,
    hold_as_committed,
    note_all,
    noter_of,
    one,
    what_is_read,
)
from tests.support.relay_feed import Feed, perform
from tests.support.relay_logs import UUID_A, gtids
from tests.support.relay_node import RelayNode, by_gtid, by_position
from tests.support.replicas.mariadb_dumps import KNOWS_ALL, at


@pytest.fixture(autouse=True, scope="module")
def short_spans():
    """A span of about ten transactions, noted in steps of four."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(runs, "SPAN_BYTES", 2500)
        patch.setattr(noting, "STEP_ROWS", 4)
        yield


# -- the same answers -----------------------------------------------------------------------------

change = st.tuples(
    st.sampled_from(["insert", "update", "delete"]),
    st.sampled_from(["shop.orders", "shop.orders", "shop.users", "other.logs"]),
    st.integers(1, 3),
)
transaction = st.one_of(
    *[st.lists(change, min_size=1, max_size=2)] * 4,
    st.sampled_from(["DROP TABLE users", "TRUNCATE orders", "XA", "XA COMMIT X'31',X'',1"]),
)
action = st.one_of(
    *[st.tuples(st.just("committed"), st.lists(transaction, min_size=1, max_size=12))] * 3,
    st.tuples(st.just("pending"), st.tuples(transaction, st.integers(1, 4))),
    st.tuples(st.just("session"), st.none()),
    st.tuples(st.just("next_file"), st.booleans()),
    st.tuples(st.just("failover"), st.integers(0, 3)),
    st.tuples(st.sampled_from(["note", "note", "other", "purge", "mark", "cut"]), st.none()),
)


class Committing(Feed):
    """Transactions that change rows, each in an entry with its own time of receipt."""

    def write(self, what) -> None:
        self._numbers[self.uuid] += 1
        file, number = self._source[-1], self._numbers[self.uuid]
        if what == "XA":
            changes.prepare(file, number, "31")
        elif isinstance(what, str):
            changes.run(file, number, what)
        else:
            changes.change(file, number, what)
        self._refill()
        # Now and then the clocks differ so much that the time of receipt counts.
        self.node.received_time = changes.START + number + (0, 0, 9, -9)[number % 4]
        self.node.caught_up_time = self.node.received_time * 1000 * (number % 3 > 0)

    def send_each(self) -> None:
        while self._queue:
            ends = [at for at, (_, packet, _) in enumerate(self._queue, 1) if packet.event.ends]
            self.send(min(ends, default=100))


async def lived_through(actions) -> tuple[RelayNode, Committing]:
    node = RelayNode()
    other, feed, noter = Feed(add_channel(node, "other")), Committing(node), noter_of(node)
    feed.session()
    feed.send_each()
    for kind, argument in actions:
        files = node.relay.state.files
        match kind:
            case "committed":
                for each in argument:
                    feed.write(each)
                    feed.send_each()
            case "pending":
                feed.write(argument[0])
                feed.send(argument[1])
            case "note":
                await note_all(noter)
            case "other":
                other.commit(5)
                other.send_all()
            case "purge" if len(files) > 1:
                node.command(Command(purge=Purge(first_index=files[1].first_index)))
            case "mark" | "cut":
                mark = node.relay.state.mark
                description = feed.files[files[-1].epoch, files[-1].name].events[0].data
                index = mark.index + 1 if mark is not None and kind == "cut" else 0
                cut(node, first_index=index, description=description, mark=kind == "mark")
            case _:
                perform(feed, (kind, argument))
    return node, feed


@settings(max_examples=30)
@given(actions=st.lists(action, min_size=3, max_size=14), pick=st.integers(0, 99), notes=st.booleans())
def test_log_index_does_not_change_what_mysql_binlog_readers_receive(actions, pick: int, notes: bool) -> None:
    """Across gaps, abandoned transactions, purges, cuts and another channel."""

    async def check() -> None:
        node, _ = await lived_through(actions)
        if notes:
            await note_all(noter_of(node))  # as after a restart
        state = node.relay.state

        async def read():
            answers = await what_is_read(node, pick)
            requests = {"first": by_position(), "purged": by_gtid_set(state.purged)}
            if not isinstance(end := answers.get("after", ""), str):
                requests["gtid"] = by_gtid_set(end.executed)
                requests["position"] = by_position(end.file, end.position)
                requests["recovery"] = by_gtid_set(state.purged, end=end)
            for name, request in requests.items():
                answers[f"dump {name}"] = await dumped(node, request)
                tables = TablePatterns.parse("shop.orders")
                answers[f"filtered {name}"] = await dumped(node, request, tables=tables)
            return answers

        await assert_all_ways_agree(node, read)

    trio.run(check)


def by_gtid_set(had: GtidSet, **more):
    return replace(by_gtid(**more), gtid_set=had)


@settings(max_examples=15)
@given(
    groups=st.lists(
        st.tuples(st.sampled_from([0, 0, 5]), st.integers(1, 2), st.integers(0, 9)), min_size=8, max_size=40
    ),
    pick=st.integers(0, 99),
)
def test_log_index_does_not_change_what_mariadb_binlog_readers_receive(groups, pick: int) -> None:
    """With two domains and two servers; a dump may end at a position too."""
    file, last, positions = MariaDBFile().begin(), {}, []
    for domain, server, form in groups:
        number = last.get(domain, (0, 0))[1] + 1
        (file.insert if form else file.ddl)(number, domain=domain, server=server)
        if form == 1:
            file.checkpoint()
        last[domain] = server, number
        positions.append((MariadbGtidPosition(dict(last)), file.position))
    had, position = positions[pick % len(positions) // 2]
    until = positions[pick % len(positions)][0]
    node = RelayNode()
    wanted = ReceiverSession(epoch=1, source_uuid="mariadb-server-1", flavor="mariadb")
    node.command(Command(receiver_session=wanted))
    stream = BinlogStreamParser(node.relay.state.get_replication_resume_position())
    for packet in events.packets_of(list(file.sent_from(4))):
        stream.receive(packet)
        for batch in stream.take(idle=True):
            node.commit(encode_command(Command(event_batch=batch.meta), batch.packets))

    async def read():
        answers = await what_is_read(node, pick)
        answers["all"] = await dumped(node, at(""))
        answers["gtid"] = await dumped(node, at(str(had)))
        answers["until"] = await dumped(node, at(str(had), until=until))
        answers["old client"] = await dumped(node, by_position(file.name, position))
        answers["position"] = await dumped(node, by_position(file.name, position, **KNOWS_ALL))
        assert await find_gtid_position_before(node.relay, node.relay.state.files[0], position) == had
        return answers

    async def check() -> None:
        await note_all(noter_of(node))
        assert node.database.layouts or len(node.database.rows) < 30
        await assert_all_ways_agree(node, read)

    trio.run(check)


@pytest.mark.parametrize("is_abandoned", [False, True])
async def test_log_index_keeps_a_transaction_whole_when_it_starts_inside_a_small_raft_entry(is_abandoned: bool) -> None:
    """The entry has a whole transaction before it, and follows others that can be joined."""
    node = RelayNode()
    feed = Committing(node)
    feed.session()
    feed.send_each()
    for number in range(1, 21):
        feed.write([("delete", "shop.users", 1) if number == 11 else ("insert", "shop.orders", 1)])
        if number == 11:
            feed.send(7)
            if is_abandoned:
                feed.session()
        if number != 10:
            feed.send_each()
    await note_all(noter_of(node))
    await assert_all_ways_agree(node, lambda: what_is_read(node, 10))
    assert numbers(await found(node.relay, kind="delete")) == [11]


# -- what notes save ------------------------------------------------------------------------------


def shop(count: int = 100):
    """Inserts into shop.orders; transaction 50 deletes from shop.users."""
    file = new_file(1, 0)
    for number in range(1, count + 1):
        what = ("delete", "shop.users", 2) if number == 50 else ("insert", "shop.orders", 1)
        changes.change(file, number, [what])
    return file


async def noted(node: RelayNode) -> RelayNode:
    hold_as_committed(node, shop())
    await note_all(noter_of(node))
    forget_batches(node)
    return node


async def test_dump_reads_each_indexed_range_of_log_entries_with_a_single_read() -> None:
    node = await noted(RelayNode())
    node.log.reads = 0
    replica = await node.dump(by_gtid())
    assert b"".join(replica.stored) == shop().bytes()
    assert node.log.reads <= len(node.database.notes) + 2 < 15


async def test_gtid_dump_does_not_read_log_ranges_that_the_replica_already_has() -> None:
    node = await noted(RelayNode())
    node.log.reads = 0
    await node.dump(by_gtid("a:1-99"))
    assert node.log.reads == 3  # the file's start, its first transaction, and its last


@pytest.mark.parametrize(
    ("criteria", "expected"),
    [
        ({"tables": (ORDERS,), "kind": "delete"}, []),
        ({"kind": "delete"}, [50]),
        ({"text": "drop table"}, []),
        ({"gtids": gtids("a:50")}, [50]),
    ],
)
async def test_binlog_search_reads_only_log_ranges_whose_index_can_match(criteria, expected) -> None:
    node = await noted(RelayNode())
    node.log.reads = 0
    assert numbers(await found(node.relay, **criteria)) == expected
    assert node.log.reads <= len(expected) + 2  # the newest entries have no note


async def test_log_index_matches_non_ascii_table_names_case_insensitively() -> None:
    """With `lower_case_table_names`, statements have a name as typed, and rows in lower case."""
    node, file = RelayNode(), shop(30)
    changes.run(file, 31, "ALTER TABLE Заказы DROP COLUMN a")
    for number in range(32, 60):
        changes.change(file, number, [("insert", "shop.заказы" if number == 50 else "shop.t", 1)])
    hold_as_committed(node, file)
    await note_all(noter_of(node))
    forget_batches(node)
    assert numbers(await found(node.relay, tables=(QualifiedTableName("shop", "ЗАКАЗЫ"),))) == [31, 50]
    assert numbers(await found(node.relay, tables=(QualifiedTableName("shop", "Заказы"),), kind="insert")) == [50]
    end = await find_recovery_stop_position(node.relay, after=gtids("a:59"))
    later = await find_dependent_transactions(node.relay, gtids("a:31"), end, listed_max=9)
    assert later.dependent == gtids("a:50")


# -- notes are derived data -----------------------------------------------------------------------


@pytest.fixture
def disk(tmp_path: Path):
    node = DiskNode(tmp_path)
    yield node
    node.close()


async def test_dump_output_is_correct_when_log_index_records_are_lost_or_corrupt() -> None:
    """Layouts that are lost, damaged, or of another place."""
    node = await noted(RelayNode())
    layouts = node.database.layouts
    lost, damaged, swapped, other, *_ = sorted(layouts)
    del layouts[lost]
    layouts[damaged] = layouts[damaged][:-9] + bytes(9)
    layouts[swapped] = layouts[other]
    assert b"".join((await node.dump(by_gtid())).stored) == shop().bytes()


async def test_corrupt_raft_entry_in_an_indexed_range_raises_and_is_not_sent_to_replicas(disk: DiskNode) -> None:
    await noted(disk)
    event = next(each for each in shop().events if each.gtid == (UUID_A, "", 50))
    for path in disk.directory.glob("0*.segment"):
        data = path.read_bytes()
        if (place := data.find(event.data)) >= 0:
            with path.open("r+b") as file:
                file.seek(place + 30)
                file.write(b"?")
    with pytest.raises(CorruptRecordError, match="does not verify"):
        await here(disk, by_gtid())
    assert (await here(disk, by_gtid("a:1-70"))).finished


async def test_log_indexing_continues_past_a_corrupt_entry() -> None:
    node = RelayNode()
    hold_as_committed(node, shop())
    read = node.log.read

    def damaged(lo: int, hi: int, max_bytes: int):
        if lo <= 30 < hi:
            raise CorruptRecordError(Path("segment"), 0, "the body of entry 30 does not verify")
        return read(lo, hi, max_bytes)

    node.log.read = damaged
    await note_all(noter_of(node))
    assert node.database.find_last_entry_group_summary(0).last_index == len(node.log.entries) - 1
    forget_batches(node)
    with pytest.raises(CorruptRecordError):
        await found(node.relay, kind="delete")


@pytest.mark.parametrize("level", [0, 1])
async def test_index_of_an_encrypted_log_does_not_expose_table_names(tmp_path: Path, level: int) -> None:
    key = LogEncryptionKey.of(ClusterKeyring.from_key_bytes(bytes(32)))
    node = DiskNode(tmp_path, at_rest=LogEncodingSettings(level=level, key=key))
    try:
        await noted(node)
        node.reopen()
        assert b"".join((await here(node, by_gtid())).stored) == shop().bytes()
        rows = await node.relay.read_rows(0, 100, join_after=0)
        assert sum((b"shop", b"users", 32) in it.contents().tables for it in rows[:-1]) == 1
    finally:
        node.close()
    stored = await trio.to_thread.run_sync(all_bytes, tmp_path)
    assert b"orders" not in stored


def all_bytes(directory: Path) -> bytes:
    return b"".join(each.read_bytes() for each in directory.rglob("*") if each.is_file())


async def test_log_index_stays_encrypted_while_the_log_has_encrypted_entries(tmp_path: Path) -> None:
    key = LogEncryptionKey.of(ClusterKeyring.from_key_bytes(bytes(32)))
    node = DiskNode(tmp_path, at_rest=LogEncodingSettings(key=key))
    hold_as_committed(node, shop())
    node.close()
    store = RaftLogStore.open(
        node.directory, segment_bytes=1 << 20, reserve_bytes=1 << 30, keys=LogEncryptionKeyring([key])
    )
    try:
        assert b"orders" not in store.encrypt_span_summary(b"orders")
    finally:
        store.abandon()


async def test_log_index_stores_no_statement_text() -> None:
    node, file = RelayNode(), shop(20)
    changes.run(file, 21, "CREATE USER app IDENTIFIED BY 's3cret'")
    changes.run(file, 22, "DROP TABLE t")
    hold_as_committed(node, file)
    await note_all(noter_of(node))
    assert not any(b"s3cret" in note.contents for note in node.database.notes.values())
    forget_batches(node)
    assert numbers(await found(node.relay, text="BY 'S3CRET'")) == [21]


async def test_filtered_log_scan_raises_if_its_next_binlog_file_was_purged() -> None:
    node, second = RelayNode(), new_file(2, 100)
    changes.change(second, 101, [("delete", "shop.users", 1)])
    hold_as_committed(node, shop(), second)
    steps = FilteredBinlogScanner(node.relay, node.relay.state.files, lambda *_: True)
    while (await steps.next()).rows_and_batches:
        pass
    cut(node)
    with pytest.raises(PurgedWhileReadingError):
        await steps.next()


async def test_each_log_index_record_covers_a_limited_number_of_raft_entries(monkeypatch) -> None:
    monkeypatch.setattr(runs, "SPAN_ENTRIES", 5)
    node = await noted(RelayNode())
    assert max(it.last_index - it.first_index for it in node.database.notes.values()) < 5


async def test_log_index_is_not_written_on_a_full_disk() -> None:
    node = RelayNode()
    hold_as_committed(node, shop())
    await note_all(noter_of(node, may_write=lambda: False))
    assert not node.database.notes


async def test_log_index_records_are_deleted_on_purge_and_channel_removal(tmp_path: Path) -> None:
    """In a purge, and with a removed channel."""
    database = StateStore.open(tmp_path)
    try:
        node = RelayNode(database=database)
        first, second = shop(), new_file(2, 100)
        for number in range(101, 120):
            changes.run(second, number, "DROP TABLE t")
        for each in (node, add_channel(node, "other")):
            hold_as_committed(each, first, second)
        await note_all(noter_of(node))
        gone = database.spans(0, 0, 3)[-1]
        assert database.read_entry_group_layout(0, gone.last_index) and database.find_last_entry_group_summary(1)
        start = node.relay.state.files[1].first_index
        node.command(Command(purge=Purge(first_index=start)))
        remove_channel(node, "other")
        assert database.spans(0, 0, 1)[0].first_index == start
        assert (
            database.read_entry_group_layout(0, gone.last_index) is None
            and database.find_last_entry_group_summary(1) is None
        )
    finally:
        database.close()


async def test_background_task_builds_the_index_for_an_existing_log(autojump_clock) -> None:
    node, file = RelayNode(), shop(600)
    hold_as_committed(node, file)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(noter_of(node).run)
        await trio.sleep(3 * noting.SUMMARY_POLL_SECONDS)
        nursery.cancel_scope.cancel()
    assert 0 < metrics.value("kingbus_unnoted_bytes") < file.end // 2
    assert len(node.database.layouts) <= len(node.database.notes) < 70
    end = await find_recovery_stop_position(node.relay, after=one(UUID_A, "", 300))
    assert end.executed == gtids("a:1-300")


async def test_small_steps_store_a_growing_group_once_they_have_caught_up(monkeypatch) -> None:
    monkeypatch.setattr(runs, "SPAN_BYTES", 1 << 20)
    monkeypatch.setattr(runs, "SMALL_BYTES", 256 << 10)
    monkeypatch.setattr(noting, "STEP_ROWS", 256)
    node = RelayNode()
    hold_as_committed(node, shop(300))
    noter, stored = noter_of(node), []
    while await noter.step(parts=noting.BUSY_STEP_SIZE_DIVISOR):
        stored.append(len(node.database.layouts))
    assert stored == [0, 0, 0, 1]
