"""Sends values from a real server's binlog through exact literals back into the server."""

import random
import struct
from collections.abc import Iterator, Sequence

from kingbus.mysql.binlog.event_types import MYSQL_ROW_EVENT_TYPES, EventType
from kingbus.mysql.rows.definitions import fetch_column_definitions
from kingbus.mysql.rows.layout import COMPRESSED_ROW_EVENT_TYPES
from kingbus.mysql.rows.table_maps import decode_table_map
from kingbus.recover.mistakes.values.exact_rows import EventRowImages, SqlLiteralRowImage, TableRowLiteralDecoder
from kingbus.recover.mistakes.values.sessions import (
    SESSION_SETUP_STATEMENTS,
    SET_NON_STRICT_MODE_SQL,
    SET_STRICT_MODE_SQL,
    needs_non_strict_mode,
)
from tests.support.installations import MARIADB
from tests.support.servers import MySQLServer

Case = tuple[str, Sequence[object]]
"""A column's type, and SQL for its values."""


class Trips:
    """Works on the table `exact.t`, whose first column is its key."""

    def __init__(self, server: MySQLServer) -> None:
        self.server, self.run = server, server.execute
        self.is_mariadb = server.installation.name == MARIADB
        self.is_mysql_8 = not self.is_mariadb and server.installation.version >= (8,)
        for statement in ("CREATE DATABASE IF NOT EXISTS exact", "USE exact", *SESSION_SETUP_STATEMENTS):
            self.run(statement)

    def create(self, columns: str) -> None:
        self.run("DROP TABLE IF EXISTS t")
        self.run(f"CREATE TABLE t ({columns})")

    def logged(self, statement: str, *, is_lax: bool = True) -> list[bytes]:
        """The events of a statement, without checksums."""
        name, at = self.server.binlog_position()
        self.run(SET_NON_STRICT_MODE_SQL if is_lax else SET_STRICT_MODE_SQL)
        self.run(statement)
        self.run(SET_STRICT_MODE_SQL)
        events = []
        with self.server.binlog_path(name).open("rb") as file:
            file.seek(at)
            while head := file.read(19):
                events.append(head + file.read(int.from_bytes(head[9:13], "little") - 19)[:-4])
        return events

    def decode(self, events: list[bytes]) -> tuple[TableRowLiteralDecoder, list[EventRowImages]]:
        defined = fetch_column_definitions(
            lambda sql, given: self.run(sql, *given), "exact", "t", is_mariadb=self.is_mariadb
        )
        described = next(memoryview(each) for each in events if each[4] == EventType.TABLE_MAP)
        table = TableRowLiteralDecoder(decode_table_map(described, is_mariadb=self.is_mariadb), defined)
        return table, table.decode_row_events(
            [e for e in events if e[4] in {*MYSQL_ROW_EVENT_TYPES, *COMPRESSED_ROW_EVENT_TYPES}]
        )

    def there_and_back(self) -> tuple[TableRowLiteralDecoder, list[SqlLiteralRowImage]]:
        """Delete all rows and insert them from the log: table and log must be the same again."""
        checksum = self._checksum()
        table, deleted = self.decode(self.logged("DELETE FROM t"))
        images = [image for rows in deleted for image in rows.before]
        written = [at for at, column in enumerate(table.columns) if not column.is_generated]
        names = ",".join(table.columns[at].quoted for at in written)
        values = ",".join(f"({','.join(image[at] for at in written)})" for image in images)
        insert = f"INSERT INTO t ({names}) VALUES {values}"
        _, inserted = self.decode(self.logged(insert, is_lax=needs_non_strict_mode(insert)))
        for old, new in zip(images, (i for rows in inserted for i in rows.after), strict=True):
            assert [old[at] for at in written] == [new[at] for at in written], (old, new)
        assert self._checksum() == checksum, "checksum"
        return table, images

    def check(self, type_: str, values: Sequence[object]) -> None:
        """The round trip, and that each comparison selects just the rows with that value."""
        has_key = not any(word in type_ for word in _WITHOUT_KEY)
        key = ", KEY (v)" if has_key else ""
        self.create(f"id INT PRIMARY KEY, v {type_} NULL, z INT UNSIGNED DEFAULT 4294967295{key}")
        rows = ",".join(f"({n}, {value})" for n, value in enumerate(["NULL", *values]))
        self.logged(f"INSERT INTO t (id, v) VALUES {rows}")
        table, images = self.there_and_back()
        column = table.columns[1]
        for number, literal, _ in images:
            equal = {int(image[0]) for image in images if image[1] == literal}
            same = f"{column.wrap_for_exact_comparison('v')} <=> {column.wrap_for_exact_comparison(literal)}"
            assert self._ids(same) == equal, same
            joined = f"{column.wrap_for_exact_comparison('t.v')} <=> {column.wrap_for_exact_comparison('u.v')}"
            assert self._ids(f"u.id = {number} AND {joined}", "t, t u") == equal, (joined, literal)

    def _checksum(self) -> object:
        if not (self.is_mariadb or self.is_mysql_8) and self.run("SHOW COLUMNS FROM t WHERE Type = 'json'"):
            return self.run("SELECT * FROM t")  # in 5.7, equal documents have different checksums
        return self.run("CHECKSUM TABLE t")

    def _ids(self, condition: str, tables: str = "t") -> set[int]:
        return {number for (number,) in self.run(f"SELECT t.id FROM {tables} WHERE {condition}")}


