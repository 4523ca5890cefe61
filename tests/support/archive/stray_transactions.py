"""An archive with transactions that were given up."""

from collections.abc import Awaitable, Callable

from kingbus.base.pb.command_pb2 import Command, SourceChoice
from kingbus.relay.replicas.dump.request import DumpRequest
from tests.support.changes import START, change
from tests.support.relay_logs import UUID_A, UUID_B, BinlogFile, Cutter, gtids, session_command
from tests.support.relay_node import RelayNode, Replica

Dump = Callable[[DumpRequest], Awaitable[Replica]]


def file_with(number: int, previous: str, *numbers: int, uuid: bytes = UUID_A) -> BinlogFile:
    file = BinlogFile(f"binlog.{number:06}", uuid, gtids(previous), time=START)
    for each in numbers:
        change(file, each, [("insert", "shop.orders", 1)])
    file.rotate(f"binlog.{number + 1:06}")
    return file


def before_gap() -> RelayNode:
    """a:1-4 in two files. The ROTATE has announced the name of the file that follows the gap."""
    node = RelayNode()
    node.hold(file_with(1, "", 1, 2), file_with(2, "a:1-2", 3, 4), size=4)
    return node


def dumps_of(node: object) -> Dump:
    return lambda request: RelayNode.dump(node, request)


def with_stray() -> RelayNode:
    """The first source's a:4 was given up; the second source wrote b:11 and b:12."""
    node = before_gap()
    session = session_command(epoch=2, uuid=UUID_B).receiver_session
    session.source_address = "b:3306"
    choice = SourceChoice(number=1, address="b:3306", server_uuid=session.source_uuid)
    choice.given_up = gtids("a:4").encode()
    node.command(Command(source_choice=choice))
    node.command(Command(receiver_session=session))
    node.cutter = Cutter(session=node.relay.state.session, epoch=2)
    node.hold(file_with(7, "a:1-3", 11, uuid=UUID_B), file_with(8, "a:1-3,b:11", 12, uuid=UUID_B))
    return node
