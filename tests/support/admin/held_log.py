"""Gives a member in memory a log to recover from."""

from kingbus.base.pb.command_pb2 import ServerConfig
from tests.support.admin.fakes import Member1
from tests.support.relay_logs import UUID_A, BinlogFile, gtids
from tests.support.relay_node import RelayNode

SOURCE = str(gtids("a:1"))[:36]


def hold(member: Member1, *, first: int = 1) -> None:
    """A log of the transactions up to 9, and listeners on both members."""
    node, before = RelayNode(), gtids(f"a:1-{first - 1}" if first > 1 else "")
    node.session(start_set=before)
    file = BinlogFile("binlog.000001", UUID_A, before)
    for number in range(first, 10):
        file.transaction(number)
    node.hold(file)
    for each, address in zip(member.node.cluster, ("0.0.0.0:3390", "10.0.0.2:3390"), strict=True):
        config = ServerConfig(member_id=each.id, started=True, address=address)
        node.relay.state.servers[each.id] = config
    member.channel.relay = node.relay  # type: ignore[assignment]
