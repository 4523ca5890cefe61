"""Describes a site: its kind, its servers, its nodes, and the accounts that were generated for it. Also chooses the
nodes' machines.

`setup prepare` saves the description in a private folder, `setup update` renews it, and `setup apply` loads it. It does
not say which server is the primary, because a failover changes that.

`Changes` is what `setup update` was asked for, and `setup apply` has not carried out yet. `apply` adds and removes only
what is listed there. So a machine that was withdrawn by another command stays away, whatever else a folder says.
"""

import itertools
import json
import re
import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final, Self

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address, is_wildcard
from kingbus.base.membership.member import MEMBER_NAME_LENGTH_MAX
from kingbus.base.security.secrets import Secret
from kingbus.base.texts import format_count_with_noun
from kingbus.cluster.storage import layout

DEFAULT_FOLDER: Final = Path("site")
SITE_FILE: Final = "site.json"
CA_FILE: Final = "ca.pem"
KEY_FILE: Final = layout.CLUSTER_KEY_FILE
PROXY_FILE: Final = "haproxy.cfg"
RELAY_PROXY_FILE: Final = "relay.cfg"
SNAPSHOT_USER: Final = "kingbus_snapshots"
SNAPSHOT_PASSWORD_FILE: Final = "snapshots.password"
TARGET_CA_FILE: Final = "servers-ca.pem"
"""The copy of --target-tls-ca, if `prepare` was given one."""

LOST_FOLDER_HINT: Final = 'to make the folder again, follow "A lost folder" in docs/operating/changing-a-site.md'
_FIRST_FORMAT: Final = 1
_UPDATED_FORMAT: Final = 2
"""Refused by 0.6.0, which would ignore the changes."""
_RELAY_ONLY_FORMAT: Final = 3
"""Refused by 0.7.0, which would set up automatic failover."""
_REVISIONS: Final = ("revision", "based_on", "secrets_revision")
_BYTES_MAX: Final = 1 << 20
_ACCOUNTS: Final = ("relay", "guard", "admin", "guard_admin")


@dataclass(frozen=True, slots=True, kw_only=True)
class Changes:
    """Servers are given by their addresses, and nodes by their names."""

    new_servers: tuple[str, ...] = ()
    """To adopt, or to seed if they are empty."""
    data_dirs: Mapping[str, str] = field(default_factory=dict)
    """Those of the empty servers, which cannot be asked after an interrupted copy."""
    retired_servers: tuple[str, ...] = ()
    new_nodes: tuple[str, ...] = ()
    lost_members: Mapping[str, str] = field(default_factory=dict)
    """The id of the member that a new node of the same name replaces."""
    retired_members: Mapping[str, str] = field(default_factory=dict)
    """With their ids, because a name can be used again."""

    def __bool__(self) -> bool:
        return any(asdict(self).values())

    @classmethod
    def from_json(cls, data: Any) -> Self:
        """Read what `asdict` has returned. Raises TypeError or ValueError."""
        known = asdict(cls())
        for key, value in dict(data).items():
            if isinstance(known.get(key), tuple) and isinstance(value, list):
                known[key] = tuple(map(str, value))
            elif isinstance(known.get(key), dict) and isinstance(value, dict):
                known[key] = {name: str(each) for name, each in value.items()}
            else:
                raise TypeError(key)
        return cls(**known)


