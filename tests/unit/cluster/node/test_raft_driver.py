"""One node by itself, on a virtual clock: time, and the order of disk and messages."""

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from kingbus.base.membership.cluster import ChangeKind, Cluster, MemberChange
from kingbus.base.membership.member import Member
from kingbus.cluster.node.changes import to_conf_change
from kingbus.cluster.node.core import initial_hard_state
from kingbus.cluster.node.errors import (
    EntryTooLargeError,
    NoLeaderError,
    NotLeaderError,
    RestartError,
    StaleDataDirectoryError,
)
from kingbus.cluster.node.status import Removed
from kingbus.raft.types import ConfState, Entry, EntryType, HardState, Message, MessageType, Snapshot
from kingbus.transport.codec import ENTRY_BYTES_MAX
from tests.support.memory_node import Disk, MemoryLog
from tests.support.node.single_driver import ELECTION_SECONDS, VOTERS, Bench


async def test_raft_ticks_are_scheduled_at_absolute_times(nursery, autojump_clock):
    """Over a long time no tick is lost and none is added, whatever each pass takes."""
    bench = Bench()
    nursery.start_soon(bench.node.run)
    began = trio.current_time()
    await trio.sleep(60.05)

    assert bench.node._ticks == pytest.approx((trio.current_time() - began) / 0.1, abs=1)


async def test_pre_vote_starts_within_two_election_timeouts_without_a_leader(nursery, autojump_clock):
    """Between one and two election timeouts a lonely voter asks the others."""
    bench = Bench()
    nursery.start_soon(bench.node.run)
    began = trio.current_time()
    await bench.transport.wait_for(MessageType.PRE_VOTE)

    waited = trio.current_time() - began
    assert ELECTION_SECONDS <= waited <= 2 * ELECTION_SECONDS + 0.2


async def test_a_long_process_stall_does_not_trigger_an_election(nursery, mock_clock):
    """A process that stood still for a minute hears its leader before it takes it for dead."""
    bench = Bench()
    nursery.start_soon(bench.node.run)
    await wait_all_tasks_blocked()
    bench.hear(MessageType.HEARTBEAT)
    await wait_all_tasks_blocked()
    assert bench.node.status().leader_id == 2
    mock_clock.jump(60)
    await wait_all_tasks_blocked()

    assert bench.node.status().leader_id == 2
    assert MessageType.PRE_VOTE not in bench.transport.kinds()
    assert MessageType.VOTE not in bench.transport.kinds()


async def test_append_is_acknowledged_only_after_it_is_written_to_disk(nursery, autojump_clock):
    """While a write hangs, heartbeats are answered; the append is acknowledged only after it."""
    bench = Bench()
    nursery.start_soon(bench.node.run)
    bench.hear(MessageType.HEARTBEAT)
    await wait_all_tasks_blocked()
    bench.transport.sent.clear()
    bench.runner.close()
    bench.append(Entry(1, 1, data=b"x"))
    await wait_all_tasks_blocked()
    bench.hear(MessageType.HEARTBEAT, context=b"7")
    await wait_all_tasks_blocked()

    assert bench.transport.kinds() == [MessageType.HEARTBEAT_RESP]
    assert bench.disk.entries == []
    bench.runner.opened.set()
    await wait_all_tasks_blocked()
    assert bench.transport.kinds()[1:] == [MessageType.APP_RESP]
    assert bench.transport.sent[1].index == 1
    assert bench.disk.entries == [Entry(1, 1, data=b"x")]


async def test_vote_is_sent_only_after_it_is_written_to_disk(nursery, autojump_clock):
    """No vote leaves before term and vote are durable."""
    bench = Bench()
    nursery.start_soon(bench.node.run)
    await wait_all_tasks_blocked()
    bench.runner.close()
    bench.node.receive([Message(MessageType.VOTE, to=1, from_=3, term=4)])
    await wait_all_tasks_blocked()
    assert bench.transport.sent == []

    bench.runner.opened.set()
    await wait_all_tasks_blocked()
    [answer] = bench.transport.sent
    assert (answer.type, answer.to, answer.reject) == (MessageType.VOTE_RESP, 3, False)
    assert (bench.disk.hard_state.term, bench.disk.hard_state.vote) == (4, 3)


async def test_commit_index_is_persisted_lazily_when_the_node_is_idle(nursery, autojump_clock):
    """It needs no sync of its own; after a second of quiet it is written."""
    bench = Bench()
    nursery.start_soon(bench.node.run)
    bench.append(Entry(1, 1, data=b"x"))
    await wait_all_tasks_blocked()
    writes = bench.log.writes
    bench.hear(MessageType.HEARTBEAT, commit=1)
    await wait_all_tasks_blocked()
    assert bench.machine.data == [b"x"]
    assert bench.log.writes == writes

    for _ in range(30):
        await trio.sleep(0.1)
        bench.hear(MessageType.HEARTBEAT, commit=1)
    assert bench.disk.hard_state.commit == 1


