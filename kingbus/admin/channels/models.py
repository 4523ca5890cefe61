"""The bodies and replies of the operations on a channel: its source, and its port for replicas.

The replies about failover are here if the source's status contains them.
"""

from functools import partial
from typing import TYPE_CHECKING, Annotated, Literal, Self, TypeAlias

from pydantic import AfterValidator, BeforeValidator, Field, StrictBool, StrictInt, ValidationInfo, model_validator

from kingbus.admin.api.schema import (
    ADDRESSES_MAX,
    CHANNEL_CHARACTERS_MAX,
    DURATION_VALIDATOR,
    GTID_SET_CHARACTERS_MAX,
    INTEGER_VALIDATOR,
    Body,
    Data,
    HostPort,
    OfChannel,
    PasswordAtSource,
    Tables,
    time_text,
)
from kingbus.admin.common.views import ProblemData
from kingbus.admin.users.models import SourceLoginData
from kingbus.base.inputs.logins import (
    PASSWORD_IN_NAME_MESSAGE,
    USER_CHARACTERS_MAX,
    choose_aws_region,
    name_contains_password,
)
from kingbus.base.inputs.values import SOURCE_TLS_MODES, imply_source_tls_mode, parse_choice, parse_comma_separated_list
from kingbus.base.pb.command_pb2 import Promotion, SourceChoice
from kingbus.base.texts import UUID, make_regex_validator
from kingbus.relay.state.configuration import CHANNEL_NAME_PATTERN, CHANNEL_NAME_RULE_TEXT

if TYPE_CHECKING:
    from kingbus.relay.replicas.connections import ReplicaStatus

REPLICAS_MAX = 100  # This limits how many replicas one request compares as failover candidates.
_LIST_VALIDATOR = BeforeValidator(parse_comma_separated_list)


SourceTlsMode = Annotated[str, BeforeValidator(partial(parse_choice, choices=SOURCE_TLS_MODES))]


class SourceTls(Body):
    """The TLS settings for connections to the source. The files are PEM and must exist on every member. With `ca`, the
    default mode is `verify-ca`.
    """

    mode: SourceTlsMode = "preferred"
    ca: str = ""
    cert: str = ""
    key: str = ""

    @model_validator(mode="before")
    @classmethod
    def _with_implied_mode(cls, data: object) -> object:
        return imply_source_tls_mode(data)

    @model_validator(mode="after")
    def _together(self) -> SourceTls:
        if bool(self.cert) != bool(self.key):
            raise ValueError("cert and key go together: give both files, or neither")
        if self.mode.startswith("verify") and not self.ca:
            raise ValueError(f"mode {self.mode} needs ca")
        return self


class ChangedTls(Body):
    """A partial update of the TLS settings with which the relay connects to its source server. A null field keeps its
    current value.
    """

    mode: SourceTlsMode | None = None
    ca: str | None = None
    cert: str | None = None
    key: str | None = None


class AddChannel(Body):
    """A request to add a replication channel, so that the cluster can relay the binary log of an additional source
    server.
    """

    name: Annotated[str, AfterValidator(make_regex_validator(CHANNEL_NAME_PATTERN.pattern, CHANNEL_NAME_RULE_TEXT))]


class RemoveChannel(AddChannel):
    """A request to remove a replication channel with its binlog files. With `force`, the channel is removed even if
    replicas are still connected to it.
    """

    force: bool = False


class BindUser(Body):
    """A request to restrict the account `user` to the replication channel `name`.

    An empty `name` lifts the restriction: the account then reads whichever channel is served on the port that it
    connects to.
    """

    user: Annotated[str, Field(min_length=1, max_length=USER_CHARACTERS_MAX)]
    name: Annotated[str, Field(max_length=CHANNEL_CHARACTERS_MAX)] = ""


