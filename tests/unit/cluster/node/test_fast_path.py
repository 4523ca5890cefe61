"""The fast path does what the general one does, in one turn, unless the disk does not keep up."""

import threading
from dataclasses import replace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import MockClock, wait_all_tasks_blocked

from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.base.threads import CONSECUTIVE_SLOW_LOG_WRITES_MAX, RaftLogWriterThread
from kingbus.cluster.node.fast_path import FAST_PATH_ENTRY_BYTES_MAX, FAST_PATH_QUEUED_APPENDS_MAX, NO_REPLICAS_ACK_FLAG
from kingbus.cluster.storage.errors import DiskFullError, FatalStorageError
from kingbus.raft.types import Entry, Message, MessageType
from kingbus.transport.codec import encode_message
from tests.support.node.single_driver import TERM, Bench

FIRST, SECOND = Entry(1, 2, data=b"x"), Entry(1, 3, data=b"y")
EMPTY = Entry(1, 1)
"""A leader's first entry, which always takes the general path."""


class Writer:
    """Writes at once, unless the test makes the disk stall or fail."""

    seconds = 0.0
    stalls = False
    error = None
    is_held = False
    """Whether a late write lasts until `end`."""
    runs = 0

    def run(self, write, *arguments):
        self.runs += 1
        self.rest = lambda: write(*arguments)
        return not self.stalls and self.finish() is None

    def call_when_write_ends(self, callback):
        self.end = callback
        if not self.is_held:
            trio.lowlevel.current_trio_token().run_sync_soon(callback)

    def finish(self):
        if self.error is None and self.rest is not None:
            self.rest()
        self.rest = None
        return self.error


async def follower(nursery, writer, **more):
    bench = Bench(writer=writer, **more)
    nursery.start_soon(bench.node.run)
    bench.append(EMPTY, commit=1)
    await wait_all_tasks_blocked()
    bench.transport.sent.clear()
    return bench


async def leader(nursery, writer, **more):
    bench = Bench(writer=writer, **more)
    nursery.start_soon(bench.node.run)
    bench.hear(MessageType.HEARTBEAT)
    await wait_all_tasks_blocked()
    await bench.elect()
    for member in (2, 3):
        answer(bench, member, 1)
    await wait_all_tasks_blocked()
    bench.transport.sent.clear()
    return bench


def answer(bench, member, index, **fields):
    message = Message(MessageType.APP_RESP, to=1, from_=member, term=TERM, index=index)
    bench.node.receive([replace(message, **fields)])


def acknowledged(bench):
    return [each.index for each in bench.transport.sent if each.type is MessageType.APP_RESP]


def appends(bench):
    sent, bench.transport.sent = bench.transport.sent, []
    return [(each.to, len(each.entries), each.commit) for each in sent]


async def test_follower_acknowledges_an_append_without_yielding_to_the_event_loop(nursery, mock_clock):
    """No other task has to run."""
    bench = await follower(nursery, Writer())
    bench.append(FIRST, commit=2)
    assert (bench.disk.entries[1:], acknowledged(bench), bench.machine.data) == ([FIRST], [2], [b"x"])


async def test_an_entry_that_is_sent_again_is_not_appended_again(nursery, mock_clock):
    """That would cut off the acknowledged entry after it."""
    bench = await follower(nursery, Writer())
    bench.append(FIRST)
    bench.append(SECOND)
    writes = bench.log.writes
    bench.append(FIRST)
    await wait_all_tasks_blocked()
    assert (bench.disk.entries[1:], bench.log.writes, acknowledged(bench)) == ([FIRST, SECOND], writes, [2, 3, 2])


async def test_small_raft_append_is_not_written_before_a_preceding_large_append(nursery, mock_clock):
    """The large one goes to a thread, and what follows waits for it."""
    bench = await follower(nursery, Writer())
    large = Entry(1, 2, data=bytes(FAST_PATH_ENTRY_BYTES_MAX + 1))
    bench.runner.close()
    bench.append(large)
    await wait_all_tasks_blocked()
    bench.append(SECOND, commit=3)
    assert bench.disk.entries[1:] == acknowledged(bench) == []
    bench.runner.opened.set()
    await wait_all_tasks_blocked()
    assert bench.machine.data == [large.data, b"y"]