async def test_an_exception_in_the_state_machine_stops_the_node(autojump_clock):
    """What apply raises is what run raises, by itself and not within a group."""
    bench = Bench()

    def apply(_batch):
        raise ZeroDivisionError

    bench.machine.apply = apply
    bench.append(Entry(1, 1, data=b"x"), commit=1)
    with pytest.raises(ZeroDivisionError):
        await bench.node.run()


@pytest.mark.parametrize("form", ["duplicate", "unreadable"])
async def test_invalid_committed_conf_change_is_applied_as_a_no_op(nursery, autojump_clock, form):
    """A committed change that the membership does not allow is passed over by every node alike."""
    bench = Bench()
    nursery.start_soon(bench.node.run)
    twin = Member(id=9, name="n2", peer_urls=("http://h:9",))
    change = to_conf_change(MemberChange(kind=ChangeKind.ADD, member=twin)).encode()
    if form == "unreadable":
        change = change[:-3] + b"\xff\xff\xff"
    before = bench.node.cluster
    bench.append(Entry(1, 1, EntryType.CONF_CHANGE_V2, change), Entry(1, 2, data=b"x"), commit=2)
    await wait_all_tasks_blocked()

    assert bench.node.applied == 2
    assert bench.node.cluster == before
    assert bench.node._raw.conf_state == ConfState(voters=VOTERS)
    assert bench.disk.members == before.to_record()


async def test_an_applied_conf_change_updates_state_machine_core_log_and_transport(nursery, autojump_clock):
    """Machine, core, log and transport all go by the new membership after the change."""
    bench = Bench()
    nursery.start_soon(bench.node.run)
    member = Member(id=9, name="n9", peer_urls=("http://h:9",), learner=True)
    change = to_conf_change(MemberChange(kind=ChangeKind.ADD, member=member)).encode()
    bench.append(Entry(1, 1, EntryType.CONF_CHANGE_V2, change), commit=1)
    await wait_all_tasks_blocked()
    state = ConfState(voters=VOTERS, learners=(9,))

    assert Cluster.from_record(bench.disk.members) == bench.node.cluster
    assert bench.node._raw.conf_state == state
    assert bench.log.conf == (1, state)
    assert bench.transport.clusters[-1].get(9) == member


def replacing(index, old, new):
    """The entry that replaces a voter by a new one."""
    member = Member(id=new, name=f"n{new}", peer_urls=(f"http://h:{new}",))
    change = MemberChange(kind=ChangeKind.REPLACE, member=member, replaced=old)
    return Entry(1, index, EntryType.CONF_CHANGE_V2, to_conf_change(change).encode())


async def test_member_replacement_stays_in_joint_consensus_until_the_leave_entry_is_applied(nursery, autojump_clock):
    """Both halves are on the disk, and a restart goes on with both; then the old one is removed."""
    bench = Bench()
    nursery.start_soon(bench.node.run)
    bench.append(replacing(1, 3, 9), commit=1)
    await wait_all_tasks_blocked()
    joint = ConfState(voters=(1, 2, 9), voters_outgoing=VOTERS, auto_leave=True)
    assert bench.node._raw.conf_state == joint
    assert bench.log.conf == (1, joint)
    assert bench.transport.clusters[-1].get(3) is not None

    again = Bench(cluster=Cluster.from_record(bench.disk.members), disk=bench.disk)
    assert again.node._raw.conf_state == joint
    nursery.start_soon(again.node.run)
    again.append(Entry(1, 2, EntryType.CONF_CHANGE_V2), Entry(1, 3, data=b"x"), commit=3)
    await wait_all_tasks_blocked()
    assert again.node._raw.conf_state == ConfState(voters=(1, 2, 9))
    assert list(again.disk.members.removed) == [3]
    assert again.transport.clusters[-1].get(3) is None
    assert not again.node.cluster.is_joint

    # Nothing is joint any more: another such entry is passed over.
    again.append(Entry(1, 4, EntryType.CONF_CHANGE_V2), commit=4)
    await wait_all_tasks_blocked()
    assert again.node.applied == 4
    assert again.node._raw.conf_state == ConfState(voters=(1, 2, 9))


