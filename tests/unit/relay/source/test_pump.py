"""The pump on the fast path, with a pair of sockets for a source and a clock that jumps."""

import contextlib
import socket
from collections.abc import AsyncIterator

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from kingbus.base import metrics
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import Command, ReceiverSession
from kingbus.cluster.node.errors import ProposalLeadershipLostError
from kingbus.mysql.binlog.errors import ReplicationStreamEndedError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.semi_sync import build_ack_packet
from kingbus.mysql.servers.connection import SourceConnection
from kingbus.mysql.servers.errors import SourceUnreachableError
from kingbus.relay.source.host import ReceiverHost
from kingbus.relay.source.stream.dated_stream import TimestampedIngestStream
from kingbus.relay.source.stream.pipeline import ReplicationSessionEndedError
from kingbus.relay.source.stream.pump import (
    FAST_PATH_METRICS_INTERVAL_SECONDS,
    BinlogDumpReader,
    ReservedDiskSpaceFullError,
)
from tests.support.events import BinlogFile, frame, query
from tests.support.solo_node import SoloNode

INTERVAL = 0.01
A = bytes(range(16))
INSERT = [
    (EventType.QUERY, query(b"BEGIN")),
    (EventType.TABLE_MAP, b"t" * 30),
    (EventType.WRITE_ROWS, bytes(200)),
    (EventType.XID, bytes(8)),
]


class Narrow(socket.socket):
    """A socket whose next sends take only so many bytes each; at 0 it is full."""

    limits: list[int]

    def send(self, data, flags=0):
        limit = self.limits.pop(0) if self.limits else len(data)
        if not limit:
            raise BlockingIOError
        return super().send(data[:limit], flags)


class Session:
    """A source with semi-sync, and the pump of a single node."""

    def __init__(self, ours: socket.socket, theirs: socket.socket) -> None:
        self.file, self.source = BinlogFile("bin.000001").begin(), theirs
        self.node = SoloNode().lead()
        self.is_full, self.error, self._number = False, None, 1
        self.scope = trio.CancelScope()
        self.has_headers = self.asks = True
        self.begin_session()
        connection = SourceConnection(None, "source:3306", "repl", 1)
        connection._socket = ours
        stream = TimestampedIngestStream(
            self.node.state.get_replication_resume_position(),
            clock=lambda: self.file.time,
            clock_difference=0,
        )
        self.pump = BinlogDumpReader(
            connection,
            stream,
            ReceiverHost(
                node=self.node,
                relay=self.node.relay,
                identity=None,
                secret=lambda: None,
                is_full=lambda: self.is_full,
                batch_interval=INTERVAL,
            ),
            session=self.node.state.session,
            semi_sync=True,
            going_on=lambda: None,
            counts=metrics.ReceiverMetrics(),
        )

    def begin_session(self) -> None:
        begun = ReceiverSession(epoch=1, source_uuid="u", term=1, member_id=1)
        self.node.held.command(Command(receiver_session=begun))

    async def run(self) -> None:
        try:
            with self.scope:
                await self.pump.run()
        except KingbusError as error:
            self.error = error

    def packets(self, events) -> bytes:
        sent = b""
        for event in events:
            asks = self.asks and event[4] == EventType.XID
            header = bytes((0, 0xEF, asks)) if self.has_headers else bytes(1)
            packet, number = frame(header + event, self._number)
            sent, self._number = sent + packet, 1 if asks else number
        return sent

    def transaction(self) -> bytes:
        self.file.transaction(A, self.file.transactions + 1, INSERT)
        return self.packets([each.event for each in self.file.events[-5:]])

    async def send(self, data: bytes) -> None:
        """Returns when the pump has done what it can without time passing."""
        self.source.sendall(data)
        await wait_all_tasks_blocked()

    def heard(self) -> bytes:
        with contextlib.suppress(BlockingIOError):
            return self.source.recv(1 << 16)
        return b""

    def end(self) -> bytes:
        """The acknowledgement of all that the source has written."""
        return build_ack_packet(self.file.name, self.file.position)


