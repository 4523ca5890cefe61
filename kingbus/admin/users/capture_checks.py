"""Tests a user's `--tables` list and `--queries-as` account against the source and the log. `table_rules` decides."""

import re
from collections.abc import Awaitable, Callable, Collection
from contextlib import closing
from dataclasses import dataclass, replace
from typing import Final

import trio

from kingbus.admin.users.table_rules import TableSurvey, find_replica_risk, judge_patterns, list_outward_cascades
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.table_patterns import TablePatterns, WildcardNamePattern
from kingbus.base.pb.command_pb2 import User
from kingbus.base.texts import format_shell_arguments
from kingbus.mysql.protocol.errors import MySQLError, fatal_dump_error, source_unavailable_error
from kingbus.mysql.servers.foreign_keys import (
    FOREIGN_KEY_COLUMNS_QUERY,
    FOREIGN_KEY_RULES_QUERY,
    HIDDEN_FOREIGN_KEY_RULE,
    ForeignKey,
    parse_foreign_keys,
)
from kingbus.mysql.servers.statement_link import PassThroughConnection
from kingbus.mysql.servers.wire.driver import ClientSessionOptions
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.relay.accounts.users import QueryForwardingAccount, parse_source_account
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.served_rows import ReadableBinlog
from kingbus.relay.replicas.proxy.source_access import SourceProxyConnector

SOURCE_QUERY_SECONDS_MAX: Final = 10.0
_NONEXISTENT_NAME: Final = "kingbus_no_such_name"
_ER_ACCESS_DENIED: Final = 1045
_NO_SUCH_NAME_CODES: Final = frozenset({1049, 1146})

DatabaseTablePairs = list[tuple[str, str]]
type TableFinder = Callable[[ReadableBinlog, TablePatterns], Awaitable[DatabaseTablePairs]]
"""Searches the log for tables, if the source does not list them all."""


async def find_no_tables(_log: ReadableBinlog, _patterns: TablePatterns) -> DatabaseTablePairs:
    return []


@dataclass(frozen=True, slots=True, kw_only=True)
class CaptureChecker:
    """Tests users against one channel."""

    log: ChannelBinlogReader
    access: SourceProxyConnector | None
    ignore_case: bool
    find_tables: TableFinder

    async def check_change(self, user: User, *, accepted: Collection[str], is_list_new: bool) -> list[str]:
        """Return warnings about a user that is about to be stored, or raise TableListError.

        The `accepted` patterns need match no table.
        """
        patterns = self._read_patterns(user)
        survey = await self._ask_source(user, patterns)
        warnings = [f"--queries-as does not work at present: {survey.login_failure}"] if survey.login_failure else []
        if patterns is None:
            return warnings
        if not (survey.is_complete or self.log.state.is_empty):
            survey = replace(survey, names=[*survey.names, *await self.find_tables(self.log, patterns)])
        warnings += judge_patterns(patterns, survey, accepted=accepted)
        if self._minds_cascades(user) and (risk := find_replica_risk(patterns, survey)):
            choice = self.log.state.choice
            if is_list_new and choice is not None and any(each.user == user.name for each in choice.filtered):
                raise risk
            warnings.append(f"connectors can use this user, but no new replica: {risk.without_outcome()} ({risk.hint})")
        return warnings

    async def check_new_replica(self, user: User) -> None:
        """Raise MySQLError unless a replica may begin to read as this user."""
        if not self._minds_cascades(user) or (patterns := self._read_patterns(user)) is None:
            return
        survey = await self._ask_source(user, patterns)
        if survey.login_failure and not survey.is_login_refused:
            raise source_unavailable_error(survey.login_failure)  # The replica tries again.
        if risk := find_replica_risk(patterns, survey):
            accept = format_shell_arguments(user.name, host=user.host, accept_cascades=True)
            raise fatal_dump_error(
                f"The relay refuses this user's list, because {risk.without_outcome()}. To go on, {risk.instead}. "
                f"Or accept that: kingbus user set {accept}"
            )

    def _minds_cascades(self, user: User) -> bool:
        """Tell whether the keys matter. MySQL 9.6 and later log a cascade's rows, unless InnoDB is to make them."""
        source = self.log.state.source
        are_logged = source is not None and source.variables.get("innodb_native_foreign_keys") == "OFF"
        return not (user.accepts_cascades or are_logged)

    def _read_patterns(self, user: User) -> TablePatterns | None:
        """Return the user's list, or None if it has all tables."""
        patterns = TablePatterns.from_patterns(user.tables or ["*.*"], self.ignore_case)
        return None if patterns.has_all_tables else patterns

    async def _ask_source(self, user: User, patterns: TablePatterns | None) -> TableSurvey:
        if not user.HasField("queries") or self.access is None:
            return TableSurvey()
        try:
            with trio.move_on_after(SOURCE_QUERY_SECONDS_MAX):
                return await _survey_source(self.access, parse_source_account(user.queries), patterns)
        except KingbusError as error:
            is_refused = isinstance(error, MySQLError) and error.code == _ER_ACCESS_DENIED
            return TableSurvey(login_failure=error.explain(), is_login_refused=is_refused)
        return TableSurvey(login_failure=f"the source gave no answer within {SOURCE_QUERY_SECONDS_MAX:.0f} s")