_WITHOUT_KEY = ("BLOB", "TEXT", "JSON", "GEOM", "POINT", "VECTOR", "COMPRESSED", "(0) CHARSET")


def numbers(_: Trips) -> Iterator[Case]:
    chance = random.Random(1)
    for size, bits in {"TINY": 8, "SMALL": 16, "MEDIUM": 24, "": 32, "BIG": 64}.items():
        yield f"{size}INT", [-(1 << bits - 1), -1, 0, (1 << bits - 1) - 1]
        yield f"{size}INT ZEROFILL", [0, (1 << bits) - 2, (1 << bits) - 1]
    edges = ["0", "-0e0", "-1e-60", "-1e-300*1e-300", "1.1", "1e-45", "5e-324", "1.7976931348623157e308"]
    for type_, code, size in (("FLOAT", "f", 4), ("DOUBLE", "d", 8)):
        drawn = [struct.unpack(code, chance.randbytes(size))[0] for _ in range(20)]
        yield type_, edges + [f"{each:.17e}" for each in drawn]
        yield f"{type_}(10,2)", edges + [chance.uniform(-1, 1) * 10**n for n in range(10)]
    for shape in ("1,0", "10,2", "18,9", "30,30", "65,0", "65,30"):
        yield f"DECIMAL({shape})", [0, "-0.01", "9" * 65, "9" * 64 + "8", "-1000000000.000000001"]
    for bits in (1, 9, 64):
        yield f"BIT({bits})", [0, 1, (1 << bits) - 2, (1 << bits) - 1]
    yield "YEAR", [0, 1901, 2000, 2155]
    yield r"ENUM('2','1','','it''s','a\\b','é😀') CHARSET utf8mb4", ["'none'", *range(1, 7)]
    yield f"ENUM{tuple(f'm{n}' for n in range(300))} CHARSET ucs2", [1, 300]
    yield (f"SET{tuple(f'm{n}' for n in range(64))}", [0, 5, "'m63'", "'m0,m63'", "'m0,m62'", "'m62'"])


def times(_: Trips) -> Iterator[Case]:
    days = ["0000-00-00", "2020-00-00", "2021-02-31", "0001-01-01", "9999-12-30"]
    yield "DATE", [f"'{day}'" for day in days]
    for digits in range(7):
        yield f"DATETIME({digits})", [0, *(f"'{day} 23:59:58.012345'" for day in days)]
        spans = ["-838:59:59", "838:59:59", "-00:00:00.1", "-01:02:03.000001", "25:00:00.012345"]
        yield f"TIME({digits})", [0, *map(repr, spans)]
        moments = ["1970-01-01 00:00:01", "1970-01-01 00:00:00.1", "2038-01-19 03:14:07.012345"]
        yield f"TIMESTAMP({digits})", [0, *map(repr, moments)]


