"""The models for the data in admin API replies. Their field names and types must stay compatible.

Spellings such as `peerURLs`, `mysql_addr` and `slaves` belong to the HTTP interface only. Ids are lower-case
hexadecimal text, unknown values are null, lists are never null, GTID sets are on one line, and times are RFC 3339 in
UTC.
"""

from typing import Any, Literal, TypeAlias

from pydantic import BaseModel, ConfigDict, Field

from kingbus.relay.state.accounts import ANY_HOST

CandidateVerdict: TypeAlias = Literal["source", "ready", "behind", "unchecked", "unfit", "unreachable"]


class Data(BaseModel):
    """The base class for the content of a reply's `data` field."""

    # Build each Pydantic model on first use, so that a node starts faster.
    model_config = ConfigDict(defer_build=True)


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
    """Whether this cluster node is running, as seen by the node that answers the request."""


class ChannelData(Data):
    """A replication channel: one source server and the binlog files relayed from it. The default channel has an empty
    name and the number 0.

    `first_file` is the oldest stored binlog file, and `first_time` is the time of that file's first event. If
    `first_is_complete` is false, a part of that file is not stored.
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
    """An account that may log in to kingbus. For an account that was created by `kingbus server start`, `listener_of`
    names the nodes that accept it. The list is empty for an account that all nodes accept.
    """

    name: str
    host: str = ANY_HOST
    role: str
    channel: str
    listener_of: list[str] = []
    tables: list[str] = []
    """The patterns of the tables whose binlog events this user may receive. An empty list means all tables."""
    queries_as: str = ""
    """The account on the source under which this user's forwarded queries run, or empty if its queries are not
    forwarded.
    """
    queries_login: str = ""
    """`aws-iam` if that account logs in with tokens, and otherwise empty."""


class NewUserData(UserData):
    """A newly created user. If the password was generated, this reply is the only one that shows it."""

    password: str | None
    warnings: list[str] = []


class SourceLoginData(Data):
    """The result of a test login to the source with the account (`queries_as`) under which kingbus forwards a user's
    SQL queries.
    """

    name: str
    host: str
    channel: str
    queries_as: str
    queries_login: str = ""
    result: str
    """The result of the test login: `ok`, `refused`, or `unchecked` if the source could not be asked."""
    reason: str
    is_account_unusable: bool = False
    """Whether the source refuses the account whatever the password, for example because it is locked."""


class AuditData(Data):
    """An audit log entry: who requested which change through which node, and whether the change was `done` or refused.
    `body` is the request body without secrets.
    """

    time: str
    who: str
    address: str
    node: str
    action: str
    body: Any
    done: bool
    refusal: str


class JournalData(Data):
    """An entry in the cluster's event history (`kingbus events`). It says that `subject`, such as a node or a replica,
    entered `state` at `time`. Later entries have higher ids.
    """

    id: int
    time: str
    kind: str
    subject: str
    state: str
    text: str
    code: str | None = None
    """The machine-readable code of the problem that this event in the cluster's history reports. The event marks the
    problem's start, or its end if `state` is `over` or `obsolete`.
    """


class BackupData(Data):
    """A database backup that an operator has registered, with its GTID set and the time of registration.

    `complete` is true if the relay or its binlog archive still has every transaction needed to roll the backup forward.
    `warning` is set only in the reply to the registration, if the archive has not recorded the backup yet.
    """

    name: str
    gtids: str
    time: str | None
    complete: bool
    warning: str | None = None


class TokenData(Data):
    """A one-time token with which a new node can join the cluster. `state` is `open` (still usable), `used` or
    `expired`.
    """

    id: str
    state: str
    learner: bool
    created: str | None
    expires: str | None
    used_by: str | None


class NewTokenData(TokenData):
    """A newly created token with which one node can join the cluster. `fingerprint` identifies the cluster's
    certificate authority.

    `token` is the full token text, or null if the client generated the token's secret itself.
    """

    fingerprint: str
    token: str | None


class IntroductionData(Data):
    """The information that a new node needs to join the cluster: the members' peer URLs, and the CA certificate
    (`authority`) with which to verify them.

    `address` is the IP address that the request came from. `former` holds pairs of PEM certificates which prove that
    the current CA succeeds the CA named in an older join token.
    """

    cluster_id: str
    authority: str
    former: list[list[str]]
    peer_urls: list[str]
    address: str | None


class SiteData(Data):
    """The revision of the site's folder that `kingbus setup apply` has last begun, and whether it has finished."""

    revision: int
    is_applied: bool


