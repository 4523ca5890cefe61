"""Declares the MySQL privileges that kingbus's commands need on a database server, and checks them against SHOW GRANTS.
This module does no I/O.

Privileges are checked in advance, because without some of them a server hides rows instead of reporting an error. Each
command declares a tuple of `PrivilegeRequirement`. Tuples can be concatenated, and duplicates count once.
"""

import functools
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

from kingbus.base.errors import KingbusError
from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted
from kingbus.mysql.statements.statement import SYSTEM_SCHEMAS, QualifiedTableName

ALL_PRIVILEGES: Final = "ALL PRIVILEGES"
GLOBAL_PRIVILEGE_LEVEL: Final = QualifiedTableName("", "")
"""The privilege level `*.*`. A `QualifiedTableName` with a schema but no table name stands for the whole schema."""

MANAGED_SERVER_PRIVILEGES_ADVICE: Final = (
    "this is a managed server, so use its administrator. If the provider withholds these privileges even from that "
    "user, what needs them is not available there"
)

_GRANT_OBJECT_NAME_REGEX: Final = r"\*|`(?:[^`]|``)+`|[\w$]+"
_GRANT_LINE_PATTERN: Final = re.compile(
    rf"(GRANT|REVOKE) (.+?) ON ({_GRANT_OBJECT_NAME_REGEX})\.({_GRANT_OBJECT_NAME_REGEX}) "
)
_PARTIALLY_REVOCABLE_PRIVILEGES: Final = frozenset(
    ("SELECT", "INSERT", "UPDATE", "DELETE", "EVENT", "TRIGGER", "CREATE TEMPORARY TABLES")
)
"""The privileges that MySQL's partial revokes can withdraw for one schema despite a grant on `*.*`.
Only privileges that kingbus needs are listed.
"""
_MYSQL_PRIVILEGES_IN_SUPER: Final = frozenset(
    (
        "SYSTEM_VARIABLES_ADMIN",
        "SESSION_VARIABLES_ADMIN",
        "REPLICATION_SLAVE_ADMIN",
        "CONNECTION_ADMIN",
        "SET_ANY_DEFINER",
        "SET_USER_ID",
    )
)
_MARIADB_PRIVILEGES_IN_SUPER: Final = frozenset(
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
_MYSQL_PRIVILEGE_SINCE_VERSION: Final = {
    "XA_RECOVER_ADMIN": (8,),
    "BACKUP_ADMIN": (8,),
    "CLONE_ADMIN": (8, 0, 17),
    "SYSTEM_USER": (8, 0, 16),
    "TRANSACTION_GTID_TAG": (8, 3),
}
"""Maps a privilege to the MySQL version that introduced it. On older versions, the operation that the privilege
protects needs no substitute privilege.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class PrivilegeRequirement:
    """The MySQL or MariaDB privileges that kingbus needs for one task, named as in the latest server releases.

    `task_description` describes the task for error messages, and follows the word "to", as in "to read the replica
    status". `privilege_level` is the privilege level, by default `*.*`. If `privilege_level` is None, the privileges
    are needed on the tables that the command works on, or with `is_needed_per_schema` on the schemas of those tables.
    """

    task_description: str
    both: tuple[str, ...] = ()
    mysql: tuple[str, ...] = ()
    mariadb: tuple[str, ...] = ()
    privilege_level: QualifiedTableName | None = GLOBAL_PRIVILEGE_LEVEL
    is_needed_per_schema: bool = False

    def privilege_names_for(self, dialect: ReplicationSqlDialect) -> list[str]:
        """Return the names of the required privileges for the server's flavor and version. For example,
        SYSTEM_VARIABLES_ADMIN becomes SUPER on MySQL 5.7.
        """
        names = (*(self.mariadb if dialect.is_mariadb else self.mysql), *self.both)
        return list(dict.fromkeys(filter(None, (_privilege_name_for_version(dialect, name) for name in names))))

    def privilege_levels(self, tables: Collection[QualifiedTableName]) -> list[QualifiedTableName]:
        if self.privilege_level is not None:
            return [self.privilege_level]
        return [QualifiedTableName(table.schema, "") if self.is_needed_per_schema else table for table in tables]


PrivilegeRequirements: TypeAlias = tuple[PrivilegeRequirement, ...]

SEE_REPLICATION: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(
        task_description="read the replica status", mysql=("REPLICATION CLIENT",), mariadb=("SLAVE MONITOR",)
    ),
)
BINLOG_STATUS_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(
        task_description="read the binlog_do_db and binlog_ignore_db filters of the binary log",
        mysql=("REPLICATION CLIENT",),
        mariadb=("BINLOG MONITOR",),
    ),
)
GROUP_MEMBERS_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(
        task_description="check whether a server configured for Group Replication is a member of a group",
        mysql=("SELECT",),
        privilege_level=QualifiedTableName("performance_schema", "replication_group_members"),
    ),
)
WORKER_STATUS_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(
        task_description="read the error that stopped a parallel replication worker",
        mysql=("SELECT",),
        privilege_level=QualifiedTableName("performance_schema", "replication_applier_status_by_worker"),
    ),
)
"""The privilege to read the errors of parallel replication workers from performance_schema. It is optional and never
checked, because SHOW REPLICA STATUS still gives the error's number.
"""
REPLICATION_ADMIN_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(
        task_description="set up and remove replication channels",
        mysql=("REPLICATION_SLAVE_ADMIN",),
        mariadb=("REPLICATION SLAVE ADMIN",),
        both=("RELOAD",),
    ),
)
SET_VARIABLES_PRIVILEGE: Final = PrivilegeRequirement(
    task_description="set read-only and semi-sync",
    mysql=("SYSTEM_VARIABLES_ADMIN",),
    # MariaDB also needs SUPER, in order to set `tx_read_only`.
    mariadb=("READ_ONLY ADMIN", "REPLICATION MASTER ADMIN", "SUPER"),
)
PROMOTION_PRIVILEGES: Final[PrivilegeRequirements] = (
    *SEE_REPLICATION,
    *REPLICATION_ADMIN_PRIVILEGES,
    SET_VARIABLES_PRIVILEGE,
    *BINLOG_STATUS_PRIVILEGES,
)
"""The privileges that the operator's account needs on a replica in order to promote that replica to be the source."""
_INSTALL_PLUGIN_PURPOSE: Final = "install the semi-sync plugin"
INSTALL_PLUGIN: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(
        task_description=_INSTALL_PLUGIN_PURPOSE,
        mysql=("INSERT",),
        privilege_level=QualifiedTableName("mysql", "plugin"),
    ),
    # INSTALL PLUGIN also needs CONNECTION_ADMIN, because kingbus installs the semi-sync plugin while the replica still
    # has `read_only` on.
    PrivilegeRequirement(task_description=_INSTALL_PLUGIN_PURPOSE, mysql=("CONNECTION_ADMIN",)),
)
"""The privileges that INSTALL PLUGIN needs, for promoting a MySQL replica that lacks the semi-sync plugin. MariaDB
needs none, because semi-sync is built in.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Grants:
    """A login's privileges: the `lines` of SHOW GRANTS, which include those of its active roles.

    `account` is its CURRENT_USER().
    """

    lines: Sequence[str] = ()
    account: str = ""

    @classmethod
    def from_shown_lines(cls, lines: Iterable[object], *, account: str) -> Grants:
        """Take the lines of SHOW GRANTS, without the password hash that MariaDB appends to them."""
        return cls(lines=tuple(str(line).split(" IDENTIFIED ")[0] for line in lines), account=account)

    def has_privilege(self, privilege: str, level: QualifiedTableName = GLOBAL_PRIVILEGE_LEVEL) -> bool:
        """Return whether the account has `privilege` or ALL PRIVILEGES on all of `level`, which is a table, a schema or
        `*.*`. Privileges implied by SUPER do not count.

        A MySQL partial revoke excludes a schema from a grant on `*.*`, but does not affect other grants.
        """
        granted, revoked = (
            _levels_with_privilege(tuple(self.lines), "GRANT", privilege),
            _levels_with_privilege(tuple(self.lines), "REVOKE", privilege),
        )
        if level != GLOBAL_PRIVILEGE_LEVEL:
            is_revoked = QualifiedTableName(level.schema, "") in revoked
        # When checking a privilege on `*.*`, ignore partial revokes on system schemas such as `mysql`, because cloud
        # providers apply those to every account.
        else:
            schemas = {on.schema for on in revoked} - set(SYSTEM_SCHEMAS)
            is_revoked = privilege in _PARTIALLY_REVOCABLE_PRIVILEGES and bool(schemas)
        return any(_grant_level_covers(on, level) if on.schema else not is_revoked for on in granted)

    def has_required_privileges(self, needs: PrivilegeRequirements, dialect: ReplicationSqlDialect) -> bool:
        return not any(self._missing_privileges(needs, dialect, ()))

    def require_privileges(
        self,
        needs: PrivilegeRequirements,
        dialect: ReplicationSqlDialect,
        *,
        address: str,
        error: type[KingbusError],
        tables: Collection[QualifiedTableName] = (),
        is_super_read_only: bool = False,
        is_managed: bool = False,
    ) -> None:
        """Raise `error` if the user lacks a needed privilege. The error's hint has the statements that grant all
        missing privileges, unless the server `is_managed`, where nobody may run them.
        """
        lacked = list(self._missing_privileges(needs, dialect, tables))
        if not lacked:
            return
        statements = self.build_missing_grant_statements(
            needs, dialect, tables=tables, is_super_read_only=is_super_read_only
        )
        purposes = "; ".join(dict.fromkeys(f"to {need.task_description}" for need, _, _ in lacked))
        hint = f"use another MySQL user, or run on that server as an administrator: {'; '.join(statements)}"
        raise error(
            f"the MySQL user lacks privileges at {address} that are needed {purposes}",
            hint=MANAGED_SERVER_PRIVILEGES_ADVICE if is_managed else hint,
        )

    def build_missing_grant_statements(
        self,
        needs: PrivilegeRequirements,
        dialect: ReplicationSqlDialect,
        *,
        tables: Collection[QualifiedTableName] = (),
        is_super_read_only: bool = False,
    ) -> list[str]:
        """Build the GRANT statements that give this account the privileges in `needs` that it lacks, or an empty list
        if none is missing.

        The statements are not logged, because they would stop a replica that lacks the account.
        """
        lacked = self._missing_privileges(needs, dialect, tables)
        granted = format_grants_by_level((name, level) for _, name, level in lacked)
        statements = [f"GRANT {what} TO {quote_account(self.account)}" for what in granted]
        return surround_as_unlogged(statements, is_super_read_only=is_super_read_only) if granted else []

    def _missing_privileges(
        self, needs: PrivilegeRequirements, dialect: ReplicationSqlDialect, tables: Collection[QualifiedTableName]
    ) -> Iterator[tuple[PrivilegeRequirement, str, QualifiedTableName]]:
        implied = _privileges_implied_by_super(dialect) if self.has_privilege("SUPER") else frozenset()
        for need in needs:
            for level in need.privilege_levels(tables):
                for name in need.privilege_names_for(dialect):
                    if name not in implied and not self.has_privilege(name, level):
                        yield need, name, level


ALL_PRIVILEGES_GRANTS: Final = Grants(lines=(f"GRANT {ALL_PRIVILEGES} ON *.* TO anybody",))


def quote_account(account: str) -> str:
    """Spell `user@host`, as CURRENT_USER() shows it, for a statement."""
    user, _, host = account.rpartition("@")
    return f"{quoted(user)}@{quoted(host)}"


def surround_as_unlogged(statements: list[str], *, is_super_read_only: bool) -> list[str]:
    """Add the statements with which an administrator keeps a change of accounts out of the binary log."""
    # Switch `super_read_only` off around the statements, which it would refuse. `read_only` stays on meanwhile.
    if is_super_read_only:
        statements = ["SET GLOBAL super_read_only = OFF", *statements, "SET GLOBAL super_read_only = ON"]
    return ["SET sql_log_bin = 0", *statements, "SET sql_log_bin = 1"]


def format_grants_by_level(privileges: Iterable[tuple[str, QualifiedTableName]]) -> list[str]:
    names: dict[QualifiedTableName, dict[str, None]] = {}
    for name, level in privileges:
        names.setdefault(level, {})[name] = None
    return [
        f"{', '.join(found)} ON {_quote_name_or_star(level.schema)}.{_quote_name_or_star(level.name)}"
        for level, found in names.items()
    ]


@functools.lru_cache(maxsize=1024)
def _levels_with_privilege(lines: tuple[str, ...], verb: str, privilege: str) -> frozenset[QualifiedTableName]:
    """Return the levels at which the `lines` of SHOW GRANTS grant or revoke `privilege`. The result is cached, because
    a guard checks the same lines at every poll and every step of a failover.
    """
    return frozenset(
        QualifiedTableName(_unquote_grant_name(found[3]), _unquote_grant_name(found[4]))
        for found in filter(None, map(_GRANT_LINE_PATTERN.match, lines))
        if found[1] == verb and not {privilege, ALL_PRIVILEGES}.isdisjoint(name.strip() for name in found[2].split(","))
    )


def _privilege_name_for_version(dialect: ReplicationSqlDialect, name: str) -> str:
    """Translate a privilege name of the latest MySQL or MariaDB into its equivalent on the server's version, such as
    SUPER on MySQL 5.7. Return "" if that version needs no privilege for the operation.
    """
    if not dialect.is_mariadb:
        if dialect.version < _MYSQL_PRIVILEGE_SINCE_VERSION.get(name, ()):
            return ""
        if name == "SET_ANY_DEFINER" and dialect.version < (8, 2):
            name = "SET_USER_ID"
        return "SUPER" if dialect.version < (8,) and name in _MYSQL_PRIVILEGES_IN_SUPER else name
    if name == "SLAVE MONITOR" and dialect.version < (10, 5, 2):
        return "REPLICATION CLIENT"
    return "SUPER" if dialect.version < (10, 5, 9) and name in _MARIADB_PRIVILEGES_IN_SUPER else name


def _privileges_implied_by_super(dialect: ReplicationSqlDialect) -> frozenset[str]:
    if not dialect.is_mariadb:
        return _MYSQL_PRIVILEGES_IN_SUPER | {"REPLICATION CLIENT"}
    if dialect.version >= (11,):
        return frozenset()
    if dialect.version >= (10, 11):
        return _MARIADB_PRIVILEGES_IN_SUPER - {"READ_ONLY ADMIN"}
    return _MARIADB_PRIVILEGES_IN_SUPER | {"REPLICATION CLIENT"}


def _grant_level_covers(on: QualifiedTableName, level: QualifiedTableName) -> bool:
    """Return whether a GRANT on the table or schema `on` covers the table or schema `level`. In a grant on a whole
    schema, `%` and `_` in the name are wildcards.
    """
    if on.name or not level.schema:
        return on == level
    pattern = "".join(
        {"%": ".*", "_": "."}.get(character) or re.escape(character[-1]) for character in re.findall(r"\\?.", on.schema)
    )
    return bool(re.fullmatch(pattern, level.schema))


def _unquote_grant_name(name: str) -> str:
    return name[1:-1].replace("``", "`") if name.startswith("`") else name.strip("*")


def _quote_name_or_star(name: str) -> str:
    return quote_sql_identifier(name) if name else "*"
