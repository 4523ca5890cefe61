"""Holds back a member's Raft messages until its log has been compared with this node's.

Raft assumes that entries with the same index and term are equal, which is false once a majority was rolled back. The
gate only delays and drops messages, as a network might. This module must not depend on how logs are compared.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from kingbus.raft.types import Message, MessageType
from kingbus.transport.queues import message_bytes

HELD_MESSAGES_MAX: Final = 1024
HELD_BYTES_MAX: Final = 32 << 20
_LEADER_TYPES: Final = frozenset({MessageType.APP, MessageType.HEARTBEAT, MessageType.SNAP})


@dataclass(slots=True)
class _Sender:
    is_held: bool = True
    compared_term: int = 0
    leader_term: int = 0
    held: list[Message] = field(default_factory=list)
    held_bytes: int = 0


class SenderGate:
    """The members whose messages wait for a comparison.

    Call `hold` when a member connects, and `release` after the comparison. While one log is only the beginning of the
    other, a new leader could still continue it differently. So until a release is final, the member is held again when
    it leads a new term, and `on_held` asks for another comparison.
    """

    def __init__(self, deliver: Callable[[Sequence[Message]], None]) -> None:
        self._deliver = deliver
        self.watched: dict[int, _Sender] = {}
        self.on_held: Callable[[int], None] = lambda _member_id: None

    def hold(self, member_id: int) -> None:
        """Hold the member's further messages, and drop those held so far."""
        self.watched[member_id] = _Sender()

    def is_held(self, member_id: int) -> bool:
        return member_id in self.watched and self.watched[member_id].is_held

    def leader_term(self, member_id: int) -> int:
        """Return the latest term in which a watched member has sent a leader's message, or 0."""
        return self.watched[member_id].leader_term if member_id in self.watched else 0

    def keeps(self, messages: Sequence[Message]) -> bool:
        """Return whether the gate takes these messages, which are all from one watched member."""
        sender = self.watched[messages[0].from_]
        sender.leader_term = max([sender.leader_term, *(each.term for each in messages if each.type in _LEADER_TYPES)])
        if not sender.is_held:
            if sender.leader_term <= sender.compared_term:
                return False
            sender.is_held = True
            self.on_held(messages[0].from_)
        if len(sender.held) < HELD_MESSAGES_MAX and sender.held_bytes < HELD_BYTES_MAX:
            sender.held += messages
            sender.held_bytes += sum(map(message_bytes, messages))
        return True

    def release(self, member_id: int, *, term: int, is_final: bool) -> None:
        """Deliver the held messages, after a comparison that covers the member's leadership up to `term`."""
        sender = self.watched.pop(member_id, None)
        if sender is None:
            return
        if not is_final:
            self.watched[member_id] = _Sender(is_held=False, compared_term=max(term, sender.compared_term))
        if sender.held:
            self._deliver(sender.held)
