"""Runs `kingbus instance copy-accounts`, which gives a replica the accounts and grants that it lacks.

Nothing is logged, so the replica gets no errant transaction, and no other server sees a statement. The replica must
have caught up, because it would stop at a CREATE USER that arrives after the copy. Each change can be repeated.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.texts import escape_and_truncate, quote_shell_word
from kingbus.failover.app_accounts.comparison import (
    EVERYTHING,
    Gap,
    Method,
    Name,
    Privilege,
    format_privileges,
    list_needed_roles,
    summarize,
)
from kingbus.failover.app_accounts.survey import survey_accounts
from kingbus.failover.shared import events, statements
from kingbus.failover.shared.unlogged import may_grant, read_definition, run_unlogged
from kingbus.failover.shared.upstreams import executed_at
from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted
from kingbus.mysql.servers.errors import ER_LOCK_WAIT_TIMEOUT, ServerRefusedError
from kingbus.mysql.servers.privileges import SEE_REPLICATION
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection

_CATCH_UP_SECONDS_MAX: Final = 60.0
_CHANGES_PER_SESSION: Final = 50
_ER_PARSE_ERROR: Final = 1064
_REFUSES_HASHES_SQL: Final = (
    "SELECT 1 FROM information_schema.plugins WHERE plugin_type = 'PASSWORD VALIDATION'"
    " AND plugin_status = 'ACTIVE' AND @@strict_password_validation"
)
_MYSQL_8_DEFAULTS: Final = re.compile(r"(?: PASSWORD (?:HISTORY|REUSE INTERVAL|REQUIRE CURRENT) DEFAULT)+$")


class AccountCopy:
    """A copy to a replica, of all accounts or of the user names in `only`. Methods block, and raise KingbusError."""

    def __init__(
        self, primary: AdminServerConnection, replica: AdminServerConnection, *, operator: str, only: Collection[str]
    ) -> None:
        self._primary, self._replica = primary, replica
        self._operator, self._only = operator, only

    def find_gaps(self) -> list[Gap]:
        """Return the gaps that replication will not close, and change nothing."""
        self._require_pair()
        for user in self._only:
            if not self._primary.rows("SELECT 1 FROM mysql.user WHERE user = %s", (user,)):
                raise KingbusError(f"--only: {self._primary.address} has no user {escape_and_truncate(user)}")
        found = survey_accounts(
            self._primary, self._replica, ignored_users=[self._operator], seconds=_CATCH_UP_SECONDS_MAX
        )
        if found.is_behind:
            raise KingbusError(
                f"{self._replica.address} has not caught up, so replication may still bring the accounts",
                hint="let it replicate until it has caught up, and repeat this command",
            )
        chosen = [gap for gap in found.gaps if not self._only or gap.name.user in self._only]
        if roles := list_needed_roles(chosen, found.gaps):
            raise KingbusError(
                f"a default role at {self._replica.address} would be replaced by one that lacks grants there",
                hint="add " + " ".join(f"--only {quote_shell_word(each.user)}" for each in roles),
            )
        return chosen

    def close_gaps(self, gaps: Sequence[Gap]) -> None:
        """Copy all that the replica accepts, and check the result."""
        missing = [gap.name for gap in gaps if gap.present is None and gap.name.host is not None]
        definitions = {name: read_definition(self._primary, str(name)) for name in missing}
        changes = list(list_changes(gaps, definitions, self._replica.get_sql_dialect()))
        self._require_changeable(gaps, changes)
        refusals = []
        for start in range(0, len(changes), _CHANGES_PER_SESSION):
            refusals += list(self._run(changes[start : start + _CHANGES_PER_SESSION]))
        if (left := self.find_gaps()) or refusals:
            raise KingbusError(
                ". ".join(filter(None, ["not everything was copied", summarize(left), *refusals[:3]])),
                hint="mend that at the replica, after SET sql_log_bin = 0, and repeat this command",
            )

    def _require_pair(self) -> None:
        primary, replica = look(self._primary), look(self._replica)
        replica.require_privileges(SEE_REPLICATION)
        if not primary.is_writable:
            raise KingbusError(f"{primary.address} is read-only", hint="give --from the present primary")
        is_direct = any(link.source_id == primary.server_id for link in replica.links)
        history = executed_at(self._primary)
        is_related = is_direct or not history or history.overlaps(executed_at(self._replica))
        is_same_kind = primary.dialect.flavor == replica.dialect.flavor
        if primary.uuid == replica.uuid or not (replica.links and is_related and is_same_kind):
            raise KingbusError(
                f"{replica.address} is no replica of {primary.address}",
                hint="name the replica first, and its primary after --from",
            )

    def _require_changeable(self, gaps: Sequence[Gap], changes: Sequence[Change]) -> None:
        server, facts = self._replica, look(self._replica)
        if not (may_grant(server) and facts.grants.has_privilege("CREATE USER")):
            raise KingbusError(
                f"{facts.grants.account} cannot create accounts at {facts.address}",
                hint="give --as an administrator who has all privileges and GRANT OPTION",
            )
        if facts.dialect.is_mariadb and any(each.has_secret for each in changes) and server.rows(_REFUSES_HASHES_SQL):
            raise KingbusError(
                f"the password policy of {facts.address} refuses a copy of the primary's accounts",
                hint="until they exist, run there: SET GLOBAL strict_password_validation = OFF",
            )
        if any(map(select_revokes, gaps)) and server.variables(["partial_revokes"]).get("partial_revokes") != "ON":
            raise KingbusError(
                f"the accounts have partial revokes, which {facts.address} does not allow",
                hint="run there: SET PERSIST partial_revokes = ON",
            )
        if statements.is_super_read_only(facts) and facts.runs_events and events.list_enabled_events(server):
            raise KingbusError(
                f"{facts.address} has enabled events, which could write while super_read_only is lifted for the copy",
                hint="run there: SET GLOBAL event_scheduler = OFF",
            )

    def _run(self, changes: Sequence[Change]) -> Iterator[str]:
        """Make the changes, and describe those that the replica refuses."""
        try:
            run_unlogged(self._replica, [sql for each in changes for sql in each.sql])
        except ServerRefusedError as error:
            if error.code == ER_LOCK_WAIT_TIMEOUT:
                raise
            if len(changes) > 1:
                yield from (refusal for each in changes for refusal in self._run([each]))
                return
            # A syntax error quotes the statement, which may have a hash.
            why = "the replica's release lacks a feature of it" if error.code == _ER_PARSE_ERROR else error
            yield escape_and_truncate(f"For {changes[0].name}: {why}", 400)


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