async def test_appends_that_arrive_together_share_one_write(nursery, mock_clock):
    """One sync for each of a full window would hold the event loop for most of a second."""
    bench = await follower(nursery, Writer())
    writes = bench.log.writes
    bench.node.receive(
        [Message(MessageType.APP, 1, 2, 1, 1, last, [Entry(1, last + 1, data=b"x")]) for last in range(1, 513)]
    )
    await wait_all_tasks_blocked()
    assert (bench.log.writes - writes, acknowledged(bench)[-1]) == (1, 513)


async def test_stalled_log_write_is_acknowledged_only_after_it_completes(nursery, mock_clock):
    """Heartbeats are answered meanwhile, and nothing is written twice."""
    writer = Writer()
    bench = await follower(nursery, writer)
    writes, writer.stalls, writer.is_held = bench.log.writes, True, True
    bench.append(FIRST)
    bench.append(SECOND)
    bench.hear(MessageType.HEARTBEAT)
    await wait_all_tasks_blocked()
    meanwhile = bench.transport.kinds()
    writer.stalls = False
    writer.end()
    await wait_all_tasks_blocked()

    assert meanwhile == [MessageType.HEARTBEAT_RESP]
    assert (bench.disk.entries[1:], acknowledged(bench)) == ([FIRST, SECOND], [2, 3])
    assert bench.log.writes == writes + 2


async def test_log_write_is_retried_after_a_disk_full_error(nursery, mock_clock):
    """By the append task, which can wait for space."""
    writer = Writer()
    bench = await follower(nursery, writer)
    writer.error = DiskFullError("full")
    bench.append(FIRST)
    assert acknowledged(bench) == []
    await wait_all_tasks_blocked()
    assert (bench.disk.entries[1:], acknowledged(bench)) == ([FIRST], [2])


async def test_failed_log_write_stops_the_node(mock_clock):
    """It is neither repeated nor acknowledged."""
    writer = Writer()
    with pytest.RaisesGroup(FatalStorageError):
        async with trio.open_nursery() as nursery:
            bench = await follower(nursery, writer)
            writer.error = FatalStorageError("the sync failed")
            bench.append(FIRST)
    assert bench.disk.entries[1:] == acknowledged(bench) == []


async def test_entries_are_not_applied_while_the_disk_is_full(nursery, mock_clock):
    """The database has used up its ballast."""

    class Room:
        has_space_for_state = True
        freed = trio.Event()

        async def for_state(self):
            if not self.has_space_for_state:
                await self.freed.wait()

    bench = await follower(nursery, Writer(), room=Room())
    Room.has_space_for_state = False
    bench.append(FIRST, commit=2)
    await wait_all_tasks_blocked()
    assert bench.machine.data == []
    Room.freed.set()
    await wait_all_tasks_blocked()
    assert bench.machine.data == [b"x"]


async def test_follower_acknowledges_a_probe_but_not_an_append_that_only_advances_commit(nursery, mock_clock):
    """The leader probes with the same message if it has lost the acknowledgement."""
    bench = await follower(nursery, Writer())
    bench.append(FIRST)
    bench.hear(MessageType.APP, index=2, log_term=1, commit=2)
    assert acknowledged(bench) == [2]
    bench.hear(MessageType.APP, index=2, log_term=1, commit=2)
    await wait_all_tasks_blocked()
    assert acknowledged(bench) == [2, 2]


async def test_commit_notifies_the_proposer_first_then_followers_then_local_readers(nursery, mock_clock):
    """A member without readers learns the commit index with the next message."""
    bench = await leader(nursery, Writer())
    seen = []
    bench.node.propose_on_fast_path(b"x", lambda _: seen.append((appends(bench), bench.machine.served)))
    assert (appends(bench), bench.disk.entries[-1].data) == ([(2, 1, 1), (3, 1, 1)], b"x")
    answer(bench, 2, 2, context=NO_REPLICAS_ACK_FLAG)
    assert (seen, appends(bench), bench.machine.served) == ([([], 0)], [(3, 0, 2)], 2)
    mock_clock.jump(0.1)
    await wait_all_tasks_blocked()
    assert (appends(bench), bench.machine.flushed) == ([(2, 0, 2), (3, 0, 1)], 2)