async def test_sole_new_voter_cannot_elect_itself_during_joint_consensus(nursery, autojump_clock):
    """While the old half still counts, the only voter of the new one waits as any follower does."""
    learner = Member(id=1, name="n1", peer_urls=("http://h:1",), learner=True)
    voter = Member(id=2, name="n2", peer_urls=("http://h:2",))
    cluster = Cluster(cluster_id=7, members=(learner, voter))
    change = MemberChange(kind=ChangeKind.REPLACE, member=learner.promoted(), replaced=2)
    bench = Bench(cluster=cluster.apply(1, change))
    assert bench.node.cluster.voters == (1,)
    nursery.start_soon(bench.node.run)
    await trio.sleep(ELECTION_SECONDS / 2)
    assert bench.node.role == "follower"
    await trio.sleep(3 * ELECTION_SECONDS)
    assert bench.node.role == "candidate"


def adding(index, number):
    """The entry that adds a voter."""
    member = Member(id=number, name=f"n{number}", peer_urls=(f"http://h:{number}",))
    change = to_conf_change(MemberChange(kind=ChangeKind.ADD, member=member))
    return Entry(1, index, EntryType.CONF_CHANGE_V2, change.encode())


async def test_joining_node_keeps_the_current_member_list_while_replaying_older_conf_changes(nursery, autojump_clock):
    """While it applies the log's old memberships it keeps talking to the members of today."""
    today = Cluster(
        cluster_id=7, index=3, members=tuple(Member(id=n, name=f"n{n}", peer_urls=("http://new:1",)) for n in VOTERS)
    )
    bench = Bench(members=(), foreseen=today)
    nursery.start_soon(bench.node.run)
    bench.append(adding(1, 2), adding(2, 3), adding(3, 1), commit=2)
    await wait_all_tasks_blocked()
    assert len(bench.node.cluster) == 2
    assert set(bench.transport.clusters) == {today}

    bench.hear(MessageType.HEARTBEAT, commit=3)
    await wait_all_tasks_blocked()
    assert bench.transport.clusters[-1] == bench.node.cluster
    assert bench.node.cluster.get(1).peer_urls == ("http://h:1",)


async def test_node_stops_after_applying_its_own_removal(autojump_clock):
    """run() returns Removed, and the machine has kept the membership without it."""
    bench = Bench()
    gone = MemberChange(kind=ChangeKind.REMOVE, member=bench.node.cluster.get(1))
    change = to_conf_change(gone).encode()
    bench.append(Entry(1, 1, EntryType.CONF_CHANGE_V2, change), commit=1)

    assert await bench.node.run() == Removed()
    assert list(bench.disk.members.removed) == [1]


async def test_new_leader_is_ready_only_after_applying_an_entry_of_its_term(nursery, autojump_clock):
    """While a new leader still applies what others had committed, it is not ready."""
    old = [Entry(1, index, data=b"x" * 100) for index in range(1, 4)]
    bench = Bench(entries=old, apply_bytes_max=50)  # one entry at a time
    ready = []
    apply = bench.machine.apply

    def watched(batch):
        ready.append(bench.node.leadership.is_ready)
        apply(batch)

    bench.machine.apply = watched
    nursery.start_soon(bench.node.run)
    await wait_all_tasks_blocked()
    await bench.elect()
    bench.hear(MessageType.APP_RESP, term=2, index=4)
    await wait_all_tasks_blocked()

    assert bench.node.applied == 4
    assert ready == [False] * 4
    assert bench.node.leadership.term == 2


async def test_state_machine_finishes_deferred_work_before_applying_more_entries(nursery, autojump_clock):
    """In turns of the event loop of their own."""
    bench = Bench(apply_bytes_max=50)
    apply, done = bench.machine.apply, []

    def postponing(batch):
        apply(batch)
        done.append("apply")
        bench.machine.has_postponed = True

    def do_postponed():
        done.append("postponed")
        bench.machine.has_postponed = done[-2:] != ["postponed"] * 2

    bench.machine.apply, bench.machine.run_one_postponed_task = postponing, do_postponed
    nursery.start_soon(bench.node.run)
    bench.append(*(Entry(1, index, data=b"x" * 100) for index in (1, 2)), commit=2)
    await wait_all_tasks_blocked()
    assert done == ["apply", "postponed", "postponed"] * 2


async def test_a_follower_refuses_proposals_and_membership_changes_and_names_the_leader(nursery, autojump_clock):
    """Proposals and changes are refused with the leader's id; reads end in NoLeaderError."""
    bench = Bench()
    nursery.start_soon(bench.node.run)
    bench.hear(MessageType.HEARTBEAT)
    await wait_all_tasks_blocked()
    node = bench.node
    for attempt in (
        node.propose(b"x"),
        node.membership.add("n9", ["http://h:9"]),
        node.membership.remove(3),
        node.membership.promote(3),
        node.membership.update(3, ["http://h:9"]),
        node.handover.transfer(3),
    ):
        with pytest.raises(NotLeaderError) as caught:
            await attempt
        assert caught.value.leader_id == 2
    assert bench.transport.kinds() == [MessageType.HEARTBEAT_RESP]

    began = trio.current_time()
    with pytest.raises(NoLeaderError):
        await node.read_index()
    assert trio.current_time() - began == pytest.approx(2 * ELECTION_SECONDS)


