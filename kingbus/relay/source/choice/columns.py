"""Compares the table maps under which two servers have logged the same transaction. This module does no I/O.

A connector that tracks the schema decodes the new server's rows by the old server's columns. A difference counts if
that gives other values. What only one of the two maps says, as with `binlog_row_metadata`, is not compared.
"""

from collections import deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from pymysqlreplication.constants import FIELD_TYPE

from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.binlog.charsets import BINARY_COLLATION_ID, codec_for_collation, decode_for_display
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.header import EVENT_TYPE_OFFSET
from kingbus.mysql.binlog.table_map import ROW_EVENT_BODY_OFFSET, read_schema_and_table
from kingbus.mysql.rows.table_maps import TableMapColumn, decode_table_map
from kingbus.mysql.statements.redefinitions import Redefinition
from kingbus.mysql.statements.summary import unpack_compressed_events

_EVENTS_MAX: Final = 1000
_NAMED_COLUMNS_MAX: Final = 3
_INTEGER_NAMES: Final = {1: "TINYINT", 2: "SMALLINT", 9: "MEDIUMINT", 3: "INT", 8: "BIGINT"}
_OLD_TIME_NAMES: Final = {7: "TIMESTAMP", 11: "TIME", 12: "DATETIME"}
_TIME_NAMES: Final = {17: "TIMESTAMP", 19: "TIME", 18: "DATETIME"}
_TYPE_NAMES: Final = {
    **_INTEGER_NAMES,
    **_OLD_TIME_NAMES,
    **_TIME_NAMES,
    4: "FLOAT",
    5: "DOUBLE",
    246: "DECIMAL",
    16: "BIT",
    10: "DATE",
    14: "DATE",
    13: "YEAR",
    254: "CHAR",
    15: "VARCHAR",
    253: "VARCHAR",
    141: "compressed VARCHAR",
    247: "ENUM",
    248: "SET",
    252: "TEXT or BLOB",
    140: "compressed TEXT or BLOB",
    245: "JSON",
    255: "GEOMETRY",
    242: "VECTOR",
}
"""Type codes with the same name are decoded alike."""
_TEXT_TYPES: Final = frozenset({15, 140, 141, 247, 248, 252, 253, 254})
"""The types that have a character set."""
_FAMILY_BY_TYPE_NAME: Final = {
    **{name: name for name in (*_INTEGER_NAMES.values(), *_TIME_NAMES.values(), "DATE", "YEAR", "DECIMAL", "BIT")},
    **dict.fromkeys(("FLOAT", "DOUBLE"), "FLOAT"),
}
"""What a type in a statement shows of the type in a map. All other types are strings of some kind."""
_UTF8_BYTES_PER_CHARACTER: Final = (3, 4)


class LoggedTable(NamedTuple):
    """A TABLE_MAP event without its checksum, and the version of the server that wrote it."""

    event: bytes
    server_version: str

    @property
    def is_mariadb(self) -> bool:
        return "mariadb" in self.server_version.lower()

    def decode_columns(self) -> list[TableMapColumn]:
        return decode_table_map(memoryview(self.event), is_mariadb=self.is_mariadb).columns


def read_logged_tables(events: Iterable[bytes], server_version: str) -> dict[str, LoggedTable]:
    """Return the table maps among a transaction's first events by name. The server's own schema is left out."""
    tables = {}
    with suppress(MalformedEventError):
        for event in islice(unpack_compressed_events(events), _EVENTS_MAX):
            if event[EVENT_TYPE_OFFSET] == EventType.TABLE_MAP:
                schema, name, _ = read_schema_and_table(event)
                if schema != b"mysql":
                    tables[(schema + b"." + name).decode(errors="replace")] = LoggedTable(event, server_version)
    return tables


class ColumnDifference(NamedTuple):
    """A table's columns at the old and at the new server."""

    text: str
    """What a connector would decode differently, such as "id was INT and is BIGINT"."""
    before: Sequence[TableMapColumn]
    after: Sequence[TableMapColumn]


def compare_columns(old: LoggedTable, new: LoggedTable) -> ColumnDifference | None:
    """Return the difference, if a connector would decode anything differently."""
    if old.event[ROW_EVENT_BODY_OFFSET:] == new.event[ROW_EVENT_BODY_OFFSET:]:
        return None
    try:
        before, after = old.decode_columns(), new.decode_columns()
    except MalformedEventError:
        return None
    is_as_long = len(before) == len(after)
    text = _describe_pairs(zip(before, after, strict=True)) if is_as_long else _describe_other_count(before, after)
    return ColumnDifference(text, before, after) if text else None


