"""The data of replies: the pinned names and types.

The spellings here (`peerURLs`, `mysql_addr`, `slaves` ...) are the HTTP interface's own. Ids are
lower-case hexadecimal text, unknown is null, lists are never null, GTID sets are on one line, times
are RFC 3339 in UTC.
"""

from typing import Any, Generic, Literal, TypeAlias, TypeVar

from pydantic import BaseModel, ConfigDict, Field

from kingbus.state.accounts import ANY_HOST

T = TypeVar("T")
CandidateVerdict: TypeAlias = Literal[
    "source", "ready", "behind", "unchecked", "unfit", "unreachable"
]


class Data(BaseModel):
    """The content of `data`."""

    model_config = ConfigDict(defer_build=True)  # a node starts sooner


class MemberData(Data):
    id: str = Field(serialization_alias="Id")
    name: str
    peer_urls: list[str] = Field(serialization_alias="peerURLs")
    admin_urls: list[str] = Field(serialization_alias="adminURLs")
    is_learner: bool = Field(serialization_alias="isLearner")
    version: str | None = None


class ClusterMemberData(MemberData):
    is_leader: bool = Field(serialization_alias="isLeader")
    is_up: bool = Field(serialization_alias="isUp")
    """As seen by the node that answers."""


class ChannelData(Data):
    """A channel: the default one has no name and the number 0.

    `first_file` is the oldest file in the log, and `first_time` the time of its first event.
    Unless `first_is_complete`, the log lacks a part of that file.
    """

    name: str
    number: int
    source: list[str]
    started: bool
    flavor: str
    files: int
    executed_gtid_set: str
    first_file: str | None = None
    first_time: str | None = None
    first_is_complete: bool | None = None


class UserData(Data):
    """A user. `listener_of` names the nodes whose listener was started with it; a user of the
    cluster has none.
    """

    name: str
    host: str = ANY_HOST
    role: str
    channel: str
    listener_of: list[str] = []
    tables: list[str] = []
    """The only tables that it sees; empty for all."""
    queries_as: str = ""
    """The account at the source that runs its statements."""


class NewUserData(UserData):
    """A new user. `password` is shown only here, if it was generated."""

    password: str | None
    warnings: list[str] = []


class SourceLoginData(Data):
    """Whether the source accepts the account that runs a user's statements."""

    name: str
    host: str
    channel: str
    queries_as: str
    result: str
    """`ok`, `refused`, or `unchecked` if the source could not be asked."""
    reason: str


class AuditData(Data):
    """A requested change, `done` or refused. `body` contains no secrets."""

    time: str
    who: str
    address: str
    node: str
    action: str
    body: Any
    done: bool
    refusal: str


class JournalData(Data):
    """An event in the cluster: the state of the `subject` since `time`. Ids rise."""

    id: int
    time: str
    kind: str
    subject: str
    state: str
    text: str
    code: str | None = None
    """Of the problem that begins, or is `over`."""


class BackupData(Data):
    """A registered backup: the GTID set that it contains, and when it was registered.

    `complete`: the log or the archive has every transaction that the backup lacks.
    `warning`: only when it is registered, if the archive has not taken note of it yet.
    """

    name: str
    gtids: str
    time: str | None
    complete: bool
    warning: str | None = None


class TokenData(Data):
    """A join token; `state` is `open`, `used` or `expired`."""

    id: str
    state: str
    learner: bool
    created: str | None
    expires: str | None
    used_by: str | None


class NewTokenData(TokenData):
    """A new join token. `fingerprint` is that of the cluster's certificate authority.

    `token` is null if the client created the secret.
    """

    fingerprint: str
    token: str | None


class IntroductionData(Data):
    """For a node that joins: the members to ask, and how to verify them.

    `address` is where the request came from, `former` proves that the authority is the successor of
    an older token's: pairs of certificates (PEM).
    """

    cluster_id: str
    authority: str
    former: list[list[str]]
    peer_urls: list[str]
    address: str | None


