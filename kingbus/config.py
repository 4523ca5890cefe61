"""The configuration of one node: reads YAML, validates it, and reports every problem at once.

Owns the keys, their defaults, units and limits. Must not know how they are used. pydantic checks
each field; conditions between several keys are checked afterwards among the valid ones, so that one
mistake does not hide another. Unknown keys are problems. Values of keys that look like passwords
are never shown.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Annotated, Any, Literal
from urllib.parse import unquote

import yaml
from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    ValidationError,
    ValidationInfo,
)

from kingbus.addresses import IMPOSSIBLE_HOST, Address, Url, check_host, is_possible
from kingbus.errors import ConfigError, Problem
from kingbus.log import LEVELS
from kingbus.membership.cluster import parse_initial_cluster
from kingbus.membership.errors import MembershipError
from kingbus.membership.member import check_name
from kingbus.state.configuration import CHANNEL_NAME, CHANNEL_NAME_IN_WORDS, CHANNELS_MAX
from kingbus.texts import UUID, demand, matching
from kingbus.units import format_duration, format_size, parse_duration, parse_size

FILE_BYTES_MAX = 1 << 20  # a configuration is a page; anything larger is another file
SEGMENT_BYTES_DEFAULT = 256 << 20
SEGMENT_BYTES_MIN = 1 << 20  # below, every entry would need its own segment
SEGMENT_BYTES_MAX = 4 << 30  # a purge frees whole segments
GIGABYTE = 1 << 30
RESERVE_BYTES_MAX = 1 << 50
"""Larger than any log. Catches a number of bytes, since a number without a unit is in GB."""
SIZE_BYTES_MAX = 1 << 60
FILES_MIN_MAX = 1_000_000
ZSTD_LEVEL_DEFAULT = 1  # the fastest; higher levels save little with binary logs
ZSTD_LEVEL_MAX = 19  # above, zstd needs a hundred megabytes of memory
_SECRET_KEY = re.compile(r"pass|secret|token", re.IGNORECASE)
_URL_WITH_PASSWORD = re.compile(r"://[^/]*@")
_HOST = r"[A-Za-z0-9._-]{1,253}|[0-9A-Fa-f:.]{2,45}"
_SHOWN_CHARACTERS_MAX = 200


# --- values -----------------------------------------------------------------------------------


Members = tuple[tuple[str, tuple[str, ...]], ...]


def _plain(value: object) -> str:
    """A scalar as text; YAML makes numbers of unquoted digits."""
    if isinstance(value, bool) or value is None or not isinstance(value, (str, int, float)):
        raise ValueError("must be text")
    return str(value)


def _name(value: object) -> str:
    text = _plain(value)
    try:
        check_name(text)
    except MembershipError as error:
        raise ValueError(error.explain()) from None
    return text


def _duration(value: object) -> float:
    seconds = parse_duration(_plain(value))
    if seconds <= 0:
        raise ValueError("must be more than 0")
    return seconds


def _optional_duration(value: object) -> float | None:
    return None if value is None else _duration(value)


def _duration_or_off(value: object) -> float | None:
    """A duration of at least a second; None for `off`, which YAML reads as false, and for 0."""
    if value is False or _plain(value) in {"off", "0"}:
        return None
    seconds = _duration(value)
    if seconds < 1:
        raise ValueError("must be at least 1s, or off")
    return seconds


def _channel_name(value: object) -> str:
    text = _plain(value)
    if not CHANNEL_NAME.fullmatch(text):
        raise ValueError(f"must be {CHANNEL_NAME_IN_WORDS}")
    return text


def _address(value: object, *, any_host: bool = False) -> Address:
    address = value if isinstance(value, Address) else Address.parse(_plain(value))
    if not any_host:
        check_host(address.host)
    return address


def _address_with_port(value: object, *, any_host: bool = False) -> Address:
    address = _address(value, any_host=any_host)
    if address.port == 0:
        raise ValueError("needs a port")
    return address


def _advertised(value: object) -> Address | None:
    """`HOST:PORT`, or `HOST` for the listener's port, which is 0 here."""
    if value is None or value == "":
        return None
    text = _plain(value).strip()
    is_host = ":" not in text or text.endswith("]") or (text.count(":") > 1 and text[0] != "[")
    if is_host:
        text = f"[{text.strip('[]')}]:0" if ":" in text else f"{text}:0"
    address = _address(text)
    if not re.fullmatch(_HOST, address.host):
        raise ValueError("must be HOST or HOST:PORT")
    if address.is_wildcard:
        raise ValueError("must be an address that replicas can reach, not a wildcard")
    return address


