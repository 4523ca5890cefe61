"""The models for the bodies of admin requests. Their field names and types must stay compatible.

Spellings such as `peer_url` and `mysql_addr` belong to the HTTP interface only. They appear in this module, in
`replies` and in the strings of routes.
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

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import DEFAULT_LISTENER_PORT, SOURCE_PORT, Address, MemberUrl, validate_host_name
from kingbus.base.inputs.logins import (
    AWS_IAM_LOGIN,
    PASSWORD_IN_NAME_MESSAGE,
    PASSWORD_LOGIN,
    PASSWORD_TOO_LONG_MESSAGE,
    SOURCE_PASSWORD_BYTES_MAX,
    USER_CHARACTERS_MAX,
    USER_NAME_PATTERN,
    choose_aws_region,
    is_password_too_long,
    name_contains_password,
)
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.inputs.times import parse_time as parse_moment
from kingbus.base.inputs.units import parse_time, parse_whole_seconds
from kingbus.base.inputs.values import (
    SOURCE_TLS_MODES,
    imply_source_tls_mode,
    parse_choice,
    parse_comma_separated_list,
    parse_integer,
    quote_unless_password,
)
from kingbus.base.texts import UUID, make_regex_validator
from kingbus.recover.plan.left_out import decode_gtids_from_request
from kingbus.recover.plan.plan import SKIPPED_GTIDS_LISTED_MAX
from kingbus.recover.search.question import transactions
from kingbus.relay.accounts.hosts import ACCOUNT_HOST_CHARS_MAX, parse_account_host, split_user_and_host
from kingbus.relay.state.accounts import ANY_HOST, account_key
from kingbus.relay.state.backups import BACKUP_NAME_PATTERN
from kingbus.relay.state.configuration import CHANNEL_NAME_PATTERN, CHANNEL_NAME_RULE_TEXT

# These are MySQL's limits. A user with a longer name or password could never log in.
PASSWORD_CHARACTERS_MAX = 256
CHANNEL_CHARACTERS_MAX = 32
# The maximum number of server addresses that can be configured for one replication source. A longer list is probably an
# input error.
ADDRESSES_MAX = 16
# The maximum number of MySQL scheduled events (CREATE EVENT) that are saved for a failover. The list is limited because
# it is written to the Raft log again with every change of the source.
EVENTS_MAX = 2000
REPLICAS_MAX = 100  # This limits how many replicas one request compares as failover candidates.
# This limit keeps a GTID set well within a request body, which has at most 1 MiB.
GTID_SET_CHARACTERS_MAX = 512 << 10
TOKEN_SECONDS = 3600
TOKEN_SECONDS_MAX = 365 * 86400
CERTIFICATE_SECONDS = 365 * 86400
CERTIFICATE_SECONDS_MAX = 3650 * 86400


def member_id_text(member_id: int) -> str:
    """Format a member id as lower-case hexadecimal. The id 0, meaning no member, becomes `""`."""
    return f"{member_id:x}" if member_id else ""


def time_text(seconds: float | None) -> str | None:
    """Format a Unix time as RFC 3339 in UTC. Return None for an unknown time (None or 0)."""
    if not seconds:
        return None
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="seconds").replace("+00:00", "Z")


def _validate_host_port(value: object, info: ValidationInfo, *, listens: bool = False) -> str:
    """Validate a `host:port` value and return it in normal form, or raise ValueError.

    The host name is not checked if the Pydantic validation context lists the value as an address that the cluster has
    already saved.
    """
    if not isinstance(value, str):
        raise ValueError("must be host:port")  # noqa: TRY004 - pydantic collects ValueErrors
    try:
        port = DEFAULT_LISTENER_PORT if listens else SOURCE_PORT
        address = Address.parse_user_input(value, port=port, listens=listens)
        if value not in (info.context or ()):
            validate_host_name(address.host)
    except ValueError as error:
        raise ValueError(f"must be host:port ({quote_unless_password(value)}: {error})") from None
    if address.port == 0:
        raise ValueError(f"must be host:port ({quote_unless_password(value)}: needs a port)")
    return str(address)


def _validate_url(value: object, *, wildcard: bool = False, secure: bool = False, stored: bool = False) -> str:
    if not isinstance(value, str):
        raise ValueError("must be http://HOST:PORT")  # noqa: TRY004
    try:
        url = MemberUrl.parse(value, wildcard=wildcard, secure=secure)
        if not stored:
            validate_host_name(url.address.host)
    except ValueError as error:
        raise ValueError(f"{quote_unless_password(value)}: {error}") from None
    return str(url)


def _validate_single_gtid(value: str) -> str:
    try:
        transactions(value)
    except KingbusError as error:
        raise ValueError(str(error)) from None
    return value


def _validate_gtid_set(value: str) -> str:
    try:
        decode_gtids_from_request([value])
    except KingbusError as error:
        raise ValueError(str(error)) from None
    return value


HostPort = Annotated[str, BeforeValidator(_validate_host_port)]
ListenAddress = Annotated[str, BeforeValidator(partial(_validate_host_port, listens=True))]
HttpUrl = Annotated[str, BeforeValidator(_validate_url)]
AdminUrl = Annotated[str, BeforeValidator(partial(_validate_url, secure=True))]
StoredUrl = Annotated[str, BeforeValidator(partial(_validate_url, stored=True))]
JoinUrl = Annotated[str, BeforeValidator(partial(_validate_url, wildcard=True))]
# These validators accept the configuration file's spellings as well as plain JSON values.
_INTEGER_VALIDATOR = BeforeValidator(parse_integer)
_DURATION_VALIDATOR = BeforeValidator(parse_whole_seconds)
_LIST_VALIDATOR = BeforeValidator(parse_comma_separated_list)


class Body(BaseModel):
    """The base class of admin API request bodies. Unknown fields are rejected, so that a misspelled field is not
    silently ignored.
    """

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
    """A request to add a node to the Raft cluster. Start the new node with `initial-cluster-state: existing`
    afterwards.

    The node becomes a voter if that is safe; with `promote` it is a learner until it has caught up. With `dial_back`
    the leader first connects to `peer_url`, where the joining node must answer with that token. The host of `peer_url`
    may then be a wildcard, which stands for the address that the request comes from. `key_id` identifies the node's
    encryption key; the request is refused if the cluster uses another key.
    """

    name: Annotated[str, Field(min_length=1, max_length=64)]
    peer_url: JoinUrl
    admin_url: AdminUrl | None = None
    learner: StrictBool = False
    promote: StrictBool = False
    dial_back: Annotated[str, Field(pattern=r"^[0-9a-f]{0,64}$")] = ""
    key_id: Annotated[str, Field(pattern=r"^[0-9a-f]{0,64}$")] = ""

    @model_validator(mode="after")
    def _reachable(self) -> AddMember:
        if MemberUrl.parse(self.peer_url, wildcard=True).address.is_wildcard and not self.dial_back:
            raise ValueError("peer_url must be an address that others can reach, not a wildcard")
        return self

    def seen_from(self, client_host: str | None) -> AddMember:
        """Return this request with a wildcard host in `peer_url`, such as 0.0.0.0, replaced by the client's IP address.
        Raises ValueError if that address is unknown.
        """
        address = MemberUrl.parse(self.peer_url, wildcard=True).address
        if not address.is_wildcard:
            return self
        try:
            host = ipaddress.ip_address((client_host or "").partition("%")[0])
        except ValueError:
            raise ValueError(
                "peer_url has a wildcard host, and the client's connection has no address to use instead"
            ) from None
        mapped = getattr(host, "ipv4_mapped", None)
        url = MemberUrl(address=Address(host=str(mapped or host), port=address.port))
        return self.model_copy(update={"peer_url": str(url)})


class UpdateMember(Body):
    """A request to change a member's peer URL."""

    name: Annotated[str, Field(min_length=1, max_length=64)]
    new_peer_url: HttpUrl


