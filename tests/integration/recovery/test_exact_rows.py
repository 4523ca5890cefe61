"""Values come back from the binlog exactly, judged by real servers."""

from collections.abc import Iterator

import pytest

from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.event_types import MYSQL_ROW_EVENT_TYPES, EventType
from kingbus.mysql.rows.errors import NotReproducibleInSqlError, TableAlteredError
from kingbus.recover.mistakes.values.exact_rows import UNLOGGED_COLUMN_LITERAL
from tests.support import round_trips, servers
from tests.support.installations import MARIADB, MYSQL_9, MYSQL_57, MYSQL_80, Installation
from tests.support.round_trips import Trips
from tests.support.world import World


def test_column_values_of_every_type_round_trip_exactly(world: World, modern: Installation) -> None:
    trips = Trips(world.server(modern, "server", server_id=1))
    for type_, values in _cases(trips):
        trips.check(type_, values)
    for check in CHECKS:
        check(trips)


@pytest.mark.thorough
@pytest.mark.parametrize("name", [MYSQL_57, MYSQL_80, MYSQL_9, MARIADB])
def test_values_round_trip_on_every_server_version_and_character_set(world: World, name: str) -> None:
    find = {MYSQL_9: servers.modern, MARIADB: servers.mariadb}.get(name)
    trips = Trips(world.server(find() if find else servers.release(name), "server", server_id=1))
    settings = ["binlog_row_metadata = FULL"] if name != MYSQL_57 else []
    if trips.is_mariadb:
        settings += ["mysql56_temporal_format = OFF, GLOBAL log_bin_compress = ON"]
    for setting in ["", *settings]:
        if setting:
            trips.run(f"SET GLOBAL {setting}")
        for type_, values in (*_cases(trips), *round_trips.character_sets(trips)):
            trips.check(type_, values)
    for check in CHECKS:
        check(trips)


def _cases(trips: Trips) -> Iterator[round_trips.Case]:
    for cases in (round_trips.numbers, round_trips.times, round_trips.strings, round_trips.documents):
        yield from cases(trips)


def hidden_columns(trips: Trips) -> None:
    columns = "a INT, b TEXT, j JSON, s INT AS (a + 1) STORED, v INT AS (a + 2) VIRTUAL"
    if trips.is_mariadb:
        columns += ", i INT INVISIBLE, UNIQUE (b), UNIQUE (a, b)"
    elif trips.is_mysql_8:
        trips.run("SET sql_generate_invisible_primary_key = ON")
        columns += ", i INT INVISIBLE, KEY ((a * 2), (a * 3)), KEY ((CAST(j AS CHAR(9) ARRAY)))"
    trips.create(columns)
    trips.run("ALTER TABLE t ADD `la``st` DATETIME DEFAULT NOW() ON UPDATE NOW()")
    trips.run("""INSERT INTO t (a, b, j) VALUES (1, 'x', '["a"]'), (2, NULL, NULL)""")
    table, _ = trips.there_and_back()
    assert [each.name for each in table.columns if each.is_generated] == ["s", "v"]
    assert [each.name for each in table.columns if each.updates_itself] == ["la`st"]


def minimal_and_truncated_images(trips: Trips) -> None:
    trips.create("id INT PRIMARY KEY, a INT, b INT")
    trips.run("INSERT INTO t VALUES (1, 2, 3)")
    trips.run("SET binlog_row_image = MINIMAL")
    events = trips.logged("UPDATE t SET b = 4")
    trips.run("SET binlog_row_image = FULL")
    table, (rows,) = trips.decode(events)
    assert (rows.before, rows.after) == (
        [["1", UNLOGGED_COLUMN_LITERAL, UNLOGGED_COLUMN_LITERAL]],
        [[UNLOGGED_COLUMN_LITERAL, UNLOGGED_COLUMN_LITERAL, "4"]],
    )
    with pytest.raises(MalformedEventError):
        table.decode_row_events([next(each for each in events if each[4] in MYSQL_ROW_EVENT_TYPES)[:-1]])


