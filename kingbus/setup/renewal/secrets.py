"""Puts new secrets into a folder, and later drops the former ones. No I/O."""

from dataclasses import replace
from typing import Any, Final

from kingbus.base.security.authority import TrustedAuthorities, drop_former_authorities, trusted_authorities_pem
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.setup.folder.contents import generate_password
from kingbus.setup.folder.folder import Folder
from kingbus.setup.folder.site import next_revision

_ACCOUNTS: Final = ("relay", "guard", "admin", "guard_admin")


def begin(folder: Folder, key_in_use: str = "") -> Folder:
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


def finish(folder: Folder) -> Folder:
    """Drop what the site no longer accepts.

    A machine keeps its former keys for its encrypted log. A new one needs none, not even to replay an old log.
    """
    key = replace(folder.keys, decrypt_only_keys=())
    ca = drop_former_authorities(folder.ca, TrustedAuthorities(secret=key).authority.fingerprint)
    return replace(folder, site=replace(folder.site, former=()), keys=key, ca=ca or trusted_authorities_pem(key, 1))