async def test_follower_append_ack_tells_the_leader_whether_replicas_are_attached(nursery, mock_clock):
    """In each acknowledgement, so that a new reader waits for no heartbeat."""
    bench = await follower(nursery, Writer())
    bench.machine.is_read = False
    bench.append(FIRST)
    bench.machine.is_read = True
    bench.append(SECOND)
    assert [each.context for each in bench.transport.sent] == [NO_REPLICAS_ACK_FLAG, b""]


async def test_fast_path_stays_in_use_while_one_member_is_down(nursery, mock_clock):
    """It is probed once."""
    bench = await leader(nursery, Writer())
    bench.node.report_unreachable(3)
    settled = []
    for index in (2, 3, 4):
        await wait_all_tasks_blocked()
        assert bench.node.propose_on_fast_path(b"x", settled.append)
        await wait_all_tasks_blocked()
        answer(bench, 2, index)
        assert settled[-1].index == index
    assert [to for to, _, _ in appends(bench)].count(3) == 1


async def test_leader_with_a_stalled_write_commits_only_after_both_followers_acknowledge(nursery, mock_clock):
    """And it applies only what it has written."""
    writer = Writer()
    bench = await leader(nursery, writer)
    writer.stalls = writer.is_held = True
    proposal = bench.node.propose_on_fast_path(b"x", lambda _: None)
    for member, committed in ((2, 1), (3, 2)):
        answer(bench, member, 2)
        await wait_all_tasks_blocked()
        assert (bench.node.status().committed, proposal.is_settled) == (committed, False)
    writer.end()
    await proposal.applied()


async def slow(make, nursery):
    """A node whose writes are all late."""
    writer = Writer()
    bench = await make(nursery, writer)
    writer.stalls = writer.is_held = True
    return bench, writer


async def test_follower_with_slow_disk_writes_stays_on_the_fast_path(nursery, mock_clock):
    """Also if the next entry, its commit index and a tick come first. No task has to run."""
    bench, writer = await slow(follower, nursery)
    bench.append(FIRST)
    for index in range(3, 8):
        bench.append(Entry(1, index, data=b"y"), commit=index - 1)
        bench.hear(MessageType.APP, index=index, log_term=1, commit=index)
        mock_clock.jump(0.1)
        await wait_all_tasks_blocked()
        assert acknowledged(bench) == list(range(2, index - 1))
        writer.end()
        assert (acknowledged(bench)[-1], bench.node.applied) == (index - 1, index - 1)
        assert writer.runs == index - 1


async def test_leader_with_slow_disk_writes_stays_on_the_fast_path(nursery, mock_clock):
    """Also if the others commit meanwhile. It knows how long its write takes."""
    bench, writer = await slow(leader, nursery)
    for index in range(2, 6):
        proposal = bench.node.propose_on_fast_path(b"x", lambda _: None)
        answer(bench, 2, index)
        answer(bench, 3, index)
        mock_clock.jump(0.1)
        await wait_all_tasks_blocked()
        assert (bench.node.write_seconds, proposal.is_settled) == (pytest.approx(0.1), False)
        writer.end()
        assert proposal.is_settled
        mock_clock.jump(0.01)
        assert bench.node.write_seconds == pytest.approx(0.1)


async def test_fast_path_accepts_a_proposal_right_after_a_slow_path_proposal_is_applied(nursery, mock_clock):
    """It may run before the loop, which was woken by the same entry."""
    bench = await leader(nursery, Writer())
    proposal = bench.node.propose_without_waiting(b"x")
    await wait_all_tasks_blocked()
    answer(bench, 2, 2)
    await proposal.applied()
    bench.node._wake()  # whichever of the two has run first
    assert bench.node.propose_on_fast_path(b"y", lambda _: None)


async def test_follower_returns_to_inline_log_writes_after_a_write_in_a_worker_thread(nursery, mock_clock):
    """An entry that arrives during a write of the general path does not follow it there."""
    writer = Writer()
    bench = await follower(nursery, writer)
    bench.runner.close()
    bench.append(Entry(1, 2, data=bytes(FAST_PATH_ENTRY_BYTES_MAX + 1)))
    await wait_all_tasks_blocked()
    bench.append(SECOND)
    bench.runner.opened.set()
    await wait_all_tasks_blocked()
    assert (acknowledged(bench), writer.runs) == ([2, 3], 1)