class LeaderData(Data):
    id: str = Field(serialization_alias="Id")
    name: str


class ProblemData(Data):
    """Something that is wrong at the server or member `subject`.

    `step` is `action` as one command or one short sentence. Each is empty if the code says it all.
    """

    code: str
    severity: Literal["warning", "degraded", "down"]
    subject: str
    text: str
    action: str
    step: str = ""


class RetiredData(Data):
    """A former source. It has no address if that leads to its successor."""

    mysql_addr: str | None
    server_uuid: str
    semi_sync: dict[str, str] | None
    awaits_rejoin: bool = False
    """It was lost while its commits were safe, and is no replica yet."""
    lost_at: str | None = None


class FencedServerData(Data):
    """How a server was before a promotion made it read-only."""

    address: str
    were_on: list[str]
    persisted: str


class ScheduledEventData(Data):
    database: str
    name: str


class ScheduleData(Data):
    """Whether a source's event scheduler is on, and its enabled events."""

    is_on: bool
    events: list[ScheduledEventData]


class PromotionData(Data):
    """The replacement of the source. `state` is begun, switched, done, calling-off or called-off.
    `is_cut_off`: the source was lost while its commits were safe.
    """

    id: int
    state: str
    replaces: str
    candidate: str
    time: str | None
    by_guard: bool
    is_cut_off: bool
    had_semi_sync: bool
    fenced: list[FencedServerData]
    schedule: ScheduleData | None


class FailoverReadinessData(Data):
    """The `candidate` that would replace a dead source now, or else the `obstacle`."""

    is_guarded: bool
    guards: list[str]
    candidate: str | None
    obstacle: str


class InstanceData(Data):
    """A database server. `role` is source, replica, former-source or seeding. `promotable`: a
    promotion would take it now. `held`: why its own transactions wait for an operator's decision.
    """

    address: str
    identity: str
    role: str
    may_promote: bool
    tls: dict[str, str]
    started: int
    is_wiped: bool
    held: str
    awaits_opening: bool = False
    """A promotion has made this source read-only, so a guard may make it writable again."""
    priority: int = 50
    """Among the candidates that are ready, a guard takes the one with the highest."""
    is_approved: bool = True
    """An administrator has named this address, so guards log in there."""
    awaits_rejoin: bool
    lost_at: int
    lacks: str
    """The same as `suspect`, or empty."""
    suspect: str | None = None
    """Why its rows may differ from the source's. Guards neither promote nor open such a server."""
    is_unexamined: bool = False
    """It has restarted without durable flushing, and nobody could see yet whether it crashed."""
    suspect_number: int = 0
    """It rises whenever the server is marked."""
    verified_at: str | None = None
    """When `instance verify` last found all its tables equal."""
    lax_flushing: str = ""
    """Its settings with which a crash would make it suspect."""
    promotable: bool = False
    verdict: str = "unchecked"
    code: str = ""
    reason: str = ""
    hint: str = ""
    version: str | None = None
    seconds_behind: int | None = None
    missing_transactions: int = 0
    is_replicating: bool | None = None
    """Whether a guard sees a replication channel running there; null if no guard reports it."""


class SightingData(Data):
    """Why the server is suspect, or empty. With `wants_binlog`, send the sighting again with
    `binlog`, and with the `shutdown` since the file `shutdown_since` unless that is null.
    """

    suspect: str
    suspect_number: int
    is_stored: bool
    """False while a member is too old to store sightings."""
    wants_binlog: bool
    shutdown_since: str | None