def _possible(url: Url) -> Url:
    check_host(url.address.host)
    return url


def _url(value: object) -> Url:
    return value if isinstance(value, Url) else _possible(Url.parse(_plain(value), secure=True))


def _hosts(value: object) -> tuple[str, ...]:
    """A list of host names and addresses, or one text with commas between them."""
    found = value if isinstance(value, (list, tuple)) else _plain(value).split(",")
    hosts = tuple(_plain(each).strip() for each in found)
    for host in hosts:
        if not re.fullmatch(_HOST, host) or not is_possible(host):
            raise ValueError(f"{host!r} is not a host name or an address")
    return hosts


def _peer_url(value: object, info: ValidationInfo) -> Url:
    """A node that joins may give a wildcard: the member that adds it sees its address."""
    if isinstance(value, Url):
        return value
    return _possible(Url.parse(_plain(value), wildcard=bool((info.context or {}).get("joins"))))


def _size(bare_unit: int, size_max: int = SIZE_BYTES_MAX) -> Callable[[object], int]:
    def convert(value: object) -> int:
        if isinstance(value, bool) or not isinstance(value, (str, int, float)):
            raise ValueError("not a size; write it like 500MB or 20GB")  # noqa: TRY004 - pydantic's
        size = parse_size(value, bare_unit=bare_unit)
        if size <= 0:
            raise ValueError("must be more than 0")
        if size > size_max:
            unit = "; a number without a unit is in GB" if bare_unit == GIGABYTE else ""
            raise ValueError(f"must be at most {format_size(size_max)}{unit}")
        return size

    return convert


def _optional_size(value: object) -> int | None:
    return None if value is None else _size(1)(value)


def _path(value: object) -> Path:
    text = _plain(value)
    if not text:
        raise ValueError("must not be empty")
    return Path(text).expanduser()


def _optional_path(value: object) -> Path | None:
    return None if value is None or value == "" else _path(value)


def _addresses(value: object) -> tuple[Address, ...]:
    """A list, or one text with commas between the addresses."""
    found = value if isinstance(value, list) else _plain(value).split(",")
    # A file with a mistyped spare candidate may be in use, so that is only a warning.
    return tuple(_address_with_port(each, any_host=at > 0) for at, each in enumerate(found))


def _initial_cluster(value: object) -> Members:
    """The (name, URLs) of `name=url,name=url`, in the order given."""
    if value is None or value == "":
        return ()
    try:
        members = parse_initial_cluster(_plain(value))
    except ConfigError as error:
        problems = (
            f"{problem.message} ({problem.got})" if problem.got else problem.message
            for problem in error.problems
        )
        raise ValueError("; ".join(problems)) from None
    for url in (url for _, urls in members for url in urls):
        if not is_possible(Url.parse(url).address.host):
            raise ValueError(f"{url}: {IMPOSSIBLE_HOST}")
    return members


def _log_level(value: object) -> str:
    level = _plain(value).lower()
    if level not in LEVELS:
        raise ValueError(f"must be one of {', '.join(LEVELS)}")
    return level


def _flavor(value: object) -> str:
    flavor = _plain(value).lower()
    if flavor not in {"mysql", "mariadb"}:
        raise ValueError("must be mysql or mariadb")
    return flavor


def _mode(value: object) -> str:
    mode = _plain(value).lower()
    if mode not in {"gtid", "position"}:
        raise ValueError("must be gtid or position")
    return mode


Name = Annotated[str, BeforeValidator(_name)]
Text = Annotated[str, BeforeValidator(_plain)]
Duration = Annotated[float, BeforeValidator(_duration)]


# --- sections ---------------------------------------------------------------------------------


class _Model(BaseModel):
    model_config = ConfigDict(
        extra="forbid",
        frozen=True,
        arbitrary_types_allowed=True,
        alias_generator=lambda field: field.replace("_", "-"),
        defer_build=True,  # a section is only needed as part of the whole
    )


