"""Reads the passwords, tokens and certificates that a node's configuration refers to, from files and environment
variables.

Both `kingbus config check` and a starting node use this module, while `kingbus.base.security.secrets` reads the cluster
key. This module must not depend on how the credentials are used.
"""

import os
import stat
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from kingbus.base.errors import ConfigProblem
from kingbus.base.inputs.archive_locations import CREDENTIALS_FILE_BYTES_MAX, S3
from kingbus.base.inputs.logins import PASSWORD_TOO_LONG_MESSAGE, is_password_too_long
from kingbus.base.inputs.text_files import TextFileError, read_normalized_text_file
from kingbus.base.security.certificate_files import (
    CaCertificateBundle,
    CertificateAndKey,
    CertificateError,
    read_ca_bundle,
    read_certificate_and_key,
    read_client_ca_bundle_with_crls,
)
from kingbus.base.security.reloaded_files import CertificateFileReloader
from kingbus.base.security.secrets import (
    ClusterKeyring,
    KeyFormatError,
    Secret,
    SecretError,
    read_secret_file,
    read_token_file,
)
from kingbus.base.texts import is_valid_utf8
from kingbus.cluster.storage.layout import CLUSTER_KEY_FILE, IDENTITY_FILE
from kingbus.daemon.config.model import AdminTls, ArchiveSection, Config, PeerTlsOptions, ServerTls
from kingbus.mysql.protocol import auth

SOURCE_PASSWORD_ENV_VARIABLE = "KINGBUS_SOURCE_PASSWORD"
SERVER_PASSWORD_ENV_VARIABLE = "KINGBUS_SERVER_PASSWORD"
S3_ACCESS_KEY_ENV_VARIABLE = "KINGBUS_ARCHIVE_ACCESS_KEY"
S3_SECRET_KEY_ENV_VARIABLE = "KINGBUS_ARCHIVE_SECRET_KEY"


@dataclass(frozen=True, slots=True, kw_only=True)
class ChannelCredentials:
    """The passwords of an additional (named) replication channel, for its source and for its replicas. Unlike the
    default channel's passwords, these cannot come from environment variables.
    """

    source_password: Secret | None = None
    server_password: Secret | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Credentials:
    """The credentials of a node. A field is None if neither a file nor the environment sets it."""

    source_password: Secret | None = None
    server_password: Secret | None = None
    token: Secret | None = None
    read_token: Secret | None = None
    first_admin_password: Secret | None = None
    archive_access_key: Secret | None = None
    archive_secret_key: Secret | None = None
    archive_keys: ClusterKeyring | None = None
    events_token: Secret | None = None
    server_pair: CertificateFileReloader[CertificateAndKey] | None = field(default=None, repr=False)
    """The certificate and key that the listeners present to replicas."""
    server_clients: CertificateFileReloader[CaCertificateBundle] | None = field(default=None, repr=False)
    """The CA certificates that verify the client certificates of replicas and other MySQL clients (`tls.server.ca`)."""
    admin_pair: CertificateFileReloader[CertificateAndKey] | None = field(default=None, repr=False)
    """The certificate and key that the admin API presents to its clients."""
    admin_clients: CertificateFileReloader[CaCertificateBundle] | None = field(default=None, repr=False)
    """The CA certificates that verify the client certificates of admin API clients (`tls.admin.client-ca`); None if
    that key is not set.
    """
    peer_pair: CertificateFileReloader[CertificateAndKey] | None = field(default=None, repr=False)
    """The certificate and key that this node presents to other members."""
    peer_authorities: CertificateFileReloader[CaCertificateBundle] | None = field(default=None, repr=False)
    """The CA certificates that verify the TLS certificates of the other cluster members (`tls.peer.ca`)."""
    channels: Mapping[str, ChannelCredentials] = field(default_factory=dict)
    password_warnings: tuple[str, ...] = ()

    def warnings(self) -> Iterator[str]:
        """Yield warnings about configured credentials that could be loaded but will probably not work, such as a
        password in quotes or a CA file that holds no CA certificate.
        """
        yield from self.password_warnings
        for files in (self.admin_clients, self.peer_authorities):
            if files is not None and not files.value.has_ca_or_self_signed_certificate:
                yield (
                    f"{files.key}: {files.value.path} has the certificate of a server or client, "
                    "not that of the authority that signs them"
                )
        for kept in (self.server_pair, self.admin_pair, self.peer_pair):
            if kept is not None and (unfit := kept.value.describe_missing_server_auth()):
                yield f"{kept.key}: {unfit}"
        if self.peer_pair is None or self.peer_authorities is None:
            return
        if refusal := self.peer_authorities.value.verification_problem(self.peer_pair.value):
            yield f"tls.peer: {refusal}; members with the same tls.peer.ca refuse this node's certificate"


