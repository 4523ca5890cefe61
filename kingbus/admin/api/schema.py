"""The bodies of admin requests: the pinned names and types.

The spellings here (`peer_url`, `mysql_addr` ...) are the HTTP interface's own; they stay in this
module, in `replies` and in `routes` strings.
"""

import ipaddress
import re
from datetime import UTC, datetime
from functools import partial
from typing import Annotated, Any, Literal, Self, get_args, get_origin

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    StrictBool,
    StrictInt,
    ValidationInfo,
    field_validator,
    model_validator,
)

from kingbus.accounts.hosts import HOST_CHARS_MAX, host_of, split_account
from kingbus.errors import KingbusError
from kingbus.inputs.addresses import LISTENER_PORT, SOURCE_PORT, Address, Url, check_host
from kingbus.inputs.table_patterns import TablePatterns
from kingbus.inputs.units import parse_seconds, parse_time
from kingbus.inputs.user_names import HAS_PASSWORD, has_password
from kingbus.inputs.values import SOURCE_TLS_MODES, parse_choice, parse_integer, parse_list, quoted
from kingbus.recovery.left_out import from_request
from kingbus.recovery.plan import LEFT_OUT_MAX
from kingbus.search.question import transactions
from kingbus.search.times import parse_time as parse_moment
from kingbus.state.accounts import ANY_HOST, account_key
from kingbus.state.backups import BACKUP_NAME
from kingbus.state.configuration import CHANNEL_NAME, CHANNEL_NAME_IN_WORDS
from kingbus.texts import UUID, matching

# As MySQL limits them; longer ones could never log in.
USER_CHARACTERS_MAX = 32
PASSWORD_CHARACTERS_MAX = 256
CHANNEL_CHARACTERS_MAX = 32
ADDRESSES_MAX = 16  # candidates for one source; more would hide a mistake
EVENTS_MAX = 2000  # scheduled events of one source; they are part of every choice in the log
REPLICAS_MAX = 100  # replicas that are compared as candidates
GTID_SET_CHARACTERS_MAX = 512 << 10  # a request body has at most 1 MiB
TOKEN_SECONDS = 3600
TOKEN_SECONDS_MAX = 365 * 86400
CERTIFICATE_SECONDS = 365 * 86400
CERTIFICATE_SECONDS_MAX = 3650 * 86400


def member_id_text(member_id: int) -> str:
    """How an id is shown everywhere: lower-case hexadecimal; `""` for nobody."""
    return f"{member_id:x}" if member_id else ""


def time_text(seconds: float | None) -> str | None:
    """A time in RFC 3339 and UTC; None for an unknown time (None or 0)."""
    if not seconds:
        return None
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="seconds").replace("+00:00", "Z")


def _host_port(value: object, info: ValidationInfo, *, listens: bool = False) -> str:
    """The context, if any, has addresses that are stored already, and so may have any host."""
    if not isinstance(value, str):
        raise ValueError("must be host:port")  # noqa: TRY004 - pydantic collects ValueErrors
    try:
        port = LISTENER_PORT if listens else SOURCE_PORT
        address = Address.entered(value, port=port, listens=listens)
        if value not in (info.context or ()):
            check_host(address.host)
    except ValueError as error:
        raise ValueError(f"must be host:port ({quoted(value)}: {error})") from None
    if address.port == 0:
        raise ValueError(f"must be host:port ({quoted(value)}: needs a port)")
    return str(address)


def _url(
    value: object, *, wildcard: bool = False, secure: bool = False, stored: bool = False
) -> str:
    if not isinstance(value, str):
        raise ValueError("must be http://HOST:PORT")  # noqa: TRY004
    try:
        url = Url.parse(value, wildcard=wildcard, secure=secure)
        if not stored:
            check_host(url.address.host)
    except ValueError as error:
        raise ValueError(f"{quoted(value)}: {error}") from None
    return str(url)


def _gtid(value: str) -> str:
    try:
        transactions(value)
    except KingbusError as error:
        raise ValueError(str(error)) from None
    return value


def _gtids(value: str) -> str:
    try:
        from_request([value])
    except KingbusError as error:
        raise ValueError(str(error)) from None
    return value


