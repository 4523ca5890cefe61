"""What the leader reports of its source for replicas that are ahead of the relay."""

import json
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import trio

from kingbus.admin.api.errors import UnavailableError
from kingbus.admin.channels.source_report import UnreceivedGtidReporter, ask_leader_for_unreceived_gtids
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import HistoryDiffers, ReceiverSession, SourceChoice, SourceConfig
from kingbus.base.security.secrets import Secret
from kingbus.mysql.servers.server_info import SourceInfo, placeholder_source_info
from kingbus.relay.replicas.dump.source_reports import SourceStateReport
from kingbus.relay.state.relay_state import RelayState
from tests.support.relay_logs import gtids


class Leader:
    """It pulls from the second of two addresses."""

    last_idle_heartbeat_time = skipped_binlog_range = None

    def __init__(self) -> None:
        self.state = RelayState()
        self.state.executed = gtids("a:1-2")
        self.state.source_config = SourceConfig(addresses=["old:1", "db:1"], user="repl")
        self.state.source = ReceiverSession(member_id=1, source_uuid="a", source_address="db:1")
        self.asked: list[str] = []
        self.uuid = "a"
        self.reporter = UnreceivedGtidReporter(state=lambda: self.state, receiver=self, password_of=Secret)

    def status(self) -> SimpleNamespace:
        return SimpleNamespace(status="stopped")

    async def query_server_info(self, config: SourceConfig, _password: str) -> SourceInfo:
        self.asked += config.addresses
        await trio.sleep(1)
        if not self.uuid:
            raise KingbusError("no answer")
        sets = {"gtid_executed": gtids("a:1-3"), "gtid_owned": gtids("a:4")}
        return replace(placeholder_source_info("db:1"), server_uuid=self.uuid, **sets)

    async def report(self) -> SourceStateReport:
        async def forward(*_: object) -> Any:
            return json.loads(json.dumps(await self.reporter.report()))

        return await ask_leader_for_unreceived_gtids(forward, "")


async def test_pending_gtids_are_queried_only_from_the_current_source(autojump_clock: object) -> None:
    """With what it is still committing."""
    leader = Leader()
    assert (await leader.report()).gtids_still_to_receive == gtids("a:3-4")
    for leader.uuid in ("b", ""):
        await trio.sleep(1)
        assert await leader.report() == SourceStateReport()
    assert set(leader.asked) == {"db:1"}
    leader.state.choice, leader.uuid = SourceChoice(address="new:1", server_uuid="b"), "b"
    assert (await leader.report()).gtids_still_to_receive and leader.asked[-1] == "new:1"


async def test_concurrent_requests_for_the_sources_gtid_set_share_one_query(autojump_clock: object) -> None:
    leader = Leader()
    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(leader.report)
            await trio.sleep(0.1)
    assert len(leader.asked) == 2


async def test_no_pending_gtids_are_reported_for_a_missing_or_diverged_source() -> None:
    """But a restored log may still get whatever a replica has."""
    leader = Leader()
    assert not leader.state.differing.take(HistoryDiffers(source_uuid="a", reason="put back"))
    assert not (await leader.report()).has_source
    leader = Leader()
    leader.state.source_config = None
    assert not (await leader.report()).has_source
    leader.state.source = ReceiverSession(source_uuid="a")
    assert await leader.report() == SourceStateReport()


async def test_sources_gtid_set_is_unavailable_without_a_raft_leader() -> None:
    async def forward(*_: object) -> Any:
        raise UnavailableError("no leader")

    assert await ask_leader_for_unreceived_gtids(forward, "") == SourceStateReport()
