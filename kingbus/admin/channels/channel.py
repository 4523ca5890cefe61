"""The protocol through which the admin API accesses a running replication channel. The daemon package implements it, so
that the admin package need not import the daemon.
"""

from collections.abc import Awaitable, Sequence
from typing import Protocol

from kingbus.admin.channels.listener import ReplicaPortController
from kingbus.admin.channels.source import SourceOperations
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.file_content import BinlogFileChunk
from kingbus.relay.replicas.server.binlog_server import BinlogServer
from kingbus.relay.replicas.server.served_properties import ClientVisibleProperties
from kingbus.relay.sql.session import BinlogEventRow


class ChannelArchive(Protocol):
    """What the core asks of the archiver; see `archive.node.archiver`."""

    @property
    def is_serving(self) -> bool: ...
    def is_file_archived(self, row: FileRow) -> bool: ...
    def list_file_rows(self) -> Sequence[FileRow]: ...
    def read_position(self) -> tuple[int, int] | None: ...
    def hurry_open_file(self) -> None: ...


class Channel(Protocol):
    """One replication channel: a source, this node's copy of its binary log, and the replicas that read that copy."""

    @property
    def relay(self) -> ChannelBinlogReader: ...
    @property
    def server(self) -> BinlogServer: ...
    @property
    def listener(self) -> ReplicaPortController: ...
    @property
    def source(self) -> SourceOperations: ...
    @property
    def properties(self) -> ClientVisibleProperties: ...
    @property
    def archive(self) -> ChannelArchive | None:
        """The archiver that copies the channel's closed binlog files to a store outside the cluster, if any."""

    def list_binlog_events(
        self, file: str, position: int, offset: int, limit: int
    ) -> Awaitable[Sequence[BinlogEventRow] | None]:
        """List events of a binlog file, or return None if this node does not store the file."""
        ...

    def read_binlog_bytes(self, file: str, offset: int, size_max: int) -> Awaitable[BinlogFileChunk | None]:
        """Read bytes of a binlog file, or return None if this node lacks the file. Raises KingbusError."""
        ...