def read_credentials(config: Config, environment: Mapping[str, str]) -> tuple[Credentials, list[ConfigProblem]]:
    """Read all passwords, tokens and certificates that the configuration refers to, and return them with a list of the
    problems found.

    The password for logging in to a source may be empty, but the password for replicas may not.
    """
    problems: list[ConfigProblem] = []
    warnings: list[str] = []

    def read_secret_from_file(key: str, path: Path, read: Callable[[Path], Secret] = read_secret_file) -> Secret | None:
        try:
            found = read(path)
        except SecretError as error:
            problems.append(ConfigProblem(key=key, message=error.explain()))
            return None
        if oddity := _password_warning(found.reveal()):
            warnings.append(f"{key}: {path} {oddity}")
        return found

    def password(
        key: str, path: Path | None, variable: str, read: Callable[[Path], Secret] = read_secret_file
    ) -> Secret | None:
        if path is not None:
            return read_secret_from_file(key, path, read)
        text = environment.get(variable)
        if text is not None and not is_valid_utf8(text):
            problems.append(ConfigProblem(key=key, message=f"{variable} is not valid UTF-8"))
            return None
        if text is not None and is_password_too_long(text):
            problems.append(ConfigProblem(key=key, message=f"{variable} {PASSWORD_TOO_LONG_MESSAGE}"))
            return None
        return Secret(text) if text is not None else None

    def read_source_password(key: str, path: Path) -> Secret | None:
        """Let a member that follows its files start without this one, since its log has the login."""
        if config.apply_changes and _has_started(config) and not os.access(path, os.R_OK):
            warnings.append(f"{key}: {path} is missing or unreadable; no login is changed")
            return None
        return read_secret_from_file(key, path)

    def token(key: str, path: Path | None) -> Secret | None:
        return read_secret_from_file(key, path, read_token_file) if path is not None else None

    source_password = server_password = None
    if config.source is not None:
        key, path = "source.password-file", config.source.password_file
        source_password = read_source_password(key, path) if path else password(key, None, SOURCE_PASSWORD_ENV_VARIABLE)
    if config.server is not None and config.server.addr is not None and config.server.user:
        key, path = "server.password-file", config.server.password_file
        server_password = password(key, path, SERVER_PASSWORD_ENV_VARIABLE)
        problems += _new_password_problems(key, server_password, path or SERVER_PASSWORD_ENV_VARIABLE)
        if server_password is None and path is None and SERVER_PASSWORD_ENV_VARIABLE not in environment:
            message = "is needed with server.user (or KINGBUS_SERVER_PASSWORD)"
            problems.append(ConfigProblem(key=key, message=message))
    channels = {}
    for number, channel in enumerate(config.channels):
        source, server = channel.source, channel.server
        key = f"channels.{number}.{{}}.password-file"
        of_source = source.password_file if source is not None else None
        channels[channel.name] = ChannelCredentials(
            source_password=read_source_password(key.format("source"), of_source) if of_source else None,
            server_password=read_secret_from_file(key.format("server"), server.password_file)
            if server and server.password_file
            else None,
        )
        if server is not None:
            given = channels[channel.name].server_password
            problems += _new_password_problems(key.format("server"), given, server.password_file)
    access_key = secret_key = None
    if config.archive is not None and config.archive.location.kind is S3:
        files = config.archive.access_key_file, config.archive.secret_key_file
        access_key = password("archive.access-key-file", files[0], S3_ACCESS_KEY_ENV_VARIABLE, read_token_file)
        secret_key = password("archive.secret-key-file", files[1], S3_SECRET_KEY_ENV_VARIABLE, read_token_file)
        problems += _find_s3_credential_problems(files, (access_key, secret_key))
    if config.archive is not None and config.archive.location.directory is None:
        problems += _find_store_problems(config.archive)
        # Only check the file here, because the SDKs take its path.
        _load_ca_file("archive.ca", config.archive.ca, problems, read=read_ca_bundle)
    admin_password = None
    if (path := _first_admin_password_file(config)) is not None:
        key = "auth.first-admin-password-file"
        admin_password = read_secret_from_file(key, path)
        problems += _new_password_problems(key, admin_password, path, who="administrators")
    credentials = Credentials(
        first_admin_password=admin_password,
        source_password=source_password,
        server_password=server_password,
        token=token("auth.token-file", config.auth.token_file),
        read_token=token("auth.read-token-file", config.auth.read_token_file),
        archive_access_key=access_key,
        archive_secret_key=secret_key,
        archive_keys=_load_archive_keys(config, problems),
        events_token=(token("events.token-file", config.events.token_file) if config.events else None),
        server_pair=_load_certificate_pair("tls.server", config.server_tls, problems),
        server_clients=_load_ca_file("tls.server.ca", config.server_tls.ca, problems),
        admin_pair=_load_certificate_pair("tls.admin", config.admin_tls, problems, host=config.admin_url.address.host),
        admin_clients=_load_ca_file("tls.admin.client-ca", config.admin_tls.client_ca, problems),
        peer_pair=_load_certificate_pair("tls.peer", config.peer_tls, problems, host=_peer_host(config)),
        peer_authorities=_load_ca_file("tls.peer.ca", config.peer_tls.ca, problems, read=read_ca_bundle),
        channels=channels,
        password_warnings=tuple(warnings),
    )
    return credentials, problems


