"""A member that catches up: what it stores, when it may vote, and who may log in."""

from types import SimpleNamespace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.member import Member
from kingbus.cluster.node.errors import LearnerNotCaughtUpError
from kingbus.cluster.node.lag import CATCHING_UP_THRESHOLD_ENTRIES
from kingbus.cluster.storage.layout import LOGIN_BARRIER_INDEX_FILE
from kingbus.daemon.freshness import OutdatedAccountsLoginGate
from kingbus.raft.types import Entry, Message, MessageType
from tests.support.node.single_driver import TERM, Bench

LAST = 2 * CATCHING_UP_THRESHOLD_ENTRIES
LOG = [Entry(term=1, index=index) for index in range(1, LAST + 1)]


def with_learner(learner):
    members = (Member(id=n, name=f"n{n}", peer_urls=(f"http://h:{n}",), learner=n == learner) for n in (1, 2, 3, 4))
    return Cluster(cluster_id=7, index=0, members=tuple(members))


async def follower(nursery, **options):
    bench = Bench(**options)
    await nursery.start(bench.node.run)
    bench.hear(MessageType.HEARTBEAT)
    await wait_all_tasks_blocked()
    return bench


async def leader(nursery, next_to_apply):
    """Its peers store everything at once; 4 is a learner."""
    bench = Bench(entries=LOG, applied=LAST, cluster=with_learner(4))
    await nursery.start(bench.node.run)
    await bench.elect()

    async def answer():
        while True:
            for peer in (2, 3, 4):
                for kind, index in (
                    (MessageType.APP_RESP, bench.log.last_index()),
                    (MessageType.HEARTBEAT_RESP, next_to_apply.get(peer, 0)),
                ):
                    bench.node.receive([Message(kind, to=1, from_=peer, term=TERM, index=index)])
            await trio.sleep(0.1)

    nursery.start_soon(answer)
    await trio.sleep(2)
    return bench.node


async def test_low_disk_space_delays_backlog_entries_but_not_new_entries(nursery, autojump_clock):
    bench = await follower(nursery)
    bench.node.intake.must_wait = lambda _size: True
    bench.append(LOG[0])
    bench.append(*LOG[1:], commit=LAST)
    await trio.sleep(0.3)
    assert bench.log.last_index() == 1

    bench.node.intake.must_wait = lambda _size: False
    await trio.sleep(0.3)
    assert bench.node.applied == LAST


@pytest.mark.parametrize("learner", [1, 4])
async def test_slow_applying_is_reported_but_delays_appends_only_on_a_learner(nursery, autojump_clock, learner):
    applies = trio.Event()
    room = SimpleNamespace(for_state=applies.wait)
    bench = await follower(nursery, cluster=with_learner(learner), room=room)
    bench.append(*LOG, commit=LAST)
    bench.hear(MessageType.HEARTBEAT)
    await wait_all_tasks_blocked()
    answers = [each for each in bench.transport.sent if each.type is MessageType.HEARTBEAT_RESP]
    assert [each.index for each in answers] == [0, 1]
    assert (bench.log.last_index() < LAST) == (learner == 1)

    applies.set()
    await wait_all_tasks_blocked()
    assert bench.node.applied == LAST


async def test_a_learner_becomes_a_voter_only_after_it_has_applied_the_log(nursery, autojump_clock):
    next_to_apply = {4: 10}
    node = await leader(nursery, next_to_apply)
    with pytest.raises(LearnerNotCaughtUpError):
        await node.membership.promote(4)
    with pytest.raises(LearnerNotCaughtUpError):
        await node.membership.replace(3, "n4")

    next_to_apply.clear()
    await trio.sleep(0.2)
    await node.membership.promote(4)
    assert (await node.membership.add("n5", ["http://h:5"])).promote
    assert (await node.membership.replace(3, "n6", ["http://h:6"])).promote
    assert node.cluster.voters == (1, 2, 4)


async def test_logins_are_refused_while_the_member_is_far_behind_even_after_a_restart(
    nursery, autojump_clock, tmp_path
):
    def logins_at(bench):
        view = SimpleNamespace(state=lambda: SimpleNamespace(members={1}), other_members=lambda: [2])
        directory = SimpleNamespace(path=tmp_path, write_file=lambda name, data: (tmp_path / name).write_bytes(data))
        made = OutdatedAccountsLoginGate(bench.node, view, directory, runner=bench.runner, is_disk_full=bool)
        nursery.start_soon(made.run)
        return made

    bench = await follower(nursery)
    logins = logins_at(bench)
    assert await logins.wait(), "without a leader's word, it serves what it has"
    await trio.sleep(5)  # The task that writes the file now waits for a change.
    bench.append(LOG[0], commit=LAST)
    await wait_all_tasks_blocked()
    assert not await logins.wait()

    restarted = await follower(nursery, entries=LOG[:1], applied=1)
    logins = logins_at(restarted)
    assert not await logins.wait()
    restarted.append(*LOG[1:], commit=LAST)
    assert await logins.wait()
    await trio.sleep(1)
    assert not (tmp_path / LOGIN_BARRIER_INDEX_FILE).exists()
