"""Executes the SELECT statements that the relay answers itself: joins, filters, groups and sorts rows.

`evaluation` evaluates the expressions, and `tables` generates the system tables. Every row counts against the
statement's work limit, so that a large join fails before it delays other clients.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Final

from kingbus.mysql.protocol.constants import ColumnFlag, ColumnType
from kingbus.mysql.protocol.errors import MySQLError, relay_has_no_tables_error
from kingbus.mysql.protocol.resultset import CellValue, Column, ResultSet
from kingbus.relay.sql.conditions import is_sql_true
from kingbus.relay.sql.evaluation import (
    EvaluationScope,
    Row,
    check_columns_exist,
    describe_result_column,
    evaluate_expression,
    evaluate_expression_list,
    has_aggregate_function,
)
from kingbus.relay.sql.session import SELECTABLE_DATABASES
from kingbus.relay.sql.syntax_tree import (
    BareIdentifier,
    Expression,
    Literal,
    OperatorExpression,
    SelectStatement,
    SelectWildcard,
    TableReference,
)
from kingbus.relay.sql.tables import generate_system_table

RESULT_ROW_CHARS_MAX: Final = 8 << 20
"""The maximum number of characters in one result row, which is enough for several GTID sets of 100,000 intervals."""

_COLUMNS_PER_YIELD: Final = 256
"""A query with more columns than this yields to other tasks, because describing the columns takes some milliseconds."""

_WORK_UNITS_PER_JOINED_ROW: Final = 30
"""The cost of each joined row, counted against the statement's work limit. The cost also accounts for the
row's memory.
"""

_WORK_UNITS_PER_SELECT: Final = 50
"""The fixed cost of each SELECT, counted against the statement's work limit. Each part of a UNION and each run of a
subquery costs this much too.
"""

_WORK_UNITS_PER_SYSTEM_TABLE: Final = 500
"""The fixed cost of generating a system table, counted against the statement's work limit in addition to the cost of
its rows.
"""

_NUMERIC_COLUMN_TYPES: Final = frozenset({ColumnType.LONG, ColumnType.LONGLONG, ColumnType.NEWDECIMAL})

SelectListItems = Sequence[tuple[Expression, str]]
_RowsWithScopes = list[tuple[list[CellValue], EvaluationScope]]
"""A list of result rows, each with the scope (source row or group) in which its values were evaluated."""


@dataclass(frozen=True, slots=True)
class _FromClauseResult:
    """The joined rows of a FROM clause, a scope with their columns, and each column's table alias.

    The alias is None for a column that `*` leaves out.
    """

    scope: EvaluationScope
    rows: Sequence[Row]
    table_aliases: tuple[str | None, ...]


async def execute_select(query: SelectStatement, scope: EvaluationScope) -> ResultSet:
    """Execute a SELECT and return its result set. Raises MySQLError."""
    scope = replace(scope, run_subquery=_execute_subquery)
    await scope.budget.charge_and_yield(_WORK_UNITS_PER_SELECT, "queries")
    if not query.tables and not query.union_queries and not query.order_by and query.where_condition is None:
        return await _select_without_tables(query, scope)
    if not query.union_queries:
        columns, rows = await _run_query_block(query, scope)
        return ResultSet(columns=_widen_column_types(columns, rows), rows=rows)
    columns, rows = await _run_query_block(replace(query, order_by=(), limit=None, offset=0), scope)
    columns, rows = await _apply_unions(query, columns, rows, scope)
    bare = replace(scope, columns=(), column_indexes_by_name={}, row=(), rows=None)
    made = await _apply_order_by(query, columns, [(list(row), bare) for row in rows])
    return ResultSet(columns=_widen_column_types(columns, rows), rows=_apply_limit(query, made))


def _lowercase_within_budget(value: CellValue, scope: EvaluationScope, of: str) -> CellValue:
    """Return a string in lower case, so that GROUP BY and ORDER BY ignore case, and count the copy against the
    statement's text limit. Values of other types are returned unchanged.
    """
    if not isinstance(value, str):
        return value
    scope.budget.charge_generated_text(len(value), of)
    return value.lower()


def _widen_column_types(columns: Sequence[Column], rows: Sequence[Row]) -> Sequence[Column]:
    """Widen the types of numeric columns so that they fit the values of all rows, not only of the first row.

    Clients parse every value in a numeric column as a number.
    """
    found = list(columns)
    for at, column in enumerate(columns):
        if column.type not in _NUMERIC_COLUMN_TYPES:
            continue
        kinds = {type(row[at]) for row in rows}
        if str in kinds:
            found[at] = replace(column, type=ColumnType.VAR_STRING, flags=ColumnFlag(0))
        elif Decimal in kinds:
            found[at] = replace(column, type=ColumnType.NEWDECIMAL)
    return found


async def _select_without_tables(query: SelectStatement, scope: EvaluationScope) -> ResultSet:
    """Answer a SELECT without tables, which has at most one row. Most clients send only such queries."""
    expressions = [expression for expression, _ in query.items]
    if any(isinstance(each, SelectWildcard) for each in expressions):
        raise MySQLError(1096, "HY000", "No tables used")
    values = await evaluate_expression_list(expressions, scope, RESULT_ROW_CHARS_MAX, of="select")
    if len(expressions) > _COLUMNS_PER_YIELD:
        await scope.budget.turn()
    columns = [
        describe_result_column(expression, label, value, scope)
        for (expression, label), value in zip(query.items, values, strict=True)
    ]
    is_there = query.limit != 0 and not query.offset
    if is_there and query.having_condition is not None:
        is_there = is_sql_true(await evaluate_expression(query.having_condition, scope))
    return ResultSet(columns=_widen_column_types(columns, [values]), rows=[values] if is_there else [])


async def _execute_subquery(query: SelectStatement, scope: EvaluationScope) -> Sequence[Row]:
    """Execute a subquery, which may refer to columns of the outer query, and return its rows."""
    inner = replace(scope, outer_scope=scope, columns=(), column_indexes_by_name={}, row=None, rows=None)
    return (await execute_select(query, inner)).rows


async def _apply_unions(
    query: SelectStatement, columns: Sequence[Column], rows: Sequence[Row], scope: EvaluationScope
) -> tuple[Sequence[Column], Sequence[Row]]:
    rows = list(rows)
    for other, keeps_equal in query.union_queries:
        found = await execute_select(other, scope)
        if len(found.columns) != len(columns):
            raise MySQLError(1222, "21000", "The used SELECT statements have a different number of columns")
        columns = list(map(_merge_union_column_types, columns, found.columns, strict=False))
        rows += found.rows
        if not keeps_equal:
            await scope.budget.charge_and_yield(len(rows) // 4, "UNION")
            rows = _remove_duplicate_rows(rows)
    return columns, rows


def _merge_union_column_types(one: Column, other: Column) -> Column:
    """Return the result column for two columns of a UNION. Its type is a string unless the two types are compatible."""
    if other.type in {one.type, ColumnType.NULL} or {one.type, other.type} <= _NUMERIC_COLUMN_TYPES:
        return one
    kind = other.type if one.type is ColumnType.NULL else ColumnType.VAR_STRING
    return replace(one, type=kind, flags=ColumnFlag(0))


# The code below evaluates the FROM clause of a SELECT, including its joins.


async def _evaluate_from_clause(tables: Sequence[TableReference], scope: EvaluationScope) -> _FromClauseResult:
    columns: list[Column] = []
    names: dict[str, int] = {}
    rows: Sequence[Row] = [()]
    aliases: list[str | None] = []
    kept: set[int] = set()
    for table in tables:
        invisible: frozenset[str] = frozenset()
        if table.query is not None:
            inner = await execute_select(table.query, scope)
            found, more, keeps_names = inner.columns, inner.rows, True
        else:
            made = generate_system_table(table.database, table.name, scope.session, scope.connections)
            found, more, keeps_names = made.columns, made.rows, made.keeps_column_name_spelling
            invisible = made.invisible_columns
        await scope.budget.charge_and_yield(_WORK_UNITS_PER_SYSTEM_TABLE + len(more) + len(names) // 8, "tables")
        alias = (table.alias or table.name).lower()
        before = dict(names)
        for place, column in enumerate(found, len(columns)):
            names.setdefault(column.name.lower(), place)
            names[f"{alias}.{column.name.lower()}"] = place
            kept |= {place} if keeps_names else set()
        columns += found
        aliases += [None if column.name in invisible else alias for column in found]
        joined = replace(scope, columns=columns, column_indexes_by_name=dict(names), clause="on clause")
        rows = await _join_rows(table, rows, more, len(found), alias, joined, before)
    return _FromClauseResult(
        replace(
            scope,
            columns=columns,
            column_indexes_by_name=names,
            table_spelling_columns=frozenset(kept),
            clause="field list",
        ),
        rows,
        tuple(aliases),
    )


async def _join_rows(
    table: TableReference,
    left: Sequence[Row],
    right: Sequence[Row],
    width: int,
    alias: str,
    scope: EvaluationScope,
    before: dict[str, int],
) -> Sequence[Row]:
    condition = table.on_condition
    if table.using_columns:
        pairs = [
            OperatorExpression("=", (_resolve_using_column(before, name, scope), BareIdentifier(name, alias)))
            for name in table.using_columns
        ]
        condition = OperatorExpression("and", tuple(pairs))
    check_columns_exist(condition, scope)
    rows: list[Row] = []
    for first in left:
        matched = False
        for second in right:
            row = (*first, *second)
            await scope.budget.charge_and_yield(_WORK_UNITS_PER_JOINED_ROW + len(row), "joined rows")
            if condition is None or is_sql_true(await evaluate_expression(condition, replace(scope, row=row))):
                rows.append(row)
                matched = True
        if not matched and table.join_type == "left":
            rows.append((*first, *[None] * width))
    return rows


def _resolve_using_column(names: dict[str, int], name: str, scope: EvaluationScope) -> Expression:
    """Resolve a column name in USING to the column of a table on the left side of the join."""
    place = names.get(name.lower())
    full = [each for each, at in names.items() if at == place and "." in each]
    return BareIdentifier(name, full[0].rpartition(".")[0]) if full else BareIdentifier(name, scope.clause)


# The code below evaluates a SELECT's WHERE, GROUP BY, HAVING, ORDER BY and LIMIT clauses.


async def _run_query_block(query: SelectStatement, scope: EvaluationScope) -> tuple[Sequence[Column], Sequence[Row]]:
    _refuse_source_column_type_query(query)
    source = await _evaluate_from_clause(query.tables, scope)
    items = _expand_select_wildcards(query.items, source)
    where = replace(source.scope, clause="where clause")
    check_columns_exist(query.where_condition, where)
    rows = source.rows
    if query.where_condition is not None:
        rows = [
            row
            for row in rows
            if is_sql_true(await evaluate_expression(query.where_condition, replace(where, row=row)))
        ]
    scopes = await _build_result_row_scopes(query, items, rows, source.scope)
    # Evaluate the select list for each row or group. The `await` lets other tasks run during a large query.
    made = [(await _evaluate_select_list(items, each), each) for each in scopes]
    examples = made[0][0] if made else [None] * len(items)
    columns = [
        describe_result_column(expression, label, value, source.scope)
        for (expression, label), value in zip(items, examples, strict=True)
    ]
    kept = await _apply_having(query.having_condition, columns, made)
    if query.is_distinct:
        seen = {tuple(values): None for values, _ in kept}
        kept = [(list(values), source.scope) for values in seen]
    return columns, _apply_limit(query, await _apply_order_by(query, columns, kept))


def _refuse_source_column_type_query(query: SelectStatement) -> None:
    """Raise error 1235 for a query that asks information_schema for the column types of one of the source's tables.

    Some clients send this query for each table in the binary log. They would take an empty answer to mean that the
    table was dropped, and silently skip its rows.
    """
    types = {"column_type", "data_type"}
    if not any(table.name.lower() == "columns" for table in query.tables) or not any(
        isinstance(item, SelectWildcard) or (isinstance(item, BareIdentifier) and item.text.lower() in types)
        for item, _ in query.items
    ):
        return
    parts: Sequence[Expression] = () if query.where_condition is None else (query.where_condition,)
    match query.where_condition:
        case OperatorExpression(operator="and", operands=operands):
            parts = operands
    asked: dict[str, str] = {}
    for part in parts:
        match part:
            case OperatorExpression(operator="=", operands=(BareIdentifier(text=name), Literal(value=str(value)))):
                asked[name.lower()] = value
    schema, table = asked.get("table_schema", ""), asked.get("table_name", "")
    if schema and table and schema.lower() not in SELECTABLE_DATABASES:
        raise relay_has_no_tables_error(f"columns of {schema}.{table}")


async def _evaluate_select_list(items: SelectListItems, scope: EvaluationScope) -> list[CellValue]:
    values = await evaluate_expression_list([item for item, _ in items], scope, RESULT_ROW_CHARS_MAX, of="select")
    scope.budget.charge_generated_text(sum(len(each) for each in values if isinstance(each, str)), "select")
    return values


def _expand_select_wildcards(items: SelectListItems, source: _FromClauseResult) -> SelectListItems:
    """Expand each * in the select list into the columns that it stands for."""
    found: list[tuple[Expression, str]] = []
    for expression, label in items:
        if not isinstance(expression, SelectWildcard):
            found.append((expression, label))
            continue
        qualifier = expression.table.lower()
        some = [
            (BareIdentifier(column.name, alias), column.name)
            for column, alias in zip(source.scope.columns, source.table_aliases, strict=True)
            if alias is not None and qualifier in {"", alias}
        ]
        if not some:
            raise MySQLError(1051, "42S02", f"Unknown table '{expression.table[:64]}'")
        found += some
    return found


async def _build_result_row_scopes(
    query: SelectStatement, items: SelectListItems, rows: Sequence[Row], scope: EvaluationScope
) -> Iterable[EvaluationScope]:
    """Return one evaluation scope for each result row: one per source row, or one per group if the query aggregates."""
    expressions = [item for item, _ in items] + [each for each, _ in query.order_by]
    if not query.group_by:
        if not any(map(has_aggregate_function, [*expressions, query.having_condition])):
            return (replace(scope, row=row) for row in rows)
        return [replace(scope, row=rows[0] if rows else None, rows=rows)]
    labels = {label.lower(): expression for expression, label in items}
    keys = [_resolve_group_key(each, items, labels, scope) for each in query.group_by]
    for key in keys:
        check_columns_exist(key, replace(scope, clause="group statement"))
    groups: dict[tuple[CellValue, ...], list[Row]] = {}
    for row in rows:
        at = replace(scope, row=row)
        key_values = [await evaluate_expression(key, at) for key in keys]
        folded = tuple(_lowercase_within_budget(each, scope, "group by") for each in key_values)
        groups.setdefault(folded, []).append(row)
    return (replace(scope, row=group[0], rows=group) for group in groups.values())


def _resolve_group_key(
    expression: Expression, items: SelectListItems, labels: dict[str, Expression], scope: EvaluationScope
) -> Expression:
    """Resolve a GROUP BY expression. A number refers to an item of the select list; a name refers to a column, or else
    to an item's alias.
    """
    match expression:
        case Literal(value=int(number)) if 0 < number <= len(items):
            return items[number - 1][0]
        case BareIdentifier(text=text, table="") if scope.find_column_index(expression) is None:
            return labels.get(text.lower(), expression)
    return expression


def _add_select_aliases(
    columns: Sequence[Column], values: Sequence[CellValue], scope: EvaluationScope
) -> EvaluationScope:
    """Extend a scope with the items of the select list, so that HAVING and ORDER BY can refer to their aliases."""
    width = len(scope.columns)
    scope.budget.charge_work_units((len(scope.column_indexes_by_name) + len(scope.rows or ())) // 8, "columns")
    names = dict(scope.column_indexes_by_name)
    for place, column in enumerate(columns, width):
        names[column.name.lower()] = place
    row = scope.row if scope.row is not None else [None] * width
    rows = None if scope.rows is None else [(*each, *values) for each in scope.rows]
    return replace(
        scope, columns=[*scope.columns, *columns], column_indexes_by_name=names, row=(*row, *values), rows=rows
    )


def _apply_limit(query: SelectStatement, made: _RowsWithScopes) -> Sequence[Row]:
    end = None if query.limit is None else query.offset + query.limit
    return [values for values, _ in made][query.offset : end]


async def _apply_having(
    condition: Expression | None, columns: Sequence[Column], made: Iterable[tuple[list[CellValue], EvaluationScope]]
) -> _RowsWithScopes:
    if condition is None:
        return list(made)
    kept: _RowsWithScopes = []
    for values, scope in made:
        at = replace(_add_select_aliases(columns, values, scope), clause="having clause")
        if is_sql_true(await evaluate_expression(condition, at)):
            kept.append((values, scope))
    return kept


async def _apply_order_by(query: SelectStatement, columns: Sequence[Column], made: _RowsWithScopes) -> _RowsWithScopes:
    for expression, descending in reversed(query.order_by):
        keys: list[tuple[int, int | Decimal, str]] = []
        for values, scope in made:
            if isinstance(expression, Literal) and isinstance(expression.value, int):
                if not 0 < expression.value <= len(values):
                    raise MySQLError(1054, "42S22", "Unknown column in 'order clause'")
                value = values[expression.value - 1]
            else:
                at = replace(_add_select_aliases(columns, values, scope), clause="order clause")
                value = await evaluate_expression(expression, at)
            keys.append(_null_first_sort_key(_lowercase_within_budget(value, scope, "order by")))
        places = sorted(range(len(made)), key=keys.__getitem__, reverse=descending)
        made = [made[place] for place in places]
    return made


def _null_first_sort_key(value: CellValue) -> tuple[int, int | Decimal, str]:
    """Return a sort key that orders NULL first, numbers by value and strings alphabetically."""
    if value is None:
        return 0, 0, ""
    return (1, 0, value) if isinstance(value, str) else (1, value, "")


def _remove_duplicate_rows(rows: Iterable[Row]) -> list[Row]:
    return list({tuple(row): row for row in rows}.values())
