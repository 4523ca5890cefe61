"""A source that follows a script, and a receiver that pulls from it."""

import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import trio
import trio.testing

from kingbus.admin.channels.models import Failover
from kingbus.admin.channels.source_switch import SourceFailover
from kingbus.base.inputs.addresses import Address
from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.base.security.secrets import SOURCE_PASSWORD_CIPHER_CONTEXT, ClusterKeyring
from kingbus.mysql.protocol import auth
from kingbus.mysql.protocol.packet import frame_payload_as_packets
from kingbus.relay.accounts.users import build_user_record, user_from_stored_record
from kingbus.relay.log.proposals import propose_and_wait_until_applied
from kingbus.relay.replicas.dump.request import DumpProgress, DumpRefusedError, DumpRequest
from kingbus.relay.replicas.server.binlog_server import BinlogServer
from kingbus.relay.replicas.server.served_properties import ClusterServerIdentity
from kingbus.relay.replicas.wire.streams import ReplicaStreamWriter
from kingbus.relay.source.host import PollIntervals, ReceiverHost, ReceiverTimings
from kingbus.relay.source.receiver import BinlogReceiver
from tests.support.events import BinlogFile, query
from tests.support.replicas.served_properties import MemorySource
from tests.support.solo_node import SoloNode

PASSWORD = "hunter2-correct"
A = bytes(range(16))
A_TEXT = "00010203-0405-0607-0809-0a0b0c0d0e0f"
SOURCE_UUID = "50b5308f-e4f4-11f1-a9f2-02fc00000001"
RSA_KEY = auth.RsaPrivateKey.generate()
SHORT = ReceiverTimings(
    retry_delay_min_seconds=0.02,
    retry_delay_max_seconds=0.05,
    error_retry_delay_seconds=0.1,
    fatal_retry_delay_max_seconds=0.2,
    disk_full_retry_seconds=0.02,
    disk_full_wait_seconds=0.1,
    source_silence_seconds=60,
    poll_intervals=PollIntervals(
        source=0.5,
        other_servers_seconds=0.3,
        unhealthy_source_seconds=0.02,
        refused=0.1,
        doubtful_after_seconds=30,
        lost=60,
    ),
)
DDL = [(2, query(b"CREATE TABLE t (a INT)"))]


@dataclass
class ScriptedSource:
    """Answers each dump with the next script: events, `more` to wait for, and how it ends."""

    properties: MemorySource = field(default_factory=MemorySource)
    scripts: list[Callable[[DumpRequest], list[bytes]]] = field(default_factory=list)
    requests: list[DumpRequest] = field(default_factory=list)
    refusals: list[DumpRefusedError | None] = field(default_factory=list)
    more: trio.Event = field(default_factory=trio.Event)
    later: list[bytes] = field(default_factory=list)
    asks: Callable[[bytes], bool] | None = None
    """Semi-sync's form: for which events an acknowledgement is wanted."""
    server: BinlogServer | None = None
    shows: Callable[[DumpRequest], list[bytes]] | None = None
    """The script for comparisons, if it is not the next one."""
    at_once: bool = False
    """All events of a script in one piece: they are read together."""
    skipped_numbers: bool = False
    ended: int = 0
    address: str = ""

    async def __call__(self, request: DumpRequest, *, sink: ReplicaStreamWriter, progress: DumpProgress) -> None:
        if request.non_blocking:  # a comparison, which takes no script's turn
            script = self.shows or self.scripts[min(len(self.requests), len(self.scripts) - 1)]
            asks, self.asks = self.asks, None
            try:
                await self._send(script(request), sink, progress)
            finally:
                self.asks = asks
            return
        self.requests.append(request)
        number, ended = len(self.requests) - 1, self.ended
        script = self.scripts[min(number, len(self.scripts) - 1)]
        await self._send(script(request), sink, progress)
        if number < len(self.refusals) and (refusal := self.refusals[number]) is not None:
            raise refusal
        while self.ended == ended:
            await self.more.wait()
            self.more = trio.Event()
            later, self.later = self.later, []
            await self._send(later, sink, progress)

    async def _send(self, events, sink, progress):
        pieces = []
        for event in events:
            asks = self.asks is not None and self.asks(event)
            mark = b"" if self.asks is None else bytes((0xEF, asks))
            data, number = frame_payload_as_packets(b"\0" + mark + event, progress.next_sequence)
            progress.next_sequence = 1 if asks else number + self.skipped_numbers
            pieces.append(data)
        for piece in [b"".join(pieces)] if self.at_once else pieces:
            await sink.send(piece)

    def send(self, *events: bytes) -> None:
        self.later += events
        self.more.set()

    def end(self) -> None:
        """Ends the dumps that run."""
        self.ended += 1
        self.more.set()


