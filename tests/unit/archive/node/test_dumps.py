"""What only the archive has is served as if the log still held it."""

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.archive.errors import ArchiveStorageError
from kingbus.archive.files import archived_file, file_upload
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.log import served_rows
from kingbus.relay.log.log_end import BinlogStopPosition
from kingbus.relay.replicas.dump import dump
from kingbus.relay.replicas.dump.request import DumpRequest
from tests.support.archive.files import archived, files_of
from tests.support.archived_node import ArchivedNode, small_chunks
from tests.support.relay_feed import Feed, history, step
from tests.support.relay_logs import PACKET_MAX, UUID_A, BinlogFile
from tests.support.relay_node import RelayNode, Replica, by_gtid, by_position


async def both(node: ArchivedNode, request: DumpRequest, purged: int) -> tuple[Replica, Replica]:
    """A dump while everything is held, and the same after it was archived and purged."""
    before = await node.node.dump(request)
    await node.archive_all()
    node.purge(purged)
    return before, await node.dump(request)


busy = st.lists(
    st.one_of(
        step,
        st.tuples(st.just("commit"), st.lists(st.integers(0, 400), max_size=3)),
        st.tuples(st.just("send"), st.just(200)),
        st.tuples(st.just("next_file"), st.booleans()),
        st.tuples(st.just("send"), st.just(200)),
    ),
    min_size=15,
    max_size=60,
)
"""What happens, with more files than elsewhere, and more of them whole."""


@given(actions=busy, data=st.data(), size=st.sampled_from([200, 1000, 1 << 22]))
@settings(max_examples=150, deadline=None)
def test_dump_from_the_archive_equals_the_dump_before_the_purge(
    actions: list[tuple[str, object]], data: st.DataObject, size: int
) -> None:
    """For any log, however much of it is purged, and any place to begin: the same events, the made-up ones included,
    with the same sequence numbers. Some see the log as it was.
    """
    feed = history(actions)
    state = feed.node.relay.state
    if len(state.files) < 2:
        return
    count = data.draw(st.integers(0, len(feed.visible_transactions())))
    request = some_request(feed, data, feed.end_after(count) if count else None)
    purged = data.draw(st.integers(1, len(state.files) - 1))
    with pytest.MonkeyPatch.context() as patch:
        small_chunks(patch, size)
        node = ArchivedNode(feed.node, compression=data.draw(st.sampled_from(["none", "zstd"])))
        before, after = trio.run(both, node, request, purged)
    assert before.finished, before.refusal
    assert after.finished, after.refusal
    assert after.events == before.events
    assert after.kinds == before.kinds


def some_request(feed: Feed, data: st.DataObject, end: BinlogStopPosition | None) -> DumpRequest:
    """By a set, or by a file and a place in it where an event begins; nothing after the end."""
    if data.draw(st.booleans()):
        known = GtidSet()
        for transaction in feed.visible_transactions():
            gtid = transaction[0].gtid
            assert gtid is not None
            if data.draw(st.booleans()):
                known.add(*gtid, gtid[2])
        if end is not None:
            known = known.intersect(end.executed)
        return DumpRequest(kind="gtid", gtid_set=known, non_blocking=True, checksum="CRC32", end=end)
    shown = feed.visible()[: end.ordinal if end is not None else None]
    at = data.draw(st.integers(0, len(shown) - 1))
    name, events = shown[at]
    ends = [event.start for event in events] + [feed.node.relay.state.files[at].end_position]
    if end is not None and name == end.file:
        ends = [position for position in ends if position <= end.position]
    # A source's own name for the file may mean another server's too.
    row = feed.node.relay.state.files[at]
    name = f"e{row.epoch}-{name}" if name == row.name else name
    return by_position(name, data.draw(st.sampled_from(ends)), end=end)


async def test_dump_of_binlogs_still_in_the_raft_log_does_not_contact_the_archive() -> None:
    """The store is not asked; from an archived file on the dump is not the log's."""
    node, _ = archived(count=4)
    await node.archive_all()
    node.purge(2)
    node.store.calls_left = 0
    assert (await node.dump(by_position("binlog.000003"))).finished
    assert (await node.dump(by_gtid("a:1-10"))).finished
    assert node.dumps_of_log == 2
    node.store.calls_left = 1 << 30
    assert (await node.dump(by_position("binlog.000002"))).finished
    assert (await node.dump(by_gtid("a:1-9"))).finished
    assert node.dumps_of_log == 2


