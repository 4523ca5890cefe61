"""Adjusts the queries that the relay forwards to the source, and their results, so that the client sees the relay's
binlog file names, GTID sets and variables instead of the source's.

The text edits are in `source_statements` and `source_answers`; this module supplies one session's values and queries
the source where needed. It must not depend on how the client's commands are dispatched.

The statements with which Debezium checks its stored offset are followed, to learn what kind of offset that is. With
GTIDs in its offset, Debezium subtracts them from the server's, and then compares the rest with `gtid_purged`. Without
any, it looks for its file in SHOW BINARY LOGS, and then makes `gtid_purged` the beginning of its set.

A query for the source's position waits for transactions that the relay's readers can already have. A source sends a
transaction before it commits it, and with semi-sync it then waits for acknowledgements. Debezium's read-only
incremental snapshot assumes that a query after SHOW BINARY LOG STATUS sees every change that it has streamed. If the
query does not, Debezium delivers the old row after the new one.
"""

import re
from dataclasses import dataclass
from typing import Final, Protocol, cast

import trio

from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError, format_gtid
from kingbus.mysql.binlog.mariadb_gtid import MYSQL
from kingbus.mysql.protocol.errors import MySQLError, not_supported_error, source_unavailable_error
from kingbus.mysql.protocol.raw_result import RawResult
from kingbus.mysql.protocol.resultset import ResultSet
from kingbus.mysql.protocol.versions import ServerVersion, parse_server_version
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.server_info import parse_gtid_owned
from kingbus.mysql.servers.statement_link import PassThroughConnection
from kingbus.relay.accounts.users import REPLICATION
from kingbus.relay.replicas.dump.readers_log import ReadersLog
from kingbus.relay.replicas.proxy import source_answers
from kingbus.relay.replicas.proxy.source_session import SourceSession
from kingbus.relay.replicas.proxy.source_statements import (
    FILE_NAME_PARAMETER_SQL,
    build_extended_gtids_sql,
    build_file_name_variables_sql,
    format_sql_constant,
    rewrite_statement_for_source,
)
from kingbus.relay.sql.routes import (
    RELAY_BINLOG_VARIABLES,
    SEMI_SYNC_ENABLED_VARIABLES,
    RoutedStatement,
    StatementRoute,
)
from kingbus.relay.sql.session import Session
from kingbus.relay.sql.statements import ShowStatement
from kingbus.relay.sql.tables import format_value_for_show

ROUTES_WITH_EDITED_RESULTS: Final = frozenset(
    {
        StatementRoute.POSITION,
        StatementRoute.LOG_TABLE,
        StatementRoute.STATUS,
        StatementRoute.VARIABLES,
        StatementRoute.GRANTS,
        StatementRoute.SLAVE_STATUS,
    }
)
_SAMPLE_BINLOG_NAME: Final = "binlog.000001"
_GTID_PURGED_VARIABLE: Final = "@kingbus_gtid_purged"
"""In a prepared statement that is forwarded to the source, `@@gtid_purged` is replaced by this user variable, which is
set to the relay's value before each execution. A constant would be outdated after a purge.
"""

_PURGED_QUERY: Final = b"SELECT @@global.gtid_purged"
_SUBTRACTION_PATTERN: Final = re.compile(rb"SELECT GTID_SUBTRACT\('[^']*+', '([^']*+)'\)")

COMMIT_WAIT_SECONDS_MAX: Final = 15.0
"""Longer than a source waits for a semi-sync replica by default."""
_FIRST_PAUSE_SECONDS: Final = 0.001
_PAUSE_SECONDS_MAX: Final = 0.1


class OffsetCheck:
    """What one session has shown of its connector's offset."""

    def __init__(self) -> None:
        self._has_offset = False
        self._gtids: bytes | None = None

    def note_file_list(self) -> None:
        """Record that the session has asked for the list of files."""
        self._has_offset = True

    def note_statement(self, sql: bytes) -> None:
        """Record the offset, if `sql` is the session's first subtraction."""
        if not self._has_offset and (found := _SUBTRACTION_PATTERN.fullmatch(sql)):
            self._has_offset, self._gtids = True, found[1]

    def answer(self, sql: bytes, log: ReadersLog) -> str | None:
        """Return the value of `gtid_purged` if `sql` asks for it as part of the check, and otherwise None."""
        if sql != _PURGED_QUERY or not self._has_offset:
            return None
        try:
            offset = None if self._gtids is None else GtidSet.parse(self._gtids.decode("ascii", "replace"))
        except MalformedGtidSetError:
            return None
        # With a position, Debezium asks only once.
        self._has_offset = offset is not None
        return str(log.purged_gtids_for_connector(offset))


class ShownLog(Protocol):
    """The part of a session's properties that says what offsets mean; see `ClientVisibleProperties`."""

    @property
    def log(self) -> ReadersLog: ...


@dataclass(frozen=True, slots=True)
class StatementAdjustment:
    """The adjustments that a statement forwarded to the source needs in order to show the relay's binlog instead of the
    source's: user variables to set before it runs, and how to edit its result.
    """

    route: StatementRoute
    sql: str
    needs_gtid_purged_variable: bool
    needs_file_name_variables: bool


