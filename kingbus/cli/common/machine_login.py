"""Lets root use the node that `setup install` has put on this machine, without `kingbus login`.

The login is read from the installed files each time and never stored, so it follows new secrets. In a pod, whose file
has another name, KINGBUS_NODE_CONFIG names it.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.files import folder_exists
from kingbus.base.inputs.addresses import MemberUrl
from kingbus.base.security.login_files import read_login_file
from kingbus.base.security.secrets import Secret
from kingbus.cli import features
from kingbus.cli.common.logins import StoredClusterLogin
from kingbus.cli.common.trust import derive_authorities, read_ca_certificates

NODE_FOLDER: Final = Path("/etc/kingbus")
NODE_CONFIG_ENV_VARIABLE: Final = "KINGBUS_NODE_CONFIG"
_LOGIN_KEYS: Final = frozenset({"admin-url", "auth", "cluster-key-file", "initial-cluster", "metrics-addr", "tls"})


class _Tokens(Secret):
    """Several logins, of which the cluster may accept only one while its secrets are being replaced."""

    __slots__ = ("_accepted", "_all")

    def __init__(self, texts: Sequence[str]) -> None:
        super().__init__(texts[0])
        self._all = [Secret(each) for each in texts]
        self._accepted = self._all[0]

    def choose_for(self, _place: str, /) -> Secret:
        return self._accepted

    def list_alternatives(self, refused: Secret, /) -> list[Secret]:
        return [each for each in self._all if each != refused]

    def note_accepted(self, _place: str, accepted: Secret, /) -> None:
        self._accepted = accepted


@dataclass(frozen=True, slots=True)
class MachineLogin:
    cluster: StoredClusterLogin
    token: Secret | None


def needs_root() -> bool:
    """Tell whether this machine has a node whose files are closed to this user."""
    return folder_exists(NODE_FOLDER) and not os.access(NODE_FOLDER, os.X_OK)


def has_node_at(url: str) -> bool:
    """Tell whether this machine's configuration shows that its node should answer at a loopback URL."""
    if not os.access(NODE_FOLDER, os.X_OK):
        return False
    from kingbus.daemon.config import installed, load

    with suppress(KingbusError, OSError):
        config, wanted = load(Path("/", installed.NODE_CONFIG)), MemberUrl.parse(url).address
        own = config.admin_listen_address
        return not config.admin_url.is_https and own.port == wanted.port and (own.is_loopback or own.is_wildcard)
    return False


def read_machine_login() -> MachineLogin | None:
    """Return None unless this user can read the key of a node with HTTPS."""
    named = os.environ.get(NODE_CONFIG_ENV_VARIABLE)
    if not named and not os.access(NODE_FOLDER, os.X_OK):
        return None
    with suppress(KingbusError, OSError):
        return _read(Path("/"), Path(named) if named else None)
    return None


def _read(root: Path, config_file: Path | None) -> MachineLogin | None:
    from kingbus.daemon.config.installed import NODE_CONFIG
    from kingbus.daemon.config.loading import load_sections

    config = load_sections(config_file or root / NODE_CONFIG, _LOGIN_KEYS)
    own, auth = config.admin_url, config.auth
    if not own.is_https or own.address.is_wildcard or config.cluster_key_file is None:
        return None
    authorities = derive_authorities(config.cluster_key_file, config.data_dir)
    tokens: list[str] = []
    # Installed tokens, such as the guard's, come first, because administrators change their own passwords.
    for ca_file, token_file in (name_files() for name_files in features.registered().installed_logins):
        with suppress(KingbusError):
            authorities += read_ca_certificates(root / ca_file)
        installed = read_login_file(root / token_file)
        tokens += installed.newest, *installed.former
    tokens.append(read_login_file(auth.token_file).newest)
    if password := read_login_file(auth.first_admin_password_file).newest:
        tokens.append(f"{auth.first_admin}:{password}")
    tokens = list(filter(None, tokens))
    hosts = [MemberUrl.parse(urls[0]).address.host for _, urls in config.initial_members]
    urls = [own, *(replace(own, address=replace(own.address, host=host)) for host in hosts)]
    cluster = StoredClusterLogin(
        urls=tuple(dict.fromkeys(map(str, urls))), authorities=authorities, is_own=config.admin_tls.cert is None
    )
    return MachineLogin(cluster, _Tokens(tokens) if tokens else None)