async def test_dump_from_the_oldest_available_file_is_served_from_the_archive() -> None:
    """For who asks for none by name, and in what replicas are told is there."""
    node, files = archived(count=4)
    await node.archive_all()
    node.purge(2)
    replica = await node.dump(by_position())
    assert replica.kinds[0] == "rotate* binlog.000001:4"
    assert len(replica.stored) == sum(len(file.events) for file in files)
    assert [file.row.served_name for file in node.dumper.state.contiguous_archived_files()] == [
        "binlog.000001",
        "binlog.000002",
    ]
    assert not node.dumper.state.purged


async def test_follower_serves_dumps_from_files_that_the_leader_archived() -> None:
    """It reads the catalogue when a dump asks for what it does not hold."""
    node, _ = archived(count=4)
    await node.archive_all()
    node.purge(2)
    follower = ArchivedNode(node.node, store=node.store)
    follower.leads = False
    assert (await follower.dump(by_gtid())).finished


async def test_a_dump_of_missing_files_gets_error_1236() -> None:
    """Error 1236, by set and by name; a hole in the archive counts as purged."""
    node, _ = archived(count=5)
    await node.archiver.step()
    node.purge(2)
    await node.archive_all()
    node.purge(1)
    assert [file.row.ordinal for file in node.catalogue.files()] == [1, 3, 4]
    for request in (by_gtid(), by_gtid("a:1-9"), by_position("binlog.000001")):
        refusal = (await node.dump(request)).refusal
        assert refusal is not None
        assert refusal.code == 1236
    assert (await node.dump(by_gtid("a:1-10"))).finished
    assert [file.row.ordinal for file in node.dumper.state.contiguous_archived_files()] == [3]


async def test_dump_of_a_binlog_deleted_from_the_archive_gets_error_1236() -> None:
    """Neither listed nor asked for again: a replica that needs it is told 1236, as by a source."""
    node, _ = archived(4)
    await node.archive_all()
    node.purge(3)
    keys = sorted(key for key in node.store.objects if key.endswith("000001.json"))
    kept = node.store.objects.pop(keys[0])
    node.store.objects.pop("files/binlog.000001")
    await node.archiver.reload_catalogue()
    assert [file.row.served_name for file in node.dumper.state.contiguous_archived_files()] == [
        "binlog.000002",
        "binlog.000003",
    ]
    refusal = (await node.dump(by_gtid(""))).refusal
    assert refusal is not None and refusal.code == 1236, refusal
    assert (await node.dump(by_gtid("a:1-5"))).finished
    node.store.objects[keys[0]] = kept
    await node.archiver.reload_catalogue()
    assert len(node.dumper.state.contiguous_archived_files()) == 3


async def test_an_incomplete_store_listing_does_not_remove_archived_files(monkeypatch: pytest.MonkeyPatch) -> None:
    """What is still there is served: a replica that was told 1236 stops for good."""
    node, _ = archived(4)
    await node.archive_all()
    node.purge(3)
    monkeypatch.setattr(node.store, "names", lambda *_: [])
    await node.archiver.reload_catalogue()
    assert len(node.dumper.state.contiguous_archived_files()) == 3


async def test_an_archive_whose_known_files_have_all_given_way_to_later_ones_is_not_called_empty() -> None:
    """A follower reads the catalogue rarely, and the leader archives and deletes meanwhile."""
    node, _ = archived(5)
    await node.archive_all()
    objects = node.store.objects
    entries = node.store.names(archived_file.CATALOGUE_OBJECT_KEY_PREFIX)
    follower = ArchivedFileCatalogue(node.store)
    for present in (entries[:2], entries[2:]):
        node.store.objects = {key: objects[key] for key in present}
        follower.update_cache(follower.load())
        assert [file.catalogue_entry_key for file in follower.entries()] == present


async def test_suddenly_empty_archive_bucket_is_treated_as_an_outage() -> None:
    """As a bucket whose disk is not mounted: nobody is told that the files are gone."""
    node, _ = archived(4)
    await node.archive_all()
    node.purge(3)
    objects, node.store.objects = node.store.objects, {}
    with pytest.raises(ArchiveStorageError, match="memory is empty, but it had 3 files"):
        await node.archiver.reload_catalogue()
    refusal = (await node.dump(by_gtid())).refusal
    assert refusal is not None and refusal.code == 1105, refusal
    node.store.objects = objects
    await node.archiver.reload_catalogue()
    assert (await node.dump(by_gtid())).finished


async def test_a_store_outage_gives_the_replica_a_retryable_error() -> None:
    """1105, at which it tries again, and not 1236, at which it stops for good."""
    node, _ = archived(count=4)
    await node.archive_all()
    node.purge(2)
    node.store.calls_left = 0
    begun = await node.dump(by_gtid())
    assert begun.refusal is not None
    assert begun.refusal.code == 1105
    assert "away" in begun.refusal.message
    other = ArchivedNode(node.node, store=node.store)
    refusal = (await other.dump(by_gtid())).refusal
    assert refusal is not None
    assert refusal.code == 1105
    assert not (await other.dump(by_gtid())).events


