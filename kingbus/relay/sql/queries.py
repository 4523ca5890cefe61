"""Answers the SQL statements that replicas, tools and client libraries send to the relay, as a MySQL source would.

`show_results` answers SHOW, `select_results` answers SELECT, and `administration` executes administrative statements.
Errors are checked in the same order as on a MySQL server. Values that replicas read are never NULL, because NULL would
crash the replica.
"""

import re
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from kingbus.base.inputs.units import parse_time
from kingbus.mysql.protocol.errors import (
    MySQLError,
    incorrect_datetime_error,
    not_supported_error,
    wrong_variable_value_error,
)
from kingbus.mysql.protocol.resultset import CellValue, ResultSet
from kingbus.relay.accounts.users import ADMIN, OPERATE
from kingbus.relay.sql.administration import SqlWarningNote, changes_own_password, execute_admin_statement
from kingbus.relay.sql.audit_text import describe_change_for_audit, describe_refusal_for_audit, has_for_channel_clause
from kingbus.relay.sql.budget import StatementResourceBudget
from kingbus.relay.sql.evaluation import EvaluationScope, evaluate_expression, evaluate_expression_list
from kingbus.relay.sql.functions import SQL_FUNCTIONS_BY_NAME, sql_now_in_utc
from kingbus.relay.sql.select_results import RESULT_ROW_CHARS_MAX, execute_select
from kingbus.relay.sql.session import ClientConnections, Session
from kingbus.relay.sql.show_results import show, show_warnings_result
from kingbus.relay.sql.statements import (
    DoStatement,
    KillStatement,
    NoOpStatement,
    PurgeBinaryLogsStatement,
    SetStatement,
    ShowStatement,
    Statement,
    TransactionControlStatement,
    UnsupportedAdminStatement,
    UseStatement,
    VariableAssignment,
    parse_sql_statement,
)
from kingbus.relay.sql.syntax_tree import BareIdentifier, FunctionCall, SelectStatement
from kingbus.relay.sql.user_variables import TooManyVariablesError

_YIELD_AFTER_PARSE_CHARS_MIN = 4096
"""After parsing a statement with more characters than this, the connection yields to other tasks."""

_UTC_TIME_ZONE_NAMES = {"SYSTEM", "UTC", "+00:00", "-00:00"}

_LOG_REPLICA_UPDATES_NAMES: Final = frozenset({"log_replica_updates", "log_slave_updates"})

_FAILOVER_TOOL_QUERIES: Final = (
    # This pattern matches the query with which orchestrator inspects a server. log_bin stays ON, because otherwise
    # orchestrator would not read the relay's position.
    (re.compile(r"select @@global\.hostname, ifnull\(@@global\.report_host, ''\), "), _LOG_REPLICA_UPDATES_NAMES),
    # This pattern matches the queries of replication-manager. log_bin must appear as OFF too, because the tool only
    # warns about log_replica_updates and would still promote the relay.
    (re.compile(r"SELECT /\*replication-manager\*/"), _LOG_REPLICA_UPDATES_NAMES | {"log_bin"}),
)


async def execute_sql_statement(sql: str, *, session: Session, connections: ClientConnections) -> ResultSet | None:
    """Execute one statement and return its result set, or None for an OK reply.

    Raises MySQLError, after which the connection stays open.
    """
    try:
        statement = parse_sql_statement(sql)
        if isinstance(statement, ShowStatement) and statement.show_kind in {"warnings", "errors"}:
            return show_warnings_result(statement, session)
        session.warning_notes, session.error = (), None
        session.statement_time = session.clock()
        session.system_variables.switched_off = _variables_to_report_off(sql)
        scope = EvaluationScope(session=session, connections=connections, budget=StatementResourceBudget())
        if len(sql) > _YIELD_AFTER_PARSE_CHARS_MIN:
            # Let other tasks run now, because parsing a long statement has already taken a while.
            await scope.budget.turn()
        change = describe_change_for_audit(statement)
        result = await (
            _execute_and_write_audit_log(change, statement, scope)
            if change
            else _execute_parsed_statement(statement, scope)
        )
        return None if result is None else _count_warnings(result, session)
    except MySQLError as error:
        # Keep only the code and message. The exception's traceback would keep the statement in memory, and the
        # statement may contain a password.
        session.warning_notes, session.error = (), (error.code, error.message)
        raise


def _count_warnings(result: ResultSet, session: Session) -> ResultSet:
    return replace(result, warnings=len(session.warning_notes)) if session.warning_notes else result


async def _execute_and_write_audit_log(change: str, statement: Statement, scope: EvaluationScope) -> ResultSet | None:
    """Execute a statement that changes the cluster, and add it to the audit log before replying, even if it
    is refused.
    """
    administration = scope.session.properties.administration
    note = partial(
        administration.write_audit_log_entry, change, by=scope.session, names_channel=has_for_channel_clause(statement)
    )
    try:
        await administration.wait_for_latest_users()
        scope.session.revalidate_login()
        result = await _execute_parsed_statement(statement, scope)
    except MySQLError as error:
        await note(refusal=describe_refusal_for_audit(statement, error))
        raise
    await note(refusal="")
    return result


