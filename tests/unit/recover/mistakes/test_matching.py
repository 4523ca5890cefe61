"""Logged columns are matched with today's through the table's history."""

from dataclasses import replace

import pytest

from kingbus.mysql.rows.definitions import ColumnDefinition
from kingbus.mysql.rows.errors import TableAlteredError
from kingbus.mysql.rows.table_maps import DecodedTableMap, TableMapColumn
from kingbus.mysql.statements.statement import QualifiedTableName, parse_statement_text
from kingbus.recover.mistakes.columns.former_types import definition_from_ddl
from kingbus.recover.mistakes.columns.matching import map_logged_to_current_columns
from kingbus.recover.mistakes.values.agreement import (
    BINLOG_TYPES_BY_SQL_TYPE,
    LENGTH_PREFIX_BYTES_BY_BLOB_TYPE,
    OldToCurrentColumnMap,
    UnloggedColumnAttribute,
)
from kingbus.recover.search.history import TableHistory
from kingbus.recover.undo.former_definitions import value_depends_on_unknown_type

T = QualifiedTableName("shop", "t")
CREATE = "CREATE TABLE t (a INT, b INT, v VARCHAR(9), d DECIMAL(8,2), e ENUM('x','y'))"


def history_of(texts: list[str]) -> TableHistory:
    history = TableHistory()
    for text in texts:
        history.add_ddl_statement(parse_statement_text(text, "shop"))
    return history


def defined_by(texts: list[str]) -> list[ColumnDefinition]:
    like = ColumnDefinition(name="", type="", charset="utf8mb4")
    return [
        replace(definition_from_ddl(spec, like), name=spec.name, is_nullable=spec.is_nullable is not False)
        for spec in history_of(texts).get_schema_history(T, len(texts)).initial_columns or ()
    ]


def mapped(script: str, *, has_create: bool = False) -> OldToCurrentColumnMap:
    """Map an image without optional metadata from before these ALTER TABLE clauses."""
    texts = [CREATE, *(f"ALTER TABLE t {each}" for each in script.split("; "))]
    columns = [
        TableMapColumn(
            type=BINLOG_TYPES_BY_SQL_TYPE[each.type][0],
            type_metadata={"varchar": each.max_length_bytes, "decimal": 0x208, **LENGTH_PREFIX_BYTES_BY_BLOB_TYPE}.get(
                each.type, 0
            ),
            name="",
        )
        for each in defined_by([CREATE])
    ]
    history = (
        history_of(texts).get_schema_history(T, 1) if has_create else history_of(texts[1:]).get_schema_history(T, 0)
    )
    table = DecodedTableMap(schema="shop", name="t", columns=columns)
    return map_logged_to_current_columns(history, table, defined_by(texts))


@pytest.mark.parametrize("has_create", [False, True])
@pytest.mark.parametrize(
    ("script", "places"),
    [
        ("DROP v; ADD v VARCHAR(9) AFTER b", (0, 1, None, 3, 4)),
        ("ADD e INT, DROP e", (0, 1, 2, 3, None)),
        ("DROP a, DROP b", (None, None, 0, 1, 2)),
        ("CHANGE d p DECIMAL(10,3) FIRST", (1, 2, 3, 0, 4)),
        ("MODIFY a BIGINT, MODIFY v TEXT; MODIFY e ENUM('x','y','z')", (0, 1, 2, 3, 4)),
        ("ADD IF NOT EXISTS b INT; ADD IF NOT EXISTS x INT", (0, 1, 2, 3, 4)),
    ],
)
def test_undo_maps_column_positions_across_alter_table(
    script: str, places: tuple[int | None, ...], has_create: bool
) -> None:
    assert mapped(script, has_create=has_create).places == places


def test_undo_needs_create_table_to_resolve_an_ambiguous_column_reordering() -> None:
    script = "MODIFY v TEXT FIRST; MODIFY b BIGINT"
    with pytest.raises(TableAlteredError, match="where column v stood"):
        mapped(script)
    assert mapped(script, has_create=True).places == (1, 2, 0, 3, 4)