async def test_a_brief_store_outage_does_not_interrupt_a_dump(autojump_clock: object) -> None:
    """It is waited for."""
    node, files = archived(count=4, retry_for_seconds=20)
    await node.archive_all()
    node.purge(3)
    node.store.calls_left = 1
    replica = Replica(by_gtid())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(node.attach, replica)
        await trio.sleep(10)
        assert not replica.finished
        node.store.calls_left = 1 << 30
    assert replica.finished
    assert len(replica.stored) == sum(len(file.events) for file in files)


async def test_dump_fails_within_one_heartbeat_period_during_a_store_outage(autojump_clock: object) -> None:
    """It hears nothing while the store is asked, so that lasts for one heartbeat at most."""
    node, _ = archived(count=4, retry_for_seconds=30)
    await node.archive_all()
    node.purge(3)
    node.store.calls_left = 0
    began = trio.current_time()
    refusal = (await node.dump(by_gtid(heartbeat_period_s=5.0))).refusal
    assert refusal is not None
    assert refusal.code == 1105
    assert trio.current_time() - began <= 5


async def test_heartbeats_are_sent_during_a_long_search_in_an_archived_file(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: object
) -> None:
    """A replica that asks for the end of a large archived file hears heartbeats until it is found, and then exactly the
    rest.
    """
    small_chunks(monkeypatch, 1 << 20)
    files = files_of(2, transactions=9, size=1 << 20)
    relay = RelayNode()
    relay.hold(*files, size=4)
    node = ArchivedNode(relay)
    await node.archive_all()
    node.purge(1)
    chunk = node.dumper._fetch_archived_chunk

    async def slow(*arguments: object) -> bytes:
        await trio.sleep(3)
        return await chunk(*arguments)  # type: ignore[arg-type]

    node.dumper._fetch_archived_chunk = slow  # type: ignore[method-assign]
    last = files[0].events[-1]
    request = by_position(files[0].name, last.start, heartbeat_period_s=2.0)
    replica = await node.dump(request)
    assert replica.finished
    assert replica.kinds.count(f"beat1 {files[0].name}:{last.start}") >= 5
    rest = [last, *files[1].events]
    assert replica.stored[1:] == [event.data for event in rest]


@pytest.mark.parametrize("crc", [True, False])
async def test_corrupt_archive_data_is_never_sent_to_a_replica(crc: bool) -> None:
    """A wrong byte is found, whether its event has a checksum or not, and told."""
    files = files_of(3, crc=crc)
    relay = RelayNode()
    relay.hold(*files, size=4)
    node = ArchivedNode(relay)
    await node.archive_all()
    node.purge(2)
    key = "files/binlog.000002"
    content = bytearray(node.store.objects[key])
    content[-60] ^= 1
    node.store.objects[key] = bytes(content)
    replica = await node.dump(by_position("binlog.000001"))
    assert replica.refusal is not None
    assert replica.refusal.code == 1236
    assert "files/binlog.000002" in replica.refusal.message
    sound = [event.data for file in files for event in file.events]
    assert replica.stored == sound[: len(replica.stored)]


async def test_dump_continues_when_binlog_files_are_purged_during_the_dump() -> None:
    """What it was to read from the log next it finds in the archive."""
    node, files = archived(count=6)
    await node.archive_all()
    node.purge(1)
    replica = PurgingReplica(by_gtid(), node)
    await node.attach(replica)
    assert replica.finished, replica.refusal
    replica.check()
    assert replica.stored == [event.data for file in files for event in file.events]


class PurgingReplica(Replica):
    """All that may go is purged while it takes its first packets, or later ones."""

    def __init__(self, request: DumpRequest, node: ArchivedNode, *, after: int = 0) -> None:
        super().__init__(request)
        self._node = node
        self._after = after

    async def send(self, buffers: bytes | bytearray | memoryview) -> None:
        await super().send(buffers)
        files = self._node.node.relay.state.files
        self._after -= 1
        if len(files) > 1 and self._after < 0:
            self._node.purge(len(files) - 1)


