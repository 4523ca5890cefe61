"""Applies the checks of `kingbus instance add` to a plan's replicas, before the relay pulls.

The primary stands in for the relay's log. A replica tries its login at every node itself, through a temporary channel,
because a firewall may treat the operator's machine differently.
"""

from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace

from kingbus.admin.api.client import AdminApiError
from kingbus.base.errors import KingbusError
from kingbus.failover.adoption.plan import InstanceAddOptions, plan_attachment
from kingbus.failover.adoption.probe import RelayLoginError, RelayLoginTest
from kingbus.failover.adoption.survey import AttachInspector
from kingbus.failover.channel.locks import acquire_rejoin_lock
from kingbus.failover.shared import contents
from kingbus.failover.shared.channels import choose_channel_for_source
from kingbus.failover.shared.next_source import FailoverRequest
from kingbus.failover.shared.observations import RelayState
from kingbus.failover.shared.relay import API_REQUEST_SECONDS_MAX, PromotionRelayClient
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.relay.state.instances import DatabaseInstance
from kingbus.setup.apply.context import Context
from kingbus.setup.folder.site import SetupError
from kingbus.setup.prepare.survey import with_fresh_gtids
from kingbus.setup.running.steps import Action


class _FutureRelay(PromotionRelayClient):
    """The relay as it will be once it has caught up with the primary."""

    def __init__(self, context: Context) -> None:
        super().__init__(context.nodes, FailoverRequest(candidate_address="", channel=""))
        self._operator, self._primary = context.operator, context.primary

    def state(self, seconds: float = API_REQUEST_SECONDS_MAX) -> RelayState:
        now, primary = super().state(seconds), with_fresh_gtids(self._operator, self._primary)
        return replace(
            now,
            status="running",
            source=primary.address,
            source_uuid=primary.facts.uuid,
            executed=now.executed.union(primary.gtids),
            purged=now.purged if now.executed else primary.purged,
        )


class Rehearsal:
    """The checks of one plan. All methods block, and raise KingbusError."""

    def __init__(self, context: Context) -> None:
        self._nodes, self._operator, self._report = context.nodes, context.operator, context.report
        self._cluster, self._plan = context.state.cluster, context.plan
        self._relay = _FutureRelay(context)
        self._inspector = AttachInspector(context.nodes, self._relay, context.operator, "")

    def check_moves(self) -> None:
        # `checks.require_candidate` has judged errant transactions.
        wish = InstanceAddOptions(command="kingbus setup apply", is_failover_candidate=False)
        for address in self._plan.addresses(Action.MOVE):
            record = self._cluster.records.get(address, DatabaseInstance(address=address))
            with closing(self._operator.create_server_connection(address)) as server:
                survey = self._inspector.inspect_server(server)
                link = plan_attachment(survey, record, wish).replica_status
                keeps_up = link and link.is_running and not (link.delay or link.filters)
                if keeps_up and address in self._plan.candidates:
                    self._require_tables(server)

    def try_logins(self, addresses: Sequence[str]) -> None:
        """Let these replicas log in at every node; in a finished site, one node is enough."""
        every = [[each] for each in self._relay.list_binlog_server_addresses()]
        for address in addresses:
            with closing(self._operator.create_server_connection(address)) as server:
                acquire_rejoin_lock(server, waits=True)
                survey = self._inspector.inspect_server(server)
                facts = survey.server_state
                channel = choose_channel_for_source(facts, survey.replication_channels)
                link = channel.replica_status if channel else None
                for listeners in [[]] if self._cluster.is_armed else every:
                    test = RelayLoginTest(self._relay, user=None, listeners=listeners)
                    try:
                        test.find_working_endpoint(server, facts, link, {})
                    except AdminApiError, ServerError:
                        raise
                    except KingbusError as error:
                        raise SetupError(str(error), hint=choose_login_hint(error)) from error

    def _require_tables(self, server: AdminServerConnection) -> None:
        with closing(self._operator.create_server_connection(self._plan.primary)) as source:
            suspects = contents.find_possibly_missing_tables(server, source)
            lacking = contents.name_tables_still_missing(self._nodes, server, source, suspects, self._report)
        if lacking:
            raise SetupError(
                f"{server.address} lacks these tables of the primary, or their rows: {lacking}",
                hint=f"rebuild that replica, or keep it as one that is never promoted: --no-promote {server.address}",
            )


def choose_login_hint(error: KingbusError) -> str:
    """Replace advice that names options of `instance add`, which `setup apply` lacks."""
    if not isinstance(error, RelayLoginError):
        return error.hint
    if error.is_about_tls:
        return "give the nodes a certificate (tls.server) that the replica's TLS settings accept"
    return "open that node's port to every database server"