class GuardViewData(Data):
    """What a guard decides by. `reach` is heard, reached, lost or unknown; `reached_by` are the
    members that reach a source which the leader does not. `obstacle` is the relay's own.
    `semi_sync`: commits are to wait for the relay. `lost_commits`: what a returned source lacks.
    """

    source: str
    reach: str
    reached_by: list[str]
    obstacle: str
    promotion: PromotionData | None
    seconds_since_failover: int | None
    awaiting_rejoin: list[str]
    is_guarded: bool
    schedule: ScheduleData | None
    guards: list[str]
    instances: list[InstanceData] = []
    semi_sync: bool = False
    lost_commits: str = ""
    keeps_instances: bool = False
    maintenance_until: str | None = None
    primary_evidence: str = ""
    """What shows that the source is a primary: `promoted`, or `wrote` if the last transaction is
    from it or from a predecessor. `standby` if it has never been seen to take writes."""
    seconds_since_outage: float | None = None
    """How long ago the cluster last got a leader after it had none for long, or after a start."""
    approved: list[str] | None = None
    """The addresses at which guards may log in; absent from a leader of 0.4.0."""


class SyncerStatusData(Data):
    """The receiver, as the leader sees it; never a password."""

    status: str
    error: str
    mysql_addr: str
    mysql_addrs: list[str]
    current_addr: str | None
    mysql_user: str
    semi_sync: bool
    syncer_id: int
    syncer_uuid: str
    current_gtid: str
    last_binlog_file: str
    last_file_position: int
    executed_gtid_set: str
    purged_gtid_set: str
    seconds_behind_source: int | None
    semi_sync_active: bool
    acknowledged_file: str
    acknowledged_position: int
    source_uuid: str | None = None
    source_version: str | None = None
    epoch: int | None = None
    received_until: str | None = None
    tls: str = ""
    """The configured mode, not the state of the connection."""
    is_encrypted: bool | None = None
    """Whether the connection uses TLS; null without one."""
    error_code: str | None = None
    """The code of the problem that `error` describes."""
    last_received: str | None = None
    """When the newest event was received."""
    clock_difference_seconds: int | None = None
    """By how much the source's clock was ahead when the session began."""
    source_keeps_seconds: int | None = None
    """How long the source keeps closed files: 0 if not at all; null if for ever, or unknown."""
    follows: str | None = None
    """In a replication group: primary, secondary or any."""
    code: str | None = None
    """Of the last decision on the source."""
    hint: str = ""
    """The ways on from that decision, with which `error` ends."""
    chosen_because: str | None = None
    """named, failover, promoted, moved or peer."""
    retired: list[RetiredData] = []
    instances: list[InstanceData] = []
    given_up_gtid_set: str = ""
    problems: list[ProblemData] = []
    commits_are_safe: bool | None = None
    """Whether a commit that the source confirms now is in the relay; null without semi-sync, and
    while that is unknown."""
    safety_is_stored: bool = False
    """Whether the log says that commits are safe, which a failover relies on."""
    source_semi_sync: dict[str, str] | None = None
    """The source's last known settings."""
    known_loss: str = ""
    """Why the source may have confirmed commits that the relay lacks, if that is known."""
    keeps_promotions: bool = False
    """Whether all members are new enough to record a promotion."""
    keeps_instances: bool = False
    differing: list[str] = []
    """The uuids of the servers whose history differs from the relay's."""
    promotion: PromotionData | None = None
    """The last one."""
    failover: FailoverReadinessData | None = None


class FailoverData(Data):
    """From where the cluster now pulls, and what the operator still has to do."""

    mysql_addr: str
    notes: list[str]


class CandidateData(Data):
    """A server that could be pulled from. It lacks the `missing` transactions of the relay, and has
    `extra` ones that the relay never received; a set that is too long for the reply is null.
    `is_next`: a failover without an address uses it.
    """

    mysql_addr: str
    verdict: CandidateVerdict
    code: str = ""
    reason: str
    hint: str
    version: str | None
    server_uuid: str | None
    is_stored: bool
    is_replica: bool
    is_next: bool
    missing_gtid_set: str | None
    missing_transactions: int
    extra_gtid_set: str | None
    extra_transactions: int
    seconds_behind: int | None
    suspect: str | None = None
    """Why its rows may differ from the source's, so that a promotion would refuse it."""


