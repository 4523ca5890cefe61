"""The open file is in the archive, too, in pieces, and only ever whole transactions of it."""

import json
import threading
from collections.abc import Callable

import pytest
import trio
import trio.testing
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.archive.commands.verify import DirectArchiveVerifier, verify_all_archived_files
from kingbus.archive.errors import ArchiveObjectConflictError, ArchiveStorageError
from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.archive.files.catalogue import ArchivedFileCatalogue
from kingbus.archive.files.file_stream import ArchivedFileBatchParser
from kingbus.archive.node import archiver
from kingbus.archive.node.piece_writer import REPLACED_UPLOAD_KEEP_SECONDS
from kingbus.archive.node.wiring import ARCHIVE_UPLOAD_THREAD_COUNT
from kingbus.base.pb.command_pb2 import Command, Purge
from kingbus.base.threads import BlockingCallRunner
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import BINLOG_FILE_MAGIC
from kingbus.relay.log.file_content import read_chunk
from tests.support.archive.files import files_of
from tests.support.archive.open_file import EVERY, Growing
from tests.support.archived_node import ArchivedNode, small_chunks
from tests.support.memory_store import MemoryStore, MemoryUpload
from tests.support.relay_feed import Feed, begun, perform, step
from tests.support.relay_logs import BinlogFile, gtids, packets_of


def found_in(store: MemoryStore) -> list[ArchivedFile]:
    """What somebody finds who has only the archive."""
    catalogue = ArchivedFileCatalogue(store)
    catalogue.update_cache(catalogue.load())
    assert not catalogue.damaged
    return catalogue.files()


def content(file: ArchivedFile, store: MemoryStore) -> bytes:
    return b"".join(file.read_chunk(store, at) for at in range(len(file.stored_chunk_sizes)))


async def test_transactions_of_the_active_binlog_are_restorable_once_their_chunk_is_uploaded(
    autojump_clock: object,
) -> None:
    """Whole transactions only, with the GTIDs executed and what a restore must know; and a restore gets the batches
    that the relay once stored.
    """
    file = files_of(1, transactions=6)[0]
    growing = Growing([file])
    seen = set()
    while growing.left:
        growing.receive(2)
        await growing.write()
        (found,) = found_in(growing.node.store)
        state = growing.relay.relay.state
        assert (found.size, found.row.closed) == (state.visible.position, False)
        assert content(found, growing.node.store) == (BINLOG_FILE_MAGIC + file.bytes())[: found.size]
        assert found.after == state.executed
        end = growing.node.catalogue.last_archived_position()
        assert end is not None
        assert (end.file, end.position, end.executed) == (file.name, found.size, state.executed)
        stream = ArchivedFileBatchParser(found)
        batches = stream.feed(content(found, growing.node.store)) + stream.finish()
        assert batches[-1][0].batch_row.end_position == found.size
        seen.add(found.size)
        await trio.sleep(EVERY)
    assert len(seen) > 5


happenings = st.lists(
    st.one_of(
        step,
        st.tuples(st.just("send"), st.just(50)),
        st.tuples(st.just("write"), st.integers(0, 2)),
        st.tuples(st.just("write"), st.integers(0, 2)),
        st.tuples(st.just("archive"), st.integers(0, 2)),
        st.tuples(st.just("purge"), st.none()),
        st.tuples(st.just("cut"), st.none()),
    ),
    min_size=10,
    max_size=60,
)
"""What happens at sources and receivers, and one of three members that leads for a moment."""


async def live(happenings: list[tuple[str, object]], compression: str) -> None:
    feed = begun()
    store = MemoryStore()
    members = [ArchivedNode(feed.node, store=store, compression=compression, open_every=EVERY) for _ in range(3)]
    state = feed.node.relay.state
    everything: dict[str, bytes] = {}
    for happening in happenings:
        match happening:
            case ("write", int(at)):
                await trio.sleep(EVERY)
                await members[at].archiver.pieces.step()
                members[at].leads = False
                await members[at].archiver.pieces.step()
                members[at].leads = True
                await remember(feed, everything)
                left = [row for row in state.files if not members[at].archiver.is_file_archived(row)]
                if not left[0].closed or members[at].catalogue.get_partially_archived_file(left[0].ordinal):
                    check_end(store, everything, feed)
            case ("archive", int(at)):
                await members[at].archiver.reload_catalogue()
                await members[at].archiver.step()
            case ("purge", _) if len(state.files) > 1 and members[0].archiver.is_file_archived(state.files[0]):
                await remember(feed, everything)
                members[0].purge(1)
            case ("cut", _) if not state.in_transaction and not state.ends_in_event:
                await remember(feed, everything)
                cut = Purge(first_index=state.index + 1, description=b"x" * 20)
                feed.node.command(Command(purge=cut))
            case ("purge" | "cut", _):
                pass
            case _:
                perform(feed, happening)