def list_password_files(config: Config) -> dict[str, Path]:
    """Return the password files that a running node watches, by their keys."""
    files: dict[str, object] = {"source.password-file": config.source and config.source.password_file}
    if config.server is not None and config.server.user:
        files["server.password-file"] = config.server.password_file
    for channel in config.channels:
        files[f"channels.{channel.name}.source.password-file"] = channel.source and channel.source.password_file
        files[f"channels.{channel.name}.server.password-file"] = channel.server and channel.server.password_file
    for user in config.users:
        files[f"users.{user.name}.password-file"] = user.password_file
        files[f"users.{user.name}.queries-password-file"] = user.queries_password_file
    return {key: path for key, path in files.items() if isinstance(path, Path)}


def is_special_file(path: Path) -> bool:
    """Tell whether something other than a regular file is there, such as a pipe, whose reading may never end."""
    try:
        return not stat.S_ISREG(path.stat().st_mode)
    except OSError:
        return False


def read_watched_password(path: Path, *, may_be_empty: bool = False) -> Secret:
    """Read a password file that may change while the node runs. Raises SecretError."""
    if is_special_file(path):
        raise SecretError(f"{path} is not a regular file")
    password = read_secret_file(path)
    if not password and not may_be_empty:
        raise SecretError(f"{path} is empty")
    return password


def find_user_file_warnings(config: Config) -> Iterator[str]:
    """Yield a warning for each doubtful password file of `users`. A node starts without them."""
    for key, path in list_password_files(config).items():
        if key.startswith("users."):
            try:
                if oddity := _password_warning(read_watched_password(path).reveal()):
                    yield f"{key}: {path} {oddity}"
            except SecretError as error:
                yield f"{key}: {error.explain()}; the user is not created or changed"


def _first_admin_password_file(config: Config) -> Path | None:
    """Return the file to read, or None if it was deleted after the node's first start."""
    path = config.auth.first_admin_password_file
    return None if path is None or (_has_started(config) and not os.path.lexists(path)) else path


def _has_started(config: Config) -> bool:
    return os.path.lexists(config.data_dir / IDENTITY_FILE)


def read_archive_keys(path: Path) -> ClusterKeyring:
    """Read the binlog archive's encryption keys from `path`, which has the same format as the cluster key file. Raises
    SecretError.
    """
    return ClusterKeyring.load(path, "archive key")