class ReplaceMember(Body):
    """A request to replace the cluster member `name`.

    With `new_name`, a voting member is removed and its replacement is added in one step. The replacement is a new
    member if `peer_url` is given, and otherwise the existing Raft learner of that name.

    Without `new_name`, a member that is down is replaced by an empty node of the same name. `peer_url` is then needed
    only if the address changes or the member was already removed. For a removed member, `id` says whose settings for
    replica connections the replacement inherits, and `learner` adds the replacement without a vote.
    """

    name: Annotated[str, Field(min_length=1, max_length=64)]
    new_name: Annotated[str, Field(min_length=1, max_length=64)] | None = None
    peer_url: HttpUrl | None = None
    admin_url: AdminUrl | None = None
    id: Annotated[str, Field(pattern="^[0-9a-f]{1,16}$")] | None = None
    learner: bool = False

    @model_validator(mode="after")
    def _together(self) -> ReplaceMember:
        if self.admin_url is not None and self.peer_url is None:
            raise ValueError("admin_url can only be given together with peer_url")
        if self.new_name is not None and (self.id is not None or self.learner):
            raise ValueError("id and learner cannot be combined with new_name")
        return self


class RecordSite(Body):
    """A revision of the site's folder, and the revision from which it was made."""

    revision: Annotated[int, Field(ge=0, lt=1 << 64)]
    based_on: Annotated[int, Field(ge=0, lt=1 << 64)]
    is_applied: bool


class NameMember(Body):
    """A request that identifies a member by its name or by its hexadecimal id."""

    name: Annotated[str, Field(min_length=1, max_length=64)]


class RemoveMember(NameMember):
    """A request to remove a node from the cluster. `id` identifies the exact member, because its name may since have
    been given to a replacement node.
    """

    peer_url: StoredUrl | None = None
    id: Annotated[str, Field(pattern=r"^[0-9a-f]{1,16}$")] | None = None


