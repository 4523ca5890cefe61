"""Builds the status of replication from the source on the Raft leader, the only node that is connected to the source.
The node that received the request adds the GTID sets in `source_status`.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from kingbus.admin.api.schema import time_text
from kingbus.admin.channels.held_semi_sync import explain_held_semi_sync
from kingbus.admin.channels.models import RetiredData, SyncerStatusData, describe_promotion
from kingbus.admin.channels.part import ChannelPart
from kingbus.admin.channels.reader_watch import ReaderWatch
from kingbus.admin.common.operation import ForwardedLeaderOperation
from kingbus.admin.common.views import describe_problems
from kingbus.admin.users.source_logins import SourceLoginWatch
from kingbus.base.membership.cluster import Cluster
from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.base.problems import Problem, ProblemCode
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.replicas.server.served_properties import ClusterServerIdentity
from kingbus.relay.source.monitor.group_role import group_role_to_follow
from kingbus.relay.source.monitor.safety import get_semi_sync_settings_if_lossless, known_loss
from kingbus.relay.source.reach.monitor import SourceReachabilityMonitor
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.relay.source.status import ReceiverStatus
from kingbus.relay.state.hosting import judge_source_hosting
from kingbus.relay.state.relay_state import RelayState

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
    reach: SourceReachabilityMonitor
    parts: Sequence[ChannelPart]
    readers: ReaderWatch
    logins: SourceLoginWatch
    channel_name: Callable[[], str]
    cluster: Callable[[], Cluster]
    unheard_founders: Callable[[], list[str]]

    @ForwardedLeaderOperation("GET", SOURCE_STATUS_PATH)
    async def status(self, body: object) -> dict[str, Any]:
        """Return the status of replication from the source server, including any problems of the database servers that
        are tracked for failover, and of automatic failover itself.
        """
        asked = body if isinstance(body, dict) else {}
        if asked.get(CHECKS_START_KEY):
            await self.receiver.start_check.refresh()
        state, status = self.relay.state, self.receiver.status()
        for part in self.parts:
            status = part.refine_receiver_status(status)
        config = state.source_config
        if config is not None and config.semi_sync_awaits_founders:
            address = status.address or config.addresses[0]
            problems = explain_held_semi_sync(status.problems, address, self.cluster(), self.unheard_founders())
            status = replace(status, problems=problems)
        with_sets = asked.get("gtids") is not False
        found = describe_receiver_status(state, status, self.identity, with_sets=with_sets)
        found.keeps_instances = self.receiver.records.is_source_chosen
        found.differing = sorted(self.receiver.records.differing())
        found.keeps_promotions = self.receiver.records.is_source_chosen
        found.hung_source = self.receiver.get_session_state().hung_source
        found.known_loss = self.commit_loss_reason()
        if found.mysql_addr:
            found.safety_doubt = "" if found.known_loss else self.doubt_promised_commits()
            for part in self.parts:
                part.complete_source_status(found, status.address)
            found.file_names_warning = self.readers.warn_of_falling_names()
        if status.status == "running":
            found.problems += describe_problems(self.readers.problems())
            found.refused_logins = self.logins.list_refused()
        return found.model_dump()

    def doubt_commits(self) -> str:
        """Say why the relay may lack confirmed commits if the source is lost now, or return "" if it has them all."""
        config, choice = self.relay.state.source_config, self.relay.state.choice
        if loss := self.commit_loss_reason():
            return loss
        if config is None or choice is None or not config.semi_sync:
            return "the relay ran without semi-sync"
        if not choice.is_safe:
            return "the relay has not seen semi-sync protect them"
        if any(part.has_watched_outage() for part in self.parts) or self.reach.is_checked_since_outage():
            return ""
        return "the relay was down and has not caught up with the source since, so semi-sync may have been off"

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


def _fit_to_hosting(problem: Problem, state: RelayState) -> Problem:
    """Replace the advice to switch semi-sync on, if the source's provider withholds the rights for that."""
    kind = ProblemCode.SEMI_SYNC_OFF.kind
    is_off = problem.code == ProblemCode.SEMI_SYNC_OFF and problem.action == kind.action
    if is_off and judge_source_hosting(state).is_managed:
        return replace(problem, action=kind.remedies[-1].action)
    return problem


