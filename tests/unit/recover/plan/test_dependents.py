"""Which later transactions depend on one that is left out."""

from collections.abc import Sequence

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.plan import dependence
from kingbus.recover.plan.dependents import (
    DependentTransactions,
    find_dependent_transactions,
    find_transitive_dependents,
)
from kingbus.recover.run.checks import tables_possibly_changed_by_cascades
from kingbus.recover.run.warnings import indirect_write_warnings
from kingbus.recover.search.stop_position import find_recovery_stop_position
from tests.support.changes import KINDS, TABLE_MAP, begin, query, run, table_map
from tests.support.relay_logs import QUERY, UUID_A, XID, BinlogFile, gtids
from tests.support.relay_node import RelayNode

Image = tuple[int | None, str | None]
"""The key and the text; None for a column that the image lacks."""
Rows = tuple[str, str, Image] | tuple[str, str, Image, Image]
"""Kind, table, and the images of one row."""
Transaction = str | Sequence[Rows]
ROWS_QUERY = 29


def add_rows(file: BinlogFile, kind: str, table: str, *images: Image) -> None:
    number = sum(table.encode())
    file._add(TABLE_MAP, table_map("shop", table, number), in_transaction=True)
    body = number.to_bytes(6, "little") + b"\1\0\2\0\2"
    body += bytes((key is not None) | (text is not None) << 1 for key, text in images)
    for key, text in images:
        body += b"\0" + (b"" if key is None else key.to_bytes(4, "little"))
        body += b"" if text is None else bytes((len(text),)) + text.encode()
    file._add(KINDS[kind], body, in_transaction=True)


def found_in(
    log: Sequence[Transaction],
    left_out: str = "1",
    *,
    end: int = 0,
    size: int = 3,
    listed: int = 9,
    chained: bool = False,
) -> DependentTransactions:
    """Transactions are numbered from 1, and the second file begins with the third."""
    node, files = RelayNode(), [BinlogFile("binlog.000001", UUID_A, gtids(""))]
    for number, each in enumerate(log, start=1):
        if number == 3:
            files[0].rotate("binlog.000002")
            files.append(BinlogFile("binlog.000002", UUID_A, gtids("a:1-2")))
        file = files[-1]
        if isinstance(each, str):
            run(file, number, each)
            continue
        begin(file, number)
        file._add(QUERY, query("BEGIN"), in_transaction=True)
        for rows in each:
            if isinstance(rows, str):
                file._add(ROWS_QUERY, b"\0" + rows.encode(), in_transaction=True)
            else:
                add_rows(file, *rows)
        file._add(XID, bytes(8), in_transaction=True, ends=True)
    for file in files:
        node.hold(file, size=size)

    async def main() -> DependentTransactions:
        last = await find_recovery_stop_position(node.relay, after=gtids(f"a:{end or len(log)}"))
        if chained:
            return DependentTransactions(
                dependent=await find_transitive_dependents(node.relay, gtids(f"a:{left_out}"), last)
            )
        return await find_dependent_transactions(node.relay, gtids(f"a:{left_out}"), last, listed_max=listed)

    return trio.run(main)


def numbers(found: GtidSet) -> list[int]:
    return [each for _, _, first, last in found.runs() for each in range(first, last + 1)]


def update(key: int, before: str, after: str, table: str = "t") -> list[Rows]:
    return [("update", table, (key, before), (key, after))]


def minimal(key: int) -> list[Rows]:
    return [("update", "t", (key, None), (None, "x"))]


def insert(key: int, text: str = "a", table: str = "t") -> list[Rows]:
    return [("insert", table, (key, text))]


def delete(key: int, text: str = "a") -> list[Rows]:
    return [("delete", "t", (key, text))]


WRONG = update(1, "a", "wrong")
RENAME = "RENAME TABLE t TO u"
OTHER = update(2, "a", "b")


