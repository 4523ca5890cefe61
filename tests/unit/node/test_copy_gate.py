"""What Raft may do while a member waits for a copy."""

from kingbus.node.copy_gate import CopyGate
from kingbus.raft.types import Message, MessageType


def declines(gate: CopyGate) -> bool:
    return gate.outgoing([Message(MessageType.HEARTBEAT_RESP)])[0].reject


def test_far_behind_member_rejects_raft_appends_only_if_bulk_log_copy_is_enabled() -> None:
    gate = CopyGate(lambda: 50)
    gate.entries_min = 100
    assert gate.admits_message(Message(MessageType.APP, commit=149)) and not declines(gate)
    assert not gate.admits_message(Message(MessageType.APP, commit=150)) and declines(gate)
    gate.entries_min = 0
    assert not declines(gate) and gate.admits_message(Message(MessageType.APP, commit=150))
    assert not gate.is_engaged


def test_a_member_copying_its_index_acknowledges_and_votes_but_does_not_campaign() -> None:
    gate = CopyGate(lambda: 5000)
    gate.entries_min = 100
    with gate.copying():
        assert gate.admits_message(Message(MessageType.APP, commit=5000)) and not declines(gate)
        assert gate.admits_message(Message(MessageType.VOTE))
        assert not gate.admits_message(Message(MessageType.TIMEOUT_NOW))
        assert not gate.outgoing([Message(MessageType.PRE_VOTE)])
    assert gate.outgoing([Message(MessageType.PRE_VOTE)])
