"""The chunks of a table hold each row once, and definitions are read alike in all versions."""

import itertools
import sqlite3
from contextlib import closing

import pytest

from kingbus.failover.verify.definitions import Column, ComparedTableDefinition, Index
from kingbus.failover.verify.queries import ChecksumQueryBuilder
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.statements.statement import QualifiedTableName


def column(declared: str, collation: str | None = None, name: str = "a") -> Column:
    return Column.from_information_schema_row(
        {
            "COLUMN_NAME": name,
            "DATA_TYPE": declared.partition("(")[0].split()[0],
            "COLUMN_TYPE": declared,
            "IS_NULLABLE": "YES",
            "COLLATION_NAME": collation,
            "EXTRA": "",
        }
    )


@pytest.mark.parametrize(
    ("older", "newer", "is_equal"),
    [
        (column("int(11)"), column("int"), True),
        (column("year(4)"), column("year"), True),
        (column("geometrycollection"), column("geomcollection"), True),
        (column("time /* mariadb-5.3 */"), column("time"), True),
        (column("char(1)", "utf8_bin"), column("char(1)", "utf8mb3_bin"), True),
        (column("int(10) unsigned"), column("int"), False),
        (column("char(1)", "utf8_bin"), column("char(1)", "utf8mb4_bin"), False),
        (column("enum('int(1)')"), column("enum('int(2)')"), False),
    ],
)
def test_column_definitions_compare_equal_if_they_store_the_same_values(older: Column, newer: Column, is_equal: bool):
    assert (older == newer) == is_equal


def test_chunk_bounds_put_each_row_into_one_chunk_even_with_nulls_in_the_key():
    definition = ComparedTableDefinition(
        table=QualifiedTableName("shop", "t"),
        engine="INNODB",
        kind="BASE TABLE",
        columns=(column("int", name="a"), column("int", name="b")),
        indexes=(Index(name="i", columns=("a", "b"), sort_columns=("a", "b"), is_unique=True),),
    )
    queries = ChecksumQueryBuilder(definition, definition, [ReplicationSqlDialect.from_version_string("8.4.0")] * 2)
    assert not queries.key, "a unique index allows many rows with NULL"
    keys = list(itertools.product((None, "1", "2"), repeat=2))
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE t (a INT, b INT)")
        database.executemany("INSERT INTO t VALUES (?, ?)", keys)
        for (first, one), (second, other) in itertools.combinations(enumerate(keys, 1), 2):
            chunks = (queries.key_range_where_sql(*ends) for ends in ((None, one), (one, other), (other, None)))
            found = [
                [number for (number,) in database.execute(f"SELECT rowid FROM t WHERE {chunk}")] for chunk in chunks
            ]
            numbers = list(range(1, len(keys) + 1))
            assert found == [numbers[:first], numbers[first:second], numbers[second:]]


def test_verify_uses_an_index_even_if_server_versions_sort_it_differently():
    def definition(*sorted_by: str) -> ComparedTableDefinition:
        index = Index(name="PRIMARY", columns=("a", "b"), sort_columns=sorted_by, is_unique=True)
        columns = tuple(Column(name=name, kind="int", full_type="int") for name in "ab")
        return ComparedTableDefinition(
            table=QualifiedTableName("shop", "t"), engine="INNODB", kind="BASE TABLE", columns=columns, indexes=(index,)
        )

    dialects = [
        ReplicationSqlDialect.from_version_string("8.0.33"),
        ReplicationSqlDialect.from_version_string("5.7.20"),
    ]
    queries = ChecksumQueryBuilder(definition("a"), definition("a", "b"), dialects)
    assert [each.name for each in queries.key] == ["a", "b"]
    assert [each.name for each in queries.order] == ["a"]