class ReplicaData(Data):
    uuid: str
    server_id: int
    host: str
    port: int | None
    state: str
    connect_time: str | None
    last_gtid: str | None
    lag_bytes: int | None
    lag_transactions: int | None
    lag_seconds: float | None
    heartbeat_period: float | None
    bytes_until_cut_off: int | None
    semi_sync: bool
    acknowledged_file: str
    acknowledged_position: int
    tls: str | None = None
    """The TLS version."""


class ServerStatusData(Data):
    status: str
    addr: str
    user: str
    slaves: list[ReplicaData]
    current_gtid: str
    last_binlog_file: str
    last_file_position: int
    executed_gtid_set: str
    purged_gtid_set: str


class AttachedReplicaData(ReplicaData):
    """Between members: `seen_as` is the uuid under which the replica is remembered."""

    channel: str
    seen_as: str


class ClusterReplicaData(ReplicaData):
    """A replica that is attached to `node`; for `seconds_until_cut_off` see `SeenReplicaData`."""

    node: str
    channel: str
    seconds_until_cut_off: float | None


class SeenReplicaData(Data):
    """A replica that was seen on any member. `seconds_until_cut_off` is at the present rate; null
    if nothing is written, or for a node that has just started. `is_cut_off` is true once a file
    that it needs is purged. `refusal` is `purged`, `ahead` or `other` if its last dump ended with
    error 1236.
    """

    uuid: str
    host: str
    channel: str
    last_seen: str | None
    is_cut_off: bool
    bytes_until_cut_off: int
    seconds_until_cut_off: float | None
    refusal: str | None = None


class MeasuresData(Data):
    """The measurements of a member's machine; null if unknown.

    In the last five minutes, 99 of 100 writes to its log were on disk within `write_seconds`. Log
    and index have `held_bytes` of the reserve, and the file system `free_bytes`. At the present
    rate the reserve lasts for `reserve_seconds`; replicas may be away for `replicas_for_seconds`.
    The newest event that the member can serve was written at `applied_until`.
    """

    open_files: int | None
    open_files_max: int
    write_seconds: float | None
    reserve_bytes: int
    held_bytes: int
    free_bytes: int | None
    reserve_seconds: int | None
    replicas_for_seconds: int
    applied_until: str | None


class CopyData(Data):
    """A member that copies the files of the member `donor`, instead of replaying the log."""

    donor: str
    done_bytes: int
    total_bytes: int
    seconds_left: int | None


class MemberStatusData(Data):
    """A member as it describes itself. If it does not answer, `problem` says why.

    It has been up `since` its start; for one that does not answer this is the time of its last
    message. `listener` is where replicas of the default channel connect. `log_version` is the
    latest kind of log entry that it understands. It lacks `behind_bytes` of binary log, the oldest
    of which the cluster received `behind_seconds` ago; both are null if unknown.
    """

    id: str = Field(serialization_alias="Id")
    name: str
    role: str
    is_up: bool = Field(serialization_alias="isUp")
    since: str | None
    problem: str | None
    version: str | None
    log_version: int | None = None
    applied_index: int | None = None
    behind_bytes: int | None = None
    behind_seconds: int | None = None
    copying: CopyData | None = None
    listener: str | None
    stopped_listener: str | None = None
    """Where it listened before it was stopped."""
    listener_user: str | None = None
    has_ended: bool = False
    """Whether `problem` is what it reported when it exited."""
    awaits_promotion: bool = False
    """Whether it is a learner that becomes a voter as soon as it has caught up."""
    warnings: list[str]
    """The texts of `problems`, and those of a member that sends no codes."""
    problems: list[ProblemData] = []
    replicas_left_out: int
    measures: MeasuresData | None = None


class ClusterStatusData(Data):
    """All members and replicas. `away` are those that were seen and are attached to no member that
    answers.
    """

    members: list[MemberStatusData]
    replicas: list[ClusterReplicaData]
    away: list[SeenReplicaData]
    removed_members: int = 0
    """How many members have been removed so far."""
    awaited_by: dict[str, str] = {}
    """By channel, the sources whose commits wait while the relay stores nothing."""


