"""Generates a site's accounts, and the files in each machine's bundle.

A node's configuration is read and written as plain keys, whose values all stay text.
"""

import json
import re
import secrets
import string
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final

import yaml

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.inputs.archive_locations import StoreKind, find_kind
from kingbus.base.security.authority import TrustedAuthorities
from kingbus.base.security.login_files import LoginFile
from kingbus.base.security.secrets import KEYS_PER_FILE_MAX, ClusterKeyring, Secret
from kingbus.daemon.config.loading import parse_yaml
from kingbus.failover.shared.setup_site import GUARD_USER, RELAY_USER
from kingbus.setup.folder import bundle, templates
from kingbus.setup.folder.bundle import Bundle
from kingbus.setup.folder.site import Account, Node, SetupError, Site

RELAY_ONLY_FIELDS: Final = ("target_tls", "login", "aws_region")
_CHARACTER_CLASSES: Final = (string.ascii_lowercase, string.ascii_uppercase, string.digits, "-_.+")
_CONFIG_TITLE: Final = "# Written by `kingbus setup prepare`. docs/reference/configuration.md has every key.\n"
_ARCHIVE_KEYS: Final = {
    bundle.ARCHIVE_ACCESS_KEY: "access-key-file",
    bundle.ARCHIVE_SECRET_KEY: "secret-key-file",
    bundle.ARCHIVE_CREDENTIALS: "credentials-file",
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
    def kind(self) -> StoreKind:
        return find_kind(self.to)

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
    files = {bundle.NODE_CONFIG: _node_config(site, node, reserve, archive), **(archive.files if archive else {})}
    return Bundle(
        host=node.host, cluster=site.cluster, files=_encode(files | site_files(site, node, key, ca, target_ca))
    )


def site_files(site: Site, node: Node, key: ClusterKeyring, ca: str, target_ca: str) -> dict[str, str]:
    """Return the files of a first bundle that follow from the site alone."""
    environment = {
        "KINGBUS_ADMIN": node.admin_url,
        "KINGBUS_CA": f"/{bundle.GUARD_CA}",
        "GUARD_OPTIONS": f"--as {site.guard.name}",
    }
    files = secret_files(site, key, ca) | _units() | _relay_only_mark(site)
    if site.target_tls != "preferred":
        environment["KINGBUS_TARGET_TLS"] = site.target_tls
    if target_ca:
        environment["KINGBUS_TARGET_TLS_CA"] = f"/{bundle.GUARD_TARGET_CA}"
        files[bundle.GUARD_TARGET_CA] = files[bundle.SOURCE_CA] = target_ca
    files[bundle.GUARD_ENVIRONMENT] = "\n".join(map("=".join, environment.items()))
    return files


def rebuild_bundle(model: Bundle, site: Site, node: Node, *, key: ClusterKeyring, ca: str) -> Bundle:
    """Build a bundle that never founds a cluster. It has the settings of `model`, which may be another machine's."""
    keys = parse_config(model.files[bundle.NODE_CONFIG].decode(errors="replace"))
    environment = model.files[bundle.GUARD_ENVIRONMENT].decode(errors="replace")
    if model.host != node.host:
        keys |= _own_keys(node) | {"server": (keys.get("server") or {}) | {"addr": str(node.listener)}}
        _move_listeners(keys, node)
        environment = re.sub(r"(?m)^KINGBUS_ADMIN=.*", f"KINGBUS_ADMIN={node.admin_url}", environment)
    keys |= {"name": node.name, "initial-cluster": _members(site), "initial-cluster-state": "existing"}
    keys["auth"] = (keys.get("auth") or {}) | _first_admin(site)
    files = {
        bundle.NODE_CONFIG: _CONFIG_TITLE + format_config(keys),
        bundle.GUARD_ENVIRONMENT: environment,
        **secret_files(site, key, ca),
        **_units(),
    }
    kept = {name: data for name, data in model.files.items() if name != bundle.RELAY_ONLY or not site.kind.has_guards}
    kept = _encode(_relay_only_mark(site)) | kept
    return replace(model, host=node.host, files=kept | _encode(files), secrets_revision=site.secrets_revision)


def secret_files(site: Site, key: ClusterKeyring, ca: str) -> dict[str, str]:
    """Return the files of a bundle that follow from the site's secrets."""
    revision = site.secrets_revision if site.former else 0
    password = LoginFile(newest=site.guard.password.reveal(), revision=revision)
    token = LoginFile(newest=site.guard_admin.token.reveal(), revision=revision)
    known = [(of, account) for of, account in site.former if account.password]
    return {
        bundle.CLUSTER_KEY: format_keys(key),
        bundle.ADMIN_PASSWORD: site.admin.password.reveal(),
        bundle.GUARD_PASSWORD: password.with_former(e.password.reveal() for of, e in known if of == "guard").format(),
        bundle.GUARD_TOKEN: token.with_former(e.token.reveal() for of, e in known if of == "guard_admin").format(),
        bundle.GUARD_CA: ca,
    }


def merge_secret_file(path: str, delivered: bytes, installed: bytes) -> bytes:
    """Return a bundle's file with those of a machine's secrets that may still be needed.

    An encrypted log needs its keys, and a guard's login may have been changed without the folder.
    """
    if path == bundle.CLUSTER_KEY:
        keys = dict.fromkeys(re.findall(rb"\b[0-9a-f]{64}\b", (delivered + b"\n" + installed).lower()))
        return b"".join(each + b"\n" for each in list(keys)[:KEYS_PER_FILE_MAX])
    if path in {bundle.GUARD_PASSWORD, bundle.GUARD_TOKEN}:
        new, old = (LoginFile.parse(each.decode(errors="replace")) for each in (delivered, installed))
        if new.revision:
            return new.with_former((old.newest, *old.former)).format().encode()
    return delivered


def format_keys(keys: ClusterKeyring) -> str:
    return "".join(f"{each.key.hex()}\n" for each in (keys, *keys.decrypt_only_keys))


def format_reserve(reserve: int) -> str:
    megabytes = -(-reserve >> 20)
    return f"{megabytes}MB" if megabytes % 1024 else f"{megabytes >> 10}GB"


def _relay_only_mark(site: Site) -> dict[str, str]:
    fields = {name: getattr(site, name) for name in RELAY_ONLY_FIELDS}
    return {} if site.kind.has_guards else {bundle.RELAY_ONLY: json.dumps(fields)}


def _units() -> dict[str, str]:
    return {
        bundle.NODE_UNIT: templates.read_template("kingbus.service"),
        bundle.GUARD_UNIT: templates.read_template("kingbus-guard.service"),
    }


def _encode(files: Mapping[str, str]) -> dict[str, bytes]:
    return {path: text.removesuffix("\n").encode() + b"\n" for path, text in files.items()}


def _own_keys(node: Node) -> dict[str, str]:
    return {
        "name": node.name,
        "peer-url": node.peer_url,
        "admin-url": node.admin_url,
        "metrics-addr": str(node.metrics),
    }


def _move_listeners(keys: dict[str, Any], node: Node) -> None:
    """Keep the listeners in another machine's configuration from naming that machine."""
    channels = keys.get("channels") or ()
    for section in (keys, *(channels.values() if isinstance(channels, dict) else channels)):
        if isinstance(section, dict) and isinstance(server := section.get("server"), dict):
            server.pop("advertise", None)
            port = re.search(r":(\d+)$", str(server.get("addr", "")))
            server["addr"] = str(Address(host=node.host, port=int(port[1])) if port else node.listener)


def _members(site: Site) -> list[str]:
    return [f"{each.name}={each.peer_url}" for each in site.nodes]


def _first_admin(site: Site) -> dict[str, str]:
    return {"first-admin": site.admin.name, "first-admin-password-file": f"/{bundle.ADMIN_PASSWORD}"}


def _node_config(site: Site, node: Node, reserve: int, archive: Archive | None) -> str:
    keys: dict[str, Any] = {
        **_own_keys(node),
        "initial-cluster": _members(site),
        "initial-cluster-quorum": "all",
        "data-dir": "/var/lib/kingbus",
        "reserve-data-size": format_reserve(reserve),
        "cluster-key-file": f"/{bundle.CLUSTER_KEY}",
        "server": {"addr": str(node.listener)},
        "tls": {"peer": {"mode": "required"}},
        "auth": {"accounts": True, **_first_admin(site)},
    }
    if archive is not None:
        keys["archive"] = archive.section()
    return _CONFIG_TITLE + yaml.safe_dump(keys, sort_keys=False, allow_unicode=True, width=4096)


def parse_config(text: str) -> dict[str, Any]:
    """Read the keys of a configuration. Raises KingbusError."""
    keys = parse_yaml(text)
    if not isinstance(keys, dict):
        raise SetupError("the node's configuration has no keys")
    return keys


def format_config(keys: object) -> str:
    # The parser gives every value as text, which this dumper writes without added quotes.
    return yaml.dump(keys, Dumper=_PlainDumper, sort_keys=False, allow_unicode=True, width=4096)


def change_values(text: str, change: Callable[[str], str]) -> str:
    """Apply `change` to each value of a YAML document."""

    def visit(value: object) -> object:
        if isinstance(value, dict):
            return {key: visit(each) for key, each in value.items()}
        if isinstance(value, list):
            return [visit(each) for each in value]
        return change(value) if isinstance(value, str) else value

    return format_config(visit(parse_yaml(text)))


def set_key(text: str, key: str, value: object, *, section: str = "") -> str:
    """Set a key at the top or in an existing section, and keep all other lines and comments. Raises KingbusError."""
    wanted = parse_config(text)
    keys = wanted[section] if section else wanted
    if keys.get(key) == value:
        return text
    keys[key] = value
    flow = yaml.dump({key: value}, Dumper=_PlainDumper, default_flow_style=True, allow_unicode=True, width=1 << 20)
    line = flow.strip()[1:-1]
    with suppress(yaml.YAMLError, KingbusError, LookupError):
        mapping: Any = yaml.compose(text, Loader=yaml.SafeLoader)
        if section:
            mapping = {name.value: node for name, node in mapping.value}[section]
        if parse_config(changed := _put_line(text, mapping, key, line)) == wanted:
            return changed
    raise SetupError(f"cannot change {key} in the node's configuration", hint=f"write there: {line}")


def _put_line(text: str, mapping: yaml.MappingNode, key: str, line: str) -> str:
    first = mapping.value[0][0].start_mark
    newline: str = "\n" + " " * first.column
    for name, node in mapping.value:
        if name.value == key:
            # The end of a block includes the comments that follow it.
            last = node.value[-1] if isinstance(node, yaml.SequenceNode) and not node.flow_style else node
            start, end = name.start_mark.index, len(text[: last.end_mark.index].rstrip())
            return text[:start] + newline.join([*re.findall(r"\s(#.*)", text[start:end]), line]) + text[end:]
    if first.column == 0 and not mapping.flow_style:
        end = mapping.end_mark.index
        return text[:end].removesuffix("\n") + f"\n{line}\n{text[end:]}"
    return f"{text[: first.index]}{line}{', ' if mapping.flow_style else newline}{text[first.index :]}"


class _PlainDumper(yaml.SafeDumper):
    yaml_implicit_resolvers = {  # noqa: RUF012
        first: [(tag, pattern) for tag, pattern in found if tag.endswith(":null")]
        for first, found in yaml.SafeDumper.yaml_implicit_resolvers.items()
    }