HostPort = Annotated[str, BeforeValidator(_host_port)]
ListenAddress = Annotated[str, BeforeValidator(partial(_host_port, listens=True))]
HttpUrl = Annotated[str, BeforeValidator(_url)]
AdminUrl = Annotated[str, BeforeValidator(partial(_url, secure=True))]
StoredUrl = Annotated[str, BeforeValidator(partial(_url, stored=True))]
JoinUrl = Annotated[str, BeforeValidator(partial(_url, wildcard=True))]
# These take the spellings of the configuration file as well as JSON's own.
_INTEGER = BeforeValidator(parse_integer)
_SECONDS = BeforeValidator(parse_seconds)
_LIST = BeforeValidator(parse_list)


class Body(BaseModel):
    """A request's body. Unknown fields are errors, so that mistakes are noticed."""

    model_config = ConfigDict(extra="forbid", hide_input_in_errors=True)

    @field_validator("*", mode="before")
    @classmethod
    def _choice(cls, value: object, info: ValidationInfo) -> object:
        annotation = cls.model_fields[info.field_name or ""].annotation
        for each in (annotation, *get_args(annotation)) if isinstance(value, str) else ():
            if get_origin(each) is Literal:
                return parse_choice(value, get_args(each))
        return value


class AddMember(Body):
    """A member to add; it is started with `initial-cluster-state: existing` afterwards.

    It becomes a voter if that is safe; with `promote` it is a learner until it has caught up. With
    `dial_back` the leader first dials `peer_url`, where the joining node must answer with that
    token; its host may then be a wildcard, which stands for the address that the request comes
    from. `key_id` names the cluster key that the node is configured with; another one than the
    cluster's is refused.
    """

    name: Annotated[str, Field(min_length=1, max_length=64)]
    peer_url: JoinUrl
    admin_url: AdminUrl | None = None
    learner: StrictBool = False
    promote: StrictBool = False
    dial_back: Annotated[str, Field(pattern=r"^[0-9a-f]{0,64}$")] = ""
    key_id: Annotated[str, Field(pattern=r"^[0-9a-f]{0,64}$")] = ""

    @model_validator(mode="after")
    def _reachable(self) -> "AddMember":
        if Url.parse(self.peer_url, wildcard=True).address.is_wildcard and not self.dial_back:
            raise ValueError("peer_url must be an address that others can reach, not a wildcard")
        return self

    def seen_from(self, client_host: str | None) -> "AddMember":
        """Replace a wildcard by the address that the request came from. Raises ValueError."""
        address = Url.parse(self.peer_url, wildcard=True).address
        if not address.is_wildcard:
            return self
        try:
            host = ipaddress.ip_address((client_host or "").partition("%")[0])
        except ValueError:
            raise ValueError("peer_url is a wildcard, and the connection has no address") from None
        mapped = getattr(host, "ipv4_mapped", None)
        url = Url(address=Address(host=str(mapped or host), port=address.port))
        return self.model_copy(update={"peer_url": str(url)})


class UpdateMember(Body):
    """Another address for a member."""

    name: Annotated[str, Field(min_length=1, max_length=64)]
    new_peer_url: HttpUrl


class ReplaceMember(Body):
    """A voter to remove, and the member that replaces it in the same step.

    With `peer_url` that is a new member, otherwise the learner of that name. Without `new_name` a
    member that is down is replaced by one of the same name, for a node with an empty directory;
    `peer_url` is then only needed for another address, or if the member was removed already. Of a
    removed member, `id` says whose listeners the new one gets, and `learner` that it does not vote.
    """

    name: Annotated[str, Field(min_length=1, max_length=64)]
    new_name: Annotated[str, Field(min_length=1, max_length=64)] | None = None
    peer_url: HttpUrl | None = None
    admin_url: AdminUrl | None = None
    id: Annotated[str, Field(pattern="^[0-9a-f]{1,16}$")] | None = None
    learner: bool = False

    @model_validator(mode="after")
    def _together(self) -> "ReplaceMember":
        if self.admin_url is not None and self.peer_url is None:
            raise ValueError("admin_url goes with peer_url")
        if self.new_name is not None and (self.id is not None or self.learner):
            raise ValueError("id and learner do not go with new_name")
        return self


