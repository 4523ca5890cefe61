"""Builds the SQL that closes the gaps in a replica's accounts. No I/O. Each change can be repeated."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from kingbus.failover.app_accounts.comparison import Gap, format_privileges
from kingbus.failover.app_accounts.model import EVERYTHING, Method, Name, Privilege
from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted

_MYSQL_8_DEFAULTS: Final = re.compile(r"(?: PASSWORD (?:HISTORY|REUSE INTERVAL|REQUIRE CURRENT) DEFAULT)+$")


@dataclass(frozen=True, slots=True)
class Change:
    """Statements about one account that must run together."""

    name: Name
    sql: Sequence[str] = field(repr=False)
    has_secret: bool = False


def list_changes(
    gaps: Sequence[Gap], definitions: Mapping[Name, Sequence[str]], dialect: ReplicationSqlDialect
) -> Iterator[Change]:
    """Yield the changes in their order. `definitions` has the primary's SHOW CREATE USER of the missing accounts."""
    # A definition of MySQL names the default roles, which must exist by then.
    for gap in sorted(gaps, key=lambda each: bool(each.wanted.default_roles)):
        if gap.present is None and gap.name.host is None:
            yield Change(gap.name, [f"CREATE ROLE IF NOT EXISTS {gap.name}"])
        elif gap.present is None:
            first, *rest = definitions[gap.name]
            first = _MYSQL_8_DEFAULTS.sub("", first).replace("CREATE USER ", "CREATE USER IF NOT EXISTS ", 1)
            if not dialect.is_mariadb and len(gap.wanted.methods) > 1 and not gap.wanted.is_expired:
                # A definition leaves out the second password.
                rest += _list_mysql_logins(gap.name, gap.wanted.methods, gap.wanted.methods[0])
            yield Change(gap.name, [first, *rest], has_secret=True)
        elif gap.has_other_password or gap.may_have_other_password:
            if dialect.is_mariadb:
                sql = [_format_mariadb_login(gap.name, [*gap.wanted.methods, *gap.own_methods])]
            else:
                sql = _list_mysql_logins(gap.name, gap.wanted.methods, gap.present.methods[0])
            yield Change(gap.name, sql, has_secret=True)
    for gap in gaps:
        yield from (Change(gap.name, sql) for sql in _list_grants(gap, dialect))


def select_revokes(gap: Gap) -> list[Privilege]:
    """Select the partial revokes without which the new global privileges would exceed the primary's."""
    return [each for each in gap.wanted.revoked if Privilege(EVERYTHING, each.name) in gap.privileges]


def _format_mariadb_login(name: Name, methods: Sequence[Method]) -> str:
    clauses = (quoted(plugin) + (secret and f" USING {quoted(secret)}") for plugin, secret in methods)
    return f"ALTER USER {name} IDENTIFIED WITH {' OR '.join(clauses)}"


def _list_mysql_logins(name: Name, wanted: Sequence[Method], current: Method) -> list[str]:
    """List the statements that replace the `current` password by the one or two that are wanted.

    A second password can only be set as the first one, and then retained. The current one stays valid meanwhile.
    """

    def alter(method: Method, *, retains: bool) -> str:
        # Without AS, MySQL would mark an empty password as expired.
        sql = f"ALTER USER {name} IDENTIFIED WITH {quoted(method.plugin)} AS {quoted(method.secret)}"
        return f"{sql} RETAIN CURRENT PASSWORD" if retains else sql

    first, *second = wanted
    may_retain = current.plugin == first.plugin and bool(current.secret)
    return [
        *(alter(each, retains=may_retain) for each in second if each != current),
        alter(first, retains=bool(second)),
    ]


def _list_grants(gap: Gap, dialect: ReplicationSqlDialect) -> Iterator[list[str]]:
    name = gap.name
    for clause in format_privileges(each for each in gap.privileges if each.target == EVERYTHING):
        revokes = [f"REVOKE {each} FROM {name}" for each in format_privileges(select_revokes(gap))]
        # MySQL 5.7 reads a list of all privileges as ALL, which leaves this one out.
        option = " WITH GRANT OPTION" if Privilege(EVERYTHING, "GRANT OPTION") in gap.privileges else ""
        yield [f"GRANT {clause} TO {name}{option}", *revokes]
    for clause in format_privileges(each for each in gap.privileges if each.target != EVERYTHING):
        yield [f"GRANT {clause} TO {name}"]
    for role in gap.roles:
        yield [f"GRANT {role} TO {name}{' WITH ADMIN OPTION' if gap.wanted.roles[role] else ''}"]
    if gap.default_roles:
        present = None if dialect.is_mariadb else gap.present
        kept = present.default_roles & present.roles.keys() if present else ()
        roles = ", ".join(map(str, (*kept, *gap.default_roles)))
        yield [f"SET DEFAULT ROLE {roles} {'FOR' if dialect.is_mariadb else 'TO'} {name}"]
    if gap.is_locked:
        yield [f"ALTER USER {name} ACCOUNT UNLOCK"]
