"""A table is followed through renames, alterations and online schema changes."""

import pytest

from kingbus.mysql.statements.statement import QualifiedTableName, parse_statement_text
from kingbus.recover.search.history import TableHistory
from kingbus.recover.search.table_history import trace_column_changes

T = QualifiedTableName("shop", "t")
GHOST = "CREATE TABLE _t_gho LIKE t; ALTER TABLE _t_gho ADD x INT"
SWAP = "RENAME TABLE t TO _t_del, _t_gho TO t"


def final_column_names(history, names):
    return [each.new_name for each in trace_column_changes(history.steps, names) if each.new_name]


def history_of(script: str) -> TableHistory:
    history = TableHistory()
    for text in script.split("; "):
        history.add_ddl_statement(parse_statement_text(text, "shop"))
    return history


@pytest.mark.parametrize(
    ("script", "name"),
    [
        ("RENAME TABLE t TO u; ALTER TABLE u ADD KEY (a), RENAME TO old.v", "old.v"),
        ("RENAME TABLE t TO tmp, u TO t, tmp TO u", "shop.u"),
        ("RENAME TABLE t TO u; CREATE TABLE t LIKE u; TRUNCATE t; DROP TABLE t", "shop.u"),
        ("CREATE TABLE IF NOT EXISTS t (a INT); DROP TEMPORARY TABLE t; DROP TABLE T", "shop.t"),
        ("RENAME TABLE t TO old.t; DROP DATABASE shop", "old.t"),
    ],
)
def test_a_tables_name_is_tracked_through_renames(script: str, name: str) -> None:
    history = history_of(script)
    ddl_history = history.get_schema_history(T, 0)
    assert (str(ddl_history.table), ddl_history.row_change_reasons) == (name, ())
    assert history.get_table_name_at(QualifiedTableName(*name.split(".")), history.now, 0) == T


@pytest.mark.parametrize(
    "script",
    [
        f"{GHOST}; {SWAP}; DROP TABLE _t_del",
        f"{GHOST}; ALTER TABLE t RENAME _t_del; ALTER TABLE _t_gho RENAME t",
        f"{GHOST}; DROP TABLE IF EXISTS t; RENAME TABLE _t_gho TO t",
        (
            "CREATE TABLE c LIKE t; ALTER TABLE c ADD x INT; CREATE TRIGGER g AFTER INSERT ON t"
            " FOR EACH ROW REPLACE INTO c (`a`) VALUES (NEW.`a`); RENAME TABLE t TO u, c TO t"
        ),
    ],
)
def test_table_history_continues_across_a_rename_swap_with_a_shadow_table(script: str) -> None:
    history = history_of(script)
    for since in (0, 2):
        ddl_history = history.get_schema_history(T, since)
        assert (ddl_history.table, ddl_history.row_change_reasons, final_column_names(ddl_history, ["a"])) == (
            T,
            (),
            ["a", "x"],
        )
    assert history.get_table_name_at(T, history.now, 0) == T
    assert history.get_all_table_names(T) == {T}


@pytest.mark.parametrize(
    "script",
    [
        "DROP TABLE t; CREATE TABLE t (a INT)",
        "CREATE TABLE t (a INT)",
        "CREATE OR REPLACE TABLE t (a INT)",
        "DROP DATABASE shop",
        "RENAME TABLE u TO t",
        "RENAME TABLE t TO u; TRUNCATE u",
        "ALTER IGNORE TABLE t ADD UNIQUE (a)",
        "ALTER TABLE t DROP PARTITION a, b",
        "ALTER TABLE u EXCHANGE PARTITION p WITH TABLE t",
        "ALTER TABLE t COMMENT 'x' ENGINE = BLACKHOLE",
        "ALTER TABLE t CONVERT TO CHARACTER SET latin1",
        "ALTER TABLE t DISCARD TABLESPACE",
        "ALTER TABLE t ADD KEY (a) /*M! , DROP b */",
        "CREATE TABLE u LIKE t; RENAME TABLE t TO v, u TO t",
        "CREATE TABLE u (a INT); RENAME TABLE t TO v, u TO t",
        "CREATE TEMPORARY TABLE t (a INT); ALTER TABLE t DROP a, ADD a INT",
        f"CREATE TABLE _t_gho (b INT, a INT); {SWAP}",
        f"{GHOST}; ALTER TABLE _t_gho ALTER x SET DEFAULT 2; {SWAP}",
        f"{GHOST}, RENAME COLUMN a TO b; ALTER TABLE _t_gho MODIFY b INT; {SWAP}",
        SWAP,
        f"{GHOST}, DROP a, ADD a INT; {SWAP}",
        f"{GHOST}; ALTER TABLE t ADD y INT; {SWAP}",
        f"{GHOST}; TRUNCATE t; {SWAP}",
        f"{GHOST}; {SWAP}; RENAME TABLE t TO _t_gho, _t_del TO t",
    ],
)
def test_ambiguous_ddl_marks_the_tables_history_as_uncertain(script: str) -> None:
    assert history_of(script).get_schema_history(T, 0).row_change_reasons


@pytest.mark.parametrize(
    ("clauses", "names"),
    [
        ("RENAME COLUMN a TO b, RENAME COLUMN b TO a", "b a c"),
        ("ADD (x INT, KEY (x), y DECIMAL(3,1)), DROP b", "a c x y"),
        ("CHANGE a z INT AFTER c, ADD x INT AFTER z, ADD y INT FIRST", "y b c z x"),
        ("DROP a, ADD a INT COMMENT 'FIRST', ADD IF NOT EXISTS b INT, DROP IF EXISTS x", "b c a"),
        ("ALTER a SET DEFAULT 1, RENAME KEY a TO x, DROP CHECK b, ORDER BY a, b", "a b c"),
        ("ENGINE=InnoDB PARTITION BY HASH (a) PARTITIONS 2", "a b c"),
    ],
)
def test_columns_are_tracked_through_alter_table(clauses: str, names: str) -> None:
    history = history_of(f"ALTER TABLE t {clauses}").get_schema_history(T, 0)
    assert (final_column_names(history, ["a", "b", "c"]), history.row_change_reasons) == (names.split(), ())


def test_create_table_if_not_exists_defines_columns_only_in_a_newly_created_schema() -> None:
    create = "CREATE TABLE IF NOT EXISTS t (a INT)"
    assert history_of(f"CREATE DATABASE shop; {create}").get_schema_history(T, 2).initial_columns
    assert not history_of(create).get_schema_history(T, 1).initial_columns