class NameMember(Body):
    """A member by its name or its id in hexadecimal."""

    name: Annotated[str, Field(min_length=1, max_length=64)]


class RemoveMember(NameMember):
    """The member to remove. With `id`, the name may have another owner by now."""

    peer_url: StoredUrl | None = None
    id: Annotated[str, Field(pattern=r"^[0-9a-f]{1,16}$")] | None = None


class TransferLeader(Body):
    name: Annotated[str, Field(max_length=64)] = ""


SourceTlsMode = Annotated[str, BeforeValidator(partial(parse_choice, choices=SOURCE_TLS_MODES))]


class SourceTls(Body):
    """TLS towards the source; the files are PEM and must exist on every member."""

    mode: SourceTlsMode = "preferred"
    ca: str = ""
    cert: str = ""
    key: str = ""

    @model_validator(mode="after")
    def _together(self) -> "SourceTls":
        if bool(self.cert) != bool(self.key):
            raise ValueError("cert and key go together")
        if self.mode.startswith("verify") and not self.ca:
            raise ValueError(f"mode {self.mode} needs ca")
        return self


class ChangedTls(Body):
    """Changes of the TLS settings for the stored source; null keeps a value."""

    mode: SourceTlsMode | None = None
    ca: str | None = None
    cert: str | None = None
    key: str | None = None


class OfChannel(Body):
    """A request that concerns one channel; the default one has no name."""

    channel: Annotated[str, Field(max_length=CHANNEL_CHARACTERS_MAX)] = ""


class AddChannel(Body):
    """A channel for another source."""

    name: Annotated[str, AfterValidator(matching(CHANNEL_NAME.pattern, CHANNEL_NAME_IN_WORDS))]


class RemoveChannel(AddChannel):
    """A channel to remove, with `force` even if replicas are attached."""

    force: bool = False


class BindUser(Body):
    """The only channel that a user may read; without a name, that of the port it uses."""

    user: Annotated[str, Field(min_length=1, max_length=USER_CHARACTERS_MAX)]
    name: Annotated[str, Field(max_length=CHANNEL_CHARACTERS_MAX)] = ""


RoleName = Literal["read", "replication", "operate", "admin"]
_USER_NAME = rf"[A-Za-z0-9_.@-]{{1,{USER_CHARACTERS_MAX}}}"
_ACCOUNT_CHARACTERS_MAX = 2 * USER_CHARACTERS_MAX + HOST_CHARS_MAX + len("''@''")
AccountHost = Annotated[
    str,
    Field(min_length=1, max_length=HOST_CHARS_MAX),
    AfterValidator(lambda text: host_of(text).text),
]
UserName = Annotated[
    str,
    AfterValidator(
        matching(
            _USER_NAME,
            f"1 to {USER_CHARACTERS_MAX} letters (a to z), digits and _ . @ -",
        )
    ),
]
Password = Annotated[str, Field(min_length=1, max_length=PASSWORD_CHARACTERS_MAX)]


def _tables(value: object) -> object:
    if isinstance(value, str):
        return list(TablePatterns.parse(value).texts)
    if isinstance(value, list) and all(isinstance(each, str) for each in value):
        return list(TablePatterns.of(value).texts)
    return value


Tables = Annotated[list[str], BeforeValidator(_tables)]


class CaptureOptions(Body):
    """The only tables that a user sees, and the account at the source that runs its statements."""

    tables: Tables | None = None
    queries_as: Annotated[str, Field(pattern=r"^[^\x00]+$", max_length=128)] | None = None
    queries_password: Annotated[str, Field(max_length=PASSWORD_CHARACTERS_MAX)] | None = None

    @model_validator(mode="after")
    def _has_queries_password(self) -> Self:
        if has_password(self.queries_as or "", None):
            raise ValueError(f"queries_as {HAS_PASSWORD}")
        if self.queries_as is not None and self.queries_password is None:
            raise ValueError("queries_as needs queries_password")
        return self


