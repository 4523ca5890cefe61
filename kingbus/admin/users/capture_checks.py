"""Tries a user's tables and its account at the source, so that a slip shows when it is made.

All findings are warnings: a user may be created before its tables, or while the source is down.
"""

from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from typing import Final

import trio

from kingbus.accounts.users import SourceAccount, stored_user
from kingbus.admin.users import cascades
from kingbus.errors import KingbusError
from kingbus.inputs.table_patterns import TablePatterns
from kingbus.mysql.errors import MySQLError
from kingbus.pb.command_pb2 import User
from kingbus.relay.channel_log import ChannelLog
from kingbus.relay.served_rows import Readable
from kingbus.replicas.proxy.source_access import SourceAccess, source_of
from kingbus.search.criteria import Criteria
from kingbus.search.search import Search
from kingbus.servers.errors import SourceUnreachableError
from kingbus.servers.foreign_keys import KEYS, RULES, ForeignKey, keys_of
from kingbus.servers.statement_link import StatementLink
from kingbus.servers.wire.driver import ClientTraits
from kingbus.statements.statement import ALL_TABLES, Table
from kingbus.texts import plain

SOURCE_SECONDS_MAX: Final = 10.0
SEARCH_SECONDS_MAX: Final = 4.0
_FOUND_MAX: Final = 20
_CASE_ERRORS_MAX: Final = 5
_MISSING_TABLE: Final = "kingbus_no_such_table"
_NO_SUCH_TABLE: Final = 1146

_Names = list[tuple[str, str]]


async def slips(
    user: User, log: ChannelLog, access: SourceAccess | None, *, ignore_case: bool
) -> list[str]:
    """What seems wrong with the user's options, and what could not be checked."""
    patterns = TablePatterns.of(user.tables, ignore_case) if user.tables else None
    unchecked = [cascades.unchecked(patterns)] if patterns else []
    if access is None or source_of(log.state) is None:
        return unchecked
    warnings = []
    if account := stored_user(user).queries:
        try:
            return await _slips_at_source(access, account, patterns)
        except KingbusError as error:
            warnings.append(f"--queries-as does not work at present: {error.explain()}")
    if patterns:
        where = "in a short search of the log: check the spelling, unless it is idle or yet to come"
        warnings += _misses(patterns, await _names_in_log(log, patterns), where)
    return warnings + unchecked


def _misses(patterns: TablePatterns, names: Sequence[tuple[str, str]], where: str) -> Iterator[str]:
    yield from sorted({patterns.case_error(*name) for name in names} - {""})[:_CASE_ERRORS_MAX]
    if unmatched := patterns.unmatched(names):
        yield f"--tables {plain(','.join(unmatched), 1000)} matches no table {where}"


async def _slips_at_source(
    access: SourceAccess, account: SourceAccount, patterns: TablePatterns | None
) -> list[str]:
    """Log in at the source, and return warnings about the table patterns, if there are any."""
    server = access.present()
    with trio.move_on_after(SOURCE_SECONDS_MAX):
        with closing(await access.open(server, account, ClientTraits())) as link:
            if patterns is None:
                return []
            names, keys = await _names_at_source(link, patterns)
            where = f"that {plain(account.user)} can see at the source: check spelling and grants"
            warnings = [*_misses(patterns, names, where), *cascades.among(keys, patterns)]
            if patterns.unmatched(names) or not await _reads_all(link, patterns):
                warnings.append(cascades.unchecked(patterns))
            return warnings
    raise SourceUnreachableError(f"{server.address}: no answer within {SOURCE_SECONDS_MAX:.0f} s")


async def _names_at_source(
    link: StatementLink, patterns: TablePatterns
) -> tuple[_Names, list[ForeignKey]]:
    """The tables and keys of the patterns' databases, in any case."""
    databases = {f"_utf8mb4 X'{db.lower().encode().hex()}'" for db, _ in patterns.names}
    found = await link.ask(
        "SELECT table_schema, table_name FROM information_schema.tables"  # noqa: S608
        " WHERE LOWER(CONVERT(table_schema USING utf8mb4))"
        f" IN ({','.join(databases)}) AND table_type <> 'VIEW'"
    )
    names = [(str(row[0]), str(row[-1])) for row in found.rows] if found else []
    own = f" AND LOWER(CONVERT(constraint_schema USING utf8mb4)) IN ({','.join(databases)})"
    keys, rules = await link.ask(KEYS + own), await link.ask(RULES + own)
    return names, keys_of(keys.rows if keys else (), rules.rows if rules else ())


async def _reads_all(link: StatementLink, patterns: TablePatterns) -> bool:
    """Whether the account may read all of these tables; the keys of others are hidden from it.

    Only an account that may read a whole database is told that a table is missing there.
    """
    for db, table in patterns.names:
        name = ".".join(f"`{each.replace('`', '``')}`" for each in (db, table or _MISSING_TABLE))
        try:
            await link.ask(f"SELECT * FROM {name} LIMIT 0")  # noqa: S608
        except MySQLError as error:
            if error.code != _NO_SUCH_TABLE:
                return False
    return True


async def _names_in_log(log: Readable, patterns: TablePatterns) -> _Names:
    """Some tables that the patterns match in any case. Each gets a share of the time left."""
    names: _Names = []
    wanted, deadline = patterns.names, trio.current_time() + SEARCH_SECONDS_MAX
    for done, (db, table) in enumerate(wanted):
        share = max(deadline - trio.current_time(), 0) / (len(wanted) - done)
        search = Search(log, Criteria(tables=(Table(db, table or ALL_TABLES),)), limit=_FOUND_MAX)
        with trio.move_on_after(share), suppress(KingbusError):  # a purge may end the search
            while (found := await search.step()) is not None:
                names += [
                    (name[: len(db)], name[len(db) + 1 :])
                    for transaction in found
                    for name in transaction.tables
                    if name.startswith(".", len(db))
                ]
    return names