@pytest.mark.parametrize(
    ("log", "dependent", "doubtful"),
    [
        ([WRONG, OTHER, update(1, "wrong", "c"), insert(3), delete(1, "c")], [3, 5], []),
        ([WRONG, update(1, "wrong", "c", "u")], [], []),
        ([insert(1), OTHER, delete(1)], [3], []),
        ([delete(1), insert(2), OTHER, insert(1)], [4], []),
        ([minimal(1), minimal(2), minimal(1)], [3], []),
        ([WRONG, minimal(2), OTHER], [2, 3], []),  # such images cannot be compared
        ([WRONG, "ALTER TABLE t MODIFY b TEXT", insert(3), OTHER, delete(1, "wrong")], [5], []),
        ([delete(1), "CREATE INDEX i ON t (b)", "ALTER TABLE t FORCE", insert(1)], [4], []),
        ([WRONG, "ALTER TABLE t DROP b, ADD c TEXT", OTHER, delete(1, "")], [4], []),
        ([WRONG, "ALTER TABLE t DROP PARTITION p", OTHER], [2, 3], []),
        ([delete(1), "ALTER TABLE t ADD n INT AUTO_INCREMENT UNIQUE"], [2], []),
        ([WRONG, RENAME, update(2, "a", "b", "u"), update(1, "wrong", "b", "u")], [4], []),
        ([WRONG, RENAME, "RENAME TABLE u TO t", OTHER, delete(1, "wrong")], [5], []),
        ([WRONG, RENAME, "CREATE TABLE t (id INT)", delete(1, "wrong")], [], [3]),
        ([delete(1), RENAME, "RENAME TABLE _t_gho TO t"], [3], []),
        ([delete(1), "RENAME TABLE t TO _t_old, _t_new TO t"], [2], []),
        ([WRONG, "UPDATE t SET b = 1", "INSERT INTO t VALUES (9)", OTHER], [4], [2]),
        ([WRONG, "INSERT INTO u SELECT * FROM t", update(2, "a", "b", "u")], [3], [2]),
        ([WRONG, ["INSERT INTO u SELECT * FROM `t`", *insert(1, "wrong", "u")]], [], [2]),
        (["ALTER TABLE t DROP c", insert(1, "a", "u"), insert(1), "DELETE FROM t"], [3, 4], []),
        (["DROP TABLE t", "CREATE TABLE t (id INT)", insert(1)], [2, 3], []),
        (["ALTER TABLE t DROP c", "CREATE TABLE u LIKE t", insert(1, "a", "u")], [2, 3], []),
        (["DROP DATABASE shop", "CREATE TABLE u (id INT)", "DROP TABLE crm.t"], [2], []),
        ([WRONG, "ANALYZE TABLE t", "OPTIMIZE LOCAL TABLE t", OTHER], [], []),
        (["TRUNCATE t", insert(1), insert(1, "a", "u")], [], [2]),
        (["UPDATE t SET b = 1", insert(3), OTHER], [3], []),
        (["DELETE FROM t", insert(2), OTHER, "INSERT INTO t VALUES (4)"], [], []),
    ],
)
@pytest.mark.parametrize("size", [2, 100])
def test_transactions_that_depend_on_a_skipped_transaction_are_found(
    log: list[Transaction], dependent: list[int], doubtful: list[int], size: int
) -> None:
    found = found_in(log, size=size)
    assert (numbers(found.dependent), numbers(found.doubtful)) == (dependent, doubtful)


def test_all_dependent_transactions_are_counted_but_the_listing_is_truncated() -> None:
    found = found_in(["ALTER TABLE t DROP c", *map(insert, range(40))], "1:3", end=30, listed=2)
    assert numbers(found.dependent) == [2, *range(4, 31)]
    assert [each.gtid.rpartition(":")[2] for each in found.first_transactions] == ["2", "4"]