class CreateUser(CaptureOptions, OfChannel):
    """A user for API, command line and SQL; with a channel it reaches only that one."""

    name: UserName
    host: AccountHost | None = None
    role: RoleName
    password: Password | None = None

    @model_validator(mode="before")
    @classmethod
    def _takes_host_from_name(cls, body: object) -> object:
        """Unless all of it is a valid name, as `ana@example.com` is."""
        if not isinstance(body, dict) or body.get("host") is not None:
            return body
        name = body.get("name")
        if isinstance(name, str) and not re.fullmatch(_USER_NAME, name):
            account = split_account(name)
            if account is not None:
                return {**body, "name": account[0], "host": account[1]}
        return body


class NameUser(OfChannel):
    """A user, also as `name@host`; if a channel is given, the user must be bound to it."""

    name: Annotated[str, Field(min_length=1, max_length=_ACCOUNT_CHARACTERS_MAX)]
    host: AccountHost | None = None


class ChangeUser(CaptureOptions, NameUser):
    """Changes to a user; what is not given stays. `new_password` asks for a random password.

    `all_tables` removes `tables`, and `no_queries` removes `queries_as`.
    """

    role: RoleName | None = None
    password: Password | None = None
    new_password: StrictBool = False
    all_tables: StrictBool = False
    no_queries: StrictBool = False

    @model_validator(mode="after")
    def _asks_for_something(self) -> Self:
        if not self.model_dump(exclude_defaults=True, exclude={"name", "host", "channel"}):
            raise ValueError("role, password or new_password is needed, or another change")
        if self.tables and self.all_tables:
            raise ValueError("tables and all_tables exclude each other")
        if self.queries_password is not None and self.no_queries:
            raise ValueError("no_queries excludes queries_as and queries_password")
        if self.password is not None and self.new_password:
            raise ValueError("password and new_password exclude each other")
        return self


class SourceSettings(OfChannel):
    """The settings of a source, except TLS."""

    mysql_addr: HostPort | None = None
    mysql_addrs: Annotated[list[HostPort], Field(max_length=ADDRESSES_MAX), _LIST] = []
    mysql_user: Annotated[str, Field(max_length=USER_CHARACTERS_MAX)] = ""
    mysql_password: Annotated[str | None, Field(max_length=PASSWORD_CHARACTERS_MAX)] = None
    semi_sync: StrictBool = False
    syncer_id: Annotated[StrictInt, Field(ge=0, le=0xFFFFFFFF), _INTEGER] = 0
    syncer_uuid: Annotated[str, AfterValidator(matching(rf"|{UUID}", "a UUID"))] = ""
    start_from: Annotated[str, Field(max_length=GTID_SET_CHARACTERS_MAX)] = ""
    flavor: Literal["", "mysql", "mariadb"] = ""
    mode: Literal["", "gtid", "position"] = ""
    compression: Literal["", "none", "zlib", "zstd"] = ""
    connect_timeout: Annotated[StrictInt, Field(ge=1, le=3600), _SECONDS] | None = None
    follow: Literal["auto", "primary", "secondary", "any"] | None = None

    @model_validator(mode="after")
    def _has_only_a_name(self, info: ValidationInfo) -> Self:
        # With a context it is merged with the stored source, whose user comes without a password.
        if info.context is None and has_password(self.mysql_user, self.mysql_password):
            raise ValueError(f"mysql_user {HAS_PASSWORD}")
        return self

    @property
    def addresses(self) -> list[str]:
        """The candidates in order, each once."""
        first = [self.mysql_addr] if self.mysql_addr is not None else []
        return list(dict.fromkeys([*first, *self.mysql_addrs]))


class StartSource(SourceSettings):
    """A source to pull from. An empty body starts the stored one."""

    tls: SourceTls | None = None


class ChangeStoredSource(SourceSettings):
    """Changes of the stored source; fields that are not given keep their values."""

    tls: ChangedTls | None = None


class RotateKey(Body):
    """`key_id` is the key to be replaced; if the cluster no longer uses it, nothing changes. With
    `force` also if this ends certificates of clients.
    """

    key_id: Annotated[str, Field(pattern=r"^[0-9a-f]{0,64}$")] = ""
    force: bool = False


class RotateAuthority(Body):
    """`generation` is the one to be replaced; if it is no longer in use, nothing changes. With
    `force` also if this ends certificates of clients.
    """

    generation: Annotated[StrictInt, Field(ge=0, le=0xFFFFFFFF), _INTEGER] = 0
    force: bool = False


