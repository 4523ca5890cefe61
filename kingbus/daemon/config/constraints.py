"""Checks the conditions that involve several keys of a configuration."""

import re
from collections.abc import Iterator

from kingbus.base.errors import ConfigProblem
from kingbus.base.inputs.archive_locations import DIRECTORY, OBJECT_STORES
from kingbus.base.inputs.logins import AWS_IAM_LOGIN, USER_CHARACTERS_MAX, USER_NAME_PATTERN
from kingbus.base.inputs.units import format_duration, format_size
from kingbus.daemon.config.model import (
    SEGMENT_BYTES_MIN,
    ZSTD_LEVEL_DEFAULT,
    AdminTls,
    AuthSection,
    Config,
    ServerTls,
    SourceSection,
)

Conflict = tuple[tuple[str, ...], ConfigProblem]
"""A problem, after the top-level keys that it involves."""


def _conflict(key: str, message: str, invalid_value: object = None, *, also: tuple[str, ...] = ()) -> Conflict:
    """Build the conflict at `key`. `also` are the top-level keys involved besides its own."""
    return (key.partition(".")[0], *also), ConfigProblem(key=key, message=message, invalid_value=invalid_value)


def find_cross_setting_conflicts(config: Config) -> Iterator[Conflict]:
    """Yield a problem for each violated rule that involves several configuration keys, such as an `election-timeout`
    that is too short for the `heartbeat-interval`. Each problem is paired with the top-level keys involved.
    """
    if config.election_timeout < 5 * config.heartbeat_interval - 1e-9:
        yield _conflict(
            "election-timeout",
            f"must be at least 5 x heartbeat-interval ({format_duration(config.heartbeat_interval)}), to "
            "avoid needless leader elections",
            format_duration(config.election_timeout),
            also=("heartbeat-interval",),
        )
    # `reserve-data-size` must hold two Raft log files of `segment-size`. If `segment-size` is not configured, check
    # against its minimum, because the default shrinks to fit.
    segment = config.segment_size if "segment_size" in config.model_fields_set else SEGMENT_BYTES_MIN
    if config.reserve_data_size < 2 * segment:
        yield _conflict(
            "reserve-data-size",
            f"must hold at least 2 segments of {format_size(segment)}, the size of one Raft log file",
            config.reserve_data_size,
            also=("segment-size",),
        )
    yield from _find_initial_cluster_problems(config)
    yield from _find_at_rest_section_problems(config)
    if config.source is not None:
        yield from _find_source_section_problems(config, config.source)
    yield from _find_channel_config_problems(config)
    files = {"ca": config.peer_tls.ca, "cert": config.peer_tls.cert, "key": config.peer_tls.key}
    missing = [name for name, path in files.items() if path is None]
    for name in missing if len(missing) < len(files) else ():
        message = "is required: tls.peer.ca, cert and key go together"
        yield _conflict(f"tls.peer.{name}", message)
    if config.peer_tls.mode == "disabled" and not missing:
        yield _conflict("tls.peer.cert", "contradicts mode: disabled")
    if config.peer_tls.mode == "required" and config.cluster_key_file is None:
        message = "needs cluster-key-file: until there is a key, members cannot prove who they are"
        yield _conflict("tls.peer.mode", message, also=("cluster-key-file",))
    yield from _find_server_tls_problems(config.server_tls)
    yield from _find_admin_tls_problems(config)
    if (server := config.server) and server.addr and server.password_file and not server.user:
        yield _conflict("server.user", "is needed with server.password-file, as the user that has this password")
    if config.server is not None and config.server.addr is None and config.server.user:
        yield _conflict("server.addr", "is needed with server.user, as the address on which to listen for replicas")
    yield from _find_archive_problems(config)
    if config.auth.read_token_file is not None and config.auth.token_file is None:
        yield _conflict(
            "auth.token-file",
            "is needed with auth.read-token-file, because a read-only token requires an admin token too",
        )
    yield from _find_first_admin_problems(config.auth)
    yield from _find_user_problems(config)
    yield from _find_duplicate_port_problems(config)