@pytest.mark.parametrize(
    ("statement", "is_untraced"),
    [
        ("DROP TRIGGER tr", True),
        ("UPDATE v SET a = 1", True),
        ("UPDATE t SET a = f()", True),
        ("INSERT INTO t VALUES (5, shop.f())", True),
        ("CREATE TABLE n SELECT f()", True),
        ("INSERT INTO t SELECT * FROM v", True),
        ("INSERT INTO t (a, b) VALUES (NOW(), CONCAT('f(', 1))", False),
        ("DELETE FROM t", False),
        ("DROP USER a", False),
    ],
)
def test_a_transaction_that_changes_unknown_tables_causes_a_warning(statement: str, *, is_untraced: bool) -> None:
    changes = found_in([statement, OTHER]).skipped_table_changes
    named = [str(table) for kind, table in changes if kind == dependence.INDIRECT_STATEMENT_KIND]
    assert bool(list(indirect_write_warnings(named, [QualifiedTableName("shop", "v")]))) is is_untraced


@pytest.mark.parametrize(
    ("changes", "is_named"),
    [
        ({"delete": ["s.parent"]}, True),
        ({"update": ["s.child"]}, False),  # its rows are looked up
        ({"update": ["s.parent"]}, False),
    ],
)
def test_tables_changed_by_cascading_foreign_keys_are_named(changes: dict[str, list[str]], *, is_named: bool) -> None:
    keys = [("delete", QualifiedTableName("s", "parent"), QualifiedTableName("s", "child"))]
    assert tables_possibly_changed_by_cascades(changes, keys) == (["s.child"] if is_named else [])


def test_dependency_check_falls_back_to_table_granularity_above_the_row_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dependence, "ROWS_MAX", 1)
    assert numbers(found_in([WRONG + update(3, "a", "wrong"), OTHER]).dependent) == [2]


@settings(max_examples=60, deadline=None)
@given(
    steps=st.lists(st.lists(st.integers(1, 6), min_size=1, max_size=3), min_size=2, max_size=8),
    size=st.integers(1, 12),
    data=st.data(),
)
def test_transactions_depend_on_a_skipped_update_only_if_they_change_its_rows(
    steps: list[list[int]], size: int, data: st.DataObject
) -> None:
    mistake = data.draw(st.integers(1, len(steps)))
    rows, log = dict.fromkeys(range(1, 7), 0), list[Transaction]()
    for keys in steps:
        log.append([])
        for key in keys:
            log[-1] += update(key, str(rows[key]), str(rows[key] + 1))
            rows[key] += 1
    later = enumerate(steps[mistake:], start=mistake + 1)
    wanted = [number for number, keys in later if set(keys) & set(steps[mistake - 1])]
    assert numbers(found_in(log, str(mistake), size=size).dependent) == wanted
    chain = [mistake]
    while more := numbers(found_in(log, ":".join(map(str, chain))).dependent):
        chain = sorted(chain + more)
    assert numbers(found_in(log, str(mistake), size=size, chained=True).dependent) == chain[1:]


@pytest.mark.parametrize(
    "log",
    [
        [WRONG, insert(1, "a", "u") + delete(1, "wrong"), OTHER, update(1, "a", "b", "u")],
        [WRONG, "ALTER TABLE t DROP PARTITION p", insert(1, "a", "u"), insert(5)],
    ],
)
@pytest.mark.parametrize("size", [2, 100])
def test_no_dependent_transactions_are_reported_if_the_whole_chain_is_skipped(
    log: list[Transaction], size: int
) -> None:
    assert numbers(found_in(log, size=size, chained=True).dependent) == [2, 4]
    assert not found_in(log, "1-2:4", size=size).dependent


@pytest.mark.parametrize("table", ["t", "user", "role"])
def test_dependents_of_a_statement_format_update_are_found_for_any_table_name(table: str) -> None:
    found = found_in([f"UPDATE {table} SET a = 'wrong'", update(1, "wrong", "later", table)])
    assert numbers(found.dependent) == [2]


def test_all_later_transactions_depend_on_a_skipped_statement_that_cannot_be_parsed() -> None:
    found = found_in(["UPDATE [t] SET a = 'wrong'", update(1, "wrong", "later")])
    assert numbers(found.dependent) == [2]
