"""Pure functions that convert the cluster's replicated state and the node's status objects into the admin API's reply
models (`replies`).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from kingbus.admin.api import replies, schema
from kingbus.admin.health.table import get_problem_severity
from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.member import Member
from kingbus.base.pb import record_pb2
from kingbus.base.pb.command_pb2 import JoinToken, Promotion, ServerConfig, SourceChoice
from kingbus.base.problems import PROBLEM_KINDS_BY_CODE, Problem, ProblemCode
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE
from kingbus.relay.log.file_content import iterate_missing_ranges
from kingbus.relay.source.monitor.group_role import group_role_to_follow
from kingbus.relay.source.monitor.safety import get_semi_sync_settings_if_lossless
from kingbus.relay.state.backups import RegisteredBackup
from kingbus.relay.state.contents import FIRST_EVENT_POSITION
from kingbus.relay.state.gaps import follows_accepted_gap, missing_before
from kingbus.relay.state.hosting import judge_source_hosting
from kingbus.relay.state.relay_state import RelayState

if TYPE_CHECKING:
    from kingbus.archive.files.archived_file import ArchivedFile
    from kingbus.archive.node.archiver import Archiver
    from kingbus.base.security.reloaded_files import CertificateState
    from kingbus.cluster.node.status import NodeStatus, SnapshotCatchUpProgress
    from kingbus.cluster.storage.at_rest import LogEncodingStatus
    from kingbus.relay.replicas.connections import ReplicaStatus
    from kingbus.relay.replicas.server.served_properties import ClusterServerIdentity
    from kingbus.relay.retention.purger import ReplicaPurgeForecast
    from kingbus.relay.source.choice.ranking import PromotionAssessment
    from kingbus.relay.source.status import ReceiverStatus
    from kingbus.relay.sql.session import BinlogEventRow


def describe_channels(state: RelayState, held: Mapping[str, RelayState]) -> list[replies.ChannelData]:
    """Build the admin API's list of replication channels, default channel first. `held` maps channel names to their
    states; a channel that is missing from `held` is shown as empty.
    """
    return [
        _describe_channel(name, number, held.get(name) or RelayState(channel=number))
        for name, number in {"": 0, **state.channels}.items()
    ]


def describe_backups(
    noted: Sequence[tuple[str, RegisteredBackup]], list_needed: Callable[[GtidSet], GtidSet]
) -> list[replies.BackupData]:
    """Build the admin API's list of registered database backups. A backup is `complete` if it contains what
    `list_needed` returns for its set: transactions that are no longer available from the relay or its binlog archive.
    """
    return [
        replies.BackupData(
            name=name,
            gtids=str(each.gtids),
            time=schema.time_text(each.time),
            complete=each.contains_gtids(list_needed(each.gtids)),
        )
        for name, each in noted
    ]


def describe_join_token(token: JoinToken, now: float) -> replies.TokenData:
    """Build the admin API's description of a cluster join token, whose state is `open`, `used` or `expired` at the Unix
    time `now`.
    """
    state = "used" if token.used_by else "expired" if token.expires <= now else "open"
    return replies.TokenData(
        id=token.id,
        state=state,
        learner=token.learner,
        created=schema.time_text(token.created),
        expires=schema.time_text(token.expires),
        used_by=token.used_by or None,
    )


def _describe_channel(name: str, number: int, state: RelayState) -> replies.ChannelData:
    config = state.source_config
    return replies.ChannelData(
        name=name,
        number=number,
        source=list(config.addresses) if config is not None else [],
        started=config is not None and config.started,
        flavor=state.flavor,
        files=len(state.files),
        executed_gtid_set=str(state.executed),
        first_file=state.files[0].served_name if state.files else None,
        first_time=schema.time_text(state.files[0].first_time) if state.files else None,
        first_is_complete=is_binlog_file_complete(state.files[0]) if state.files else None,
    )


def describe_members(cluster: Cluster, state: RelayState) -> list[replies.MemberData]:
    """Build the admin API's list of cluster nodes, sorted by name."""
    return [
        replies.MemberData(
            id=schema.member_id_text(member.id),
            name=member.name,
            peer_urls=list(member.peer_urls),
            admin_urls=_member_admin_urls(member, state),
            is_learner=member.learner,
            version=_member_version(member, state),
        )
        for member in sorted(cluster, key=lambda member: member.name)
    ]


