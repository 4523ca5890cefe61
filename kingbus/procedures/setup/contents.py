"""Generates a site's accounts, and the files in each machine's bundle."""

import re
import secrets
import string
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import yaml

from kingbus.inputs.addresses import Address
from kingbus.procedures.setup import bundle, templates
from kingbus.procedures.setup.bundle import Bundle
from kingbus.procedures.setup.site import Account, Node, Site
from kingbus.security.authority import TrustedAuthorities
from kingbus.security.secrets import ClusterKeyring, Secret

RELAY_USER: Final = "kingbus_relay"
GUARD_USER: Final = "kingbus_guard"
_CHARACTER_CLASSES: Final = (string.ascii_lowercase, string.ascii_uppercase, string.digits, "-_.+")
_ARCHIVE_KEYS: Final = {
    bundle.ARCHIVE_ACCESS_KEY: "access-key-file",
    bundle.ARCHIVE_SECRET_KEY: "secret-key-file",
    bundle.ARCHIVE_CA: "ca",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Archive:
    """The nodes' section `archive`. `files` has the texts of its files, by path in a bundle."""

    to: str
    endpoint: str = ""
    region: str = ""
    files: Mapping[str, str] = field(default_factory=dict, repr=False)

    @property
    def is_s3(self) -> bool:
        return self.to.startswith("s3://")

    def section(self) -> dict[str, str]:
        keys = {"to": self.to, "endpoint": self.endpoint, "region": self.region}
        keys |= {_ARCHIVE_KEYS[path]: f"/{path}" for path in self.files}
        return {key: value for key, value in keys.items() if value}


def generate_password() -> Secret:
    """Generate a password for strict policies, of the 32 characters that replication allows."""
    rest = [secrets.choice(kind) for kind in _CHARACTER_CLASSES for _ in range(4)]
    rest += [secrets.choice(string.ascii_letters + string.digits) for _ in range(15)]
    secrets.SystemRandom().shuffle(rest)
    return Secret(secrets.choice(string.ascii_letters) + "".join(rest))


def generate_site(
    key: ClusterKeyring, *, flavor: str, servers: Sequence[Address], nodes: Sequence[Node], user: str, target_tls: str
) -> Site:
    admin = re.sub(r"[^A-Za-z0-9_.@-]", "_", user)[:32]
    return Site(
        cluster=TrustedAuthorities(secret=key).authority.fingerprint,
        flavor=flavor,
        servers=tuple(servers),
        nodes=tuple(nodes),
        relay=Account(RELAY_USER, generate_password()),
        guard=Account(GUARD_USER, generate_password()),
        admin=Account(admin, generate_password()),
        guard_admin=Account("guards" if admin == "guard" else "guard", generate_password()),
        target_tls=target_tls,
    )


def build_bundle(
    site: Site, node: Node, *, key: ClusterKeyring, ca: str, reserve: int, archive: Archive | None, target_ca: str
) -> Bundle:
    """Build a machine's bundle. `ca` and `target_ca` verify the nodes and the servers."""
    environment = {
        "KINGBUS_ADMIN": node.admin_url,
        "KINGBUS_CA": f"/{bundle.GUARD_CA}",
        "GUARD_OPTIONS": f"--as {site.guard.name}",
    }
    files = {
        bundle.NODE_CONFIG: _node_config(site, node, reserve, archive),
        bundle.CLUSTER_KEY: key.key.hex(),
        bundle.ADMIN_PASSWORD: site.admin.password.reveal(),
        bundle.NODE_UNIT: templates.read_template("kingbus.service"),
        **(archive.files if archive else {}),
        bundle.GUARD_PASSWORD: site.guard.password.reveal(),
        bundle.GUARD_TOKEN: site.guard_admin.token.reveal(),
        bundle.GUARD_CA: ca,
        bundle.GUARD_UNIT: templates.read_template("kingbus-guard.service"),
    }
    if site.target_tls != "preferred":
        environment["KINGBUS_TARGET_TLS"] = site.target_tls
    if target_ca:
        environment["KINGBUS_TARGET_TLS_CA"] = f"/{bundle.GUARD_TARGET_CA}"
        files[bundle.GUARD_TARGET_CA] = files[bundle.SOURCE_CA] = target_ca
    files[bundle.GUARD_ENVIRONMENT] = "\n".join(map("=".join, environment.items()))
    encoded = {path: text.removesuffix("\n").encode() + b"\n" for path, text in files.items()}
    return Bundle(host=node.host, cluster=site.cluster, files=encoded)


def _node_config(site: Site, node: Node, reserve: int, archive: Archive | None) -> str:
    megabytes = -(-reserve >> 20)
    keys: dict[str, Any] = {
        "name": node.name,
        "peer-url": node.peer_url,
        "admin-url": node.admin_url,
        "metrics-addr": str(node.metrics),
        "initial-cluster": [f"{each.name}={each.peer_url}" for each in site.nodes],
        "initial-cluster-quorum": "all",
        "data-dir": "/var/lib/kingbus",
        "reserve-data-size": f"{megabytes}MB" if megabytes % 1024 else f"{megabytes >> 10}GB",
        "cluster-key-file": f"/{bundle.CLUSTER_KEY}",
        "server": {"addr": str(node.listener)},
        "tls": {"peer": {"mode": "required"}},
        "auth": {
            "accounts": True,
            "first-admin": site.admin.name,
            "first-admin-password-file": f"/{bundle.ADMIN_PASSWORD}",
        },
    }
    if archive is not None:
        keys["archive"] = archive.section()
    return "# Written by `kingbus setup prepare`. docs/reference/configuration.md has every key.\n" + yaml.safe_dump(
        keys, sort_keys=False, allow_unicode=True, width=4096
    )
