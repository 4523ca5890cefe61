"""The admin API operations that list, add and remove replication channels (one per source server), and that restrict an
account to one channel.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

import trio

from kingbus.admin.api.errors import ConflictError, NotFoundError, UnavailableError
from kingbus.admin.api.schema import Data, time_text
from kingbus.admin.channels import models
from kingbus.admin.channels.channel import Channel
from kingbus.admin.common.operation import LeaderRoute, LostReplyRetryRule, Route
from kingbus.admin.common.proposals import propose
from kingbus.admin.users.changes import LeaderUserStore
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import Channel as ChannelRecord
from kingbus.base.pb.command_pb2 import Command, UserChanges
from kingbus.base.texts import format_and_n_more_suffix
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.retention.purger import BinlogPurger
from kingbus.relay.state.configuration import REPLICATION_CHANNELS_MAX
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.gaps import is_binlog_file_complete
from kingbus.relay.state.relay_state import RelayState

REPLICA_DETACH_WAIT_SECONDS: Final = 2.0
"""Before refusing to remove a replication channel because replicas are connected, wait this long for them to disappear.
A replica that was just stopped may still be listed for a moment.
"""
REPLICA_NAMES_IN_ERROR_MAX: Final = 3
"""The maximum number of connected replicas that are named in the error which refuses to remove their replication
channel.
"""

_log = get_logger("admin")


class ChannelData(Data):
    """A replication channel: one source server and the binlog files relayed from it. The default channel has an empty
    name and the number 0.

    `first_file` is the oldest stored binlog file, and `first_time` is the time of that file's first event. If
    `first_is_complete` is false, a part of that file is not stored.
    """

    name: str
    number: int
    source: list[str]
    started: bool
    flavor: str
    files: int
    executed_gtid_set: str
    first_file: str | None = None
    first_time: str | None = None
    first_is_complete: bool | None = None


@dataclass(eq=False, kw_only=True)
class ChannelOperations:
    """The admin operations that list, add and remove replication channels, each of which relays one source server.

    `channels` returns this node's channels by name. `purger` is used to find the replicas that are still connected to a
    channel on any node.
    """

    TAG = "channels"

    node: RaftDriver
    relays: RelayStateMachine
    channels: Callable[[], Mapping[str, Channel]]
    purger: BinlogPurger
    users: LeaderUserStore
    # Add or remove only one replication channel at a time, so that two concurrent requests cannot, for example,
    # pick the same channel number.
    _lock: trio.Lock = field(default_factory=trio.Lock, init=False)

    def list_channel_names(self) -> list[str]:
        """Return the sorted channel names. The default channel's empty name comes first."""
        return sorted(self.channels())

    @Route("GET", "/channels", role=AdminApiRole.READ, summary="List the replication channels on this node")
    def list_channels(self) -> list[ChannelData]:
        """List the channels on this node, beginning with the default channel."""
        held = {name: each.relay.state for name, each in self.channels().items()}
        return describe_channels(self.relays.state, held)

    @LeaderRoute(
        "POST",
        "/channels",
        role=AdminApiRole.ADMIN,
        summary="Add a replication channel for an additional source server",
        audit_words="add/added a channel",
        description="An existing channel is left unchanged.",
        build_reply_method=list_channels,
    )
    async def add(self, request: models.AddChannel) -> str:
        """Add a replication channel. Succeed also if it already exists, so that the request can be retried safely."""
        name = request.name
        async with self._lock:
            state = self.relays.state
            if name not in state.channels:
                number = state.highest_channel_number + 1
                if len(state.channels) >= REPLICATION_CHANNELS_MAX:
                    raise ConflictError(
                        f"there are already {REPLICATION_CHANNELS_MAX} channels, which is the limit",
                        hint="remove an unused replication channel first: kingbus channel remove NAME",
                    )
                await propose(self.node, self.relays.state, Command(channel=ChannelRecord(number=number, name=name)))
                _log.info("channel added", channel=name, number=number)
            if name not in state.channels:
                raise UnavailableError(
                    f"the replication channel {name} could not be added to the cluster", hint="repeating is safe"
                )
        return ""

    @LeaderRoute(
        "PUT",
        "/channels/users",
        role=AdminApiRole.ADMIN,
        summary="Bind a user to a channel",
        audit_words="bind/bound a user to a channel",
        description="The user can then read only that replication channel, even through the default channel's port. If "
        "`name` is empty, the user reads the channel of the port to which it connects.",
    )
    async def bind(self, request: models.BindUser) -> str:
        """Restrict all accounts with this user name to one replication channel, or lift the restriction if no channel
        is named.
        """
        async with self._lock, self.users.lock:
            state = self.relays.state
            stored = [user for user in state.users.values() if user.name == request.user]
            if not stored:
                raise NotFoundError(
                    f"no such user: {request.user}",
                    hint="create the user first, at the SQL prompt of kingbus: CREATE USER",
                )
            if any(user.HasField("end") for user in stored):
                raise ConflictError(
                    f"user {request.user} belongs to a point-in-time recovery, so its replication "
                    "channel cannot be changed"
                )
            if request.name and request.name not in state.channels:
                raise NotFoundError(f"no such channel: {request.name}", hint="kingbus channel list")
            bound = [copy_protobuf_message(user) for user in stored]
            for user in bound:
                user.channel = state.channels.get(request.name, 0)
            if bound != stored:
                self.users.validate_tables_and_queries_as(bound)
                await propose(self.node, self.relays.state, Command(user_changes=UserChanges(users=bound)))
                _log.info("user bound", user=request.user, channel=request.name)
        return ""

    @LeaderRoute(
        "DELETE",
        "/channels",
        role=AdminApiRole.ADMIN,
        summary="Remove a channel",
        audit_words="remove/removed a channel",
        description="Removes the channel's source settings, binlog files, ports for replicas "
        "and bound users on all nodes. Refused while replicas are connected to the channel, "
        "unless `force` is true: then the replicas stop with an error.",
        build_reply_method=list_channels,
        retry_rule=LostReplyRetryRule(already_done_http_status=404),
    )
    async def remove(self, request: models.RemoveChannel) -> str:
        """Remove a replication channel with its source settings, binlog files, ports and accounts on all nodes.

        Raises NotFoundError for an unknown channel, and ConflictError if replicas are connected and `force` is not set.
        """
        name = request.name
        async with self._lock:
            state = self.relays.state
            number = state.channels.get(name)
            if number is None:
                raise NotFoundError(f"no such channel: {name}", hint="kingbus channel list")
            if not request.force:
                await self._require_no_connected_replicas(name, number)
            await self.users.revoke_certificates({e.name for e in state.users.values() if e.channel == number})
            await propose(
                self.node, self.relays.state, Command(channel_removal=ChannelRecord(number=number, name=name))
            )
            _log.info("channel removed", channel=name, number=number)
        return ""

    async def _require_no_connected_replicas(self, name: str, number: int) -> None:
        attached = await self.purger.replicas.fetch_attached_replicas(
            number
        )  # Listing the replicas of all nodes takes seconds if one node hangs.
        deadline = trio.current_time() + REPLICA_DETACH_WAIT_SECONDS
        while attached:
            if trio.current_time() >= deadline:
                more = len(attached) - REPLICA_NAMES_IN_ERROR_MAX
                shown = ", ".join(attached[:REPLICA_NAMES_IN_ERROR_MAX]) + format_and_n_more_suffix(more)
                raise ConflictError(
                    f"replicas are attached to channel {name}: {shown}",
                    hint="stop these replicas first, or disconnect them with an error: "
                    f"kingbus channel remove {name} --force",
                )
            await trio.sleep(REPLICA_DETACH_WAIT_SECONDS / 10)
            attached = await self.purger.replicas.fetch_attached_replicas(number)


def describe_channels(state: RelayState, held: Mapping[str, RelayState]) -> list[ChannelData]:
    """Build the admin API's list of replication channels, default channel first. `held` maps channel names to their
    states; a channel that is missing from `held` is shown as empty.
    """
    return [
        _describe_channel(name, number, held.get(name) or RelayState(channel=number))
        for name, number in {"": 0, **state.channels}.items()
    ]


def _describe_channel(name: str, number: int, state: RelayState) -> ChannelData:
    config = state.source_config
    return ChannelData(
        name=name,
        number=number,
        source=list(config.addresses) if config is not None else [],
        started=config is not None and config.started,
        flavor=state.flavor,
        files=len(state.files),
        executed_gtid_set=str(state.executed),
        first_file=state.files[0].served_name if state.files else None,
        first_time=time_text(state.files[0].first_time) if state.files else None,
        first_is_complete=is_binlog_file_complete(state.files[0]) if state.files else None,
    )