class LeaderData(Data):
    id: str = Field(serialization_alias="Id")
    name: str


class StopTurnData(Data):
    """Whether the node may stop now, and why; or else what it waits for."""

    may_stop: bool
    reason: str


class ProblemData(Data):
    """A problem of the database server or cluster node named by `subject`.

    `action` tells the operator what to do, and `step` is the same advice as one command or short sentence. Both may be
    empty.
    """

    code: str
    severity: Literal["warning", "degraded", "down"]
    subject: str
    text: str
    action: str
    step: str = ""
    effect: str = ""
    """What `step` does: `none`, `waits`, `changes-role` or `erases`."""
    advice_erases: bool = False
    """Whether `action` offers to erase a server as an alternative."""
    step_if_unsafe: str = ""
    """What to advise instead unless commits are safe, if `step` offers a promotion."""
    is_cause_unknown: bool = False
    """Whether the action only guesses at the cause, so that another problem may explain this one."""
    awaits_guard: bool = False
    """Whether a guard would make the read-only source writable, if a restart is the cause."""
    shown_text: str = ""
    """`text` without the command that ends the guards' pause, if it has that."""
    statements: str | None = None
    """The SQL in `action` that grants the relay its reserved connection."""


class RetiredData(Data):
    """A database server that was the replication source before a failover. `mysql_addr` is null if the server's old
    address now leads to the server that replaced it.
    """

    mysql_addr: str | None
    server_uuid: str
    semi_sync: dict[str, str] | None
    awaits_rejoin: bool = False
    """Whether this former source crashed without losing any commit that it had acknowledged to clients, and still has
    to be turned into a replica.
    """
    lost_at: str | None = None


class FencedServerData(Data):
    """The settings that a database server had before it was made read-only during the promotion of a new source. They
    are restored if the promotion is called off.
    """

    address: str
    were_on: list[str]
    persisted: str


class ScheduledEventData(Data):
    database: str
    name: str


class ScheduleData(Data):
    """Whether the MySQL event scheduler is running on the source server, and which scheduled events (CREATE EVENT) are
    enabled there.
    """

    is_on: bool
    events: list[ScheduledEventData]


class PromotionData(Data):
    """The promotion of a replica (`candidate`) to replace the source. `state` is begun, switched, done, calling-off or
    called-off.

    `is_cut_off` is true if the old source failed while the relay held every commit that the source had acknowledged to
    clients.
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
    """Whether automatic failover would work now: either the replica (`candidate`) that would replace a dead source, or
    the reason (`obstacle`) why none would.
    """

    is_guarded: bool
    guards: list[str]
    candidate: str | None
    obstacle: str
    obstacle_kind: str = ""
    """A code for `obstacle`, such as `cool-down`."""
    obstacle_seconds: int = 0
    """The length of the cool-down, if that is the obstacle."""
    obstacle_paused_text: str = ""
    """`obstacle` without the command that ends the guards' pause, if it has that."""
    guards_unknown: str = ""
    """Why the leader cannot tell yet whether a guard runs. Empty if it can."""
    secrets_revisions: dict[str, int] = {}
    """For each guard that has the files of `setup update --new-secrets`, their revision."""
    maintenance_until: str | None = None
    """When the pause of the guards ends. None if they are not paused."""
    maintenance_by: str = ""
    """Who has asked for the pause, if the audit log tells."""
    has_source_restarted: bool = False
    """Whether a guard sees a restart of the source that it has not dealt with yet."""


