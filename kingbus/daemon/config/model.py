"""The keys of the configuration, with their defaults, units and limits.

Unknown keys are reported as problems. This module must not depend on how the keys are used.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Literal, get_args, get_origin

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    ValidationInfo,
    field_validator,
    model_validator,
)

from kingbus.base.inputs.addresses import INVALID_HOST_MESSAGE, Address, MemberUrl, is_valid_host
from kingbus.base.inputs.archive_locations import AZURE, ArchiveLocation, find_kind, parse_endpoint
from kingbus.base.inputs.logins import choose_aws_region
from kingbus.base.inputs.values import imply_source_tls_mode, parse_boolean, parse_choice
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.texts import UUID, make_regex_validator
from kingbus.daemon.config.flaws import find_typo_in_value
from kingbus.daemon.config.values import (
    GIGABYTE,
    DurationSetting,
    DurationWithUnit,
    IntegerSetting,
    MemberNamesAndUrls,
    MemberNameSetting,
    TextSetting,
    make_size_parser,
    parse_archive_location,
    parse_host_list,
    parse_http_url,
    parse_scalar_as_text,
    parse_source_address_list,
    parse_webhook_url,
    read_advertised_address,
    read_batch_interval,
    read_channel_name,
    read_duration_or_off,
    read_initial_cluster,
    read_listener_address,
    read_log_level,
    read_metrics_address,
    read_optional_duration,
    read_optional_path,
    read_optional_size,
    read_path,
    read_peer_url,
    read_source_account,
    read_source_address,
    read_start_from,
    read_table_patterns,
    read_user_name,
)
from kingbus.relay.state.configuration import REPLICATION_CHANNELS_MAX

SEGMENT_BYTES_DEFAULT = 256 << 20
# This is the smallest allowed `segment-size`, the size of one file of the Raft log. With smaller files, nearly every
# log entry would need a file of its own.
SEGMENT_BYTES_MIN = 1 << 20
# This is the largest allowed `segment-size`, the size of one Raft log file. Purging frees disk space only in whole
# files, so they must not be too large.
SEGMENT_BYTES_MAX = 4 << 30
RESERVE_DATA_SIZE_BYTES_MAX = 1 << 50
"""The upper limit for `reserve-data-size`, the disk budget of the Raft log. No real disk is this large; the limit
catches a user who wrote a number of bytes, although a number without a unit means GB.
"""
RETAINED_FILES_SETTING_MAX = 1_000_000
# The default is the fastest zstd level, because higher levels save little with binary logs.
ZSTD_LEVEL_DEFAULT = 1
# Higher zstd levels are refused, because they need a hundred megabytes of memory.
ZSTD_LEVEL_MAX = 19
# What the files said of each user is saved again with every binlog file.
CONFIGURED_USERS_MAX = 100


class _Model(BaseModel):
    model_config = ConfigDict(
        extra="forbid",
        frozen=True,
        arbitrary_types_allowed=True,
        alias_generator=lambda field: field.replace("_", "-"),
        # Tell pydantic not to build a separate validator for each configuration section's class, because sections are
        # only ever validated as part of `Config`.
        defer_build=True,
    )

    @model_validator(mode="before")
    @classmethod
    def _without_empty(cls, data: object) -> object:
        """Remove configuration keys that have no value, so that their defaults apply.

        Empty booleans, choices and optional paths are kept and validated, because falling back to their default could
        silently turn off TLS or authentication.
        """
        if not isinstance(data, dict):
            return data
        optional = {
            field.alias
            for field in cls.model_fields.values()
            if field.annotation not in {bool, Path | None} and get_origin(field.annotation) is not Literal
        }
        return {key: each for key, each in data.items() if each is not None or key not in optional}

    @field_validator("*", mode="before")
    @classmethod
    def _by_type(cls, value: object, info: ValidationInfo) -> object:
        """Convert the YAML text of boolean and choice fields to their types, and refuse any value with a copy-and-paste
        mistake such as typographic quotes.

        Fields of other types have their own parsers.
        """
        for each in value if isinstance(value, list) else [value]:
            if isinstance(each, str) and (flaw := find_typo_in_value(each)):
                raise ValueError(flaw)
        annotation = cls.model_fields[info.field_name or ""].annotation
        if annotation is bool:
            return parse_boolean(value)
        if get_origin(annotation) is Literal:
            return parse_choice(value, get_args(annotation))
        return value


class TlsOptions(_Model):
    """The TLS settings for the connection to the source MySQL server. `ca`, `cert` and `key` are paths of PEM files."""

    mode: Literal["disabled", "preferred", "required", "verify-ca", "verify-identity"] = "preferred"
    ca: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    cert: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    key: Annotated[Path | None, BeforeValidator(read_optional_path)] = None

    @model_validator(mode="before")
    @classmethod
    def _with_implied_mode(cls, data: object) -> object:
        return imply_source_tls_mode(data)


class PeerTlsOptions(_Model):
    """The configuration section `tls.peer`: TLS between cluster members. By default, members use certificates from the
    cluster's built-in CA.

    `cert` and `key` are PEM files with a custom certificate, which is presented to members that also have custom
    certificates. `ca` is a PEM file with CAs to trust in addition to the built-in CA.
    """

    mode: Literal["disabled", "preferred", "required"] = "preferred"
    ca: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    cert: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    key: Annotated[Path | None, BeforeValidator(read_optional_path)] = None


class ServerTls(_Model):
    """The configuration section `tls.server`: TLS on the port to which replicas connect.

    `cert`, `key` and `ca` are PEM files. If no certificate is configured, the cluster issues its own.
    """

    mode: Literal["disabled", "preferred", "required"] = "preferred"
    cert: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    key: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    ca: Annotated[Path | None, BeforeValidator(read_optional_path)] = None

    @property
    def is_tls_allowed(self) -> bool:
        """Whether clients may use TLS."""
        return self.mode != "disabled"

    @property
    def is_required(self) -> bool:
        """Whether clients must use TLS."""
        return self.mode == "required"


class AdminTls(_Model):
    """The configuration section `tls.admin`: TLS for the admin API and the metrics endpoint.

    `cert`, `key` and `client-ca` are PEM files. If no certificate is configured, the cluster issues its own.
    """

    cert: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    key: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    client_ca: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    names: Annotated[tuple[str, ...], BeforeValidator(parse_host_list)] = ()


class SourceSection(_Model):
    """The configuration section `source`: how to connect to the MySQL server whose binary log is relayed.

    These settings are copied into the replicated Raft log when the cluster first starts.
    """

    addr: Annotated[Address | None, BeforeValidator(read_source_address)] = None
    addrs: Annotated[tuple[Address, ...], BeforeValidator(parse_source_address_list)] = ()
    user: TextSetting = ""
    password_file: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    semi_sync: bool = False
    server_id: Annotated[IntegerSetting, Field(ge=0, le=0xFFFFFFFF)] = 0
    server_uuid: Annotated[str, AfterValidator(make_regex_validator(rf"|{UUID}", "a UUID"))] = ""
    start_from: Annotated[str, BeforeValidator(read_start_from)] = "earliest"
    mode: Literal["gtid", "position", "auto"] = "gtid"
    flavor: Literal["auto", "mysql", "mariadb"] = "auto"
    compression: Literal["none", "zlib", "zstd"] = "none"
    connect_timeout: Annotated[DurationSetting, Field(ge=1, le=3600)] = 60.0
    follow: Literal["auto", "primary", "secondary", "any"] = "auto"
    login: Literal["password", "aws-iam"] = "password"
    aws_region: Annotated[TextSetting, AfterValidator(choose_aws_region)] = ""
    tls: TlsOptions | None = None

    @property
    def addresses(self) -> tuple[Address, ...]:
        """All addresses at which the source may be found, the preferred address first."""
        return self.addrs or ((self.addr,) if self.addr is not None else ())


class ServerSection(_Model):
    """The configuration section `server`: the MySQL port on which this node serves replicas.

    The address, user and password are copied into the replicated Raft log when the node first starts.
    """

    addr: Annotated[Address | None, BeforeValidator(read_listener_address)] = None
    user: TextSetting = ""
    password_file: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    advertise: Annotated[Address | None, BeforeValidator(read_advertised_address)] = None
    wait_for_catch_up: DurationSetting = 30.0
    version: Annotated[str, BeforeValidator(parse_scalar_as_text), Field(max_length=60)] = ""
    semi_sync: bool = True


class ChannelServerSection(_Model):
    """The `server` section of a named replication channel: the port on which this node serves that channel's replicas.

    These are initial values. Once the replicated Raft log has the port's settings, the log has precedence.
    """

    addr: Annotated[Address, BeforeValidator(read_listener_address)]
    user: TextSetting = ""
    password_file: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    advertise: Annotated[Address | None, BeforeValidator(read_advertised_address)] = None


class ChannelSection(_Model):
    """One item of the configuration list `channels`: an additional replication channel, with its own source server,
    binlog files and port for replicas.
    """

    name: Annotated[str, BeforeValidator(read_channel_name)]
    source: SourceSection | None = None
    server: ChannelServerSection | None = None


class UserSection(_Model):
    """One item of the configuration list `users`: an account of the cluster, with the options of `user create`."""

    name: Annotated[str, BeforeValidator(read_user_name)]
    role: Literal["read", "replication", "operate", "admin"]
    password_file: Annotated[Path, BeforeValidator(read_path)]
    tables: Annotated[tuple[str, ...], BeforeValidator(read_table_patterns)] = ()
    accept_missing_tables: bool = False
    accept_cascades: bool = False
    queries_as: Annotated[str, BeforeValidator(read_source_account)] = ""
    queries_password_file: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    queries_login: Literal["password", "aws-iam"] = "password"

    @model_validator(mode="before")
    @classmethod
    def _with_empty_tables(cls, data: object) -> object:
        """Have `tables:` without a value refused, because the default would send the user every table."""
        if isinstance(data, dict) and data.get("tables", "") is None:
            return data | {"tables": ""}
        return data


class RetainSection(_Model):
    """The configuration section `retain`: how long binlog files are kept, as long as they fit into `reserve-data-size`.
    The whole cluster follows the current leader's settings.
    """

    keep_for: Annotated[float | None, BeforeValidator(read_optional_duration)] = Field(default=None, alias="for")
    files_min: Annotated[IntegerSetting, Field(ge=1, le=RETAINED_FILES_SETTING_MAX)] = 1
    replicas_for: DurationWithUnit = 86400.0


class TlsSection(_Model):
    peer: PeerTlsOptions | None = None
    admin: AdminTls | None = None
    server: ServerTls | None = None
    source: TlsOptions | None = None


class AuthSection(_Model):
    token_file: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    read_token_file: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    insecure: bool = False
    accounts: bool = False
    first_admin: TextSetting = ""
    first_admin_password_file: Annotated[Path | None, BeforeValidator(read_optional_path)] = None

    @property
    def allows_anonymous_access(self) -> bool:
        """Whether this configuration lets anybody use the admin API, because it sets neither `auth.token-file` nor
        `auth.accounts`.
        """
        return self.token_file is None and not self.accounts


class AtRestSection(_Model):
    """The configuration section `at-rest`: whether this node compresses and encrypts the Raft log on its disk. Each
    node may choose differently.
    """

    compress: Literal["none", "zstd"] = "none"
    level: Annotated[IntegerSetting, Field(ge=1, le=ZSTD_LEVEL_MAX)] | None = None
    encrypt: Literal["none", "cluster-key"] = "none"

    @property
    def zstd_level(self) -> int:
        """The zstd level at which the log is compressed, or 0 if it is not compressed."""
        return (self.level or ZSTD_LEVEL_DEFAULT) if self.compress == "zstd" else 0


class ArchiveEncryption(_Model):
    """The configuration section `archive.encrypt`, which names the key file for encrypting archived binlog files."""

    key_file: Annotated[Path, BeforeValidator(read_path)]
    read_clear: bool | None = None


class ArchiveSection(_Model):
    """The configuration section `archive`: the directory or bucket to which completed binlog files are copied. Nodes
    serve files from the archive after purging them locally.
    """

    to: Annotated[str, BeforeValidator(parse_archive_location)]
    endpoint: TextSetting = ""
    ca: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    region: TextSetting = "us-east-1"
    access_key_file: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    secret_key_file: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    credentials_file: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    compression: Literal["none", "zstd"] = "none"
    serve: bool = True
    open_every: Annotated[float | None, BeforeValidator(read_duration_or_off)] = 30.0
    keep: Annotated[float | None, BeforeValidator(read_optional_duration)] = None
    keep_size: Annotated[int | None, BeforeValidator(read_optional_size)] = None
    encrypt: ArchiveEncryption | None = None

    @model_validator(mode="before")
    @classmethod
    def _with_empty_encrypt(cls, data: object) -> object:
        """Turn an `archive.encrypt:` key without a value into an empty section. Validation then reports the missing
        `key-file`, instead of silently leaving the archive unencrypted.
        """
        if isinstance(data, dict) and data.get("encrypt", {}) is None:
            return data | {"encrypt": {}}
        return data

    @field_validator("endpoint")
    @classmethod
    def _with_checked_endpoint(cls, text: str, info: ValidationInfo) -> str:
        # After an invalid `to`, the kind is unknown, and Azure's endpoints are the widest.
        return parse_endpoint(text, find_kind(info.data["to"]) if "to" in info.data else AZURE)

    @property
    def location(self) -> ArchiveLocation:
        return ArchiveLocation.parse(self.to)


class EventsSection(_Model):
    """The configuration section `events`: the webhook URL to which the leader posts cluster events, and the token file
    for that webhook.
    """

    webhook: Annotated[str, BeforeValidator(parse_webhook_url)]
    token_file: Annotated[Path | None, BeforeValidator(read_optional_path)] = None


class Config(_Model):
    """One node's configuration. Durations in seconds, sizes in bytes."""

    name: MemberNameSetting
    peer_url: Annotated[MemberUrl, BeforeValidator(read_peer_url)]
    data_dir: Annotated[Path, BeforeValidator(read_path)]
    admin_url: Annotated[MemberUrl, BeforeValidator(parse_http_url)] = MemberUrl(
        address=Address(host="127.0.0.1", port=9595)
    )
    metrics_addr: Annotated[Address, BeforeValidator(read_metrics_address)] = Address(host="127.0.0.1", port=2728)
    initial_cluster: Annotated[MemberNamesAndUrls, BeforeValidator(read_initial_cluster)] = ()
    initial_cluster_state: Literal["new", "existing"] = "new"
    initial_cluster_quorum: Literal["all", "majority"] = "all"
    heartbeat_interval: DurationWithUnit = 0.1
    election_timeout: DurationWithUnit = 1.0
    batch_interval: Annotated[float, BeforeValidator(read_batch_interval)] = 0.01
    reserve_data_size: Annotated[int, BeforeValidator(make_size_parser(GIGABYTE, RESERVE_DATA_SIZE_BYTES_MAX))] = (
        20 * GIGABYTE
    )
    segment_size: Annotated[
        int, BeforeValidator(make_size_parser(1)), Field(ge=SEGMENT_BYTES_MIN, le=SEGMENT_BYTES_MAX)
    ] = SEGMENT_BYTES_DEFAULT
    log_dir: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    log_level: Annotated[str, BeforeValidator(read_log_level)] = "info"
    cluster_key_file: Annotated[Path | None, BeforeValidator(read_optional_path)] = None
    retain: RetainSection = RetainSection()
    reserve_overflow: Literal["stop", "exceed"] = "stop"
    at_rest: AtRestSection = AtRestSection()
    source: SourceSection | None = None
    server: ServerSection | None = None
    channels: Annotated[tuple[ChannelSection, ...], Field(max_length=REPLICATION_CHANNELS_MAX)] = ()
    users: Annotated[tuple[UserSection, ...], Field(max_length=CONFIGURED_USERS_MAX)] = ()
    apply_changes: bool = False
    archive: ArchiveSection | None = None
    events: EventsSection | None = None
    tls: TlsSection = TlsSection()
    auth: AuthSection = AuthSection()

    @property
    def initial_members(self) -> MemberNamesAndUrls:
        """The names and peer URLs of the cluster's founding members, from `initial-cluster`. If that key is not set,
        this node is the only member.
        """
        return self.initial_cluster or ((self.name, (str(self.peer_url),)),)

    @property
    def founds_alone(self) -> bool:
        """Whether this node, on an empty data directory, founds a cluster without asking anybody."""
        return self.initial_cluster_state == "new" and len(self.initial_members) == 1

    @property
    def peer_tls(self) -> PeerTlsOptions:
        return self.tls.peer or PeerTlsOptions()

    @property
    def server_tls(self) -> ServerTls:
        return self.tls.server or ServerTls()

    @property
    def admin_tls(self) -> AdminTls:
        return self.tls.admin or AdminTls()

    def source_tls_options(self, source: SourceSection | None) -> TlsOptions:
        """Return a source's TLS options: from its own section, or else from `tls.source`."""
        own = source.tls if source is not None else None
        return own or self.tls.source or TlsOptions()

    @property
    def admin_listen_address(self) -> Address:
        """The address on which the admin API listens: normally that of `admin-url`. If no authentication is configured
        and `auth.insecure` is not set, the API listens only on loopback.
        """
        address = self.admin_url.address
        if address.is_loopback or not self.auth.allows_anonymous_access or self.auth.insecure:
            return address
        return Address(host="127.0.0.1", port=address.port)

    def warnings(self) -> Iterator[str]:
        """Return a warning text for each setting that is valid but probably not intended."""
        return (each.text for each in self.problems())

    def problems(self, *, is_protected: bool = False) -> Iterator[Problem]:
        """Yield a `kingbus status` warning for each setting that is valid but probably not intended, such as disabled
        TLS between members.

        `is_protected` means that the admin API requires credentials cluster-wide, even if this node's own configuration
        does not.
        """
        protect = "set auth.token-file or auth.accounts"
        restart = "then restart the members one at a time"
        if self.admin_listen_address != self.admin_url.address:
            text = (
                f"admin-url: without auth.token-file or auth.accounts the admin API listens on "
                f"{self.admin_listen_address} only (auth.insecure: true opens it to everybody)"
            )
            yield Problem(code=ProblemCode.MEMBER_WARNS, text=text, action=f"{protect}, {restart}")
        own = dict(self.initial_cluster).get(self.name, ())
        if len(self.initial_cluster) == 1 and len(own) > 1:
            text = (
                f"initial-cluster: {self.name} has all {len(own)} URLs, so this is a cluster of "
                "one member; nodes that belong together need a name each"
            )
            yield Problem(code=ProblemCode.MEMBER_WARNS, text=text)
        for source in filter(None, (self.source, *(each.source for each in self.channels))):
            for address in source.addrs:
                if not is_valid_host(address.host):
                    yield Problem(
                        code=ProblemCode.MEMBER_WARNS, text=f"source.addrs: {address}: {INVALID_HOST_MESSAGE}"
                    )
        if self.peer_tls.mode == "disabled":
            text = "tls.peer: what the members send each other is not encrypted"
            yield Problem(code=ProblemCode.MEMBER_WARNS, text=text)
        if "token_file" in self.auth.model_fields_set and self.auth.allows_anonymous_access:
            text = "auth.token-file: has no value, so the admin API requires no credentials"
            yield Problem(code=ProblemCode.MEMBER_WARNS, text=text)
        if self.auth.insecure and self.auth.allows_anonymous_access and not is_protected:
            text = "auth.insecure: anybody who reaches admin-url controls the cluster"
            action = f"{protect} and remove auth.insecure, {restart}"
            yield Problem(code=ProblemCode.MEMBER_WARNS, text=text, action=action)


def keys(model: type[BaseModel] = Config, prefix: str = "") -> Iterator[str]:
    """Yield the dotted name of every configuration key and section, such as `source.user`. The names are used to
    suggest corrections for typos and to check the documentation.
    """
    for name, field in model.model_fields.items():
        key = prefix + (field.alias or name)
        yield key
        for inner in getattr(field.annotation, "__args__", (field.annotation,)):
            if isinstance(inner, type) and issubclass(inner, _Model):
                yield from keys(inner, key + ".")