async def remember(feed: Feed, everything: dict[str, bytes]) -> None:
    """The bytes of all files, also of what is not held any more."""
    for row in feed.node.relay.state.files:
        found = await read_chunk(feed.node.relay, row.served_name, 0, 1 << 30)
        assert found is not None
        if row.cut_position:
            found = None
        if found is not None:
            everything[row.served_name] = found.data


def check_end(store: MemoryStore, everything: dict[str, bytes], feed: Feed) -> None:
    """The archive ends where the log does, and each file is what the log has or had."""
    found, state = found_in(store), feed.node.relay.state
    if any(row.cut_position for row in state.files):
        return
    assert found[-1].row.served_name == state.files[-1].served_name
    assert found[-1].after == state.executed
    assert found[-1].row.end_position == state.visible.position
    for file in found:
        assert content(file, store) == everything[file.row.served_name]


@given(happenings=happenings, size=st.sampled_from([100, 1000, 1 << 22]), data=st.data())
@settings(max_examples=60, deadline=None)
def test_archive_catches_up_with_the_log_after_random_writes_and_leader_changes(
    happenings: list[tuple[str, object]], size: int, data: st.DataObject
) -> None:
    """Whoever leads, whatever the source does, and however small the pieces are."""
    with pytest.MonkeyPatch.context() as patch:
        small_chunks(patch, size)
        clock = trio.testing.MockClock(autojump_threshold=0)
        compression = data.draw(st.sampled_from(["none", "zstd"]))
        trio.run(live, happenings, compression, clock=clock)


async def test_archiver_makes_no_object_store_calls_while_the_source_is_idle(autojump_clock: object) -> None:
    """And under load only one piece in each period, unless there is a lot."""
    growing = Growing([files_of(1, transactions=50)[0]])
    growing.receive(10)
    await growing.write()
    calls = growing.node.store.calls_left
    for _ in range(100):
        await growing.write()
        await trio.sleep(1)
    assert growing.node.store.calls_left == calls
    before = len(growing.node.store.order)
    for _ in range(90):
        growing.receive(1)
        await growing.write()
        await trio.sleep(1)
    assert len(growing.node.store.order) - before <= 4
    assert calls - growing.node.store.calls_left <= 4


async def test_archive_verify_detects_corruption_in_uploaded_chunks_of_the_active_binlog(
    autojump_clock: object,
) -> None:
    """`kingbus archive verify` reads them, of a closed file that has no entry yet, too."""
    files = files_of(2)
    growing = Growing(files)
    growing.receive(len(packets_of(files[0].events)) - 2)
    await growing.write()
    growing.receive(10)
    await trio.sleep(EVERY)
    await growing.write()
    store = growing.node.store
    assert [file.row.closed for file in found_in(store)] == [True, False]
    found = verify_all_archived_files(DirectArchiveVerifier(store))
    assert (found["files"], found["faults"]) == (2, [])
    key = store.names("open/")[0]
    store.objects[key] = store.objects[key][:-1] + b"?"
    (fault,) = verify_all_archived_files(DirectArchiveVerifier(store))["faults"]
    assert fault["file"] == files[0].name
    assert key in fault["problem"]


async def test_an_idle_archiver_only_lists_the_store_and_writes_nothing(autojump_clock: object) -> None:
    """A member only lists what is there, twice in half a minute; nothing is read or written. What comes then is
    archived at once, and after an outage as soon as the store is back.
    """
    growing = Growing([files_of(1, transactions=30)[0]])
    store, state = growing.node.store, growing.relay.relay.state
    growing.receive(20)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(growing.node.archiver.run)
        await trio.sleep(60)
        calls, written = store.calls_left, list(store.order)
        await trio.sleep(3600)
        assert calls - store.calls_left <= 2 * 120 + 6
        assert store.order == written
        growing.receive(10)
        await trio.sleep(2)
        assert found_in(store)[-1].after == state.executed
        store.calls_left = 0
        growing.receive(50)
        await trio.sleep(1000)
        assert "away" in growing.node.archiver.status().error
        store.calls_left = 1 << 30
        await trio.sleep(61)
        assert found_in(store)[-1].after == state.executed
        assert not growing.node.archiver.status().error
        nursery.cancel_scope.cancel()