class InstanceData(Data):
    """A MySQL or MariaDB server that the cluster tracks for failover. `role` is source, replica, former-source or
    seeding (being filled with a copy of the data).

    `promotable` is true if the server could become the source now. If the server has transactions that no other server
    has, `held` says why an operator must decide about them.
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
    """Whether this source is read-only because of a promotion rather than by an operator's choice.
    Only then may the guard (`kingbus source guard`) make the server writable again.
    """
    priority: int = 50
    """The failover priority. Among the servers that are ready, automatic failover promotes the one with the highest
    priority.
    """
    unknown_to_proxies: int = 0
    """How many proxies do not list this server. A guard prefers a candidate with fewer."""
    is_approved: bool = True
    """Whether an administrator has approved this address, which allows guards to log in there."""
    awaits_rejoin: bool
    lost_at: int
    lacks: str
    """Why this database server's rows may differ from the source's, for example after a crash. The value equals the
    field `suspect`, but is an empty string instead of null.
    """
    suspect: str | None = None
    """Why the server's rows may differ from the source's, or null. Automatic failover neither promotes such a server
    nor makes it writable.
    """
    is_unexamined: bool = False
    """Whether the database server restarted with settings such as `sync_binlog=0`, and nobody has checked yet whether
    the restart was a crash that may have lost rows.
    """
    suspect_number: int = 0
    """A counter that increases whenever this database server is found to have possibly lost rows, for example in a
    crash. It reveals a new loss that occurs while `kingbus instance verify` is running.
    """
    verified_at: str | None = None
    """When `kingbus instance verify` last compared all of this database server's tables with another server's and found
    no difference.
    """
    lax_flushing: str = ""
    """The server's non-durable flush settings, such as `sync_binlog=0`, with which a crash could make its rows differ
    from the source's.
    """
    promotable: bool = False
    verdict: str = "unchecked"
    code: str = ""
    reason: str = ""
    hint: str = ""
    hint_erases: bool | None = None
    """Whether `hint` offers to rebuild the server."""
    version: str | None = None
    seconds_behind: int | None = None
    missing_transactions: int = 0
    server_id: int | None = None
    """As a guard has last reported it to this leader."""
    is_replicating: bool | None = None
    """Whether a guard sees replication running on this server;
    null if no guard reports on the server.
    """


class SightingData(Data):
    """The leader's reply after a client has reported a database server's start time and flush settings. `suspect` says
    why the server's rows may differ from the source's, or is empty.

    The leader may need more facts to rule out a crash. If `wants_binlog` is true, repeat the report with the server's
    newest binlog file in `binlog`. Unless `shutdown_since` is null, also send `shutdown`, which says how the server has
    shut down since that binlog file.
    """

    suspect: str
    suspect_number: int
    is_stored: bool
    """Whether the reported start time and flush settings were saved in the Raft log. This is false while any node runs
    a kingbus version that cannot store them.
    """
    wants_binlog: bool
    shutdown_since: str | None


class LeftoverData(Data):
    """The `commits`, `events`, `settings` or `accounts` that the applications had at `former`, and may miss now."""

    kind: str
    former: str
    text: str
    remedy: str
    names: list[str]
    is_former_erased: bool


class ReviewData(Data):
    """What promotions have left undone.

    `identity` names the source that was examined last. `reading` has its settings, or while they differ those of the
    former source. `unread` is a former source with which it has yet to be compared, and `unread_identity` that
    server's identity.
    """

    source: str
    source_identity: str
    is_guarded: bool
    can_store: bool
    revision: int
    identity: str
    reading: str
    unread: str
    unread_identity: str
    leftovers: list[LeftoverData]


class GuardViewData(Data):
    """The cluster state that the leader sends to a guard (`kingbus source guard`), which decides from it whether to
    promote a replica.

    `reach` is the leader's contact with the source: heard (events arrive), reached (it answers), lost or unknown.
    `reached_by` lists the nodes that reach a source which the leader cannot reach. `obstacle` is the relay's reason
    against a failover. `semi_sync` is true if commits should wait for the relay's acknowledgement. `lost_commits` names
    the commits that a restarted source lacks. `hung_source` names a source that is lost because its disk hangs.
    """

    source: str
    reach: str
    reached_by: list[str]
    obstacle: str
    obstacle_kind: str = ""
    promotion: PromotionData | None
    seconds_since_failover: int | None
    awaiting_rejoin: list[str]
    is_guarded: bool
    schedule: ScheduleData | None
    guards: list[str]
    tls_source: str = ""
    """The source's address if it has used TLS. Commands and guards then do not log in there without TLS."""
    review_revision: int = 0
    instances: list[InstanceData] = []
    semi_sync: bool = False
    lost_commits: str = ""
    hung_source: str = ""
    keeps_instances: bool = False
    maintenance_until: str | None = None
    primary_evidence: str = ""
    """Why the source server is believed to be the writable primary. The value is `promoted` if kingbus promoted the
    server, `wrote` if the last transaction originated there or on a former source, and `standby` if the server has
    never been seen to accept writes.
    """
    seconds_since_outage: float | None = None
    """Seconds since the relay cluster's last outage ended. An outage is a long time without a Raft leader, or the time
    before the leader's process started.
    """
    is_checked_since_outage: bool
    """Whether a leader has checked at the source, since that outage, that its record of safe commits is right."""
    keeps_failures: bool = False
    """Whether the cluster can record what guards have left undone."""
    failures: dict[str, list[str]] = {}
    """The tasks that are on record as failed, by the server's address."""
    hook_guards: list[str] = []
    """The guards that are on record as having a hook."""
    leaving_listeners: list[str] = []
    """The addresses for replicas of the members that are being removed."""
    removed_listeners: list[str] = []
    """The same of removed members, unless a present member has the address."""
    approved: list[str]
    """The server addresses at which guards may log in."""