@asynccontextmanager
async def serving(source: ScriptedSource) -> AsyncIterator[ScriptedSource]:
    server = BinlogServer(properties=source.properties, dumper=source, rsa_key=RSA_KEY)
    server.set_users([user_from_stored_record(build_user_record("repl", PASSWORD))])
    async with trio.open_nursery() as nursery:
        await nursery.start(server.run)
        await server.start(Address(host="127.0.0.1", port=0))
        source.address = str(server.address)
        source.server = server
        yield source
        nursery.cancel_scope.cancel()


class Pull:
    def __init__(self, *, is_full=lambda: False, attached=tuple, attached_now=None, channel_name=""):
        self.node = SoloNode()
        self.key = ClusterKeyring.generate_random_key()
        self.identity = ClusterServerIdentity(1234, lambda: self.node.state)
        self.receiver = BinlogReceiver(
            ReceiverHost(
                node=self.node,
                relay=self.node.relay,
                identity=self.identity,
                secret=lambda: self.key,
                is_full=is_full,
                attached=attached,
                attached_now=attached_now,
                changed=lambda: self.node.changed,
                random=random.Random(1),
                timings=SHORT,
                channel_name=channel_name,
            )
        )

    def config(self, *addresses, password=PASSWORD, **changed):
        facts = {"started": True, "addresses": addresses, "user": "repl", "mode": "gtid"}
        config = SourceConfig(**{**facts, **changed})
        config.password.CopyFrom(self.key.encrypt_text(password, SOURCE_PASSWORD_CIPHER_CONTEXT))
        return config

    async def fail_over(self, address, **accepted):
        """As `kingbus source failover` does."""

        async def propose(command):
            await propose_and_wait_until_applied(self.node, command)
            self.node.notify()

        failover = SourceFailover(relay=self.node.relay, receiver=self.receiver, propose=propose)
        stored = self.node.state.source_config
        return await failover.fail_over(stored, PASSWORD, Failover(to=address, **accepted))

    async def until(self, condition, what=""):
        with trio.move_on_after(20):
            while not condition():  # noqa: ASYNC110 - several objects, none with an event
                await trio.sleep(0.005)
            return
        raise AssertionError(f"{what}: {self.receiver.status()}, {self.node.state.visible}")

    async def until_whole(self, file):
        """All of the file is visible, and held byte for byte."""
        await self.until(lambda: self.node.state.visible.position == file.position)
        assert self.node.files()[file.name] == b"\xfebin" + b"".join(e.event for e in file.events)

    async def until_status(self, status, words=""):
        def is_there():
            now = self.receiver.status()
            return now.status == status and words in now.error

        await self.until(is_there, f"{status} {words}")


@asynccontextmanager
async def pulling(source: ScriptedSource, *more: str, **options) -> AsyncIterator[Pull]:
    """A receiver that pulls from the source."""
    is_full = options.pop("is_full", lambda: False)
    attached = options.pop("attached", tuple)
    attached_now = options.pop("attached_now", None)
    channel_name = options.pop("channel_name", "")
    async with serving(source):
        pull = Pull(
            is_full=is_full,
            attached=attached,
            attached_now=attached_now,
            channel_name=channel_name,
        )
        pull.node.lead()
        pull.node.configure(pull.config(*more, source.address, **options))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pull.receiver.run)
            yield pull
            nursery.cancel_scope.cancel()


def source_of(*files: BinlogFile, executed="", purged="", **options) -> ScriptedSource:
    """A source with these files, which sends them by position or from the start."""

    def script(request: DumpRequest) -> list[bytes]:
        sent = []
        for file in files:
            if request.kind == "position" and file.name == request.file_name:
                sent = list(file.sent_from(request.position))
            else:
                sent += file.sent_from(4)
        return sent

    source = ScriptedSource(scripts=[script], **options)
    source.properties.executed, source.properties.purged = executed, purged
    return source


def one_file(count=2) -> BinlogFile:
    file = BinlogFile("bin.000001").begin()
    for number in range(1, count + 1):
        file.transaction(A, number, DDL)
    return file
