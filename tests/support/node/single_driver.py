"""One Raft driver whose peers the test plays."""

import random

import trio
from trio.testing import wait_all_tasks_blocked

from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.member import Member
from kingbus.cluster.node.machine import FastPathComponents
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.cluster.node.status import NodeSettings
from kingbus.raft.types import HardState, Message, MessageType
from tests.support.memory_node import Disk, MemoryLog, MemoryMachine

ELECTION_SECONDS = 1.0
VOTERS = (1, 2, 3)
TERM = 2
"""In which the node of a bench leads: what came before is of term 1."""


class RecordingTransport:
    """Takes what a node sends; nobody answers unless the test does."""

    def __init__(self):
        self.sent = []
        self.clusters = []
        self.of_peers = None
        self.changed = trio.Event()

    def send(self, messages):
        self.sent += messages
        self.changed.set()
        self.changed = trio.Event()

    def send_one(self, message):
        self.send([message])

    async def wait_for(self, kind):
        while kind not in self.kinds():
            await self.changed.wait()

    def set_cluster(self, cluster):
        self.clusters.append(cluster)

    def facts(self, _member_id):
        return self.of_peers

    def kinds(self):
        return [message.type for message in self.sent]


class GatedRunner:
    """Runs calls on the spot, but only while open."""

    def __init__(self):
        self.opened = trio.Event()
        self.opened.set()

    def close(self):
        self.opened = trio.Event()

    async def __call__(self, function, *arguments):
        await self.opened.wait()
        return function(*arguments)


class Bench:
    """Node 1 of three, whose peers are the test."""

    def __init__(
        self,
        *,
        entries=(),
        applied=0,
        members=VOTERS,
        cluster=None,
        disk=None,
        foreseen=None,
        writer=None,
        room=None,
        **settings,
    ):
        cluster = cluster or Cluster(
            cluster_id=7,
            index=applied,
            members=tuple(Member(id=n, name=f"n{n}", peer_urls=(f"http://h:{n}",)) for n in members),
        )
        self.disk = disk or Disk(entries=list(entries), applied_index=applied)
        if entries:
            self.disk.hard_state = HardState(1, 0, applied)
        self.log = MemoryLog(self.disk)
        self.machine = MemoryMachine(self.disk)
        self.transport = RecordingTransport()
        self.runner = GatedRunner()
        self.node = RaftDriver(
            member_id=1,
            cluster=cluster,
            log=self.log,
            machine=self.machine,
            transport=self.transport,
            random=random.Random(5),
            runner=self.runner,
            settings=NodeSettings(heartbeat_seconds=0.1, election_seconds=ELECTION_SECONDS, **settings),
            foreseen=foreseen,
            fast_path=FastPathComponents(self.machine, writer) if writer else None,
            room=room,
        )

    def hear(self, kind, **fields):
        """A message of leader 2 in term 1."""
        message = Message(kind, to=1, from_=2, **({"term": 1} | fields))
        self.node.receive([message])

    async def elect(self, by=2):
        """The node campaigns and gets the votes of another one."""
        self.node._raw.campaign()
        self.node._wake()
        for kind in (MessageType.PRE_VOTE_RESP, MessageType.VOTE_RESP):
            await wait_all_tasks_blocked()
            self.node.receive([Message(kind, to=1, from_=by, term=TERM)])
        await wait_all_tasks_blocked()

    def append(self, *entries, commit=0):
        first = entries[0].index
        self.hear(
            MessageType.APP, index=first - 1, log_term=1 if first > 1 else 0, entries=list(entries), commit=commit
        )