def partial_json(trips: Trips) -> None:
    if not trips.is_mysql_8:
        return
    trips.create("id INT PRIMARY KEY, other JSON, j JSON")
    trips.run("SET binlog_row_value_options = PARTIAL_JSON")
    document = "JSON_OBJECT('a', JSON_ARRAY(1, 2.50, 3), 'b.\"é', 1, 'é', 2, 'p', REPEAT('x', 300))"
    partial = 0
    for change in (
        "JSON_SET(j, '$.a[0]', 1.10, '$.new', DATE'2020-01-01', '$.a[9]', 5, '$.é', NULL)",
        r"""JSON_REMOVE(j, '$.a[0]', '$."b.\\"é"', '$.a[last]')""",
        "JSON_REPLACE(j, '$.a[last - 1]', 7)",
        "JSON_SET(j, '$.a[last - 9]', 7)",
        "JSON_SET(j, '$.a[0][0]', 7)",
        "JSON_SET(j, '$[0].a[last][last]', 7)",
        "JSON_SET(j, '$.a[0][1]', 7)",
        "JSON_REMOVE(j, '$[0].a[1]')",
        "JSON_REMOVE(j, '$.none'), other = '2'",
    ):
        trips.run(f"INSERT INTO t VALUES (1, '1', {document}), (2, NULL, {document})")
        events = trips.logged(f"UPDATE t SET j = {change}")
        partial += any(each[4] == EventType.PARTIAL_UPDATE_ROWS for each in events)
        _, (updated,) = trips.decode(events)
        _, (deleted,) = trips.decode(trips.logged("DELETE FROM t"))
        assert updated.after == deleted.before, change
    assert partial


def json_made_from_columns(trips: Trips) -> None:
    if trips.is_mariadb:
        return
    since = {
        **dict.fromkeys(("DECIMAL(30,4)", "VARBINARY(20)", "FLOAT", "BIT(60)"), (5, 7)),
        **dict.fromkeys(("TIMESTAMP(2)", "BINARY(16)", "BLOB", "LONGBLOB"), (8, 0)),
        "TIME": (9, 7),
    }
    for type_, version in since.items():
        value = "'100:00:00'" if type_ == "TIME" else 20200102030405
        trips.create(f"id INT PRIMARY KEY, v {type_}, j JSON")
        trips.run(f"INSERT INTO t VALUES (1, {value}, JSON_ARRAY(v))")
        if trips.server.installation.version >= version:
            table, (image,) = trips.there_and_back()
            exact = table.columns[2].wrap_for_exact_comparison
            assert trips.server.value(f"SELECT {exact('j')} <=> {exact(image[2])} FROM t")
        else:
            with pytest.raises(NotReproducibleInSqlError, match=r"column j of exact\.t has JSON with"):
                trips.there_and_back()


def altered_tables(trips: Trips) -> None:
    changes = ["ADD x INT", "MODIFY a BIGINT", "MODIFY a INT NOT NULL", "MODIFY d DECIMAL(5,1)"]
    if trips.is_mariadb or trips.is_mysql_8:
        trips.run("SET GLOBAL binlog_row_metadata = FULL")
        changes += ["MODIFY a INT UNSIGNED", "MODIFY a INT FIRST", "MODIFY e ENUM('y','x')"]
        changes += ["MODIFY c TEXT CHARSET latin2"]
    for change in changes:
        trips.create("id INT PRIMARY KEY, a INT, d DECIMAL(5,2), e ENUM('x','y'), c TEXT")
        events = trips.logged("INSERT INTO t VALUES (1, 2, 3, 'x', 'c')")
        trips.run(f"ALTER TABLE t {change}")
        with pytest.raises(TableAlteredError, match=r"exact\.t was altered"):
            trips.decode(events)


CHECKS = (minimal_and_truncated_images, partial_json, json_made_from_columns, altered_tables, hidden_columns)
