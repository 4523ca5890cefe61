"""The receiver follows a replication group of which it was told one member."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from kingbus.mysql.protocol import programs
from kingbus.relay.source import polling as watch
from kingbus.relay.source.choice import inquiry
from kingbus.relay.source.choice.inputs import SourceDecisionContext
from kingbus.relay.source.monitor import group_role
from kingbus.relay.sql import system_variables
from kingbus.relay.sql.source_list import ReplicaFailoverNode
from tests.support.source import scripted_source
from tests.support.source.scripted_source import A_TEXT, Pull, ScriptedSource, one_file, pulling, serving, source_of


def see(source: ScriptedSource, members: list[ScriptedSource], *, is_cut_off: bool = False) -> None:
    """What a member tells of its group. One that is cut off cannot reach the others."""
    source.properties.nodes = [
        ReplicaFailoverNode(
            name=each.address,
            host="127.0.0.1",
            port=int(each.address.rpartition(":")[2]),
            is_up=not is_cut_off,
            leads=each is members[0],
            is_asked=each is source,
        )
        for each in members
    ]


@asynccontextmanager
async def pulling_from_a_group() -> AsyncIterator[tuple[Pull, ScriptedSource, ScriptedSource]]:
    """A receiver that pulls from the first member and knows nothing but its address; and both."""
    file = one_file()
    first, other = (source_of(file, executed=f"{A_TEXT}:1-2") for _ in range(2))
    async with serving(other), pulling(first) as pull:
        for each in (first, other):
            see(each, [first, other])
        await pull.until_whole(file)
        await pull.until(lambda: other.address in str(pull.node.state.source.variables), "the list")
        yield pull, first, other


@pytest.fixture(autouse=True)
def _asks_often(monkeypatch: pytest.MonkeyPatch) -> None:
    """The servers here are kingbus's listeners, which tell only MySQL servers of their group."""
    monkeypatch.setattr(watch, "ASK_SECONDS", 0.02)
    monkeypatch.setattr(group_role, "RETRY_SECONDS", 0.05)
    monkeypatch.setattr(inquiry, "LAG_PAUSE_SECONDS", 0.01)
    monkeypatch.setattr(programs, "is_server", lambda attributes: True)
    monkeypatch.setattr(scripted_source, "SHORT", replace(scripted_source.SHORT, error_retry_delay_seconds=3600))


async def test_receiver_switches_to_another_group_member_when_its_source_stops() -> None:
    async with pulling_from_a_group() as (pull, first, other):
        assert first.server is not None
        await first.server.stop()
        await pull.until(lambda: other.requests, "a dump of the other member")
        await pull.until_status("running")
        assert pull.receiver.status().address == other.address


async def test_receiver_leaves_a_partitioned_group_replication_member_that_still_responds() -> None:
    """It would look like a source on which nothing happens. It is not returned to by itself."""
    async with pulling_from_a_group() as (pull, first, other):
        see(other, [other, first])
        see(first, [first, other], is_cut_off=True)
        await pull.until(lambda: other.requests, "a dump of the other member")
        await pull.until_status("running")
        see(first, [other, first])
        asked = len(first.requests)
        other.end()
        await pull.until(lambda: len(other.requests) == 2, "the next dump")
        assert len(first.requests) == asked


async def test_receiver_resumes_automatically_when_the_group_regains_its_majority() -> None:
    """For whom the receiver would wait, as long as it takes."""
    async with pulling_from_a_group() as (pull, first, other):
        for each in (first, other):
            see(each, [first, other], is_cut_off=True)
        await pull.until(lambda: pull.receiver.status().decision_code == "cut-off")
        await pull.until_status("connecting", f"{other.address}: it is UNREACHABLE")
        login = inquiry.SourceLoginParameters(config=pull.config(first.address), address=first.address)
        (found,) = await pull.receiver.candidates.rank_failover_candidates(
            [login], SourceDecisionContext(is_failover=True)
        )
        assert found.verdict == "unreachable"
        for each in (first, other):
            see(each, [first, other])
        await pull.until_status("running")


async def test_writable_server_that_left_the_group_is_not_chosen_automatically(monkeypatch: pytest.MonkeyPatch) -> None:
    """Not even if no other answers; only if an operator chooses it, and then it is no member."""
    for name, value in {"super_read_only": "OFF", "group_replication_group_name": "g"}.items():
        monkeypatch.setitem(
            system_variables.SYSTEM_VARIABLE_DEFINITIONS, name, system_variables._define_constant_variable(value)
        )
    async with pulling_from_a_group() as (pull, first, other):
        see(first, [])
        await pull.until(lambda: other.requests, "a dump of the other member")
        assert other.server is not None
        await other.server.stop()
        await pull.until_status("connecting", "outside of its replication group")
        assert len(first.requests) == 1
        await pull.fail_over(first.address)
        await pull.until(lambda: len(first.requests) == 2, "a dump of the chosen one")
        await pull.until_status("running")
        assert "replication_group" not in pull.node.state.source.variables


async def test_receiver_uses_a_server_outside_the_replication_group_if_explicitly_configured() -> None:
    """Nobody may write there yet, as at a member that was stopped; but it never was a member."""
    async with pulling_from_a_group() as (pull, first, other):
        replica = source_of(one_file(), executed=f"{A_TEXT}:1-2")
        async with serving(replica):
            pull.node.configure(pull.config(replica.address, first.address))
            await pull.until(lambda: replica.requests, "a dump of the chosen server")
            await pull.until_status("running")
            assert "replication_group" not in pull.node.state.source.variables
            replica.end()
            await pull.until(lambda: len(replica.requests) == 2, "the next dump")
            assert not other.requests


def elect(*members: ScriptedSource) -> None:
    """The first becomes the primary."""
    for each in members:
        see(each, list(members))


async def until_at(pull: Pull, member: ScriptedSource) -> None:
    def is_there() -> bool:
        status = pull.receiver.status()
        return (status.status, status.address) == ("running", member.address)

    await pull.until(is_there, f"a session with {member.address}")


def follows(pull: Pull) -> str:
    return group_role.group_role_to_follow(pull.node.state.source_config, pull.node.state.source)


async def test_receiver_follows_primary_elections_if_configured_with_the_primary() -> None:
    async with pulling_from_a_group() as (pull, first, other):
        await pull.until(lambda: follows(pull) == "primary", "its role")
        elect(other, first)
        await until_at(pull, other)
        elect(first, other)
        await until_at(pull, first)


async def test_receiver_stays_on_a_group_replication_secondary_until_it_becomes_primary() -> None:
    """Also if it is only stored as the first candidate, without a failover."""
    async with pulling_from_a_group() as (pull, first, other):
        pull.node.configure(pull.config(other.address))
        await until_at(pull, other)
        assert follows(pull) == "secondary"
        elect(other, first)
        await until_at(pull, first)


@pytest.mark.parametrize("trouble", ["behind", "stopped"])
async def test_receiver_keeps_its_session_when_the_new_group_primary_is_unusable(trouble: str) -> None:
    async with pulling_from_a_group() as (pull, first, _):
        await pull.until(lambda: follows(pull) == "primary", "its role")
        late = source_of(one_file(), executed=f"{A_TEXT}:1")
        async with serving(late):
            if trouble == "stopped":
                assert late.server is not None
                await late.server.stop()
            elect(late, first)
            await pull.until_status("running", "no primary of the replication group can be pulled")
            assert len(first.requests) == 1
            elect(first, late)
            await pull.until(lambda: not pull.receiver.status().error, "the warning to end")