@contextlib.asynccontextmanager
async def caught_up(limits=(), *, has_headers=True) -> AsyncIterator[Session]:
    one, theirs = socket.socketpair()
    with Narrow(fileno=one.detach()) as ours, theirs:
        ours.limits = []
        ours.setblocking(False)
        theirs.setblocking(False)
        session = Session(ours, theirs)
        session.has_headers = session.asks = has_headers
        async with trio.open_nursery() as nursery:
            nursery.start_soon(session.run)
            await session.send(session.packets(session.file.sent_from(4)) + session.transaction())
            assert session.heard().endswith(session.end()) == has_headers
            ours.limits += limits
            yield session
            nursery.cancel_scope.cancel()


def counts() -> list[float]:
    paths = ("steady", "general")
    names = ("batches", "events", "semi_sync_asked", "semi_sync_acks")
    return [
        *(metrics.value("kingbus_commit_path_total", step="receive", path=each) for each in paths),
        *(metrics.value(f"kingbus_receiver_{each}_total") for each in names),
    ]


def since(before: list[float]) -> list[float]:
    return [now - then for now, then in zip(counts(), before, strict=True)]


@pytest.mark.parametrize("ending", ["quiet", "closed", "cancelled"])
async def test_receiver_metrics_eventually_count_all_received_events(autojump_clock, ending):
    async with caught_up() as session:
        before = counts()
        for cut in (0, 3, 100):
            packets = session.transaction()
            await session.send(packets[:cut])
            await session.send(packets[cut:])
            assert session.heard() == session.end()
        if ending == "closed":
            session.source.shutdown(socket.SHUT_WR)
            await wait_all_tasks_blocked()
            assert isinstance(session.error, ReplicationStreamEndedError)
        elif ending == "quiet":
            await trio.sleep(FAST_PATH_METRICS_INTERVAL_SECONDS * 1.1)
            assert since(before) == [3, 0, 3, 15, 3, 3]
    assert since(before) == [3, 0, 3, 15, 3, 3]
    assert all(meta.caught_up_time for _, meta, _ in session.node.batches()[1:])


async def test_heartbeats_advance_the_stored_position_past_transactions_the_source_skipped(autojump_clock):
    """Once a second heartbeat shows that it is the end."""
    async with caught_up() as session:
        state, file, start = session.node.state, session.file, session.file.position
        file.transaction(A, 1, INSERT)
        end = file.position
        for visible in (start, end, end):
            await session.send(session.packets([file.heartbeat(end)]))
            assert state.visible.position == visible
        assert session.heard().endswith(session.end()) and session.pump.quiet_at is not None
        await session.send(session.transaction())
        assert (state.visible.position, session.error) == (file.position, None)
        assert [(gap.start, gap.end) for gap in state.files[0].gaps] == [(start, end)]


async def test_events_that_arrive_during_a_commit_share_the_next_batch(autojump_clock):
    """Also with 64 clients. The task that applies a batch acknowledges it."""
    async with caught_up() as session:
        before, session.node.is_holding = counts(), True
        await session.send(session.transaction())
        first = session.end()
        for _ in range(64):
            await session.send(session.transaction())
        assert (session.node.under_way, session.heard()) == (1, b"")
        session.node.commit()
        assert session.heard() == first
        await wait_all_tasks_blocked()
        session.node.commit()
        assert session.heard() == session.end()
    assert since(before)[:2] == [2, 0]


@pytest.mark.parametrize("has_headers", [False, True])
async def test_transactions_are_batched_by_interval_when_no_semi_sync_commit_waits(autojump_clock, has_headers):
    async with caught_up(has_headers=has_headers) as session:
        session.asks = session.pump.acknowledger.is_on = False
        before = counts()
        await trio.sleep(2 * INTERVAL)
        for _ in range(50):
            await session.send(session.transaction())
            assert session.node.state.executed.count() == 2  # the first went at once
        await trio.sleep(2 * INTERVAL)
        assert session.node.state.executed.count() == 51
    assert since(before)[:2] == [2, 0]