class SyncerStatusData(Data):
    """The status of the cluster's replication from the source server, similar to SHOW REPLICA STATUS. It never contains
    a password.
    """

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
    login: str | None = None
    """`aws-iam` if the relay logs in with tokens, and null if with a password."""
    aws_region: str | None = None
    """The region of login tokens, if one is set."""
    source_uuid: str | None = None
    source_version: str | None = None
    epoch: int | None = None
    by_position: bool = False
    """Whether the relay pulls by binlog file and position, without GTIDs."""
    received_until: str | None = None
    tls: str = ""
    """The TLS mode that is configured for the connection to the source. `is_encrypted` shows whether TLS is actually in
    use.
    """
    is_encrypted: bool | None = None
    """Whether the connection to the source uses TLS, or null if there is no connection."""
    error_code: str | None = None
    """The machine-readable code of the replication problem that `error` describes."""
    last_received: str | None = None
    """When the relay received the newest binlog event from the source."""
    clock_difference_seconds: int | None = None
    """How many seconds the source's clock was ahead of the leader's clock when the relay connected."""
    source_keeps_seconds: int | None = None
    """How long the source keeps closed binlog files: 0 if not at all, and null if forever or unknown."""
    is_retention_measured: bool = False
    """Whether the relay has seen the source keep its files for that long. Otherwise it is only configured."""
    source_has_older_log: bool | None = None
    """Whether the source has transactions from before the relay's oldest file. Null if unknown, as without GTIDs."""
    follows: str | None = None
    """If the source is a MySQL Group Replication group, the kind of group member that the relay replicates from:
    primary, secondary or any.
    """
    code: str | None = None
    """The machine-readable code of the reason why the relay last chose or rejected a database server as its replication
    source.
    """
    hint: str = ""
    """Advice for the operator if the relay has rejected a database server as its replication source. The `error` field
    ends with the same text.
    """
    chosen_because: str | None = None
    """How the current database server became the relay's source: named, failover, promoted, moved or peer."""
    retired: list[RetiredData] = []
    instances: list[InstanceData] = []
    given_up_gtid_set: str = ""
    harmless_gtid_set: str = ""
    """The given-up transactions that are known to change no data. Any server may have or lack them."""
    problems: list[ProblemData] = []
    refused_logins: list[SourceLoginData] = []
    """The users whose account for `--queries-as` the source has refused at the latest login."""
    file_names_warning: str = ""
    """What to do before a change of primary for connectors whose file names would not rise. Empty if there is none."""
    hosting: str = ""
    """Who runs the source: `provider`, `presumed` (a relay-only site with no sign of a provider) or `own`."""
    commits_are_safe: bool | None = None
    """Whether semi-sync currently ensures that the relay has stored every transaction before the source acknowledges
    its commit to the client. Null without semi-sync, or if unknown.
    """
    changed_settings: list[str] = []
    """The settings in which the source differs, since a promotion, from what the applications had."""
    holder_of_accounts: str = ""
    """A former source that has accounts which the source lacks."""
    uncompared_source: str = ""
    """A former source whose settings could not be read at the promotion that replaced it, nor since."""
    safety_doubt: str = ""
    """Why nobody could tell whether the relay has all confirmed commits, if the source were lost now. Empty if that is
    known, and without semi-sync.
    """
    has_guard_lost_sight: bool = False
    """With `safety_doubt`: whether a running guard could not watch the source while the relay was down."""
    safety_is_stored: bool = False
    """Whether the Raft log records that semi-sync protects the source's commits, so that the relay has every commit
    acknowledged to a client. Automatic failover relies on this record once the source is dead.
    """
    source_semi_sync: dict[str, str] | None = None
    """The source's last known semi-sync settings."""
    hung_source: str = ""
    """The address of a source whose commits hang at its own disk, until its replacement has ended."""
    known_loss: str = ""
    """A known reason, such as a time without semi-sync, why the source may have acknowledged commits to clients that
    the relay never received. Empty if none is known.
    """
    keeps_promotions: bool = False
    """Whether every node runs a kingbus version that can record the promotion of a replica to source."""
    keeps_instances: bool = False
    differing: list[str] = []
    """The UUIDs of the database servers whose history conflicts with the relay's, because the same GTID stands for a
    different transaction there.
    """
    promotion: PromotionData | None = None
    """The most recent promotion of a replica to source, if any."""
    failover: FailoverReadinessData | None = None


