"""The admin API route for the status of replication from a channel's source server. The node that receives a request
fetches most of the data from the leader.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from kingbus.admin.api.member_requests import Forward
from kingbus.admin.channels import models
from kingbus.admin.channels.channel import Channel
from kingbus.admin.channels.leader_status import BODY_WITHOUT_GTID_SETS, CHECKS_START_KEY, SOURCE_STATUS_PATH
from kingbus.admin.common.audit import who_paused_guards
from kingbus.admin.common.operation import ChannelName, Route
from kingbus.relay.accounts.roles import AdminApiRole


@dataclass(eq=False, kw_only=True)
class SourceStatus:
    """The read-only admin API route that shows a channel's source server."""

    TAG = "source"

    channel: Callable[[str], Channel]
    forward: Forward

    async def receiver(self, channel: str = "", *, wait: bool = True, checks_start: bool = False) -> dict[str, Any]:
        """Fetch the status of replication from the source, without GTID sets, from the leader.
        Unless `wait` is false, wait for an election if there is no leader. With `checks_start`, the leader of a stopped
        receiver examines the source first.
        """
        body: dict[str, object] = {"channel": channel} if channel else {}
        if checks_start:
            body[CHECKS_START_KEY] = True
        status: dict[str, Any] = await self.forward("GET", SOURCE_STATUS_PATH, body | BODY_WITHOUT_GTID_SETS, wait=wait)
        if (failover := status.get("failover")) and failover.get("maintenance_until"):
            audit = self.channel("").relay.state.audit
            failover["maintenance_by"] = who_paused_guards(audit, channel)
        return status

    @Route(
        "GET",
        SOURCE_STATUS_PATH,
        role=AdminApiRole.READ,
        summary="Show the status of replication from the source",
        reply_data_type=models.SyncerStatusData,
        error_statuses=(404, 503),
        has_large_reply=True,
    )
    async def status(self, channel: ChannelName = "") -> dict[str, Any]:
        """Return the status of replication from the source as the leader reports it, completed with this node's GTID
        sets.
        """
        config = self.channel(channel).relay.state.source_config
        status = await self.receiver(channel, checks_start=config is not None and not config.started)
        state = self.channel(channel).relay.state
        sets = {
            "executed_gtid_set": str(state.executed),
            "purged_gtid_set": str(state.purged.subtract(state.waived_gtids)),
            "given_up_gtid_set": str(state.accepted_lost_gtids),
            "harmless_gtid_set": str(state.harmless_given_up_gtids),
        }
        return status | sets