async def test_entries_queued_behind_a_slow_write_are_batched_into_the_next_write(nursery, mock_clock):
    bench, _ = await slow(follower, nursery)
    writes = bench.log.writes
    bench.runner.close()
    for index in range(2, 12):
        bench.append(Entry(1, index, data=b"x"))
    await wait_all_tasks_blocked()
    assert acknowledged(bench) == []
    bench.runner.opened.set()
    await wait_all_tasks_blocked()
    assert (bench.log.writes - writes, acknowledged(bench)[-1]) == (2, 11)


async def test_messages_queued_behind_a_stalled_write_are_limited(nursery, mock_clock):
    bench, _ = await slow(follower, nursery)
    bench.runner.close()
    bench.append(FIRST)
    bench.append(SECOND)
    for _ in range(FAST_PATH_QUEUED_APPENDS_MAX):
        bench.hear(MessageType.APP, index=3, log_term=1, commit=3)
    await wait_all_tasks_blocked()
    bench.runner.opened.set()
    assert (bench.node.status().committed, acknowledged(bench)) == (3, [])


async def test_a_queued_append_that_does_not_match_the_log_is_rejected(nursery, mock_clock):
    """By the loop, as any other."""
    bench, writer = await slow(follower, nursery)
    bench.append(FIRST)
    bench.append(Entry(1, 9, data=b"z"))
    writer.end()
    await wait_all_tasks_blocked()
    assert [(each.index, each.reject) for each in bench.transport.sent] == [(2, False), (8, True)]


async def test_error_after_a_slow_write_stops_the_node(mock_clock):
    """Although it is raised outside of the node's tasks."""
    with pytest.RaisesGroup(ZeroDivisionError):
        async with trio.open_nursery() as nursery:
            bench, writer = await slow(follower, nursery)
            bench.append(FIRST, commit=2)
            bench.machine.try_apply_on_fast_path = lambda _: 1 / 0
            writer.end()


_SMALL = st.integers(-1, 1)
_USUAL = st.one_of(st.just(0), st.just(0), st.just(0), _SMALL)
_STEPS = st.lists(
    st.tuples(
        st.sampled_from(["entry"] * 3 + ["answer"] * 5 + ["beat", "tick", "lost", "refuse"]),
        st.sampled_from([2, 3]),
        _USUAL,
        _USUAL,
        _SMALL,
        st.booleans(),
    ),
    max_size=40,
)


async def _play(steps, *, leads, writer):
    """After each step: the core's state, the disk, and the frames sent."""
    seen = []
    async with trio.open_nursery() as nursery:
        bench = await (leader if leads else follower)(nursery, writer)
        node, raw = bench.node, bench.node._raw
        for what, member, off, other_term, behind, stalls in steps:
            if writer is not None:
                writer.stalls = stalls and behind == 1
            last, term = raw.last_index, max(1, raw.term + other_term)
            peer = member if raw.leader_id == 1 else 2
            index = max(0, last + off)
            commit = max(0, min(last + 1, index + behind))
            message = Message(MessageType.APP, 1, peer, term, raw.term, index, commit=commit)
            if what == "tick":
                trio.lowlevel.current_clock().jump(0.1)
            elif what == "lost":
                node.report_unreachable(member)
            elif raw.leader_id != 1:
                if what == "entry" and index >= raw.committed:
                    message.entries = [Entry(term, index + 1, data=b"%d" % index)]
                elif what == "beat":
                    message.type, message.commit = MessageType.HEARTBEAT, min(commit, last)
                node.receive([message])
            elif what == "entry":
                data = b"%d" % last
                assert node.propose_on_fast_path(data, lambda _: None) or node.propose_without_waiting(data)
            else:
                kind = MessageType.HEARTBEAT_RESP if what == "beat" else MessageType.APP_RESP
                node.receive([replace(message, type=kind, log_term=0, reject=what == "refuse")])
            await wait_all_tasks_blocked()
            sent, bench.transport.sent = bench.transport.sent, []
            frames = sorted(b"".join(encode_message(each)) for each in sent)
            seen.append((raw.status(), raw.uncommitted_size, node.applied, repr(bench.disk), frames))
        nursery.cancel_scope.cancel()
    return seen