def _load_archive_keys(config: Config, problems: list[ConfigProblem]) -> ClusterKeyring | None:
    if config.archive is None or config.archive.encrypt is None:
        return None
    try:
        return read_archive_keys(config.archive.encrypt.key_file)
    except SecretError as error:
        problems.append(ConfigProblem(key="archive.encrypt.key-file", message=error.explain()))
        return None


def _password_warning(secret: str) -> str:
    """Describe anything in a password that is allowed but probably unintended, or return ""."""
    if not secret:
        return "is empty, so no password is used to log in"
    if secret != secret.strip():
        return "has a space at the start or end of its first line, which counts as part of the password"
    if len(secret) > 1 and {secret[0], secret[-1]} <= set("\"'\u2018\u2019\u201c\u201d"):
        return "has quotes around its first line, which count as part of the password or token"
    if not secret.isprintable():
        return "has an invisible character in its first line, which counts as part of the password"
    return ""


def _new_password_problems(
    key: str, password: Secret | None, origin: object, *, who: str = "replicas"
) -> Iterator[ConfigProblem]:
    """Yield a problem if the password for an account of the relay is empty or not acceptable."""
    if password is None:
        return
    if not password:
        yield ConfigProblem(key=key, message=f"{origin} is empty, and {who} need a password")
        return
    try:
        auth.validate_new_password(password.reveal().encode())
    except auth.PasswordHashError as error:
        yield ConfigProblem(key=key, message=f"{origin}: {error}")


def stored_cluster_key_problems(config: Config) -> Iterator[ConfigProblem]:
    """Yield a problem if the file in data-dir that holds the cluster's shared secret key exists but cannot be loaded.

    The node cannot recover from that by itself: without the key it has no TLS certificate, so the other members would
    refuse to send it the key again.
    """
    path = config.data_dir / CLUSTER_KEY_FILE
    if config.cluster_key_file is not None or not os.path.lexists(path):
        return
    try:
        ClusterKeyring.load(path)
    except KeyFormatError as error:
        message = f"{error} (copy {CLUSTER_KEY_FILE} from another member, with mode 0600)"
        yield ConfigProblem(key="data-dir", message=message)
    except SecretError as error:
        yield ConfigProblem(key="data-dir", message=error.explain())


def _find_store_problems(archive: ArchiveSection) -> Iterator[ConfigProblem]:
    """Check that the store's SDK is installed, and that it will find its file of credentials."""
    if advice := archive.location.kind.describe_missing_extra():
        yield ConfigProblem(key="archive.to", message=advice)
    if (path := archive.credentials_file) is not None:
        try:
            if not read_normalized_text_file(path, CREDENTIALS_FILE_BYTES_MAX).strip():
                yield ConfigProblem(key="archive.credentials-file", message=f"{path} is empty")
        except TextFileError as error:
            # Every Azure login has an equals sign, and Google's JSON has a brace.
            may_be_secret = "=" in str(path) or "{" in str(path)
            message = f"must name a file, not hold the login itself: {error}" if may_be_secret else f"{path}: {error}"
            yield ConfigProblem(key="archive.credentials-file", message=message)


def _find_s3_credential_problems(
    files: tuple[Path | None, Path | None], found: tuple[Secret | None, Secret | None]
) -> Iterator[ConfigProblem]:
    """Yield a problem if only one of the S3 access key and secret key is configured, or if either is empty.

    Configuring neither is valid, because the machine's IAM role is then used. Unreadable files are reported elsewhere.
    """
    if found == (None, None) and files == (None, None):
        return
    variables = (S3_ACCESS_KEY_ENV_VARIABLE, S3_SECRET_KEY_ENV_VARIABLE)
    for name, other, file, secret, variable in zip(
        ("access", "secret"), ("secret", "access"), files, found, variables, strict=True
    ):
        if secret is None and file is None:
            message = f"is needed with archive.{other}-key-file (or {variable})"
            yield ConfigProblem(key=f"archive.{name}-key-file", message=message)
        elif secret is not None and not secret:
            message = f"{file or variable} is empty"
            yield ConfigProblem(key=f"archive.{name}-key-file", message=message)