async def test_latest_recoverable_time_and_gtid_set_cover_only_archived_transactions(autojump_clock: object) -> None:
    """The last transaction's time, or the last moment when the source and the log had no more. What is not archived yet
    does not take that back, and is not counted before it is.
    """
    growing = Growing([files_of(1, transactions=30)[0]])
    node, state = growing.node, growing.relay.relay.state
    assert node.archiver.latest_recoverable_point() == (None, GtidSet())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(node.archiver.run)
        growing.receive(20)
        await trio.sleep(EVERY + 2)
        first = state.executed.copy()
        assert node.archiver.latest_recoverable_point() == (state.files[0].last_time, first)
        node.quiet_at = 5000.0
        await trio.sleep(2)
        assert node.archiver.latest_recoverable_point() == (5000.0, first)
        growing.receive(10)
        await trio.sleep(2)
        growing.receive(10)
        node.quiet_at = 6000.0
        await trio.sleep(2)
        assert node.archiver.latest_recoverable_point()[0] == 5000.0
        await trio.sleep(EVERY)
        assert node.archiver.latest_recoverable_point() == (6000.0, state.executed)
        nursery.cancel_scope.cancel()


async def test_archiving_a_closed_binlog_replaces_its_partial_uploads(autojump_clock: object) -> None:
    """They are removed later, when nobody reads them any more. Until then nothing is missing, and nothing is there
    twice.
    """
    files = files_of(3)
    growing = Growing(files)
    node, store = growing.node, growing.node.store
    for _ in range(40):
        growing.receive(2)
        await growing.write()
        await node.archiver.step()
        found = found_in(store)
        assert [file.row.ordinal for file in found] == list(range(1, len(found) + 1))
        assert found[-1].after == growing.relay.relay.state.executed
        await trio.sleep(EVERY)
    assert not growing.left
    assert [file.row.closed for file in found] == [True, True, False]
    assert store.names("open/open/") == []
    await trio.sleep(REPLACED_UPLOAD_KEEP_SECONDS)
    await growing.write()
    await trio.sleep(REPLACED_UPLOAD_KEEP_SECONDS)
    await growing.write()
    assert {key.split("-")[1] for key in store.names("open/")} == {files[2].name}
    for file, source in zip(found_in(store), files, strict=True):
        assert content(file, store) == BINLOG_FILE_MAGIC + source.bytes()


async def test_new_binlog_is_uploaded_while_the_previous_binlog_is_still_being_archived(autojump_clock: object) -> None:
    """Archiving a large file may take minutes; its last piece and the next file's come at once, and replicas could read
    it from its pieces.
    """
    files = files_of(3)
    growing = Growing(files)
    growing.receive(8)
    await growing.write()
    growing.receive(len(packets_of(files[0].events)) + 10 - 8)
    await trio.sleep(EVERY)
    await growing.write()
    found = found_in(growing.node.store)
    assert [file.row.closed for file in found] == [True, False]
    assert content(found[0], growing.node.store) == BINLOG_FILE_MAGIC + files[0].bytes()
    assert found[0].after == found[1].gtids_before
    assert found[1].after == growing.relay.relay.state.executed
    assert growing.node.archiver.status().files_behind == 1
    growing.node.purge(1)
    assert growing.node.archiver.status().files_missing == 0
    from tests.support.relay_node import by_gtid

    growing.receive(1000)
    for _ in range(2):
        replica = await growing.node.dump(by_gtid())
        assert replica.finished
        assert len(replica.stored) == sum(len(file.events) for file in files)
        await growing.node.archive_all()
    stored = growing.node.store.objects[f"files/{files[0].name}"]
    assert stored == BINLOG_FILE_MAGIC + files[0].bytes(), "also of a file that only the pieces had"
    assert [file.row.ordinal for file in growing.node.catalogue.entries()] == [1, 2]


class SlowStore(MemoryStore):
    """Takes no part of a closed file before it is told to."""

    def __init__(self) -> None:
        super().__init__()
        self.began, self.goes_on = threading.Event(), threading.Event()

    def start_upload(self, key: str) -> MemoryUpload:
        self.began.set()
        assert self.goes_on.wait(30)
        return super().start_upload(key)