async def _survey_source(
    access: SourceProxyConnector, account: QueryForwardingAccount, patterns: TablePatterns | None
) -> TableSurvey:
    """Log in, and query the tables and foreign keys in the patterns' databases, ignoring case."""
    server = access.require_current_source()
    with closing(await access.open_proxy_connection(server, account, ClientSessionOptions())) as link:
        if patterns is None:
            return TableSurvey()
        databases = {pattern.db.lower() for pattern in (*patterns.including_patterns, *patterns.excluding_patterns)}
        found = await link.ask(
            "SELECT table_schema, table_name FROM information_schema.tables"  # noqa: S608
            f" WHERE {_database_filter_sql('table_schema', databases)} AND table_type <> 'VIEW'"
        )
        own = f" AND {_database_filter_sql('constraint_schema', databases)}"
        columns, rules = await link.ask(FOREIGN_KEY_COLUMNS_QUERY + own), await link.ask(FOREIGN_KEY_RULES_QUERY + own)
        keys = parse_foreign_keys(columns.rows if columns else (), rules.rows if rules else ())
        return TableSurvey(
            names=[(str(row[0]), str(row[-1])) for row in found.rows] if found else [],
            keys=[key for key in list_outward_cascades(patterns, keys) if not await _is_plain_key(link, key)],
            account=account.user,
            is_complete=await _can_read_all_tables(link, patterns),
        )


async def _is_plain_key(link: PassThroughConnection, key: ForeignKey) -> bool:
    """Tell whether a key whose rules MariaDB hides from a reader has no action, as the table's definition shows."""
    if key.on_delete_rule != HIDDEN_FOREIGN_KEY_RULE:
        return False
    try:
        found = await link.ask(f"SHOW CREATE TABLE {key.child_table.sql}")
    except MySQLError:
        return False
    text = str(found.rows[0][1]) if found else ""
    line = re.search(rf'(?m)^  CONSTRAINT [`"]?{re.escape(key.name)}[`"]? FOREIGN KEY .*', text)
    return line is not None and not re.search("ON (DELETE|UPDATE) (CASCADE|SET)", line[0])


def _database_filter_sql(column: str, databases: Collection[WildcardNamePattern]) -> str:
    """Build an SQL condition that `column` names one of these databases, whose patterns are given in lower case. The
    condition may also match a few other databases.
    """

    def text(name: str) -> str:
        return f"_utf8mb4 X'{name.encode().hex()}'"

    value = f"LOWER(CONVERT({column} USING utf8mb4))"
    names = [text(db.exact_name) for db in databases if db.exact_name]
    conditions = [f"{value} IN ({','.join(names)})"] if names else []
    # Replace each backslash with the LIKE wildcard _, because the meaning of a backslash depends on the SQL mode.
    likes = ("%".join(db.literal_pieces).replace("\\", "_") for db in databases if not db.exact_name)
    conditions += (f"{value} LIKE {text(like)}" for like in likes)
    return f"({' OR '.join(conditions)})"


async def _can_read_all_tables(link: PassThroughConnection, patterns: TablePatterns) -> bool:
    """Return whether the source account of `link` has SELECT on every table that `patterns` include. Otherwise the
    check for cascading foreign keys is incomplete, because information_schema hides unreadable tables.

    A wildcard is tested with a name that does not exist. Only an account that may read the whole database, or all
    databases, gets "no such table" instead of "access denied".
    """
    for pattern in patterns.including_patterns:
        table = QualifiedTableName(
            pattern.db.exact_name or _NONEXISTENT_NAME, pattern.table.exact_name or _NONEXISTENT_NAME
        )
        try:
            await link.ask(f"SELECT * FROM {table.sql} LIMIT 0")  # noqa: S608
        except MySQLError as error:
            if error.code not in _NO_SUCH_NAME_CODES:
                return False
    return True
