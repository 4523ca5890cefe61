"""Tracks, in order, the batches of binlog events that have been proposed to the Raft log but not yet applied.

The first batch that is refused or lost ends the replication connection. When a batch is applied, any semi-sync
acknowledgement is sent at once. This module must not depend on how events are read or grouped.
"""

from collections import deque

import trio

from kingbus.base.errors import KingbusError
from kingbus.base.tasks import BroadcastNotification
from kingbus.cluster.node.proposals import Proposal
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.stream.acknowledger import SemiSyncAckSender


class ReplicationSessionEndedError(KingbusError):
    """Raised when a replication session must end, because the Raft log has started a newer session or has rejected one
    of this session's batches of binlog events.
    """


class BatchProposalPipeline:
    """Proposes one replication session's batches of binlog events to the Raft log, and tracks them until they are
    applied. `wait_and_raise_failure` must be running during the binlog dump, to raise any failure.
    """

    def __init__(
        self, node: RaftDriver, relay: ChannelBinlogReader, session: int, acknowledger: SemiSyncAckSender | None
    ) -> None:
        self.under_way = 0
        """The number of batches of binlog events that were proposed to the Raft log but are not applied yet."""
        self.moved = BroadcastNotification()
        """Wakes its waiters whenever a batch of binlog events has been applied."""
        self._node = node
        self._relay = relay
        self._session = session
        self._acknowledger = acknowledger
        # For each batch of binlog events that is proposed but not yet applied, oldest first: its sequence number, and
        # whether the source waits for a semi-sync acknowledgement of it.
        self._waiting: deque[tuple[int, bool]] = deque()
        self._failure: Exception | None = None
        self._failed = trio.Event()

    def try_propose_without_waiting(self, data: bytes, sequence: int, *, is_awaited: bool) -> bool:
        """Propose a batch of binlog events to the Raft log without waiting. Return False, with nothing changed, if the
        node cannot do that now.
        """
        # Add the batch to the pending list before proposing it to Raft, because a single-node cluster runs the
        # completion callback before the proposal call returns.
        self._waiting.append((sequence, is_awaited))
        self.under_way += 1
        if self._node.propose_on_fast_path(data, self._handle_proposal_outcome) is not None:
            return True
        self._waiting.pop()
        self.under_way -= 1
        return False

    async def propose(self, data: bytes, sequence: int, *, is_awaited: bool) -> None:
        """Propose a batch of binlog events to the Raft log. Raises the Raft node's error if this node is no longer the
        leader, which ends the replication session.
        """
        self._waiting.append((sequence, is_awaited))
        self.under_way += 1
        await self._node.propose(data, settled=self._handle_proposal_outcome)

    def record_transactions_proposed(self) -> None:
        """Record that every complete transaction read from the source has been proposed to the Raft log. If the source
        waits for a semi-sync acknowledgement, it is sent once the last pending batch is applied.
        """
        if self._acknowledger is None:
            return
        if self._acknowledger.may_source_await_ack and self._waiting:
            self._waiting[-1] = self._waiting[-1][0], True
        self._acknowledger.record_transactions_proposed(is_applied=not self._waiting)

    def _handle_proposal_outcome(self, proposal: Proposal) -> None:
        """Handle the result of a Raft proposal of binlog events. If the oldest pending batch was applied, acknowledge
        it to the source where needed; if a batch was lost or rejected, fail the session. This callback runs in a task
        of the Raft node.
        """
        if self._failure is not None:
            return
        sequence, is_awaited = self._waiting[0]
        state = self._relay.state
        if proposal.error is not None:
            self._record_session_failure(proposal.error)
        elif state.session != self._session:
            self._record_session_failure(ReplicationSessionEndedError("the receiver's session is over"))
        elif state.next_sequence <= sequence:
            self._record_session_failure(
                ReplicationSessionEndedError(
                    f"the log refused batch {sequence} of binlog events from the current replication session"
                )
            )
        else:
            if is_awaited and self._acknowledger is not None:
                self._acknowledger.acknowledge_applied_position()
            del self._waiting[0]
            self.under_way -= 1
            self.moved.notify_all_waiters()

    def _record_session_failure(self, error: Exception) -> None:
        self._failure = error
        self._failed.set()

    async def wait_and_raise_failure(self) -> None:
        """Wait until the Raft log refuses or loses a proposed batch of binlog events, and then raise that error, which
        ends the replication connection.
        """
        await self._failed.wait()
        assert self._failure is not None
        raise self._failure

    async def drained(self) -> None:
        """Wait until every proposed batch of binlog events has been applied."""
        while self._waiting:
            await self.moved.wait_for_notification()