class TransferLeader(Body):
    name: Annotated[str, Field(max_length=64)] = ""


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


class OfChannel(Body):
    """The base class of requests that apply to one replication channel. An empty `channel` means the
    default channel.
    """

    channel: Annotated[str, Field(max_length=CHANNEL_CHARACTERS_MAX)] = ""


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


RoleName = Literal["read", "replication", "operate", "admin"]
_ACCOUNT_CHARACTERS_MAX = 2 * USER_CHARACTERS_MAX + ACCOUNT_HOST_CHARS_MAX + len("''@''")
AccountHost = Annotated[
    str,
    Field(min_length=1, max_length=ACCOUNT_HOST_CHARS_MAX),
    AfterValidator(lambda text: parse_account_host(text).text),
]
UserName = Annotated[
    str,
    AfterValidator(
        make_regex_validator(USER_NAME_PATTERN, f"1 to {USER_CHARACTERS_MAX} letters (a to z), digits and _ . @ -")
    ),
]
Password = Annotated[str, Field(min_length=1, max_length=PASSWORD_CHARACTERS_MAX)]


def _check_password_bytes(value: object) -> object:
    if isinstance(value, str) and is_password_too_long(value):
        raise ValueError(PASSWORD_TOO_LONG_MESSAGE)
    return value


PasswordAtSource = Annotated[str, Field(max_length=SOURCE_PASSWORD_BYTES_MAX), BeforeValidator(_check_password_bytes)]


def _parse_table_patterns(value: object) -> object:
    if isinstance(value, str):
        return list(TablePatterns.parse(value).texts)
    if isinstance(value, list) and all(isinstance(each, str) for each in value):
        return list(TablePatterns.from_patterns(value).texts)
    return value


Tables = Annotated[list[str], BeforeValidator(_parse_table_patterns)]


class CaptureOptions(Body):
    """A user's options for change data capture. `tables` limits the user's binlog stream to these tables. `queries_as`
    is the account on the source server under which kingbus runs the user's SQL queries.
    """

    tables: Tables | None = None
    accept_missing_tables: StrictBool = False
    """Take patterns that match no table yet."""
    accept_cascades: StrictBool = False
    """Let replicas read although a foreign key may cascade from outside `tables`. It lasts until that list changes."""
    queries_as: Annotated[str, Field(pattern=r"^[^\x00]+$", max_length=128)] | None = None
    queries_password: PasswordAtSource | None = None
    queries_login: Literal["password", "aws-iam"] | None = None
    """With `aws-iam`, that account logs in with a fresh RDS token each time, and has no password."""

    @model_validator(mode="after")
    def _has_queries_password(self) -> Self:
        if name_contains_password(self.queries_as or "", None):
            raise ValueError(f"queries_as {PASSWORD_IN_NAME_MESSAGE}")
        if self.queries_login == AWS_IAM_LOGIN:
            if self.queries_password is not None:
                raise ValueError("queries_login aws-iam takes no queries_password")
        elif self.queries_as is not None and self.queries_password is None:
            raise ValueError("queries_as needs queries_password")
        elif self.queries_login == PASSWORD_LOGIN and self.queries_password is None:
            raise ValueError("queries_login password needs queries_password")
        return self


class CreateUser(CaptureOptions, OfChannel):
    """A request to create a user for the API, the command line and SQL.

    If a channel is given, the user can access only that channel.
    """

    name: UserName
    host: AccountHost | None = None
    role: RoleName
    password: Password | None = None

    @model_validator(mode="before")
    @classmethod
    def _takes_host_from_name(cls, body: object) -> object:
        """Split `name@host` into two fields, unless the whole text is a valid name like `ana@example.com`."""
        if not isinstance(body, dict) or body.get("host") is not None:
            return body
        name = body.get("name")
        if isinstance(name, str) and not re.fullmatch(USER_NAME_PATTERN, name):
            account = split_user_and_host(name)
            if account is not None:
                return {**body, "name": account[0], "host": account[1]}
        return body


class NameUser(OfChannel):
    """A request that identifies a user account by name or as `name@host`.

    If a replication channel is given, the account must be restricted to that channel.
    """

    name: Annotated[str, Field(min_length=1, max_length=_ACCOUNT_CHARACTERS_MAX)]
    host: AccountHost | None = None


