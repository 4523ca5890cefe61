"""Evaluates SQL expressions for a client's session, and determines the types of their result columns.

All work counts against the statement's work limit (`StatementResourceBudget`). The results follow what real MySQL
servers were observed to return.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from decimal import Decimal
from typing import Final

from kingbus.mysql.protocol.constants import ColumnFlag, ColumnType
from kingbus.mysql.protocol.errors import (
    MySQLError,
    function_result_too_large_error,
    not_supported_error,
    unknown_column_error,
    wrong_parameter_count_error,
)
from kingbus.mysql.protocol.resultset import CellValue, Column
from kingbus.relay.sql.budget import StatementResourceBudget
from kingbus.relay.sql.conditions import LikePattern, apply_sql_operator, convert_to_number
from kingbus.relay.sql.functions import add_interval_to_datetime, call_sql_function, look_up_sql_function
from kingbus.relay.sql.gtid_functions import binlog_gtid_pos, gtid_subset, gtid_subtract
from kingbus.relay.sql.session import ClientConnections, Session
from kingbus.relay.sql.syntax_tree import (
    BareIdentifier,
    CaseExpression,
    Expression,
    FunctionCall,
    Literal,
    OperatorExpression,
    SelectStatement,
    SelectWildcard,
    Subquery,
    SystemVariable,
    UserVariable,
)
from kingbus.relay.sql.tokens import STATEMENT_CHARS_MAX

FUNCTION_ARGUMENTS_CHARS_MAX: Final = STATEMENT_CHARS_MAX
"""The limit for the total length of the arguments of one SQL function call, equal to the limit for a whole statement.
Without it, variables and nested calls could produce far more text.
"""

_SYSTEM_VARIABLE_COLUMN_BYTES: Final = 87380
_USER_VARIABLE_COLUMN_BYTES: Final = 201326580
"""The column length that MySQL 9.7 reports for a user variable."""

_LIKE_CHARS_PER_YIELD: Final = 4096
"""How many characters of a long text LIKE matches at a time. Between these pieces, the statement's work limit is
checked and other tasks may run.
"""

Row = Sequence[CellValue]
SubqueryRunner = Callable[[SelectStatement, "EvaluationScope"], Awaitable[Sequence[Row]]]


@dataclass(frozen=True, slots=True, kw_only=True)
class EvaluationScope:
    """The context in which an SQL expression is evaluated: the client's session, the statement's work limit, and the
    current row if there is one.

    `column_indexes_by_name` maps each lower-case column name, with and without its table name, to the column's index in
    `row`. `rows` are the rows of the current GROUP BY group, for aggregate functions.
    """

    session: Session
    connections: ClientConnections
    budget: StatementResourceBudget
    clause: str = "field list"
    columns: Sequence[Column] = ()
    column_indexes_by_name: Mapping[str, int] = field(default_factory=dict)
    row: Row | None = None
    rows: Sequence[Row] | None = None
    table_spelling_columns: frozenset[int] = frozenset()
    """The indexes of the columns whose names keep the table's spelling in the result, instead of the
    query's spelling.
    """
    outer_scope: EvaluationScope | None = None
    run_subquery: SubqueryRunner | None = None
    """The function that executes a subquery; None where subqueries are not supported."""

    def find_column_index(self, word: BareIdentifier) -> int | None:
        """Return the index of the column with this name; None if this scope has no such column."""
        name = word.text.lower()
        return self.column_indexes_by_name.get(f"{word.table.lower()}.{name}" if word.table else name)

    def resolve_column(self, word: BareIdentifier) -> Column:
        """Look up a column by name in this scope or an outer scope. Raises error 1054 if the column is unknown."""
        place = self.find_column_index(word)
        if place is not None:
            return self.columns[place]
        if self.outer_scope is None:
            raise unknown_column_error(word.text, self.clause)
        return self.outer_scope.resolve_column(word)

    def value(self, word: BareIdentifier) -> CellValue:
        """Return a column's value in the current row of this scope or an outer scope. Raises error 1054 if the column
        is unknown.
        """
        place = self.find_column_index(word)
        if place is not None:
            return None if self.row is None else self.row[place]
        if self.outer_scope is None:
            raise unknown_column_error(word.text, self.clause)
        return self.outer_scope.value(word)


async def evaluate_expression(expression: Expression, scope: EvaluationScope) -> CellValue:
    """Evaluate an expression and return its value. Raises MySQLError."""
    await scope.budget.charge_and_yield(1, "expressions")
    match expression:
        case Literal(value=value):
            return value
        case BareIdentifier() as word:
            return scope.value(word)
        case UserVariable(name=name):
            return scope.session.user_variables.get(name)
        case SystemVariable(scope=which, name=name):
            return scope.session.system_variables.get_for_select(name, which)
        case FunctionCall():
            return await _evaluate_function_call(expression, scope)
        case OperatorExpression():
            return await _evaluate_operation(expression, scope)
        case CaseExpression():
            return await _evaluate_case(expression, scope)
        case Subquery():
            rows = await _run_subquery(expression, scope)
            if expression.exists:
                return int(bool(rows))
            if len(rows) > 1:
                raise MySQLError(1242, "21000", "Subquery returns more than 1 row")
            return rows[0][0] if rows else None
        case SelectWildcard():
            raise not_supported_error("* inside an expression")


async def evaluate_expression_list(
    expressions: Sequence[Expression], scope: EvaluationScope, limit: int, *, of: str
) -> list[CellValue]:
    """Evaluate a list of expressions. Raises error 1301 if the values have more than `limit` characters in total."""
    values: list[CellValue] = []
    characters = 0
    for expression in expressions:
        value = await evaluate_expression(expression, scope)
        characters += len(value) if isinstance(value, str) else 0
        if characters > limit:
            raise function_result_too_large_error(of, limit)
        values.append(value)
    return values


async def _run_subquery(subquery: Subquery, scope: EvaluationScope) -> Sequence[Row]:
    if scope.run_subquery is None:
        raise not_supported_error("a subquery in this kind of statement")
    return await scope.run_subquery(subquery.select, scope)


async def _evaluate_operation(operation: OperatorExpression, scope: EvaluationScope) -> CellValue:
    operator, operands = operation.operator, operation.operands
    match operator, operands:
        case "in", (first, Subquery() as subquery):
            rows = await _run_subquery(subquery, scope)
            values = [await evaluate_expression(first, scope), *(row[0] for row in rows)]
            return await _apply_operator_within_budget("in", values, scope)
        case (("+" | "-"), (moment, OperatorExpression("interval", (number, Literal(value=unit))))):
            value, count = (await evaluate_expression(moment, scope), await evaluate_expression(number, scope))
            if count is not None and operator == "-":
                count = -convert_to_number(count)
            return add_interval_to_datetime(value, count, str(unit))
        case "interval", _:
            raise not_supported_error("INTERVAL here")
    values = await evaluate_expression_list(operands, scope, FUNCTION_ARGUMENTS_CHARS_MAX, of=operator)
    if operator == "like":
        text, pattern = values
        return None if text is None or pattern is None else await evaluate_like(str(text), pattern, scope)
    return await _apply_operator_within_budget(operator, values, scope)


async def _apply_operator_within_budget(operator: str, values: list[CellValue], scope: EvaluationScope) -> CellValue:
    """Apply an SQL operator to `values`, and count the length of string operands against the statement's work limit,
    because a comparison reads them completely.
    """
    characters = sum(len(value) for value in values if isinstance(value, str))
    await scope.budget.charge_and_yield(1 + (characters >> 6), operator.upper())
    return apply_sql_operator(operator, values)


async def evaluate_like(text: str, pattern: CellValue, scope: EvaluationScope) -> int:
    """Evaluate `text LIKE pattern` as 1 or 0. A long text is matched in parts, between which other tasks can run."""
    length = len(str(pattern))
    found = LikePattern(str(pattern))
    places, steps_each = 1, 1 + length // 1024
    scope.budget.charge_work_units(length // 8, "LIKE")
    for start in range(0, len(text), _LIKE_CHARS_PER_YIELD):
        piece = text[start : start + _LIKE_CHARS_PER_YIELD]
        await scope.budget.charge_and_yield(len(piece) * steps_each // 4, "LIKE")
        places = found.advance_match(piece, places)
    return int(found.has_reached_pattern_end(places))


async def _evaluate_case(case: CaseExpression, scope: EvaluationScope) -> CellValue:
    subject = None if case.compared_value is None else await evaluate_expression(case.compared_value, scope)
    for when, then in case.when_then_pairs:
        value = await evaluate_expression(when, scope)
        operator, values = ("istrue", [value]) if case.compared_value is None else ("=", [subject, value])
        if await _apply_operator_within_budget(operator, values, scope):
            return await evaluate_expression(then, scope)
    return await evaluate_expression(case.else_value, scope)


# The code below evaluates calls of SQL functions, including the GTID functions and aggregates such as COUNT.

_GTID_FUNCTIONS: Final[dict[str, Callable[[CellValue, CellValue, EvaluationScope], Awaitable[CellValue]]]] = {
    "binlog_gtid_pos": lambda one, other, scope: binlog_gtid_pos(one, other, scope.session.properties),
    "gtid_subset": lambda one, other, scope: gtid_subset(one, other, scope.budget),
    "gtid_subtract": lambda one, other, scope: gtid_subtract(one, other, scope.budget),
}
_AGGREGATE_FUNCTION_NAMES: Final = frozenset({"count", "max", "min", "sum", "avg", "group_concat"})
_WARN_CUT_BY_GROUP_CONCAT: Final = 1260


async def _evaluate_function_call(call: FunctionCall, scope: EvaluationScope) -> CellValue:
    name, arguments = call.name, call.arguments
    if name in _AGGREGATE_FUNCTION_NAMES:
        return await _evaluate_aggregate(call, scope)
    if slow := _GTID_FUNCTIONS.get(name):
        if len(arguments) != 2:
            raise wrong_parameter_count_error(name)
        values = await evaluate_expression_list(arguments, scope, FUNCTION_ARGUMENTS_CHARS_MAX, of=name)
        if None in values:
            return None
        return _charge_result_text_to_budget(await slow(values[0], values[1], scope), name, scope)
    if name in {"date_add", "date_sub"} and len(arguments) == 2:
        operator = "+" if name == "date_add" else "-"
        return await evaluate_expression(OperatorExpression(operator, arguments), scope)
    function = look_up_sql_function(name, arguments)
    values = await evaluate_expression_list(arguments, scope, FUNCTION_ARGUMENTS_CHARS_MAX, of=name)
    characters = sum(len(value) for value in values if isinstance(value, str))
    scope.budget.charge_work_units(characters >> 6, name.upper())
    return _charge_result_text_to_budget(call_sql_function(name, function, scope.session, values), name, scope)


def _charge_result_text_to_budget(value: CellValue, by: str, scope: EvaluationScope) -> CellValue:
    if isinstance(value, str):
        scope.budget.charge_generated_text(len(value), by)
    return value


def has_aggregate_function(expression: Expression | None) -> bool:
    """Return whether the expression contains an aggregate function such as COUNT or MAX."""
    match expression:
        case FunctionCall(name=name, arguments=inside):
            return name in _AGGREGATE_FUNCTION_NAMES or any(map(has_aggregate_function, inside))
        case OperatorExpression(operands=inside):
            return any(map(has_aggregate_function, inside))
        case CaseExpression():
            return any(map(has_aggregate_function, _list_case_subexpressions(expression)))
        case _:
            return False


def _list_case_subexpressions(case: CaseExpression) -> list[Expression]:
    subject = [] if case.compared_value is None else [case.compared_value]
    return [*subject, *(each for branch in case.when_then_pairs for each in branch), case.else_value]


async def _evaluate_aggregate(call: FunctionCall, scope: EvaluationScope) -> CellValue:
    if len(call.arguments) != 1:
        raise wrong_parameter_count_error(call.name)
    if scope.rows is None:
        if scope.columns:
            raise MySQLError(1111, "HY000", "Invalid use of group function")
        # A query without a table aggregates over a single empty row.
        scope = replace(scope, rows=[()])
    assert scope.rows is not None
    (argument,) = call.arguments
    if isinstance(argument, SelectWildcard):
        return len(scope.rows)
    values: list[CellValue] = []
    for row in scope.rows:
        value = await evaluate_expression(argument, replace(scope, row=row, rows=None))
        if value is not None and not (call.is_distinct and value in values):
            values.append(value)
            scope.budget.charge_work_units(len(values) // 32 if call.is_distinct else 0, "DISTINCT")
    if call.name == "count":
        return len(values)
    if not values:
        return None
    match call.name:
        case "max" | "min":
            best = values[0]
            for value in values[1:]:
                if await _apply_operator_within_budget(">" if call.name == "max" else "<", [value, best], scope):
                    best = value
            return best
        case "group_concat":
            return _group_concat(values, scope)
        case name:
            total = Decimal(sum(map(convert_to_number, values)))
            return total if name == "sum" else apply_sql_operator("/", [total, len(values)])


def _group_concat(values: Sequence[CellValue], scope: EvaluationScope) -> str:
    """Join values for GROUP_CONCAT. As in MySQL, the result is cut at `@@group_concat_max_len`, with a warning."""
    session = scope.session
    longest = max(int(convert_to_number(session.system_variables.get("group_concat_max_len") or 0)), 4)
    parts: list[str] = []
    size = -1
    for number, value in enumerate(values, 1):
        parts.append(str(value)[:longest])
        scope.budget.charge_generated_text(len(parts[-1]), "group_concat")
        size += len(str(value)) + 1
        if size > longest:
            session.warning_notes = [(_WARN_CUT_BY_GROUP_CONCAT, f"Row {number} was cut by GROUP_CONCAT()")]
            break
    return ",".join(parts)[:longest]


# The code below determines the name, type and flags of each column in a result set.


def describe_result_column(expression: Expression, label: str, value: CellValue, scope: EvaluationScope) -> Column:
    """Describe the result column of an expression, with the type that real servers report. Raises error 1054 for an
    unknown column.
    """
    check_columns_exist(expression, scope)
    match expression, value:
        case BareIdentifier(text=text), _:
            column = scope.resolve_column(expression)
            own = column.name if scope.find_column_index(expression) in scope.table_spelling_columns else text
            return replace(column, name=label or own)
        case Literal(value=None), _:
            return Column(name=label, type=ColumnType.NULL)
        case Literal(value=constant), None:
            return describe_result_column(expression, label, constant, scope)
        case SystemVariable(), int():
            return Column(name=label, type=ColumnType.LONGLONG, flags=ColumnFlag.UNSIGNED)
        case SystemVariable(), _:
            return Column(name=label, length=_SYSTEM_VARIABLE_COLUMN_BYTES)
        case UserVariable(), None:
            return Column(name=label, length=_USER_VARIABLE_COLUMN_BYTES)
        case UserVariable(), str():
            return Column(name=label, type=ColumnType.LONG_BLOB, length=_USER_VARIABLE_COLUMN_BYTES)
        case _:
            kind = _infer_column_type(expression, value, scope)
            is_number = kind in {ColumnType.LONGLONG, ColumnType.DATETIME}
            flags = ColumnFlag.NOT_NULL if is_number and value is not None else ColumnFlag(0)
            return Column(name=label, type=kind, flags=flags)


_INTEGER_RESULT_FUNCTIONS: Final = frozenset({"count", "gtid_subset"})


def _infer_column_type(expression: Expression, value: CellValue, scope: EvaluationScope) -> ColumnType:
    """Determine the column type of an expression, even if its value is NULL or there is no row."""
    match expression, value:
        case BareIdentifier(), _:
            return scope.resolve_column(expression).type
        case FunctionCall(name=("max" | "min" | "nullif"), arguments=(first, *_)), _:
            return _infer_column_type(first, value, scope)
        case Literal(value=constant), _:
            return ColumnType.NULL if constant is None else _type_of_value(constant)
        case FunctionCall(name=("coalesce" | "ifnull"), arguments=arguments), _:
            kinds = {_infer_column_type(each, value, scope) for each in arguments} - {ColumnType.NULL}
            if kinds == {ColumnType.LONG, ColumnType.LONGLONG}:
                return ColumnType.LONGLONG
            return kinds.pop() if len(kinds) == 1 else _type_of_value(value)
        case FunctionCall(name=("sum" | "avg")), _:
            return ColumnType.NEWDECIMAL
        case FunctionCall(name=name), _ if name in _INTEGER_RESULT_FUNCTIONS:
            return ColumnType.LONGLONG
        case FunctionCall(name=name, arguments=arguments), _ if name not in _GTID_FUNCTIONS and name not in {
            "date_add",
            "date_sub",
            "group_concat",
        }:
            found = look_up_sql_function(name, arguments).type
            if found is not None:
                return found
        case OperatorExpression(operator=("+" | "-" | "*" | "/" | "%")), str():
            return ColumnType.VAR_STRING
        case OperatorExpression(operator="/"), _:
            return ColumnType.NEWDECIMAL
        case OperatorExpression(), None:
            return ColumnType.LONGLONG
    return _type_of_value(value)


def _type_of_value(value: CellValue) -> ColumnType:
    if isinstance(value, Decimal):
        return ColumnType.NEWDECIMAL
    return ColumnType.LONGLONG if isinstance(value, int) else ColumnType.VAR_STRING


def check_columns_exist(expression: Expression | None, scope: EvaluationScope) -> None:
    """Raise error 1054 if the expression refers to an unknown column, even if there is no row."""
    match expression:
        case BareIdentifier():
            scope.resolve_column(expression)
        case FunctionCall(arguments=inside) | OperatorExpression(operands=inside):
            for each in inside:
                check_columns_exist(each, scope)
        case CaseExpression():
            for each in _list_case_subexpressions(expression):
                check_columns_exist(each, scope)
