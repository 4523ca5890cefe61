"""Dump requests of MariaDB replicas, and logs for them."""

from typing import Any

from kingbus.base.pb.command_pb2 import Command, ReceiverSession
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.ingest import BinlogStreamParser
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.relay.replicas.dump.request import DumpRequest
from kingbus.relay.state.command import encode_command
from tests.support.events import packets_of
from tests.support.mariadb_events import MariaDBFile
from tests.support.relay_node import RelayNode


def holding(*files: MariaDBFile, batch_bytes: int = 300, start: str = "") -> RelayNode:
    """A node that pulled these files, in batches of a few events."""
    node = RelayNode()
    wanted = ReceiverSession(
        epoch=1, source_uuid="mariadb-server-1", flavor="mariadb", start_set=GtidSet.parse(start).encode()
    )
    node.command(Command(receiver_session=wanted))
    pull(node, *files, batch_bytes=batch_bytes)
    return node


def pull(node: RelayNode, *files: MariaDBFile, batch_bytes: int = 300) -> None:
    """Store these files in the node's present session."""
    stream = BinlogStreamParser(node.relay.state.get_replication_resume_position(), batch_bytes=batch_bytes)
    events = [event for file in files for event in file.sent_from(4)]
    for packet in packets_of(events):
        stream.receive(packet)
        for batch in stream.take(idle=False):
            node.commit(encode_command(Command(event_batch=batch.meta), batch.packets))
    for batch in stream.take(idle=True):
        node.commit(encode_command(Command(event_batch=batch.meta), batch.packets))
    assert node.relay.state.visible.position == files[-1].position


def at(position: str, **more: Any) -> DumpRequest:
    """As a MariaDB replica that follows GTIDs asks."""
    known = {"mariadb_capability": 4, "wants_annotations": True}
    request = {"checksum": "CRC32", "non_blocking": True, **known, **more}
    return DumpRequest(kind="gtid", gtid_set=MariadbGtidPosition.parse(position), **request)


KNOWS_ALL = {"mariadb_capability": 4, "wants_annotations": True}