class SourceNodeData(Data):
    """A node for replicas.

    `up` is as seen by the node that answers; one that is `leaving` is about to close its listener,
    or cannot store new transactions.
    """

    name: str
    host: str
    port: int
    up: bool
    leader: bool
    leaving: bool


class NewestData(Data):
    """The newest transaction begins at `position` of `file`, and no other begins before `end`.

    Without a transaction, `end` is null and the place is the start of the last file, if any.
    """

    file: str | None
    position: int
    end: int | None
    gtid: str | None
    is_current: bool
    """Whether a leader has confirmed that this node had everything."""


class ReplicaSourcesData(Data):
    """The nodes on which replicas can log in, and their group's name for a managed source list."""

    group_name: str
    flavor: str
    version: str
    by_position: bool
    """Whether replicas can only attach by file and position."""
    primary_ids: list[int]
    """MariaDB: the server ids of all sources so far, and of those who wrote their transactions."""
    nodes: list[SourceNodeData]
    purged_gtid_set: str = ""
    """The transactions that a replica must already have, because neither the log nor the archive
    can serve them."""


class FileData(Data):
    """A binlog file. `previous_gtids` is null if the request excluded it.

    `first_time` and `last_time` are of events, `last_received` is when the last of them was
    received.
    """

    name: str
    size: int
    epoch: int
    complete: bool
    first_index: int
    previous_gtids: str | None
    first_time: str | None
    last_time: str | None
    last_received: str | None
    closed: bool
    gaps: list[tuple[int, int]]
    missing_before: str | None
    """An accepted gap between the previous file and this one."""
    archived: bool | None


class ArchivedFileData(Data):
    """A file in the archive, whether the log still has it or not."""

    name: str
    size: int
    epoch: int
    complete: bool
    first_index: int
    previous_gtids: str
    gtids: str
    missing_before: str | None
    first_time: str | None
    last_time: str | None
    object: str
    sha256: str
    compression: str


class ArchivedSizeData(Data):
    """A file to check."""

    name: str
    size: int


class ArchiveData(Data):
    """This node's view of the archive; only the leader knows failed attempts.

    `backup_after_gap` names a registered backup that needs none of the missing files.
    `unreadable` says why the list of files may be incomplete.
    """

    target: str
    serving: bool
    archiving: bool
    files: int
    files_behind: int
    files_missing: int
    backup_after_gap: str | None = None
    oldest: str | None
    newest: str | None
    last_success: str | None
    error: str
    errors: int
    damaged: list[str]
    unreadable: str | None = None
    recoverable_until: str | None
    recoverable_gtid_set: str


class ArchiveFaultData(Data):
    """A fault of the archive, and the file or object."""

    file: str
    problem: str


class AcceptedGapData(Data):
    """Transactions that were never received, and the file after them."""

    file: str
    missing_before: str


class ArchiveToVerifyData(Data):
    """The archived files, and the faults that were found without reading them."""

    files: list[ArchivedSizeData]
    faults: list[ArchiveFaultData]
    gaps: list[AcceptedGapData]


class VerifiedPartData(Data):
    """The part of a file that was read; `next_chunk` is null at the file's end."""

    size: int
    next_chunk: int | None
    problem: str | None


class EventData(Data):
    file: str
    position: int
    event_type: str
    server_id: int
    end_position: int
    info: str


class CatchUpData(Data):
    """A node that began from a snapshot and has not yet applied what the leader retains."""

    installing: bool
    from_index: int
    to_index: int
    share: float


class AtRestData(Data):
    """How this node's disk holds the log.

    `data_bytes`, `stored_bytes`, their `ratio` and the processor's `seconds` are of what was
    written since the start; null if nothing is transformed. Of all `segments` held some may have
    compressed or sealed entries, and some of those are sealed.
    """

    compress: str
    level: int | None
    encrypt: str
    key_id: str | None
    data_bytes: int | None
    stored_bytes: int | None
    ratio: float | None
    seconds: float | None
    segments: int
    transformed_segments: int
    sealed_segments: int


