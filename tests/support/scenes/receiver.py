"""A receiver in this process that pulls from a real server."""

import contextlib
import random
from collections.abc import AsyncIterator

import trio

from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.base.security.secrets import SOURCE_PASSWORD_CIPHER_CONTEXT, ClusterKeyring
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.replicas.server.served_properties import ClusterServerIdentity
from kingbus.relay.source.host import ReceiverHost
from kingbus.relay.source.receiver import BinlogReceiver
from tests.support.servers import REPLICATION_PASSWORD, REPLICATION_USER, MySQLServer
from tests.support.solo_node import SoloNode
from tests.support.workload import MIB

DEADLINE_SECONDS = 60.0


class Pull:
    """A receiver, the node under it, and how it is told to pull."""

    def __init__(self):
        self.node = SoloNode()
        self.key = ClusterKeyring.generate_random_key()
        self.receiver = BinlogReceiver(
            ReceiverHost(
                node=self.node,
                relay=self.node.relay,
                identity=ClusterServerIdentity(1234, lambda: self.node.state),
                secret=lambda: self.key,
                changed=lambda: self.node.changed,
                random=random.Random(1),
            )
        )

    def config(self, *sources, tls="disabled", **changed):
        facts = {
            "started": True,
            "addresses": [f"{source.host}:{source.port}" for source in sources],
            "user": REPLICATION_USER,
            "start_from": "earliest",
            "mode": "gtid",
            "flavor": "mysql",
        }
        config = SourceConfig(**{**facts, **changed})
        config.tls.mode = tls
        config.password.CopyFrom(self.key.encrypt_text(REPLICATION_PASSWORD, SOURCE_PASSWORD_CIPHER_CONTEXT))
        return config

    async def has_all_of(self, source: MySQLServer) -> None:
        executed = GtidSet.parse(await in_thread(source.gtid_executed))
        file, position = await in_thread(source.binlog_position)
        await self.until(
            lambda: (
                self.node.state.executed == executed
                and (self.node.state.visible.file_name, self.node.state.visible.position) == (file, position)
            ),
            f"{file}:{position} with {executed}",
        )

    async def until(self, condition, what):
        with trio.move_on_after(DEADLINE_SECONDS):
            while not condition():  # noqa: ASYNC110 - a server's state has no event
                await trio.sleep(0.02)
            return
        raise AssertionError(f"{what}: {self.node.state.visible} {self.receiver.status()}")


@contextlib.asynccontextmanager
async def pulling(*sources, **options) -> AsyncIterator[Pull]:
    pull = Pull()
    pull.node.lead()
    pull.node.configure(pull.config(*sources, **options))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pull.receiver.run)
        yield pull
        nursery.cancel_scope.cancel()


async def in_thread(call, *arguments):
    return await trio.to_thread.run_sync(call, *arguments)


def assert_files_are_those_of(source: MySQLServer, node: SoloNode) -> None:
    """Byte for byte, but for the mark of a file that is not closed."""
    held = node.files()
    assert list(held) == source.binlog_files()[-len(held) :]
    for name, data in held.items():
        with source.binlog_path(name).open("rb") as real:
            for at in range(0, len(data), MIB):
                piece = bytearray(real.read(MIB))
                if at == 0:
                    piece[4 + 17] &= 0xFE
                assert data[at : at + MIB] == piece, (name, at)
            assert not real.read(1), name
