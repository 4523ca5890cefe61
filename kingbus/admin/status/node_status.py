"""The admin API routes for this node's own status, and the `/health` and `/ready` checks for process supervisors and
load balancers.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Annotated, Final

import trio

from kingbus.admin.api.codes import CATCHING_UP
from kingbus.admin.api.errors import BadRequestError, UnavailableError, no_leader
from kingbus.admin.api.schema import member_id_text, time_text
from kingbus.admin.channels.channel import Channel
from kingbus.admin.channels.source_status import SourceStatus
from kingbus.admin.common.operation import ChannelName, QueryParameter, Route
from kingbus.admin.common.views import describe_problems
from kingbus.admin.health.summary import describe_copy_progress
from kingbus.admin.status import models
from kingbus.admin.status.backlogs import BacklogMeter
from kingbus.admin.status.models import (
    AtRestData,
    CatchUpData,
    CertificateData,
    CopyData,
    NodeStatusData,
    PeerTlsData,
    RecoveryData,
)
from kingbus.admin.status.node_health import NodeHealthCallbacks, StatusAdditions
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.units import parse_duration
from kingbus.base.problems import Problem
from kingbus.base.security.reloaded_files import CertificateState
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.cluster.node.status import NodeStatus, SnapshotCatchUpProgress
from kingbus.cluster.storage.at_rest import LogEncodingStatus
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.relay_state import RelayState

_LAG_QUERY_SECONDS_MAX: Final = 2.0
_LagLimitParameter = Annotated[
    str | None,
    QueryParameter(description="answer with status 503 if this node lags behind the source by more than this duration"),
]


@dataclass(eq=False, kw_only=True)
class NodeOperations:
    """The routes for this node's status, health checks and reload. `reload_passwords` rereads the password files."""

    TAG = "node"

    name: str
    version: str
    node: RaftDriver
    relays: RelayStateMachine
    channel: Callable[[str], Channel]
    node_health: NodeHealthCallbacks
    sources: SourceStatus
    backlogs: BacklogMeter
    added: StatusAdditions
    reload_passwords: Callable[[], Awaitable[Sequence[str]]]

    @Route("GET", "/status", role=AdminApiRole.READ, summary="This node's own view", has_large_reply=True)
    async def status(self) -> models.NodeStatusData:
        # Format the GTID sets in advance and yield to the event loop after each, because a set of 100,000 intervals
        # takes 25 ms. Each set caches its text.
        for gtids in (self.relays.state.executed, self.relays.state.purged):
            str(gtids)
            await trio.lowlevel.checkpoint()
        return describe_node_status(
            self.name,
            self.node.status(),
            self.relays.state,
            cluster_id=self.node.cluster.cluster_id,
            version=self.version,
            raised=list(self.node_health.problems()),
            at_rest=self.node_health.get_storage_encoding(),
            copying=self.node_health.get_data_copy_progress(),
            state_hash=self.relays.digest(),
            recoveries=self.added.list_recoveries(),
            peer_tls=models.peer_tls(self.node.cluster, self.relays.state),
            certificates=self.node_health.get_certificate_states(),
        )

    @Route(
        "POST",
        "/config/reload",
        role=AdminApiRole.OPERATE,
        summary="Read this node's password files again",
        audit_words="reload/reloaded the password files of {node}",
        description="The reply lists a warning for each password in the files that does not take effect.",
        error_statuses=(400,),
    )
    async def reload(self) -> list[str]:
        """Reread the password files. Raises ConfigError if a file cannot be used."""
        return list(await self.reload_passwords())

    @Route(
        "GET",
        "/health",
        role=AdminApiRole.NONE,
        summary="Check whether this node's process is healthy",
        error_statuses=(503,),
        reveals_no_channel_data=True,
    )
    async def health(self, lag_seconds: _LagLimitParameter = None) -> models.HealthData:
        """Answer `GET /health`. Raise UnavailableError only if `lag_seconds` is given and the lag behind the source is
        larger or unknown.

        A missing Raft leader does not fail this check, because a process supervisor would then restart the nodes that
        survived an outage.
        """
        return await self._build_health_reply(_parse_lag_seconds(lag_seconds), needs_leader=False)

    @Route(
        "GET",
        "/ready",
        role=AdminApiRole.NONE,
        summary="Check whether this node is ready to serve replicas",
        error_statuses=(404, 503),
        reveals_no_channel_data=True,
    )
    async def ready(self, lag_seconds: _LagLimitParameter = None, channel: ChannelName = "") -> models.HealthData:
        """Answer `GET /ready`: succeed if this node can serve the replicas of a replication channel.

        Raises UnavailableError with the reason if replicas should use another node, and NotFoundError for an unknown
        channel.
        """
        return await self._build_health_reply(_parse_lag_seconds(lag_seconds), needs_leader=True, channel=channel)

    @property
    def is_ready(self) -> bool:
        """Whether `/ready` answers 200."""
        return self._why_not_ready() is None

    def _why_not_ready(self, channel: str = "") -> KingbusError | None:
        """Return the reason why replicas should use another node, or None if this node is ready."""
        of = self.channel(channel)
        status = self.node.status()
        if copying := self.node_health.get_data_copy_progress():
            return UnavailableError(f"this node is {describe_copy_progress(**copying.model_dump())}", code=CATCHING_UP)
        if not status.leader_id:
            return no_leader()
        if self.node.cluster.get(status.member_id) is None:
            return UnavailableError("this node does not know the cluster's members yet", code=CATCHING_UP)
        if status.is_installing:
            return UnavailableError("this node is installing a snapshot from the leader", code=CATCHING_UP)
        if self.node_health.get_log_damage():
            return UnavailableError("this node's log is damaged", hint="kingbus status")
        if reason := self.node_health.get_disk_write_error():
            return UnavailableError(
                f"{reason}; this node stores no new transactions, but still serves replicas the binary log that it has"
            )
        if not self.node.lag.now().has_caught_up:
            return UnavailableError(
                "this node has not caught up with the leader", hint="kingbus cluster upgrade-check", code=CATCHING_UP
            )
        # Require an open port for replicas only if this node has one configured, or if the request names a replication
        # channel. A node without such a port can still be ready.
        is_expected = bool(channel) or status.member_id in of.relay.state.servers
        if is_expected and not of.listener.is_running:
            return UnavailableError("the listener for replicas is stopped", hint="kingbus server start")
        if of.listener.is_moving_replicas_away:
            return UnavailableError("the listener for replicas is about to close")
        return None

    async def _build_health_reply(
        self, lag_seconds_max: float | None, *, needs_leader: bool, channel: str = ""
    ) -> models.HealthData:
        status = self.node.status()
        if needs_leader and (reason := self._why_not_ready(channel)) is not None:
            raise reason
        lag = None
        if lag_seconds_max is not None:
            lag = await self._measure_lag_seconds(channel)
            if lag is None:
                raise UnavailableError("the lag behind the source is unknown")
            if lag > lag_seconds_max:
                raise UnavailableError(f"this node is {lag:.0f} s behind the source; the limit is {lag_seconds_max:g}")
        return models.HealthData(role=status.role, leader=member_id_text(status.leader_id), lag_seconds=lag)

    async def _measure_lag_seconds(self, channel: str) -> float | None:
        """Return how many seconds this node's binary log lags behind the source: the leader's replication lag plus this
        node's Raft lag. Return None if unknown.
        """
        try:
            with trio.fail_after(_LAG_QUERY_SECONDS_MAX):
                receiver = await self.sources.receiver(channel, wait=False)
        except KingbusError, trio.TooSlowError:
            return None
        behind = receiver["seconds_behind_source"]
        if behind is None:
            return None
        own = self.node.lag.now()
        if own.has_caught_up:
            return float(behind) + round(own.seconds, 1)
        applied = self.node.status().applied
        backlog = (await self.backlogs.measure_backlogs_after([applied]) or {}).get(applied)
        return None if backlog is None else float(behind) + round(backlog.seconds, 1)


