"""Normalizes foreign key values so that Python can compare them as the database server would. The server is asked for
collation weights, because only the server knows whether 'José' and 'JOSE ' are equal.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from kingbus.base.texts import quote_sql_identifier
from kingbus.mysql.rows.definitions import ColumnDefinition, QueryFunction

KeyValueLiterals = tuple[str, ...]
"""The value of a key, as one SQL literal for each of the key's columns."""

_WEIGHT_STRING_QUERY_BYTES: Final = 1 << 16


class KeyCollationNormalizer:
    """Converts the values of a key's `columns` to strings that are equal whenever the database server considers the
    values equal.

    For CHAR and VARCHAR columns, the server is queried for the collation weights.
    """

    def __init__(self, columns: Sequence[ColumnDefinition], ask: QueryFunction) -> None:
        self._columns = columns
        self._ask = ask

    def normalize_keys(self, keys: Iterable[KeyValueLiterals]) -> dict[KeyValueLiterals, str]:
        """Map each foreign key value to a string that is equal for all values that the server's collation treats as
        equal.

        In a few collations, different values also share a string, which at worst refuses a safe undo. MariaDB's
        accent-sensitive and Thai collations may give different strings to values that differ only in a trailing
        no-break space or NUL.
        """
        distinct = list(set(keys))
        parts = map(self._normalize_column_values, self._columns, zip(*distinct, strict=True), strict=False)
        return dict(zip(distinct, map("\t".join, zip(*parts, strict=True)), strict=True))

    def _normalize_column_values(self, column: ColumnDefinition, literals: Sequence[str]) -> Iterable[str]:
        if column.type in {"char", "varchar"}:
            return self._query_collation_weights(column, literals)
        if column.type in {"decimal", "datetime", "timestamp", "time"}:
            return map(_strip_trailing_fraction_zeros, literals)
        return literals

    def _query_collation_weights(self, column: ColumnDefinition, literals: Sequence[str]) -> Iterator[str]:
        # Strip trailing spaces before comparing keys, because a foreign key matches a VARCHAR value with trailing
        # spaces to a CHAR value without them, even in a NO PAD collation.
        texts = (f"RTRIM({_collated_literal_sql(each, column)})" for each in literals)
        # Also trim trailing characters that have the same collation weight as a space, as the no-break space often
        # does.
        space = _weight_string_sql(_collated_literal_sql("' '", column), column)
        ((digits,),) = self._ask(f"SELECT HEX({space})", ())
        weights = (f"TRIM(TRAILING X'{digits}' FROM {_weight_string_sql(each, column)})" for each in texts)
        # Fetch a hash of each collation weight, because a weight can be many times as long as its text.
        terms = [f"IFNULL(SHA2({each}, 224), '-')" for each in weights]
        count = max(1, _WEIGHT_STRING_QUERY_BYTES // max(map(len, terms)))
        for at in range(0, len(terms), count):
            listed = ",".join(terms[at : at + count])
            ((found,),) = self._ask(f"SELECT CONCAT_WS(',', {listed})", ())
            yield from found.split(",")


def _strip_trailing_fraction_zeros(literal: str) -> str:
    """Strip the trailing zeros from the fraction of a DECIMAL or time literal, so that a foreign key's child and parent
    values compare equal even if the columns have different scales.
    """
    whole, _, fraction = literal.strip("'").partition(".")
    return f"{whole}.{fraction.rstrip('0')}"


def _weight_string_sql(text: str, column: ColumnDefinition) -> str:
    # For MariaDB's accent-insensitive, case-sensitive (_ai_cs) collations, ask WEIGHT_STRING for level 1 only, because
    # the level that encodes case would also distinguish accents.
    level = " LEVEL 1" if column.collation.endswith("_ai_cs") else ""
    return f"WEIGHT_STRING({text}{level})"


def _collated_literal_sql(literal: str, column: ColumnDefinition) -> str:
    return (
        f"CONVERT({literal} USING {quote_sql_identifier(column.charset)}) "
        f"COLLATE {quote_sql_identifier(column.collation)}"
    )
