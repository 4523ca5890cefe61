"""Makes a folder from a tar file of a machine's `/etc/kingbus` and `/etc/kingbus-guard`.

A machine has every secret but the relay's password, and the settings as the operator has left them. The servers and the
present members come from the cluster afterwards.
"""

import io
import json
import re
import tarfile
from dataclasses import replace
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from kingbus.base.inputs.text_files import TextFileError, decode_text
from kingbus.base.security.authority import all_ca_generations_pem
from kingbus.base.security.login_files import LoginFile
from kingbus.base.security.secrets import Secret
from kingbus.daemon.config import parse_text
from kingbus.daemon.config.installed import RECEIPT
from kingbus.failover.shared.setup_site import GUARD_USER, RELAY_USER
from kingbus.setup.folder import bundle, contents, folder_files
from kingbus.setup.folder.bundle import Bundle
from kingbus.setup.folder.contents import change_values
from kingbus.setup.folder.folder import Folder, parse_keys
from kingbus.setup.folder.site import RELAY_ONLY, Account, Node, SetupError, Site, is_plain_host, next_revision
from kingbus.setup.install.delivery import RECORD, Delivery

_NEEDED: Final = (RECEIPT, bundle.NODE_CONFIG, bundle.CLUSTER_KEY)
_OF_GUARD: Final = (bundle.GUARD_ENVIRONMENT, bundle.GUARD_PASSWORD, bundle.GUARD_TOKEN, bundle.GUARD_CA)


def format_fetch_command(host: str, *, has_guard: bool = True) -> str:
    return f"(umask 077; ssh {host} sudo tar -cC / etc/kingbus{' etc/kingbus-guard' if has_guard else ''} > {host}.tar)"


def recover(tar: Path, kept: Folder | None) -> Folder:
    """Build a folder, or give the `kept` one the machine's secrets and settings. Raises KingbusError."""
    found = _build_folder(_read_files(tar), what=str(tar))
    if kept is None:
        return found
    if kept.site.cluster != found.site.cluster:
        raise SetupError(f"{tar} is from a machine of another site than the folder")
    merged = replace(kept, bundles=found.bundles)
    if kept.site.former:
        return merged  # Its new secrets are to replace the machine's anyway.
    guarded = found.site if found.site.kind.has_guards else kept.site
    site = replace(kept.site, guard=guarded.guard, guard_admin=guarded.guard_admin)
    if kept.keys != found.keys:
        site = replace(site, admin=found.site.admin)
    if (site, found.keys) != (kept.site, kept.keys):
        site = replace(site, secrets_revision=next_revision(site.secrets_revision))
    return replace(merged, site=site, keys=found.keys)


def _read_files(tar: Path) -> dict[str, str]:
    hint = (
        f"make it from a machine with a guard: {format_fetch_command('HOST')}. "
        f"At a relay-only site: {format_fetch_command('HOST', has_guard=False)}"
    )
    data, files = folder_files.read(tar.parent, tar.name), {}
    try:
        with tarfile.open(fileobj=io.BytesIO(data), mode="r:") as archive:
            for entry in archive:
                name = entry.name.removeprefix("./")
                is_plain = entry.isreg() and not entry.issparse() and 0 <= entry.size <= bundle.BYTES_MAX
                if name in {RECEIPT, RECORD, *bundle.MODES} and is_plain and (content := archive.extractfile(entry)):
                    files[name] = decode_text(content.read())
    except TextFileError as error:
        raise SetupError(f"{name} in {tar} {error}") from None
    except tarfile.TarError, OverflowError, RecursionError, UnicodeDecodeError:
        raise SetupError(
            f"{tar} is missing, or is no whole tar file of at most {bundle.BYTES_MAX >> 20} MB", hint=hint
        ) from None
    for name in _NEEDED if bundle.RELAY_ONLY in files else _NEEDED + _OF_GUARD:
        if not files.get(name, "").strip():
            raise SetupError(f"{tar} lacks {name}", hint=hint)
    return files


