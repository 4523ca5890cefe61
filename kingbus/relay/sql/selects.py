"""Parses SELECT statements.

The parser follows the section "SELECT Statement" of the MySQL manual. Syntax that MySQL supports and this parser does
not raises error 1235.
"""

from dataclasses import replace
from typing import Final

from kingbus.mysql.protocol.errors import not_supported_error
from kingbus.relay.sql.expressions import CLAUSE_KEYWORDS, SqlExpressionParser
from kingbus.relay.sql.syntax_tree import (
    BareIdentifier,
    Expression,
    Literal,
    SelectStatement,
    SelectWildcard,
    TableReference,
)
from kingbus.relay.sql.tokens import TokenKind

_SELECT_MODIFIER_KEYWORDS: Final = (
    "ALL",
    "DISTINCTROW",
    "HIGH_PRIORITY",
    "SQL_NO_CACHE",
    "SQL_CACHE",
    "SQL_BIG_RESULT",
    "SQL_SMALL_RESULT",
    "SQL_BUFFER_RESULT",
    "SQL_CALC_FOUND_ROWS",
    "STRAIGHT_JOIN",
)


class SelectStatementParser(SqlExpressionParser):
    """The parser for SELECT statements and subqueries."""

    def parse_subquery(self) -> SelectStatement:
        """Parse a subquery. The next token must be SELECT."""
        self.expect_any_keyword("SELECT")
        self.enter_nesting_level()
        found = self.parse_select()
        self.depth -= 1
        return found

    def parse_select(self) -> SelectStatement:
        """Parse the rest of a query after the keyword SELECT, including any UNION, ORDER BY and LIMIT."""
        found = self._parse_query_block()
        union: list[tuple[SelectStatement, bool]] = []
        while self.accept_word("UNION"):
            keeps_equal = self.accept_word("ALL", "DISTINCT") == "ALL"
            closing = bool(self.accept_operator("("))
            self.expect_any_keyword("SELECT")
            union.append((self._parse_query_block(), keeps_equal))
            if closing:
                self.expect_operator(")")
        if self.next_token.is_any_keyword("EXCEPT", "INTERSECT", "INTO", "WINDOW", "PROCEDURE"):
            raise not_supported_error(f"SELECT ... {self.next_token.text.upper()}")
        order = self._parse_order_by()
        offset, limit = self.parse_limit_clause()
        if self.accept_word("FOR"):
            self.expect_any_keyword("UPDATE", "SHARE")
            self.accept_word("NOWAIT")
        elif self.accept_word("LOCK"):
            self.expect_keyword_sequence("IN", "SHARE", "MODE")
        if self.next_token.is_any_keyword("INTO"):
            raise not_supported_error("SELECT ... INTO")
        return replace(found, order_by=order, offset=offset, limit=limit, union_queries=tuple(union))

    def _parse_query_block(self) -> SelectStatement:
        """Parse one query block, from the select list up to and including HAVING."""
        distinct = False
        while self.next_token.is_any_keyword("DISTINCT", *_SELECT_MODIFIER_KEYWORDS):
            distinct = self.consume_token().text.upper().startswith("DISTINCT") or distinct
        items = self.expect_list(self.parse_select_item)
        if self.next_token.is_any_keyword("INTO"):
            raise not_supported_error("SELECT ... INTO")
        tables: tuple[TableReference, ...] = ()
        if self.accept_word("FROM") and not self.accept_word("DUAL"):
            tables = self._parse_from_clause()
        where = self.parse_expression() if self.accept_word("WHERE") else None
        group: tuple[Expression, ...] = ()
        if self.accept_word("GROUP"):
            self.expect_any_keyword("BY")
            group = tuple(expression for expression, _ in self._parse_sort_list())
            if self.next_token.is_any_keyword("WITH"):
                raise not_supported_error("GROUP BY ... WITH ROLLUP")
        return SelectStatement(
            items=items,
            is_distinct=distinct,
            tables=tables,
            where_condition=where,
            group_by=group,
            having_condition=self.parse_expression() if self.accept_word("HAVING") else None,
        )

    def parse_select_item(self) -> tuple[Expression, str]:
        """Parse one item of the select list, and return the expression and the name of its result column."""
        if self.accept_operator("*"):
            return SelectWildcard(), ""
        start = self.next_token.start
        expression = self.parse_expression()
        label = self.sql[start : self.tokens[self.index - 1].end]
        match expression:
            case Literal(value=str(value)) if label[0] in "'\"":
                label = value
            case BareIdentifier():
                # Leave the label empty, so that the result uses the column's own name, whose spelling may differ from
                # the query's.
                label = ""
        ahead = self.next_token
        named = self.accept_word("AS")
        if (
            named
            or ahead.kind in {TokenKind.STRING, TokenKind.QUOTED}
            or (ahead.kind is TokenKind.WORD and ahead.text.upper() not in CLAUSE_KEYWORDS)
        ):
            label = self.expect_identifier_or_string()
        return expression, label

    def parse_limit_clause(self) -> tuple[int, int | None]:
        """Parse an optional LIMIT clause, and return the offset and the row count (None without a limit)."""
        if not self.accept_word("LIMIT"):
            return 0, None
        first = self.expect_integer()
        if self.accept_operator(","):
            return first, self.expect_integer()
        if self.accept_word("OFFSET"):
            return self.expect_integer(), first
        return 0, first

    def _parse_order_by(self) -> tuple[tuple[Expression, bool], ...]:
        if not self.accept_word("ORDER"):
            return ()
        self.expect_any_keyword("BY")
        return self._parse_sort_list()

    def _parse_sort_list(self) -> tuple[tuple[Expression, bool], ...]:
        return self.expect_list(lambda: (self.parse_expression(), self.accept_word("ASC", "DESC") == "DESC"))

    def _parse_from_clause(self) -> tuple[TableReference, ...]:
        found = [self._parse_table_reference()]
        while True:
            if self.accept_operator(","):
                found.append(self._parse_table_reference())
                continue
            left = self.accept_word("LEFT")
            if left:
                self.accept_word("OUTER")
            elif self.next_token.is_any_keyword("RIGHT", "NATURAL"):
                raise not_supported_error(f"{self.next_token.text.upper()} JOIN")
            else:
                self.accept_word("INNER", "CROSS")
            if not self.accept_word("JOIN", "STRAIGHT_JOIN"):
                if left:
                    raise self.syntax_error_at_next_token()
                return tuple(found)
            table = replace(self._parse_table_reference(), join_type="left" if left else "inner")
            if self.accept_word("ON"):
                table = replace(table, on_condition=self.parse_expression())
            elif self.accept_word("USING"):
                table = replace(table, using_columns=self._parse_using_columns())
            found.append(table)

    def _parse_using_columns(self) -> tuple[str, ...]:
        self.expect_operator("(")
        names = self.expect_list(self.expect_identifier_or_string)
        self.expect_operator(")")
        return names

    def _parse_table_reference(self) -> TableReference:
        if self.accept_operator("("):
            if not self.next_token.is_any_keyword("SELECT"):
                raise not_supported_error("tables in parentheses")
            found = TableReference(query=self.parse_subquery())
            self.expect_operator(")")
        else:
            name, database = self._parse_table_name(), ""
            if self.accept_operator("."):
                name, database = self._parse_table_name(), name
            found = TableReference(name=name, database=database)
        if self.next_token.is_any_keyword("USE", "IGNORE", "FORCE", "PARTITION"):
            raise not_supported_error(f"{self.next_token.text.upper()} of a table")
        if self.accept_word("AS") or (
            self.next_token.kind in {TokenKind.WORD, TokenKind.QUOTED}
            and self.next_token.text.upper() not in CLAUSE_KEYWORDS
        ):
            return replace(found, alias=self.expect_identifier_or_string())
        return found

    def _parse_table_name(self) -> str:
        if self.next_token.kind is TokenKind.QUOTED:
            return self.consume_token().text
        if self.next_token.kind is not TokenKind.WORD or self.next_token.text.upper() in CLAUSE_KEYWORDS:
            raise self.syntax_error_at_next_token()
        return self.consume_token().text