class TlsOptions(_Model):
    """TLS to the source. The files are PEM."""

    mode: Literal["disabled", "preferred", "required", "verify-ca", "verify-identity"] = "preferred"
    ca: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    cert: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    key: Annotated[Path | None, BeforeValidator(_optional_path)] = None


class PeerTlsOptions(_Model):
    """TLS between members, which issue their certificates themselves.

    The files (PEM) are a certificate for members that have such files too, and the authorities that
    this member trusts besides the cluster's own.
    """

    mode: Literal["disabled", "preferred", "required"] = "preferred"
    ca: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    cert: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    key: Annotated[Path | None, BeforeValidator(_optional_path)] = None


class ServerTls(_Model):
    """TLS for replicas. The files are PEM; without them the cluster issues the certificate."""

    mode: Literal["disabled", "preferred", "required"] = "preferred"
    cert: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    key: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    ca: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    require: Annotated[bool, Field(strict=True)] = False

    @property
    def is_offered(self) -> bool:
        """Whether clients may use TLS."""
        return self.mode != "disabled"

    @property
    def is_required(self) -> bool:
        """Whether clients must use TLS; `require` is older than `mode`."""
        return self.require or self.mode == "required"


class AdminTls(_Model):
    """TLS for admin API and metrics. The files are PEM; without them the cluster issues one."""

    cert: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    key: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    client_ca: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    names: Annotated[tuple[str, ...], BeforeValidator(_hosts)] = ()


class SourceSection(_Model):
    """The source; used only at the first start of the cluster, and then stored."""

    addr: Annotated[Address | None, BeforeValidator(_address_with_port)] = None
    addrs: Annotated[tuple[Address, ...], BeforeValidator(_addresses)] = ()
    user: Text = ""
    password_file: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    semi_sync: bool = False
    server_id: Annotated[int, Field(ge=0, le=0xFFFFFFFF)] = 0
    server_uuid: Annotated[str, AfterValidator(matching(rf"|{UUID}", "a UUID"))] = ""
    start_from: Text = "earliest"
    mode: Annotated[str, BeforeValidator(_mode)] = "gtid"
    flavor: Annotated[str, BeforeValidator(_flavor)] = "mysql"
    compression: Literal["none", "zlib", "zstd"] = "none"
    connect_timeout: Annotated[Duration, Field(ge=1, le=3600)] = 60.0
    follow: Literal["auto", "primary", "secondary", "any"] = "auto"
    tls: TlsOptions | None = None

    @property
    def addresses(self) -> tuple[Address, ...]:
        """All candidates, the preferred one first."""
        return self.addrs or ((self.addr,) if self.addr is not None else ())


class ServerSection(_Model):
    """The listener for replicas; address, user and password are stored at the first start."""

    addr: Annotated[Address | None, BeforeValidator(_address_with_port)] = None
    user: Text = ""
    password_file: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    advertise: Annotated[Address | None, BeforeValidator(_advertised)] = None
    wait_for_catch_up: Duration = 30.0
    version: Annotated[str, BeforeValidator(_plain), Field(max_length=60)] = ""
    workers: Annotated[int, Field(strict=True, ge=0, le=64)] = 0  # see `Config.retired`
    semi_sync: bool = True


class ChannelServerSection(_Model):
    """A channel's listener for replicas on this node; used only until it is stored."""

    addr: Annotated[Address, BeforeValidator(_address_with_port)]
    user: Text
    password_file: Annotated[Path, BeforeValidator(_path)]
    advertise: Annotated[Address | None, BeforeValidator(_advertised)] = None


class ChannelSection(_Model):
    """A named channel, with its own source, files and listeners."""

    name: Annotated[str, BeforeValidator(_channel_name)]
    source: SourceSection | None = None
    server: ChannelServerSection | None = None


class RetainSection(_Model):
    """What is kept while the reserve has room; the leader's setting applies."""

    keep_for: Annotated[float | None, BeforeValidator(_optional_duration)] = Field(
        default=None, alias="for"
    )
    files_min: Annotated[int, Field(strict=True, ge=1, le=FILES_MIN_MAX)] = 1
    replicas_for: Duration = 86400.0


class TlsSection(_Model):
    peer: PeerTlsOptions | None = None
    admin: AdminTls | None = None
    server: ServerTls | None = None
    source: TlsOptions | None = None


