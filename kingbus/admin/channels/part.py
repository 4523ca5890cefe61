"""What a feature may add to each channel."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack

from kingbus.admin.channels.models import Failover, SyncerStatusData
from kingbus.base.membership.member import Member
from kingbus.relay.source.status import ReceiverStatus


class ChannelPart:
    """A feature's part of one channel. It is built from the channel's `SourceOperations`, and overrides what it needs.

    Only the tasks run at every node. The other methods are called at the leader.
    """

    subjects: Sequence[object] = ()
    """Objects whose decorated methods are operations on this channel."""

    def list_tasks(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        """Return the side tasks that run as long as the channel, by name."""
        return {}

    def refine_receiver_status(self, status: ReceiverStatus) -> ReceiverStatus:
        """Return the receiver's status as operators should see it."""
        return status

    def complete_source_status(self, found: SyncerStatusData, address: str) -> None:
        """Add to the status of a stored source. `address` is the receiver's."""

    def has_watched_outage(self) -> bool:
        """Tell whether semi-sync was seen to protect the source's commits throughout the relay's last outage."""
        return False

    def find_binlog_filters(self, _address: str, /) -> Mapping[str, str] | None:
        """Return the filters of a server's binary log, if they have been seen lately."""
        return None

    def check_switch(self, request: Failover) -> None:
        """Raise a KingbusError to refuse a change to another source."""

    async def note_configured_addresses(self, addresses: Sequence[str]) -> None:
        """Take note of the source's addresses in the configuration file, which have just been stored."""

    async def prepare_removal(self, member_id: int, removal: ExitStack) -> None:
        """Return when a member may be removed. `removal` is closed after the attempt."""

    async def note_removal(self, member: Member) -> None:
        """Take note that a member has been removed."""