class ForwardedQueryRewriter:
    """Rewrites one client's forwarded queries and the source's results, so that they show the relay's binlog file
    names, GTID sets and variables instead of the source's.

    The methods raise MySQLError. Call the async methods only after the source has answered all earlier commands.
    """

    def __init__(self, source: SourceSession, session: Session) -> None:
        self._source = source
        self._session = session
        self._properties = cast("ShownLog", session.properties)
        # Maps the relay's name for the binlog file that was last reported to the client, for example by SHOW MASTER
        # STATUS, to the source's name for that file.
        self._source_names: dict[str, str] = {}
        self._offset_check = OffsetCheck()

    def mentions_last_reported_binlog(self, sql: str) -> bool:
        """Return whether `sql` contains the name of the binlog file that was last reported to this client, for example
        by SHOW MASTER STATUS.
        """
        return any(name in sql for name in self._source_names)

    async def check_binlog_names_match_source(self) -> None:
        """Raise MySQL error 1235 (not supported) if the relay serves the source's binlog files under different names,
        as after a failover. Call this before forwarding a statement whose binlog file names cannot be translated.
        """
        await self._source.ensure_connected()
        if (await self._source.get_file_name_mapper())(_SAMPLE_BINLOG_NAME) != _SAMPLE_BINLOG_NAME:
            raise not_supported_error("a binlog position in a variable or in EXECUTE, after a failover of the source")

    def rewrite_command(self, command: bytes, *, prepares: bool = False) -> bytes:
        """Rewrite a COM_QUERY or COM_STMT_PREPARE command before it is forwarded to the source, so that references such
        as `@@gtid_purged` yield the relay's values instead of the source's.
        """
        # Insert values as ASCII, which can be compared with a column of any character set. In a SET statement use
        # utf8mb4, because a user variable would keep the narrower character set.
        charset = "utf8mb4" if command[1:4].upper() == b"SET" else "ascii"

        self._offset_check.note_statement(command[1:])
        checked = None if prepares else self._offset_check.answer(command[1:], self._properties.log)

        def variable(name: str) -> str | None:
            variables = self._session.system_variables
            if name == "gtid_executed":
                added = self._properties.log.extend_source_gtids(GtidSet())
                return build_extended_gtids_sql(str(added)) if added and self._has_mysql_gtids else None
            if name not in SEMI_SYNC_ENABLED_VARIABLES and name not in variables.list_variable_names():
                # The server flavor that the relay presents (MySQL or MariaDB) has no such variable, so do not
                # substitute a value for it.
                return None
            value = variables.get_for_select(name) if checked is None else checked
            is_late = prepares and name == "gtid_purged"
            return f"CONVERT({_GTID_PURGED_VARIABLE} USING ascii)" if is_late else format_sql_constant(value, charset)

        return command[:1] + rewrite_statement_for_source(
            command[1:],
            variable=variable,
            source_names=self._source_names,
            may_replicate=REPLICATION in self._session.rights,
        )

    @property
    def _has_mysql_gtids(self) -> bool:
        return self._session.properties.flavor == MYSQL

    def plan_adjustment(self, sql: str, routed: RoutedStatement, command: bytes) -> StatementAdjustment | None:
        """Return which user variables must be set before the source runs this statement, and how its result must be
        edited. Return None if the source's result can be copied to the client unchanged.
        """
        needs = (_GTID_PURGED_VARIABLE.encode() in command, FILE_NAME_PARAMETER_SQL.encode() in command)
        if routed.route not in ROUTES_WITH_EDITED_RESULTS and not any(needs):
            return None
        return StatementAdjustment(routed.route, sql if routed.route in ROUTES_WITH_EDITED_RESULTS else "", *needs)

    async def translate_show_syntax(self, command: bytes, routed: RoutedStatement) -> bytes:
        """Rewrite a client's SHOW statement for the source to which it is forwarded. For example, SHOW SLAVE STATUS
        becomes SHOW REPLICA STATUS for MySQL 8.4, and SHOW GRANTS for the client's relay user becomes plain SHOW
        GRANTS.
        """
        show = routed.statement
        if not isinstance(show, ShowStatement):
            return command
        if routed.route is StatementRoute.POSITION:
            return command[:1] + (await self._binlog_status_statement()).encode()
        if routed.route is StatementRoute.SLAVE_STATUS and (await self._fetch_source_version()).is_mysql_at_least(8, 4):
            return re.sub(rb"(?i)slave(?=\W+status)", b"REPLICA", command, count=1)
        if show.show_kind == "grants" and show.user == self._session.user:
            return command[:1] + b"SHOW GRANTS"
        return command

    async def _fetch_source_version(self) -> ServerVersion:
        return parse_server_version((await self._source.ensure_connected()).version)

    async def _binlog_status_statement(self) -> str:
        return ReplicationSqlDialect.from_version_string(
            (await self._source.ensure_connected()).version
        ).binlog_status_statement

    async def set_translation_user_variables(self, amendment: StatementAdjustment) -> None:
        """Before a forwarded prepared statement runs, set on the source the user variables through which it reads the
        relay's `gtid_purged` and translates binlog file names.
        """
        link = await self._source.ensure_connected()
        if amendment.needs_gtid_purged_variable:
            purged = format_sql_constant(self._session.system_variables.get_for_select("gtid_purged"))
            await link.ask(f"SET {_GTID_PURGED_VARIABLE} = {purged}")
        if amendment.needs_file_name_variables:
            if not self._source_names and (status := await link.ask(await self._binlog_status_statement())):
                served_name = await self._source.get_file_name_mapper()
                self._source_names = {served_name(str(row[0])): str(row[0]) for row in status.rows}
            for served, name in self._source_names.items():
                await link.ask(build_file_name_variables_sql(served, name))

    async def wait_before_position(self, amendment: StatementAdjustment) -> None:
        """If the statement asks for the source's position, wait until that includes all that readers can have."""
        has_gtids = self._has_mysql_gtids and self._session.properties.gtid_mode == "ON"
        if amendment.route is StatementRoute.POSITION and has_gtids:
            await wait_for_commits(await self._source.ensure_connected(), self._properties.log.state.executed)

    async def edit_source_result(self, result: RawResult, amendment: StatementAdjustment) -> None:
        """Edit the source's `result` of a forwarded query in place, so that it shows the relay's binlog file names,
        variables and replication privilege instead of the source's.
        """
        session, route, sql = self._session, amendment.route, amendment.sql
        if route in {StatementRoute.POSITION, StatementRoute.LOG_TABLE, StatementRoute.STATUS} and (
            locations := source_answers.find_binlog_names_in_result(result, route, sql)
        ):
            served_name = await self._source.get_file_name_mapper()
            self._source_names = source_answers.replace_binlog_names_in_result(locations, served_name)
        match route:
            case StatementRoute.POSITION if session.properties.gtid_mode != "ON":
                source_answers.clear_executed_gtid_set_column(result)
            case StatementRoute.POSITION:
                source_answers.edit_executed_gtid_set_column(result, self._properties.log.extend_source_gtids)
            case StatementRoute.STATUS:
                # Report the TLS version and cipher of the client's connection to the relay, because Debezium configures
                # its binlog connection from these two status variables.
                tls = dict(zip(("ssl_version", "ssl_cipher"), session.tls, strict=True))
                source_answers.replace_variable_values(result, sql, tls)
            case StatementRoute.VARIABLES:
                variables = session.system_variables
                own = RELAY_BINLOG_VARIABLES.intersection(variables.list_variable_names())
                values = {name: format_value_for_show(variables.get(name)) for name in own}
                source_answers.replace_variable_values(result, sql, dict.fromkeys(RELAY_BINLOG_VARIABLES) | values)
                source_answers.edit_executed_gtid_variable(result, sql, self._properties.log.extend_source_gtids)
            case StatementRoute.GRANTS:
                source_answers.rewrite_account_grants_result(
                    result, self._source.source_user_name, may_replicate=REPLICATION in session.rights
                )
            case StatementRoute.SLAVE_STATUS if (await self._fetch_source_version()).is_mysql_at_least(8, 4):
                source_answers.use_slave_status_column_names(result)

    async def add_newer_source_files(self, held: ResultSet) -> ResultSet:
        """Extend the relay's SHOW BINARY LOGS result `held` with the source's newer binlog files, if the source is
        reachable.

        A CDC connector may get a position from the source that the relay has not reached yet, and would consider it
        purged if its file were not listed.
        """
        self._offset_check.note_file_list()
        try:
            if not await self._source.can_reach_source():
                return held
            at_source = await (await self._source.ensure_connected()).ask("SHOW BINARY LOGS")
            served_name = await self._source.get_file_name_mapper(is_optional=True)
        except MySQLError:
            return held
        return source_answers.append_newer_source_files(held, at_source, served_name) if at_source else held


async def wait_for_commits(link: PassThroughConnection, relayed: GtidSet) -> None:
    """Wait until the source on the idle `link` has committed those of `relayed` that it is committing now.

    Raises MySQLError if that takes too long.
    """
    deadline, pause = trio.current_time() + COMMIT_WAIT_SECONDS_MAX, _FIRST_PAUSE_SECONDS
    pending = relayed
    while pending := (await _fetch_owned_gtids(link)).intersect(pending):
        if trio.current_time() >= deadline:
            raise source_unavailable_error(
                f"{link.address} has not committed {format_gtid(*next(pending.runs())[:3])} within "
                f"{COMMIT_WAIT_SECONDS_MAX:.0f} s, although readers may have that transaction. Check whether it waits "
                "for a semi-sync replica, and try again"
            )
        await trio.sleep(pause)
        pause = min(2 * pause, _PAUSE_SECONDS_MAX)


async def _fetch_owned_gtids(link: PassThroughConnection) -> GtidSet:
    result = await link.ask("SELECT @@global.gtid_owned")
    return parse_gtid_owned(str(result.rows[0][0] or "") if result and result.rows else "")