class ChangeUser(CaptureOptions, NameUser):
    """A request to change an account. Omitted fields keep their values.

    `new_password` generates a random password. `all_tables` removes the account's table filter (`tables`), and
    `no_queries` stops forwarding its SQL queries to the source (`queries_as`).
    """

    role: RoleName | None = None
    password: Password | None = None
    new_password: StrictBool = False
    all_tables: StrictBool = False
    no_queries: StrictBool = False

    @model_validator(mode="after")
    def _asks_for_something(self) -> Self:
        if not self.model_dump(exclude_defaults=True, exclude={"name", "host", "channel", "accept_missing_tables"}):
            raise ValueError(
                "the request changes nothing about the user: role, password or new_password is "
                "needed, or another change"
            )
        if self.tables and self.all_tables:
            raise ValueError("tables and all_tables exclude each other")
        if self.queries_password is not None and self.no_queries:
            raise ValueError("no_queries excludes queries_as and queries_password")
        if self.queries_login is not None and self.no_queries:
            raise ValueError("no_queries excludes queries_login")
        if self.password is not None and self.new_password:
            raise ValueError("password and new_password exclude each other")
        return self


class SourceSettings(OfChannel):
    """The settings with which the relay connects to its source server and replicates from it.
    Subclasses add the TLS settings.
    """

    mysql_addr: HostPort | None = None
    mysql_addrs: Annotated[list[HostPort], Field(max_length=ADDRESSES_MAX), _LIST_VALIDATOR] = []
    mysql_user: Annotated[str, Field(max_length=USER_CHARACTERS_MAX)] = ""
    mysql_password: PasswordAtSource | None = None
    semi_sync: StrictBool = False
    syncer_id: Annotated[StrictInt, Field(ge=0, le=0xFFFFFFFF), _INTEGER_VALIDATOR] = 0
    syncer_uuid: Annotated[str, AfterValidator(make_regex_validator(rf"|{UUID}", "a UUID"))] = ""
    start_from: Annotated[str, Field(max_length=GTID_SET_CHARACTERS_MAX)] = ""
    flavor: Literal["", "mysql", "mariadb"] = ""
    mode: Literal["", "gtid", "position"] = ""
    compression: Literal["", "none", "zlib", "zstd"] = ""
    connect_timeout: Annotated[StrictInt, Field(ge=1, le=3600), _DURATION_VALIDATOR] | None = None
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


class RotateKey(Body):
    """A request to replace the cluster key, which encrypts stored passwords.

    `key_id` names the key to replace; if the cluster no longer uses that key, nothing changes. With `force`, the key is
    replaced even if this invalidates TLS client certificates.
    """

    key_id: Annotated[str, Field(pattern=r"^[0-9a-f]{0,64}$")] = ""
    force: bool = False


class RotateAuthority(Body):
    """A request to replace the cluster's certificate authority.

    `generation` names the authority to replace; if that generation is no longer in use, nothing changes. With `force`,
    the authority is replaced even if this invalidates client certificates.
    """

    generation: Annotated[StrictInt, Field(ge=0, le=0xFFFFFFFF), _INTEGER_VALIDATOR] = 0
    force: bool = False


CertificateName = Annotated[str, Field(pattern=r"^[A-Za-z0-9_.@-]{1,64}$")]


class IssueCertificate(Body):
    """A request to issue a certificate for a client's public key, valid for `ttl` seconds."""

    name: CertificateName
    public_key: Annotated[str, Field(max_length=4096)]
    ttl: Annotated[StrictInt, Field(ge=60, le=CERTIFICATE_SECONDS_MAX), _DURATION_VALIDATOR] = CERTIFICATE_SECONDS


class RevokeCertificate(Body):
    """A request to revoke the client certificates with this common name.

    With `force`, the name is revoked even if no certificate is known to have been issued to it.
    """

    name: CertificateName
    force: bool = False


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


class ChangedUser(Body):
    """One account in a statement such as CREATE USER or ALTER USER that a node forwards to the Raft leader. If the
    statement sets a password, the password's hashes are included in base64.
    """

    name: Annotated[str, Field(min_length=1, max_length=USER_CHARACTERS_MAX)]
    sha2: str = ""
    native: str = ""
    sha2_digest: str = ""
    host: Annotated[str, Field(max_length=ACCOUNT_HOST_CHARS_MAX)] = ANY_HOST
    retain: StrictBool = False
    discard: StrictBool = False

    @property
    def key(self) -> str:
        """The key, made of user name and host, under which the cluster stores this account."""
        return account_key(self.name, self.host)


class Require(Body):
    """The TLS requirements of a `CREATE USER ... REQUIRE` or `ALTER USER ... REQUIRE` statement, as a node forwards
    them to the leader.
    """

    kind: Literal["", "ANY", "X509", "SPECIFIED"] = ""
    subject: str = ""
    issuer: str = ""
    cipher: str = ""


