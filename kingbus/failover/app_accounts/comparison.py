"""Finds what the applications would miss of their accounts if a replica were promoted. No I/O.

What only the replica has is no gap. A description never contains a password's hash. The accounts are described in a
form that all releases share.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import Final, NamedTuple

from kingbus.base.texts import escape_and_truncate, format_and_n_more_suffix, quote_sql_identifier
from kingbus.failover.shared.setup_site import OWN_USERS
from kingbus.mysql.servers.dialect import quoted

EVERYTHING: Final = "*.*"
NATIVE_PLUGIN: Final = "mysql_native_password"
NAMED_ACCOUNTS_MAX: Final = 10
_DESCRIPTION_CHARS_MAX: Final = 300
_PACKAGE_USERS: Final = frozenset(("", "debian-sys-maint", "mysqlxsys", "percona.telemetry", "rdsadmin"))
_LOCAL_PACKAGE_USERS: Final = frozenset(("root", "mysql", "healthcheck", "healthchecker"))
_TEST_SCHEMAS: Final = frozenset(("`test`.*", "`test\\_%`.*"))
_SALTED_PLUGINS: Final = frozenset(("caching_sha2_password", "sha256_password", "parsec"))
_PASSWORD_PLUGINS: Final = _SALTED_PLUGINS | {NATIVE_PLUGIN}
_STORING_PLUGINS: Final = _PASSWORD_PLUGINS | {"ed25519", "mysql_old_password"}


class Name(NamedTuple):
    """The name of an account or a role, which prints as SQL. A role of MariaDB has no host."""

    user: str
    host: str | None = None

    def __str__(self) -> str:
        return quoted(self.user) + ("" if self.host is None else f"@{quoted(self.host)}")


PUBLIC: Final = Name("PUBLIC")
"""MariaDB's role of all accounts, which the first grant to it creates."""


class Privilege(NamedTuple):
    target: str
    """The SQL after ON."""
    name: str
    column: str = ""

    def __str__(self) -> str:
        return self.name + (self.column and f" ({quote_sql_identifier(self.column)})")


class Method(NamedTuple):
    """One way to log in."""

    plugin: str
    secret: str


@dataclass(slots=True, kw_only=True)
class Account:
    methods: tuple[Method, ...] = field(default=(), repr=False)
    """MariaDB's alternatives, or MySQL's password and then the one that RETAIN CURRENT PASSWORD has kept."""
    is_locked: bool = False
    is_expired: bool = False
    privileges: set[Privilege] = field(default_factory=set)
    revoked: set[Privilege] = field(default_factory=set)
    """MySQL's partial revokes of global privileges."""
    roles: dict[Name, bool] = field(default_factory=dict)
    """The granted roles, and whether each has the admin option."""
    default_roles: set[Name] = field(default_factory=set)


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerAccounts:
    accounts: dict[Name, Account]
    known_privileges: frozenset[str]
    """The privileges that this release and its plugins can grant."""
    hostname: str = ""
    login_plugins: frozenset[str] | None = None
    """The active authentication plugins, if they are known."""

    def supports(self, method: Method) -> bool:
        """Tell whether anybody can log in by this method."""
        is_active = self.login_plugins is None or method.plugin.lower() in self.login_plugins
        return is_active and method.plugin != "mysql_no_login"


_REPLICATE: Final = Privilege(EVERYTHING, "REPLICATION SLAVE")
_REPLICATION: Final = {_REPLICATE, Privilege(EVERYTHING, "REPLICATION CLIENT"), Privilege(EVERYTHING, "SLAVE MONITOR")}


@dataclass(frozen=True, slots=True, kw_only=True)
class Gap:
    """What a replica lacks of one account of the primary."""

    name: Name
    wanted: Account
    present: Account | None
    privileges: Collection[Privilege] = ()
    roles: Collection[Name] = ()
    default_roles: Collection[Name] = ()
    is_locked: bool = False
    has_other_password: bool = False
    may_have_other_password: bool = False
    """Whether the hashes differ, as they would even for the same password."""
    own_methods: Sequence[Method] = field(default=(), repr=False)
    """The ways to log in without a stored password that only the replica has, such as `unix_socket`."""

    @property
    def is_certain(self) -> bool:
        lacks = self.privileges or self.roles or self.default_roles
        return bool(self.present is None or lacks or self.is_locked or self.has_other_password)

    @property
    def is_of_tool(self) -> bool:
        """Whether the account seems a guard's or a monitor's. Those are commonly created at each server."""
        return bool(self.wanted.privileges & _REPLICATION)

    def __str__(self) -> str:
        return escape_and_truncate(f"{self.name} {' and '.join(self._list_faults())}", _DESCRIPTION_CHARS_MAX)

    def _list_faults(self) -> Iterator[str]:
        if self.present is None:
            yield "is missing"
            return
        if self.is_locked:
            yield "is locked"
        if self.has_other_password and self.present.is_expired:
            yield "has an expired password"
        elif self.has_other_password:
            is_part = set(self.present.methods) < set(self.wanted.methods)
            yield "lacks a second password or login method" if is_part else "has another password"
        if self.may_have_other_password:
            yield "has a password that was set separately, and cannot be compared"
        lacked = [f"the role {each}" for each in self.roles] + [f"the default role {e}" for e in self.default_roles]
        if lacked := lacked + format_privileges(self.privileges):
            yield f"lacks {', '.join(lacked)}"