def describe_members_with_status(
    cluster: Cluster, state: RelayState, status: NodeStatus
) -> list[replies.ClusterMemberData]:
    """Build the admin API's list of cluster nodes, including whether each is up and whether it is the Raft leader."""
    leader = schema.member_id_text(status.leader_id)
    up = {schema.member_id_text(member_id) for member_id in status.up}
    return [
        replies.ClusterMemberData(**dict(member), is_leader=member.id == leader, is_up=member.id in up)
        for member in describe_members(cluster, state)
    ]


def _member_admin_urls(member: Member, state: RelayState) -> list[str]:
    """Return the admin URLs that the member has announced, or else the URLs with which it was added."""
    attributes = state.members.get(member.id)
    urls = list(attributes.admin_urls) if attributes is not None else []
    return urls or list(member.admin_urls)


def _member_version(member: Member, state: RelayState) -> str | None:
    attributes = state.members.get(member.id)
    return attributes.version or None if attributes is not None else None


def _fit_to_hosting(problem: Problem, state: RelayState) -> Problem:
    """Replace the advice to switch semi-sync on, if the source's provider withholds the rights for that."""
    kind = ProblemCode.SEMI_SYNC_OFF.kind
    is_off = problem.code == ProblemCode.SEMI_SYNC_OFF and problem.action == kind.action
    if is_off and judge_source_hosting(state).is_managed:
        return replace(problem, action=kind.remedies[-1].action)
    return problem


def describe_problems(raised: Iterable[Problem], member: str = "") -> list[replies.ProblemData]:
    """Convert problems to their admin API models. A problem that names no affected server is attributed to the cluster
    node `member`.
    """
    return [
        replies.ProblemData(
            code=each.code,
            severity=get_problem_severity(each),
            subject=each.subject or member,
            text=each.text,
            action=each.advice or each.action,
            step=each.action,
            effect=(each.effect or PROBLEM_KINDS_BY_CODE[each.code].effect).value,
            advice_erases=each.advice_erases,
            step_if_unsafe=each.action_if_unsafe,
            is_cause_unknown=each.is_cause_unknown,
            awaits_guard=each.awaits_guard,
            shown_text=each.shown_text,
            statements=each.statements,
        )
        for each in raised
    ]


