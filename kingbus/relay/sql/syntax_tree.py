"""The node classes of a parsed query. Queries and expressions can contain each other, so this module defines both."""

import typing
from dataclasses import dataclass

from kingbus.mysql.protocol.resultset import CellValue


@dataclass(frozen=True, slots=True)
class Literal:
    """A constant value in an expression. Numbers that are neither integers nor plain decimals are kept as strings."""

    value: CellValue


@dataclass(frozen=True, slots=True)
class UserVariable:
    """A reference to a user variable, written @name."""

    name: str


@dataclass(frozen=True, slots=True)
class SystemVariable:
    """A reference to a system variable, written @@[scope.]name. `scope` is "", "global" or "session"."""

    scope: str
    name: str


@dataclass(frozen=True, slots=True)
class BareIdentifier:
    """An unqualified or table-qualified identifier in an SQL expression: either a column name, or a keyword value such
    as the ON in `SET autocommit = ON`.
    """

    text: str
    table: str = ""


@dataclass(frozen=True, slots=True)
class SelectWildcard:
    """A * in a select list, which stands for all columns of `table`, or of all tables if `table` is empty."""

    table: str = ""


@dataclass(frozen=True, slots=True)
class FunctionCall:
    """A function call, with the function's name in lower case."""

    name: str
    arguments: tuple[Expression, ...]
    is_distinct: bool = False


@dataclass(frozen=True, slots=True)
class OperatorExpression:
    """An operator applied to its operands.

    The operator is `or`, `xor` or `and` (with two or more operands), `not`, a comparison, `like`, `between`, an
    arithmetic operator, or `in`, which looks for the first operand among the others.
    """

    operator: str
    operands: tuple[Expression, ...]


@dataclass(frozen=True, slots=True)
class CaseExpression:
    """A CASE expression: the optional value to compare, the (WHEN, THEN) pairs, and the ELSE value."""

    compared_value: Expression | None
    when_then_pairs: tuple[tuple[Expression, Expression], ...]
    else_value: Expression


@dataclass(frozen=True, slots=True)
class Subquery:
    """A SELECT in parentheses inside an expression: a scalar subquery, the right side of IN, or, if `exists` is set, an
    EXISTS test.
    """

    select: SelectStatement
    exists: bool = False


Expression = (
    Literal
    | UserVariable
    | SystemVariable
    | BareIdentifier
    | SelectWildcard
    | FunctionCall
    | OperatorExpression
    | CaseExpression
    | Subquery
)


@dataclass(frozen=True, slots=True, kw_only=True)
class TableReference:
    """One table in a FROM clause. For a derived table, `query` is set, and the alias is the only name."""

    name: str = ""
    database: str = ""
    alias: str = ""
    query: SelectStatement | None = None
    join_type: typing.Literal["inner", "left"] = "inner"
    on_condition: Expression | None = None
    using_columns: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class SelectStatement:
    """A parsed SELECT. Each of the `items` is an expression with the name of its result column."""

    items: tuple[tuple[Expression, str], ...]
    limit: int | None = None
    offset: int = 0
    is_distinct: bool = False
    tables: tuple[TableReference, ...] = ()
    where_condition: Expression | None = None
    group_by: tuple[Expression, ...] = ()
    having_condition: Expression | None = None
    order_by: tuple[tuple[Expression, bool], ...] = ()
    """The ORDER BY expressions, each with a flag that is True for DESC."""
    union_queries: tuple[tuple[SelectStatement, bool], ...] = ()
    """The queries that follow UNION, each with a flag that is True for UNION ALL. ORDER BY and LIMIT then apply to the
    combined result.
    """