@pytest.mark.parametrize("after", range(0, 40, 3))
async def test_a_purge_at_any_point_of_a_dump_never_duplicates_or_skips_events(
    monkeypatch: pytest.MonkeyPatch, after: int
) -> None:
    """In the archive's part, at the seam or in the log's part: nothing is sent twice, or left out, or out of order, and
    where it cannot go on the replica is told to come back.
    """
    monkeypatch.setattr(dump, "ROWS", 2)
    monkeypatch.setattr(dump, "GATHER_BYTES", 1)
    monkeypatch.setattr(served_rows, "RECENT_ROWS", 1)
    node, files = archived(count=6)
    node.node.relay._shared = served_rows.SharedBatchCache(0)
    await node.archive_all()
    node.purge(2)
    replica = PurgingReplica(by_gtid(), node, after=after)
    await node.attach(replica)
    replica.check()
    everything = [event.data for file in files for event in file.events]
    assert replica.stored == everything[: len(replica.stored)]
    if replica.refusal is None:
        assert len(replica.stored) == len(everything)
    else:
        assert replica.refusal.code == 1105
        assert "archive" in replica.refusal.message


async def test_dump_interrupted_by_a_purge_gets_error_1105_and_succeeds_on_reconnect() -> None:
    """It ends with an error after which a replica comes back."""
    node, _ = archived(count=6)
    await node.archive_all()
    replica = PurgingReplica(by_position("binlog.000002"), node)
    await node.attach(replica)
    assert replica.refusal is not None
    assert replica.refusal.code == 1105
    again = await node.dump(by_position("binlog.000002"))
    assert again.finished


@pytest.mark.parametrize("is_archived", [True, False])
async def test_follower_lists_the_archive_before_it_stops_an_overtaken_replica(is_archived: bool) -> None:
    leader, _ = archived(count=6)
    follower = ArchivedNode(leader.node, store=leader.store)
    await follower.archiver.reload_catalogue()
    if is_archived:
        await leader.archive_all()
    replica = PurgingReplica(by_position("binlog.000002"), follower)
    await follower.attach(replica)
    assert replica.refusal.code == 1105
    again = await follower.dump(by_position("binlog.000002"))
    assert again.finished if is_archived else again.refusal.code == 1236


async def test_multi_packet_events_are_served_intact_from_the_archive(monkeypatch: pytest.MonkeyPatch) -> None:
    """Of 16 MiB and more, one of exactly that size among them."""
    small_chunks(monkeypatch, 3 << 20)
    first, second = files_of(2, transactions=1)
    first.events.pop()
    first.transaction(2, (2 * PACKET_MAX + 77,))
    first.transaction(3, (PACKET_MAX - 19 - 4 - 1,))
    first.rotate("binlog.000002")
    known = GtidSet()
    known.add(UUID_A, "", 1, 3)
    second = BinlogFile("binlog.000002", UUID_A, known)
    second.transaction(4)
    relay = RelayNode()
    relay.hold(first, second, size=3)
    node = ArchivedNode(relay)
    before, after = await both(node, by_gtid(), 1)
    assert after.finished, after.refusal
    assert after.events == before.events
    large = max(first.events, key=lambda event: len(event.data))
    before = [event.data for event in first.events if event.start >= large.start]
    assert (await node.dump(by_position(first.name, large.start))).stored[1 : len(before) + 1] == (before)


@pytest.mark.parametrize("size", [3, 1 << 20])
async def test_archive_dump_matches_the_live_dump_for_any_raft_log_batch_size(size: int) -> None:
    """A log may have been cut into more of them, or into fewer."""
    files = files_of(3, transactions=6, size=700_000)
    relay = RelayNode()
    relay.hold(*files, size=size)
    node = ArchivedNode(relay)
    before, after = await both(node, by_gtid("a:1-2"), 2)
    assert after.finished, after.refusal
    assert after.events == before.events


async def test_archive_dump_never_reads_a_whole_file_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """The store is asked for a chunk at a time, and a waiting replica holds back the reading."""
    small_chunks(monkeypatch, 2000)
    files = files_of(2, transactions=400, size=500)
    relay = RelayNode()
    relay.hold(*files, size=40)
    node = ArchivedNode(relay)
    await node.archive_all()
    node.purge(1)
    node.store.largest_get = 0
    assert (await node.dump(by_gtid())).finished
    assert node.store.largest_get <= 2000


async def test_concurrent_archive_dumps_are_limited() -> None:
    """One more is told to come back; when one has ended it is served."""
    node, _ = archived(count=3)
    await node.archive_all()
    node.purge(1)
    node.dumper._free = 0
    refusal = (await node.dump(by_gtid())).refusal
    assert refusal is not None
    assert refusal.code == 1105
    node.dumper._free = 1
    for _ in range(3):
        assert (await node.dump(by_gtid())).finished


def test_small_chunks_test_helper_restores_the_default_chunk_size() -> None:
    """`small_chunks` changes nothing for good."""
    assert archived_file.CHUNK_BYTES == file_upload.CHUNK_BYTES == 4 << 20
