"""Routes each command of a client with query forwarding (`--queries-as`) to either the source server or the relay.

`relay.sql.routes` classifies the SQL statements. Only the protocol commands listed in this module are forwarded, which
excludes COM_BINLOG_DUMP and COM_CHANGE_USER.
"""

import re
from collections.abc import Awaitable, Callable
from dataclasses import KW_ONLY, dataclass
from typing import Final, Protocol

from kingbus.mysql.protocol.answers import encode_query_command
from kingbus.mysql.protocol.commands import (
    InitDbCommand,
    PingCommand,
    PrepareStatement,
    QueryCommand,
    ResetConnectionCommand,
    StatisticsCommand,
    decode_command,
)
from kingbus.mysql.protocol.constants import Command
from kingbus.mysql.protocol.errors import MySQLError, not_supported_error, table_filter_denied_error
from kingbus.mysql.protocol.raw_result import RawResult
from kingbus.mysql.protocol.result_charsets import Charset
from kingbus.mysql.protocol.resultset import ResultSet
from kingbus.mysql.protocol.server import ProtocolEvent, ServerConnection
from kingbus.relay.replicas.proxy.log_view import (
    ROUTES_WITH_EDITED_RESULTS,
    ForwardedQueryRewriter,
    StatementAdjustment,
)
from kingbus.relay.replicas.proxy.source_session import COMMANDS_WITHOUT_ANSWER, SourceSession
from kingbus.relay.sql.prepared import PreparedStatements
from kingbus.relay.sql.routes import (
    RoutedStatement,
    StatementRoute,
    choose_statement_route,
    first_three_keywords,
    may_reveal_binlog_events,
)
from kingbus.relay.sql.session import Session
from kingbus.relay.sql.show_results import build_binary_logs_result
from kingbus.relay.sql.statements import KillStatement, SetStatement
from kingbus.relay.sql.tokens import STATEMENT_CHARS_MAX
from kingbus.relay.sql.version_columns import fit_to_version

_PREPARED_STATEMENT_COMMANDS: Final = COMMANDS_WITHOUT_ANSWER | {
    Command.STMT_EXECUTE,
    Command.STMT_RESET,
    Command.STMT_FETCH,
}
_FORWARDED_COMMANDS: Final = frozenset({Command.INIT_DB, Command.FIELD_LIST, Command.REFRESH, Command.PROCESS_INFO})
_REFRESH_RESET_FLAGS: Final = 0xC0
"""The flags of COM_REFRESH for RESET SLAVE and RESET MASTER."""
_RELAY_STATEMENT_IDS: Final = range(1 << 31, (1 << 32) - 1)
"""The id range for prepared statements that the relay answers itself instead of forwarding them.
The source numbers its prepared statements from 1, so the ids do not collide.
"""
_LAST_PREPARED_STATEMENT_ID: Final = (1 << 32) - 1
"""The statement id that in MariaDB stands for the statement that was prepared last."""
_STATEMENT_ID_SLICE: Final = slice(1, 5)
_CHARSET_SETTING_PATTERN: Final = re.compile(r"names|char", re.IGNORECASE)


class ResultSender(Protocol):
    """Sends the client a result of the relay's own."""

    async def __call__(self, result: ResultSet, *, binary: bool, charset: Charset) -> None: ...


