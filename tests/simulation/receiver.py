"""The receiver of one node, in steps: session, dump, batches under way, what ends a session.

It decides nothing by itself: plan, resume point, stream and fence are the production code's. It runs only while its
node leads, and what it has proposed is kept by the world for a while, so that it can come again late: a deposed
puller's events must be refused whoever repeats them.
"""

import contextlib
from collections import deque
from typing import TYPE_CHECKING

from kingbus.base.pb.command_pb2 import Command, ReceiverSession
from kingbus.cluster.node.proposals import Proposal
from kingbus.mysql.binlog.errors import (
    BinlogFileNameReusedError,
    BinlogFileNotOnSourceError,
    DuplicateReplicaIdError,
    ReplicationStreamEndedError,
    SourceStreamError,
)
from kingbus.mysql.binlog.ingest import BinlogStreamParser, IngestedBatch
from kingbus.mysql.servers.wire.commands import to_gtid_resume_point
from kingbus.raft.errors import ProposalDroppedError
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.history import DivergenceKind, differing
from kingbus.relay.source.session_plan import plan_replication_session
from kingbus.relay.state.command import encode_command
from tests.simulation.source import Connection
from tests.support.decisions import as_source

if TYPE_CHECKING:
    from tests.simulation.host import Host

UNDER_WAY_MAX = 16
FAST_PATH_SHARE = 0.7
"""Of the reads, how many are offered to the fast path first."""


class Receiver:
    """One node's receiver."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._world = host.world
        self._new_epoch = self._ask_by_gtid = False
        self._refused = ""
        """The last source of a session: one that differs is tried once, for the log to refuse."""
        self._reset()

    def _reset(self) -> None:
        self._connection: Connection | None = None
        self._generation = 0
        self._opening: Proposal | None = None
        self._session = 0
        self._stream: BinlogStreamParser | None = None
        self._held = b""  # what the fast path has left of the last read
        self._outbox: deque[IngestedBatch] = deque()
        self._waiting: deque[tuple[Proposal, int]] = deque()
        self._error: SourceStreamError | None = None

    def stop(self) -> None:
        """The session is over, whatever it was doing."""
        self._reset()

    @property
    def is_idle(self) -> bool:
        """Nothing is under way."""
        return not self._waiting and not self._outbox

    def step(self) -> None:
        """A little of what there is to do; to be called every now and then."""
        host, state = self._host, self._host.relay.state
        if not host.ready_term or state.source_config is None or not state.source_config.started:
            self.stop()
        elif self._session:
            self._dump()
        elif self._opening is not None:
            self._open()
        else:
            self._begin()

    def _begin(self) -> None:
        host, source = self._host, self._world.source
        state, info = host.relay.state, source.info()
        assert state.source_config is not None
        plan = plan_replication_session(state, state.source_config, info, new_epoch=self._new_epoch)
        if not self._fits():
            lost = create_server_gtid_comparer(info).find_irrecoverable_gtids(state.executed, state.source)
            if lost and state.differing.get_divergence(info.server_uuid) is not None:
                return
            if lost:
                told = Command(history_differs=differing(info, DivergenceKind.LOST, lost))
                with contextlib.suppress(ProposalDroppedError):
                    host.propose(encode_command(told))
                return
            # A leader that does not know yet that it was deposed may lack what others applied.
            newest = max(self._world.checks.leaders)
            assert newest > host.ready_term, "the source was set up for what is applied"
            return
        if state.differing.get_divergence(info.server_uuid) and self._refused == info.server_uuid:
            return
        self._refused = info.server_uuid
        wanted = ReceiverSession(
            member_id=host.id,
            term=host.ready_term,
            epoch=plan.epoch,
            source_uuid=info.server_uuid,
            source_id=info.server_id,
            source_version=info.version,
            flavor="mysql",
            start_set=plan.start_set.encode(),
            source_address=info.address,
        )
        self._generation = source.generation
        try:
            self._opening = host.propose(encode_command(Command(receiver_session=wanted)))
        except ProposalDroppedError:
            return

    def _fits(self) -> bool:
        state = self._host.relay.state
        executed = None if state.is_empty and not state.session else state.executed
        return as_source(self._world.source.info(), executed, known=state.source).allows_replication

    def _open(self) -> None:
        opening = self._opening
        assert opening is not None
        if not opening.is_settled:
            return
        state = self._host.relay.state
        self._opening = None
        if opening.error is not None or state.session != opening.index:
            return
        if self._world.source.generation != self._generation:
            return  # it was another server that was asked
        if not self._fits():
            return  # what an earlier session had under way is compared only now
        self._new_epoch = False
        self._session = opening.index
        point = state.get_replication_resume_position()
        assert point.session == self._session
        if self._ask_by_gtid:
            point = to_gtid_resume_point(point)
        self._stream = BinlogStreamParser(point, batch_bytes=self._world.options.batch_bytes)
        self._connection = self._world.source.connect(point)
        self._world.checks.note_pull(self._host.ready_term, self._host.id)

    def _dump(self) -> None:
        if not self._is_going_on():
            self.stop()
        elif self._error is not None:
            # What came before it counts; what is under way is not to be thrown away.
            if self.is_idle:
                self._deal_with(self._error)
                self.stop()
        elif len(self._waiting) < UNDER_WAY_MAX:
            self._read()
        if self._session:
            self._propose()

    def _is_going_on(self) -> bool:
        """Whether all that was proposed was taken as it was meant."""
        state = self._host.relay.state
        while self._waiting and self._waiting[0][0].is_settled:
            proposal, sequence = self._waiting.popleft()
            if proposal.error is not None or state.session != self._session:
                return False
            if state.next_sequence <= sequence:
                return False
            self._world.checks.note_acknowledged(self._host, proposal.index)
        return state.session == self._session

    def _read(self) -> None:
        assert self._connection is not None
        assert self._stream is not None
        data = self._connection.read(self._world.options.chunk_bytes)
        if data is None:
            self._error = ReplicationStreamEndedError("the connection ended")
            return
        is_idle, data, self._held = not data, self._held + data, b""
        if not is_idle and self._world.rng("receive path").random() < FAST_PATH_SHARE:
            batch = self._stream.parse_on_fast_path(data, None, len(data))
            if batch is not None:
                self._held = data[batch.consumed_bytes :]
                self._outbox += [batch] if batch.consumed_bytes else []
                return
        self._stream.receive(data)
        try:
            self._outbox += self._stream.take(idle=is_idle)
        except SourceStreamError as error:
            self._error = error

    def _deal_with(self, error: SourceStreamError) -> None:
        self._new_epoch = isinstance(error, BinlogFileNameReusedError)
        self._ask_by_gtid = isinstance(error, BinlogFileNotOnSourceError)
        known = (
            BinlogFileNameReusedError,
            BinlogFileNotOnSourceError,
            ReplicationStreamEndedError,
            DuplicateReplicaIdError,
        )
        assert isinstance(error, known), f"the receiver of {self._host.id} stops: {error!r}"

    def _propose(self) -> None:
        while self._outbox and len(self._waiting) < UNDER_WAY_MAX:
            batch = self._outbox[0]
            data = encode_command(Command(event_batch=batch.meta), batch.packets)
            try:
                proposal = self._host.propose(data)
            except ProposalDroppedError:
                return  # too much is uncommitted, or leadership is on its way
            self._outbox.popleft()
            self._waiting.append((proposal, batch.meta.sequence))
            self._world.late_batches.append(data)
            self._ask_by_gtid = False
