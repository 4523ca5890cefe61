"""Builds the SQL with which `kingbus instance verify` computes checksums over ranges of a table's rows. This module
does no I/O.

Each row is serialized unambiguously before it is hashed: NULL flags come first, every string is preceded by its length,
and all other values have a fixed length or cannot contain the separator.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final, TypeAlias

from kingbus.base.texts import escape_and_truncate, quote_sql_identifier
from kingbus.failover.verify.definitions import Column, ComparedTableDefinition, Index
from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted

IndexKeyValues: TypeAlias = tuple[str | None, ...]
"""One row's values in the columns of an index, as text. String values are in hexadecimal, and NULL is None."""

HASH_BUCKET_COUNT: Final = 1024
ENCODED_COLUMN_BYTES_MAX: Final = 280
"""The maximum number of bytes that one column adds to the string from which a row's hash is computed. That string must
fit in `max_allowed_packet`.
"""
_UNHASHED_STRING_BYTES_MAX: Final = 255
_EXACT_NUMBER_TYPES: Final = frozenset(("tinyint", "smallint", "mediumint", "int", "bigint", "decimal"))
_TYPES_CAST_TO_UNSIGNED: Final = frozenset(("enum", "set", "bit", "year"))
_TYPES_HASHED_AS_TEXT: Final = frozenset(("date", "time", "datetime", "timestamp", "uuid", "inet4", "inet6"))
_STRING_COLUMN_TYPES: Final = frozenset(("char", "varchar", "binary", "varbinary")) | {
    size + kind for size in ("tiny", "", "medium", "long") for kind in ("text", "blob")
}
_MYSQL_57_JSON_TYPE: Final = "json of 5.7"
"""A pseudo column type that replaces `json` when one of two compared servers is MySQL 5.7. It selects a checksum that
ignores a trailing `.0`, because 5.7 prints the JSON number 1.0 as 1.
"""
_USABLE_KEY_COLUMN_TYPES: Final = (
    _EXACT_NUMBER_TYPES | _TYPES_CAST_TO_UNSIGNED | _TYPES_HASHED_AS_TEXT | _STRING_COLUMN_TYPES
) - {"set"}
"""The column types that can be used to split a table into key ranges or to identify rows, because their values can be
written as SQL literals that match exactly. FLOAT, for example, cannot.
"""
_SYSTEM_VERSIONING_COLUMNS: Final = tuple(
    Column(name=name, kind="timestamp", full_type="timestamp(6)") for name in ("row_start", "row_end")
)


