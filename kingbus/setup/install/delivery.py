"""Decides which files of a bundle replace those that a machine has. No I/O.

The site owns the secrets and a few keys of the node's configuration, and a higher revision replaces them. Everything
else belongs to the operator from the first installation on.
"""

import json
import re
from collections.abc import Collection
from dataclasses import asdict, dataclass, replace
from typing import Final, Self

from kingbus.setup.folder.bundle import (
    ADMIN_PASSWORD,
    CLUSTER_KEY,
    GUARD_CA,
    GUARD_PASSWORD,
    GUARD_TOKEN,
    NODE_CONFIG,
    Bundle,
)
from kingbus.setup.folder.contents import merge_secret_file, parse_config, set_key
from kingbus.setup.folder.site import SetupError

RECORD: Final = "etc/kingbus/installed-revisions"
_LOGINS: Final = (GUARD_PASSWORD, GUARD_TOKEN)
_SECRETS: Final = (CLUSTER_KEY, ADMIN_PASSWORD, GUARD_CA, *_LOGINS)


@dataclass(frozen=True, slots=True, kw_only=True)
class Delivery:
    """The highest revisions that a machine has seen, and the files of them that it is still `owed`.

    This is saved before the first file and after the last, so that a repetition takes no old file for an edited one.
    """

    revision: int = 0
    secrets_revision: int = 0
    owed: tuple[str, ...] = ()

    @classmethod
    def parse(cls, data: bytes | None, *, what: str) -> Self:
        if data is None:
            return cls()
        try:
            found = json.loads(data)
            owed = tuple(map(str, found["owed"]))
            return cls(revision=int(found["revision"]), secrets_revision=int(found["secrets_revision"]), owed=owed)
        except ValueError, KeyError, TypeError, OverflowError, RecursionError:
            raise SetupError(f"{what} is damaged", hint="delete it, and install the site's current bundle") from None

    def encode(self) -> bytes:
        return f"{json.dumps(asdict(self))}\n".encode()

    def begin(self, bundle: Bundle) -> Self:
        """Add what a bundle brings. Raises SetupError if it would undo a later one."""
        has_new_secrets = bundle.secrets_revision > self.secrets_revision
        is_unfinished = NODE_CONFIG in self.owed and bundle.revision < self.revision and not has_new_secrets
        if bundle.secrets_revision < self.secrets_revision or is_unfinished:
            newer = "files" if is_unfinished else "secrets"
            raise SetupError(
                f"this bundle is outdated: {bundle.host} already has newer {newer}",
                hint="nothing was changed. Install the bundle from the site's current folder. If this bundle is from "
                f"that folder, {bundle.host} got its newer {newer} from a change of the site that was abandoned. In "
                "that case, run `kingbus setup update --new-secrets --as USER` on the current folder, and then the "
                "commands that it prints",
            )
        owed = {*self.owed, *(_SECRETS if has_new_secrets else ())}
        if bundle.revision > self.revision:
            owed |= {NODE_CONFIG, GUARD_CA}
        revision = max(self.revision, bundle.revision)
        return replace(self, revision=revision, secrets_revision=bundle.secrets_revision, owed=tuple(sorted(owed)))

    def finish(self, written: Collection[str]) -> Self:
        return replace(self, owed=tuple(name for name in self.owed if name not in written))

    def choose(self, name: str, given: bytes, installed: bytes) -> bytes:
        """Return what a file of the machine should hold. Raises KingbusError or UnicodeDecodeError."""
        # After a renewal, a newer bundle has the same login without the former ones.
        is_same_login = name in _LOGINS and GUARD_CA in self.owed and _first_line(given) == _first_line(installed)
        if name not in self.owed and not is_same_login:
            return installed
        if name == NODE_CONFIG:
            return _copy_site_keys(given.decode(), installed.decode()).encode()
        if name == CLUSTER_KEY and list_keys(given) and {*list_keys(given)} <= {*list_keys(installed)}:
            return installed  # a former key must not come first again
        return merge_secret_file(name, given, installed)


def list_keys(file: bytes) -> list[bytes]:
    return re.findall(rb"\b[0-9a-f]{64}\b", file.lower())


def differs(name: str, given: bytes, chosen: bytes) -> bool:
    """Return whether the machine's file has other settings than the bundle's, or another current secret."""
    if name == NODE_CONFIG:
        return parse_config(given.decode()) != parse_config(chosen.decode())
    return _first_line(given) != _first_line(chosen) if name in {CLUSTER_KEY, *_LOGINS} else given != chosen


def _first_line(data: bytes) -> bytes:
    return data.partition(b"\n")[0]


def _copy_site_keys(given: str, installed: str) -> str:
    keys, auth = parse_config(given), parse_config(installed).get("auth")
    for key, value in keys.items():
        if key.startswith("initial-cluster"):
            installed = set_key(installed, key, value)
    if isinstance(auth, dict) and "first-admin" in auth and isinstance(keys.get("auth"), dict):
        for key, value in keys["auth"].items():
            if key.startswith("first-admin"):
                installed = set_key(installed, key, value, section="auth")
    return installed
