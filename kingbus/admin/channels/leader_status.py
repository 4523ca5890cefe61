"""Builds the status of replication from the source on the Raft leader, the only node that is connected to the source.
The node that received the request adds the GTID sets in `source_status`.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Final

from kingbus.admin.api.schema import time_text
from kingbus.admin.channels.held_semi_sync import explain_held_semi_sync
from kingbus.admin.channels.reader_watch import ReaderWatch
from kingbus.admin.common import views
from kingbus.admin.common.operation import ForwardedLeaderOperation
from kingbus.admin.users.login_watch import SourceLoginWatch
from kingbus.base.membership.cluster import Cluster
from kingbus.failover.node.guards import GuardOperations
from kingbus.failover.node.instances import DatabaseServerOperations
from kingbus.failover.node.reviews import list_leftover_problems
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.replicas.server.served_properties import ClusterServerIdentity
from kingbus.relay.source.monitor.demotion import name_reopening_obstacle
from kingbus.relay.source.monitor.safety import known_loss
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.relay.state import leftovers
from kingbus.relay.state.instances import is_maintenance_in_effect

SOURCE_STATUS_PATH: Final = "/binlog/syncer/status"
BODY_WITHOUT_GTID_SETS: Final = {"gtids": False}
"""The body with which a node asks the Raft leader for the replication status without GTID sets, which could exceed the
size limit of a call between nodes.
"""
CHECKS_START_KEY: Final = "checks_start"
"""Set in that body if an operator asks about a stopped relay. Health checks must not log in at its source."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaderSourceStatusReporter:
    """Reports the replication status of one channel's source, which only the leader knows because only the leader
    connects to the source.
    """

    relay: ChannelBinlogReader
    receiver: BinlogReceiver
    identity: ClusterServerIdentity
    guards: GuardOperations
    instance_operations: DatabaseServerOperations
    readers: ReaderWatch
    logins: SourceLoginWatch
    channel_name: Callable[[], str]
    cluster: Callable[[], Cluster]
    unheard_founders: Callable[[], list[str]]
    clock: Callable[[], float]

    @ForwardedLeaderOperation("GET", SOURCE_STATUS_PATH)
    async def status(self, body: object) -> dict[str, Any]:
        """Return the status of replication from the source server, including any problems of the database servers that
        are tracked for failover, and of automatic failover itself.
        """
        asked = body if isinstance(body, dict) else {}
        if asked.get(CHECKS_START_KEY):
            await self.receiver.start_check.refresh()
        state, status = self.relay.state, self.receiver.status()
        readiness, obstacle = self.guards.failover_readiness()
        problems = tuple(name_reopening_obstacle(each, obstacle, self.channel_name()) for each in status.problems)
        status = replace(status, problems=problems)
        config = state.source_config
        if config is not None and config.semi_sync_awaits_founders:
            address = status.address or config.addresses[0]
            problems = explain_held_semi_sync(status.problems, address, self.cluster(), self.unheard_founders())
            status = replace(status, problems=problems)
        with_sets = asked.get("gtids") is not False
        found = views.describe_receiver_status(state, status, self.identity, with_sets=with_sets)
        found.keeps_instances = self.receiver.records.is_source_chosen
        found.differing = sorted(self.receiver.records.differing())
        found.keeps_promotions = self.receiver.records.is_source_chosen
        found.hung_source = self.receiver.get_session_state().hung_source
        found.known_loss = self.commit_loss_reason()
        if found.mysql_addr:
            found.failover = readiness
            found.safety_doubt = "" if found.known_loss else self.doubt_promised_commits()
            found.has_guard_lost_sight = bool(found.safety_doubt) and self.guards.has_guard_lost_sight()
            found.failover.has_source_restarted = self._has_restarted(status.address)
            if state.choice and is_maintenance_in_effect(state.choice, self.clock()):
                found.failover.maintenance_until = time_text(state.choice.maintenance_until)
            elif self.instance_operations.watch.is_restart_recent():
                found.failover.has_source_restarted = True
            if state.choice is not None:
                found.changed_settings = leftovers.list_changed_settings(state.choice)
                found.holder_of_accounts = leftovers.get_holder_of_accounts(state.choice)
                found.uncompared_source = state.choice.review.unread
                found.problems += views.describe_problems(list_leftover_problems(state.choice))
            # List the database servers' problems before the problems of automatic failover, because an unhealthy
            # replica may be the reason why no failover is possible.
            found.problems += views.describe_problems(list(self.instance_operations.watch.problems()))
            found.problems += views.describe_problems(self.guards.problems(status.address, obstacle))
            found.problems += views.describe_problems(self.guards.start_problems())
            found.instances = self.instance_operations.describe_database_servers()
            found.file_names_warning = self.readers.warn_of_falling_names()
        if status.status == "running":
            found.problems += views.describe_problems(self.readers.problems())
            found.refused_logins = self.logins.list_refused()
        return found.model_dump()

    def _has_restarted(self, address: str) -> bool:
        facts = self.instance_operations.watch.recent_guard_observation(address)
        if facts is None or facts.guards & facts.set_by_hand:
            return False  # An operator's read-only may prepare the next shutdown.
        return any(
            each.address == address and each.started not in {0, facts.started}
            for each in self.receiver.records.list_recorded_servers()
        )

    def doubt_commits(self) -> str:
        """Say why the relay may lack confirmed commits if the source is lost now, or return "" if it has them all."""
        config, choice = self.relay.state.source_config, self.relay.state.choice
        if loss := self.commit_loss_reason():
            return loss
        if config is None or choice is None or not config.semi_sync:
            return "the relay ran without semi-sync"
        return self.guards.doubt_safety(is_stored=choice.is_safe)

    def doubt_promised_commits(self) -> str:
        """Do as `doubt_commits`, but do not hold it against a relay that it has no semi-sync."""
        config = self.relay.state.source_config
        is_promised = config is not None and config.semi_sync and self.receiver.records.is_source_chosen
        return self.doubt_commits() if is_promised else self.commit_loss_reason()

    def commit_loss_reason(self) -> str:
        state = self.relay.state
        if state.choice is None or state.source_config is None or state.choice.is_new:
            return ""
        unseen = self.receiver.seconds_source_ran_unseen()
        return known_loss(state.choice, state.source_config, unseen_seconds=unseen)