@given(_STEPS, st.booleans())
def test_fast_and_general_raft_paths_produce_the_same_state_log_and_messages(steps, leads):
    """Whatever the peers send, and whichever writes are late."""
    general, fast = (
        trio.run(lambda each=writer: _play(steps, leads=leads, writer=each), clock=MockClock())
        for writer in (None, Writer())
    )
    for expected, found in zip(general, fast, strict=True):
        assert found == expected


def test_the_event_loop_does_not_wait_for_a_disk_that_stalls():
    """Not until the write has ended, and not at all after a few such writes."""
    writer = RaftLogWriterThread()
    for _ in range(CONSECUTIVE_SLOW_LOG_WRITES_MAX):
        disk = threading.Event()
        assert not writer.run(lambda event, seconds: event.wait(seconds), disk, 10)
        disk.set()
        assert writer.finish() is None
    assert not writer.run(lambda _entry, _state: 1 / 0, None, None)
    assert isinstance(writer.finish(), ZeroDivisionError)


@pytest.mark.parametrize("has_ended", [False, True])
async def test_writer_thread_notifies_the_event_loop_when_a_slow_write_finishes(has_ended):
    """Also if it has ended just before the loop asks."""
    writer, disk, heard = RaftLogWriterThread(), threading.Event(), trio.Event()
    assert not writer.run(lambda event, seconds: event.wait(seconds), disk, 10)
    if has_ended:
        disk.set()
        writer.finish()
    writer.call_when_write_ends(heard.set)
    disk.set()
    with trio.fail_after(10):
        await heard.wait()
    assert writer.finish() is None


async def idle_follower(nursery, beats=10, *, sleeps=True):
    bench = await follower(nursery, Writer())
    if not sleeps:
        bench.node._is_idle_follower = lambda: False
    await trio.sleep_until(next_aligned_wakeup_time(0.1) + 0.03)
    await hear_heartbeats(bench, beats)
    return bench


async def hear_heartbeats(bench, count):
    for _ in range(count):
        await trio.sleep(0.1)
        bench.hear(MessageType.HEARTBEAT, commit=1)


async def test_idle_follower_sleeps_through_most_ticks_but_counts_all(nursery, autojump_clock):
    bench, rounds = await idle_follower(nursery), []

    async def count_rounds():
        while True:
            rounds.append(await bench.node.wait_for_next_iteration())

    nursery.start_soon(count_rounds)
    ticks = bench.node._ticks
    await hear_heartbeats(bench, 100)
    assert bench.node._ticks == ticks + 100
    assert len(rounds) <= 40
    assert set(bench.transport.kinds()) == {MessageType.HEARTBEAT_RESP}


@pytest.mark.parametrize("beats", range(10, 15))
async def test_sleeping_through_ticks_does_not_move_an_election(nursery, autojump_clock, beats):
    waits = []
    for sleeps in (False, True):
        bench = await idle_follower(nursery, beats, sleeps=sleeps)
        bench.node._raw._raft.randomized_election_timeout, began = 10, trio.current_time()
        await bench.transport.wait_for(MessageType.PRE_VOTE)
        waits.append(trio.current_time() - began)
    assert waits[0] == pytest.approx(waits[1])


@pytest.mark.parametrize("beats", range(10, 15))
async def test_idle_follower_replays_few_ticks_after_a_stall(nursery, autojump_clock, beats):
    bench = await idle_follower(nursery, beats)
    autojump_clock.jump(60)
    await wait_all_tasks_blocked()
    assert bench.node._raw.election_elapsed == 5


@pytest.mark.parametrize("beats", range(10, 15))
async def test_the_next_tick_reports_an_entry_at_an_idle_follower(nursery, autojump_clock, beats):
    bench = await idle_follower(nursery)
    changed = bench.node.next_change()
    await hear_heartbeats(bench, beats)
    assert not changed.is_set()
    bench.append(FIRST, commit=2)
    assert acknowledged(bench) == [2]
    await trio.sleep(0.1)
    assert changed.is_set()