@pytest.mark.parametrize("script", ["DROP a", "MODIFY b INT FIRST"])
def test_undo_needs_create_table_to_tell_adjacent_columns_of_equal_type_apart(script: str) -> None:
    with pytest.raises(TableAlteredError, match=r"where column . stood"):
        mapped(script)
    assert mapped(script, has_create=True).places[1] == 0


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("MODIFY a SMALLINT; MODIFY a INT", "SMALLINT .column a was narrowed"),
        ("MODIFY a INT UNSIGNED", "a was made unsigned"),
        ("MODIFY d DECIMAL(8,3)", "d was narrowed"),
        ("MODIFY v VARCHAR(8)", "v was narrowed"),
        ("MODIFY v CHAR(20)", "v was converted"),
        ("MODIFY v VARCHAR(90) CHARSET latin1", "v got another character set"),
        ("MODIFY e ENUM('y','x')", "e had its members"),
    ],
)
def test_the_error_for_an_ambiguous_alter_table_names_the_column(script: str, reason: str) -> None:
    with pytest.raises(TableAlteredError, match=reason):
        mapped(script, has_create=True)


def test_undo_lists_column_attributes_missing_from_the_binlog_as_unknown() -> None:
    script = "MODIFY a BIGINT, MODIFY v TEXT, MODIFY e ENUM('x','y','z')"
    blind, informed = mapped(script), mapped(script, has_create=True)
    unknown = {each.assumed_old_definition.name: each.unlogged_attribute for each in blind.unknown_old_definitions}
    assert unknown == {
        "a": UnloggedColumnAttribute.SIGN,
        "v": UnloggedColumnAttribute.CHARACTER_SET,
        "e": UnloggedColumnAttribute.MEMBERS,
    }
    assert not informed.unknown_old_definitions
    assert not mapped(f"{script}, ALGORITHM=INPLACE").unknown_old_definitions


@pytest.mark.parametrize(
    ("script", "certain", "ambiguous"),
    [
        ("MODIFY a BIGINT", ["NULL", "0", "2147483647"], ["-1", "2147483648"]),
        ("MODIFY v TEXT", ["NULL", "''", "'plain'", "X'27'"], ["X'c3a9'", "X'0061'"]),
        ("MODIFY e ENUM('x','y','z')", ["NULL", "0"], ["1", "2"]),
    ],
)
def test_undo_flags_only_ambiguous_values_when_the_old_column_definition_is_unknown(script, certain, ambiguous) -> None:
    (unknown,) = mapped(script).unknown_old_definitions
    assert [it for it in (*certain, *ambiguous) if value_depends_on_unknown_type(unknown, it)] == ambiguous


@pytest.mark.parametrize(
    ("script", "lost"), [("MODIFY a BIGINT UNSIGNED", "-1"), ("MODIFY a INT NOT NULL; MODIFY a INT", "NULL")]
)
def test_lossy_column_type_changes_report_which_values_are_lost(script: str, lost: str) -> None:
    ((_, pattern, _),) = mapped(script, has_create=True).values_changed_by_alter
    assert list(filter(pattern.fullmatch, ["-1", "0", "1", "NULL"])) == [lost]


def test_undo_assumes_a_column_added_later_holds_its_original_default() -> None:
    found = mapped(
        "ADD x INT DEFAULT 1, ADD y TEXT, ADD z INT NOT NULL, ADD n DATETIME DEFAULT NOW(),"
        " ADD s SERIAL; CHANGE x w BIGINT DEFAULT 2; ALTER z SET DEFAULT 3"
    )
    assert (found.added_column_values, set(found.unknown_value_reasons)) == (
        {"w": "1", "y": "NULL", "z": "0"},
        {"n", "s"},
    )


def test_an_unknown_column_position_suggests_binlog_row_metadata_full() -> None:
    with pytest.raises(TableAlteredError, match="binlog_row_metadata=FULL"):
        mapped("DROP b, MODIFY v TEXT")