class AuthSection(_Model):
    token_file: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    read_token_file: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    insecure: bool = False
    accounts: bool = False

    @property
    def is_open(self) -> bool:
        """Whether requests need neither token nor account."""
        return self.token_file is None and not self.accounts


class AtRestSection(_Model):
    """How this node stores the log on its disk; other nodes may do it differently."""

    compress: Literal["none", "zstd"] = "none"
    level: Annotated[int | None, Field(strict=True, ge=1, le=ZSTD_LEVEL_MAX)] = None
    encrypt: Literal["none", "cluster-key"] = "none"

    @property
    def zstd_level(self) -> int:
        """0 if not compressed."""
        return (self.level or ZSTD_LEVEL_DEFAULT) if self.compress == "zstd" else 0


def _archive_target(value: object) -> str:
    """A directory, also as `file:///PATH`, or `s3://BUCKET/PREFIX`."""
    text = _plain(value)
    if text.lower().startswith("file:///"):
        text = unquote(text[len("file://") :])
    if not text.startswith("s3://"):
        if "://" in text or not Path(text).is_absolute():
            raise ValueError("must be an absolute path or s3://BUCKET/PREFIX")
        return text
    if not text.removeprefix("s3://").partition("/")[0]:
        raise ValueError("names no bucket: write s3://BUCKET/PREFIX")
    return text


def _endpoint(value: object) -> str:
    text = _plain(value)
    if text and not re.fullmatch(r"https?://[^/@?#]+/?", text):
        raise ValueError("must be http://HOST:PORT or https://HOST:PORT")
    return text.rstrip("/")


class ArchiveSection(_Model):
    """Where closed files are copied, and read from after this cluster has purged them."""

    to: Annotated[str, BeforeValidator(_archive_target)]
    endpoint: Annotated[str, BeforeValidator(_endpoint)] = ""
    region: Text = "us-east-1"
    access_key_file: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    secret_key_file: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    compression: Literal["none", "zstd"] = "none"
    serve: bool = True
    open_every: Annotated[float | None, BeforeValidator(_duration_or_off)] = 30.0
    keep: Annotated[float | None, BeforeValidator(_optional_duration)] = None
    keep_size: Annotated[int | None, BeforeValidator(_optional_size)] = None

    @property
    def bucket(self) -> str:
        """Bucket of an S3-compatible store; empty for a directory."""
        return self.to.removeprefix("s3://").partition("/")[0] if self.is_s3 else ""

    @property
    def prefix(self) -> str:
        return self.to.removeprefix("s3://").partition("/")[2] if self.is_s3 else ""

    @property
    def is_s3(self) -> bool:
        return self.to.startswith("s3://")


def _webhook(value: object) -> str:
    text = _plain(value)
    if not re.fullmatch(r"https?://[^\s/@?#]+(/[^\s#@]*)?", text):
        raise ValueError("must be http://HOST:PORT/PATH or https://HOST:PORT/PATH")
    return text


class EventsSection(_Model):
    """Where the leader reports events of the cluster."""

    webhook: Annotated[str, BeforeValidator(_webhook)]
    token_file: Annotated[Path | None, BeforeValidator(_optional_path)] = None


