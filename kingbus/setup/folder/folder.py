"""Holds the contents of a site's folder, and derives its bundles and HAProxy's file from the site.

A renewal puts new secrets into the folder, and later drops the former ones.
"""

import io
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, Self

from kingbus.base.security.authority import TrustedAuthorities, drop_former_authorities, trusted_authorities_pem
from kingbus.base.security.secrets import ClusterKeyring, SecretError
from kingbus.setup.folder import contents, folder_files, templates
from kingbus.setup.folder.bundle import Bundle
from kingbus.setup.folder.contents import generate_password
from kingbus.setup.folder.site import (
    CA_FILE,
    KEY_FILE,
    LOST_FOLDER_HINT,
    PROXY_FILE,
    RELAY_PROXY_FILE,
    SITE_FILE,
    TARGET_CA_FILE,
    SetupError,
    Site,
    next_revision,
)

PREVIOUS_PROXY_FILE: Final = f"{PROXY_FILE}.previous"
"""Keeps what the operator may have edited."""

_ACCOUNTS: Final = ("relay", "guard", "admin", "guard_admin")


@dataclass(frozen=True, slots=True, kw_only=True)
class Folder:
    """Change `site`, `keys` or `ca`, then call `regenerated` and `save`. All methods raise SetupError."""

    site: Site
    keys: ClusterKeyring
    ca: str = field(repr=False)
    """The authorities that verify the nodes, as PEM."""
    bundles: Mapping[str, Bundle]
    """By host. There is at least one."""
    target_ca: str = field(default="", repr=False)
    proxy: str = field(default="", repr=False)
    relay_proxy: str = field(default="", repr=False)
    """The proxy's file for connectors, if the site began as only a relay."""
    option_files: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The lines for the servers' `my.cnf`, by file name."""

    @classmethod
    def load(cls, path: Path) -> Self:
        site = Site.load(path)

        def text(name: str) -> str:
            return folder_files.read(path, name).decode(errors="replace")

        bundles = {
            node.host: Bundle.read(io.BytesIO(data), what=str(path / node.bundle_file))
            for node in site.nodes
            if (data := folder_files.read(path, node.bundle_file))
        }
        if not bundles:
            raise SetupError(f"{path} has no bundle", hint=LOST_FOLDER_HINT)
        names = [site.cnf_file(server, after=after) for server in site.servers for after in (False, True)]
        return cls(
            site=site,
            keys=parse_keys(text(KEY_FILE), what=str(path / KEY_FILE)),
            ca=text(CA_FILE),
            bundles=bundles,
            target_ca=text(TARGET_CA_FILE),
            proxy=text(PROXY_FILE),
            relay_proxy=text(RELAY_PROXY_FILE),
            option_files={name: lines for name in names if (lines := text(name))},
        )

    def regenerated(self) -> Self:
        """Make the bundles and HAProxy's file agree with the site. A new machine gets another one's settings."""
        model = max(self.bundles.values(), key=lambda each: each.revision)
        revision = next_revision(model.revision, self.site.revision)
        bundles = {}
        for node in self.site.nodes:
            before = self.bundles.get(node.host, model)
            built = contents.rebuild_bundle(before, self.site, node, key=self.keys, ca=self.ca)
            bundles[node.host] = before if built == before else replace(built, revision=revision)
        has_readers = self.site.kind.proxy_file == RELAY_PROXY_FILE or self.relay_proxy
        relay_proxy = templates.relay_proxy_config(self.site, self.relay_proxy) if has_readers else ""
        return replace(self, bundles=bundles, proxy=self.generate_proxy(), relay_proxy=relay_proxy)

    def generate_proxy(self) -> str:
        if self.site.kind.proxy_file != PROXY_FILE:
            return ""
        return templates.keep_proxy_ports(templates.proxy_config(self.site, self.ca), self.proxy)

    def save(self, path: Path, before: Folder | None) -> dict[str, bool]:
        """Write what differs from `before`, all or nothing. Return whether each changed file still exists."""
        old, new = before._files() if before else {}, self._files()  # noqa: SLF001
        changed = {name: new.get(name) for name in sorted(old | new) if old.get(name) != new.get(name)}
        data = {name: _encode(each) for name, each in changed.items()} | folder_files.missing_gitignore(path)
        previous = folder_files.read(path, PROXY_FILE)
        if PROXY_FILE in changed and previous and not (before and before.proxy == before.generate_proxy()):
            data[PREVIOUS_PROXY_FILE] = previous
        folder_files.write(path, data)
        return {name: bool(each) for name, each in data.items()}

    def _files(self) -> dict[str, str | Bundle]:
        files: dict[str, str | Bundle] = {
            SITE_FILE: self.site.to_json(),
            KEY_FILE: contents.format_keys(self.keys),
            CA_FILE: self.ca,
            TARGET_CA_FILE: self.target_ca,
            PROXY_FILE: self.proxy,
            RELAY_PROXY_FILE: self.relay_proxy,
            **self.option_files,
            **{node.bundle_file: self.bundles.get(node.host, "") for node in self.site.nodes},
        }
        return {name: each for name, each in files.items() if each}


def parse_keys(text: str, *, what: str) -> ClusterKeyring:
    try:
        return ClusterKeyring.from_peer_reply(bytes.fromhex(text))
    except ValueError, SecretError:
        raise SetupError(f"{what} is missing or damaged", hint=LOST_FOLDER_HINT) from None


def _encode(content: str | Bundle | None) -> bytes:
    return content.pack() if isinstance(content, Bundle) else (content or "").encode()


def begin_renewal(folder: Folder, key_in_use: str = "") -> Folder:
    """Generate all secrets anew, and keep each earlier one that may be in use.

    The cluster's present key, whose id is `key_in_use`, comes second, because a blank node joins with that one.
    """
    site, key = folder.site, ClusterKeyring.generate_random_key()
    former = [(name, getattr(site, name)) for name in _ACCOUNTS]
    new: dict[str, Any] = {name: replace(account, password=generate_password()) for name, account in former}
    revision = next_revision(site.secrets_revision, *(each.secrets_revision for each in folder.bundles.values()))
    return replace(
        folder,
        site=replace(site, former=(*site.former, *former), secrets_revision=revision, **new),
        keys=(folder.keys.with_current_key(key_in_use) or folder.keys).with_new_encryption_key(key),
        ca=trusted_authorities_pem(key, 1) + folder.ca,
    )


def finish_renewal(folder: Folder) -> Folder:
    """Drop what the site no longer accepts.

    A machine keeps its former keys for its encrypted log. A new one needs none, not even to replay an old log.
    """
    key = replace(folder.keys, decrypt_only_keys=())
    ca = drop_former_authorities(folder.ca, TrustedAuthorities(secret=key).authority.fingerprint)
    return replace(folder, site=replace(folder.site, former=()), keys=key, ca=ca or trusted_authorities_pem(key, 1))
