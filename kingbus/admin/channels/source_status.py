"""The read-only admin API routes about a channel's source server: replication status, failover candidates and the
`/primary` check. The node that receives a request fetches most of the data from the leader.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from kingbus.admin.api.errors import ForwardedError, status_of
from kingbus.admin.api.member_requests import Forward
from kingbus.admin.channels import models
from kingbus.admin.channels.channel import Channel
from kingbus.admin.channels.leader_status import BODY_WITHOUT_GTID_SETS, CHECKS_START_KEY, SOURCE_STATUS_PATH
from kingbus.admin.common.audit import who_paused_guards
from kingbus.admin.common.operation import WRITE_ROUTE_ERROR_STATUSES, ChannelName, Route
from kingbus.failover.node.instances import CANDIDATES_PATH, INSTANCES_PATH, add_unchecked_replica_rows
from kingbus.failover.node.proxies.primary_reads import PrimaryReads
from kingbus.relay.accounts.roles import AdminApiRole


@dataclass(eq=False, kw_only=True)
class SourceStatus:
    """The read-only admin API routes that show a channel's source server, its failover candidates and the other known
    database servers.

    `replica_addresses` returns the addresses of the channel's replicas on all nodes.
    """

    TAG = "source"

    channel: Callable[[str], Channel]
    forward: Forward
    replica_addresses: Callable[[str], Awaitable[list[str]]]
    primaries: PrimaryReads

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

    @Route(
        "GET",
        "/primary/{address}",
        role=AdminApiRole.NONE,
        summary="Whether applications should write to this server",
        description="Returns 200 only if a majority of the nodes confirms that the server at HOST:PORT is the current "
        "source and accepts writes. A 503 with the header `Kingbus-Code: not-primary` means that it is not; a 503 "
        "without that header means that this node cannot tell.",
        error_statuses=(404, 503),
    )
    async def primary(self, address: str, channel: ChannelName = "") -> str:
        await self.primaries.check(address, channel)
        return ""

    @Route(
        "GET",
        CANDIDATES_PATH,
        role=AdminApiRole.OPERATE,
        summary="Compare the candidates for the next source",
        audit_words="compare the candidates for the next source",
        description="The leader logs in to each configured source address with the replication account, and compares "
        "the server's transactions with the relay. Connected replicas are listed without a check. With `to`, only that "
        "address is checked; an unconfigured server that asks for the clear-text password also needs `send_password`. "
        "With `planned`, a server is judged as for a switchover with `--as`. "
        "With `read_ddl`, the reply has `redefined_columns`. "
        "Nothing is changed, but the request is audited, unless it is a guard's routine check of a known server.",
        reply_data_type=list[models.CandidateData],
        error_statuses=WRITE_ROUTE_ERROR_STATUSES,
        dials=("to",),
    )
    async def candidates(
        self,
        *,
        to: str | None = None,
        accept_errant: str = "",
        leave_out: str = "",
        accept_loss: bool = False,
        accept_unproven: bool = False,
        send_password: bool = False,
        planned: bool = False,
        read_ddl: bool = False,
        channel: ChannelName = "",
    ) -> list[dict[str, Any]]:
        given = {
            "channel": channel,
            "accept_errant": accept_errant,
            "leave_out": leave_out,
            "accept_loss": accept_loss,
            "accept_unproven": accept_unproven,
            "planned": planned,
            "read_ddl": read_ddl,
        }
        body: dict[str, Any] = {name: value for name, value in given.items() if value}
        if to is None:
            # Append the connected replicas here instead of sending their addresses to the leader, which must not log
            # in to those addresses with the source's password.
            replicas = await self.replica_addresses(channel)
            return add_unchecked_replica_rows(await self._compare_candidates_on_leader(body), replicas, channel)
        return await self._compare_candidates_on_leader(body | {"to": to, "send_password": send_password})

    @Route(
        "GET",
        INSTANCES_PATH,
        role=AdminApiRole.READ,
        summary="The recorded database servers, and whether each could be promoted",
        description="With `compare`, the leader first logs in to each database server with "
        "the replication account and compares its transactions with the relay's.",
        reply_data_type=list[models.InstanceData],
        error_statuses=(404, 503),
    )
    async def instances(self, *, compare: bool = True, channel: ChannelName = "") -> list[dict[str, Any]]:
        body = {"channel": channel, "compare": compare}
        found: list[dict[str, Any]] = await self.forward("GET", INSTANCES_PATH, body)
        return found

    async def _compare_candidates_on_leader(self, body: dict[str, Any]) -> list[dict[str, Any]]:
        try:
            found: list[dict[str, Any]] = await self.forward("GET", CANDIDATES_PATH, body)
        except ForwardedError as error:
            # A leader of 0.9.0 rejects these fields, and lacks their checks.
            unknown = next((name for name in ("planned", "read_ddl") if name in body), None)
            if status_of(error) != 400 or unknown is None:
                raise
            rest = {name: value for name, value in body.items() if name != unknown}
            found = await self._compare_candidates_on_leader(rest)
        return found
