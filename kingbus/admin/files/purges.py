"""The admin operations that purge binlog files, and that show or forget the replicas which still need those files."""

import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Final, Self

from pydantic import Field, model_validator

from kingbus.admin.api.member_requests import Forward
from kingbus.admin.api.schema import OfChannel
from kingbus.admin.channels.channel import Channel
from kingbus.admin.common.operation import (
    WRITE_ROUTE_ERROR_STATUSES,
    ChannelName,
    ForwardedLeaderOperation,
    LeaderRoute,
    LostReplyRetryRule,
    Route,
)
from kingbus.admin.files.binlog_files import BinlogFileRoutes, FileData, IncludeGtidsParameter
from kingbus.admin.status.models import SeenReplicaData, describe_known_replica
from kingbus.base.inputs.units import parse_time
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.retention.purger import BinlogPurger
from kingbus.relay.retention.replica_tracker import ReplicaStillAttachedError, UnknownReplicaError

PURGE_PATH: Final = "/binlog/purge"


class ForgetReplica(OfChannel):
    """A request to stop tracking a permanently disconnected replica, identified by its server UUID."""

    uuid: Annotated[str, Field(min_length=1, max_length=255)]


class PurgeBinlogs(OfChannel):
    """A request to purge the binlog files before the file `to`, or the files last written before the time `before`."""

    to: Annotated[str | None, Field(min_length=1, max_length=512)] = None
    before: str | None = None

    @model_validator(mode="after")
    def _check(self) -> Self:
        if (self.to is None) == (self.before is None):
            raise ValueError("a purge needs either a binlog file name or a time: give either to or before")
        if self.before is not None:
            try:
                parse_time(self.before)
            except ValueError as error:
                raise ValueError(f"before is {error}") from None
        return self

    @property
    def before_seconds(self) -> float:
        """The time `before` as Unix time."""
        return parse_time(self.before or "")


@dataclass(eq=False, kw_only=True)
class PurgeOperations:
    """The admin operations that purge old binlog files. The leader's `purger` decides which files to remove, and all
    nodes then remove the same files.
    """

    TAG = "binlog"

    channel: Callable[[str], Channel]
    purger: BinlogPurger
    files: BinlogFileRoutes
    forward: Forward

    @Route(
        "GET",
        PURGE_PATH,
        role=AdminApiRole.READ,
        summary="List the replicas that a purge would leave without binlog files they need",
        description="A dry run: takes the same arguments as a purge, but removes no binlog files.",
        reply_data_type=list[SeenReplicaData],
        error_statuses=(400, 404, 503),
    )
    async def cut_off(self, to: str | None = None, before: str | None = None, channel: ChannelName = "") -> object:
        given = {"to": to, "before": before, "channel": channel or None}
        body = {name: value for name, value in given.items() if value is not None}
        return await self.forward("GET", PURGE_PATH, body)

    @ForwardedLeaderOperation("GET", PURGE_PATH)
    async def find_cut_off(self, request: PurgeBinlogs, channel: str) -> list[SeenReplicaData]:
        """List the replicas that could no longer replicate after this purge, because they need a purged file that the
        archive cannot serve either.
        """
        found = self.channel(channel)
        until = request.before_seconds if request.to is None else request.to
        lost = await self.purger.would_cut_off(until, channel=found.relay.state.channel)
        if found.archive is not None and found.archive.is_serving:
            files = found.relay.state.files[:-1]
            missing = [row.first_index for row in files if not found.archive.is_file_archived(row)]
            lost = [each for each in lost if any(at >= each.retention_need.index for at in missing)]
        return [describe_known_replica(each, channel, time.time()) for each in lost]

    @Route(
        "POST",
        PURGE_PATH,
        role=AdminApiRole.OPERATE,
        summary="Purge files on all members",
        audit_words="purge/purged binlog files on all members",
        description="Purges the binlog files before the file `to`, or last written before the time `before`, but never "
        "the open one or a file that a connected replica is reading. The reply lists the remaining files.",
        error_statuses=WRITE_ROUTE_ERROR_STATUSES,
    )
    async def purge(
        self, request: PurgeBinlogs, *, gtids: IncludeGtidsParameter = True
    ) -> AsyncIterator[Sequence[FileData]]:
        await self.forward("POST", PURGE_PATH, request.model_dump(mode="json", exclude_unset=True))
        return self.files.files(request.channel, gtids=gtids)

    @ForwardedLeaderOperation("POST", PURGE_PATH)
    async def purge_everywhere(self, request: PurgeBinlogs, channel: str) -> str:
        """Purge binlog files on all nodes, up to the file or time in the request.

        The remaining files are not returned, because their list may be too long for a call between nodes. The node that
        received the request lists them itself.
        """
        number = self.channel(channel).relay.state.channel
        if request.to is not None:
            await self.purger.purge_to(request.to, channel=number)
        else:
            await self.purger.purge_before(request.before_seconds, channel=number)
        return ""

    @LeaderRoute(
        "DELETE",
        "/replicas",
        role=AdminApiRole.OPERATE,
        summary="Stop keeping binlog files for a replica that will not reconnect",
        audit_words="stop/stopped keeping binlog files for a replica",
        description="The cluster no longer keeps binlog files for this replica. If the "
        "replica connects again, it is tracked again.",
        retry_rule=LostReplyRetryRule(already_done_http_status=404),
    )
    async def forget_replica(self, request: ForgetReplica, channel: str) -> str:
        found = self.channel(channel)
        # A connector that was refused before it got anything is known only for having been ahead.
        was_ahead = await found.source.ahead.forget_connector(request.uuid)
        with suppress(*((UnknownReplicaError, ReplicaStillAttachedError) if was_ahead else ())):
            await self.purger.replicas.forget_replica(request.uuid, channel=found.relay.state.channel)
        return ""
