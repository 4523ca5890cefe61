"""Which messages wait for a comparison of logs."""

from collections.abc import Sequence

from kingbus.cluster.node.inbox import HELD_MESSAGES_MAX, SenderGate
from kingbus.raft.types import Message, MessageType

SENDER = 2


class Node:
    def __init__(self) -> None:
        self.terms: list[int] = []
        self.asked: list[int] = []
        self.gate = SenderGate(self.receive)
        self.gate.on_held = self.asked.append
        self.gate.hold(SENDER)

    def receive(self, messages: Sequence[Message]) -> None:
        if SENDER not in self.gate.watched or not self.gate.keeps(messages):
            self.terms += [each.term for each in messages]

    def hears(self, term: int, kind: MessageType = MessageType.APP) -> None:
        self.receive([Message(kind, from_=SENDER, term=term)])


def test_messages_wait_for_the_release_and_keep_their_order() -> None:
    node = Node()
    node.hears(1, MessageType.VOTE)
    node.hears(2)
    assert not node.terms
    node.gate.release(SENDER, term=0, is_final=True)
    node.hears(3)
    assert (node.terms, node.asked) == ([1, 2, 3], [])


def test_leader_of_a_new_term_is_compared_again_until_the_release_is_final() -> None:
    node = Node()
    node.gate.release(SENDER, term=2, is_final=False)
    node.hears(2)
    node.hears(3, MessageType.VOTE)
    node.hears(4)
    assert (node.terms, node.asked) == ([2, 3], [SENDER])
    node.gate.release(SENDER, term=3, is_final=False)
    assert node.gate.is_held(SENDER)
    node.gate.release(SENDER, term=node.gate.leader_term(SENDER), is_final=False)
    assert node.terms == [2, 3, 4]


def test_held_messages_are_limited() -> None:
    node = Node()
    for _ in range(2 * HELD_MESSAGES_MAX):
        node.hears(1)
    node.gate.release(SENDER, term=1, is_final=True)
    assert len(node.terms) == HELD_MESSAGES_MAX
