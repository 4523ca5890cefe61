"""Tests a user's `--tables` list and `--queries-as` account against the source and the log, and decides from what is
known of the source's tables whether the list is refused.

A pattern that matches no table is refused when it is stored. A list without the parent of a cascading foreign key harms
only a replica, because InnoDB does not log the rows of a cascade. So it is refused once a replica uses it.
"""

import re
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from difflib import SequenceMatcher
from typing import Final

import trio

from kingbus.base.errors import KingbusError, UnacceptedRiskError
from kingbus.base.inputs.table_patterns import TablePatterns, WildcardNamePattern, exact_table_pattern
from kingbus.base.pb.command_pb2 import User
from kingbus.base.texts import escape_and_truncate, format_shell_arguments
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

ACCEPT_MISSING_TABLES: Final = "--accept-missing-tables"
ACCEPT_CASCADES: Final = "--accept-cascades"
_LETTER_CASE_NOTES_MAX: Final = 5
_NAMES_CHARACTERS_MAX: Final = 150
"""A replica shows only the beginning of a long error."""
_TYPO_SIMILARITY_MIN: Final = 0.9


@dataclass(frozen=True, slots=True, kw_only=True)
class TableSurvey:
    """What the source and the log have shown of the tables that a list may mean."""

    names: Sequence[tuple[str, str]] = ()
    keys: Sequence[ForeignKey] = ()
    account: str = ""
    """The account with which the source was read, if it was."""
    is_complete: bool = False
    """Whether that account may read every table of the list."""
    login_failure: str = ""
    is_login_refused: bool = False


class TableListError(UnacceptedRiskError):
    def __init__(self, risk: str, survey: TableSurvey, *, option: str, instead: str) -> None:
        failure = f"; --queries-as does not work at present: {survey.login_failure}" if survey.login_failure else ""
        super().__init__(risk + failure, option=option, instead=instead)
        self.instead = instead
        self.is_login_refused = survey.is_login_refused


def judge_patterns(patterns: TablePatterns, survey: TableSurvey, *, accepted: Collection[str]) -> Iterator[str]:
    """Raise TableListError for a pattern without a table, unless it is `accepted`. Yield the remaining doubts.

    The log lacks an idle table. So without the source's word, an inclusion is refused only if it looks like a typo.
    An exclusion always needs its table, since it would leak.
    """
    names, known = survey.names, {each.lower() for each in accepted}
    cases = sorted({patterns.describe_letter_case_mismatch(*name) for name in names} - {""})[:_LETTER_CASE_NOTES_MAX]
    unmatched = patterns.inclusions_without_match(names) + patterns.exclusions_without_match(names)
    others = {f"{db}.{each}".lower() for db, table in names if not patterns.matches(db, table) for each in (table, "*")}
    refused = [
        each
        for each in unmatched
        if each.lower() not in known
        if survey.account or cases or each.startswith("!") or any(_is_typo(each.lower(), it) for it in others)
    ]
    where = "in a short search of the log"
    if survey.account:
        where = f"that {escape_and_truncate(survey.account)} can see at the source"
    if refused:
        risk = "; ".join([f"the pattern in --tables {_join(refused)} matches no table {where}", *cases])
        instead = "check the spelling" + (
            "" if survey.is_complete else ", or give --queries-as an account that sees it"
        )
        raise TableListError(risk, survey, option=ACCEPT_MISSING_TABLES, instead=instead)
    yield from cases
    if unmatched:
        yield f"the pattern in --tables {_join(unmatched)} matches no table {where}: check the spelling"


def _is_typo(pattern: str, name: str) -> bool:
    """Tell whether two names differ by a letter or two, and not just by a number."""
    if abs(len(pattern) - len(name)) > 1:
        return False
    matcher = SequenceMatcher(None, pattern, name)
    rest = "".join(pattern[a:b] + name[c:d] for kind, a, b, c, d in matcher.get_opcodes() if kind != "equal")
    return 0 < len(rest) <= 2 and not rest.isdigit() and matcher.ratio() >= _TYPO_SIMILARITY_MIN


def list_outward_cascades(patterns: TablePatterns, keys: Iterable[ForeignKey]) -> list[ForeignKey]:
    return [
        key
        for key in keys
        if key.may_change_child_rows
        and patterns.matches(key.child_table.schema, key.child_table.name)
        and not patterns.matches(key.parent_table.schema, key.parent_table.name)
    ]


def find_replica_risk(patterns: TablePatterns, survey: TableSurvey) -> TableListError | None:
    """Return why a replica with this list may miss changes, or None if the source has shown that it does not."""
    if keys := list_outward_cascades(patterns, survey.keys):
        children = _join(str(key.child_table) for key in keys)
        parents = _join(exact_table_pattern(key.parent_table.schema, key.parent_table.name) for key in keys)
        risk = f"a replica would miss the changes that foreign keys cascade to {children} from outside --tables"
        instead = f"add {parents} to --tables"
        instead += ", and remove any exclusion that matches" if patterns.excluding_patterns else ""
    elif not survey.is_complete:
        risk = "a replica would miss changes that foreign keys cascade from outside --tables, and the keys are unknown"
        instead = "give --queries-as an account that can read all of these tables"
    else:
        return None
    return TableListError(risk, survey, option=ACCEPT_CASCADES, instead=instead)


def _join(names: Iterable[str]) -> str:
    return escape_and_truncate(",".join(dict.fromkeys(names)), _NAMES_CHARACTERS_MAX)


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
