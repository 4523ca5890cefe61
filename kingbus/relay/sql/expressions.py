"""Parses SQL expressions into syntax trees.

The parser follows the sections "Expressions" and "Operator Precedence" of the MySQL manual. Syntax that MySQL supports
and this parser does not raises error 1235.
"""

import re
from abc import ABC, abstractmethod
from decimal import Decimal
from typing import Final

from kingbus.mysql.protocol.errors import evaluation_step_limit_error, not_supported_error
from kingbus.mysql.protocol.resultset import CellValue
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
from kingbus.relay.sql.tokens import TokenKind, TokenReader, parse_integer_token

NESTING_DEPTH_MAX: Final = 32
"""The maximum nesting depth of parentheses, function calls, subqueries, and operands of NOT, BINARY and INTERVAL."""

CHAINED_OPERATORS_MAX: Final = 64
"""The maximum number of chained binary operators, as in `1 + 2 + 3`. AND, OR and XOR have no limit."""


_DECIMAL_LITERAL_PATTERN: Final = re.compile(r"\d{0,40}\.\d{0,30}", re.ASCII)

_OPERATOR_PRECEDENCE: Final = {
    "OR": 1,
    "||": 1,
    "XOR": 2,
    "AND": 3,
    "&&": 3,
    "=": 5,
    "<=>": 5,
    "<": 5,
    ">": 5,
    "<=": 5,
    ">=": 5,
    "<>": 5,
    "!=": 5,
    "IS": 5,
    "LIKE": 5,
    "IN": 5,
    "BETWEEN": 5,
    "NOT": 5,
    "REGEXP": 5,
    "RLIKE": 5,
    "SOUNDS": 5,
    "MEMBER": 5,
    "|": 6,
    "&": 7,
    "<<": 8,
    ">>": 8,
    "+": 9,
    "-": 9,
    "*": 10,
    "/": 10,
    "%": 10,
    "DIV": 10,
    "MOD": 10,
    "^": 11,
    "COLLATE": 12,
}
"""The precedence of each binary operator; a higher number binds tighter. The prefix NOT ranks between AND and the
comparisons.
"""

_NOT_OPERAND_PRECEDENCE: Final = 5
SUM_OPERAND_PRECEDENCE: Final = 10
"""The operator precedence at which to parse one operand of `+` or `-`. Parsing at this level consumes `*` and `/`, but
stops before the next `+` or `-`.
"""
_COLLATE_PRECEDENCE: Final = 12
"""The operator precedence of SQL's BINARY and COLLATE, which bind tighter than all other operators."""

_LOGICAL_OPERATORS: Final = {"OR": "or", "||": "or", "XOR": "xor", "AND": "and", "&&": "and"}

_FUNCTIONS_WITHOUT_PARENTHESES: Final = frozenset(
    {
        "CURRENT_USER",
        "CURRENT_TIMESTAMP",
        "CURRENT_DATE",
        "CURRENT_TIME",
        "LOCALTIME",
        "LOCALTIMESTAMP",
        "UTC_DATE",
        "UTC_TIME",
        "UTC_TIMESTAMP",
    }
)
"""The functions that may be called without parentheses."""

CLAUSE_KEYWORDS: Final = frozenset(
    {
        "AS",
        "BY",
        "CROSS",
        "EXCEPT",
        "FOR",
        "FROM",
        "GROUP",
        "HAVING",
        "INNER",
        "INTERSECT",
        "INTO",
        "JOIN",
        "LEFT",
        "LIMIT",
        "LOCK",
        "NATURAL",
        "ON",
        "ORDER",
        "RIGHT",
        "SELECT",
        "STRAIGHT_JOIN",
        "UNION",
        "USING",
        "WHERE",
        "WINDOW",
    }
)
"""The reserved words of a query's clauses. They can be used as names only if they are quoted."""

_KEYWORDS_NOT_STARTING_A_VALUE: Final = CLAUSE_KEYWORDS - {"ON", "LEFT", "RIGHT"}
"""The reserved words that cannot begin a value. ON is allowed as a value in SET, and LEFT and RIGHT are
also functions.
"""