def describe_receiver_status(
    state: RelayState, receiver: ReceiverStatus, identity: ClusterServerIdentity, *, with_sets: bool
) -> SyncerStatusData:
    """Build the admin API's status of replication from the source server. `receiver` is the status of the replication
    task, which runs only on the Raft leader.
    """
    config = state.source_config
    addresses = list(config.addresses) if config is not None else []
    source, choice = state.source, receiver.choice or SourceChoice()
    return SyncerStatusData(
        status=receiver.status,
        error=receiver.error,
        mysql_addr=addresses[0] if addresses else "",
        mysql_addrs=addresses,
        current_addr=receiver.address or None,
        mysql_user=config.user if config is not None else "",
        login=(config.login or None) if config is not None else None,
        aws_region=(config.aws_region or None) if config is not None else None,
        semi_sync=config.semi_sync if config is not None else False,
        syncer_id=identity.server_id,
        syncer_uuid=identity.server_uuid,
        current_gtid=state.last_complete_gtid,
        last_binlog_file=state.visible.served_name,
        last_file_position=state.visible.position,
        executed_gtid_set=str(state.executed) if with_sets else "",
        purged_gtid_set=str(state.purged.subtract(state.waived_gtids)) if with_sets else "",
        seconds_behind_source=receiver.seconds_behind_source,
        semi_sync_active=receiver.semi_sync_active,
        acknowledged_file=receiver.acknowledged_position[0],
        acknowledged_position=receiver.acknowledged_position[1],
        source_uuid=source.source_uuid if source is not None else None,
        source_version=source.source_version if source is not None else None,
        epoch=source.epoch if source is not None else None,
        by_position=config is not None and config.mode == FILE_POSITION_MODE,
        received_until=time_text(receiver.received_until_source_time),
        error_code=receiver.error_code or None,
        tls=(config.tls.mode or "preferred") if config is not None else "",
        is_encrypted=receiver.is_encrypted,
        last_received=time_text(state.files[-1].last_received) if state.files else None,
        clock_difference_seconds=None if receiver.clock_difference is None else round(receiver.clock_difference),
        # Convert the source's binlog retention time. Internally, a negative value means "keeps no files" and 0 means
        # "forever"; the API uses 0 and null for these cases.
        source_has_older_log=receiver.source_has_older_log,
        source_keeps_seconds=max(keeps, 0) if (keeps := receiver.source_keeps_seconds) else None,
        is_retention_measured=receiver.is_retention_measured,
        follows=(group_role_to_follow(config, source) or None) if config is not None else None,
        code=receiver.decision_code or None,
        hint=receiver.hint,
        chosen_because=choice.reason or None,
        retired=[
            RetiredData(
                mysql_addr=each.address or None,
                server_uuid=each.server_uuid,
                semi_sync=dict(each.semi_sync) or None,
                awaits_rejoin=each.awaits_rejoin,
                lost_at=time_text(each.lost_at),
            )
            for each in choice.retired
        ],
        given_up_gtid_set=str(state.accepted_lost_gtids) if with_sets else "",
        problems=describe_problems(_fit_to_hosting(each, state) for each in receiver.problems),
        hosting=judge_source_hosting(state).value,
        commits_are_safe=receiver.commits_are_safe,
        safety_is_stored=bool(get_semi_sync_settings_if_lossless(choice)),
        source_semi_sync=dict(choice.semi_sync) or None,
        promotion=describe_promotion(choice.promotion) if choice.HasField("promotion") else None,
    )