class Config(_Model):
    """One node's configuration. Durations in seconds, sizes in bytes."""

    name: Name
    peer_url: Annotated[Url, BeforeValidator(_peer_url)]
    data_dir: Annotated[Path, BeforeValidator(_path)]
    admin_url: Annotated[Url, BeforeValidator(_url)] = Url(
        address=Address(host="127.0.0.1", port=9595)
    )
    metrics_addr: Annotated[Address, BeforeValidator(_address)] = Address(
        host="127.0.0.1", port=2728
    )
    initial_cluster: Annotated[Members, BeforeValidator(_initial_cluster)] = ()
    initial_cluster_state: Literal["new", "existing"] = "new"
    heartbeat_interval: Duration = 0.1
    election_timeout: Duration = 1.0
    reserve_data_size: Annotated[int, BeforeValidator(_size(GIGABYTE, RESERVE_BYTES_MAX))] = (
        20 * GIGABYTE
    )
    segment_size: Annotated[
        int, BeforeValidator(_size(1)), Field(ge=SEGMENT_BYTES_MIN, le=SEGMENT_BYTES_MAX)
    ] = SEGMENT_BYTES_DEFAULT
    log_dir: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    log_level: Annotated[str, BeforeValidator(_log_level)] = "info"
    cluster_key_file: Annotated[Path | None, BeforeValidator(_optional_path)] = None
    retain: RetainSection = RetainSection()
    reserve_overflow: Literal["stop", "exceed"] = "stop"
    at_rest: AtRestSection = AtRestSection()
    source: SourceSection | None = None
    server: ServerSection | None = None
    channels: Annotated[tuple[ChannelSection, ...], Field(max_length=CHANNELS_MAX)] = ()
    archive: ArchiveSection | None = None
    events: EventsSection | None = None
    tls: TlsSection = TlsSection()
    auth: AuthSection = AuthSection()

    @property
    def cluster(self) -> Members:
        """The initial members; this node alone if none are given."""
        return self.initial_cluster or ((self.name, (str(self.peer_url),)),)

    @property
    def peer_tls(self) -> PeerTlsOptions:
        return self.tls.peer or PeerTlsOptions()

    @property
    def server_tls(self) -> ServerTls:
        return self.tls.server or ServerTls()

    @property
    def admin_tls(self) -> AdminTls:
        return self.tls.admin or AdminTls()

    def tls_of(self, source: SourceSection | None) -> TlsOptions:
        """TLS options for a source: those of its own section, or the common ones."""
        own = source.tls if source is not None else None
        return own or self.tls.source or TlsOptions()

    @property
    def admin_listen(self) -> Address:
        """Where the admin API listens: only on loopback if it requires no login."""
        address = self.admin_url.address
        if address.is_loopback or not self.auth.is_open or self.auth.insecure:
            return address
        return Address(host="127.0.0.1", port=address.port)

    def retired(self) -> Iterator[str]:
        """Settings that are accepted and do nothing. Unlike warnings, they are not in a status."""
        if self.server is not None and self.server.workers:
            yield "server.workers: has no effect, the node serves all replicas itself; remove it"

    def warnings(self) -> Iterator[str]:
        """Settings that are valid but probably not intended."""
        if self.admin_listen != self.admin_url.address:
            yield (
                f"admin-url: without auth.token-file or auth.accounts the admin API listens on "
                f"{self.admin_listen} only (auth.insecure: true opens it to everybody)"
            )
        own = dict(self.initial_cluster).get(self.name, ())
        if len(self.initial_cluster) == 1 and len(own) > 1:
            yield (
                f"initial-cluster: {self.name} has all {len(own)} URLs, so this is a cluster of "
                "one member; nodes that belong together need a name each"
            )
        for source in filter(None, (self.source, *(each.source for each in self.channels))):
            for address in source.addrs:
                if not is_possible(address.host):
                    yield f"source.addrs: {address}: {IMPOSSIBLE_HOST}"
        if self.peer_tls.mode == "disabled":
            yield "tls.peer: what the members send each other is not encrypted"
        if self.auth.insecure and self.auth.is_open:
            yield "auth.insecure: anybody who reaches admin-url controls the cluster"


# Valid values for required keys, so that the other keys can be checked when one is missing.
_STAND_INS: Mapping[str, object] = {
    "name": "stand-in",
    "peer-url": "http://127.0.0.1:1",
    "data-dir": "/nonexistent",
}


# --- what several keys must keep together -------------------------------------------------------