@pytest.mark.parametrize("cut", range(31, 38))
async def test_semi_sync_ack_request_ends_the_batching_delay_immediately(autojump_clock, cut):
    """Before the relay has seen that semi-sync is on, and wherever the request is split."""
    async with caught_up() as session:
        session.asks = session.pump.acknowledger.is_on = False
        for _ in range(3):
            await session.send(session.transaction())
        session.asks = True
        packets = session.transaction()
        await session.send(packets[:-cut])
        await session.send(packets[-cut:])
        assert session.heard() == session.end()


@pytest.mark.parametrize("count", [3, 150])
async def test_events_received_before_a_connection_reset_are_stored(autojump_clock, count):
    async with caught_up(has_headers=False) as session:
        await session.send(b"".join(session.transaction() for _ in range(count)))
        session.pump._connection.send_without_waiting(b"unread, so that closing resets")
        session.source.close()
        await trio.sleep(1)
        assert isinstance(session.error, SourceUnreachableError)
        assert session.node.state.executed.count() == 1 + count


async def test_slow_raft_commit_does_not_block_proposing_the_next_batches(autojump_clock):
    async with caught_up() as session:
        session.node.is_holding = True
        for _ in range(12):
            await session.send(session.transaction())
            await trio.sleep(FAST_PATH_METRICS_INTERVAL_SECONDS * 0.9)
        assert session.node.under_way >= 8
        session.node.is_holding = False
        session.node.commit()
        await trio.sleep(1)
        assert session.heard().endswith(session.end())
        assert session.node.state.executed.count() == 13


@pytest.mark.parametrize("limits", [[5], [0], [5, 0, 3, 4]])
async def test_partly_sent_semi_sync_ack_is_completed_before_the_next_ack(autojump_clock, limits):
    async with caught_up(limits) as session:
        session.node.is_holding = True
        await session.send(session.transaction())
        first = session.end()
        await session.send(session.transaction())
        await trio.sleep(FAST_PATH_METRICS_INTERVAL_SECONDS / 2)
        assert session.node.under_way == 2
        session.node.commit()
        await wait_all_tasks_blocked()
        assert session.heard() == first + session.end()


@pytest.mark.parametrize("fate", ["lost", "another session"])
async def test_no_semi_sync_ack_is_sent_for_events_that_were_not_committed_to_the_log(autojump_clock, fate):
    async with caught_up() as session:
        session.node.is_holding = True
        await session.send(session.transaction())
        if fate == "lost":
            session.node.lose()
        else:
            session.begin_session()
            session.node.commit()
        await wait_all_tasks_blocked()
        assert isinstance(
            session.error, ProposalLeadershipLostError if fate == "lost" else ReplicationSessionEndedError
        )
        assert session.heard() == b""


async def test_no_semi_sync_ack_is_sent_after_the_session_is_cancelled(autojump_clock):
    async with caught_up() as session:
        session.node.is_holding = True
        await session.send(session.transaction())
        session.scope.cancel()
        await wait_all_tasks_blocked()
        session.node.commit()
        assert session.node.state.executed.count() == 2
        assert session.heard() == b""


async def test_receiver_disconnects_without_storing_events_when_the_disk_quota_is_full(autojump_clock):
    async with caught_up() as session:
        session.is_full = True
        await session.send(session.transaction())
        await trio.sleep(6)
        assert isinstance(session.error, ReservedDiskSpaceFullError)
        assert session.node.state.executed.count() == 1


@pytest.mark.parametrize("cut", [None, 150])
async def test_receiver_times_out_when_the_source_sends_nothing(autojump_clock, cut):
    """After a transaction, or in the middle of one."""
    async with caught_up() as session:
        await session.send(session.transaction()[:cut])
        heard_at = trio.current_time()
        await trio.sleep(29)
        assert session.error is None
        assert session.pump.waiting_since == pytest.approx(heard_at, abs=2 * FAST_PATH_METRICS_INTERVAL_SECONDS)
        assert session.pump.is_behind == session.pump.stream.has_partial_input == (cut is not None)
        await trio.sleep(2)
        assert isinstance(session.error, SourceUnreachableError)