async def test_open_binlog_is_archived_while_a_slow_upload_is_still_running(monkeypatch: pytest.MonkeyPatch) -> None:
    """The threads of a node are enough for both."""
    monkeypatch.setattr(archiver, "POLL_SECONDS", 0.01)
    growing, store = Growing(files_of(2)), SlowStore()
    worker = BlockingCallRunner(ARCHIVE_UPLOAD_THREAD_COUNT)
    node = ArchivedNode(growing.relay, store=store, open_every=0.01, runner=worker)

    async def until(condition: Callable[[], bool]) -> None:
        with trio.fail_after(20):
            while not condition():  # noqa: ASYNC110 - several objects, none with an event
                await trio.sleep(0.01)

    def is_there() -> bool:
        return node.archiver.latest_recoverable_point()[1] == growing.relay.relay.state.executed

    growing.receive(8)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(node.archiver.run)
        try:
            await until(is_there)
            growing.receive(len(packets_of(growing.files[0].events)))
            await until(store.began.is_set)
            growing.receive(10)
            await until(is_there)
            assert not node.archiver.files()
        finally:
            store.goes_on.set()
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("missing", [20, 1])
async def test_partially_archived_binlog_is_not_served_to_replicas(missing: int, autojump_clock: object) -> None:
    """What was purged before its end was archived is a hole, although its beginning is there, and even if only the
    ROTATE is missing.
    """
    files = files_of(3)
    growing = Growing(files)
    growing.receive(len(packets_of(files[0].events)) - missing)
    await growing.write()
    growing.node.store.calls_left = 0
    growing.receive(1000)
    growing.node.purge(1)
    growing.node.store.calls_left = 1 << 30
    assert growing.node.dumper.state.contiguous_archived_files() == []
    assert growing.node.dumper.state.purged == growing.relay.relay.state.purged
    await growing.node.archive_all()
    await trio.sleep(EVERY)
    await growing.write()
    assert [file.row.ordinal for file in found_in(growing.node.store)] == [2, 3]


@pytest.mark.parametrize("is_archived", [True, False])
async def test_purged_active_binlog_is_archived_only_if_its_first_chunk_was_uploaded(
    is_archived: bool, autojump_clock: object
) -> None:
    """The log may drop the beginning of the open file. If the archive has that, it has the whole file in the end, and
    nobody else has; otherwise it continues with the next file.
    """
    files = files_of(2)
    growing = Growing(files)
    state = growing.relay.relay.state
    growing.receive(8)
    if not is_archived:
        await growing.write()
    growing.receive(6)
    while state.in_transaction:
        growing.receive(1)
    if is_archived:
        await growing.write()
    cut = Purge(first_index=state.index + 1, description=b"x" * 20)
    growing.relay.command(Command(purge=cut))
    assert state.files[0].cut_position
    for at in range(40):
        growing.receive(1)
        await trio.sleep(EVERY)
        await growing.write(growing.other() if at % 3 else None)
    assert not growing.left
    found = found_in(growing.node.store)
    assert [file.row.ordinal for file in found] == ([1, 2] if is_archived else [2])
    for file, source in zip(found[::-1], files[::-1], strict=False):
        assert content(file, growing.node.store) == BINLOG_FILE_MAGIC + source.bytes()
    assert found[-1].after == state.executed
    assert found[0].gtids_before == (GtidSet() if is_archived else files[1].previous)


@pytest.mark.parametrize("compression", ["none", "zstd"])
async def test_large_transaction_is_uploaded_in_parts_and_visible_only_when_complete(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: object, compression: str
) -> None:
    """None of it is visible before its last part is there, wherever a leader dies; the next one continues and sends
    nothing twice.
    """
    small_chunks(monkeypatch, 500)
    file = BinlogFile("binlog.000001", files_of(1)[0].uuid, GtidSet())
    file.transaction(1, (100,))
    file.transaction(2, (9000,))
    growing = Growing([file], compression=compression)
    growing.receive(6)
    await growing.write()
    (before,) = found_in(growing.node.store)
    growing.receive(1000)
    await trio.sleep(EVERY)
    growing.node.store.calls_left = 7
    with pytest.raises(ArchiveStorageError):
        await growing.write()
    growing.node.store.calls_left = 1 << 30
    sent = dict(growing.node.store.objects)
    (during,) = found_in(growing.node.store)
    assert during.after == before.after
    assert during.size == before.size
    await growing.write(growing.other())
    (after,) = found_in(growing.node.store)
    assert after.after == gtids("a:1-2")
    assert content(after, growing.node.store) == BINLOG_FILE_MAGIC + file.bytes()
    assert sum(piece.size for piece in after.open_file_pieces.all) == after.size  # type: ignore[union-attr]
    assert sent.items() <= growing.node.store.objects.items()


