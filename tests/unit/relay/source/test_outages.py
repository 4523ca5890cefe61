"""A follower believes a leader's check of the source only if it is newer than the last outage."""

from types import SimpleNamespace

import trio

from kingbus.failover.channel.locks import RELAY_SILENCE_SECONDS
from kingbus.relay.source.reach.monitor import SourceProbeRpc
from kingbus.relay.source.reach.outages import LEADERLESS_OUTAGE_SECONDS, LeaderlessPeriodTracker


async def test_a_question_from_before_an_outage_proves_nothing(mock_clock):
    outages, sent = LeaderlessPeriodTracker(lambda: True), []

    async def probe(_address):
        await trio.lowlevel.checkpoint()
        return "unresolved"

    async def call(_member, _method, body, **_):
        sent.append(body)
        return SimpleNamespace(status=200, body=await rpc.handle_probe_request(1, body))

    monitor = SimpleNamespace(outages=outages, probe_source_liveness=probe, is_checked_since_outage=lambda: True)
    rpc = SourceProbeRpc(SimpleNamespace(call=call), lambda _: monitor)
    for _ in range(2):
        assert [await rpc.ask("", 2, "", 1) for _ in range(2)] == ["unresolved"] * 2
        assert outages.is_checked()
        mock_clock.jump(2 * LEADERLESS_OUTAGE_SECONDS)
        await rpc.handle_probe_request(1, sent[-1])
        assert not outages.is_checked()


def test_the_emergency_exit_waits_longer_than_a_time_without_a_leader_that_counts_as_an_election():
    assert RELAY_SILENCE_SECONDS > LEADERLESS_OUTAGE_SECONDS