def _find_user_problems(config: Config) -> Iterator[Conflict]:
    taken = {config.auth.first_admin: "is also auth.first-admin"}
    if config.server is not None:
        taken[config.server.user] = "is also server.user"
    taken |= {each.server.user: "is also a channel's server.user" for each in config.channels if each.server}
    for number, user in enumerate(config.users):
        key = f"users.{number}"
        if user.name in taken:
            yield _conflict(f"{key}.name", taken[user.name], user.name)
        taken[user.name] = "is given twice"
        has_tokens, has_file = user.queries_login == AWS_IAM_LOGIN, user.queries_password_file is not None
        if not user.queries_as and (has_tokens or has_file):
            other = "queries-login" if has_tokens else "queries-password-file"
            yield _conflict(f"{key}.queries-as", f"is needed with {other}")
        elif user.queries_as and has_tokens == has_file:
            message = "contradicts queries-login: aws-iam" if has_tokens else "is needed with queries-as"
            yield _conflict(f"{key}.queries-password-file", message)


def _find_first_admin_problems(auth: AuthSection) -> Iterator[Conflict]:
    name_key, file_key = "auth.first-admin", "auth.first-admin-password-file"
    if not auth.first_admin:
        if auth.first_admin_password_file is not None:
            yield _conflict(name_key, f"is needed with {file_key}")
        return
    if not re.fullmatch(USER_NAME_PATTERN, auth.first_admin):
        message = f"must be a name of up to {USER_CHARACTERS_MAX} letters, digits and _ . @ -"
        yield _conflict(name_key, message)
    if auth.first_admin_password_file is None:
        yield _conflict(file_key, f"is needed with {name_key}")
    if auth.allows_anonymous_access:
        message = f"must be true with {name_key}, or the admin API would require no login"
        yield _conflict("auth.accounts", message)


def _find_archive_problems(config: Config) -> Iterator[Conflict]:
    archive = config.archive
    if archive is None:
        return
    kind = archive.location.kind
    given: dict[str, object] = {"endpoint": archive.endpoint, "ca": archive.ca}
    given["credentials-file"] = archive.credentials_file
    if kind is not DIRECTORY:  # A directory has always ignored these.
        given |= {"access-key-file": archive.access_key_file, "secret-key-file": archive.secret_key_file}
    for key, value in given.items():
        if value and key not in kind.keys:
            schemes = ", ".join(f"{each.scheme}://…" for each in OBJECT_STORES if key in each.keys)
            yield _conflict(f"archive.{key}", f"is only for {schemes} in archive.to")
    if kind is not DIRECTORY and archive.ca and archive.endpoint.lower().startswith("http://"):
        message = "needs https:// in archive.endpoint: with http://, nothing is verified"
        yield _conflict("archive.ca", message)


def _find_initial_cluster_problems(config: Config) -> Iterator[Conflict]:
    if not config.initial_cluster:
        return
    members = dict(config.initial_cluster)
    if config.name not in members:
        yield _conflict(
            "initial-cluster",
            f"does not name this node ({config.name}) among the cluster's members",
            also=("name", "peer-url"),
        )
    elif str(config.peer_url) not in members[config.name]:
        yield _conflict(
            "initial-cluster",
            f"lists another URL for this node than the node's peer-url ({config.peer_url})",
            ", ".join(members[config.name]),
            also=("name", "peer-url"),
        )