class FailoverData(Data):
    """The result of a failover: the address of the new source, and what the operator still has to do."""

    mysql_addr: str
    notes: list[str]


class CandidateData(Data):
    """A database server that could replace the source, compared with the relay's binary log.

    The `missing_` fields give the transactions that the relay has and the server lacks, and the `extra_` fields those
    that only the server has. A GTID set that is too long for the reply is null. `is_next` is true if a failover that
    names no address would choose this server.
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
    relay_account: str | None = None
    """The account (`user@host`) as which the leader has logged in at this server, or null."""
    suspect: str | None = None
    """Why this database server's rows may differ from the source's, for example after a crash, or null. A server with
    such a reason cannot be promoted to source.
    """
    redefined_columns: dict[str, list[str]] | None = None
    """With `read_ddl`, the columns that the server's own logged statements redefine, by `schema.table`, in lower case.
    An empty name stands for all columns.
    """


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
    """The TLS version of the replica's connection."""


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
    """A replica that is connected to one node, in the status report which that node sends to other nodes.

    `seen_as` is the uuid under which the cluster tracks the replica across connections.
    """

    channel: str
    seen_as: str


class ClusterReplicaData(ReplicaData):
    """A replica that is connected to the cluster node named `node`. `seconds_until_cut_off` estimates when a binlog
    file that the replica still needs will be purged.
    """

    node: str
    channel: str
    seconds_until_cut_off: float | None


class SeenReplicaData(Data):
    """A replica that is or was connected to one of the cluster's nodes.

    `seconds_until_cut_off` estimates, at the current write rate, when a binlog file that the replica still needs will
    be purged; it is null if nothing is written or the node has just started. `is_cut_off` is true once such a file is
    purged. `refusal` is `purged`, `ahead` or `other` if the replica's last binlog request failed with MySQL error 1236.
    """

    uuid: str
    host: str
    channel: str
    last_seen: str | None
    is_cut_off: bool
    bytes_until_cut_off: int
    seconds_until_cut_off: float | None
    refusal: str | None = None
    is_connector: bool = False
    """Whether it is known to be another program than a database server."""
    is_polling: bool = False
    """Whether it is a connector that reads a part of the log and leaves, so that it is normally away."""


