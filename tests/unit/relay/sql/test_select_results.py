"""Queries of the tables that a server without tables can answer."""

from decimal import Decimal

import pytest

from kingbus.mysql.protocol.constants import ColumnType
from kingbus.mysql.protocol.resultset import ResultSet
from kingbus.relay.sql.queries import execute_sql_statement
from tests.support.replicas.served_properties import MemoryConnections, MemorySource
from tests.support.sql.sessions import ask, error, process, session

COLLATIONS = "information_schema.collations"
COLUMNS_OF_ONE = """
    SELECT column_name, column_type FROM information_schema.columns c
    WHERE c.table_schema = 'shop' AND c.table_name = 'orders' ORDER BY ordinal_position
"""
"""What some readers of the log ask for each table in it."""


async def test_select_supports_where_group_by_having_order_by_distinct_and_limit() -> None:
    """WHERE, GROUP BY, HAVING, ORDER BY, DISTINCT and LIMIT, by name, alias and number."""
    sets = f"SELECT character_set_name AS name, COUNT(*) n FROM {COLLATIONS} "

    assert await ask(f"{sets} GROUP BY name HAVING n > 7 ORDER BY n DESC, 1") == [["latin1", 8], ["utf8mb4", 8]]
    assert await ask(f"{sets} WHERE id < 16 GROUP BY 1 ORDER BY name") == [["ascii", 1], ["latin1", 3]]
    assert await ask(f"SELECT DISTINCT is_default FROM {COLLATIONS} ORDER BY is_default DESC LIMIT 1, 1") == [[""]]
    assert await ask(f"SELECT MAX(id), MIN(id), COUNT(DISTINCT is_default) FROM {COLLATIONS}") == [[309, 5, 2]]
    assert await ask(f"SELECT COUNT(*), MAX(id) FROM {COLLATIONS} WHERE id = 0") == [[0, None]]


async def test_select_supports_inner_and_left_joins() -> None:
    """Inner and left, by condition and by USING, of tables and of queries."""
    sets = "information_schema.character_sets"

    assert await ask(
        f"SELECT c.collation_name, s.maxlen FROM {COLLATIONS} c JOIN {sets} s "
        "ON s.default_collate_name = c.collation_name WHERE c.id = 8"
    ) == [["latin1_swedish_ci", 1]]
    assert await ask(
        f"SELECT t.maxlen FROM {sets} t LEFT JOIN {COLLATIONS} USING (character_set_name) WHERE id = 63"
    ) == [[1]]
    assert await ask("SELECT a.n, b.x FROM (SELECT 1 AS n) a LEFT JOIN (SELECT 2 AS x) b ON a.n = b.x") == [[1, None]]
    assert await ask(
        f"SELECT id FROM {COLLATIONS} c WHERE EXISTS "
        f"(SELECT 1 FROM {sets} s WHERE s.default_collate_name = c.collation_name AND s.maxlen = 3)"
    ) == [[33]]


async def test_the_processlist_table_shows_other_users_connections_only_to_administrators() -> None:
    """As SHOW PROCESSLIST: one's own connections only."""
    connections = MemoryConnections(open=[process(1, "repl"), process(2, "other")])
    hosts = (
        "select substring_index(host, ':', 1) as slave_hostname from "
        "information_schema.processlist where command IN ('Binlog Dump', 'Binlog Dump GTID')"
    )

    assert await ask(hosts, None, connections) == [["10.0.0.9"]]
    assert await ask(hosts, session(rights="admin"), connections) == [["10.0.0.9"]] * 2


async def test_information_schema_columns_is_empty_for_user_tables() -> None:
    """Who does not ask in order to read rows is told so by an empty answer, as of any table."""
    names = "SELECT column_name FROM information_schema.columns WHERE table_schema = 'shop'"

    assert await ask(names) == []
    assert await ask(f"{names} AND table_name = 'orders'") == []