class ChangeUsers(Body):
    """An account statement (CREATE USER, ALTER USER, DROP USER, GRANT or REVOKE) that a node forwards to the Raft
    leader. See `relay.sql.administration`.
    """

    action: Literal["create", "password", "drop", "grant", "revoke"]
    users: Annotated[list[ChangedUser], Field(min_length=1)]
    rights: list[str] = []
    only_rights: list[str] | None = None
    """If not null, the list that replaces all rights of the affected accounts. It applies to the actions `create` and
    `password`.
    """
    lenient: StrictBool = False
    require: Require | None = None
    within: Annotated[StrictInt, Field(ge=0)] = 0
    """The number of the only replication channel whose users may be changed, or 0 for all channels."""
    tables: list[str] | None = None
    """The only tables that the users may see after the change, or an empty list for all tables.
    This applies to the actions `create` and `password`.
    """
    queries: str | None = None
    """The new `--queries-as` account, under which the users' SQL queries are forwarded to the source: a base64-encoded
    `SourceAccount`, or empty to stop forwarding. It applies to the actions `create` and `password`.
    """
    accepts_cascades: StrictBool | None = None
    """If null, the stored value stays, unless `tables` changes."""
    has_wildcards: StrictBool = False
    """Ignored, like the next two. Members of 0.9.0 send them."""
    has_login_tokens: StrictBool = False
    has_long_password: StrictBool = False
    is_of_files: StrictBool = False
    """True if the request is made for the configuration's `users`. It then touches no user that a command has made."""

    @property
    def names(self) -> list[str]:
        return [user.name for user in self.users]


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


class BeginPromotion(OfChannel):
    """A request to record that the replica `candidate` is being promoted to source.

    `replaces` is the current source as the sender has seen it, and `is_lost` means that this source does not answer the
    sender. `had_semi_sync` means that semi-sync is already enabled on the candidate. `abandons` is the id of an earlier
    promotion to give up, because its server could not be made writable after the relay had switched to it.
    """

    candidate: HostPort
    replaces: Annotated[str, Field(max_length=300)]
    by_guard: bool = False
    is_lost: bool = False
    had_semi_sync: bool = False
    abandons: int = 0


class FencedServer(Body):
    """The settings of a database server before a promotion makes it read-only, saved so that they can be restored.
    `persisted` is the value of super_read_only from SET PERSIST, if any.
    """

    address: HostPort
    were_on: Annotated[
        list[Literal["read_only", "super_read_only", "tx_read_only", "transaction_read_only", "event_scheduler"]],
        Field(max_length=5),
    ] = []
    persisted: Annotated[str, Field(pattern="^(ON|OFF|)$")] = ""


class ScheduledEvent(Body):
    database: Annotated[str, Field(max_length=64)]
    name: Annotated[str, Field(max_length=64)]


class Schedule(Body):
    """Whether the MySQL event scheduler is running on the source server, and which scheduled events (CREATE EVENT) are
    enabled there.
    """

    is_on: bool
    events: Annotated[list[ScheduledEvent], Field(max_length=EVENTS_MAX)]


class AdvancePromotion(OfChannel):
    """A request to record that the promotion of a replica to source has reached `state`. `fenced` and `schedule` save
    the old source's read-only settings and scheduled events.
    """

    id: Annotated[int, Field(ge=1)]
    state: Literal["begun", "switched", "done", "calling-off", "called-off"]
    fenced: FencedServer | None = None
    schedule: Schedule | None = None


class Leftover(Body):
    """Something that the applications had at a former source, and miss at the present one."""

    kind: Literal["events", "settings", "accounts"]
    former: Annotated[str, Field(max_length=300)]
    text: Annotated[str, Field(max_length=50_000)]
    remedy: Annotated[str, Field(max_length=50_000)]
    names: Annotated[list[Annotated[str, Field(max_length=4000)]], Field(max_length=EVENTS_MAX)]
    is_former_erased: bool = False


class StoreReview(OfChannel):
    """The result of examining the source `identity`. The fields are those of the record that was read at `revision`."""

    revision: Annotated[int, Field(ge=0, lt=1 << 62)]
    identity: Annotated[str, Field(min_length=1, max_length=300)]
    reading: Annotated[str, Field(max_length=100_000)] = ""
    unread: Annotated[str, Field(max_length=300)] = ""
    leftovers: Annotated[list[Leftover], Field(max_length=3)] = []


class AcceptLeftover(OfChannel):
    """A request to stop reporting one kind of what promotions have left undone."""

    kind: Literal["commits", "events", "settings", "accounts"]


class ExpectGuard(OfChannel):
    """A request to record whether a guard should be running, so that its absence is reported.

    `schedule` lists the MySQL scheduled events of the server at `source`, which are enabled on the new source after a
    failover.
    """

    is_guarded: bool
    source: Annotated[str, Field(max_length=300)] = ""
    schedule: Schedule | None = None


class UnsafeCommits(OfChannel):
    """A report that the server `source` may acknowledge commits to clients before the relay has received them, and why.
    Automatic failover is then suspended, because it could lose those commits.
    """

    source: Annotated[str, Field(min_length=1, max_length=300)]
    reason: Annotated[str, Field(min_length=1, max_length=1000)]


