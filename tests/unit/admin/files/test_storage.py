"""What others may ask of this node's log, and how much at a time."""

import base64

import pytest
import trio
import trio.testing

from kingbus.admin.api.errors import GoneError, NotFoundError, UnavailableError
from kingbus.admin.files.storage import (
    HASHED_PER_REQUEST_BYTES_MAX,
    STATE_HASH_WAIT_SECONDS_MAX,
    RaftLogInspectionOperations,
    ReadEntries,
)
from kingbus.cluster.storage.errors import CorruptRecordError
from kingbus.raft.types import Entry
from tests.support.relay_node import MemoryLog, RelayNode, run_inline


def log_of(*data):
    log = MemoryLog()
    log.entries = [Entry(1, index, data=each) for index, each in enumerate(data, 1)]
    return log


def questions(log, *, applied=None, digest_at=None):
    return RaftLogInspectionOperations(
        log=log,
        applied=lambda: log.last_index() if applied is None else applied,
        digest_at=digest_at,
        runner=run_inline,
    )


async def test_log_hash_depends_only_on_the_entries_in_the_requested_range():
    """Of any stretch; one other byte, term or length is another sum."""
    first = await questions(log_of(b"a", b"b", b"c")).hash(1, 3)
    again = await questions(log_of(b"a", b"b", b"c", b"more")).hash(1, 3)
    assert first == again
    assert (first.from_index, first.next_index, first.bytes, first.problem) == (1, 4, 3, None)
    for other in (log_of(b"a", b"b", b"d"), log_of(b"a", b"bc", b""), log_of(b"", b"ab", b"c")):
        assert (await questions(other).hash(1, 3)).sha256 != first.sha256
    later = log_of(b"a", b"b", b"c")
    later.entries[2] = Entry(2, 3, data=b"c")
    assert (await questions(later).hash(1, 3)).sha256 != first.sha256


async def test_log_hash_request_reads_a_bounded_number_of_bytes_and_returns_the_next_index():
    """A long stretch takes several; together they have all of it."""
    data = [bytes([number]) * (HASHED_PER_REQUEST_BYTES_MAX // 4) for number in range(6)]
    asked = questions(log_of(*data))
    at, ends = 1, []
    while at <= 6:
        at = (await asked.hash(at, 6)).next_index
        ends.append(at)
    assert ends == [5, 7]


async def test_log_corruption_is_reported_in_the_hash_reply_with_its_offset():
    """With the place, and not an error of the request."""

    class Damaged(MemoryLog):
        def read(self, lo, hi, max_bytes):
            raise CorruptRecordError("/log/1.segment", 77, "it does not verify")

    log = Damaged()
    log.entries = [Entry(1, 1)]
    answer = await questions(log).hash(1, 1)
    assert "corrupt at byte 77" in answer.problem
    assert answer.next_index == 1


async def test_reading_or_hashing_a_purged_or_unapplied_log_entry_raises():
    """Purged, not applied yet, or never there."""
    log = log_of(b"a", b"b", b"c")
    log.first = 2
    asked = questions(log, applied=2)
    with pytest.raises(GoneError):
        await asked.hash(1, 2)
    with pytest.raises(NotFoundError):
        await asked.hash(2, 3)
    with pytest.raises(GoneError):
        await asked.entries(ReadEntries(from_index=1, to_index=2))
    with pytest.raises(NotFoundError):
        await asked.entries(ReadEntries(from_index=3, to_index=4))
    (entry,) = await asked.entries(ReadEntries(from_index=3, to_index=3))
    assert (entry.index, entry.term, base64.b64decode(entry.data)) == (3, 1, b"c")


async def test_state_hash_is_computed_at_exactly_the_requested_raft_log_index(autojump_clock):
    """Exactly there: waited for, or gone when it was passed without being asked for."""
    node = RelayNode()
    node.session()
    index = node.machine.applied_index
    asked = questions(node.log, digest_at=node.machine.wait_for_state_hash_at_index)
    assert (await asked.state(index)).state_hash == node.relay.state.digest()

    found = []
    async with trio.open_nursery() as nursery:

        async def wait():
            found.append(await asked.state(index + 2))

        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        node.commit(b"", b"", b"")
    assert len(found) == 1
    other = RelayNode()
    other.session()
    other.commit(b"", b"")
    assert found[0].state_hash == other.relay.state.digest()
    with pytest.raises(GoneError):
        await asked.state(index + 1)
    began = trio.current_time()
    with pytest.raises(UnavailableError):
        await asked.state(index + 100)
    assert trio.current_time() - began == STATE_HASH_WAIT_SECONDS_MAX
