"""A purge that is due waits for readers, and the receiver waits with it."""

import json

import pytest
import trio

from kingbus.relay.retention.gate import DRAIN_BYTES, PullFacts
from kingbus.relay.retention.readers import Reader
from kingbus.relay.state.retention import RetentionPolicy
from tests.support.relay.purger import Rig, look, running


def archiver(file, position=4):
    return Reader(0, "archive", "the archive", file, position)


def full_rig(**options):
    """A rig with a backlog, whose reserve holds only the open file."""
    rig = Rig(**options)
    rig.default.facts = PullFacts(lag_seconds=3600)
    rig.reserve_for(1)
    return rig


async def test_purge_follows_the_reader_and_the_status_names_it(autojump_clock):
    rig = full_rig()
    gate = rig.default.gate
    async with running(rig):
        for position in range(4, 20):
            rig.default.reading = [archiver(2, position)]
            await trio.sleep(5)
            assert rig.files == rig.all[1:]
            assert not gate.admits(1)
        assert [each.code for each in gate.problems("db1:3306")] == ["pull-held", "pull-slowed"]
        rig.default.facts = PullFacts(lag_seconds=20)
        (slowed,) = gate.problems("db1:3306")
        assert "waits for the archive" in slowed.text
        rig.default.reading = [archiver(4)]
        await trio.sleep(1)
        assert rig.files == rig.all[3:]
        assert gate.admits(1)
        await look()
        assert not list(gate.problems("db1:3306"))


def replica(name, position):
    return Reader(0, name, f"replica {name}", 1, position)


async def pull(rig, readers, seconds=100):
    """Offer a batch every second, and return how many were refused. `readers` takes a growing position."""
    refused = 0
    rig.default.reading = readers(4)
    async with running(rig):
        for second in range(seconds):
            rig.default.reading = readers(5 + second)
            await trio.sleep(1)
            refused += not rig.default.gate.admits(1)
    return refused


@pytest.mark.parametrize(
    "readers",
    [
        pytest.param(lambda at: [replica("a", at)], id="one"),
        pytest.param(lambda at: [replica(name, at) for name in "abc"], id="several"),
        pytest.param(lambda at: [replica(f"port {at // 7}", at)], id="reconnects"),
    ],
)
async def test_replicas_share_one_allowance(readers, autojump_clock):
    rig = full_rig()
    assert await pull(rig, readers) in {25, 26}
    assert rig.files == rig.all[3:]


@pytest.mark.parametrize("has_restarted", [False, True])
async def test_new_leader_waits_only_for_the_rest_of_the_allowance(has_restarted, autojump_clock):
    rig = full_rig(others=(2,))
    rig.members.says(2, allowance_spent=20 * has_restarted)
    if not has_restarted:
        await rig.purger.answer_retention_rpc(2, json.dumps({"replicas": [], "allowance_spent": 20}).encode())
    assert await pull(rig, lambda at: [replica("a", at)]) in {5, 6}
    assert rig.members.told[-1]["allowance_spent"] >= 25


async def test_replica_that_the_archive_can_serve_is_not_waited_for(autojump_clock):
    rig = full_rig()
    rig.default.is_served_from_archive = True
    assert await pull(rig, lambda at: [replica("a", at), archiver(4)]) == 0


async def test_stalled_archive_is_waited_for_and_the_status_says_why(autojump_clock):
    rig = full_rig()
    assert await pull(rig, lambda _: [archiver(1)], seconds=1000) == 1000
    assert rig.files == rig.all
    (held,) = rig.default.gate.problems("db1:3306")
    assert (held.code, held.cause) == ("pull-held", "the upload to the archive makes no progress")


async def test_archive_is_not_waited_for_once_the_source_may_expire_what_the_relay_lacks(autojump_clock):
    rig = full_rig()
    rig.default.facts = PullFacts(lag_seconds=83000, source_keeps_seconds=86400)
    assert await pull(rig, lambda _: [archiver(1)], seconds=5) == 0
    assert rig.files == rig.all[3:]


async def test_stalled_archive_gives_way_to_replicas_if_the_source_may_drop_files_at_any_time(autojump_clock):
    rig = full_rig()
    rig.default.facts = PullFacts(lag_seconds=3600, is_retention_hidden=True)
    rig.default.is_served_from_archive = True
    assert await pull(rig, lambda at: [replica("a", at), archiver(1)]) in {34, 35, 36}


async def test_archive_is_waited_for_although_the_allowance_is_spent(autojump_clock):
    rig = full_rig()
    assert await pull(rig, lambda at: [replica("a", at), archiver(2, at)]) == 100
    rig.purger.backpressure.allowance.spent = 30
    assert await pull(rig, lambda at: [replica("a", at), archiver(2, 100 + at)]) == 100
    assert rig.files == rig.all[1:]


async def test_reader_of_another_member_is_waited_for_until_it_stalls(autojump_clock):
    rig = Rig(others=(2,))
    rig.default.facts = PullFacts(lag_seconds=3600)
    readers = [Reader(0, "cdc/7", "replica cdc", 1, 120)]
    rig.members.says(2, first_needed=rig.index_of(4), readers=readers)
    async with running(rig):
        await trio.sleep(5)
        assert (rig.files, rig.default.gate.waits_for) == (rig.all, ["replica cdc"])
        await look()
        assert (rig.files, rig.default.gate.admits(1)) == (rig.all[3:], True)


async def test_wait_ends_as_soon_as_a_commit_may_wait(autojump_clock):
    rig = full_rig()
    rig.default.reading = [archiver(1)]
    async with running(rig):
        await trio.sleep(1)
        assert rig.files == rig.all
        rig.default.facts = PullFacts(is_awaited=True)
        await trio.sleep(0.2)
        assert (rig.files, rig.default.gate.admits(1)) == (rig.all[3:], True)


async def test_reader_that_stalled_long_ago_delays_nothing(autojump_clock):
    rig = Rig()
    rig.default.facts, rig.default.reading = PullFacts(lag_seconds=0), [replica("a", 4)]
    async with running(rig):
        await look()
        rig.reserve_for(1)
        await trio.sleep(1.5)
        assert rig.files == rig.all[3:]


async def test_what_a_dying_source_has_sent_passes_a_closed_gate(autojump_clock):
    rig = full_rig()
    rig.default.reading = [archiver(1)]
    async with running(rig):
        await trio.sleep(1)
        rig.default.gate.note_poll()
        assert not rig.default.gate.admits(1)
        await trio.sleep(5)
        assert [rig.default.gate.admits(DRAIN_BYTES // 2) for _ in range(3)] == [True, True, False]


async def test_purge_by_age_spares_the_file_of_a_client_without_a_uuid(autojump_clock):
    rig = Rig(policy=RetentionPolicy(file_age_seconds_max=10))
    rig.now, rig.default.reading = 5000, [Reader(0, "cdc/7", "replica cdc", 2, 120)]
    async with running(rig):
        await look()
        assert rig.files == rig.all[1:]
