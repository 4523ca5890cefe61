"""Parses SELECT statements.

The parser follows the section "SELECT Statement" of the MySQL manual. Syntax that MySQL supports
and this parser does not raises error 1235.
"""

from dataclasses import replace
from typing import Final

from kingbus.mysql.errors import not_supported_error
from kingbus.sql.expressions import CLAUSE_KEYWORDS, ExpressionReader
from kingbus.sql.syntax_tree import Expression, Literal, Select, Star, Table, Word
from kingbus.sql.tokens import Kind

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


class SelectReader(ExpressionReader):
    """The parser for SELECT statements and subqueries."""

    def query(self) -> Select:
        """Parse a subquery. The next token must be SELECT."""
        self.expect_word("SELECT")
        self.enter_nesting_level()
        found = self.select()
        self.depth -= 1
        return found

    def select(self) -> Select:
        """Parse the rest of a query after the keyword SELECT, including any UNION, ORDER BY and
        LIMIT.
        """
        found = self._core()
        union: list[tuple[Select, bool]] = []
        while self.word("UNION"):
            keeps_equal = self.word("ALL", "DISTINCT") == "ALL"
            closing = bool(self.operator("("))
            self.expect_word("SELECT")
            union.append((self._core(), keeps_equal))
            if closing:
                self.expect_operator(")")
        if self.next.is_word("EXCEPT", "INTERSECT", "INTO", "WINDOW", "PROCEDURE"):
            raise not_supported_error(f"SELECT ... {self.next.text.upper()}")
        order = self._parse_order_by()
        offset, limit = self.limit()
        if self.word("FOR"):
            self.expect_word("UPDATE", "SHARE")
            self.word("NOWAIT")
        elif self.word("LOCK"):
            for word in ("IN", "SHARE", "MODE"):
                self.expect_word(word)
        if self.next.is_word("INTO"):
            raise not_supported_error("SELECT ... INTO")
        return replace(found, order=order, offset=offset, limit=limit, union=tuple(union))

    def _core(self) -> Select:
        """Parse one query block, from the select list up to and including HAVING."""
        distinct = False
        while self.next.is_word("DISTINCT", *_SELECT_MODIFIER_KEYWORDS):
            distinct = self.take().text.upper().startswith("DISTINCT") or distinct
        items = [self.item()]
        while self.operator(","):
            items.append(self.item())
        if self.next.is_word("INTO"):
            raise not_supported_error("SELECT ... INTO")
        tables: tuple[Table, ...] = ()
        if self.word("FROM") and not self.word("DUAL"):
            tables = self._tables()
        where = self.expression() if self.word("WHERE") else None
        group: tuple[Expression, ...] = ()
        if self.word("GROUP"):
            self.expect_word("BY")
            group = tuple(expression for expression, _ in self._parse_sort_list())
            if self.next.is_word("WITH"):
                raise not_supported_error("GROUP BY ... WITH ROLLUP")
        return Select(
            items=tuple(items),
            distinct=distinct,
            tables=tables,
            where=where,
            group=group,
            having=self.expression() if self.word("HAVING") else None,
        )

    def item(self) -> tuple[Expression, str]:
        """Parse one item of the select list, and return the expression and the name of its result
        column.
        """
        if self.operator("*"):
            return Star(), ""
        start = self.next.start
        expression = self.expression()
        label = self.sql[start : self.tokens[self.index - 1].end]
        match expression:
            case Literal(value=str(value)) if label[0] in "'\"":
                label = value
            case Word():
                # Leave the label empty, so that the result uses the column's own name, whose
                # spelling may differ from the query's.
                label = ""
        ahead = self.next
        named = self.word("AS")
        if (
            named
            or ahead.kind in {Kind.STRING, Kind.QUOTED}
            or (ahead.kind is Kind.WORD and ahead.text.upper() not in CLAUSE_KEYWORDS)
        ):
            label = self.text()
        return expression, label

    def limit(self) -> tuple[int, int | None]:
        """Parse an optional LIMIT clause, and return the offset and the row count (None without a
        limit).
        """
        if not self.word("LIMIT"):
            return 0, None
        first = self.integer()
        if self.operator(","):
            return first, self.integer()
        if self.word("OFFSET"):
            return self.integer(), first
        return 0, first

    def _parse_order_by(self) -> tuple[tuple[Expression, bool], ...]:
        if not self.word("ORDER"):
            return ()
        self.expect_word("BY")
        return self._parse_sort_list()

    def _parse_sort_list(self) -> tuple[tuple[Expression, bool], ...]:
        found = []
        while True:
            expression = self.expression()
            found.append((expression, self.word("ASC", "DESC") == "DESC"))
            if not self.operator(","):
                return tuple(found)

    def _tables(self) -> tuple[Table, ...]:
        found = [self._table()]
        while True:
            if self.operator(","):
                found.append(self._table())
                continue
            left = self.word("LEFT")
            if left:
                self.word("OUTER")
            elif self.next.is_word("RIGHT", "NATURAL"):
                raise not_supported_error(f"{self.next.text.upper()} JOIN")
            else:
                self.word("INNER", "CROSS")
            if not self.word("JOIN", "STRAIGHT_JOIN"):
                if left:
                    raise self.error()
                return tuple(found)
            table = replace(self._table(), join="left" if left else "inner")
            if self.word("ON"):
                table = replace(table, on=self.expression())
            elif self.word("USING"):
                table = replace(table, using=self._names())
            found.append(table)

    def _names(self) -> tuple[str, ...]:
        self.expect_operator("(")
        names = [self.text()]
        while self.operator(","):
            names.append(self.text())
        self.expect_operator(")")
        return tuple(names)

    def _table(self) -> Table:
        if self.operator("("):
            if not self.next.is_word("SELECT"):
                raise not_supported_error("tables in parentheses")
            found = Table(query=self.query())
            self.expect_operator(")")
        else:
            name, database = self._parse_table_name(), ""
            if self.operator("."):
                name, database = self._parse_table_name(), name
            found = Table(name=name, database=database)
        if self.next.is_word("USE", "IGNORE", "FORCE", "PARTITION"):
            raise not_supported_error(f"{self.next.text.upper()} of a table")
        if self.word("AS") or (
            self.next.kind in {Kind.WORD, Kind.QUOTED}
            and self.next.text.upper() not in CLAUSE_KEYWORDS
        ):
            return replace(found, alias=self.text())
        return found

    def _parse_table_name(self) -> str:
        if self.next.kind is Kind.QUOTED:
            return self.take().text
        if self.next.kind is not Kind.WORD or self.next.text.upper() in CLAUSE_KEYWORDS:
            raise self.error()
        return self.take().text