CertificateName = Annotated[str, Field(pattern=r"^[A-Za-z0-9_.@-]{1,64}$")]


class IssueCertificate(Body):
    """A certificate for a client's key, which is valid for `ttl` seconds."""

    name: CertificateName
    public_key: Annotated[str, Field(max_length=4096)]
    ttl: Annotated[StrictInt, Field(ge=60, le=CERTIFICATE_SECONDS_MAX), _SECONDS] = (
        CERTIFICATE_SECONDS
    )


class RevokeCertificate(Body):
    """The certificates' common name; with `force` also one to which none is known to be issued."""

    name: CertificateName
    force: bool = False


class SourcePassword(OfChannel):
    """A new password for the stored source's user."""

    mysql_password: Annotated[str, Field(max_length=PASSWORD_CHARACTERS_MAX)]


class ChangeSource(Body):
    """Between members: changes of the stored source; null keeps a value."""

    host: Annotated[str | None, Field(max_length=255)] = None
    port: Annotated[StrictInt | None, Field(ge=1, le=65535)] = None
    user: Annotated[str | None, Field(max_length=USER_CHARACTERS_MAX)] = None
    password: Annotated[str | None, Field(max_length=PASSWORD_CHARACTERS_MAX)] = None
    ssl: StrictBool | None = None
    ssl_verify: StrictBool | None = None
    ssl_ca: str | None = None
    ssl_cert: str | None = None
    ssl_key: str | None = None


class ChangedUser(Body):
    """Between members: a user, with verifiers (base64) where it gets a password."""

    name: Annotated[str, Field(min_length=1, max_length=USER_CHARACTERS_MAX)]
    sha2: str = ""
    native: str = ""
    sha2_digest: str = ""
    host: Annotated[str, Field(max_length=HOST_CHARS_MAX)] = ANY_HOST
    retain: StrictBool = False
    discard: StrictBool = False

    @property
    def key(self) -> str:
        """The account's key in the log."""
        return account_key(self.name, self.host)


class Require(Body):
    """Between members: REQUIRE of users."""

    kind: Literal["", "ANY", "X509", "SPECIFIED"] = ""
    subject: str = ""
    issuer: str = ""
    cipher: str = ""


class ChangeUsers(Body):
    """Between members: a change of the cluster's users; see `sql.administration`."""

    action: Literal["create", "password", "drop", "grant", "revoke"]
    users: Annotated[list[ChangedUser], Field(min_length=1)]
    rights: list[str] = []
    only_rights: list[str] | None = None
    """With `create` and `password`: all the rights that the users have afterwards."""
    lenient: StrictBool = False
    require: Require | None = None
    within: Annotated[StrictInt, Field(ge=0)] = 0
    """The only channel whose users may be changed; 0 for all."""
    tables: list[str] | None = None
    """With `create` and `password`: the users' tables afterwards; empty for all."""
    queries: str | None = None
    """Likewise their `SourceAccount`, in base64; empty for none."""
    has_wildcards: StrictBool = False
    """Set if `tables` has wildcards or exclusions, so that a leader of 0.4.0 refuses the order.

    Such a leader would store the patterns unchecked, but refuses a key that it does not know.
    """

    @property
    def names(self) -> list[str]:
        """The users' names."""
        return [user.name for user in self.users]


class Accepting(OfChannel):
    """What an operator accepts of a failover: these errant transactions of the new source, the loss
    of what only other servers have, a new source whose transactions cannot be compared.
    """

    accept_errant: Annotated[str, Field(max_length=GTID_SET_CHARACTERS_MAX)] = ""
    accept_loss: bool = False
    accept_unproven: bool = False


class Failover(Accepting):
    """The source to change to; by default the candidate after the present one. With `promotion`,
    only while the promotion of that id is begun.
    """

    to: HostPort | None = None
    promotion: Annotated[int, Field(ge=0)] = 0


class BeginPromotion(OfChannel):
    """`replaces` is the source as the sender has seen it. `is_lost`: that does not answer the
    sender. `had_semi_sync`: it is on at the candidate already. `abandons`: the id of a switched
    promotion whose candidate cannot be opened.
    """

    candidate: HostPort
    replaces: Annotated[str, Field(max_length=300)]
    by_guard: bool = False
    is_lost: bool = False
    had_semi_sync: bool = False
    abandons: int = 0