def format_privileges(privileges: Iterable[Privilege]) -> list[str]:
    """Return a clause such as `INSERT, SELECT ON shop.*` for each target."""
    groups = groupby(sorted(privileges), lambda each: each.target)
    return [f"{', '.join(map(str, group))} ON {target}" for target, group in groups]


def summarize(gaps: Sequence[Gap]) -> str:
    return "; ".join(map(str, gaps[:NAMED_ACCOUNTS_MAX])) + format_and_n_more_suffix(len(gaps) - NAMED_ACCOUNTS_MAX)


def find_gaps(primary: ServerAccounts, replica: ServerAccounts, *, ignored_users: Collection[str] = ()) -> list[Gap]:
    """Compare the applications' accounts, and return the gaps with the gravest first."""
    ignored = {*ignored_users, *_PACKAGE_USERS, *OWN_USERS}
    local = {"localhost", "127.0.0.1", "::1", primary.hostname}
    roles = {role for account in primary.accounts.values() for role in account.roles}
    gaps = []
    for name, wanted in primary.accounts.items():
        # Replicas log in at the relay, so a promoted server needs no account for them.
        only_replicates = {_REPLICATE} <= wanted.privileges <= _REPLICATION and not wanted.roles and name not in roles
        if name.user in ignored or (name.user in _LOCAL_PACKAGE_USERS and name.host in local) or only_replicates:
            continue
        gap = _compare_account(name, wanted, replica)
        # A login that the primary refuses must not replace one that works at the replica.
        if name.host is not None and not wanted.is_locked and any(map(primary.supports, wanted.methods)):
            gap = _compare_logins(gap, replica)
        if gap.is_certain or (gap.may_have_other_password and not gap.is_of_tool):
            gaps.append(gap)
    return sorted(gaps, key=lambda gap: (not gap.is_certain, gap.present is not None, str(gap.name)))


def list_needed_roles(chosen: Sequence[Gap], gaps: Sequence[Gap]) -> list[Name]:
    """List the roles with gaps that are not `chosen`, but would replace an account's only default role on MariaDB."""
    left = {gap.name: gap for gap in gaps if gap.name.host is None and gap not in chosen}
    todo = [role for gap in chosen if gap.present and gap.present.default_roles for role in gap.default_roles]
    needed = []
    while todo:
        if gap := left.pop(todo.pop(), None):
            needed.append(gap.name)
            todo += gap.wanted.roles
    return needed


def _compare_account(name: Name, wanted: Account, replica: ServerAccounts) -> Gap:
    present = replica.accounts.get(name)
    held = present or Account()
    lacked = (wanted.privileges - held.privileges) | {
        each for each in held.revoked - wanted.revoked if Privilege(EVERYTHING, each.name) in wanted.privileges
    }
    if name == PUBLIC:
        present, lacked = held, {each for each in lacked if each.target not in _TEST_SCHEMAS}
    privileges = {each for each in lacked if each.name in replica.known_privileges}
    roles = [role for role, is_admin in wanted.roles.items() if role not in held.roles or is_admin > held.roles[role]]
    # A default role stays recorded after the role was revoked.
    defaults = (wanted.default_roles & wanted.roles.keys()) - held.default_roles
    return Gap(
        name=name,
        wanted=wanted,
        present=present,
        privileges=privileges,
        roles=sorted(roles, key=str),
        default_roles=sorted(defaults, key=str),
    )


def _compare_logins(gap: Gap, replica: ServerAccounts) -> Gap:
    wanted, present = gap.wanted, gap.present
    if present is None:
        return gap
    is_same = wanted.is_expired or (not present.is_expired and _has_same_password(wanted, present))
    replaced = _STORING_PLUGINS | {each.plugin for each in wanted.methods}
    return replace(
        gap,
        is_locked=present.is_locked,
        has_other_password=is_same is False,
        may_have_other_password=is_same is None,
        own_methods=[each for each in present.methods if each.plugin not in replaced and replica.supports(each)],
    )


def _has_same_password(wanted: Account, present: Account) -> bool | None:
    """Tell whether the replica accepts the primary's logins, or return None if salted hashes hide that."""
    if set(wanted.methods) <= set(present.methods):
        return True
    if set(present.methods) < set(wanted.methods):
        return False
    methods = (*wanted.methods, *present.methods)
    if any(each.plugin not in _PASSWORD_PLUGINS for each in methods):
        return False
    if not all(each.secret for each in methods):
        return not any(each.secret for each in methods)
    return None if any(each.plugin in _SALTED_PLUGINS for each in methods) else False