class ChecksumQueryBuilder:
    """Builds the checksum queries for comparing one table that has the same columns on two servers.

    The queries contain the placeholder `TABLE`, because the letter case of the table's name may differ between the
    servers. The attribute `order` lists the index columns by which the table is split into ranges, and `key` the
    columns that identify a row. Either is empty if no index is suitable.
    """

    TABLE: Final = "\0"

    def __init__(
        self, own: ComparedTableDefinition, other: ComparedTableDefinition, dialects: Sequence[ReplicationSqlDialect]
    ) -> None:
        named = {column.name: column for column in own.columns}
        is_mariadb, (older, newer) = dialects[0].is_mariadb, sorted(it.version for it in dialects)
        json = _MYSQL_57_JSON_TYPE if older < (8,) and older != newer else "json"
        # Skip MariaDB's virtual columns with the same expression on both servers: they may call NOW(), and cannot
        # really differ.
        self.columns = [
            replace(column, kind=json) if column.kind == "json" else column
            for column, twin in zip(own.columns, other.columns, strict=True)
            if not (is_mariadb and "" != column.virtual_expression == twin.virtual_expression)
        ] + list(_SYSTEM_VERSIONING_COLUMNS if own.has_hidden_versioning_columns else ())
        usable = {column.name for column in self.columns if column.kind in _USABLE_KEY_COLUMN_TYPES}
        is_versioned = own.kind == "SYSTEM VERSIONED"

        def identifies(index: Index) -> bool:
            is_whole = all(name in usable and not named[name].is_nullable for name in index.columns)
            return index.is_unique and is_whole and not is_versioned

        def order_of(index: Index) -> list[Column]:
            names = (*index.sort_columns, "")
            count = next(at for at, name in enumerate(names) if name not in usable)
            return [named[name] for name in names[:count]]

        common = own.list_common_indexes(other)
        common.sort(key=lambda index: (index.name != "PRIMARY", not identifies(index)))
        unique, ordered = (next(filter(identifies, common), None), next(filter(order_of, common), None))
        self.key = [named[name] for name in unique.columns] if unique else []
        self.order = order_of(ordered) if ordered else []
        self.is_key_primary = bool(unique and unique.name == "PRIMARY" and unique.sort_columns == unique.columns)
        table = self.TABLE + (" FOR SYSTEM_TIME ALL" if is_versioned else "")
        self._by_order, self._by_key = (
            f"{table} FORCE INDEX ({quote_sql_identifier(index.name)})" if index else table
            for index in (ordered, unique)
        )
        self._hash = _hash_columns_sql(self.columns)
        self._totals = f"COUNT(*), SUM({self._hash})"
        self._bucket = f"CRC32({_serialize_columns_sql(self.key or self.columns)}) % {HASH_BUCKET_COUNT}"

    def chunk_end_key_query(self, after: IndexKeyValues | None, rows: int) -> str:
        """Build a query for the key at which the next chunk of the table ends, `rows` rows after the key `after`.

        Tables are compared chunk by chunk. The query returns no row if fewer rows remain.
        """
        names = ", ".join(quote_sql_identifier(column.name) for column in self.order)
        return (
            f"SELECT {_select_key_values_sql(self.order)} FROM "  # noqa: S608
            f"(SELECT {names} FROM {self._by_order}"
            f" WHERE {self.key_range_where_sql(after, None)} ORDER "
            f"BY {names} LIMIT {rows - 1}, 1) AS last_row"
        )

    def key_range_where_sql(self, after: IndexKeyValues | None, last: IndexKeyValues | None) -> str:
        """Build the WHERE condition for the rows whose key is greater than `after` and at most `last`. A limit of None
        is left out.

        The condition for the rows after a key is the exact complement of that for the rows up to the key, so every row
        is in some chunk, whichever keys a server has.
        """
        ends = ((after, ">"), (last, "<"))
        return " AND ".join(_key_range_condition(self.order, key, sign) for key, sign in ends if key) or "TRUE"

    def chunk_checksum_query(self, chunk: str) -> str:
        """Build a query for the number of rows that match the WHERE condition `chunk`, and the sum of their hashes.
        Unlike XOR, a sum also detects duplicate rows.

        A third result column says whether a JSON document could not be read: MySQL returns an empty string for a
        document larger than `max_allowed_packet`.
        """
        documents = (it.name for it in self.columns if it.kind in {"json", _MYSQL_57_JSON_TYPE})
        empty = " OR ".join(f"LENGTH({quote_sql_identifier(name)}) = 0" for name in documents)
        unreadable = f"MAX({empty})" if empty else "0"
        return f"SELECT {self._totals}, {unreadable} FROM {self._by_order} WHERE {chunk}"  # noqa: S608

    def bucket_checksums_query(self, chunk: str) -> str:
        """Build a query that divides the rows matching the WHERE condition `chunk` into hash buckets, and returns each
        bucket's row count and checksum, to narrow down where two servers differ.

        A row's bucket is a hash of its key, or of all its values if the table has no key.
        """
        return (
            f"SELECT {self._bucket}, {self._totals} FROM {self._by_order}"  # noqa: S608
            f" WHERE {chunk} GROUP BY 1"
        )

    def restrict_to_buckets_sql(self, chunk: str, buckets: Iterable[IndexKeyValues]) -> str:
        """Narrow the WHERE condition `chunk` to the rows whose hash, modulo the bucket count, is one of `buckets`.
        These are the groups of rows whose checksums differed between the servers.
        """
        return f"{chunk} AND {self._bucket} IN ({', '.join(str(it[0]) for it in buckets)})"

    def row_hashes_query(self, chunk: str, limit: int) -> str:
        """Build a query for the key and the hash of up to `limit` rows that match the WHERE condition `chunk`, so that
        the rows that differ between two servers can be identified.
        """
        return (
            f"SELECT {_select_key_values_sql(self.key)}, {self._hash} FROM {self._by_order}"  # noqa: S608
            f" WHERE {chunk} LIMIT {limit}"
        )

    def column_hashes_query(self, keys: Iterable[IndexKeyValues]) -> str:
        """Build a query for the key and a hash of each column, for the rows with these keys."""
        hashes = ", ".join(_hash_columns_sql([column]) for column in self.columns)
        rows = " OR ".join(" AND ".join(map(_column_equals_sql, self.key, key, strict=False)) for key in keys)
        return f"SELECT {_select_key_values_sql(self.key)}, {hashes} FROM {self._by_key} WHERE {rows}"  # noqa: S608

    def format_key_as_condition(self, key: IndexKeyValues) -> str:
        """Format a row's key as an SQL condition that the operator can paste into a query."""
        return " AND ".join(
            f"{quote_sql_identifier(column.name)} = {_format_key_value(column, value or '')}"
            for column, value in zip(self.key, key, strict=True)
        )


def _hash_columns_sql(columns: Sequence[Column]) -> str:
    """Write the expression for the first 64 bits of the SHA-256 of these columns."""
    return f"CAST(CONV(LEFT(SHA2({_serialize_columns_sql(columns)}, 256), 16), 16, 10) AS UNSIGNED)"


def _serialize_columns_sql(columns: Sequence[Column]) -> str:
    flags = [f"ISNULL({quote_sql_identifier(column.name)})" for column in columns if column.is_nullable]
    return f"CONCAT_WS(_binary',', {', '.join([*flags, *map(_serialize_column_sql, columns)])})"