def _together(config: Config) -> Iterator[tuple[tuple[str, ...], Problem]]:
    """Problems between several keys, each with the top-level keys involved."""
    if config.election_timeout < 5 * config.heartbeat_interval - 1e-9:
        yield (
            ("election-timeout", "heartbeat-interval"),
            Problem(
                key="election-timeout",
                message="must be at least 5 x heartbeat-interval "
                f"({format_duration(config.heartbeat_interval)})",
                got=format_duration(config.election_timeout),
            ),
        )
    if config.reserve_data_size < 2 * config.segment_size:
        yield (
            ("reserve-data-size", "segment-size"),
            Problem(
                key="reserve-data-size",
                message=f"must hold at least 2 segments (segment-size is {config.segment_size})",
                got=config.reserve_data_size,
            ),
        )
    yield from _cluster_together(config)
    yield from _at_rest_together(config)
    if config.source is not None:
        yield from _source_together(config, config.source)
    yield from _channels_together(config)
    files = {"ca": config.peer_tls.ca, "cert": config.peer_tls.cert, "key": config.peer_tls.key}
    missing = [name for name, path in files.items() if path is None]
    for name in missing if len(missing) < len(files) else ():
        message = "is required: tls.peer.ca, cert and key go together"
        yield ("tls",), Problem(key=f"tls.peer.{name}", message=message)
    if config.peer_tls.mode == "disabled" and not missing:
        yield ("tls",), Problem(key="tls.peer.cert", message="contradicts mode: disabled")
    if config.peer_tls.mode == "required" and config.cluster_key_file is None:
        message = "needs cluster-key-file: until there is a key, members cannot prove who they are"
        yield ("tls", "cluster-key-file"), Problem(key="tls.peer.mode", message=message)
    yield from _server_tls_together(config.server_tls)
    yield from _admin_tls_together(config)
    if config.server is not None and config.server.addr is not None and not config.server.user:
        yield (
            ("server",),
            Problem(key="server.user", message="is needed with server.addr"),
        )
    if config.server is not None and config.server.addr is None and config.server.user:
        yield ("server",), Problem(key="server.addr", message="is needed with server.user")
    if config.archive is not None and config.archive.endpoint and not config.archive.is_s3:
        yield (
            ("archive",),
            Problem(key="archive.endpoint", message="is only for s3://… in archive.to"),
        )
    if config.auth.read_token_file is not None and config.auth.token_file is None:
        yield (
            ("auth",),
            Problem(key="auth.token-file", message="is needed with auth.read-token-file"),
        )
    yield from _ports_together(config)


def _cluster_together(config: Config) -> Iterator[tuple[tuple[str, ...], Problem]]:
    if not config.initial_cluster:
        return
    members = dict(config.initial_cluster)
    keys = ("initial-cluster", "name", "peer-url")
    if config.name not in members:
        yield (
            keys,
            Problem(key="initial-cluster", message=f"does not name this node ({config.name})"),
        )
    elif str(config.peer_url) not in members[config.name]:
        yield (
            keys,
            Problem(
                key="initial-cluster",
                message=f"gives this node another URL than peer-url ({config.peer_url})",
                got=", ".join(members[config.name]),
            ),
        )


def _at_rest_together(config: Config) -> Iterator[tuple[tuple[str, ...], Problem]]:
    changed = config.at_rest.level not in {None, ZSTD_LEVEL_DEFAULT}
    if changed and config.at_rest.compress == "none":
        yield (
            ("at-rest",),
            Problem(key="at-rest.level", message="is only for compress: zstd"),
        )
    if config.at_rest.encrypt == "none":
        return
    keys = ("at-rest", "cluster-key-file", "data-dir")
    file = config.cluster_key_file
    if file is None:
        yield (
            keys,
            Problem(
                key="at-rest.encrypt",
                message="needs cluster-key-file: the key that the cluster makes for itself is kept "
                "in data-dir, next to the log that it would seal",
            ),
        )
    elif file.resolve().is_relative_to(config.data_dir.resolve()):
        yield (
            keys,
            Problem(
                key="cluster-key-file",
                message="must not be in data-dir, next to what at-rest.encrypt seals with it",
                got=str(file),
            ),
        )


def _channels_together(config: Config) -> Iterator[tuple[tuple[str, ...], Problem]]:
    names = [channel.name for channel in config.channels]
    for number, channel in enumerate(config.channels):
        if channel.name in names[:number]:
            problem = Problem(
                key=f"channels.{number}.name", message="is given twice", got=channel.name
            )
            yield ("channels",), problem
        if channel.source is not None:
            for _, found in _source_together(config, channel.source):
                key = f"channels.{number}.{found.key}"
                yield ("channels", "tls"), Problem(key=key, message=found.message, got=found.got)


def _source_together(
    config: Config, source: SourceSection
) -> Iterator[tuple[tuple[str, ...], Problem]]:
    if not source.addresses:
        yield ("source",), Problem(key="source.addr", message="is needed")
    if source.addr is not None and source.addrs:
        yield ("source",), Problem(key="source.addrs", message="give addr or addrs, not both")
    if not source.user:
        yield ("source",), Problem(key="source.user", message="is needed")
    if source.tls is not None and config.tls.source is not None:
        yield (
            ("source", "tls"),
            Problem(key="tls.source", message="is given as source.tls already"),
        )
    tls = config.tls_of(source)
    if (tls.cert is None) != (tls.key is None):
        yield ("source", "tls"), Problem(key="source.tls", message="cert and key go together")
    if tls.mode in {"verify-ca", "verify-identity"} and tls.ca is None:
        yield ("source", "tls"), Problem(key="source.tls.ca", message=f"is needed by {tls.mode}")


