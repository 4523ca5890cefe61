"""Packs and reads a bundle: a tar file with the plain files of one machine's node and guard.

Paths are relative to the machine's root, and the files name each other by absolute paths. A bundle is read by root, so
the reader takes only regular files with known names, and ignores their modes.
"""

import io
import json
import tarfile
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import IO, Final, Self

from kingbus.daemon.config import installed
from kingbus.setup.folder.site import SetupError

MANIFEST: Final = "manifest.json"
NODE_CONFIG: Final = installed.NODE_CONFIG
CLUSTER_KEY: Final = installed.CLUSTER_KEY
ADMIN_PASSWORD: Final = "etc/kingbus/first-admin.password"
ARCHIVE_ACCESS_KEY: Final = "etc/kingbus/archive.access"
ARCHIVE_SECRET_KEY: Final = "etc/kingbus/archive.secret"
ARCHIVE_CREDENTIALS: Final = "etc/kingbus/archive.credentials"
ARCHIVE_CA: Final = "etc/kingbus/archive-ca.pem"
SOURCE_CA: Final = installed.SOURCE_CA
RELAY_ONLY: Final = "etc/kingbus/relay-only.json"
"""Keeps the guard away, and has what a lost folder would otherwise learn from the guard's files."""
NODE_UNIT: Final = "etc/systemd/system/kingbus.service"
GUARD_ENVIRONMENT: Final = "etc/kingbus-guard/environment"
GUARD_PASSWORD: Final = "etc/kingbus-guard/password"
GUARD_TOKEN: Final = "etc/kingbus-guard/token"
GUARD_CA: Final = "etc/kingbus-guard/ca.pem"
GUARD_TARGET_CA: Final = "etc/kingbus-guard/servers-ca.pem"
GUARD_UNIT: Final = "etc/systemd/system/kingbus-guard.service"

MODES: Final = {
    NODE_CONFIG: 0o644,
    CLUSTER_KEY: 0o600,
    ADMIN_PASSWORD: 0o600,
    ARCHIVE_ACCESS_KEY: 0o600,
    ARCHIVE_SECRET_KEY: 0o600,
    ARCHIVE_CREDENTIALS: 0o600,
    ARCHIVE_CA: 0o644,
    SOURCE_CA: 0o644,
    RELAY_ONLY: 0o644,
    NODE_UNIT: 0o644,
    GUARD_ENVIRONMENT: 0o644,
    GUARD_PASSWORD: 0o600,
    GUARD_TOKEN: 0o600,
    GUARD_CA: 0o644,
    GUARD_TARGET_CA: 0o644,
    GUARD_UNIT: 0o644,
}
"""Every file that a bundle may have, with the mode that it is installed with."""
OPTIONAL: Final = frozenset(
    {ARCHIVE_ACCESS_KEY, ARCHIVE_SECRET_KEY, ARCHIVE_CREDENTIALS, ARCHIVE_CA, SOURCE_CA, GUARD_TARGET_CA, RELAY_ONLY}
)
BYTES_MAX: Final = 4 << 20
_FORMAT: Final = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Bundle:
    host: str
    """The machine that the bundle is for."""
    cluster: str
    """The fingerprint of the cluster's first CA."""
    files: Mapping[str, bytes] = field(repr=False)
    revision: int = 0
    """Rises whenever `setup update` changes this machine's bundle."""
    secrets_revision: int = 0
    """Rises whenever the secrets in it change."""

    def pack(self) -> bytes:
        manifest = json.dumps(
            {
                "format": _FORMAT,
                "host": self.host,
                "cluster": self.cluster,
                "revision": self.revision,
                "secrets_revision": self.secrets_revision,
            }
        )
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w", format=tarfile.USTAR_FORMAT) as tar:
            # The manifest comes last, so that a bundle that was cut off lacks it.
            for name, data in {**self.files, MANIFEST: f"{manifest}\n".encode()}.items():
                entry = tarfile.TarInfo(name)
                entry.size, entry.mode = len(data), MODES.get(name, 0o644)
                entry.mtime = int(time.time())
                tar.addfile(entry, io.BytesIO(data))
        return packed.getvalue()

    @classmethod
    def read(cls, stream: IO[bytes], *, what: str) -> Self:
        """Read and check a bundle, which errors call `what`. Raises SetupError or OSError."""
        try:
            files = _unpack(stream.read(BYTES_MAX + 1))
            host, cluster, revision, secrets_revision = _parse_manifest(files.pop(MANIFEST))
        except ValueError as error:
            raise SetupError(
                f"{what} is not a usable bundle: {error}", hint="give a HOST.bundle that `kingbus setup prepare` wrote"
            ) from None
        return cls(host=host, cluster=cluster, files=files, revision=revision, secrets_revision=secrets_revision)


def _unpack(data: bytes) -> dict[str, bytes]:
    if not data:
        raise ValueError("it is empty")
    if len(data) > BYTES_MAX:
        raise ValueError(f"it is larger than {BYTES_MAX >> 20} MB")
    known = {MANIFEST, *MODES}
    files: dict[str, bytes] = {}
    try:
        with tarfile.open(fileobj=io.BytesIO(data), mode="r:") as tar:
            for entry in tar:
                # `tar -c .` adds the prefix and the folders when somebody packs a bundle again.
                name = entry.name.removeprefix("./")
                if entry.isdir():
                    continue
                if name not in known:
                    raise ValueError(f"it has the unexpected file {name[:100]!r}")
                if name in files:
                    raise ValueError(f"it has {name} twice")
                if not entry.isreg() or entry.issparse() or not 0 <= entry.size <= BYTES_MAX:
                    raise ValueError(f"{name} is not a plain file")
                content = tar.extractfile(entry)
                assert content is not None
                files[name] = content.read()
    except tarfile.TarError, OverflowError, RecursionError:
        raise ValueError("it is no tar file, or was cut off") from None
    if missing := sorted(known - OPTIONAL - set(files)):
        raise ValueError(f"it lacks {missing[0]}")
    return files


def _parse_manifest(data: bytes) -> tuple[str, str, int, int]:
    try:
        manifest = json.loads(data)
    except ValueError, RecursionError:
        manifest = None
    match manifest:
        case {"format": number} if number != _FORMAT:
            raise ValueError("another release of kingbus wrote it")
        case {"format": _, "host": str(host), "cluster": str(cluster)} if host and cluster:
            match manifest.get("revision", 0), manifest.get("secrets_revision", 0):
                case int(revision), int(secrets_revision):
                    return host, cluster, revision, secrets_revision
    raise ValueError(f"{MANIFEST} is damaged")
