"""The leader's side of an operation: finds its record in `routes` and has it performed.

It runs on whichever node leads; `operations` brings a request there. The reply comes with the index
that a node must have applied to see it.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from kingbus.admin.channel import Channel
from kingbus.admin.cluster_settings import ClusterSettings
from kingbus.admin.errors import BadRequestError, ConflictError, NotFoundError, UnavailableError
from kingbus.admin.members import MemberOperations
from kingbus.admin.rotation import Rotation
from kingbus.admin.routes import OPERATIONS, Performers
from kingbus.admin.validation import validated
from kingbus.errors import KingbusError
from kingbus.node.node import Node
from kingbus.relay.relays import Relays
from kingbus.texts import for_channel

NO_SUCH_OPERATION = "no such operation"
"""The start of the error for an unknown operation, in this and earlier versions."""


class LeaderOperations:
    """`relays` applies all channels, `channels` returns all channels by name."""

    def __init__(
        self,
        *,
        node: Node,
        relays: Relays,
        members: MemberOperations,
        settings: ClusterSettings,
        channels: Callable[[], Mapping[str, Channel]],
        rotation: Rotation,
        has_identity: Callable[[], Awaitable[bool]] | None = None,
    ) -> None:
        """`has_identity` waits a moment for the server id and uuid of a new cluster."""
        self._has_identity = has_identity
        self._node = node
        self._relays = relays
        self._members = members
        self.settings = settings
        self._channels = channels
        self._rotation = rotation
        self.known = dict(OPERATIONS)

    async def perform(self, method: str, path: str, body: object) -> tuple[Any, int]:
        """Perform an operation; returns the data, and the index that the caller must apply.

        Raises KingbusErrors; NotLeaderError (nothing was done) when another node leads.
        """
        operation = self.known.get((method, path))
        if operation is None:
            raise NotFoundError(f"{NO_SUCH_OPERATION}: {method} {path}")
        if operation.needs_peer_port:
            self._check_peer_port()
        name, body = _without_channel(body)
        if name and not operation.takes_channel:
            raise BadRequestError(f"{method} {path} takes no channel")
        if operation.takes_channel and self._has_identity and not await self._has_identity():
            raise UnavailableError("the cluster is still starting", hint="repeating is safe")
        channel = channel_named(name, self._channels())
        performers = Performers(
            members=self._members,
            settings=self.settings,
            source=channel.source,
            reporter=lambda: channel.reporter,
            archive=channel.archive,
            rotation=self._rotation,
        )
        wanted = validated(operation.body, body) if operation.body is not None else body
        try:
            return await operation.perform(performers, wanted), self._relays.applied_index
        except KingbusError as error:
            error.hint = for_channel(error.hint, name)
            raise

    def _check_peer_port(self) -> None:
        own = self._node.cluster.get(self._node.status().member_id)
        if own is not None and not own.has_peer_port:
            raise ConflictError(
                "this node has no peer port: it was started with --source, as a standalone node",
                hint="start a cluster with `kingbus run --config FILE`",
            )


def channel_named(name: str, channels: Mapping[str, Channel]) -> Channel:
    """The channel of that name, which is empty for the default one. Raises NotFoundError."""
    channel = channels.get(name)
    if channel is None:
        raise NotFoundError(f"no such channel: {name}", hint="kingbus channel list")
    return channel


def _without_channel(body: object) -> tuple[str, object]:
    """The channel that a body names, and the rest of the body."""
    if not isinstance(body, dict) or "channel" not in body:
        return "", body
    rest = dict(body)
    name = rest.pop("channel")
    if not isinstance(name, str):
        raise BadRequestError("channel must be text")
    return name, rest