def _serialize_column_sql(column: Column) -> str:
    """Build the CONCAT_WS arguments that serialize one column for a row's hash. All arguments are NULL if the column is
    NULL.
    """
    name, kind = quote_sql_identifier(column.name), column.kind
    if kind in _EXACT_NUMBER_TYPES or kind in _TYPES_HASHED_AS_TEXT:
        return f"{name} + 0" if column.is_zerofill else name
    if kind in _TYPES_CAST_TO_UNSIGNED:
        return f"CAST({name} AS UNSIGNED)"
    if kind in {"float", "double"}:
        # Hash a float as a POINT, because a POINT stores the exact bits of its coordinates, whereas a number may be
        # printed rounded.
        return f"POINT({name}, 0)"
    if kind == _MYSQL_57_JSON_TYPE:
        return _serialize_mysql_57_json_sql(name)
    # Pass the value directly to SHA2, because, unlike CAST and CONCAT, SHA2 accepts a value that is larger than
    # `max_allowed_packet`.
    digest = f"CAST(SHA2({name}, 256) AS BINARY)"
    if kind not in _STRING_COLUMN_TYPES:
        return digest
    length = f"LENGTH({name})"
    return f"{length}, IF({length} > {_UNHASHED_STRING_BYTES_MAX}, {digest}, CAST({name} AS BINARY))"


def _serialize_mysql_57_json_sql(name: str) -> str:
    """Build the CONCAT_WS arguments that hash a JSON column identically on MySQL 5.7 and 8, by removing any trailing
    `.0` from numbers, which only MySQL 8 prints.

    REPLACE also alters matching text inside JSON strings, so such strings are counted as well. A document larger than
    `max_allowed_packet`, for which REPLACE returns NULL, is hashed unchanged.
    """
    text, counts = name, []
    for end in ",]}":
        text = f"REPLACE({text}, '.0{end}', '{end}')"
        counts.append(f"IFNULL(JSON_LENGTH(JSON_SEARCH({name}, 'all', '%.0{end}%')), 0)")
    digest = f"IFNULL(SHA2(TRIM(TRAILING '.0' FROM {text}), 256), SHA2({name}, 256))"
    return ", ".join([*counts, f"CAST({digest} AS BINARY)"])


def _select_key_values_sql(columns: Sequence[Column]) -> str:
    def value(column: Column) -> str:
        if column.kind in _STRING_COLUMN_TYPES:
            return f"HEX({quote_sql_identifier(column.name)})"
        return f"CAST({_serialize_column_sql(column)} AS CHAR)"

    return ", ".join(map(value, columns))


def _key_value_literal(column: Column, value: str) -> str:
    if column.kind in _STRING_COLUMN_TYPES:
        return f"_{column.collation.partition('_')[0] or 'binary'} X'{bytes.fromhex(value).hex()}'"
    is_number = column.kind not in _TYPES_HASHED_AS_TEXT and re.fullmatch(r"-?[\d.]+", value)
    return value if is_number else quoted(value)


def _format_key_value(column: Column, value: str) -> str:
    if column.kind in _STRING_COLUMN_TYPES:
        text = bytes.fromhex(value).decode(errors="replace")
        is_legible = text.isascii() or (column.collation.startswith("utf8") and "\ufffd" not in text)
        return escape_and_truncate(quoted(text) if is_legible and text.isprintable() else f"X'{value}'", 200)
    return _key_value_literal(column, value)


def _column_equals_sql(column: Column, value: str | None) -> str:
    name = quote_sql_identifier(column.name)
    return f"{name} IS NULL" if value is None else f"{name} = {_key_value_literal(column, value)}"


def _key_range_condition(columns: Sequence[Column], key: IndexKeyValues, sign: str) -> str:
    """Build an SQL condition for the rows that come after `key` in index order if `sign` is `>`, or up to and including
    `key` if `sign` is `<`.
    """
    same = list(map(_column_equals_sql, columns, key, strict=False))
    cases = [
        " AND ".join([*same[:at], _strict_comparison_sql(column, key[at], sign)]) for at, column in enumerate(columns)
    ]
    return f"({' OR '.join([*cases, ' AND '.join(same)] if sign == '<' else cases)})"


def _strict_comparison_sql(column: Column, value: str | None, sign: str) -> str:
    """Build the SQL condition `column < value` or `column > value`, according to `sign`, treating NULL as the smallest
    value as an index does.
    """
    name = quote_sql_identifier(column.name)
    if value is None:
        return f"{name} IS NOT NULL" if sign == ">" else "FALSE"
    condition = f"{name} {sign} {_key_value_literal(column, value)}"
    # Servers use an index on an ENUM only for equality, so list the members instead of a range.
    if column.kind == "enum":
        members = column.full_type.count("','") + 1
        numbers = range(int(value) + 1, members + 1) if sign == ">" else range(int(value))
        condition = f"{name} IN ({', '.join(map(str, numbers))})" if numbers else "FALSE"
    return f"({condition} OR {name} IS NULL)" if sign == "<" and column.is_nullable else condition