class LogEndData(Data):
    """A place right after a transaction: its time and end, and everything executed until then."""

    time: str | None
    gtid_set: str
    file: str
    position: int


class RecoveryData(Data):
    """A recovery. With its user, a server sees the log up to `end` at one of the `addresses`."""

    name: str
    user: str
    channel: str
    end: LogEndData
    addresses: list[str]
    expires: str | None
    without: list[str]
    empties: bool
    only: list[str]


class NewRecoveryData(RecoveryData):
    """A new recovery. The password is shown only here.

    For `certain` and `received_until` see `recovery.ends`.
    """

    password: str
    certain: bool
    received_until: str | None


class PeerTlsData(Data):
    """If certificates are `required`, members must have them.

    `without` names the members that have none yet.
    """

    required: bool
    without: list[str]


class CertificateData(Data):
    """`use` is admin, peer, server or source; `file` is null for one that the cluster renews.

    If it, or the files that should replace it, cannot be used, `problem` says why.
    """

    use: str
    file: str | None
    expires: str | None
    problem: str | None


class AuthorityData(Data):
    """The cluster's authority: the SHA-256 of its public key, and its certificates (PEM).

    `former` are the certificates of earlier authorities, the latest first. `identity` is random,
    and stays when the key changes; it is null in a cluster that has not drawn one.
    """

    fingerprint: str
    certificate: str
    former: list[str]
    identity: str | None = None


class NodeStatusData(Data):
    name: str
    id: str
    role: str
    term: int
    leader: str
    commit_index: int
    applied_index: int
    first_index: int
    last_index: int
    state_hash: str
    executed_gtid_set: str
    purged_gtid_set: str
    version: str
    cluster_id: str
    warnings: list[str]
    """The texts of `problems`."""
    problems: list[ProblemData] = []
    catch_up: CatchUpData | None = None
    copying: CopyData | None = None
    at_rest: AtRestData | None = None
    recoveries: list[RecoveryData] = []
    peer_tls: PeerTlsData | None = None
    certificates: list[CertificateData] = []


class HashData(Data):
    """A hash over entries. `next_index` is the index after the last one."""

    from_index: int
    next_index: int
    bytes: int
    sha256: str
    problem: str | None


class StateHashData(Data):
    index: int
    state_hash: str


class EntryData(Data):
    """`data` is in base64."""

    index: int
    term: int
    type: int
    data: str


class HealthData(Data):
    role: str
    leader: str
    lag_seconds: float | None


class ClusterKeyData(BaseModel):
    """The cluster key. During a change, `former_key_id` is still valid and `waits_for` names the
    members that do not have the new key yet.
    """

    key_id: str | None
    former_key_id: str | None
    waits_for: list[str]


class RotatedKeyData(BaseModel):
    """The present cluster key, and the names of the members that do not have it yet.

    `clients` have certificates that the next change ends.
    """

    key_id: str
    waits_for: list[str]
    clients: list[str]


class RotatedAuthorityData(BaseModel):
    """The generation of the authority that now issues the members' certificates.

    `clients` have certificates that the next change ends.
    """

    generation: int
    clients: list[str]


class IssuedCertificateData(BaseModel):
    """A client's certificate (PEM)."""

    name: str
    certificate: str
    expires: str


class ClientCertificateData(BaseModel):
    """The client certificates of a name.

    `expires` is null if none is valid. They are `outdated` if the next change of the authority ends
    them. Those that were issued before `revoked` are refused.
    """

    name: str
    expires: str | None
    outdated: bool
    revoked: str | None


class Reply(BaseModel, Generic[T]):
    """Every successful reply."""

    model_config = ConfigDict(defer_build=True)

    message: str = "success"
    data: T


class Failure(BaseModel):
    """Every other reply."""

    message: str
    hint: str | None = None
