"""The text of an ALTER TABLE tells what existing rows got in a new column, or leaves it open."""

import pytest

from kingbus.mysql.statements.alterations import DdlTableEffects, analyze_ddl_effects
from kingbus.mysql.statements.column_specs import ColumnSpec
from kingbus.mysql.statements.statement import parse_statement_text

REAL_AS_FLOAT, EMPTY_STRING_IS_NULL = 1, 1 << 32


def read(text: str, sql_mode: int = 0) -> DdlTableEffects:
    return analyze_ddl_effects(parse_statement_text(text, "shop", sql_mode=sql_mode))


def added(definition: str, sql_mode: int = 0) -> ColumnSpec:
    spec = read(f"ALTER TABLE t ADD x {definition}", sql_mode).columns[0].new_definition
    assert spec
    return spec


@pytest.mark.parametrize(
    ("definition", "default"),
    [
        ("INT DEFAULT -1.5 NOT NULL", "-1.5"),
        ("INT DEFAULT b'01'", "b'01'"),
        ("TEXT DEFAULT ('a' 'b')", "'ab'"),
        (r"TEXT DEFAULT 'é\n'''", "_utf8mb4 X'c3a90a27'"),
        ("CHAR(1) DEFAULT _latin1'a'", "'a'"),
        ("BLOB DEFAULT '{}'", "_utf8mb4 X'7b7d'"),
        ("JSON DEFAULT (json_array())", "'[]'"),
        ("ENUM('0','1') DEFAULT '1'", "'1'"),
        ("DATE DEFAULT null", "NULL"),
        ("DATE DEFAULT '2020-01-01'", "'2020-01-01'"),
        ("TIMESTAMP DEFAULT 0", "0"),
        ("DATETIME(1) DEFAULT '2020-01-01 10:00:00.500'", "'2020-01-01 10:00:00.500'"),
    ],
)
def test_constant_column_defaults_are_parsed(definition: str, default: str) -> None:
    assert added(definition).default == default


@pytest.mark.parametrize(
    "definition",
    [
        "INT DEFAULT (1 + a)",
        "INT DEFAULT 15e-1",
        "JSON DEFAULT (JSON_ARRAY(a))",
        "ENUM('0','1') DEFAULT 1",
        "SET('2','1') DEFAULT TRUE",
        "VARBINARY(9) DEFAULT 'é'",
        "VARCHAR(9) DEFAULT _utf8mb4'é'",
        "DATE DEFAULT '2020-01-01 10:00:00'",
        "TIME DEFAULT '10:00:00.6'",
        "TIMESTAMP DEFAULT '2020-01-01 00:00:00-05:00'",
        "DATETIME(6) DEFAULT NOW(2)",
        "DATETIME(6) DEFAULT (NOW())",
        "DATETIME DEFAULT (NOW() + INTERVAL 1 DAY)",
        "DATETIME DEFAULT NOW(), ALTER x DROP DEFAULT",
        "INT DEFAULT 1, MODIFY X INT DEFAULT 2",
    ],
)
def test_a_non_constant_column_default_is_unknown(definition: str) -> None:
    spec = added(definition)
    assert (spec.default, spec.defaults_to_current_timestamp) == (None, False)


@pytest.mark.parametrize("default", ["NOW(3)", "(now( 3 ))", "CURRENT_TIMESTAMP ON UPDATE NOW()"])
def test_a_current_timestamp_default_is_marked_as_the_statement_time(default: str) -> None:
    spec = added(f"DATETIME(3) DEFAULT {default} FIRST")
    assert (spec.default, spec.defaults_to_current_timestamp, spec.after_column) == (None, True, "")


def test_sql_mode_affects_the_parsed_column_type_and_default() -> None:
    assert [added("REAL", mode).type for mode in (0, REAL_AS_FLOAT)] == ["double", "float"]
    assert added("CHAR DEFAULT ''").default == "''"
    assert added("CHAR DEFAULT ''", EMPTY_STRING_IS_NULL).default is None


def test_table_options_and_partitioning_after_the_columns_are_parsed() -> None:
    assert not read("ALTER TABLE t ADD x INT PARTITION BY KEY (id)").changes_primary_key
    assert read("CREATE TABLE t (a TEXT) ENGINE=InnoDB, CHARSET=latin1").default_charset == "latin1"


def test_alter_table_parser_lists_columns_whose_default_is_set_or_dropped() -> None:
    clauses = "ALTER A SET DEFAULT 1, ALTER COLUMN b DROP DEFAULT, ALTER c SET INVISIBLE"
    assert read(f"ALTER TABLE t {clauses}, ALTER INDEX d VISIBLE").columns_with_changed_default == {"a", "b"}


def test_column_length_with_thousands_of_digits_is_unparsable_unless_zero_padded() -> None:
    assert read(f"ALTER TABLE t ADD x CHAR({'9' * 5000})").row_change_reason
    assert added(f"CHAR({'0' * 5000}7)").type_size_arguments == [7]