async def test_two_leaders_uploading_the_same_open_binlog_keep_the_archive_consistent(autojump_clock: object) -> None:
    """They write different pieces of the same bytes."""
    file = files_of(1, transactions=20)[0]
    growing = Growing([file])
    growing.receive(10)
    await growing.write()
    other = growing.other()
    growing.receive(5)
    await growing.write(other)
    growing.receive(7)
    await trio.sleep(EVERY)
    await growing.write()
    growing.receive(9)
    await trio.sleep(EVERY)
    await growing.write(other)
    (found,) = found_in(growing.node.store)
    assert found.after == growing.relay.relay.state.executed
    assert content(found, growing.node.store) == (BINLOG_FILE_MAGIC + file.bytes())[: found.size]


async def test_archived_chunks_of_a_different_binlog_with_the_same_name_are_a_conflict(autojump_clock: object) -> None:
    """They are named and left as they are, and closed files are archived all the same."""
    growing = Growing(files_of(2))
    growing.receive(10)
    await growing.write()
    others = Growing(files_of(2, size=700), store=growing.node.store)
    others.receive(1000)
    before = dict(growing.node.store.objects)
    with pytest.raises(ArchiveObjectConflictError, match="open/0000000001-binlog"):
        await others.write()
    assert growing.node.store.objects == before
    assert await others.node.archiver.step()


async def test_lagging_node_uploads_nothing_until_it_catches_up_with_the_archive(autojump_clock: object) -> None:
    """The archive may know more than a survivor of a lost majority; it takes no part in that."""
    files = files_of(1, transactions=10)
    growing = Growing(files)
    growing.receive(20)
    await growing.write()
    survivor = Growing(files, store=growing.node.store)
    survivor.receive(8)
    before = dict(growing.node.store.objects)
    await survivor.write()
    assert growing.node.store.objects == before
    survivor.receive(1000)
    await trio.sleep(EVERY)
    await survivor.write()
    (found,) = found_in(growing.node.store)
    assert content(found, growing.node.store) == BINLOG_FILE_MAGIC + files[0].bytes()


async def test_small_uploaded_chunks_of_the_active_binlog_are_merged(autojump_clock: object) -> None:
    """So a file that is open for weeks does not become thousands of objects."""
    file = files_of(1, transactions=100)[0]
    growing = Growing([file])
    while growing.left:
        growing.receive(5)
        await growing.write()
        await trio.sleep(EVERY)
    await trio.sleep(2 * REPLACED_UPLOAD_KEEP_SECONDS)
    await growing.write()
    await trio.sleep(REPLACED_UPLOAD_KEEP_SECONDS)
    await growing.write()
    assert len(growing.node.store.names("open/")) < 20
    (found,) = found_in(growing.node.store)
    assert content(found, growing.node.store) == BINLOG_FILE_MAGIC + file.bytes()


async def test_binlog_chunks_deleted_from_the_object_store_are_uploaded_again(autojump_clock: object) -> None:
    """A lifecycle rule may be shorter than a file is open."""
    file = files_of(1, transactions=10)[0]
    growing = Growing([file])
    while growing.left:
        growing.receive(20)
        await growing.write()
        await trio.sleep(EVERY)
    for key in growing.node.store.names("open/")[:2]:
        growing.node.store.delete(key)
    await growing.node.archiver.reload_catalogue()
    await growing.write()
    (found,) = found_in(growing.node.store)
    assert content(found, growing.node.store) == BINLOG_FILE_MAGIC + file.bytes()


async def test_archiving_an_open_binlog_continues_if_the_store_denies_deletes(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: object
) -> None:
    """A policy or a lock may forbid it."""

    def refuse(_: str) -> None:
        raise ArchiveStorageError("AccessDenied")

    growing = Growing(files_of(3))
    monkeypatch.setattr(growing.node.store, "delete", refuse)
    for _ in range(10):
        growing.receive(6)
        await growing.write()
        await growing.node.archive_all()
        await trio.sleep(REPLACED_UPLOAD_KEEP_SECONDS)
    assert [file.row.ordinal for file in found_in(growing.node.store)] == [1, 2, 3]


async def test_uploaded_binlog_chunk_is_a_json_header_line_followed_by_raw_binlog_bytes(autojump_clock: object) -> None:
    """One line of JSON, and then the bytes as they are in the file."""
    file = files_of(1)[0]
    growing = Growing([file])
    growing.receive(12)
    await growing.write()
    (key,) = growing.node.store.names("open/")
    line, _, data = growing.node.store.objects[key].partition(b"\n")
    assert (BINLOG_FILE_MAGIC + file.bytes()).startswith(data)
    fields = json.loads(line)
    assert (fields["name"], fields["start"], fields["closed"]) == (file.name, 0, False)
    assert fields["end_position"] == len(data)
    assert GtidSet.parse(fields["gtids"]) == growing.relay.relay.state.executed
    assert fields["last_time"]