def _server_tls_together(tls: ServerTls) -> Iterator[tuple[tuple[str, ...], Problem]]:
    if (tls.cert is None) != (tls.key is None):
        missing, given = ("cert", "key") if tls.cert is None else ("key", "cert")
        message = f"is required with tls.server.{given}"
        yield ("tls",), Problem(key=f"tls.server.{missing}", message=message)
    if tls.require and not tls.is_offered:
        yield ("tls",), Problem(key="tls.server.require", message="contradicts mode: disabled")
    if tls.ca is not None and not tls.is_offered:
        yield ("tls",), Problem(key="tls.server.ca", message="contradicts mode: disabled")


def _admin_tls_together(config: Config) -> Iterator[tuple[tuple[str, ...], Problem]]:
    tls, keys = config.admin_tls, ("tls", "admin-url")
    if (tls.cert is None) != (tls.key is None):
        missing, given = ("cert", "key") if tls.cert is None else ("key", "cert")
        message = f"is required with tls.admin.{given}"
        yield ("tls",), Problem(key=f"tls.admin.{missing}", message=message)
    if tls.names and tls.cert is not None:
        message = "is for the cluster's own certificate; the one in tls.admin.cert has its names"
        yield ("tls",), Problem(key="tls.admin.names", message=message)
    host = config.admin_url.address.host
    if config.admin_url.is_secure and not host.isascii():
        message = "a certificate names hosts in ASCII: write it as xn--..."
        yield ("admin-url",), Problem(key="admin-url", message=message, got=host)
    if config.tls.admin is not None and not config.admin_url.is_secure:
        message = f"needs TLS: write admin-url: https://{config.admin_url.address}"
        yield keys, Problem(key="tls.admin", message=message)


def _ports_together(config: Config) -> Iterator[tuple[tuple[str, ...], Problem]]:
    taken: dict[str, str] = {}
    listeners = [
        ("peer-url", config.peer_url.address),
        ("admin-url", config.admin_url.address),
        ("metrics-addr", config.metrics_addr),
    ]
    if config.server is not None and config.server.addr is not None:
        listeners.append(("server.addr", config.server.addr))
    for number, channel in enumerate(config.channels):
        if channel.server is not None:
            listeners.append((f"channels.{number}.server.addr", channel.server.addr))
    for key, address in listeners:
        if address.port == 0:
            continue
        other = taken.setdefault(str(address), key)
        if other != key:
            yield (
                (key.split(".", maxsplit=1)[0], other.split(".", maxsplit=1)[0]),
                Problem(key=key, message=f"is also the address of {other}", got=str(address)),
            )


# --- reading ------------------------------------------------------------------------------------


class _Loader(yaml.SafeLoader):
    """A SafeLoader that refuses repeated keys; PyYAML would take the last one."""


def _mapping(loader: _Loader, node: yaml.MappingNode) -> dict[Any, Any]:
    seen = set()
    for key_node, _ in node.value:
        key = loader.construct_object(key_node, deep=True)
        try:
            twice = key in seen
        except TypeError:
            twice = False
        if twice:
            raise yaml.constructor.ConstructorError(
                None, None, f"the key {key} is given twice", key_node.start_mark
            )
        seen.add(key if isinstance(key, (str, int, float)) else repr(key))
    loader.flatten_mapping(node)
    return loader.construct_mapping(node, deep=True)


_Loader.add_constructor(yaml.resolver.BaseResolver.DEFAULT_MAPPING_TAG, _mapping)


def _parse_yaml(text: str) -> object:
    try:
        return yaml.load(text, Loader=_Loader)  # noqa: S506 - a SafeLoader
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        where = f"line {mark.line + 1}, column {mark.column + 1}" if mark else "the file"
        message = f"not valid YAML: {error.problem or error.context}"
        raise ConfigError([Problem(key=where, message=message)]) from None
    except (yaml.YAMLError, ValueError, RecursionError) as error:
        first = str(error).split("\n", 1)[0]
        raise ConfigError([Problem(key="the file", message=f"not valid YAML: {first}")]) from None