_UNSUPPORTED_SPECIAL_FUNCTIONS: Final = frozenset({"MATCH", "ROW", "JSON_TABLE", "JSON_VALUE", "LATERAL", "VALUES"})
"""Functions and constructs with a special syntax. They are unsupported, because no client uses them with a relay."""

_FUNCTIONS_WITH_UNIT_ARGUMENT: Final = frozenset({"extract", "timestampdiff", "timestampadd"})
"""The SQL functions whose first argument is a time unit such as DAY, which must not be taken for a column name."""

_TYPED_LITERAL_KEYWORDS: Final = frozenset({"DATE", "TIME", "TIMESTAMP", "BINARY"})
"""The SQL keywords that may precede a string literal to give its type, as in `DATE '2026-12-23'`."""


def _parse_number_literal(text: str) -> CellValue:
    """Convert a numeric literal to an int or a Decimal. Other forms of numbers stay strings."""
    return Decimal(text) if _DECIMAL_LITERAL_PATTERN.fullmatch(text) else parse_integer_token(text)


class SqlExpressionParser(TokenReader, ABC):
    """Parses expressions; raises error 1064 for syntax errors."""

    @abstractmethod
    def parse_subquery(self) -> SelectStatement:
        """Parse a subquery. The next token must be SELECT."""

    def parse_expression(self, rank: int = 1) -> Expression:
        """Parse an expression whose operators have at least the precedence `rank`."""
        self.enter_nesting_level()
        found = self._parse_binary_expression(rank)
        self.depth -= 1
        return found

    def enter_nesting_level(self) -> None:
        """Enter one more level of nesting. Raises error 3170 beyond `NESTING_DEPTH_MAX` levels."""
        self.depth += 1
        if self.depth > NESTING_DEPTH_MAX:
            raise evaluation_step_limit_error("levels of nested expressions", NESTING_DEPTH_MAX)

    def _parse_binary_expression(self, rank: int) -> Expression:
        left = self._parse_unary_expression()
        links = 0
        while True:
            token = self.next_token
            if token.kind not in {TokenKind.OPERATOR, TokenKind.WORD}:
                return left
            operator = token.text.upper()
            found = _OPERATOR_PRECEDENCE.get(operator, 0)
            if found < rank or not found:
                if operator == ":=":
                    raise not_supported_error(":= inside an expression")
                return left
            if logical := _LOGICAL_OPERATORS.get(operator):
                left = self._parse_and_or_xor_chain(logical, found, left)
                continue
            links += 1
            if links > CHAINED_OPERATORS_MAX:
                raise evaluation_step_limit_error("operators in a row", CHAINED_OPERATORS_MAX)
            self.consume_token()
            left = self._parse_binary_operation(operator, found, left)

    def _parse_and_or_xor_chain(self, operator: str, rank: int, first: Expression) -> Expression:
        """Parse a chain of AND, OR or XOR into one operation with all operands, because a tree of pairs would be as
        deep as the chain is long.
        """
        operands = [first]
        while (
            self.next_token.kind in {TokenKind.OPERATOR, TokenKind.WORD}
            and _LOGICAL_OPERATORS.get(self.next_token.text.upper()) == operator
        ):
            self.consume_token()
            operands.append(self._parse_binary_expression(rank + 1))
        return OperatorExpression(operator, tuple(operands))

    def _parse_binary_operation(self, operator: str, rank: int, left: Expression) -> Expression:
        """Parse the rest of a binary operation, after its left operand and its operator."""
        negated = operator == "NOT"
        if negated:
            operator = self.expect_any_keyword("IN", "LIKE", "BETWEEN", "REGEXP", "RLIKE")
        found: Expression
        match operator:
            case "IN":
                found = OperatorExpression("in", (left, *self._parse_argument_list()))
            case "LIKE":
                found = OperatorExpression("like", (left, self._parse_binary_expression(rank + 1)))
                if self.accept_word("ESCAPE") and self.expect_string_literal() != "\\":
                    raise not_supported_error("LIKE with an ESCAPE character other than the backslash")
            case "BETWEEN":
                low = self._parse_binary_expression(rank + 1)
                self.expect_any_keyword("AND")
                found = OperatorExpression("between", (left, low, self._parse_binary_expression(rank + 1)))
            case "IS":
                negated = bool(self.accept_word("NOT"))
                found = self._parse_is_predicate(left)
            case "COLLATE":
                self.expect_identifier_or_string()
                return left
            case "REGEXP" | "RLIKE" | "SOUNDS" | "MEMBER":
                raise not_supported_error(operator)
            case _:
                if self.next_token.is_any_keyword("ANY", "ALL", "SOME"):
                    raise not_supported_error(self.next_token.text.upper())
                name = {"MOD": "%", "!=": "<>"}.get(operator, operator.lower())
                return OperatorExpression(name, (left, self._parse_binary_expression(rank + 1)))
        return OperatorExpression("not", (found,)) if negated else found

    def _parse_is_predicate(self, left: Expression) -> Expression:
        match self.expect_any_keyword("NULL", "TRUE", "FALSE", "UNKNOWN"):
            case "NULL" | "UNKNOWN":
                return OperatorExpression("<=>", (left, Literal(None)))
            case "TRUE":
                return OperatorExpression("istrue", (left,))
            case _:
                return OperatorExpression("isfalse", (left,))

    def _parse_unary_expression(self) -> Expression:
        negated = is_not = False
        while self.accept_word("NOT"):
            negated, is_not = not negated, True
        if is_not:
            found = self.parse_expression(_NOT_OPERAND_PRECEDENCE)
            return OperatorExpression("not", (found,)) if negated else found
        while self.accept_operator("!"):
            negated, is_not = not negated, True
        found = self._parse_primary_expression()
        return OperatorExpression("not", (found,)) if negated else found

    def _parse_primary_expression(self) -> Expression:
        token = self.next_token
        match token.kind:
            case TokenKind.STRING:
                return Literal(self.expect_identifier_or_string())
            case TokenKind.NUMBER:
                return Literal(_parse_number_literal(self.consume_token().text))
            case TokenKind.USER_VARIABLE:
                return UserVariable(self.consume_token().text)
            case TokenKind.SYSTEM_VARIABLE:
                self.consume_token()
                return SystemVariable(token.scope, token.text)
            case TokenKind.QUOTED:
                return self._parse_column_reference(self.consume_token().text)
            case TokenKind.WORD:
                return self._parse_keyword_or_name()
            case _:
                return self._parse_signed_or_parenthesized()

    def _parse_signed_or_parenthesized(self) -> Expression:
        if self.accept_operator("("):
            if self.next_token.is_any_keyword("SELECT"):
                found: Expression = Subquery(self.parse_subquery())
            else:
                found = self.parse_expression()
                if self.next_token.kind is TokenKind.OPERATOR and self.next_token.text == ",":
                    raise not_supported_error("row constructors such as (1, 2)")
            self.expect_operator(")")
            return found
        negative = False
        signs = 0
        while sign := self.accept_operator("-", "+"):
            negative, signs = negative != (sign == "-"), signs + 1
        if not signs:
            raise self.syntax_error_at_next_token()
        value = self._parse_primary_expression()
        if not negative:
            return value
        if isinstance(value, Literal) and value.value is not None:
            number = value.value
            return Literal(f"-{number}" if isinstance(number, str) else -number)
        return OperatorExpression("-", (Literal(0), value))

    def _parse_keyword_or_name(self) -> Expression:
        token = self.consume_token()
        word = token.text.upper()
        if self.next_token.kind is TokenKind.OPERATOR and self.next_token.text == "(":
            return self._parse_function_call(word)
        if self.next_token.kind is TokenKind.STRING and (word.startswith("_") or word in _TYPED_LITERAL_KEYWORDS):
            return Literal(self.expect_identifier_or_string())
        match word:
            case "NULL":
                return Literal(None)
            case "TRUE":
                return Literal(1)
            case "FALSE":
                return Literal(0)
            case "CASE":
                return self._parse_case_expression()
            case "INTERVAL":
                number = self.parse_expression(SUM_OPERAND_PRECEDENCE)
                return OperatorExpression("interval", (number, Literal(self.expect_identifier_or_string().upper())))
            case "BINARY":
                return self.parse_expression(_COLLATE_PRECEDENCE)
            case _ if word in _KEYWORDS_NOT_STARTING_A_VALUE:
                self.index -= 1
                raise self.syntax_error_at_next_token()
            case _ if word in _FUNCTIONS_WITHOUT_PARENTHESES:
                return FunctionCall(word.lower(), ())
            case _:
                return self._parse_column_reference(token.text)

    def _parse_column_reference(self, first: str) -> Expression:
        """Parse the rest of a column name, which may be qualified by a table and a database."""
        names = [first]
        while self.accept_operator("."):
            if self.accept_operator("*"):
                return SelectWildcard(names[-1])
            names.append(self.expect_identifier_or_string())
        return BareIdentifier(names[-1], names[-2] if len(names) > 1 else "")

    def _parse_case_expression(self) -> CaseExpression:
        subject = None if self.next_token.is_any_keyword("WHEN") else self.parse_expression()
        branches = []
        while self.accept_word("WHEN"):
            when = self.parse_expression()
            self.expect_any_keyword("THEN")
            branches.append((when, self.parse_expression()))
        if not branches:
            raise self.syntax_error_at_next_token()
        otherwise = self.parse_expression() if self.accept_word("ELSE") else Literal(None)
        self.expect_any_keyword("END")
        return CaseExpression(subject, tuple(branches), otherwise)

    def _parse_function_call(self, word: str) -> Expression:
        if word in _UNSUPPORTED_SPECIAL_FUNCTIONS:
            raise not_supported_error(word)
        if word == "EXISTS":
            self.expect_operator("(")
            found = Subquery(self.parse_subquery(), exists=True)
            self.expect_operator(")")
            return found
        name = word.lower()
        start = self.index + 1
        distinct = self.tokens[start].is_any_keyword("DISTINCT")
        arguments = self._parse_argument_list()
        if self.next_token.is_any_keyword("OVER"):
            raise not_supported_error("OVER")
        if name in _FUNCTIONS_WITH_UNIT_ARGUMENT and arguments and isinstance(arguments[0], BareIdentifier):
            arguments = (Literal(arguments[0].text.upper()), *arguments[1:])
        return FunctionCall(name, arguments, distinct)

    def _parse_argument_list(self) -> tuple[Expression, ...]:
        self.expect_operator("(")
        if self.accept_operator(")"):
            return ()
        if self.next_token.is_any_keyword("SELECT"):
            query = Subquery(self.parse_subquery())
            self.expect_operator(")")
            return (query,)
        self.accept_word("DISTINCT")
        arguments = [self._parse_argument()]
        # In SUBSTRING(text FROM 2 FOR 3) and EXTRACT(DAY FROM time), FROM and FOR separate arguments like commas.
        while self.accept_operator(",") or self.accept_word("FROM", "FOR"):
            arguments.append(self._parse_argument())
        if self.accept_word("AS", "USING"):
            arguments.append(Literal(self._parse_cast_type()))
        elif self.next_token.is_any_keyword("ORDER", "SEPARATOR"):
            raise not_supported_error(f"{self.next_token.text.upper()} in a function")
        self.expect_operator(")")
        return tuple(arguments)

    def _parse_argument(self) -> Expression:
        if self.accept_operator("*"):
            return SelectWildcard()
        return self.parse_expression()

    def _parse_cast_type(self) -> str:
        """Parse a type in CAST, such as CHAR(60) or UNSIGNED INTEGER, and return its first word."""
        name = self.expect_identifier_or_string().upper()
        if self.accept_operator("("):
            self.expect_integer()
            if self.accept_operator(","):
                self.expect_integer()
            self.expect_operator(")")
        while self.next_token.kind is TokenKind.WORD:
            self.consume_token()
        return name
