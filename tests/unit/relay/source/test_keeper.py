"""What the pulses of a source leave in the log for a failover."""

from dataclasses import replace

import trio

from kingbus.base.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.mysql.servers.semi_sync import SemiSyncState
from kingbus.mysql.servers.server_info import SourcePollResult
from kingbus.relay.source.polling import (
    CommitSafetyRecorder,
    record_commit_loss_risk_after_error,
    record_semi_sync_off_at_start,
)
from kingbus.relay.source.status import DumpProgress, ReplicationSessionSnapshot, SemiSyncAckPosition
from tests.support.admin.fakes import Pair

CONFIG = SourceConfig(addresses=["a:1"], started=True, semi_sync=True)
ON = SemiSyncState(word="source", settings={"enabled": "ON"}, clients=1)
OFF = replace(ON, settings={"enabled": "OFF"})
USED = SemiSyncAckPosition(source_waits_for_acks=True, file="bin.1", position=4)


async def test_semi_sync_safety_changes_are_written_to_raft(autojump_clock):
    """Each entry is a change of the answer."""
    pair = Pair()
    state, receiver = pair.shared.state, pair.n1.receiver
    await receiver.records.store_source_choice(SourceChoice(address="a:1"))
    facts = ReplicationSessionSnapshot(address="a:1")
    keeper = CommitSafetyRecorder(receiver.records, CONFIG, is_on=True)

    def logged():
        return "safe" if state.choice.is_safe else "unsafe" if state.choice.unsafe else ""

    found = []
    story = [
        (ON, None, ""),  # the relay may still lack older commits
        (ON, 0, "safe"),
        (replace(ON, acknowledged=1), None, "safe"),
        (OFF, 0, "unsafe"),
        (ON, 0.5, "unsafe"),  # it said that it had nothing more while semi-sync was off
        (replace(ON, acknowledged=2), None, "safe"),
        (replace(ON, is_waiting=False), None, "unsafe"),
        (ON, None, "unsafe"),
        (ON, 0, "safe"),
        (replace(ON, clients=2), 0, "safe"),  # the last leader's dump
        (replace(ON, clients=2, acknowledged=3), 0, "unsafe"),
        (ON, None, "unsafe"),
        (ON, 0, "safe"),
    ]
    for semi_sync, quiet, _ in story:
        await trio.sleep(1)
        polls = (*facts.recent_source_polls, SourcePollResult(read_only=False, semi_sync=semi_sync))
        facts = replace(
            facts,
            recent_source_polls=polls,
            dump_progress=DumpProgress(seconds_since_idle_heartbeat=quiet, acknowledged_position=USED),
        )
        await keeper.record_latest_poll(facts, 0)
        found.append(logged())
    assert found == [wanted for _, _, wanted in story]
    assert state.choice.number == 8

    restarted = replace(receiver.info, has_semi_sync=True, semi_sync=False)
    await record_semi_sync_off_at_start(receiver.records, CONFIG, restarted)
    assert ("restart" in state.choice.unsafe, logged()) == (True, "unsafe")
    await record_commit_loss_risk_after_error(receiver.records)