class MeasuresData(Data):
    """Resource measurements from one node's machine. Unknown values are null.

    `write_seconds` is the 99th percentile of the Raft log's disk write latency in the last five minutes. The log and
    its index use `held_bytes` of the reserved disk space (`reserve-data-size`), and the file system has `free_bytes`
    left. At the current write rate that space holds `reserve_seconds` of binary log, and replicas may be disconnected
    for `replicas_for_seconds`. The newest event that the node can serve was written at `applied_until`.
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
    """The progress of a node that catches up by copying the data files of another node (`donor`) instead of replaying
    the Raft log.
    """

    donor: str
    done_bytes: int
    total_bytes: int
    seconds_left: int | None


class MemberStatusData(Data):
    """The status of one cluster node. If the node does not answer, `problem` says why.

    `since` is the node's start time, or the time of its last message if it does not answer. `listener` is the address
    to which replicas of the default channel connect. `log_version` is the newest Raft log format that the node
    supports. The node lags by `behind_bytes` of binary log, whose oldest byte the cluster received `behind_seconds`
    ago; both are null if unknown.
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
    """The address of this node's port for replicas if an operator has closed that port, and otherwise null."""
    listener_user: str | None = None
    is_empty: bool = False
    """Whether the member's node waits on an empty data directory."""
    has_ended: bool = False
    """Whether the member's process has exited, in which case `problem` is the reason that it reported."""
    has_another_log: bool = False
    """Whether the member's log differs from that of the node that was asked."""
    awaits_promotion: bool = False
    """Whether the member is a Raft learner that becomes a voter as soon as it has caught up."""
    warnings: list[str]
    """The member's warnings as plain text: the texts of `problems`."""
    problems: list[ProblemData] = []
    replicas_left_out: int
    measures: MeasuresData | None = None


class ProxyData(Data):
    """A proxy that has asked a node for the primary lately. Proxies do not log in, so anybody can pose as one."""

    address: str
    name: str
    """What the proxy calls itself; may be empty."""
    channel: str
    servers: list[str]
    nodes: list[str]
    """The nodes' addresses in its file. A file of kingbus 0.6.0 or earlier does not tell them."""
    missing_primary: str
    """The primary's address if the proxy cannot reach it because its file lacks it, or else empty."""
    missing_candidates: list[str]
    missing_nodes: list[str]
    """The names of the voters that it does not ask."""
    follows_servers: bool = False
    """Whether it takes the addresses of new and moved servers from the nodes."""
    moved_servers: list[str] = []
    """The primary and the candidates that it may still dial at a former address."""
    reaches_enough_nodes: bool = False
    """Whether it asks a node of every majority. Missing nodes then do no harm yet."""


class ClusterStatusData(Data):
    """The status of all cluster nodes and of their MySQL replicas.

    `away` lists the replicas that have connected before, but are not connected to any responding node now.
    """

    members: list[MemberStatusData]
    replicas: list[ClusterReplicaData]
    away: list[SeenReplicaData]
    proxies: list[ProxyData] = []
    removed_members: int = 0
    """The number of nodes that have ever been removed from the cluster."""
    awaited_by: dict[str, str] = {}
    """For each replication channel, the address of the source whose semi-sync commits would block while the relay
    cannot store and acknowledge transactions.
    """


class SourceNodeData(Data):
    """A kingbus node that replicas can use as their replication source.

    `up` says whether the node that answers the request can reach this node. A node that is `leaving` is about to close
    its port for replicas, or cannot store new transactions.
    """

    name: str
    host: str
    port: int
    up: bool
    leader: bool
    leaving: bool


class NewestData(Data):
    """The location of the newest transaction in the relay's binary log: it begins at `position` of `file`, and no other
    transaction begins before the position `end`.

    If there is no transaction, `end` is null, and `file` and `position` give the start of the last binlog file, if any.
    """

    file: str | None
    position: int
    end: int | None
    gtid: str | None
    is_current: bool
    """Whether this node had applied all committed Raft log entries when it answered, as confirmed by the leader. If
    false, newer transactions may exist.
    """


class ReplicaSourcesData(Data):
    """The kingbus nodes that replicas can connect to. `group_name` identifies the cluster in MySQL's asynchronous
    connection failover, which lets a replica switch between these nodes.
    """

    group_name: str
    flavor: str
    version: str
    by_position: bool
    """Whether replicas must connect by binlog file and position, because the source has no GTIDs."""
    primary_ids: list[int]
    """For MariaDB: the `server_id` of every server that has been the relay's source, and of the servers on which the
    relayed transactions were first committed.
    """
    nodes: list[SourceNodeData]
    tls_source: str = ""
    """The source's address if it has used TLS. Commands and guards then do not log in there without TLS."""
    purged_gtid_set: str = ""
    """The GTID set that a new replica must already have executed, because these transactions are neither in the relay's
    binlog files nor in the binlog archive.
    """