def find_secret_loading_problems(config: Config, environment: Mapping[str, str]) -> list[ConfigProblem]:
    """Try to load every password, token, certificate and key that a starting node would load, and return the problems
    found.
    """
    credentials, problems = read_credentials(config, environment)
    now = datetime.now(UTC)
    problems += stored_cluster_key_problems(config)
    problems += _find_certificate_expiry_problems(credentials, now)
    problems += _source_tls_problems(config, now)
    if config.cluster_key_file is not None:
        try:
            ClusterKeyring.load(config.cluster_key_file)
        except SecretError as error:
            problems.append(ConfigProblem(key="cluster-key-file", message=error.explain()))
    return problems


def _load_certificate_pair(
    key: str, tls: ServerTls | AdminTls | PeerTlsOptions, problems: list[ConfigProblem], *, host: str = ""
) -> CertificateFileReloader[CertificateAndKey] | None:
    """Load the certificate and private key that a TLS section of the configuration names, or return None if it names
    none. If the files are unusable, or the certificate is not valid for `host`, add the error to `problems` and return
    None.
    """
    if tls.cert is None or tls.key is None:
        return None
    cert, private = tls.cert, tls.key

    def read() -> CertificateAndKey:
        pair = read_certificate_and_key(cert, private)
        if host:
            pair.check_valid_for_host(host)
        return pair

    def invalid(pair: CertificateAndKey, now: datetime) -> str:
        return pair.validity_problem(now) or pair.describe_missing_server_auth()

    try:
        return CertificateFileReloader(key, (cert, private), read, invalid)
    except CertificateError as error:
        problems.append(_certificate_problem(key, error))
        return None


def _peer_host(config: Config) -> str:
    """Return the host that other members dial, or "" if peer-url is a wildcard."""
    address = config.peer_url.address
    return "" if address.is_wildcard else address.host


def _load_ca_file(
    key: str,
    path: Path | None,
    problems: list[ConfigProblem],
    *,
    read: Callable[[Path], CaCertificateBundle] = read_client_ca_bundle_with_crls,
) -> CertificateFileReloader[CaCertificateBundle] | None:
    """Load the CA file at `path`, if one is configured, and add any error to `problems`."""
    if path is None:
        return None
    try:
        return CertificateFileReloader(key, (path,), partial(read, path), CaCertificateBundle.validity_problem)
    except CertificateError as error:
        problems.append(ConfigProblem(key=key, message=str(error)))
        return None


def _certificate_problem(key: str, error: CertificateError) -> ConfigProblem:
    return ConfigProblem(key=f"{key}.{error.part}" if error.part else key, message=str(error))


def _find_certificate_expiry_problems(credentials: Credentials, now: datetime) -> Iterator[ConfigProblem]:
    """Yield a configuration problem for each TLS certificate that has expired or is not valid yet.

    A node starts despite these problems, because its other connections may still work.
    """
    kept: tuple[
        CertificateFileReloader[CertificateAndKey] | CertificateFileReloader[CaCertificateBundle] | None, ...
    ] = (
        credentials.server_pair,
        credentials.server_clients,
        credentials.admin_pair,
        credentials.admin_clients,
        credentials.peer_pair,
        credentials.peer_authorities,
    )
    for files in kept:
        if files is not None and (message := files.value.validity_problem(now)):
            yield ConfigProblem(key=files.key, message=message)


def _source_tls_problems(config: Config, now: datetime) -> Iterator[ConfigProblem]:
    """Yield problems with the CA and client certificate files for TLS connections to source servers. A running node
    reads these files only when it connects, so errors would otherwise show up late.
    """
    sections = [("source", config.source)] if config.source is not None else []
    sections += [
        (f"channels.{number}.source", channel.source)
        for number, channel in enumerate(config.channels)
        if channel.source is not None
    ]
    for name, section in sections:
        tls = config.source_tls_options(section)
        key = f"{name}.tls" if section.tls is not None else "tls.source"
        try:
            found: list[CertificateAndKey | CaCertificateBundle] = []
            if tls.ca is not None:
                found.append(read_ca_bundle(tls.ca))
            if tls.cert is not None and tls.key is not None:
                found.append(read_certificate_and_key(tls.cert, tls.key))
        except CertificateError as error:
            yield _certificate_problem(key, error)
            continue
        yield from (
            ConfigProblem(key=key, message=message) for each in found if (message := each.validity_problem(now))
        )