def _parse_lag_seconds(lag: str | None) -> float | None:
    if lag is None:
        return None
    try:
        return parse_duration(lag)
    except ValueError:
        raise BadRequestError("lag_seconds must be a number of seconds, or like 5min") from None


def describe_node_status(
    name: str,
    status: NodeStatus,
    state: RelayState,
    *,
    cluster_id: int,
    version: str,
    raised: Sequence[Problem],
    at_rest: LogEncodingStatus | None = None,
    copying: CopyData | None = None,
    state_hash: str,
    recoveries: Sequence[RecoveryData] = (),
    peer_tls: PeerTlsData | None = None,
    certificates: Iterable[CertificateState] = (),
) -> NodeStatusData:
    """Build the reply to `GET /status`: this node's Raft state, GTID sets, problems and certificates."""
    return NodeStatusData(
        name=name,
        id=member_id_text(status.member_id),
        role=status.role,
        term=status.term,
        leader=member_id_text(status.leader_id),
        commit_index=status.committed,
        applied_index=status.applied,
        first_index=status.first_index,
        last_index=status.last_index,
        state_hash=state_hash,
        executed_gtid_set=str(state.executed),
        purged_gtid_set=str(state.purged.subtract(state.waived_gtids)),
        version=version,
        cluster_id=member_id_text(cluster_id),
        warnings=[each.text for each in raised],
        problems=describe_problems(raised, name),
        copying=copying,
        catch_up=_describe_catch_up_progress(status.catch_up),
        at_rest=_describe_storage_encoding(at_rest) if at_rest is not None else None,
        recoveries=list(recoveries),
        peer_tls=peer_tls,
        certificates=[
            CertificateData(
                use=each.certificate_purpose,
                file=each.file or None,
                expires=time_text(each.expires.timestamp()) if each.expires else None,
                problem=each.problem or None,
            )
            for each in certificates
        ],
    )


def _describe_storage_encoding(status: LogEncodingStatus) -> AtRestData:
    counts = bool(status.level or status.key_id)
    return AtRestData(
        compress="zstd" if status.level else "none",
        level=status.level or None,
        encrypt="cluster-key" if status.key_id else "none",
        key_id=status.key_id or None,
        data_bytes=status.data_bytes if counts else None,
        stored_bytes=status.stored_bytes if counts else None,
        ratio=round(status.stored_bytes / status.data_bytes, 4) if status.data_bytes else None,
        seconds=round(status.seconds, 3) if counts else None,
        segments=status.segments,
        transformed_segments=status.transformed_segments,
        sealed_segments=status.sealed_segments,
    )


def _describe_catch_up_progress(catch_up: SnapshotCatchUpProgress | None) -> CatchUpData | None:
    if catch_up is None:
        return None
    return CatchUpData(
        installing=catch_up.installing, from_index=catch_up.begin, to_index=catch_up.end, share=round(catch_up.share, 4)
    )