class GuardOutcome(OfChannel):
    """A report that a guard's `task` has failed at a server that has `role`, or without a `reason` that it is done."""

    address: Annotated[str, Field(min_length=1, max_length=300)]
    task: Annotated[str, Field(min_length=1, max_length=100)]
    role: Annotated[str, Field(max_length=100)] = ""
    reason: Annotated[str, Field(max_length=2000)] = ""
    hint: Annotated[str, Field(max_length=2000)] = ""
    only_if_due: bool = False
    """Whether to ignore the report unless the end of a hook is awaited."""


class GuardHook(OfChannel):
    """A report of whether the guard `name` has a hook."""

    name: Annotated[str, Field(min_length=1, max_length=300)]
    has_hook: bool


class GuardReport(OfChannel):
    """The periodic report of a guard: the `candidate` that it would promote in place of `source`, or the `obstacle`
    that prevents a failover.
    """

    name: Annotated[str, Field(min_length=1, max_length=300)]
    source: Annotated[str, Field(max_length=300)] = ""
    candidate: Annotated[str, Field(max_length=300)] = ""
    obstacle: Annotated[str, Field(max_length=4000)] = ""
    obstacle_kind: Annotated[str, Field(max_length=100)] = ""
    """A code for `obstacle`."""
    obstacle_seconds: Annotated[int, Field(ge=0, lt=10**10)] = 0
    obstacle_cause: Annotated[str, Field(max_length=4000)] = ""
    secrets_revision: Annotated[int, Field(ge=0, lt=10**18)] = 0
    """The revision in the guard's password and token files."""
    is_leaving: bool = False
    facts: Annotated[dict[str, dict[str, Any] | None], Field(max_length=256)] = {}
    """The state that the guard has just read from each database server, by address, or null for a server that did not
    answer.
    """


class ListInstances(OfChannel):
    """A request to the Raft leader to list the database servers that the cluster tracks for failover.

    With `compare`, the leader first logs in to every server to compare its transactions with the relay's.
    """

    compare: bool = True


class NameInstance(OfChannel):
    """A request that names, by address, one of the database servers that the cluster tracks for failover."""

    address: HostPort


class ApproveInstance(NameInstance):
    """A request to allow the guards to log in to the database server at this address, even if the cluster does not
    track that server yet.
    """


class ChangeApprovals(OfChannel):
    """An internal request between members to add or drop the server addresses at which guards may log in."""

    add: Annotated[list[str], Field(max_length=ADDRESSES_MAX + 1)] = []
    drop: Annotated[list[str], Field(max_length=1)] = []
    stores_list: bool = False


def _validate_tls_option_name(name: str) -> str:
    # Check the option's name strictly, because it becomes part of an SQL statement.
    if not re.fullmatch(r"(SSL|TLS)[A-Z_]{0,40}", name):
        raise ValueError("must be the name of a TLS option, such as SSL_CA")
    return name


_TlsOption = Annotated[str, AfterValidator(_validate_tls_option_name)]
_TlsValue = Annotated[str, Field(max_length=512)]


_ServerIdentity = Annotated[str, Field(pattern=r"^[0-9a-z-]{1,100}$")]
_ReasonText = Annotated[str, Field(max_length=4000)]
_SettingsText = Annotated[str, Field(max_length=255)]


class EditInstance(NameInstance):
    """A request to change the cluster's record of a database server. Omitted fields keep their values.

    With `if_role`, the change is made only if the server currently has that role. `inherits` is sent after the server
    was cloned from a donor whose rows may differ from the source's, and gives the reason.
    """

    identity: _ServerIdentity | None = None
    role: Literal["replica", "seeding"] | None = None
    may_promote: bool | None = None
    tls: Annotated[dict[_TlsOption, _TlsValue], Field(max_length=16)] | None = None
    started: Annotated[int, Field(ge=0, lt=1 << 63)] | None = None
    is_wiped: bool | None = None
    held: Annotated[str, Field(max_length=4000)] | None = None
    awaits_opening: bool | None = None
    priority: Annotated[int, Field(ge=0, le=100)] | None = None
    if_role: Annotated[str, Field(max_length=20)] = ""
    inherits: _ReasonText = ""


class ServerSighting(OfChannel):
    """A client's report of a database server's start time and settings, from which the leader decides whether the
    server may have lost rows.

    `lax_flushing` lists the settings with which a crash loses rows, and `omissions` lists the settings with which
    replication skips rows. `binlog` is the server's newest binlog file. `shutdown` says how the server has shut down
    since its recorded start. With `last-orderly`, `orderly_shutdowns` counts the latest clean shutdowns. `apply_error`
    is the number of an error that has stopped the applier and proves that the server's data differs.
    """

    address: HostPort
    identity: _ServerIdentity
    started: Annotated[int, Field(ge=0, lt=1 << 63)]
    lax_flushing: _SettingsText = ""
    omissions: _SettingsText | None = None
    binlog: _SettingsText = ""
    shutdown: Literal["orderly", "last-orderly", "crash", "unproven"] | None = None
    orderly_shutdowns: Annotated[int, Field(ge=0, lt=1 << 31)] = 0
    apply_error: Annotated[int, Field(ge=0, lt=1 << 31)] = 0


