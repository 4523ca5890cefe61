"""Answers the commands of a user whose statements pass through, as `sql.routes` decides.

Only the commands that are named here reach the source: no dump, and no change of user.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from kingbus.mysql.commands import (
    CloseStatement,
    Execute,
    InitDb,
    Ping,
    Prepare,
    Query,
    ResetConnection,
    ResetStatement,
)
from kingbus.mysql.constants import Command
from kingbus.mysql.errors import MySQLError, internal_error, reads_some_tables
from kingbus.mysql.resultset import ResultSet
from kingbus.mysql.server import Event, ServerConnection
from kingbus.mysql.versions import version_of
from kingbus.replicas.proxy import source_answers
from kingbus.replicas.proxy.source_session import UNANSWERED, SourceSession
from kingbus.sql.prepared import PreparedStatements
from kingbus.sql.routes import Route, Routed, first_words, may_show_events, route_of
from kingbus.sql.session import Session
from kingbus.sql.statements import Show
from kingbus.sql.syntax_tree import Select

_PASSED: Final = UNANSWERED | {
    Command.INIT_DB,
    Command.FIELD_LIST,
    Command.REFRESH,
    Command.STMT_EXECUTE,
    Command.STMT_RESET,
    Command.STMT_FETCH,
}
_OWN_IDS: Final = range(1 << 31, (1 << 32) - 1)
"""Of statements that the relay has prepared. A source counts from 1, and -1 is its last one."""
_OWN_ROUTES: Final = frozenset({Route.RELAY, Route.POSITION, Route.VARIABLES, Route.FILES})
_FILES_SECONDS_MAX: Final = 3.0
"""How long SHOW BINARY LOGS waits for a source, which it can do without."""


class PassThrough:
    """`ask_relay` answers a statement as for any other user."""

    def __init__(
        self,
        source: SourceSession,
        protocol: ServerConnection,
        session: Session,
        ask_relay: Callable[[str], Awaitable[ResultSet | None]],
    ) -> None:
        self.source = source
        self._protocol = protocol
        self._session = session
        self._ask_relay = ask_relay
        self._prepared = PreparedStatements()
        self._source_names: dict[str, str] = {}  # of the last position given, by served name
        self._was_passed = False

    async def answer(self, event: Event) -> bytes | None:
        """What to send to the client; None if the command is answered as for any other user."""
        try:
            data = await self._answer(event, self._protocol.take_command())
        except MySQLError as error:
            await self._settle()
            self._session.notes, self._session.error = (), (error.code, error.message)
            return self._protocol.send_error(error)
        if data is None:
            await self._settle()
        return data

    async def _answer(self, event: Event, command: bytes) -> bytes | None:
        is_open = self.source.link is not None
        match event:
            case Query(sql=sql):
                return await self._query(sql, command)
            case Prepare(sql=sql):
                if self._route(sql).route not in _OWN_ROUTES:
                    return await self._pass_on(command)
                await self._settle()
                return self._protocol.send_prepared(_OWN_IDS.start + self._prepared.prepare(sql))
            case Execute() | ResetStatement() | CloseStatement() if event.statement_id in _OWN_IDS:
                return await self._own_statement(event)
            case ResetConnection():
                self._session.reset()
                self._prepared.clear()
                self.source.forget_settings()
                return await self._pass_on(command) if is_open else None
            case Ping() if is_open:
                return await self._pass_on(command)
            case InitDb():
                self._session.database = ""  # that of the login, which may not exist
        if command[0] in UNANSWERED and not is_open:
            return self._protocol.send_nothing()
        return await self._pass_on(command) if command[0] in _PASSED else None

    async def _own_statement(self, event: Execute | ResetStatement | CloseStatement) -> bytes:
        number = event.statement_id - _OWN_IDS.start
        if isinstance(event, CloseStatement):
            self._prepared.close(number)
            return self._protocol.send_nothing()
        sql = self._prepared.text(number)
        if isinstance(event, Execute):
            return await self._own_answer(sql, self._route(sql), binary=True)
        await self._settle()
        return self._protocol.send_ok()

    def _route(self, sql: str) -> Routed:
        if self._session.is_filtered and may_show_events(sql):
            raise reads_some_tables("A statement that could show events of the log")
        return route_of(sql, is_server=self._session.is_server)

    async def _query(self, sql: str, command: bytes) -> bytes:
        routed, source = self._route(sql), self.source
        route = routed.route
        if route in _OWN_ROUTES or (route is Route.PREVIOUS and not self._was_passed):
            return await self._own_answer(sql, routed)
        if route is Route.BOTH:
            await self._ask_relay(sql)
        is_kept = route in {Route.SETTING, Route.BOTH} and source.can_keep(command)
        if is_kept or (route is Route.EITHER and source.link is None):
            with suppress(MySQLError):  # the source may know what the relay does not
                data = await self._own_answer(sql, routed)
                if is_kept:
                    source.keep(command)
                return data
        if source.link is None and first_words(sql)[0] == "USE":
            self._session.database = ""
        return await self._pass_on(command)

    async def _pass_on(self, command: bytes) -> bytes:
        await self.source.pass_on(command)
        self._was_passed = True
        return self._protocol.send_nothing()

    async def _settle(self) -> None:
        await self.source.settle()
        self._was_passed = False
        self._note_status()

    def _note_status(self) -> None:
        link = self.source.link
        self._protocol.status = self._session.status if link is None else link.status

    # Answers that the relay writes ---------------------------------------------------------------

    async def _own_answer(self, sql: str, routed: Routed, *, binary: bool = False) -> bytes:
        await self._settle()
        if routed.route is not Route.PREVIOUS:
            self._session.notes, self._session.error = (), None
        result = await self._result(sql, routed)
        self._note_status()
        if result is None:
            return self._protocol.send_ok(warnings=len(self._session.notes))
        return self._protocol.send_result_set(result, binary=binary)

    async def _result(self, sql: str, routed: Routed) -> ResultSet | None:
        match routed.route, routed.statement:
            case Route.POSITION, Show(what="binary log status"):
                return await self._translated(await self._log_status(), is_status=False)
            case Route.POSITION, _:
                status = source_answers.with_own_tls(await self._ask_source(sql), self._session)
                return await self._translated(status, is_status=True)
            case Route.FILES, _:
                return await self._files(sql)
            case Route.VARIABLES, Select() as select:
                changed = source_answers.with_own_values(sql, self._session)
                return source_answers.with_labels(await self._ask_source(changed), select)
            case Route.VARIABLES, _:
                return source_answers.with_log_variables(await self._ask_source(sql), self._session)
            case _, Select() as select if changed := source_answers.position_query(
                select, self._source_names
            ):
                return source_answers.with_labels(await self._ask_source(changed), select)
        return await self._ask_relay(sql)

    async def _ask_source(self, sql: str) -> ResultSet:
        result = await (await self.source.connected()).ask(sql)
        if result is None:
            raise internal_error("The source has answered a query without a result")
        return result

    async def _log_status(self) -> ResultSet:
        """The relay accepts every spelling, whichever of them the source knows."""
        link = await self.source.connected()
        is_new = version_of(link.version).is_mysql_from(8, 2)
        status = await self._ask_source(
            "SHOW BINARY LOG STATUS" if is_new else "SHOW MASTER STATUS"
        )
        has_gtids = self._session.properties.gtid_mode == "ON"
        return status if has_gtids else source_answers.without_gtids(status)

    async def _translated(self, result: ResultSet, *, is_status: bool) -> ResultSet:
        rows = [list(row) for row in result.rows]
        for row, column in source_answers.file_places(result, is_status=is_status):
            name = str(rows[row][column])
            rows[row][column] = served = (await self.source.served_names())(name)
            self._source_names = {served: name}
        return replace(result, rows=rows)

    async def _files(self, sql: str) -> ResultSet | None:
        """Connectors take a position for purged if its file is not listed."""
        held = await self._ask_relay(sql)
        assert held is not None
        try:
            await self.source.connected(_FILES_SECONDS_MAX)
            at_source = await self._ask_source("SHOW BINARY LOGS")
            return source_answers.with_later_files(
                held, at_source, await self.source.served_names()
            )
        except MySQLError:
            return held