class FencedServer(Body):
    """How a server was before it is made read-only; `persisted` is its super_read_only."""

    address: HostPort
    were_on: Annotated[
        list[
            Literal[
                "read_only",
                "super_read_only",
                "tx_read_only",
                "transaction_read_only",
                "event_scheduler",
            ]
        ],
        Field(max_length=5),
    ] = []
    persisted: Annotated[str, Field(pattern="^(ON|OFF|)$")] = ""


class ScheduledEvent(Body):
    database: Annotated[str, Field(max_length=64)]
    name: Annotated[str, Field(max_length=64)]


class Schedule(Body):
    """Whether a source's event scheduler is on, and its enabled events."""

    is_on: bool
    events: Annotated[list[ScheduledEvent], Field(max_length=EVENTS_MAX)]


class AdvancePromotion(OfChannel):
    """The next state of the promotion with this id, and what it has found at the old source."""

    id: Annotated[int, Field(ge=1)]
    state: Literal["begun", "switched", "done", "calling-off", "called-off"]
    fenced: FencedServer | None = None
    schedule: Schedule | None = None


class ExpectGuard(OfChannel):
    """Whether a guard is to run. `schedule` is that of the server at `source`."""

    is_guarded: bool
    source: Annotated[str, Field(max_length=300)] = ""
    schedule: Schedule | None = None


class UnsafeCommits(OfChannel):
    """Why the server at `source` may confirm commits that the relay lacks."""

    source: Annotated[str, Field(min_length=1, max_length=300)]
    reason: Annotated[str, Field(min_length=1, max_length=1000)]


class GuardReport(OfChannel):
    """The `candidate` that a guard would promote in place of `source`, or its `obstacle`."""

    name: Annotated[str, Field(min_length=1, max_length=300)]
    source: Annotated[str, Field(max_length=300)] = ""
    candidate: Annotated[str, Field(max_length=300)] = ""
    obstacle: Annotated[str, Field(max_length=4000)] = ""
    is_leaving: bool = False
    facts: Annotated[dict[str, dict[str, Any] | None], Field(max_length=256)] = {}
    """What it has just read at each address; null for a server that did not answer."""


class ListInstances(OfChannel):
    """Between members. With `compare`, the leader first logs in to every instance."""

    compare: bool = True


class NameInstance(OfChannel):
    """A recorded database server."""

    address: HostPort


class ApproveInstance(NameInstance):
    """An address at which guards may log in. It need not be recorded yet."""


class ChangeApprovals(OfChannel):
    """Between members: the arguments of `change_approvals` in `state/approvals.py`."""

    add: Annotated[list[str], Field(max_length=ADDRESSES_MAX + 1)] = []
    drop: Annotated[list[str], Field(max_length=1)] = []
    stores_list: bool = False


def _tls_option(name: str) -> str:
    if not re.fullmatch(r"(SSL|TLS)[A-Z_]{0,40}", name):  # it becomes part of a statement
        raise ValueError("must be the name of a TLS option, such as SSL_CA")
    return name


_TlsOption = Annotated[str, AfterValidator(_tls_option)]
_TlsValue = Annotated[str, Field(max_length=512)]


_Identity = Annotated[str, Field(pattern=r"^[0-9a-z-]{1,100}$")]
_Reason = Annotated[str, Field(max_length=4000)]
_Settings = Annotated[str, Field(max_length=255)]


class EditInstance(NameInstance):
    """Fields that are not given keep their values. `if_role`: only if it has this role now.
    `inherits`: at the end of a seed, why the server that was copied is suspect.
    """

    identity: _Identity | None = None
    role: Literal["replica", "seeding"] | None = None
    may_promote: bool | None = None
    tls: Annotated[dict[_TlsOption, _TlsValue], Field(max_length=16)] | None = None
    started: Annotated[int, Field(ge=0, lt=1 << 63)] | None = None
    is_wiped: bool | None = None
    held: Annotated[str, Field(max_length=4000)] | None = None
    awaits_opening: bool | None = None
    priority: Annotated[int, Field(ge=0, le=100)] | None = None
    if_role: Annotated[str, Field(max_length=20)] = ""
    inherits: _Reason = ""