class RecordVerification(OfChannel):
    """The result of `kingbus instance verify`, which compared the rows of the database server `identity` with those of
    the server `against`.

    `suspect_number` is the server's count of possible data losses before the comparison, so that a loss in the meantime
    is noticed. `is_complete` is true if every table was compared.
    """

    identity: _ServerIdentity
    against: _ServerIdentity
    suspect_number: Annotated[int, Field(ge=0, lt=1 << 63)] = 0
    difference: _ReasonText = ""
    is_complete: bool = False


class Maintenance(OfChannel):
    """A request to suspend automatic failover and repairs for `seconds`, at most 30 days. The value 0 ends the
    maintenance.
    """

    seconds: Annotated[int, Field(ge=0, le=30 * 86400)]


class ExplainChoice(OfChannel):
    """A report from the guard that explains why it promotes the replica `candidate` to source, and why it rejected each
    other server.
    """

    candidate: Annotated[str, Field(max_length=300)]
    replaces: Annotated[str, Field(max_length=300)]
    reasons: Annotated[list[Annotated[str, Field(max_length=400)]], Field(max_length=18)]


class Rewound(OfChannel):
    """A report that transactions which never reached the relay were undone on a former source, so that it can become a
    replica. `file` holds a copy of these transactions.
    """

    address: HostPort
    transactions: Annotated[int, Field(ge=1, lt=1 << 63)]
    gtids: Annotated[str, Field(max_length=300)]
    file: Annotated[str, Field(max_length=300)]


class ServerEvent(OfChannel):
    """A report about a database server. `identity` is its UUID, or `mariadb-server-ID`."""

    address: HostPort
    identity: Annotated[str, Field(max_length=100)] = ""


class AppliedUndo(ServerEvent):
    """A report that `recover undo` has committed. `gtids` and `tables` may be shortened."""

    transactions: Annotated[int, Field(ge=1, lt=1 << 63)]
    gtids: Annotated[str, Field(max_length=200)]
    tables: Annotated[str, Field(max_length=200)]
    rows: Annotated[int, Field(ge=0, lt=1 << 63)]
    skipped: Annotated[int, Field(ge=0, lt=1 << 63)] = 0


class SemiSyncOff(ServerEvent):
    """A report that `source semi-sync off` has switched semi-sync off at a server."""

    commits_hung: bool = False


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


class NameServer(OfChannel):
    """A request that identifies a server by its uuid. For MariaDB the uuid is `mariadb-server-ID`."""

    server_uuid: Annotated[str, Field(pattern=r"^[0-9A-Za-z-]{1,64}$")]


class FilteredReplica(NameServer):
    """A report from one node to the Raft leader that a replica has connected as a user who is limited by `--tables`.
    Such a replica has incomplete data and must not become the source.
    """

    user: Annotated[str, Field(min_length=1)]


class RecordAheadReader(OfChannel):
    """A node's report to the leader that it has refused a reader for being ahead: an `AheadReader`, in hex."""

    record: Annotated[str, Field(pattern=r"^([0-9a-f]{2})+$")]


class ReleaseAheadReader(OfChannel):
    """A node's report to the leader that a reader that was ahead has come back with another offset."""

    name: Annotated[str, Field(min_length=1, max_length=255)]
    is_doubtful: bool = False


class NewestSourceFile(OfChannel):
    """A node's report to the leader of the newest binlog file that it knows the source to have."""

    epoch: Annotated[int, Field(ge=0)]
    name: Annotated[str, Field(max_length=512)]
    asks_source: bool = False


class ForgetCandidate(OfChannel):
    """A request to remove an address from the list of servers that the relay may use as its replication source."""

    mysql_addr: HostPort


def _validate_backup_name(value: object) -> str:
    if not isinstance(value, str) or not BACKUP_NAME_PATTERN.fullmatch(value):
        raise ValueError("must be 1 to 64 letters, digits and ._:@/+- without spaces")
    return value


BackupName = Annotated[str, BeforeValidator(_validate_backup_name)]


class NoteBackup(Body):
    """A request to register a database backup with its GTID set, so that the archive keeps the binlog files needed to
    roll it forward. A registered backup of the same name is replaced.
    """

    name: BackupName
    gtids: Annotated[str, Field(min_length=1, max_length=GTID_SET_CHARACTERS_MAX)]


class ForgetBackup(Body):
    """A request to unregister a database backup, so that the archive no longer keeps the binlog files needed to roll
    that backup forward.
    """

    name: BackupName


class ForgetReplica(OfChannel):
    """A request to stop tracking a permanently disconnected replica, identified by its server UUID."""

    uuid: Annotated[str, Field(min_length=1, max_length=255)]


