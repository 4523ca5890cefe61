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
    AuthSection,
    Config,
    ServerTls,
    SourceSection,
)


def find_cross_setting_conflicts(config: Config) -> Iterator[tuple[tuple[str, ...], ConfigProblem]]:
    """Yield a problem for each violated rule that involves several configuration keys, such as an `election-timeout`
    that is too short for the `heartbeat-interval`. Each problem is paired with the top-level keys involved.
    """
    if config.election_timeout < 5 * config.heartbeat_interval - 1e-9:
        yield (
            ("election-timeout", "heartbeat-interval"),
            ConfigProblem(
                key="election-timeout",
                message=f"must be at least 5 x heartbeat-interval ({format_duration(config.heartbeat_interval)}), to "
                "avoid needless leader elections",
                invalid_value=format_duration(config.election_timeout),
            ),
        )
    # `reserve-data-size` must hold two Raft log files of `segment-size`. If `segment-size` is not configured, check
    # against its minimum, because the default shrinks to fit.
    segment = config.segment_size if "segment_size" in config.model_fields_set else SEGMENT_BYTES_MIN
    if config.reserve_data_size < 2 * segment:
        yield (
            ("reserve-data-size", "segment-size"),
            ConfigProblem(
                key="reserve-data-size",
                message=f"must hold at least 2 segments of {format_size(segment)}, the size of one Raft log file",
                invalid_value=config.reserve_data_size,
            ),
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
        yield ("tls",), ConfigProblem(key=f"tls.peer.{name}", message=message)
    if config.peer_tls.mode == "disabled" and not missing:
        yield ("tls",), ConfigProblem(key="tls.peer.cert", message="contradicts mode: disabled")
    if config.peer_tls.mode == "required" and config.cluster_key_file is None:
        message = "needs cluster-key-file: until there is a key, members cannot prove who they are"
        yield ("tls", "cluster-key-file"), ConfigProblem(key="tls.peer.mode", message=message)
    yield from _find_server_tls_problems(config.server_tls)
    yield from _find_admin_tls_problems(config)
    if (server := config.server) and server.addr and server.password_file and not server.user:
        yield (
            ("server",),
            ConfigProblem(
                key="server.user", message="is needed with server.password-file, as the user that has this password"
            ),
        )
    if config.server is not None and config.server.addr is None and config.server.user:
        yield (
            ("server",),
            ConfigProblem(
                key="server.addr", message="is needed with server.user, as the address on which to listen for replicas"
            ),
        )
    yield from _find_archive_problems(config)
    if config.auth.read_token_file is not None and config.auth.token_file is None:
        yield (
            ("auth",),
            ConfigProblem(
                key="auth.token-file",
                message="is needed with auth.read-token-file, because a read-only token requires an admin token too",
            ),
        )
    for problem in _find_first_admin_problems(config.auth):
        yield ("auth",), problem
    for problem in _find_user_problems(config):
        yield ("users",), problem
    yield from _find_duplicate_port_problems(config)


def _find_user_problems(config: Config) -> Iterator[ConfigProblem]:
    taken = {config.auth.first_admin: "is also auth.first-admin"}
    if config.server is not None:
        taken[config.server.user] = "is also server.user"
    taken |= {each.server.user: "is also a channel's server.user" for each in config.channels if each.server}
    for number, user in enumerate(config.users):
        key = f"users.{number}"
        if user.name in taken:
            yield ConfigProblem(key=f"{key}.name", message=taken[user.name], invalid_value=user.name)
        taken[user.name] = "is given twice"
        has_tokens, has_file = user.queries_login == AWS_IAM_LOGIN, user.queries_password_file is not None
        if not user.queries_as and (has_tokens or has_file):
            other = "queries-login" if has_tokens else "queries-password-file"
            yield ConfigProblem(key=f"{key}.queries-as", message=f"is needed with {other}")
        elif user.queries_as and has_tokens == has_file:
            message = "contradicts queries-login: aws-iam" if has_tokens else "is needed with queries-as"
            yield ConfigProblem(key=f"{key}.queries-password-file", message=message)


def _find_first_admin_problems(auth: AuthSection) -> Iterator[ConfigProblem]:
    name_key, file_key = "auth.first-admin", "auth.first-admin-password-file"
    if not auth.first_admin:
        if auth.first_admin_password_file is not None:
            yield ConfigProblem(key=name_key, message=f"is needed with {file_key}")
        return
    if not re.fullmatch(USER_NAME_PATTERN, auth.first_admin):
        message = f"must be a name of up to {USER_CHARACTERS_MAX} letters, digits and _ . @ -"
        yield ConfigProblem(key=name_key, message=message)
    if auth.first_admin_password_file is None:
        yield ConfigProblem(key=file_key, message=f"is needed with {name_key}")
    if auth.allows_anonymous_access:
        message = f"must be true with {name_key}, or the admin API would require no login"
        yield ConfigProblem(key="auth.accounts", message=message)


def _find_archive_problems(config: Config) -> Iterator[tuple[tuple[str, ...], ConfigProblem]]:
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
            yield ("archive",), ConfigProblem(key=f"archive.{key}", message=f"is only for {schemes} in archive.to")
    if kind is not DIRECTORY and archive.ca and archive.endpoint.lower().startswith("http://"):
        message = "needs https:// in archive.endpoint: with http://, nothing is verified"
        yield ("archive",), ConfigProblem(key="archive.ca", message=message)


def _find_initial_cluster_problems(config: Config) -> Iterator[tuple[tuple[str, ...], ConfigProblem]]:
    if not config.initial_cluster:
        return
    members = dict(config.initial_cluster)
    keys = ("initial-cluster", "name", "peer-url")
    if config.name not in members:
        yield (
            keys,
            ConfigProblem(
                key="initial-cluster", message=f"does not name this node ({config.name}) among the cluster's members"
            ),
        )
    elif str(config.peer_url) not in members[config.name]:
        yield (
            keys,
            ConfigProblem(
                key="initial-cluster",
                message=f"lists another URL for this node than the node's peer-url ({config.peer_url})",
                invalid_value=", ".join(members[config.name]),
            ),
        )


def _find_at_rest_section_problems(config: Config) -> Iterator[tuple[tuple[str, ...], ConfigProblem]]:
    changed = config.at_rest.level not in {None, ZSTD_LEVEL_DEFAULT}
    if changed and config.at_rest.compress == "none":
        yield (
            ("at-rest",),
            ConfigProblem(key="at-rest.level", message="is only for compress: zstd, but at-rest.compress is none"),
        )
    if config.at_rest.encrypt == "none":
        return
    keys = ("at-rest", "cluster-key-file", "data-dir")
    file = config.cluster_key_file
    if file is None:
        yield (
            keys,
            ConfigProblem(
                key="at-rest.encrypt",
                message="needs cluster-key-file: otherwise the encryption key would be kept "
                "in data-dir, next to the log that it encrypts",
            ),
        )
    elif file.resolve().is_relative_to(config.data_dir.resolve()):
        yield (
            keys,
            ConfigProblem(
                key="cluster-key-file",
                message="must not be in data-dir, next to the log that at-rest.encrypt encrypts with it",
                invalid_value=str(file),
            ),
        )


def _find_channel_config_problems(config: Config) -> Iterator[tuple[tuple[str, ...], ConfigProblem]]:
    names = [channel.name for channel in config.channels]
    for number, channel in enumerate(config.channels):
        if channel.name in names[:number]:
            problem = ConfigProblem(key=f"channels.{number}.name", message="is given twice", invalid_value=channel.name)
            yield ("channels",), problem
        if (server := channel.server) and bool(server.user) != bool(server.password_file):
            key = f"channels.{number}.server.{'password-file' if server.user else 'user'}"
            message = "is required: user and password-file go together"
            yield ("channels",), ConfigProblem(key=key, message=message)
        if channel.source is not None:
            for _, found in _find_source_section_problems(config, channel.source):
                key = f"channels.{number}.{found.key}"
                yield (
                    ("channels", "tls"),
                    ConfigProblem(key=key, message=found.message, invalid_value=found.invalid_value),
                )


def _find_source_section_problems(
    config: Config, source: SourceSection
) -> Iterator[tuple[tuple[str, ...], ConfigProblem]]:
    if not source.addresses:
        yield ("source",), ConfigProblem(key="source.addr", message="is needed")
    if source.addr is not None and source.addrs:
        yield (
            ("source",),
            ConfigProblem(key="source.addrs", message="give the source's address in addr or addrs, not both"),
        )
    if not source.user:
        yield ("source",), ConfigProblem(key="source.user", message="is needed")
    if source.login == AWS_IAM_LOGIN and source.password_file is not None:
        yield ("source",), ConfigProblem(key="source.password-file", message="contradicts login: aws-iam")
    if source.tls is not None and config.tls.source is not None:
        yield (
            ("source", "tls"),
            ConfigProblem(
                key="tls.source",
                message="must not be set together with source.tls, because both configure TLS to the source",
            ),
        )
    tls = config.source_tls_options(source)
    if (tls.cert is None) != (tls.key is None):
        yield (
            ("source", "tls"),
            ConfigProblem(
                key="source.tls",
                message="cert and key go together: set both the client certificate and its key, or neither",
            ),
        )
    if tls.mode in {"verify-ca", "verify-identity"} and tls.ca is None:
        yield (("source", "tls"), ConfigProblem(key="source.tls.ca", message=f"is needed by {tls.mode}"))


def _find_server_tls_problems(tls: ServerTls) -> Iterator[tuple[tuple[str, ...], ConfigProblem]]:
    if (tls.cert is None) != (tls.key is None):
        missing, given = ("cert", "key") if tls.cert is None else ("key", "cert")
        message = f"is required with tls.server.{given}"
        yield ("tls",), ConfigProblem(key=f"tls.server.{missing}", message=message)
    if tls.ca is not None and not tls.is_tls_allowed:
        yield ("tls",), ConfigProblem(key="tls.server.ca", message="contradicts mode: disabled")


def _find_admin_tls_problems(config: Config) -> Iterator[tuple[tuple[str, ...], ConfigProblem]]:
    tls, keys = config.admin_tls, ("tls", "admin-url")
    if (tls.cert is None) != (tls.key is None):
        missing, given = ("cert", "key") if tls.cert is None else ("key", "cert")
        message = f"is required with tls.admin.{given}"
        yield ("tls",), ConfigProblem(key=f"tls.admin.{missing}", message=message)
    if tls.names and tls.cert is not None:
        message = "is for the cluster's own certificate; the one in tls.admin.cert has its names"
        yield ("tls",), ConfigProblem(key="tls.admin.names", message=message)
    host = config.admin_url.address.host
    if config.admin_url.is_https and not host.isascii():
        message = "a certificate names hosts in ASCII: write it as xn--..."
        yield ("admin-url",), ConfigProblem(key="admin-url", message=message, invalid_value=host)
    if config.tls.admin is not None and not config.admin_url.is_https:
        message = f"needs TLS: write admin-url: https://{config.admin_url.address}"
        yield keys, ConfigProblem(key="tls.admin", message=message)


def _find_duplicate_port_problems(config: Config) -> Iterator[tuple[tuple[str, ...], ConfigProblem]]:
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
                ConfigProblem(
                    key=key,
                    message=f"is also the address of {other}, and two listeners cannot share an address",
                    invalid_value=str(address),
                ),
            )
