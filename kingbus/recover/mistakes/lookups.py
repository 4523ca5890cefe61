"""Tests whether a row on a database server equals a row image from the binlog.

`values_identical_sql` builds an SQL condition that compares the stored bytes, as `kingbus recover undo` requires.
`value_matches_backup_sql` is for servers restored from a logical backup, which rounds a FLOAT to six digits, may lose
the sign of zero, and writes JSON as text.

`RestoredServerRowLookup` checks whether such a server has certain rows. Many rows are compared in one query by hashes
of their values. Only rows whose hashes differ are queried individually.
"""

# ruff: noqa: S608 - names are quoted, and values are the decoder's literals

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from hashlib import sha224
from typing import Any, Final, NamedTuple

from kingbus.base.texts import escape_and_truncate, quote_sql_identifier
from kingbus.mysql.servers.foreign_keys import ForeignKey
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.mistakes.table_structures import TableStructure
from kingbus.recover.mistakes.values.exact_rows import UNLOGGED_COLUMN_LITERAL, SqlLiteralRowImage
from kingbus.recover.mistakes.values.literals import ExactlyComparableColumn
from kingbus.recover.mistakes.values.sessions import NULL

_LOOKUP_QUERY_CHARS: Final = 500_000

TYPES_INEXACT_IN_LOGICAL_BACKUP: Final = frozenset(("float", "double", "json", "vector"))
"""The types that a logical backup writes as text, which may not restore to the same bytes."""
_HASHED_VALUE_PREFIX: Final = "/*hashed*/"
_UNHASHED_STRING_BYTES_MAX: Final = 4000
"""When rows are compared with a server's rows, strings longer than this many bytes are sent as a hash to keep the query
short. No index key is that long, so foreign key values are never hashed.
"""
_COMPARED_JSON_CHARS_MAX: Final = 500_000
"""A JSON value with more characters than this is left out of row comparisons, so that a query with a few such values
fits into the smallest usual max_allowed_packet.
"""


def values_identical_sql(column: ExactlyComparableColumn, one: str, other: str) -> str:
    """Build an SQL condition that is true if the expressions `one` and `other`, both of this column's type, are
    identical byte for byte or both NULL.
    """
    return f"{column.wrap_for_exact_comparison(one)} <=> {column.wrap_for_exact_comparison(other)}"


def shorten_literal_for_comparison(literal: str) -> str:
    """Shorten an SQL literal for use in a row comparison query. A long string is replaced by its SHA-224 hash, and an
    oversized JSON value by the marker for a value that was not logged.
    """
    if len(literal) <= _UNHASHED_STRING_BYTES_MAX:
        return literal
    if not literal.startswith(("'", "X'")):
        return literal if len(literal) <= _COMPARED_JSON_CHARS_MAX else UNLOGGED_COLUMN_LITERAL
    data = bytes.fromhex(literal[2:-1]) if literal[0] == "X" else literal[1:-1].encode()
    return literal if len(data) <= _UNHASHED_STRING_BYTES_MAX else f"{_HASHED_VALUE_PREFIX}'{sha224(data).hexdigest()}'"


def value_fingerprint_sql(column: ExactlyComparableColumn, value: str) -> str:
    """Build an SQL expression that reduces `value`, a column name or a literal, to a short fingerprint without commas.

    The fingerprints are used to compare the rows of a restored server with rows from the binlog, and equal fingerprints
    count as equal values. `value_matches_backup_sql` also accepts a few values whose fingerprints differ.
    """
    if value.startswith(_HASHED_VALUE_PREFIX):
        return value
    match column.type:
        case "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal":
            return f"{value}+0"  # Adding 0 removes the leading zeros of ZEROFILL.
        case "double":
            return f"{value}+0e0"
        case "float":
            power = f"FLOOR(LOG10(ABS({value})+1e-50))"
            return f"CONCAT(CAST({value}*POW(10,5-{power}) AS SIGNED),'e',CAST({power} AS SIGNED))"
        case "json":
            return f"SHA2(CAST({_json_text_round_trip_sql(value)} AS BINARY),224)"
    return f"SHA2({column.wrap_for_exact_comparison(value)},224)"


def value_matches_backup_sql(column: ExactlyComparableColumn, literal: str) -> str:
    """Build an SQL condition that is true if the column equals `literal`, tolerating the small changes to FLOAT and
    JSON values that dumping and reloading a logical backup causes.
    """
    name = column.quoted
    same = f"{value_fingerprint_sql(column, name)} <=> {value_fingerprint_sql(column, literal)}"
    if column.type == "float":
        return f"({same} OR ABS({name} - {literal}) <= ABS({literal}) * 6e-6)"
    return f"({same} OR {name} = {_json_text_round_trip_sql(literal)})" if column.type == "json" else same