class ServerSighting(OfChannel):
    """What a login at a server has shown. `lax_flushing` and `omissions` list the settings with
    which a crash loses rows, and with which replication leaves rows out. `binlog` is its newest
    file. `shutdown` says how its runs since the recorded one have ended.
    """

    address: HostPort
    identity: _Identity
    started: Annotated[int, Field(ge=0, lt=1 << 63)]
    lax_flushing: _Settings = ""
    omissions: _Settings | None = None
    binlog: _Settings = ""
    shutdown: Literal["orderly", "last-orderly", "crash", "unproven"] | None = None


class RecordVerification(OfChannel):
    """The server `identity` was compared with the server `against`. `suspect_number` is that of its
    entry before the comparison. `is_complete`: every table was compared.
    """

    identity: _Identity
    against: _Identity
    suspect_number: Annotated[int, Field(ge=0, lt=1 << 63)] = 0
    difference: _Reason = ""
    is_complete: bool = False


class Maintenance(OfChannel):
    """For how long guards leave all servers alone, at most 30 days; 0 ends it."""

    seconds: Annotated[int, Field(ge=0, le=30 * 86400)]


class ExplainChoice(OfChannel):
    """Why a guard promotes `candidate`, and then why not each other server, in sentences."""

    candidate: Annotated[str, Field(max_length=300)]
    replaces: Annotated[str, Field(max_length=300)]
    reasons: Annotated[list[Annotated[str, Field(max_length=400)]], Field(max_length=18)]


class Rewound(OfChannel):
    """The transactions that were taken back at a server, and the `file` with a copy of them."""

    address: HostPort
    transactions: Annotated[int, Field(ge=1, lt=1 << 63)]
    gtids: Annotated[str, Field(max_length=300)]
    file: Annotated[str, Field(max_length=300)]


class CompareCandidates(Accepting):
    """The stored candidates, or one address alone. `replicas` are only listed."""

    to: HostPort | None = None
    send_password: bool = False
    replicas: Annotated[list[str], Field(max_length=REPLICAS_MAX)] = []


class AcceptGap(OfChannel):
    """Transactions that the relay will never have, exactly as an error named them."""

    gtid_set: Annotated[str, Field(min_length=1, max_length=GTID_SET_CHARACTERS_MAX)]


class GiveUp(OfChannel):
    """Transactions that the relay has and the next source lacks, exactly as an error named them."""

    gtid_set: Annotated[str, Field(min_length=1, max_length=GTID_SET_CHARACTERS_MAX)]


class LeftOut(OfChannel):
    """All that a restored server has left out. For MariaDB its uuid is `mariadb-server-ID`."""

    server_uuid: Annotated[str, Field(pattern=r"^[0-9A-Za-z-]{1,64}$")]
    gtid_set: Annotated[str, Field(max_length=GTID_SET_CHARACTERS_MAX)]
    only: Tables | None = None
    """It also leaves out all tables but these, and so cannot become the source."""
    since: Annotated[str, Field(max_length=GTID_SET_CHARACTERS_MAX)] = ""
    """With `only`: the GTID set that it had before."""


class NameServer(OfChannel):
    """A server. For MariaDB its uuid is `mariadb-server-ID`."""

    server_uuid: Annotated[str, Field(pattern=r"^[0-9A-Za-z-]{1,64}$")]


class FilteredReplica(NameServer):
    """Between members: a server that reads as this user, which has tables."""

    user: Annotated[str, Field(min_length=1)]


class ForgetCandidate(OfChannel):
    """An address that is no longer to be asked."""

    mysql_addr: HostPort


def _backup_name(value: object) -> str:
    if not isinstance(value, str) or not BACKUP_NAME.fullmatch(value):
        raise ValueError("must be 1 to 64 letters, digits and ._:@/+- without spaces")
    return value


BackupName = Annotated[str, BeforeValidator(_backup_name)]


class NoteBackup(Body):
    """A backup to register, and the GTID set that it contains; one of the same name is replaced."""

    name: BackupName
    gtids: Annotated[str, Field(min_length=1, max_length=GTID_SET_CHARACTERS_MAX)]