class FileData(Data):
    """A binlog file that the relay stores. `previous_gtids` is the GTID set executed before the file, or null if the
    request asked to omit GTID sets.

    `first_time` and `last_time` are the timestamps of the file's first and last events. `last_received` is when the
    cluster received the last event.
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
    """The GTID set that the relay never received between the previous binlog file and this one, after an operator ran
    `kingbus source accept-gap`. Null if nothing is missing, or if the source has no GTIDs.
    """
    follows_gap: bool = False
    """Whether an accepted gap lies between the previous file and this one, with or without GTIDs."""
    archived: bool | None
    source_name: str | None = None
    """The file's name at the server that wrote it. Positions are the same there."""
    is_of_current_source: bool | None = None
    """Whether the file belongs to the binary log that the relay pulls now. False for a former source's file, and for
    one from before an accepted gap or a restore of the source.
    """
    connector_name: str | None = None
    """The rising name under which users with `queries_as` or `tables` see the file. Without GTIDs, all readers do."""


class ArchivedFileData(Data):
    """A binlog file that has been copied to the archive. The nodes may already have purged their
    own copy.
    """

    name: str
    size: int
    epoch: int
    complete: bool
    first_index: int
    previous_gtids: str
    gtids: str
    missing_before: str | None
    follows_gap: bool = False
    first_time: str | None
    last_time: str | None
    object: str
    sha256: str
    compression: str


class ArchivedSizeData(Data):
    """The name and size of an archived binlog file that `kingbus archive verify` will check."""

    name: str
    size: int


class ArchiveData(Data):
    """The status of the binlog archive as this node sees it. Only the Raft leader knows about
    failed uploads.

    If binlog files are missing from the archive, `backup_after_gap` names a registered database backup that can be
    rolled forward without them. `unreadable` says why the list of archived files may be incomplete.
    `files_behind` is null until this node has read the archive.
    `has_conflict` says whether `error` is about an object that another cluster may have written.
    """

    target: str
    serving: bool
    archiving: bool
    is_encrypted: bool | None = None
    files: int
    files_behind: int | None
    files_missing: int
    backup_after_gap: str | None = None
    oldest: str | None
    newest: str | None
    last_success: str | None
    error: str
    has_conflict: bool | None = None
    errors: int
    damaged: list[str]
    unreadable: str | None = None
    recoverable_until: str | None
    recoverable_gtid_set: str


class ArchiveFaultData(Data):
    """A fault that verification found in the binlog archive, with the name of the affected binlog file or storage
    object. `is_missing` says that the file's data object does not exist, so that the file cannot be read.
    """

    file: str
    problem: str
    is_missing: bool = False


class AcceptedGapData(Data):
    """A gap in the binary log that an operator accepted with `kingbus source accept-gap`.
    `missing_before` is the GTID set that the relay never received, or "" without GTIDs. `file` is the binlog file that
    follows the gap.
    """

    file: str
    missing_before: str


class ArchiveToVerifyData(Data):
    """The first step of verifying the binlog archive: the list of archived files to read, and the faults and gaps that
    the archive's catalogue alone reveals.
    """

    files: list[ArchivedSizeData]
    faults: list[ArchiveFaultData]
    gaps: list[AcceptedGapData]


class VerifiedPartData(Data):
    """The result of reading one part of an archived binlog file and checking its checksums. Send `next_chunk` in the
    next request to continue; it is null at the file's end.
    """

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
    """The progress of a node that has received a Raft snapshot and is still applying the Raft log entries that follow
    the snapshot.
    """

    installing: bool
    from_index: int
    to_index: int
    share: float