def _json_text_round_trip_sql(document: str) -> str:
    return f"CAST(CAST({document} AS CHAR) AS JSON)"


class RowBeforeAndAfter(NamedTuple):
    """One row's values before and after the unwanted transactions. An empty image means that the row did not exist at
    that time.
    """

    before_image: SqlLiteralRowImage
    after_image: SqlLiteralRowImage
    expected_count: int
    """How many rows with these values the restored server must have. The number can exceed 1 in a table without a
    unique key.
    """


def lookup_key_column_indexes(structure: TableStructure) -> list[int]:
    """Return the indexes of the key columns by which a table's rows are looked up on the restored server. Return an
    empty list if the table must be scanned, because it has no key or a dump may have rounded the key's values.
    """
    places = column_indexes_by_names(structure, structure.key)
    return [] if any(structure.columns[at].type in TYPES_INEXACT_IN_LOGICAL_BACKUP for at in places) else places


def column_indexes_by_names(structure: TableStructure, names: tuple[str, ...]) -> list[int]:
    return list(map([column.name.lower() for column in structure.columns].index, names))


class RestoredServerRowLookup:
    """Checks whether one table on a restored server contains given rows from the binlog. The callback `ask` runs an SQL
    query on that server, which may scan the whole table.
    """

    def __init__(self, ask: Callable[[str], Sequence[tuple[Any, ...]]], structure: TableStructure) -> None:
        self._ask = ask
        self._structure = structure
        self._columns = [ExactlyComparableColumn(each) for each in structure.columns if not each.is_hidden]
        self._key = lookup_key_column_indexes(structure)
        self._compared = [at for at, column in enumerate(self._columns) if at in self._key or not column.is_generated]

    def format_row_key(self, row: RowBeforeAndAfter) -> str:
        image = row.before_image or row.after_image
        return escape_and_truncate(", ".join(image[at] for at in self._key or self._compared), 100)

    def find_unrestored_rows(self, rows: Iterable[RowBeforeAndAfter]) -> Iterator[RowBeforeAndAfter]:
        """Yield the rows that the recovered server does not have with their values from before the unwanted
        transactions.
        """
        alike: dict[tuple[int, ...], list[RowBeforeAndAfter]] = {}
        for row in rows:
            known = (at for at in self._compared if row.before_image[at]) if row.before_image else self._key
            alike.setdefault(tuple(known), []).append(row)
        for places, group in alike.items():
            for row, count in zip(group, self._count_matching_rows(places, group), strict=True):
                if not row.before_image:
                    if count:
                        yield row
                elif (
                    count < row.expected_count
                    and not self._ask(f"SELECT {self._row_has_original_values_sql(row)}")[0][0]
                ):
                    yield row

    def find_orphaned_foreign_key_value(self, rows: Sequence[RowBeforeAndAfter], key: ForeignKey) -> Iterator[str]:
        """Yield at most one value of the foreign key `key` for which the restored server has child rows but no parent
        row. This table may be the key's child or its parent.

        Only the values that the unwanted transactions removed from a child row, or gave to a parent row, are checked.
        """
        pairs = list[tuple[SqlLiteralRowImage, SqlLiteralRowImage]]()
        if key.child_table == self._structure.table:
            places = column_indexes_by_names(self._structure, key.columns)
            pairs += (
                (_values_at_indexes(row.before_image, places), _values_at_indexes(row.after_image, places))
                for row in rows
            )
        if key.parent_table == self._structure.table:
            places = column_indexes_by_names(self._structure, key.referenced_columns)
            pairs += (
                (_values_at_indexes(row.after_image, places), _values_at_indexes(row.before_image, places))
                for row in rows
            )
        values = {tuple(own) for own, other in pairs if own != other and _is_foreign_key_value_complete(own)}
        if not values:
            return
        columns = [f"c.{quote_sql_identifier(name)}" for name in key.columns]
        for found in self._ask(
            f"SELECT {', '.join(columns)} FROM {key.child_table.sql} c"
            f" WHERE {_in_list_sql(columns, values)}"
            f" AND NOT {_row_exists_sql(key.parent_table, key.referenced_columns, columns)} LIMIT 1"
        ):
            yield escape_and_truncate(", ".join(map(str, found)), 100)

    def _count_matching_rows(self, places: Sequence[int], rows: Sequence[RowBeforeAndAfter]) -> list[int]:
        """For each of the binlog `rows`, count the rows on the restored server that have the same values in the columns
        at the indexes `places`.
        """
        images, names = ([row.before_image or row.after_image for row in rows], [c.quoted for c in self._columns])
        digests, own = (list(self._query_row_digests(places, images)), self._row_digest_sql(places, names))
        if self._key and set(places).issuperset(self._key):
            where = _in_list_sql(
                _values_at_indexes(names, self._key), (_values_at_indexes(image, self._key) for image in images)
            )
        else:
            where = _in_list_sql([own], ([f"'{digest}'"] for digest in digests))
        query = f"SELECT {own}, COUNT(*) FROM {self._structure.table.sql} WHERE {where} GROUP BY 1"
        counts = Counter(dict(self._ask(query)))
        return [counts[digest] for digest in digests]

    def _query_row_digests(self, places: Sequence[int], images: Sequence[SqlLiteralRowImage]) -> Iterator[str]:
        listed = ""
        for count, image in enumerate(images, 1):
            listed += f",{self._row_digest_sql(places, image)}"
            if len(listed) > _LOOKUP_QUERY_CHARS or count == len(images):
                ((joined,),) = self._ask(f"SELECT CONCAT_WS(','{listed})")
                yield from joined.split(",")
                listed = ""

    def _row_digest_sql(self, places: Sequence[int], values: Sequence[str]) -> str:
        parts = (value_fingerprint_sql(self._columns[at], values[at]) for at in places)
        terms = ",".join(f"IFNULL(CONCAT({each}),'-')" for each in parts)
        return f"LEFT(SHA2(CONCAT_WS(',',{terms or 0}),224),24)"

    def _row_has_original_values_sql(self, row: RowBeforeAndAfter) -> str:
        """Build an SQL condition that is true if the restored server has a row with its values from before the unwanted
        transactions.

        The condition also holds if the row differs only because a foreign key cascaded from a parent row that is gone.
        That is accepted only for a foreign key whose value the unwanted transactions did not change.
        """
        former, left, structure = row.before_image, row.after_image, self._structure
        changed = [at for at, value in enumerate(left) if value != former[at]]
        terms = {
            at: value_matches_backup_sql(column, former[at])
            for at, column in enumerate(self._columns)
            if former[at] and (at in self._compared or at in changed)
        }
        excuses = []
        for key in structure.foreign_keys_to_parents:
            places = column_indexes_by_names(structure, key.columns)
            values = _values_at_indexes(former, places)
            is_moved = key.on_update_rule and not set(places).isdisjoint(self._key)
            if values != _values_at_indexes(left, places) or not _is_foreign_key_value_complete(values) or is_moved:
                continue
            is_gone = f"NOT {_row_exists_sql(key.parent_table, key.referenced_columns, values)}"
            if key.on_delete_rule not in {"", "SET NULL"}:
                is_there = _row_exists_sql(structure.table, structure.key, _values_at_indexes(former, self._key))
                excuses.append(f"{is_gone} AND NOT {is_there}")
            for at in terms.keys() & places:
                terms[at] = f"({terms[at]} OR {is_gone})"
        by_key = (f"{self._columns[at].quoted} = {former[at]}" for at in self._key if former[at])
        where = " AND ".join([*by_key, *terms.values()]) or "TRUE"
        count = f"(SELECT COUNT(*) FROM {structure.table.sql} WHERE {where})"
        return " OR ".join([f"{count} >= {row.expected_count}", *excuses])


def _values_at_indexes(image: Sequence[str], places: Sequence[int]) -> list[str]:
    return [image[at] for at in places] if image else []


def _is_foreign_key_value_complete(values: Sequence[str]) -> bool:
    return bool(values) and NULL not in values and UNLOGGED_COLUMN_LITERAL not in values


def _in_list_sql(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    listed = ",".join(f"({','.join(row)})" for row in rows)
    return f"({','.join(columns)}) IN ({listed})"


def _row_exists_sql(table: QualifiedTableName, names: Sequence[str], values: Sequence[str]) -> str:
    terms = (f"p.{quote_sql_identifier(name)} = {value}" for name, value in zip(names, values, strict=True))
    return f"EXISTS (SELECT 1 FROM {table.sql} p WHERE {' AND '.join(terms)})"