class ForgetBackup(Body):
    """A backup to forget, so that the archive keeps no files for it."""

    name: BackupName


class ForgetReplica(OfChannel):
    """A replica that will not return, by its uuid."""

    uuid: Annotated[str, Field(min_length=1, max_length=255)]


class CreateToken(Body):
    """A token with which one node may join, for `ttl` seconds.

    A client that has created the secret sends its hash (SHA-256). Otherwise the node creates one,
    and the reply has the whole token.
    """

    learner: StrictBool = False
    ttl: Annotated[StrictInt, Field(ge=1, le=TOKEN_SECONDS_MAX), _SECONDS] = TOKEN_SECONDS
    secret_hash: Annotated[str, Field(pattern=r"^([0-9a-f]{64})?$")] = ""


class NameToken(Body):
    """A join token by its id."""

    id: Annotated[str, Field(min_length=1, max_length=64)]


class AskToJoin(Body):
    """A joining node's request to a member, over TLS: its token's secret, and its description."""

    secret: Annotated[str, Field(min_length=1, max_length=256)]
    member: AddMember


class AdmitMember(Body):
    """Between members: a joining node's request, with only the hash of the secret."""

    secret_hash: Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
    member: AddMember


class VerifyArchivedFile(Body):
    """A part of an archived file: `chunk` is the previous reply's `next_chunk`."""

    file: Annotated[str, Field(min_length=1, max_length=512)]
    chunk: Annotated[StrictInt, Field(ge=0)] = 0


class StartServer(OfChannel):
    """The replica-facing listener of the node asked; `admin`: the user may also PURGE and KILL."""

    addr: ListenAddress
    user: Annotated[str, Field(min_length=1, max_length=USER_CHARACTERS_MAX)]
    password: Annotated[str, Field(max_length=PASSWORD_CHARACTERS_MAX)]
    admin: StrictBool = False

    @model_validator(mode="after")
    def _has_only_a_name(self) -> Self:
        if has_password(self.user, self.password):
            raise ValueError(f"user {HAS_PASSWORD}")
        return self


class BeginRecovery(OfChannel):
    """The end of the log for a server that is recovered.

    It is right before or after one transaction, or at a time (UTC by default).
    """

    before: Annotated[str | None, AfterValidator(_gtid)] = None
    after: Annotated[str | None, AfterValidator(_gtid)] = None
    until: str | None = None
    without: list[Annotated[str, AfterValidator(_gtids)]] = Field(
        default_factory=list, max_length=LEFT_OUT_MAX
    )
    """The transactions that the server omits by itself, although its log has them."""
    empties: StrictBool = False
    """For MariaDB: the server is sent empty transactions in their place."""
    only: Tables | None = None
    """The server is sent only the changes of these tables."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if sum(each is not None for each in (self.before, self.after, self.until)) != 1:
            raise ValueError("give one of before, after and until")
        if self.until is not None:
            _ = self.until_seconds
        return self

    @property
    def until_seconds(self) -> float:
        """`until` in seconds since 1970. Raises ValueError."""
        try:
            return parse_moment(self.until or "", zone=UTC).timestamp()
        except KingbusError as error:
            raise ValueError(f"until: {error}") from None


class NameRecovery(Body):
    """A recovery by its name."""

    name: Annotated[str, Field(min_length=1, max_length=USER_CHARACTERS_MAX)]


class RenewRecovery(NameRecovery):
    """Between members: a recovery is in use and expires at this time (s)."""

    expires: Annotated[StrictInt, Field(gt=0)]


class ReadEntries(Body):
    from_index: int = Field(ge=1)
    to_index: int = Field(ge=1)


class PurgeBinlogs(OfChannel):
    """The files before `to`, or those that were last written before the time `before`."""

    to: Annotated[str | None, Field(min_length=1, max_length=512)] = None
    before: str | None = None

    @model_validator(mode="after")
    def _check(self) -> Self:
        if (self.to is None) == (self.before is None):
            raise ValueError("give either to or before")
        if self.before is not None:
            try:
                parse_time(self.before)
            except ValueError as error:
                raise ValueError(f"before is {error}") from None
        return self

    @property
    def before_seconds(self) -> float:
        """`before` in seconds since 1970."""
        return parse_time(self.before or "")