class SourceSettings(OfChannel):
    """The settings with which the relay connects to its source server and replicates from it.
    Subclasses add the TLS settings.
    """

    mysql_addr: HostPort | None = None
    mysql_addrs: Annotated[list[HostPort], Field(max_length=ADDRESSES_MAX), _LIST_VALIDATOR] = []
    mysql_user: Annotated[str, Field(max_length=USER_CHARACTERS_MAX)] = ""
    mysql_password: PasswordAtSource | None = None
    semi_sync: StrictBool = False
    syncer_id: Annotated[StrictInt, Field(ge=0, le=0xFFFFFFFF), INTEGER_VALIDATOR] = 0
    syncer_uuid: Annotated[str, AfterValidator(make_regex_validator(rf"|{UUID}", "a UUID"))] = ""
    start_from: Annotated[str, Field(max_length=GTID_SET_CHARACTERS_MAX)] = ""
    flavor: Literal["", "mysql", "mariadb"] = ""
    mode: Literal["", "gtid", "position"] = ""
    compression: Literal["", "none", "zlib", "zstd"] = ""
    connect_timeout: Annotated[StrictInt, Field(ge=1, le=3600), DURATION_VALIDATOR] | None = None
    follow: Literal["auto", "primary", "secondary", "any"] | None = None
    login: Literal["password", "aws-iam"] | None = None
    """With `aws-iam`, each login uses a fresh RDS token instead of a password. Null keeps the saved way."""
    aws_region: Annotated[str, AfterValidator(choose_aws_region)] | None = None
    """The region of those tokens. Empty means that of the host name, or else of the node's AWS configuration."""

    @model_validator(mode="after")
    def _has_only_a_name(self, info: ValidationInfo) -> Self:
        # Reject a user name that looks like `USER:PASSWORD` only in a client's own request. With a validation context,
        # the name may come from the saved configuration, where the password is kept separately.
        if info.context is None and name_contains_password(self.mysql_user, self.mysql_password):
            raise ValueError(f"mysql_user {PASSWORD_IN_NAME_MESSAGE}")
        return self

    @property
    def addresses(self) -> list[str]:
        """The addresses of all servers that may act as the source: `mysql_addr` first, then `mysql_addrs`, without
        duplicates.
        """
        first = [self.mysql_addr] if self.mysql_addr is not None else []
        return list(dict.fromkeys([*first, *self.mysql_addrs]))


class StartSource(SourceSettings):
    """A request to start replicating from a source server. If the body is empty, the previously saved connection
    settings are used.
    """

    tls: SourceTls | None = None
    hosting: Literal["own", "provider"] | None = None
    """Who runs the source, as the set-up has found. Null keeps what is saved, unless all addresses are new."""


class ChangeStoredSource(SourceSettings):
    """A request to update the saved connection settings of the source server. Omitted fields keep their values."""

    tls: ChangedTls | None = None


class SourcePassword(OfChannel):
    """A request to update the saved password with which the relay logs in to its source server."""

    mysql_password: PasswordAtSource
    mysql_user: Annotated[str, Field(max_length=USER_CHARACTERS_MAX)] = ""
    """The account that has this password, if it is not the saved one."""


class ChangeSource(Body):
    """The settings of a CHANGE REPLICATION SOURCE TO statement, as a node forwards them to the Raft leader. A null
    field keeps its saved value.
    """

    host: Annotated[str | None, Field(max_length=255)] = None
    port: Annotated[StrictInt | None, Field(ge=1, le=65535)] = None
    user: Annotated[str | None, Field(max_length=USER_CHARACTERS_MAX)] = None
    password: PasswordAtSource | None = None
    ssl: StrictBool | None = None
    ssl_verify: StrictBool | None = None
    ssl_ca: str | None = None
    ssl_cert: str | None = None
    ssl_key: str | None = None


class Accepting(OfChannel):
    """The safety checks that an operator waives when switching the relay to a new source server.

    `accept_errant` is a GTID set that was written only on the new source. `leave_out` is such a set too, but readers
    go on without it. `accept_loss` accepts the loss of transactions that only other servers have. `accept_unproven`
    accepts a new source whose transactions cannot be compared with the relay's.
    """

    accept_errant: Annotated[str, Field(max_length=GTID_SET_CHARACTERS_MAX)] = ""
    leave_out: Annotated[str, Field(max_length=GTID_SET_CHARACTERS_MAX)] = ""
    accept_loss: bool = False
    accept_unproven: bool = False


class Failover(Accepting):
    """A request to make the relay replicate from the server `to`, by default the next configured source address.

    If the failover is a step in promoting a replica, `promotion` is that promotion's id, and the request is refused
    unless the promotion is in the state `begun`.

    For a relay without GTIDs, `at` may name the place in that server's binary log, as FILE:POSITION. `accept_errant` is
    then such a place too: that of the first earlier change to relay.
    """

    to: HostPort | None = None
    at: Annotated[str, Field(max_length=600)] = ""
    promotion: Annotated[int, Field(ge=0)] = 0


