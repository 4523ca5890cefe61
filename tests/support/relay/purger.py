"""A relay with a running purger."""

import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

import trio

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.relay.retention.connectors import AttachedConnector
from kingbus.relay.retention.gate import PullFacts, ReceiverGate
from kingbus.relay.retention.protocols import PurgeableChannel
from kingbus.relay.retention.purger import BinlogPurger
from kingbus.relay.retention.readers import Reader
from kingbus.relay.retention.replica_needs import ReplicaDisconnect
from kingbus.relay.state.changes import VisibleEnd
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.retention import (
    NodeDiskUsage,
    OldestBinlogNeededByReplica,
    RetentionPolicy,
    compute_rocksdb_disk_budget,
)
from tests.support.relay_logs import binlog
from tests.support.solo_node import SoloNode

UNLIMITED = RetentionPolicy()


@dataclass
class FixedDisk:
    """Each entry of the log in a segment of its own, 100 bytes large, beside an index."""

    node: SoloNode
    reserve: int = 1 << 30
    measured: int = 0

    def get_disk_usage(self) -> NodeDiskUsage:
        last = len(self.node.held.log.entries)
        return NodeDiskUsage(
            segment_first_indexes=range(1, last + 1),
            sizes=[100] * last,
            segment_bytes=100,
            reserve_bytes=self.reserve,
            index_bytes=compute_rocksdb_disk_budget(self.reserve),
        )

    async def measure_index_database_size(self) -> None:
        self.measured += 1
        await trio.lowlevel.checkpoint()


@dataclass
class Answer:
    body: bytes
    status: int = 200


@dataclass
class Members:
    """The other members: what each answers, and what it was told."""

    answers: dict[int, Callable[[], Answer]] = field(default_factory=dict)
    told: list[object] = field(default_factory=list)
    answer_seconds: float = 0.0

    async def call(self, target: int, _method: str, body: bytes = b"", **_: float) -> Answer:
        await trio.sleep(self.answer_seconds)
        self.told.append(json.loads(body))
        return self.answers[target]()

    def says(self, member: int, *, first_needed: int = 1, replicas: object = (), **more: object) -> None:
        body = json.dumps({"first_needed": first_needed, "replicas": list(replicas), **more}).encode()
        self.answers[member] = lambda: Answer(body)


class GatedChannel:
    """The part of a channel that the backpressure uses. Its receiver may not pause by default."""

    def __init__(self) -> None:
        self.facts = PullFacts(is_awaited=True)
        self.gate = ReceiverGate()
        self.gate.facts = lambda: self.facts
        self.reading: list[Reader] = []
        self.attached_connectors: list[AttachedConnector] = []
        self.is_archive_hurried = False
        self.is_served_from_archive = False

    def readers(self) -> list[Reader]:
        return self.reading

    def connectors(self) -> list[AttachedConnector]:
        return self.attached_connectors

    def replica_hosts(self) -> list[tuple[str, str]]:
        return []

    def pop_replica_disconnects(self) -> list[ReplicaDisconnect]:
        return []

    def archive_open_file_now(self) -> None:
        self.is_archive_hurried = True


class DefaultChannel(GatedChannel):
    """The default channel of the rig's node as the purger knows it."""

    name = ""
    number = 0

    def __init__(self, rig: Rig) -> None:
        super().__init__()
        self._rig = rig

    @property
    def state(self) -> RelayState:
        return self._rig.node.state

    def attached(self) -> list[tuple[str, str]]:
        return self._rig.attached

    def pop_replica_disconnects(self) -> list[ReplicaDisconnect]:
        return [self._rig.left.pop(0) for _ in self._rig.left.copy()]

    def end_dumps_in_purged_files(self) -> None:
        self._rig.overtaken.append(lambda file: self.state.find_file_by_name(file) is not None)

    async def wait_for_new_events(self, visible: VisibleEnd, /) -> None:
        await self._rig.node.relay.wait_for_new_events(visible)

    async def read_format_description(self, _file: FileRow, /) -> bytes:
        await trio.lowlevel.checkpoint()
        return b""


class Rig:
    """Four files of four transactions each, in a log of one segment for each entry."""

    def __init__(self, *, policy: RetentionPolicy = UNLIMITED, others: tuple[int, ...] = ()) -> None:
        self.node = SoloNode()
        self.node.held.received_time = 1000
        self.node.held.hold(*(binlog(number, range(4 * number - 3, 4 * number + 1)) for number in range(1, 5)), size=1)
        self.disk = FixedDisk(self.node)
        self.members = Members()
        self.attached: list[tuple[str, str]] = []
        self.overtaken: list[Callable[[str], bool]] = []
        self.left: list[ReplicaDisconnect] = []
        self.doubtful: list[OldestBinlogNeededByReplica] = []
        self.now = 0.0
        self.default = DefaultChannel(self)
        self.purger = BinlogPurger(
            node=self.node,
            relay=self.node.relay,
            disk=self.disk,
            transport=self.members,
            others=lambda: others,
            channels=self.channels,
            policy=policy,
            proven_time=lambda: self.now,
            clock=lambda: self.now,
            doubtful_needs=lambda: self.doubtful,
        )
        self.all = self.files

    def channels(self) -> list[PurgeableChannel]:
        """The default one alone."""
        return [self.default]

    @property
    def files(self) -> list[str]:
        return [row.served_name for row in self.node.state.files]

    def index_of(self, number: int) -> int:
        """The first index of the file with this number, from 1."""
        return self.node.state.files[number - 1].first_index

    def reserve_for(self, segments: int) -> None:
        """Just enough room for so many segments, and what is never purged beside them."""
        self.disk.reserve = next(
            size
            for size in range(100, 1 << 20, 4)
            if replace(
                self.disk.get_disk_usage(), reserve_bytes=size, index_bytes=compute_rocksdb_disk_budget(size)
            ).target
            >= 100 * segments
        )

    async def until(self, condition: Callable[[], bool]) -> None:
        with trio.move_on_after(30):
            while not condition():  # noqa: ASYNC110 - several objects, none with an event
                await trio.sleep(0.01)
            return
        raise AssertionError(self.files)


@asynccontextmanager
async def running(rig: Rig, *, leads: bool = True) -> AsyncIterator[Rig]:
    if leads:
        rig.node.lead()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(rig.purger.run)
        yield rig
        nursery.cancel_scope.cancel()


async def look(seconds: float = 20.0) -> None:
    """Longer than any pause between two looks."""
    await trio.sleep(seconds)