async def _execute_parsed_statement(statement: Statement, scope: EvaluationScope) -> ResultSet | None:
    session = scope.session
    match statement:
        case SelectStatement():
            return await execute_select(statement, scope)
        case SetStatement(assignments=assignments):
            for assignment in assignments:
                await _execute_assignment(assignment, scope)
            return None
        case ShowStatement():
            return await show(statement, scope)
        case DoStatement(expressions=expressions):
            await evaluate_expression_list(expressions, scope, RESULT_ROW_CHARS_MAX, of="do")
            return None
        case KillStatement(thread_id=thread_id, query_only=query_only):
            scope.connections.kill(thread_id, by=session, query_only=query_only)
            return None
        case UseStatement(database=database):
            session.use_database(database)
            return None
        case NoOpStatement():
            return None
        case TransactionControlStatement(leaves_transaction_open=is_open):
            session.in_transaction = is_open
            return None
        case PurgeBinaryLogsStatement() as purge:
            session.require_any_right(OPERATE, privilege="SUPER or BINLOG_ADMIN")
            session.warning_notes = await _execute_purge_logs(purge, scope)
            return None
        case UnsupportedAdminStatement(name=name, required_privilege=privilege):
            session.require_any_right(ADMIN, privilege=privilege)
            raise not_supported_error(name)
        case administered:
            session.warning_notes = await execute_admin_statement(
                administered, by=session, administration=session.properties.administration
            )
            session.has_changed_own_password = changes_own_password(administered, session)
            return None


async def _execute_purge_logs(purge: PurgeBinaryLogsStatement, scope: EvaluationScope) -> Sequence[SqlWarningNote]:
    session = scope.session
    if purge.before_time is None:
        # Remove any directory from the file name, because MySQL also accepts the path as its index file lists it.
        return await session.properties.administration.purge_binary_logs(to=purge.to.rpartition("/")[2], before=None)
    value = await evaluate_expression(purge.before_time, scope)
    is_ours = (
        isinstance(purge.before_time, FunctionCall)
        and SQL_FUNCTIONS_BY_NAME[purge.before_time.name].call is sql_now_in_utc
    )
    zone = session.system_variables.get("time_zone")
    if not is_ours and str(zone).upper() not in _UTC_TIME_ZONE_NAMES:
        # Refuse PURGE BINARY LOGS BEFORE in a session that does not use UTC. The relay reads the time as UTC, and could
        # irreversibly purge several hours more than intended.
        raise not_supported_error("PURGE BEFORE a time with @@time_zone other than '+00:00'")
    try:
        before = parse_time(str(value))
    except ValueError:
        raise incorrect_datetime_error("NULL" if value is None else str(value)) from None
    return await session.properties.administration.purge_binary_logs(
        to="", before=max(0.0, before - purge.interval_seconds)
    )


# The code below executes SET statements, which assign user variables and session variables.


async def _execute_assignment(assignment: VariableAssignment, scope: EvaluationScope) -> None:
    name, expression, session = assignment.name, assignment.value, scope.session
    variables = session.system_variables
    if assignment.scope == "user":
        value = await evaluate_expression(expression, scope)
        try:
            session.user_variables.set(name, value)
        except TooManyVariablesError as error:
            raise wrong_variable_value_error(name, "") from error
    elif assignment.scope == "names":
        value = await evaluate_expression(expression, scope)
        for part in ("client", "connection", "results"):
            variables.set(f"character_set_{part}", value, scope="session")
    elif isinstance(expression, BareIdentifier):
        if expression.text.upper() == "DEFAULT":
            variables.reset_variable_to_default(name)
        else:
            _set_system_variable(session, assignment, expression.text)
    else:
        _set_system_variable(session, assignment, await evaluate_expression(expression, scope))


def _set_system_variable(session: Session, assignment: VariableAssignment, value: CellValue) -> None:
    session.system_variables.set(assignment.name, value, scope=assignment.scope, is_admin=ADMIN in session.rights)


def _variables_to_report_off(sql: str) -> frozenset[str]:
    """Return the names of the system variables that must appear as OFF in the answer to this statement.

    This tells failover tools that a relay cannot be promoted, through the variables that each tool checks. Neither
    orchestrator nor replication-manager identifies itself at login, and both use connection pools. Each tool's
    statement is therefore recognized by its text, and only the answer to that statement shows the variables as OFF. CDC
    clients need the same variables to be ON.

    The tools prefer the most advanced replica, which is often a relay, and skip a replica only if it writes no binary
    log. Posing as MaxScale would make orchestrator purge the promoted server's logs, and hiding the source would keep
    orchestrator from seeing that the source is dead. If orchestrator finds no suitable replica, it takes any replica
    that its configuration does not ban. A tool that changes its statement sees ON again. This was tested with
    orchestrator 3.2.6; for replication-manager, only its statement is replayed.
    """
    return next((names for start, names in _FAILOVER_TOOL_QUERIES if start.match(sql)), frozenset())
