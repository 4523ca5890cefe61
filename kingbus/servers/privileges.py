"""What a procedure needs at a server, and whether a login has it. Pure.

Without some privileges a server hides rows and reports no error, so they are checked beforehand. A
procedure declares tuples of `Need`. Tuples can be added, and a privilege counts once.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

from kingbus.errors import KingbusError
from kingbus.servers.dialect import Dialect, quoted
from kingbus.statements.statement import Table
from kingbus.texts import sql_name

ALL: Final = "ALL PRIVILEGES"
EVERYWHERE: Final = Table("", "")
"""The place `*.*`. A place without a table's name is a whole schema."""

_NAME: Final = r"\*|`(?:[^`]|``)+`|[\w$]+"
_GRANT: Final = re.compile(rf"(GRANT|REVOKE) (.+?) ON ({_NAME})\.({_NAME}) ")
_OF_SCHEMAS: Final = frozenset(
    ("SELECT", "INSERT", "UPDATE", "DELETE", "EVENT", "TRIGGER", "CREATE TEMPORARY TABLES")
)
"""Of the privileges that are asked for, those that a partial revoke can take away."""
_SYSTEM_SCHEMAS: Final = frozenset(("mysql", "information_schema", "performance_schema", "sys"))
_MYSQL_PARTS_OF_SUPER: Final = frozenset(
    (
        "SYSTEM_VARIABLES_ADMIN",
        "SESSION_VARIABLES_ADMIN",
        "REPLICATION_SLAVE_ADMIN",
        "CONNECTION_ADMIN",
        "SET_ANY_DEFINER",
        "SET_USER_ID",
    )
)
_MARIADB_PARTS_OF_SUPER: Final = frozenset(
    (
        "READ_ONLY ADMIN",
        "REPLICATION MASTER ADMIN",
        "REPLICATION SLAVE ADMIN",
        "CONNECTION ADMIN",
        "SLAVE MONITOR",
        "BINLOG ADMIN",
        "BINLOG MONITOR",
        "SET USER",
    )
)
_MYSQL_INTRODUCED: Final = {
    "XA_RECOVER_ADMIN": (8,),
    "BACKUP_ADMIN": (8,),
    "CLONE_ADMIN": (8, 0, 17),
    "SYSTEM_USER": (8, 0, 16),
    "TRANSACTION_GTID_TAG": (8, 3),
}
"""Earlier releases ask for nothing in their place."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Need:
    """The privileges for one purpose, by their names in the latest releases.

    `purpose` continues "to". `on` is None for the tables that the procedure works on, or with
    `on_schemas` for their schemas.
    """

    purpose: str
    both: tuple[str, ...] = ()
    mysql: tuple[str, ...] = ()
    mariadb: tuple[str, ...] = ()
    on: Table | None = EVERYWHERE
    on_schemas: bool = False

    def names(self, dialect: Dialect) -> list[str]:
        """List the privileges as this server calls them."""
        names = (*(self.mariadb if dialect.is_mariadb else self.mysql), *self.both)
        return list(dict.fromkeys(filter(None, (_name_at(dialect, name) for name in names))))

    def places(self, tables: Collection[Table]) -> list[Table]:
        if self.on is not None:
            return [self.on]
        return [Table(table.schema, "") if self.on_schemas else table for table in tables]


Needs: TypeAlias = tuple[Need, ...]

SEE_REPLICATION: Final[Needs] = (
    Need(
        purpose="read the replica status",
        mysql=("REPLICATION CLIENT",),
        mariadb=("SLAVE MONITOR",),
    ),
)
SEE_FILTERS: Final[Needs] = (
    Need(
        purpose="see the filters of the binary log",
        mysql=("REPLICATION CLIENT",),
        mariadb=("BINLOG MONITOR",),
    ),
)
SEE_GROUP: Final[Needs] = (
    Need(
        purpose="see whether a server that is set up for Group Replication is a member",
        mysql=("SELECT",),
        on=Table("performance_schema", "replication_group_members"),
    ),
)
EXPLAIN_WORKERS: Final[Needs] = (
    Need(
        purpose="see why a parallel worker has stopped",
        mysql=("SELECT",),
        on=Table("performance_schema", "replication_applier_status_by_worker"),
    ),
)
"""Not checked: without it the status still has the error's number."""
CONTROL_REPLICATION: Final[Needs] = (
    Need(
        purpose="set up and remove replication",
        mysql=("REPLICATION_SLAVE_ADMIN",),
        mariadb=("REPLICATION SLAVE ADMIN",),
        both=("RELOAD",),
    ),
)
SET_VARIABLES: Final = Need(
    purpose="set read-only and semi-sync",
    mysql=("SYSTEM_VARIABLES_ADMIN",),
    mariadb=("READ_ONLY ADMIN", "REPLICATION MASTER ADMIN", "SUPER"),  # SUPER for `tx_read_only`
)
PROMOTE: Final[Needs] = (*SEE_REPLICATION, *CONTROL_REPLICATION, SET_VARIABLES, *SEE_FILTERS)
"""Needed at the candidate of a promotion."""
_INSTALLING: Final = "install the semi-sync plugin"
INSTALL_PLUGIN: Final[Needs] = (
    Need(purpose=_INSTALLING, mysql=("INSERT",), on=Table("mysql", "plugin")),
    Need(purpose=_INSTALLING, mysql=("CONNECTION_ADMIN",)),  # because `read_only` is on
)
"""Needed at a candidate without the semi-sync plugin, which MariaDB has built in."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Grants:
    """A login's privileges: the `lines` of SHOW GRANTS, which include those of its active roles.

    `account` is its CURRENT_USER().
    """

    lines: Sequence[str] = ()
    account: str = ""

    def allow(self, privilege: str, place: Table = EVERYWHERE) -> bool:
        """Whether a line grants this very privilege, or all, for the whole place.

        A partial revoke takes a schema out of the grant on `*.*`, and out of no other.
        """
        granted, revoked = self._places("GRANT", privilege), self._places("REVOKE", privilege)
        if place != EVERYWHERE:
            is_revoked = Table(place.schema, "") in revoked
        else:  # managed servers withhold the system's schemas from everybody
            schemas = {on.schema for on in revoked} - _SYSTEM_SCHEMAS
            is_revoked = privilege in _OF_SCHEMAS and bool(schemas)
        return any(_covers(on, place) if on.schema else not is_revoked for on in granted)

    def _places(self, verb: str, privilege: str) -> set[Table]:
        return {
            Table(_unquoted(found[3]), _unquoted(found[4]))
            for found in filter(None, map(_GRANT.match, self.lines))
            if found[1] == verb
            and not {privilege, ALL}.isdisjoint(name.strip() for name in found[2].split(","))
        }

    def meet(self, needs: Needs, dialect: Dialect) -> bool:
        return not any(self._lacked(needs, dialect, ()))

    def check(
        self,
        needs: Needs,
        dialect: Dialect,
        *,
        address: str,
        error: type[KingbusError],
        tables: Collection[Table] = (),
        is_logged: bool = False,
        is_super_read_only: bool = False,
    ) -> None:
        """Raise `error` if a privilege is lacking, with the statements that grant all of them."""
        lacked = list(self._lacked(needs, dialect, tables))
        if not lacked:
            return
        statements = self.granting(
            needs,
            dialect,
            tables=tables,
            is_logged=is_logged,
            is_super_read_only=is_super_read_only,
        )
        purposes = "; ".join(dict.fromkeys(f"to {need.purpose}" for need, _, _ in lacked))
        raise error(
            f"the user lacks privileges at {address} {purposes}",
            hint=f"name another user, or run there as an administrator: {'; '.join(statements)}",
        )

    def granting(
        self,
        needs: Needs,
        dialect: Dialect,
        *,
        tables: Collection[Table] = (),
        is_logged: bool = False,
        is_super_read_only: bool = False,
    ) -> list[str]:
        """List the statements that grant the lacking privileges; none if nothing is lacking.

        Unless the statements are logged, they leave the server's GTID set as it is.
        """
        lacked = self._lacked(needs, dialect, tables)
        granted = _by_place((name, place) for _, name, place in lacked)
        if not granted:
            return []
        user, _, host = self.account.rpartition("@")
        statements = [f"GRANT {what} TO {quoted(user)}@{quoted(host)}" for what in granted]
        if is_super_read_only:  # `read_only` stays on meanwhile
            setting = "SET GLOBAL super_read_only = {}".format
            statements = [setting("OFF"), *statements, setting("ON")]
        if not is_logged:
            statements = ["SET sql_log_bin = 0", *statements, "SET sql_log_bin = 1"]
        return statements

    def _lacked(
        self, needs: Needs, dialect: Dialect, tables: Collection[Table]
    ) -> Iterator[tuple[Need, str, Table]]:
        implied = _implied_by_super(dialect) if self.allow("SUPER") else frozenset()
        for need in needs:
            for place in need.places(tables):
                for name in need.names(dialect):
                    if name not in implied and not self.allow(name, place):
                        yield need, name, place


UNRESTRICTED: Final = Grants(lines=(f"GRANT {ALL} ON *.* TO anybody",))


def grantable(needs: Needs, dialect: Dialect, tables: Collection[Table] = ()) -> list[str]:
    """List exactly these privileges, each item as it stands between GRANT and TO."""
    return _by_place(
        (name, place)
        for need in needs
        for place in need.places(tables)
        for name in need.names(dialect)
    )


def _by_place(privileges: Iterable[tuple[str, Table]]) -> list[str]:
    names: dict[Table, dict[str, None]] = {}
    for name, place in privileges:
        names.setdefault(place, {})[name] = None
    return [
        f"{', '.join(found)} ON {_in_sql(place.schema)}.{_in_sql(place.name)}"
        for place, found in names.items()
    ]


def _name_at(dialect: Dialect, name: str) -> str:
    """Translate a privilege for a release that may not have it yet; "" if it needs none."""
    if not dialect.is_mariadb:
        if dialect.version < _MYSQL_INTRODUCED.get(name, ()):
            return ""
        if name == "SET_ANY_DEFINER" and dialect.version < (8, 2):
            name = "SET_USER_ID"
        return "SUPER" if dialect.version < (8,) and name in _MYSQL_PARTS_OF_SUPER else name
    if name == "SLAVE MONITOR" and dialect.version < (10, 5, 2):
        return "REPLICATION CLIENT"
    return "SUPER" if dialect.version < (10, 5, 9) and name in _MARIADB_PARTS_OF_SUPER else name


def _implied_by_super(dialect: Dialect) -> frozenset[str]:
    if not dialect.is_mariadb:
        return _MYSQL_PARTS_OF_SUPER | {"REPLICATION CLIENT"}
    if dialect.version >= (11,):
        return frozenset()
    if dialect.version >= (10, 11):
        return _MARIADB_PARTS_OF_SUPER - {"READ_ONLY ADMIN"}
    return _MARIADB_PARTS_OF_SUPER | {"REPLICATION CLIENT"}


def _covers(on: Table, place: Table) -> bool:
    """Whether a grant on a table or a schema includes the place. Only the latter has wildcards."""
    if on.name or not place.schema:
        return on == place
    pattern = "".join(
        {"%": ".*", "_": "."}.get(character) or re.escape(character[-1])
        for character in re.findall(r"\\?.", on.schema)
    )
    return bool(re.fullmatch(pattern, place.schema))


def _unquoted(name: str) -> str:
    return name[1:-1].replace("``", "`") if name.startswith("`") else name.strip("*")


def _in_sql(name: str) -> str:
    return sql_name(name) if name else "*"