def describe_receiver_status(
    state: RelayState, receiver: ReceiverStatus, identity: ClusterServerIdentity, *, with_sets: bool
) -> replies.SyncerStatusData:
    """Build the admin API's status of replication from the source server. `receiver` is the status of the replication
    task, which runs only on the Raft leader.
    """
    config = state.source_config
    addresses = list(config.addresses) if config is not None else []
    source, choice = state.source, receiver.choice or SourceChoice()
    return replies.SyncerStatusData(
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
        received_until=schema.time_text(receiver.received_until_source_time),
        error_code=receiver.error_code or None,
        tls=(config.tls.mode or "preferred") if config is not None else "",
        is_encrypted=receiver.is_encrypted,
        last_received=schema.time_text(state.files[-1].last_received) if state.files else None,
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
            replies.RetiredData(
                mysql_addr=each.address or None,
                server_uuid=each.server_uuid,
                semi_sync=dict(each.semi_sync) or None,
                awaits_rejoin=each.awaits_rejoin,
                lost_at=schema.time_text(each.lost_at),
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


def describe_promotion(record: Promotion) -> replies.PromotionData:
    """Convert the stored record of a replica's promotion to source into its admin API model."""
    return replies.PromotionData(
        id=record.id,
        state=record.state,
        replaces=record.replaces,
        candidate=record.candidate,
        time=schema.time_text(record.time),
        by_guard=record.by_guard,
        is_cut_off=record.is_cut_off,
        had_semi_sync=record.had_semi_sync,
        fenced=[
            replies.FencedServerData(address=each.address, were_on=list(each.were_on), persisted=each.persisted)
            for each in record.fenced
        ],
        schedule=describe_scheduled_events(record),
    )


def describe_scheduled_events(holder: Promotion | SourceChoice) -> replies.ScheduleData | None:
    """Convert the saved list of the source's MySQL scheduled events (CREATE EVENT) to its admin API model, or return
    None if no list was saved.
    """
    if not holder.HasField("schedule"):
        return None
    describe_binlog_events = [
        replies.ScheduledEventData(database=each.database, name=each.name) for each in holder.schedule.events
    ]
    return replies.ScheduleData(is_on=holder.schedule.is_on, events=describe_binlog_events)


def describe_listener_status(
    state: RelayState, config: ServerConfig | None, *, running: bool
) -> replies.ServerStatusData:
    """Build the admin API's status of the port on which this node serves replicas. The caller fills in the connected
    replicas (`slaves`).
    """
    users = list(config.users) if config is not None else []
    return replies.ServerStatusData(
        status="running" if running else "stopped",
        addr=config.address if config is not None else "",
        user=users[0].name if users else "",
        slaves=[],
        current_gtid=state.last_complete_gtid,
        last_binlog_file=state.visible.served_name,
        last_file_position=state.visible.position,
        executed_gtid_set=str(state.executed),
        purged_gtid_set=str(state.purged.subtract(state.waived_gtids)),
    )


_SHOWN_GTID_SET_CHARACTERS_MAX = 4000
"""The longest GTID set text that is shown for a failover candidate, because a few hundred such sets must fit into a
reply of 1 MiB.
"""


def describe_failover_candidate(
    found: PromotionAssessment, *, stored: Sequence[str], following: str
) -> replies.CandidateData:
    """Build the admin API's assessment of a database server as a failover target.

    `stored` lists the configured source addresses, and `following` is the address that a failover would choose by
    default.
    """
    sets = [str(found.missing_set), str(found.extra_gtids)]
    missing, extra = (text if len(text) <= _SHOWN_GTID_SET_CHARACTERS_MAX else None for text in sets)
    return replies.CandidateData(
        mysql_addr=found.address,
        verdict=found.verdict,
        code=found.code,
        reason=found.reason,
        hint=found.hint,
        version=found.version or None,
        server_uuid=found.server_uuid or None,
        relay_account=found.relay_account or None,
        is_stored=found.address in stored,
        is_replica=found.is_replica,
        is_next=found.address == following,
        missing_gtid_set=missing,
        missing_transactions=found.missing,
        extra_gtid_set=extra,
        extra_transactions=found.extra_gtids.count(),
        redefined_columns=found.redefined_columns,
        seconds_behind=found.seconds_behind,
    )


def describe_connected_replicas(attached: Iterable[ReplicaStatus]) -> list[replies.ReplicaData]:
    """Convert the status of each replica that is connected to this node to its admin API model.
    Call this in a thread, because there may be thousands.
    """
    return [describe_replica(each) for each in attached]


def describe_replica(replica: ReplicaStatus) -> replies.ReplicaData:
    """Convert a connected replica's status to its admin API model."""
    return replies.ReplicaData(
        uuid=replica.uuid,
        server_id=replica.server_id,
        host=replica.host,
        port=replica.port or None,
        state=replica.state,
        connect_time=schema.time_text(replica.connect_time),
        last_gtid=replica.last_gtid or None,
        lag_bytes=replica.lag_bytes,
        lag_transactions=replica.lag_transactions,
        lag_seconds=replica.lag_seconds,
        heartbeat_period=replica.heartbeat_period,
        bytes_until_cut_off=replica.bytes_until_cut_off,
        semi_sync=replica.semi_sync,
        acknowledged_file=replica.acknowledged_file,
        acknowledged_position=replica.acknowledged_position,
        tls=replica.tls or None,
    )


def describe_known_replica(replica: ReplicaPurgeForecast, channel: str, now: float) -> replies.SeenReplicaData:
    """Build the API reply for a replica that has connected to the cluster at some time, as of the Unix time `now`."""
    seconds = replica.seconds_until_file_purged
    return replies.SeenReplicaData(
        uuid=replica.retention_need.shown_name,
        host=replica.retention_need.host,
        channel=channel,
        last_seen=schema.time_text(now - replica.retention_need.seen_seconds_ago),
        is_cut_off=replica.needs_purged_file,
        refusal=replica.retention_need.dump_refusal_reason or None,
        is_connector=replica.retention_need.is_connector,
        is_polling=replica.retention_need.is_polling,
        bytes_until_cut_off=replica.bytes_until_file_purged,
        seconds_until_cut_off=None if seconds is None else round(seconds, 1),
    )


def describe_archive_status(archive: Archiver) -> replies.ArchiveData:
    """Build the admin API's status of the binlog archive from this node's archiver."""
    status, end = archive.status(), describe_latest_recoverable_point(archive)
    return replies.ArchiveData(
        target=status.store_location,
        serving=status.serves_replicas,
        archiving=status.is_uploading_node,
        is_encrypted=status.is_encrypted,
        files=status.files,
        files_behind=status.files_behind,
        files_missing=status.files_missing,
        oldest=status.oldest_file_name or None,
        newest=status.newest_file_name or None,
        last_success=schema.time_text(status.last_success),
        error=status.error,
        has_conflict=status.has_conflict,
        errors=status.error_count,
        damaged=list(status.damage_messages),
        unreadable=archive.catalogue_read_error or None,
        recoverable_until=end["recoverable_until"],
        recoverable_gtid_set=end["recoverable_gtid_set"] or "",
    )


def describe_latest_recoverable_point(archive: Archiver) -> dict[str, str | None]:
    """Return the latest time and GTID set to which a database can be recovered from the binlog archive, as fields of
    `ArchiveData`.
    """
    until, gtids = archive.latest_recoverable_point()
    return {"recoverable_until": schema.time_text(until), "recoverable_gtid_set": str(gtids)}


def describe_archived_file(file: ArchivedFile, *, previous_gtids: str, gtids: str) -> replies.ArchivedFileData:
    """Build the admin API's description of an archived binlog file. `previous_gtids` is the GTID set executed before
    the file, and `gtids` is the set that the file contains.
    """
    return replies.ArchivedFileData(
        name=file.row.served_name,
        size=file.row.end_position,
        epoch=file.row.epoch,
        complete=is_binlog_file_complete(file.row),
        first_index=file.row.first_index,
        previous_gtids=previous_gtids,
        gtids=gtids,
        missing_before=str(missing_before(file.row)) or None,
        follows_gap=follows_accepted_gap(file.row),
        first_time=schema.time_text(file.row.first_time),
        last_time=schema.time_text(file.row.last_time),
        object=file.key,
        sha256=file.sha256,
        compression=file.compression,
    )


def is_binlog_file_complete(row: record_pb2.FileRow) -> bool:
    """Return whether the relay has the binlog file from its first event on, with no byte ranges missing or purged."""
    return not (row.gaps or row.cut_position) and row.start_position <= FIRST_EVENT_POSITION


def describe_binlog_file(
    row: record_pb2.FileRow, *, previous_gtids: str | None, archived: bool | None, rising_name: str, current_epoch: int
) -> replies.FileData:
    """Build the admin API's description of a binlog file that this node stores.

    `archived` is None if no binlog archive is configured, and `previous_gtids` is None if the client asked to omit GTID
    sets.
    """
    return replies.FileData(
        name=row.served_name,
        size=row.end_position,
        epoch=row.epoch,
        complete=is_binlog_file_complete(row),
        first_index=row.first_index,
        previous_gtids=previous_gtids,
        first_time=schema.time_text(row.first_time),
        last_time=schema.time_text(row.last_time),
        last_received=schema.time_text(row.last_received),
        closed=row.closed,
        gaps=list(iterate_missing_ranges(row)),
        missing_before=str(missing_before(row)) or None,
        follows_gap=follows_accepted_gap(row),
        archived=archived,
        source_name=row.name,
        is_of_current_source=row.epoch == current_epoch,
        connector_name=rising_name,
    )


def describe_binlog_events(found: Iterable[BinlogEventRow]) -> list[replies.EventData]:
    """Convert binlog events to their reply models."""
    return [
        replies.EventData(
            file=event.file,
            position=event.position,
            event_type=event.event_type,
            server_id=event.server_id,
            end_position=event.end_position,
            info=event.info,
        )
        for event in found
    ]


def describe_node_status(
    name: str,
    status: NodeStatus,
    state: RelayState,
    *,
    cluster_id: int,
    version: str,
    raised: Sequence[Problem],
    at_rest: LogEncodingStatus | None = None,
    copying: replies.CopyData | None = None,
    state_hash: str,
    recoveries: Sequence[replies.RecoveryData] = (),
    peer_tls: replies.PeerTlsData | None = None,
    certificates: Iterable[CertificateState] = (),
) -> replies.NodeStatusData:
    """Build the reply to `GET /status`: this node's Raft state, GTID sets, problems and certificates."""
    return replies.NodeStatusData(
        name=name,
        id=schema.member_id_text(status.member_id),
        role=status.role,
        term=status.term,
        leader=schema.member_id_text(status.leader_id),
        commit_index=status.committed,
        applied_index=status.applied,
        first_index=status.first_index,
        last_index=status.last_index,
        state_hash=state_hash,
        executed_gtid_set=str(state.executed),
        purged_gtid_set=str(state.purged.subtract(state.waived_gtids)),
        version=version,
        cluster_id=schema.member_id_text(cluster_id),
        warnings=[each.text for each in raised],
        problems=describe_problems(raised, name),
        copying=copying,
        catch_up=_describe_catch_up_progress(status.catch_up),
        at_rest=_describe_storage_encoding(at_rest) if at_rest is not None else None,
        recoveries=list(recoveries),
        peer_tls=peer_tls,
        certificates=[
            replies.CertificateData(
                use=each.certificate_purpose,
                file=each.file or None,
                expires=schema.time_text(each.expires.timestamp()) if each.expires else None,
                problem=each.problem or None,
            )
            for each in certificates
        ],
    )


def peer_tls(cluster: Cluster, state: RelayState) -> replies.PeerTlsData | None:
    """Describe the state of TLS between the members, or return None for a single-node cluster."""
    if len(cluster) < 2:
        return None
    stored = state.peer_tls
    return replies.PeerTlsData(
        required=stored is not None and stored.required, without=members_without_certificates(cluster, state)
    )


def members_without_certificates(cluster: Cluster, state: RelayState) -> list[str]:
    """Return the names of the nodes that have no TLS certificate for node-to-node connections yet."""
    shown = {each.member_id for each in state.members.values() if each.peer_tls}
    return sorted(each.name for each in cluster if each.id not in shown)


def _describe_storage_encoding(status: LogEncodingStatus) -> replies.AtRestData:
    counts = bool(status.level or status.key_id)
    return replies.AtRestData(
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


def _describe_catch_up_progress(catch_up: SnapshotCatchUpProgress | None) -> replies.CatchUpData | None:
    if catch_up is None:
        return None
    return replies.CatchUpData(
        installing=catch_up.installing, from_index=catch_up.begin, to_index=catch_up.end, share=round(catch_up.share, 4)
    )
