"""Defines the interface through which the binlog purging code accesses replication channels."""

from collections.abc import Awaitable, Iterable, Sequence
from typing import Protocol

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.relay.log.served_rows import ChannelRemovedError
from kingbus.relay.retention.connectors import AttachedConnector
from kingbus.relay.retention.gate import ReceiverGate
from kingbus.relay.retention.readers import Reader
from kingbus.relay.retention.replica_needs import ReplicaDisconnect
from kingbus.relay.state.changes import VisibleEnd
from kingbus.relay.state.relay_state import RelayState


class PurgeableChannel(Protocol):
    """The interface to a replication channel that is needed to purge its binlog files. The default channel has the
    number 0.
    """

    @property
    def name(self) -> str: ...
    @property
    def number(self) -> int: ...
    @property
    def state(self) -> RelayState: ...
    @property
    def gate(self) -> ReceiverGate: ...
    @property
    def is_served_from_archive(self) -> bool:
        """Whether replicas get this channel's purged files from an archive."""
        ...

    def readers(self) -> Iterable[Reader]:
        """Return where each dump of this node and its archiver are."""
        ...

    def archive_open_file_now(self) -> None:
        """Have the open file's new events archived without waiting for `archive.open-every`."""

    def attached(self) -> Iterable[tuple[str, str]]:
        """Return the name and current binlog file of each replica that is attached to this node."""
        ...

    def connectors(self) -> Iterable[AttachedConnector]:
        """Return those of the attached replicas that are connectors."""
        ...

    def replica_hosts(self) -> Iterable[tuple[str, str]]:
        """Return the UUID and host of each connected replica."""

    def pop_replica_disconnects(self) -> Sequence[ReplicaDisconnect]:
        """Return the replicas whose binlog stream has ended since the previous call."""

    def end_dumps_in_purged_files(self) -> None:
        """Disconnect the replicas that are stalled in a binlog file which has been purged."""

    def read_format_description(self, file: FileRow, /) -> Awaitable[bytes]:
        """Read the FORMAT_DESCRIPTION event of a stored binlog file."""
        ...

    def wait_for_new_events(self, visible: VisibleEnd, /) -> Awaitable[None]:
        """Wait until the replication channel has received a complete transaction beyond the binlog position
        `visible`.
        """
        ...


def find_channel_by_number(channels: Iterable[PurgeableChannel], number: int) -> PurgeableChannel:
    """Return the replication channel with this `number`. Raises ChannelRemovedError if there is none."""
    found = next((each for each in channels if each.number == number), None)
    if found is None:
        raise ChannelRemovedError("the channel was removed from the cluster")
    return found