def _key(location: tuple[int | str, ...]) -> str:
    return ".".join(str(part) for part in location)


def _shown(key: str, value: object) -> object:
    """The value as shown in a problem: scalars only, and no secrets."""
    if _SECRET_KEY.search(key) or isinstance(value, (dict, list)) or value is None:
        return None
    if isinstance(value, str) and _URL_WITH_PASSWORD.search(value):
        return None
    if isinstance(value, str) and len(value) > _SHOWN_CHARACTERS_MAX:
        return value[:_SHOWN_CHARACTERS_MAX] + "..."
    return value


def _problems(error: ValidationError) -> Iterator[Problem]:
    for detail in error.errors(include_url=False, include_context=True):
        key = _key(detail["loc"])
        match detail["type"]:
            case "missing":
                yield Problem(key=key, message="is required")
            case "extra_forbidden":
                yield Problem(key=key, message="unknown key", got=_shown(key, detail["input"]))
            case "value_error":
                message = str(detail["ctx"]["error"])
                yield Problem(key=key, message=message, got=_shown(key, detail["input"]))
            case "model_type" | "model_attributes_type":
                yield Problem(key=key, message="must be a section of keys and values")
            case _:
                got = _shown(key, detail["input"])
                yield Problem(key=key, message=demand(detail["msg"]), got=got)


Check = Callable[[Config], Iterable[Problem]]
"""Finds further problems in a configuration, such as `credentials.secret_problems`."""


def parse(data: Mapping[str, object], *, joins: bool = False, check: Check | None = None) -> Config:
    """Validate the keys and values of one node; with `joins`, peer-url may be a wildcard.

    Raises ConfigError with every problem, including those that `check` finds.
    """
    context = {"joins": joins}
    found: list[Problem] = []
    sound = {str(key): value for key, value in data.items()}
    # An empty section or value (`source:`) counts as not given.
    sound = {key: value for key, value in sound.items() if value is not None}
    bad: set[str] = set()
    config: Config | None = None
    try:
        config = Config.model_validate(sound, context=context)
    except ValidationError as error:
        found.extend(_problems(error))
        bad = {str(detail["loc"][0]) for detail in error.errors() if detail["loc"]}
        rest = {key: value for key, value in sound.items() if key not in bad}
        stand_ins = {key: value for key, value in _STAND_INS.items() if key not in rest}
        bad |= stand_ins.keys()
        partial = Config.model_validate(rest | stand_ins, context=context)
    else:
        partial = config
    found.extend(problem for keys, problem in _together(partial) if not bad & set(keys))
    if check is not None:
        found.extend(each for each in check(partial) if each.key.partition(".")[0] not in bad)
    if found or config is None:
        raise ConfigError(found)
    return config


def parse_text(text: str, *, joins: bool = False, check: Check | None = None) -> Config:
    """Validate a YAML document, as `parse`. Raises ConfigError with every problem."""
    data = _parse_yaml(text)
    if data is None:
        data = {}
    if not isinstance(data, dict):
        raise ConfigError([Problem(key="the file", message="must be a mapping of keys and values")])
    return parse(data, joins=joins, check=check)


def load(path: Path, *, joins: bool = False, check: Check | None = None) -> Config:
    """Read and validate a file, as `parse`.

    Raises ConfigError with every problem, also for an unreadable file.
    """
    try:
        with path.open("rb") as file:
            raw = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise ConfigError([Problem(key=str(path), message=str(error.strerror))]) from error
    if len(raw) > FILE_BYTES_MAX:
        raise ConfigError(
            [Problem(key=str(path), message=f"is larger than {FILE_BYTES_MAX} bytes")]
        )
    try:
        text = raw.decode()
    except UnicodeDecodeError:
        raise ConfigError([Problem(key=str(path), message="is not text in UTF-8")]) from None
    return parse_text(text, joins=joins, check=check)


def keys(model: type[BaseModel] = Config, prefix: str = "") -> Iterator[str]:
    """Every key with its section, such as `source.user`; for checks of the documentation."""
    for name, field in model.model_fields.items():
        key = prefix + (field.alias or name)
        yield key
        for inner in getattr(field.annotation, "__args__", (field.annotation,)):
            if isinstance(inner, type) and issubclass(inner, _Model):
                yield from keys(inner, key + ".")