class AtRestData(Data):
    """How this node compresses and encrypts the Raft log on its disk.

    `data_bytes`, `stored_bytes`, their `ratio` and the CPU time in `seconds` cover the data written since the node
    started; they are null if compression and encryption are off. `segments` counts the log's files. Of these,
    `transformed_segments` may contain compressed or encrypted entries, and `sealed_segments` may contain encrypted
    entries.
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
    """The transaction boundary at which a point-in-time recovery stops: its time, the GTID set executed up to there,
    and its binlog file and position.
    """

    time: str | None
    gtid_set: str
    file: str
    position: int


class RecoveryData(Data):
    """A point-in-time recovery. A server restored from a backup replicates from one of the `addresses` as the temporary
    `user`, and receives the binary log only up to the stop position `end`.
    """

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
    """A newly created point-in-time recovery, with the password that the restored server uses to replicate. No later
    reply shows the password again.

    The fields `certain` and `received_until` are explained in the module `recovery.ends`.
    """

    password: str
    certain: bool
    received_until: str | None


class PeerTlsData(Data):
    """The state of TLS between cluster nodes: whether certificates are `required`, and the names of the nodes that are
    still `without` one.
    """

    required: bool
    without: list[str]


class CertificateData(Data):
    """A TLS certificate that this node uses. `use` is `admin` (admin API), `peer` (other nodes), `server` (replicas) or
    `source`.

    `file` is null if the cluster generates and renews the certificate itself. `problem` says why the certificate, or
    the files meant to replace it, cannot be used.
    """

    use: str
    file: str | None
    expires: str | None
    problem: str | None


class AuthorityData(Data):
    """The cluster's own certificate authority (CA). `fingerprint` is the SHA-256 of the CA's public key, and
    `certificate` is in PEM format.

    `former` holds the certificates of earlier CAs, newest first. `identity` is a random value that stays the same when
    the CA's key changes; it is null until the cluster has generated it.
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
    """The node's warnings as plain text, one for each item of `problems`."""
    problems: list[ProblemData] = []
    catch_up: CatchUpData | None = None
    copying: CopyData | None = None
    at_rest: AtRestData | None = None
    recoveries: list[RecoveryData] = []
    peer_tls: PeerTlsData | None = None
    certificates: list[CertificateData] = []


class HashData(Data):
    """A hash of a range of Raft log entries, for comparing the logs of the members. `next_index` is the index after the
    last hashed entry.
    """

    from_index: int
    next_index: int
    bytes: int
    sha256: str
    problem: str | None


class LogExtentData(Data):
    """The Raft log entries that a member has applied. `problems` says if its log differs from other members'."""

    first_index: int
    applied_index: int
    version: str
    problems: list[ProblemData]


class StateHashData(Data):
    index: int
    state_hash: str


class EntryData(Data):
    """An entry of the Raft log. `data` is encoded in base64."""

    index: int
    term: int
    type: int
    data: str


class HealthData(Data):
    role: str
    leader: str
    lag_seconds: float | None


class ClusterKeyData(BaseModel):
    """The id of the cluster key, which encrypts stored passwords. During a key rotation, `former_key_id` is still
    valid, and `waits_for` names the nodes that do not have the new key yet.
    """

    key_id: str | None
    former_key_id: str | None
    waits_for: list[str]


class NodeKeyData(BaseModel):
    """How far one node is with a change of the cluster key."""

    file_key_id: str | None
    """The first key that its `cluster-key-file` has now. None without a usable file."""
    authority_key_id: str | None
    """The key from which its certificates are derived."""
    accepts_former_certificates: bool
    """Whether clients can still use certificates that the former key's authority has signed."""


class RotatedKeyData(BaseModel):
    """The result of rotating the cluster's encryption key: the new key's id, and in `waits_for` the nodes that do not
    have the key yet.

    `clients` names the clients whose TLS certificates one more rotation would invalidate.
    """

    key_id: str
    waits_for: list[str]
    clients: list[str]


class RotatedAuthorityData(BaseModel):
    """The result of rotating the cluster's certificate authority. `generation` is the sequence number of the authority
    that now issues the nodes' certificates.

    `clients` names the clients whose TLS certificates one more rotation would invalidate.
    """

    generation: int
    clients: list[str]


class IssuedCertificateData(BaseModel):
    """A TLS client certificate (PEM) that the cluster's certificate authority has just issued, with its common name and
    expiry time.
    """

    name: str
    certificate: str
    expires: str


class ClientCertificateData(BaseModel):
    """The status of the TLS client certificates that the cluster has issued for one common name.

    `expires` is null if no certificate is valid. `outdated` is true if the next rotation of the cluster's certificate
    authority will invalidate the certificates. Certificates issued before the time `revoked` are refused.
    """

    name: str
    expires: str | None
    outdated: bool
    revoked: str | None


class Reply[T](BaseModel):
    """The JSON body of every successful admin API reply: the message `success`, and the result in `data`."""

    model_config = ConfigDict(defer_build=True)

    message: str = "success"
    data: T


class Failure(BaseModel):
    """The body of every error reply."""

    message: str
    hint: str | None = None