class CreateToken(Body):
    """A request for a one-time token with which a new node can join the cluster within `ttl` seconds.

    A client that has generated the token's secret itself sends the secret's SHA-256 hash. Otherwise the node generates
    the secret, and the reply contains the whole token.
    """

    learner: StrictBool = False
    ttl: Annotated[StrictInt, Field(ge=1, le=TOKEN_SECONDS_MAX), _DURATION_VALIDATOR] = TOKEN_SECONDS
    secret_hash: Annotated[str, Field(pattern=r"^([0-9a-f]{64})?$")] = ""


class NameToken(Body):
    """A request that identifies a join token by its id."""

    id: Annotated[str, Field(min_length=1, max_length=64)]


class AskToJoin(Body):
    """A joining node's request to a member, sent over TLS: the join token's secret and the new member's details."""

    secret: Annotated[str, Field(min_length=1, max_length=256)]
    member: AddMember


class AdmitMember(Body):
    """An internal request that asks the leader to add a node which presented a join token. It carries the SHA-256 hash
    of the token's secret, not the secret itself.
    """

    secret_hash: Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
    member: AddMember


class VerifyArchivedFile(Body):
    """A request to verify the checksums of one part of an archived binlog file. To continue with the next part, set
    `chunk` to the previous reply's `next_chunk`.
    """

    file: Annotated[str, Field(min_length=1, max_length=512)]
    chunk: Annotated[StrictInt, Field(ge=0)] = 0


class StartServer(OfChannel):
    """A request to open the port for replicas at `addr` on the node that receives the request.

    The cluster's users can log in there. `user` and `password` add an account for this node only. With `admin`, that
    account may also run PURGE and KILL.
    """

    addr: ListenAddress
    user: Annotated[str, Field(max_length=USER_CHARACTERS_MAX)] = ""
    password: Annotated[str, Field(max_length=PASSWORD_CHARACTERS_MAX)] = ""
    admin: StrictBool = False

    @model_validator(mode="after")
    def _has_a_whole_account_or_none(self) -> Self:
        if self.user and "password" not in self.model_fields_set:
            raise ValueError("password is required with user")
        if not self.user and (self.password or self.admin):
            raise ValueError("user is required with password or admin")
        return self

    @model_validator(mode="after")
    def _has_only_a_name(self) -> Self:
        if name_contains_password(self.user, self.password):
            raise ValueError(f"user {PASSWORD_IN_NAME_MESSAGE}")
        return self


class BeginRecovery(OfChannel):
    """A request to begin a point-in-time recovery, in which a server restored from a backup replicates only up to a
    chosen point.

    That point is right `before` or `after` the transaction with this GTID, or the time `until` (UTC by default).
    """

    before: Annotated[str | None, AfterValidator(_validate_single_gtid)] = None
    after: Annotated[str | None, AfterValidator(_validate_single_gtid)] = None
    until: str | None = None
    without: list[Annotated[str, AfterValidator(_validate_gtid_set)]] = Field(
        default_factory=list, max_length=SKIPPED_GTIDS_LISTED_MAX
    )
    """The GTID sets of the transactions that this point-in-time recovery skips, such as an accidental DELETE."""
    empties: StrictBool = False
    """For MariaDB: whether the relay replaces the transactions listed in `without` by empty transactions, so that the
    restored server skips their changes.
    """
    only: Tables | None = None
    """The only tables whose changes the restored server receives, or null for all tables."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if sum(each is not None for each in (self.before, self.after, self.until)) != 1:
            raise ValueError("the recovery needs exactly one target: give one of before, after and until")
        if self.until is not None:
            _ = self.until_seconds
        return self

    @property
    def until_seconds(self) -> float:
        """The time `until` as Unix time. Raises ValueError if the text is not a time."""
        try:
            return parse_moment(self.until or "", zone=UTC).timestamp()
        except KingbusError as error:
            raise ValueError(f"until: {error}") from None


class NameRecovery(Body):
    """A request that identifies a running point-in-time recovery by its name."""

    name: Annotated[str, Field(min_length=1, max_length=USER_CHARACTERS_MAX)]


class RenewRecovery(NameRecovery):
    """An internal request between nodes to postpone the expiry of a running point-in-time recovery to the Unix time
    `expires`.
    """

    expires: Annotated[StrictInt, Field(gt=0)]


class ReadEntries(Body):
    from_index: int = Field(ge=1)
    to_index: int = Field(ge=1)


class PurgeBinlogs(OfChannel):
    """A request to purge the binlog files before the file `to`, or the files last written before the time `before`."""

    to: Annotated[str | None, Field(min_length=1, max_length=512)] = None
    before: str | None = None

    @model_validator(mode="after")
    def _check(self) -> Self:
        if (self.to is None) == (self.before is None):
            raise ValueError("a purge needs either a binlog file name or a time: give either to or before")
        if self.before is not None:
            try:
                parse_time(self.before)
            except ValueError as error:
                raise ValueError(f"before is {error}") from None
        return self

    @property
    def before_seconds(self) -> float:
        """The time `before` as Unix time."""
        return parse_time(self.before or "")
