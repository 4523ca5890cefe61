"""What the leader knows about a channel's source, completed by the node that was asked."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from kingbus.accounts.roles import Role
from kingbus.admin.api import replies
from kingbus.admin.api.member_requests import Forward
from kingbus.admin.channels.channel import Channel
from kingbus.admin.channels.source import CANDIDATES, SOURCE_STATUS, WITHOUT_SETS, with_replicas
from kingbus.admin.common.operation import (
    CHANGE,
    ChannelName,
    Route,
)
from kingbus.source.choice.candidates import WITHHELD


class SourceStatus:
    """`replica_addresses` returns those of a channel's replicas on all members."""

    TAG = "source"

    def __init__(
        self,
        *,
        channel: Callable[[str], Channel],
        forward: Forward,
        replica_addresses: Callable[[str], Awaitable[list[str]]],
    ) -> None:
        self._channel = channel
        self._forward = forward
        self._replica_addresses = replica_addresses

    async def receiver(self, channel: str = "", *, wait: bool = True) -> dict[str, Any]:
        """The leader's receiver, without GTID sets. For `wait` and errors see `forward`."""
        body = {"channel": channel} if channel else {}
        status: dict[str, Any] = await self._forward(
            "GET", SOURCE_STATUS, body | WITHOUT_SETS, wait=wait
        )
        return status

    @Route(
        "GET",
        SOURCE_STATUS,
        role=Role.READ,
        summary="The receiver, from the leader",
        reply=replies.SyncerStatusData,
        failures=(404, 503),
        is_large=True,
    )
    async def status(self, channel: ChannelName = "") -> dict[str, Any]:
        """The leader's receiver, with the GTID sets of this node."""
        status = await self.receiver(channel)
        state = self._channel(channel).relay.state
        sets = {"executed_gtid_set": str(state.executed), "purged_gtid_set": str(state.purged)}
        return status | sets

    @Route(
        "GET",
        CANDIDATES,
        role=Role.OPERATE,
        summary="Compare the candidates for the next source",
        description="The leader logs in with the source's user to the stored candidates, and "
        "compares what they have with the relay. The replicas of all members are listed unchecked. "
        "With `to`, only that address is checked; if it is not stored and asks for the password "
        "itself, that needs `send_password`. Nothing is changed, but the request is audited.",
        reply=list[replies.CandidateData],
        failures=CHANGE,
        dials=("to",),
    )
    async def candidates(
        self,
        *,
        to: str | None = None,
        accept_errant: str = "",
        accept_loss: bool = False,
        accept_unproven: bool = False,
        send_password: bool = False,
        channel: ChannelName = "",
    ) -> list[dict[str, Any]]:
        given = {
            "channel": channel,
            "accept_errant": accept_errant,
            "accept_loss": accept_loss,
            "accept_unproven": accept_unproven,
        }
        body: dict[str, Any] = {name: value for name, value in given.items() if value}
        compare = partial(self._forward, "GET", CANDIDATES)
        if to is None:
            # Not sent to the leader: one of an earlier version would log in there.
            replicas = await self._replica_addresses(channel)
            return with_replicas(await compare(body), replicas, channel)
        found: list[dict[str, Any]] = await compare(body | {"to": to})
        # Only when it is needed, because a leader of an earlier version refuses the field.
        if send_password and any(each.get("code") == WITHHELD for each in found):
            found = await compare(body | {"to": to, "send_password": True})
        return found