def select_unexplained(
    differences: Mapping[str, ColumnDifference], redefinitions: Collection[Redefinition]
) -> dict[str, ColumnDifference]:
    """Return the differences that these statements are not shown to have caused."""
    # With lower_case_table_names, a statement may spell a name otherwise than the table map.
    return {
        table: difference
        for table, difference in differences.items()
        if not _explains([each for each in redefinitions if each.table == table.casefold()], difference)
    }


def has_names(difference: ColumnDifference) -> bool:
    """Return whether both maps name their columns."""
    return all(each.has_logged_name for each in (*difference.before, *difference.after))


def name_tables_with_differences(differences: Mapping[str, ColumnDifference]) -> str:
    """List tables for a message, each with its difference."""
    return escape_and_truncate(", ".join(f"{table} ({differences[table].text})" for table in sorted(differences)), 500)


def may_have_caused(statements: Sequence[Redefinition], difference: ColumnDifference, *, is_mariadb: bool) -> bool:
    """Return whether statements that readers got between the two maps can be the cause."""
    _, before, after = difference
    if is_mariadb and any(each.may_change_hidden_columns for each in statements):
        before, after = _trim_hidden_columns(before, len(after)), _trim_hidden_columns(after, len(before))
    if has_names(difference) or any(each.is_replaced for each in statements):
        return _explains(statements, difference._replace(before=before, after=after))
    return _fits_clauses(statements, before, after)


def _trim_hidden_columns(columns: Sequence[TableMapColumn], count: int) -> Sequence[TableMapColumn]:
    """Remove the columns after the first `count` from the end, as long as they can be MariaDB's hidden ones."""
    while len(columns) > count and _name_type(last := columns[-1]) in {"BIGINT", "TIMESTAMP"}:
        if last.has_logged_name and not last.name.startswith(("DB_ROW_HASH_", "row_start", "row_end")):
            break
        columns = columns[:-1]
    return columns


def _fits_clauses(
    statements: Sequence[Redefinition], before: Sequence[TableMapColumn], after: Sequence[TableMapColumn]
) -> bool:
    """Return whether no more columns differ than the statements name, and each new one has a type that they give."""
    added, dropped = sum(len(each.added) for each in statements), sum(len(each.dropped) for each in statements)
    modified = len({name for each in statements for name in each.modified})
    if not -dropped <= len(after) - len(before) <= added:
        return False
    families = {_FAMILY_BY_TYPE_NAME.get(name.upper()) for each in statements for name in each.types}
    is_converted = any(each.converts_charset for each in statements)
    # Maps a number of old columns and one of new columns to the fewest old ones among them that have no counterpart.
    lost, waiting = {(0, 0): 0}, deque([(0, 0)])
    while waiting:
        old, new = at = waiting.popleft()
        has_old, has_new = old < len(before), new < len(after)
        if not (has_old or has_new):
            return True
        for is_possible, step, count in (
            (
                has_old and has_new and _is_kept(before[old], after[new], is_converted=is_converted),
                (old + 1, new + 1),
                0,
            ),
            (has_new and _FAMILY_BY_TYPE_NAME.get(_name_type(after[new])) in families, (old, new + 1), 0),
            (has_old, (old + 1, new), 1),
        ):
            total = lost[at] + count
            is_allowed = total <= dropped + modified and total + step[1] - step[0] <= added + modified
            if is_possible and is_allowed and total < lost.get(step, total + 1):
                lost[step] = total
                waiting.append(step)
    return False


def _explains(statements: Sequence[Redefinition], difference: ColumnDifference) -> bool:
    if any(each.is_replaced for each in statements):
        return True
    _, before, after = difference
    if has_names(difference):
        named = {name for each in statements for name in each.added | each.dropped | each.modified}
        before, after = ([each for each in side if each.name.casefold() not in named] for side in (before, after))
    else:
        # Nothing shows which column a clause means, except for new ones after all the old ones.
        after = after[: max(len(before), len(after) - sum(len(each.added) for each in statements))]
    is_kept = partial(_is_kept, is_converted=any(each.converts_charset for each in statements))
    return len(before) == len(after) and all(map(is_kept, before, after, strict=True))


def _is_kept(old: TableMapColumn, new: TableMapColumn, *, is_converted: bool) -> bool:
    # A conversion may also turn a long VARCHAR into a TEXT.
    if is_converted and {old.type, new.type} <= _TEXT_TYPES and not _is_renamed(old, new):
        return True
    return not _compare_column(old, new)