def next_revision(*earlier: int) -> int:
    """Return a number above `earlier`. It is the time in ms if possible, so two copies of a folder choose apart."""
    return max((time.time_ns() // 1_000_000, *(each + 1 for each in earlier)))


class SetupError(KingbusError):
    """A site cannot be prepared, installed or applied."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Kind:
    """The traits in which sites differ. Ask for the one that you mean, and not for the kind."""

    has_guards: bool
    has_one_server: bool
    """Whether it looks after no server but the relay's source."""
    logs_accounts: bool
    """Whether the relay's account is changed with logged statements, as a managed server demands."""
    needs_gtids: bool
    proxy_file: str


GUARDED: Final = Kind(
    has_guards=True, has_one_server=False, logs_accounts=False, needs_gtids=True, proxy_file=PROXY_FILE
)
RELAY_ONLY: Final = Kind(
    has_guards=False, has_one_server=True, logs_accounts=True, needs_gtids=False, proxy_file=RELAY_PROXY_FILE
)


@dataclass(frozen=True, slots=True)
class Account:
    name: str
    password: Secret
    """Empty if it is unknown, as the relay's is in a folder that was made again."""

    @property
    def token(self) -> Secret:
        """The form in which the admin API takes an account of the cluster."""
        return Secret(f"{self.name}:{self.password.reveal()}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """A machine with a node, which listens at the host's own address and the default ports."""

    name: str
    host: str

    @property
    def peer(self) -> Address:
        return Address(host=self.host, port=9590)

    @property
    def admin(self) -> Address:
        return Address(host=self.host, port=9595)

    @property
    def metrics(self) -> Address:
        return Address(host=self.host, port=2728)

    @property
    def listener(self) -> Address:
        return Address(host=self.host, port=3390)

    @property
    def peer_url(self) -> str:
        return f"http://{self.peer}"

    @property
    def admin_url(self) -> str:
        return f"https://{self.admin}"

    @property
    def bundle_file(self) -> str:
        return f"{self.host}.bundle"


@dataclass(frozen=True, slots=True, kw_only=True)
class Site:
    cluster: str
    """The fingerprint of the cluster's first CA, which the bundles name too."""
    flavor: str
    """`mysql` or `mariadb`."""
    servers: tuple[Address, ...]
    nodes: tuple[Node, ...]
    relay: Account
    """The relay's account at the servers."""
    guard: Account
    """The guards' account at the servers."""
    admin: Account
    """The cluster's first administrator."""
    guard_admin: Account
    """The guards' account at the cluster."""
    target_tls: str = "preferred"
    """The TLS mode towards the servers."""
    kind: Kind = GUARDED
    login: str = ""
    """The kind of token with which the relay logs in, or "" for its password."""
    aws_region: str = ""
    start_from: str = ""
    """Where the relay begins, or "" to let `apply` choose."""
    revision: int = 0
    """Rises when `update` changes the folder. `apply` records it in the cluster, which outdates other copies."""
    based_on: int = 0
    """The revision that the cluster had recorded when `update` read it."""
    secrets_revision: int = 0
    """Rises when the secrets in the bundles change."""
    changes: Changes = field(default_factory=Changes)
    former: tuple[tuple[str, Account], ...] = ()
    """The accounts before `update --new-secrets`, by the name of their field, until `apply` has withdrawn them."""

    @property
    def relay_at_source(self) -> Account:
        """The relay's account, without a password if it logs in with tokens."""
        return Account(self.relay.name, Secret("")) if self.login else self.relay

    def cnf_file(self, server: Address, *, after: bool = False) -> str:
        """Name the file with the lines that `server` needs before, or `after`, `setup apply`."""
        shares_host = sum(each.host == server.host for each in self.servers) > 1
        stem = f"{server.host}-{server.port}" if shares_host else server.host
        return f"{stem}.after.cnf" if after else f"{stem}.cnf"

    def to_json(self) -> str:
        data: dict[str, Any] = {
            "format": _UPDATED_FORMAT if self.revision else _FIRST_FORMAT,
            "cluster": self.cluster,
            "flavor": self.flavor,
            "servers": [str(server) for server in self.servers],
            "nodes": [{"name": node.name, "host": node.host} for node in self.nodes],
            "target_tls": self.target_tls,
        }
        if self.kind == RELAY_ONLY:
            data |= {"format": _RELAY_ONLY_FORMAT, "login": self.login, "aws_region": self.aws_region}
        data |= {key: _format_account(getattr(self, key)) for key in _ACCOUNTS}
        data |= {key: getattr(self, key) for key in (*_REVISIONS, "start_from") if getattr(self, key)}
        if self.changes:
            data["changes"] = asdict(self.changes)
        if self.former:
            data["former"] = [{"of": key, **_format_account(account)} for key, account in self.former]
        return json.dumps(data, indent=2) + "\n"

    @classmethod
    def load(cls, folder: Path) -> Self:
        """Read the description from a folder. Raises SetupError."""
        path = folder / SITE_FILE
        try:
            with path.open("rb") as file:
                data = json.loads(file.read(_BYTES_MAX))
            if data["format"] not in (_FIRST_FORMAT, _UPDATED_FORMAT, _RELAY_ONLY_FORMAT):
                raise SetupError(f"{path} was written by another release of kingbus")
            if not data["servers"] or not data["nodes"]:
                raise ValueError("an empty list")
            more: dict[str, Any] = {key: _parse_account(data[key]) for key in _ACCOUNTS}
            more |= {key: int(data.get(key, 0)) for key in _REVISIONS}
            more |= {key: str(data.get(key, "")) for key in ("login", "aws_region", "start_from")}
            return cls(
                kind=RELAY_ONLY if data["format"] == _RELAY_ONLY_FORMAT else GUARDED,
                cluster=_text(data, "cluster"),
                flavor=_text(data, "flavor"),
                servers=tuple(Address.parse(each) for each in data["servers"]),
                nodes=tuple(Node(name=_text(each, "name"), host=_text(each, "host")) for each in data["nodes"]),
                target_tls=_text(data, "target_tls"),
                changes=Changes.from_json(data.get("changes", {})),
                former=tuple((_text(each, "of"), _parse_account(each)) for each in data.get("former", ())),
                **more,
            )
        except OSError as error:
            raise SetupError(
                f"cannot read {path}: {error.strerror}",
                hint=f"name the folder that `kingbus setup prepare` wrote; {LOST_FOLDER_HINT}",
            ) from None
        except ValueError, KeyError, TypeError, OverflowError, RecursionError:
            raise SetupError(f"{path} is damaged", hint=f"restore the file; {LOST_FOLDER_HINT}") from None


def is_plain_host(host: str) -> bool:
    """Tell whether a host can name a file, and a server in HAProxy."""
    label = r"\w[\w-]{0,62}"
    return bool(re.fullmatch(rf"{label}(\.{label})*\.?", host, re.ASCII)) and not is_wildcard(host)


def _format_account(account: Account) -> dict[str, str | None]:
    return {"name": account.name, "password": account.password.reveal() or None}


def _parse_account(data: Any) -> Account:
    return Account(_text(data, "name"), Secret("" if data["password"] is None else _text(data, "password")))


def _text(data: Any, key: str) -> str:
    value = data[key]
    if not isinstance(value, str) or not value:
        raise ValueError(key)
    return value


def place_nodes(servers: Sequence[Address], primary: Address, hosts: Sequence[str]) -> tuple[Node, ...]:
    """Put nodes on `hosts`, or else on three of the servers' machines. Raises SetupError."""
    if not hosts:
        machines = {each.host.lower(): each.host for each in servers}
        if len(machines) < 3:
            raise SetupError(
                f"the servers are on {format_count_with_noun(len(machines), 'machine')}, but the "
                "nodes need three to survive the loss of one",
                hint="name three machines, which may include these: --nodes HOST,HOST,HOST",
            )
        if len(machines) > 3:
            # A failover is faster if it does not have to wait for an election too.
            del machines[primary.host.lower()]
        hosts = list(machines.values())[:3]
    nodes: list[Node] = []
    for host in hosts:
        nodes.append(name_node(host, [each.name for each in nodes]))
    check_places(servers, nodes, hint="name other machines with --nodes")
    return tuple(nodes)


def name_node(host: str, taken: Collection[str]) -> Node:
    """Name a node after its host, if that can be a member's name."""
    names = itertools.chain([host], (f"kingbus-{number}" for number in itertools.count(len(taken) + 1)))
    return Node(name=next(e for e in names if len(e) <= MEMBER_NAME_LENGTH_MAX and e not in taken), host=host)


def check_places(servers: Sequence[Address], nodes: Sequence[Node], *, hint: str) -> None:
    """Raise SetupError unless all can reach each other, and have their ports. `hint` is for the latter."""
    places = [*servers, *(node.peer for node in nodes)]
    local = [each.host for each in places if each.is_loopback]
    if local and len(local) < len(places):
        raise SetupError(
            f"the other machines cannot reach {local[0]}",
            hint="name each server and node as the other machines know it",
        )
    for node in nodes:
        for taken in {node.peer, node.admin, node.metrics, node.listener}.intersection(servers):
            raise SetupError(f"the server {taken} has a port that a node needs", hint=hint)
