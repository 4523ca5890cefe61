"""The protocol through which the admin API accesses a running replication channel. The daemon package implements it, so
that the admin package need not import the daemon.
"""

from collections.abc import Awaitable, Sequence
from typing import TYPE_CHECKING, Protocol

from kingbus.admin.channels.listener import ReplicaPortController
from kingbus.admin.channels.newest_file import NewestFileReporter
from kingbus.admin.channels.source import SourceOperations
from kingbus.admin.channels.source_report import UnreceivedGtidReporter
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.file_content import BinlogFileChunk
from kingbus.relay.replicas.server.served_properties import ClientVisibleProperties
from kingbus.relay.sql.session import BinlogEventRow

if TYPE_CHECKING:
    from kingbus.archive.node.archiver import Archiver


class Channel(Protocol):
    """One replication channel: a source, this node's copy of its binary log, and the replicas that read that copy."""

    @property
    def relay(self) -> ChannelBinlogReader: ...
    @property
    def listener(self) -> ReplicaPortController: ...
    @property
    def source(self) -> SourceOperations: ...
    @property
    def source_reporter(self) -> UnreceivedGtidReporter: ...
    @property
    def file_reporter(self) -> NewestFileReporter: ...
    @property
    def properties(self) -> ClientVisibleProperties: ...
    @property
    def archive(self) -> Archiver | None:
        """The archiver that copies the channel's closed binlog files to a store outside the cluster, if any."""

    def list_binlog_events(
        self, file: str, position: int, offset: int, limit: int
    ) -> Awaitable[Sequence[BinlogEventRow] | None]:
        """List events of a binlog file, or return None if this node does not store the file."""
        ...

    def read_binlog_bytes(self, file: str, offset: int, size_max: int) -> Awaitable[BinlogFileChunk | None]:
        """Read bytes of a binlog file, or return None if this node lacks the file. Raises KingbusError."""
        ...