_TEXTS = ["''", "'a'", "'A'", "'a '", "'ä'", r"'a\0'", r"'\\''%\n'", "'表😀'", "'[@]{|}`^'", "'NULL'"]


def strings(trips: Trips) -> Iterator[Case]:
    for type_ in ("CHAR(0)", "CHAR(100)", "VARCHAR(9)", "VARCHAR(100)", "TINYTEXT", "LONGTEXT"):
        yield f"{type_} CHARSET utf8mb4", _TEXTS
    for type_ in ("BINARY(9)", "BINARY(255)", "VARBINARY(256)", "BLOB", "MEDIUMBLOB"):
        yield type_, [*_TEXTS, "X'ff00fe'", "REPEAT('x', 300)"]
    points = [f"ST_GeomFromText('POINT(0.1 2)', {srid})" for srid in (0, 4326)]
    yield "POINT", points
    yield "GEOMETRY", [*points, "ST_GeomFromText('POLYGON((0 0,0 1,1 1,0 0))')"]
    if trips.is_mariadb:
        yield "INET4", ["'0.0.0.0'", "'10.0.0.0'", "'1.2.3.32'"]
        yield "INET6", ["'::'", "'fe80::'", "'::ffff:1.2.3.4'"]
        yield "UUID", [f"'123e4567-e89b-{n}2d3-a456-426614174000'" for n in (1, 4, 7)]
        for type_ in ("VARCHAR(255)", "VARBINARY(254)", "TEXT", "TINYBLOB"):
            yield f"{type_} COMPRESSED", [*_TEXTS, "REPEAT('ab', 120)"]
    elif trips.server.installation.version >= (9,):
        yield "VECTOR(3)", ["TO_VECTOR('[1.1,-0.0,3]')", "TO_VECTOR('[1]')"]


def character_sets(trips: Trips) -> Iterator[Case]:
    """With bytes that have no character in Unicode, or share one with others."""
    odd = ["X'8790'", "X'81e0'", "X'815c'", "X'a2a1'", "X'fefe'", "X'2020'", "X'0020'"]
    for name, *_ in trips.run("SHOW CHARACTER SET"):
        for type_ in ("CHAR", "VARCHAR"):
            yield f"{type_}(70) CHARSET {name}", _TEXTS + odd


def documents(trips: Trips) -> Iterator[Case]:
    texts = ["null", "true", '""', "{}", "[]", r'{"bb":[1,{"":"é😀\\u0000\\"\\\\"}],"c":0.1}']
    yield "JSON", [f"'{text}'" for text in texts]
    if trips.is_mariadb:
        return
    chance = random.Random(2)
    values = [
        *("1", "2e0", "-0e0", "1.50", "-0.000", "CAST(7 AS DECIMAL(9))", "CAST(8 AS UNSIGNED)"),
        *(1 << 31, (1 << 32) - 1, 1 << 32, -(1 << 63), (1 << 64) - 1, "CAST('4294967297' AS JSON)"),
        *("DATE'2020-01-02'", "TIMESTAMP'2020-01-02 03:04:05.6'", "TIME'-31:00:00.5'", "_binary X'00ff'"),
        *("DATE'0000-00-00'", "CAST('\"2020-01-02\"' AS JSON)", "X'00ff27'", "1e308", "5e-324"),
    ]
    yield "JSON", [f"JSON_EXTRACT(JSON_ARRAY({value}), '$[0]')" for value in values]
    yield "JSON", [f"JSON_OBJECT('é', JSON_ARRAY({value}, NULL), 'b', 'x')" for value in values]
    doubles = (f"{chance.random() * 10 ** chance.randint(-5, 16):.{n % 18}e}" for n in range(900))
    yield "JSON", [f"JSON_ARRAY({','.join(doubles)})", "JSON_ARRAY(REPEAT('x', 70000), 70000)"]
    yield "JSON", ["JSON_ARRAY(" * 99 + "1.5" + ")" * 99]
