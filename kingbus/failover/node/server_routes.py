"""The read-only admin API routes about a channel's database servers: the recorded ones, the failover candidates and the
`/primary` check. The node that receives a request fetches most of the data from the leader.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any

from kingbus.admin.api.errors import ForwardedError, status_of
from kingbus.admin.api.member_requests import Forward
from kingbus.admin.channels import models
from kingbus.admin.common.operation import WRITE_ROUTE_ERROR_STATUSES, ChannelName, Route
from kingbus.failover.node.instances import CANDIDATES_PATH, INSTANCES_PATH, add_unchecked_replica_rows
from kingbus.failover.node.proxies.primary_reads import PrimaryReads
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.state.instances import list_approved_database_addresses, list_instances
from kingbus.relay.state.relay_state import RelayState


def _is_routine_comparison(fields: Mapping[str, Any], state: RelayState, is_repeated: Callable[[], bool]) -> bool:
    """Return whether a request is only the routine check of a recorded database server by a guard.

    Such a request changes nothing, but it sends the source's password to the server. So it counts as routine only if an
    administrator has approved the address, or if the audit log already shows the same request from the same caller.
    """
    address, choice, config = fields.get("to"), state.choice, state.source_config
    has_other_fields = fields.keys() - {"to", "accept_loss", "send_password", "channel"}
    if has_other_fields or fields.get("accept_loss") != "true" or choice is None:
        return False
    if all(each.address != address for each in list_instances(choice, config)):
        return False
    return address in list_approved_database_addresses(choice, config) or is_repeated()


@dataclass(eq=False, kw_only=True)
class ServerRoutes:
    """`replica_addresses` returns the addresses of a channel's replicas on all nodes."""

    TAG = "source"

    forward: Forward
    replica_addresses: Callable[[str], Awaitable[list[str]]]
    primaries: PrimaryReads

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
        is_routine=_is_routine_comparison,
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
