"""What Raft may do while a member waits for a copy."""

from kingbus.cluster.node.copy_gate import BulkCopyMessageFilter
from kingbus.raft.types import Message, MessageType


def declines(gate: BulkCopyMessageFilter) -> bool:
    return gate.filter_outgoing_messages([Message(MessageType.HEARTBEAT_RESP)])[0].reject


def test_lagging_member_rejects_raft_appends_only_when_it_can_copy_the_log_in_bulk() -> None:
    gate = BulkCopyMessageFilter(lambda: 50)
    gate.entries_min = 100
    assert gate.should_process_message(Message(MessageType.APP, commit=149)) and not declines(gate)
    assert not gate.should_process_message(Message(MessageType.APP, commit=150)) and declines(gate)
    gate.entries_min = 0
    assert not declines(gate) and gate.should_process_message(Message(MessageType.APP, commit=150))
    assert not gate.is_engaged


def test_member_copying_a_peers_database_can_vote_but_does_not_start_elections() -> None:
    gate = BulkCopyMessageFilter(lambda: 5000)
    gate.entries_min = 100
    with gate.pause_applying_during_copy():
        assert gate.should_process_message(Message(MessageType.APP, commit=5000)) and not declines(gate)
        assert gate.should_process_message(Message(MessageType.VOTE))
        assert not gate.should_process_message(Message(MessageType.TIMEOUT_NOW))
        assert not gate.filter_outgoing_messages([Message(MessageType.PRE_VOTE)])
    assert gate.filter_outgoing_messages([Message(MessageType.PRE_VOTE)])