class ChangeApprovals(OfChannel):
    """An internal request between members to add or drop the server addresses at which guards may log in."""

    add: Annotated[list[str], Field(max_length=ADDRESSES_MAX + 1)] = []
    drop: Annotated[list[str], Field(max_length=1)] = []
    stores_list: bool = False


class CompareCandidates(Accepting):
    """A request to check which database servers could replace the source, by comparing their transactions with the
    relay's. All configured source addresses are checked, or only the server `to`.

    The addresses in `replicas` are listed without a check. With `planned`, a server is judged as for a switchover.
    """

    to: HostPort | None = None
    planned: bool = False
    read_ddl: bool = False
    send_password: bool = False
    replicas: Annotated[list[str], Field(max_length=REPLICAS_MAX)] = []


class AcceptGap(OfChannel):
    """A request to continue replication without transactions that the source purged before the relay received them.

    `gtid_set` must be exactly the missing set that the replication error reported. A relay without GTIDs takes `place`
    instead: FILE:POSITION in the binary log of the present source.
    """

    gtid_set: Annotated[str, Field(max_length=GTID_SET_CHARACTERS_MAX)] = ""
    place: Annotated[str, Field(max_length=600)] = ""


class GiveUp(OfChannel):
    """A request to continue with a new source although that server lacks transactions which the relay has already
    received.

    `gtid_set` must be exactly the missing set that the refused failover reported.
    """

    gtid_set: Annotated[str, Field(min_length=1, max_length=GTID_SET_CHARACTERS_MAX)]


class LeftOut(OfChannel):
    """A report of the transactions (`gtid_set`) that a point-in-time recovery deliberately skipped on a restored
    database server.

    For MariaDB, `server_uuid` is `mariadb-server-ID`.
    """

    server_uuid: Annotated[str, Field(pattern=r"^[0-9A-Za-z-]{1,64}$")]
    gtid_set: Annotated[str, Field(max_length=GTID_SET_CHARACTERS_MAX)]
    only: Tables | None = None
    """If the point-in-time recovery restores only some tables, their patterns; otherwise null. A server with only some
    tables can never become the source.
    """
    since: Annotated[str, Field(max_length=GTID_SET_CHARACTERS_MAX)] = ""
    """For a recovery of only some tables: the restored server's executed GTID set at the moment when the table filter
    began.
    """


class NewestSourceFile(OfChannel):
    """A node's report to the leader of the newest binlog file that it knows the source to have."""

    epoch: Annotated[int, Field(ge=0)]
    name: Annotated[str, Field(max_length=512)]
    asks_source: bool = False


CandidateVerdict: TypeAlias = Literal["source", "ready", "behind", "unchecked", "unfit", "unreachable"]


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


def describe_promotion(record: Promotion) -> PromotionData:
    """Convert the stored record of a replica's promotion to source into its admin API model."""
    return PromotionData(
        id=record.id,
        state=record.state,
        replaces=record.replaces,
        candidate=record.candidate,
        time=time_text(record.time),
        by_guard=record.by_guard,
        is_cut_off=record.is_cut_off,
        had_semi_sync=record.had_semi_sync,
        fenced=[
            FencedServerData(address=each.address, were_on=list(each.were_on), persisted=each.persisted)
            for each in record.fenced
        ],
        schedule=describe_scheduled_events(record),
    )


def describe_scheduled_events(holder: Promotion | SourceChoice) -> ScheduleData | None:
    """Convert the saved list of the source's MySQL scheduled events (CREATE EVENT) to its admin API model, or return
    None if no list was saved.
    """
    if not holder.HasField("schedule"):
        return None
    events = [ScheduledEventData(database=each.database, name=each.name) for each in holder.schedule.events]
    return ScheduleData(is_on=holder.schedule.is_on, events=events)


def describe_replica(replica: ReplicaStatus) -> ReplicaData:
    """Convert a connected replica's status to its admin API model."""
    return ReplicaData(
        uuid=replica.uuid,
        server_id=replica.server_id,
        host=replica.host,
        port=replica.port or None,
        state=replica.state,
        connect_time=time_text(replica.connect_time),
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


class NameServer(OfChannel):
    """A request that identifies a server by its uuid. For MariaDB the uuid is `mariadb-server-ID`."""

    server_uuid: Annotated[str, Field(pattern=r"^[0-9A-Za-z-]{1,64}$")]