def _build_folder(files: dict[str, str], *, what: str) -> Folder:
    cluster, config = files.pop(RECEIPT).split()[0], parse_text(files[bundle.NODE_CONFIG])
    delivered = Delivery.parse(files.pop(RECORD, "").encode() or None, what=f"{RECORD} in {what}")
    _leave_root(files, str(config.cluster_key_file))
    own = Node(name=config.name, host=config.peer_url.address.host)
    others = [Node(name=name, host=urlsplit(urls[0]).hostname or "") for name, urls in config.initial_members]
    keys, revision = parse_keys(files[bundle.CLUSTER_KEY], what=f"{bundle.CLUSTER_KEY} in {what}"), next_revision()
    nodes = [each for each in dict.fromkeys([*others, own]) if is_plain_host(each.host)]
    admin = config.auth.first_admin or "admin"
    admin_password = files.get(bundle.ADMIN_PASSWORD, "").partition("\n")[0]
    site = contents.generate_site(keys, flavor="", servers=(), nodes=nodes, user=admin, target_tls="preferred")
    site = replace(
        site,
        cluster=cluster,
        relay=Account(RELAY_USER, Secret("")),
        admin=Account(admin, Secret(admin_password) or site.admin.password),
        secrets_revision=delivered.secrets_revision,
    )
    if bundle.RELAY_ONLY in files:
        site = _with_relay_settings(site, files[bundle.RELAY_ONLY], what=what)
        made = contents.site_files(site, own, keys, all_ca_generations_pem(keys), files.get(bundle.SOURCE_CA, ""))
        files = made | files
    else:
        site = _with_guard_logins(site, files)
    encoded = {name: text.encode() for name, text in files.items()}
    return Folder(
        site=site,
        keys=keys,
        ca=files[bundle.GUARD_CA],
        target_ca=files.get(bundle.GUARD_TARGET_CA, ""),
        bundles={own.host: Bundle(host=own.host, cluster=cluster, files=encoded, revision=revision)},
    )


def _with_relay_settings(site: Site, text: str, *, what: str) -> Site:
    try:
        found: dict[str, Any] = {name: str(json.loads(text)[name]) for name in contents.RELAY_ONLY_FIELDS}
    except ValueError, KeyError, TypeError, RecursionError:
        raise SetupError(f"{bundle.RELAY_ONLY} in {what} is damaged", hint="use another machine's files") from None
    return replace(site, kind=RELAY_ONLY, **found)


def _with_guard_logins(site: Site, files: dict[str, str]) -> Site:
    environment, password = files[bundle.GUARD_ENVIRONMENT], files[bundle.GUARD_PASSWORD]
    user = re.search(r"(?m)^GUARD_OPTIONS=.*--as[ =]([^\s\"']+)", environment)
    mode = re.search(r"(?m)^KINGBUS_TARGET_TLS=\W?([\w-]+)", environment)
    guard_name, _, guard_password = files[bundle.GUARD_TOKEN].partition("\n")[0].partition(":")
    return replace(
        site,
        guard=Account(user[1] if user else GUARD_USER, Secret(password.partition("\n")[0])),
        guard_admin=Account(guard_name, Secret(guard_password)),
        target_tls=mode[1] if mode else "preferred",
        secrets_revision=max(site.secrets_revision, LoginFile.parse(password).revision),
    )


def _leave_root(files: dict[str, str], key_file: str) -> None:
    """Take the folder of `install --root` out of the paths."""
    root = key_file.removesuffix(bundle.CLUSTER_KEY)
    if root not in {"/", key_file}:
        files[bundle.NODE_CONFIG] = change_values(files[bundle.NODE_CONFIG], lambda value: value.replace(root, "/"))
        if bundle.GUARD_ENVIRONMENT in files:
            files[bundle.GUARD_ENVIRONMENT] = files[bundle.GUARD_ENVIRONMENT].replace(root, "/")