@dataclass(eq=False, repr=False)
class ClientCommandRouter:
    """Decides for each command of a client with query forwarding (`--queries-as`) whether the source or the relay
    answers it.

    `ask_relay` executes a statement on the relay, as for a user without forwarding. `is_greeted` returns whether a
    thread id belongs to one of the relay's own connections with forwarding.
    """

    source: SourceSession
    protocol: ServerConnection
    session: Session
    _: KW_ONLY
    ask_relay: Callable[[str], Awaitable[ResultSet | None]]
    send_result: ResultSender
    is_greeted: Callable[[int], bool]

    def __post_init__(self) -> None:
        self._view = ForwardedQueryRewriter(self.source, self.session)
        self._database = self.session.database
        self._prepared = PreparedStatements()
        # For each statement prepared on the source, by statement id, the adjustments that make it show the relay's
        # binlog values instead of the source's.
        self._amendments: dict[int, StatementAdjustment] = {}
        self._last_id = _LAST_PREPARED_STATEMENT_ID
        self._was_passed = False
        self._may_have_new_charset = False

    async def handle_command(self, event: ProtocolEvent) -> bytes | None:
        """Handle one command of a client with query forwarding, by sending it to the source or answering it on the
        relay, and return the bytes to send to the client now.

        Return None if the caller must handle the command as for a client without forwarding.
        """
        try:
            command = self.protocol.pop_last_command_payload()
            data = await self._dispatch_command(await self._read_in_present_charset(event, command), command)
        except MySQLError as error:
            await self._wait_for_source_answers()
            self.session.warning_notes, self.session.error = (), (error.code, error.message)
            return self.protocol.build_error_response(error)
        if data is None:
            await self._wait_for_source_answers()
        return data

    async def _read_in_present_charset(self, event: ProtocolEvent, command: bytes) -> ProtocolEvent:
        """Decode a command again if a forwarded statement may have changed the client's character set.

        Only the source knows whether that statement succeeded. It is asked once, and only for text beyond ASCII.
        """
        has_text = isinstance(event, QueryCommand | PrepareStatement | InitDbCommand)
        if not (self._may_have_new_charset and has_text) or command.isascii():
            return event
        await self._wait_for_source_answers()
        self._may_have_new_charset = False
        charset = self.session.system_variables.client_charset
        return decode_command(command, capabilities=self.protocol.capabilities, charset=charset)

    def _rewrite_command(self, command: bytes, *, prepares: bool = False) -> bytes:
        """Rewrite a statement as UTF-8, because in sjis or gbk a character's second byte can look like a backslash."""
        charset = self.session.system_variables.client_charset
        converted = charset.convert_to_utf8(command) if len(command) <= STATEMENT_CHARS_MAX else None
        if converted is None:
            return self._view.rewrite_command(command, prepares=prepares)
        rewritten = self._view.rewrite_command(converted, prepares=prepares)
        return command if rewritten == converted else charset.convert_from_utf8(rewritten)

    async def _dispatch_command(self, event: ProtocolEvent, command: bytes) -> bytes | None:
        is_open, code = self.source.link is not None, command[0]
        match event:
            case QueryCommand(sql=sql):
                return await self._answer_or_forward_query(sql, command)
            case PrepareStatement(sql=sql):
                return await self._handle_com_stmt_prepare(sql, command)
            case ResetConnectionCommand():
                self.session.reset()
                self._prepared.clear()
                self._amendments.clear()
                self.source.drop_deferred_set_statements()
                self._may_have_new_charset = is_open
                return await self._forward_to_source(command) if is_open else None
            case PingCommand() if is_open:
                return await self._forward_to_source(command)
            case StatisticsCommand() if await self.source.can_reach_source():
                return await self._forward_to_source(command)
            case InitDbCommand(name=name):
                self._set_default_database(name)
        if code in _PREPARED_STATEMENT_COMMANDS:
            return await self._route_prepared_statement_command(command)
        if code == Command.PROCESS_KILL:
            sql = f"KILL {int.from_bytes(command[_STATEMENT_ID_SLICE], 'little')}"
            return await self._answer_or_forward_query(sql, encode_query_command(sql))
        if code == Command.REFRESH and any(flags & _REFRESH_RESET_FLAGS for flags in command[1:2]):
            raise not_supported_error("resetting the source's log or replication with COM_REFRESH through a relay")
        return await self._forward_to_source(command) if code in _FORWARDED_COMMANDS else None

    def _set_default_database(self, database: str) -> None:
        self._database = database
        # The client has chosen a new default database, so do not select the database from its login when connecting to
        # the source. That database may not exist there.
        self.session.database = ""

    async def _route_statement(self, sql: str) -> RoutedStatement:
        if self.session.has_table_filter and may_reveal_binlog_events(sql):
            raise table_filter_denied_error("A statement that could show binlog events of other tables")
        if first_three_keywords(sql)[0] == "SET" and _CHARSET_SETTING_PATTERN.search(sql):
            self._may_have_new_charset = True
        routed = choose_statement_route(sql, is_server=self.session.is_server, database=self._database)
        if routed.route is StatementRoute.SOURCE_NAMES:
            await self._view.check_binlog_names_match_source()
        return routed

    def _is_answered_by_relay(self, sql: str, routed: RoutedStatement) -> bool:
        match routed.route, routed.statement:
            case StatementRoute.PREVIOUS, _:
                return not self._was_passed
            case StatementRoute.KILL, KillStatement(thread_id=thread_id):
                return self.is_greeted(thread_id)
            case StatementRoute.GTID_POSITION, _:
                return not self._view.mentions_last_reported_binlog(sql)
        return routed.route in {StatementRoute.RELAY, StatementRoute.FILES}

    async def _answer_or_forward_query(self, sql: str, command: bytes) -> bytes:
        routed, source = await self._route_statement(sql), self.source
        if self._is_answered_by_relay(sql, routed):
            return await self._answer_from_relay(sql, routed)
        if routed.route is StatementRoute.BOTH:
            await self.ask_relay(sql)
        command = self._rewrite_command(command)
        is_set = isinstance(routed.statement, SetStatement)
        stands_in = routed.is_answerable_without_source and not await source.can_reach_source()
        if stands_in and (not is_set or source.can_defer_set_statement(command)):
            try:
                data = await self._answer_from_relay(sql, routed)
            except MySQLError:
                # The relay could not execute this SET statement itself, so forward it to the source, which may know the
                # variable.
                if not is_set:
                    raise
            else:
                if is_set:
                    source.defer_set_command(command)
                return data
        if first_three_keywords(sql)[0] == "USE":
            self._set_default_database(sql.rsplit(maxsplit=1)[-1].strip("`;"))
        if routed.route in ROUTES_WITH_EDITED_RESULTS and (
            amendment := self._view.plan_adjustment(sql, routed, command)
        ):
            await self._wait_for_source_answers()
            return await self._forward_and_rewrite_result(
                await self._view.translate_show_syntax(command, routed), amendment
            )
        return await self._forward_to_source(command)

    async def _forward_to_source(self, command: bytes) -> bytes:
        await self.source.forward_command(command)
        self._was_passed = True
        return self.protocol.finish_command_without_response()

    async def _forward_and_rewrite_result(self, command: bytes, amendment: StatementAdjustment) -> bytes:
        await self._view.wait_before_position(amendment)
        payloads = await (await self.source.ensure_connected()).send_and_read_response(command)
        result = RawResult.decode(payloads, binary=command[0] == Command.STMT_EXECUTE)
        if result is not None:
            if amendment.route is StatementRoute.GRANTS:
                result.convert_text_to_utf8()
            await self._view.edit_source_result(result, amendment)
            payloads = result.encode()
        self._was_passed = True
        return self.protocol.build_response_from_payloads(payloads)

    async def _wait_for_source_answers(self) -> None:
        await self.source.wait_for_all_responses()
        self._was_passed = False
        self._update_status_flags()

    def _update_status_flags(self) -> None:
        link = self.source.link
        self.protocol.status = self.session.status if link is None else link.status

    # The following methods handle prepared statements.

    async def _handle_com_stmt_prepare(self, sql: str, command: bytes) -> bytes:
        # Clear the id of the last prepared statement first. If this PREPARE fails, a MariaDB client's "execute the last
        # prepared statement" must not run an earlier statement.
        self._last_id = 0
        routed = await self._route_statement(sql)
        is_own = self._is_answered_by_relay(sql, routed) and routed.route is not StatementRoute.PREVIOUS
        is_own = is_own or routed.route is StatementRoute.BOTH
        if is_own or (routed.is_answerable_without_source and not await self.source.can_reach_source()):
            await self._wait_for_source_answers()
            self._last_id = _RELAY_STATEMENT_IDS.start + self._prepared.prepare_statement(sql)
            return self.protocol.build_prepare_ok_response(self._last_id)
        command = self._rewrite_command(command, prepares=True)
        amendment = self._view.plan_adjustment(sql, routed, command)
        if amendment is None:
            data = await self._forward_to_source(command)
            self._last_id = _LAST_PREPARED_STATEMENT_ID
            return data
        await self._wait_for_source_answers()
        # Set the user variables that the rewritten statement reads before preparing it on the source, because MySQL
        # determines their types at PREPARE.
        await self._view.set_translation_user_variables(amendment)
        command = await self._view.translate_show_syntax(command, routed)
        payloads = await (await self.source.ensure_connected()).send_and_read_response(command)
        self._last_id = int.from_bytes(payloads[0][_STATEMENT_ID_SLICE], "little")
        self._amendments[self._last_id] = amendment
        return self.protocol.build_response_from_payloads(payloads)

    async def _route_prepared_statement_command(self, command: bytes) -> bytes:
        code, number = command[0], int.from_bytes(command[_STATEMENT_ID_SLICE], "little")
        if number == _LAST_PREPARED_STATEMENT_ID:
            number = self._last_id
            command = command[:1] + number.to_bytes(4, "little") + command[_STATEMENT_ID_SLICE.stop :]
        if number in _RELAY_STATEMENT_IDS:
            return await self._answer_prepared_command_locally(code, number - _RELAY_STATEMENT_IDS.start)
        if code in COMMANDS_WITHOUT_ANSWER and self.source.link is None:
            return self.protocol.finish_command_without_response()
        if code == Command.STMT_CLOSE:
            self._amendments.pop(number, None)
        amendment = self._amendments.get(number)
        if code != Command.STMT_EXECUTE or amendment is None:
            return await self._forward_to_source(command)
        await self._wait_for_source_answers()
        await self._view.set_translation_user_variables(amendment)
        if amendment.route not in ROUTES_WITH_EDITED_RESULTS:
            return await self._forward_to_source(command)
        # Clear the cursor flag of COM_STMT_EXECUTE, so that the source returns all rows at once for the relay to edit.
        # The protocol allows a server to ignore a cursor request.
        return await self._forward_and_rewrite_result(
            command[: _STATEMENT_ID_SLICE.stop] + b"\0" + command[_STATEMENT_ID_SLICE.stop + 1 :], amendment
        )

    async def _answer_prepared_command_locally(self, code: int, number: int) -> bytes:
        if code == Command.STMT_CLOSE:
            self._prepared.close(number)
        if code in COMMANDS_WITHOUT_ANSWER:
            return self.protocol.finish_command_without_response()
        sql = self._prepared.text(number)
        if code == Command.STMT_EXECUTE:
            routed = await self._route_statement(sql)
            # Execute a prepared SET or KILL as a plain query. The reply is an OK packet, which is the same in the text
            # and binary protocols.
            if isinstance(routed.statement, SetStatement | KillStatement):
                return await self._answer_or_forward_query(sql, encode_query_command(sql))
            return await self._answer_from_relay(sql, routed, binary=True)
        if code == Command.STMT_FETCH:
            raise not_supported_error("fetching from a cursor for a prepared statement that the relay answers itself")
        await self._wait_for_source_answers()
        return self.protocol.build_ok_response()

    async def _answer_from_relay(self, sql: str, routed: RoutedStatement, *, binary: bool = False) -> bytes:
        await self._wait_for_source_answers()
        await self.source.keep_session_alive()
        variables = self.session.system_variables
        # The relay is answering a query that normally goes to the source, so report the source's server_id and
        # server_uuid instead of the relay's own.
        variables.overridden = (
            self.source.access.get_source_uuid_and_server_id() if routed.is_answerable_without_source else {}
        )
        try:
            result = await self.ask_relay(sql)
        finally:
            variables.overridden = {}
        if result is not None and routed.route is StatementRoute.FILES:
            # The source may have another version than the client was greeted with, and so other columns.
            files = await self._view.add_newer_source_files(build_binary_logs_result(result.rows))
            result = fit_to_version("binary logs", build_binary_logs_result(files.rows), self.session.version)
        self._update_status_flags()
        if result is None:
            return self.protocol.build_ok_response(warnings=len(self.session.warning_notes))
        await self.send_result(result, binary=binary, charset=variables.result_charset)
        return b""
