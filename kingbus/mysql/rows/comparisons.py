"""Builds SQL that compares a column exactly with a literal, or with another column of its type.

`=` is not exact: it ignores case, accents, trailing spaces and the sign of zero, and treats 1 and 1.0 in JSON as equal.
It is only good for looking a row up.
"""

from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.sessions import FLOAT_MINUS_ZERO


class ExactlyComparableColumn:
    """A table column, with a method that builds SQL to compare its values exactly, unlike `=`, which ignores
    differences such as letter case.
    """

    def __init__(self, defined: ColumnDefinition) -> None:
        self.name = defined.name
        self.quoted = quote_sql_identifier(defined.name)
        self.is_generated = defined.is_generated
        self.is_nullable = defined.is_nullable
        self.updates_itself = defined.has_on_update_clause
        self.type = defined.type
        self.charset = defined.charset
        self._exact = _exact_comparison_template(defined.type)

    def wrap_for_exact_comparison(self, expression: str) -> str:
        """Wrap an SQL expression for a value of this column, so that comparing two wrapped expressions with `<=>` is
        true only for identical stored values.

        The result may be a row constructor.
        """
        return self._exact.format("-0e0" if expression == FLOAT_MINUS_ZERO else expression)


def _exact_comparison_template(type_: str) -> str:
    match type_:
        case "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal":
            return "{0}"
        case "bit" | "year" | "enum" | "set":
            return "CAST({0} AS UNSIGNED)"
        case "float" | "double":
            return "({0} + 0e0, ATAN2({0}, -1) < 0)"  # ATAN2 distinguishes 0 from -0.
        case "json":
            return "({0}, CAST({0} AS BINARY))"
        case _:
            return "CAST({0} AS BINARY)"