def _is_renamed(old: TableMapColumn, new: TableMapColumn) -> bool:
    return old.has_logged_name and new.has_logged_name and old.name.casefold() != new.name.casefold()


def _describe_pairs(pairs: Iterable[tuple[TableMapColumn, TableMapColumn]]) -> str:
    found = [
        f"{_name_column(number, one, other)} {difference}"
        for number, (one, other) in enumerate(pairs, 1)
        if (difference := _compare_column(one, other))
    ]
    return ", ".join(found[:_NAMED_COLUMNS_MAX])


def _describe_other_count(before: list[TableMapColumn], after: list[TableMapColumn]) -> str:
    text = f"{len(after)} columns instead of {len(before)}"
    if all(each.has_logged_name for each in (*before, *after)):
        old, new = ({each.name: each for each in side} for side in (before, after))
        text += ": " + ", ".join(sorted(old.keys() ^ new.keys())[:_NAMED_COLUMNS_MAX])
        if changed := _describe_pairs((each, new[name]) for name, each in old.items() if name in new):
            text += f"; {changed}"
    return text


def _name_column(number: int, old: TableMapColumn, new: TableMapColumn) -> str:
    return next((each.name for each in (old, new) if each.has_logged_name), f"column {number}")


def _compare_column(old: TableMapColumn, new: TableMapColumn) -> str:
    if _is_renamed(old, new):
        return f"has given its place to {new.name}"
    # The old formats of times do not say how many digits their fractions have.
    is_sized = old.type not in _OLD_TIME_NAMES and new.type not in _OLD_TIME_NAMES
    was, now = (_name_type(each) + (_describe_size(each) if is_sized else "") for each in (old, new))
    if was != now:
        return f"was {was} and is {now}"
    if old.type in _INTEGER_NAMES and {old.is_unsigned, new.is_unsigned} == {True, False}:
        return "has become unsigned" if new.is_unsigned else "has become signed"
    # Debezium delivers a default in place of an unexpected NULL. For a TIMESTAMP, the versions' defaults differ.
    if new.is_nullable and not old.is_nullable and _name_type(old) != "TIMESTAMP":
        return "may now be NULL"
    if old.type in {FIELD_TYPE.ENUM, FIELD_TYPE.SET}:
        are_known = old.members and new.members
        return "has other values" if are_known and _list_members(old) != _list_members(new) else ""
    return _compare_strings(old, new)


def _compare_strings(old: TableMapColumn, new: TableMapColumn) -> str:
    was, now = _get_bytes_max(old), _get_bytes_max(new)
    if old.collation is None or new.collation is None:
        # MySQL 5.7 logs no character sets. A conversion to UTF-8 still multiplies the column's size.
        if was and now in {was * each for each in _UTF8_BYTES_PER_CHARACTER}:
            return f"has {now} bytes instead of {was}, as after a change of its character set"
        return ""
    if _name_encoding(old.collation) != _name_encoding(new.collation):
        return f"was encoded as {_name_encoding(old.collation)} and is {_name_encoding(new.collation)}"
    # The log omits the padding of a BINARY value, and a connector adds it.
    is_padded = old.type == FIELD_TYPE.STRING and old.collation == BINARY_COLLATION_ID
    return f"was BINARY({was}) and is BINARY({now})" if is_padded and was != now else ""


def _name_type(column: TableMapColumn) -> str:
    return _TYPE_NAMES.get(column.type, f"of type {column.type}")


def _describe_size(column: TableMapColumn) -> str:
    """Describe the part of a type's metadata that a connector takes from its own schema, and not from the map."""
    high, low = divmod(column.type_metadata, 0x100)
    if column.type in _TIME_NAMES:
        return f"({low})"
    if column.type == FIELD_TYPE.BIT:
        return f"({high * 8 + low})"
    if column.type == FIELD_TYPE.NEWDECIMAL:
        return f" with scale {high}"
    return f" of size {high}" if column.type in {FIELD_TYPE.ENUM, FIELD_TYPE.SET} else ""


def _get_bytes_max(column: TableMapColumn) -> int:
    if column.type == FIELD_TYPE.STRING:
        return column.char_column_bytes_max
    return column.type_metadata if _name_type(column) == "VARCHAR" else 0


def _name_encoding(collation: int) -> str:
    if collation == BINARY_COLLATION_ID:
        return "binary"
    codec = codec_for_collation(collation)
    return "latin1" if codec == "cp1252" else codec or "a rare character set"


def _list_members(column: TableMapColumn) -> list[str]:
    return [decode_for_display(each, column.collation or BINARY_COLLATION_ID) for each in column.members]