def _find_at_rest_section_problems(config: Config) -> Iterator[Conflict]:
    changed = config.at_rest.level not in {None, ZSTD_LEVEL_DEFAULT}
    if changed and config.at_rest.compress == "none":
        yield _conflict("at-rest.level", "is only for compress: zstd, but at-rest.compress is none")
    if config.at_rest.encrypt == "none":
        return
    file = config.cluster_key_file
    if file is None:
        yield _conflict(
            "at-rest.encrypt",
            "needs cluster-key-file: otherwise the encryption key would be kept "
            "in data-dir, next to the log that it encrypts",
            also=("cluster-key-file", "data-dir"),
        )
    elif file.resolve().is_relative_to(config.data_dir.resolve()):
        yield _conflict(
            "cluster-key-file",
            "must not be in data-dir, next to the log that at-rest.encrypt encrypts with it",
            str(file),
            also=("at-rest", "data-dir"),
        )


def _find_channel_config_problems(config: Config) -> Iterator[Conflict]:
    names = [channel.name for channel in config.channels]
    for number, channel in enumerate(config.channels):
        if channel.name in names[:number]:
            yield _conflict(f"channels.{number}.name", "is given twice", channel.name)
        if (server := channel.server) and bool(server.user) != bool(server.password_file):
            key = f"channels.{number}.server.{'password-file' if server.user else 'user'}"
            yield _conflict(key, "is required: user and password-file go together")
        if channel.source is not None:
            for _, found in _find_source_section_problems(config, channel.source):
                yield _conflict(f"channels.{number}.{found.key}", found.message, found.invalid_value, also=("tls",))


def _find_source_section_problems(config: Config, source: SourceSection) -> Iterator[Conflict]:
    if not source.addresses:
        yield _conflict("source.addr", "is needed")
    if source.addr is not None and source.addrs:
        yield _conflict("source.addrs", "give the source's address in addr or addrs, not both")
    if not source.user:
        yield _conflict("source.user", "is needed")
    if source.login == AWS_IAM_LOGIN and source.password_file is not None:
        yield _conflict("source.password-file", "contradicts login: aws-iam")
    if source.tls is not None and config.tls.source is not None:
        yield _conflict(
            "tls.source",
            "must not be set together with source.tls, because both configure TLS to the source",
            also=("source",),
        )
    tls = config.source_tls_options(source)
    if (tls.cert is None) != (tls.key is None):
        yield _conflict(
            "source.tls",
            "cert and key go together: set both the client certificate and its key, or neither",
            also=("tls",),
        )
    if tls.mode in {"verify-ca", "verify-identity"} and tls.ca is None:
        yield _conflict("source.tls.ca", f"is needed by {tls.mode}", also=("tls",))


def _find_half_pair(section: str, tls: ServerTls | AdminTls) -> Iterator[Conflict]:
    if (tls.cert is None) != (tls.key is None):
        missing, given = ("cert", "key") if tls.cert is None else ("key", "cert")
        yield _conflict(f"{section}.{missing}", f"is required with {section}.{given}")


def _find_server_tls_problems(tls: ServerTls) -> Iterator[Conflict]:
    yield from _find_half_pair("tls.server", tls)
    if tls.ca is not None and not tls.is_tls_allowed:
        yield _conflict("tls.server.ca", "contradicts mode: disabled")


def _find_admin_tls_problems(config: Config) -> Iterator[Conflict]:
    tls = config.admin_tls
    yield from _find_half_pair("tls.admin", tls)
    if tls.names and tls.cert is not None:
        message = "is for the cluster's own certificate; the one in tls.admin.cert has its names"
        yield _conflict("tls.admin.names", message)
    host = config.admin_url.address.host
    if config.admin_url.is_https and not host.isascii():
        message = "a certificate names hosts in ASCII: write it as xn--..."
        yield _conflict("admin-url", message, host)
    if config.tls.admin is not None and not config.admin_url.is_https:
        message = f"needs TLS: write admin-url: https://{config.admin_url.address}"
        yield _conflict("tls.admin", message, also=("admin-url",))


def _find_duplicate_port_problems(config: Config) -> Iterator[Conflict]:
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
            message = f"is also the address of {other}, and two listeners cannot share an address"
            yield _conflict(key, message, str(address), also=(other.partition(".")[0],))
