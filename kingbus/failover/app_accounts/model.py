"""A server's accounts, in a form that all releases share."""

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.servers.dialect import quoted

EVERYTHING: Final = "*.*"
NATIVE_PLUGIN: Final = "mysql_native_password"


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