async def test_result_columns_have_upper_case_names_unless_they_are_aliased() -> None:
    """Most tables keep their own names in upper case; an alias goes before them."""
    result = await execute_sql_statement(
        "SELECT schema_name, sql_path AS sql_path FROM information_schema.schemata",
        session=session(),
        connections=MemoryConnections(),
    )

    assert isinstance(result, ResultSet)
    assert [column.name for column in result.columns] == ["SCHEMA_NAME", "sql_path"]


@pytest.mark.parametrize(
    ("sql", "kind", "values"),
    [
        ("SELECT 1 UNION SELECT 'abc'", ColumnType.VAR_STRING, [1, "abc"]),
        ("SELECT IFNULL(FROM_UNIXTIME(-1), 'never')", ColumnType.VAR_STRING, ["never"]),
        ("SELECT 1 UNION SELECT 2.5", ColumnType.NEWDECIMAL, [1, Decimal("2.5")]),
        ("SELECT 1 UNION SELECT NULL", ColumnType.LONGLONG, [1, None]),
        ("SELECT NULL UNION SELECT 1", ColumnType.LONGLONG, [None, 1]),
        (
            "SELECT IF(id = 8, id, 'x') FROM information_schema.collations WHERE id IN (8, 46)",
            ColumnType.VAR_STRING,
            [8, "x"],
        ),
    ],
)
async def test_result_column_type_fits_all_values_in_the_column(sql: str, kind: ColumnType, values: list) -> None:
    """A client that is told of numbers fails at a text. Prepared statements are as robust."""
    result = await execute_sql_statement(sql, session=session(), connections=MemoryConnections())

    assert isinstance(result, ResultSet)
    assert [column.type for column in result.columns] == [kind]
    assert [row[0] for row in result.rows] == values
    assert result.encode(deprecate_eof=True, binary=True)


@pytest.mark.parametrize(
    ("sql", "code"),
    [
        ("SELECT * FROM orders", 1235),
        ("SELECT 1 FROM shop.orders", 1235),
        ("SELECT user FROM mysql.db", 1235),
        ("SELECT 1 FROM information_schema.keywords", 1235),
        ("SELECT 1 FROM information_schema.APPLICABLE_ROLES", 1235),
        ("SELECT 1 FROM information_schema.of_a_later_version", 1235),
        ("SELECT 1 FROM information_schema.global_status", 1109),
        ("SELECT 1 FROM information_schema.innodb_trx", 1235),
        ("SELECT no_such FROM information_schema.tables", 1054),
        ("SELECT 1 FROM information_schema.tables WHERE no_such = 1", 1054),
        ("SELECT 1 UNION SELECT 1, 2", 1222),
        ("SELECT (SELECT 1 UNION SELECT 2)", 1242),
        ("SELECT *", 1096),
        (COLUMNS_OF_ONE, 1235),
    ],
)
async def test_invalid_and_unsupported_selects_fail_with_the_expected_error_code(sql: str, code: int) -> None:
    """By number; the columns of one table never look as if it had none."""
    assert await error(sql) == code


async def test_deprecated_variable_exists_only_if_the_sources_version_has_it() -> None:
    """They are there as long as the source's version has them."""
    sql = "SELECT @@global.master_info_repository = 'TABLE'"

    assert await ask(sql, session(MemorySource(version="8.0.36"))) == [[1]]
    assert await error(sql, session(MemorySource(version="9.7.4"))) == 1193


async def test_group_concat_warns_when_it_cuts_and_obeys_its_variable() -> None:
    on, sql = session(), "SELECT GROUP_CONCAT(variable_name) FROM performance_schema.global_variables"
    cut = await execute_sql_statement(sql, session=on, connections=MemoryConnections())
    assert (len(cut.rows[0][0]), cut.warnings) == (1024, 1)
    assert (await ask("SHOW WARNINGS", on))[0][1] == 1260
    await ask("SET group_concat_max_len = 100000", on)
    assert (await ask(sql, on))[0][0].split(",") == on.system_variables.list_variable_names()
    assert await ask("SHOW WARNINGS", on) == []