async def test_entry_larger_than_the_transport_frame_limit_is_refused(nursery, autojump_clock):
    """Nothing enters the log that could never be sent to a peer."""
    bench = Bench()
    with pytest.raises(EntryTooLargeError):
        bench.node.propose_without_waiting(b"x" * (ENTRY_BYTES_MAX + 1))


async def test_incoming_raft_message_queue_is_bounded(nursery, autojump_clock):
    """Messages beyond the limit are dropped; large appends make the lane wait for room."""
    bench = Bench()
    for _ in range(5000):
        bench.hear(MessageType.HEARTBEAT)
    assert len(bench.node._inbox) == 4096
    bench = Bench()
    bench.append(*(Entry(1, index, data=b"x" * (9 << 20)) for index in range(1, 5)))
    with trio.move_on_after(1) as scope:
        await bench.node.wait_room()
    assert scope.cancelled_caught

    nursery.start_soon(bench.node.run)
    with trio.fail_after(1):
        await bench.node.wait_room()


async def test_node_without_snapshot_support_ignores_a_peers_snapshot(nursery, autojump_clock):
    """A node whose log is never cut has nothing to install one with."""
    bench = Bench()
    nursery.start_soon(bench.node.run)
    bench.hear(MessageType.SNAP, snapshot=Snapshot(50, 1, ConfState(voters=VOTERS)))
    await wait_all_tasks_blocked()

    assert bench.node.status().committed == 0


def test_at_startup_the_commit_index_is_raised_to_the_applied_index():
    """Applied but not recorded as committed counts as committed; beyond the log it is refused."""
    log = MemoryLog(Disk(entries=[Entry(1, index) for index in range(1, 11)]))
    recorded = HardState(3, 2, 4)

    assert initial_hard_state(recorded, applied=7, log=log) == HardState(3, 2, 7)
    assert initial_hard_state(recorded, applied=2, log=log) == recorded
    with pytest.raises(RestartError, match=r"ends at index 10.*11"):
        initial_hard_state(recorded, applied=11, log=log)
    log.compact(8)
    with pytest.raises(RestartError, match="begins at index 9"):
        initial_hard_state(HardState(3, 2, 9), applied=7, log=log)


async def test_sole_voter_starts_only_one_election_while_its_disk_is_slow(nursery, autojump_clock):
    """Its vote for itself waits for the disk, however long; no tick begins the election anew."""
    bench = Bench(members=(1,))
    bench.runner.close()
    nursery.start_soon(bench.node.run)
    await trio.sleep(ELECTION_SECONDS * 0.9)

    assert bench.node.status().term == 1
    bench.runner.opened.set()
    await wait_all_tasks_blocked()
    assert bench.node.role == "leader"


async def test_heartbeat_with_a_commit_index_past_the_log_end_signals_a_stale_data_directory(autojump_clock):
    """Its heartbeat commits what this member had acknowledged: an older copy was put back."""
    bench = Bench(entries=[Entry(1, index) for index in (1, 2, 3)], applied=3)
    bench.hear(MessageType.HEARTBEAT, commit=3)
    bench.hear(MessageType.HEARTBEAT, commit=5)

    with pytest.raises(StaleDataDirectoryError, match="log here ends at index 3"):
        await bench.node.run()


async def test_learner_accepts_leadership_transfer_once_its_promotion_is_applied(nursery, autojump_clock):
    """The first request to lead may come while the promotion is not applied yet."""
    members = (
        Member(id=1, name="n1", peer_urls=("http://h:1",), learner=True),
        *(Member(id=n, name=f"n{n}", peer_urls=(f"http://h:{n}",)) for n in VOTERS[1:]),
    )
    cluster = Cluster(cluster_id=7, index=0, members=members)
    bench = Bench(cluster=cluster)
    nursery.start_soon(bench.node.run)
    change = MemberChange(kind=ChangeKind.PROMOTE, member=members[0])
    bench.append(Entry(1, 1, EntryType.CONF_CHANGE_V2, to_conf_change(change).encode()), commit=1)
    for _ in range(2):  # the leader repeats it with every tick
        bench.hear(MessageType.TIMEOUT_NOW)
        await wait_all_tasks_blocked()

    assert bench.node.status().term == 2
    assert MessageType.VOTE in bench.transport.kinds()
