"""What one statement may cost, whatever it does, and that others have their turn meanwhile."""

import tracemalloc

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.sql.budget import WORK_UNITS_PER_YIELD, StatementResourceBudget
from kingbus.relay.sql.conditions import apply_sql_operator
from kingbus.relay.sql.gtid_functions import (
    PIECE_CHARS,
    format_gtid_set_on_one_line,
    gtid_subtract,
    parse_gtid_set_in_budget,
    split_gtid_set_text,
)
from kingbus.relay.sql.queries import execute_sql_statement
from tests.support.replicas.served_properties import UUID, MemoryConnections
from tests.support.sql.sessions import ask, error, session

MANY = f"{UUID}:" + ":".join(f"{number}-{number + 2}" for number in range(10**6, 10**6 + 500_000, 5))
"""A set of 100,000 intervals."""

TABLE = "information_schema.collations"
PAIRS = f"{TABLE} a, {TABLE} b"
EMPTY = "information_schema.tables"
VARIABLES = "performance_schema.global_variables"
WHEN = "WHEN 'x' THEN 1 "
LIKE = f"'{'a' * 2040}' LIKE '%{'a' * 510}b'"


async def turns_during(sql: str, on) -> tuple[int, object]:
    """How often another task went on while a statement was answered; and its rows or error."""
    turns = 0
    outcome: object = None

    async def others() -> None:
        nonlocal turns
        while True:
            turns += 1
            await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(others)
        await trio.lowlevel.checkpoint()
        before = turns
        try:
            result = await execute_sql_statement(sql, session=on, connections=MemoryConnections())
            outcome = None if result is None else [list(row) for row in result.rows]
        except MySQLError as refused:
            outcome = refused.code
        during = turns - before
        nursery.cancel_scope.cancel()
    return during, outcome


@pytest.mark.parametrize(
    ("sql", "outcome"),
    [
        (f"SHOW VARIABLES WHERE {LIKE}", []),
        (f"SELECT COUNT(*) FROM information_schema.collations WHERE {LIKE}", [[0]]),
        ("SELECT GTID_SUBSET(@many, @many)", [[1]]),
        ("SELECT GTID_SUBTRACT(@many, @many)", [[""]]),
        ("SELECT " + ", ".join(["GTID_SUBSET(@many, @many)"] * 200), 3170),
        ("SHOW VARIABLES WHERE GTID_SUBSET(@many, @many)", 3170),
        ("DO " + ", ".join([f"@many LIKE '%{'1' * 500}x'"] * 9), 3170),
        (f"SELECT COUNT(*) FROM {', '.join(f'{TABLE} {name}' for name in 'abcde')}", 3170),
        (f"SELECT MAX(@many) FROM {PAIRS}", 3170),
        (f"SELECT CASE @many {WHEN * 99}END", 3170),
        (f"SELECT 1 FROM {PAIRS} ORDER BY @many", 1301),
        (f"SELECT 1 FROM {PAIRS} GROUP BY @many", 1301),
        (f"SELECT 1 FROM {EMPTY}{f', {VARIABLES}' * 900}", 3170),
    ],
    ids=[
        *("like", "rows", "subset", "subtract", "functions", "where", "texts", "join"),
        *("largest", "case", "order", "group", "tables"),
    ],
)
async def test_a_long_statement_lets_other_tasks_run(sql: str, outcome: object) -> None:
    """A long statement is answered, a boundless one refused; neither keeps the loop to itself."""
    on = session()
    on.user_variables.set("many", MANY[: 1 << 20].rpartition(":")[0])
    turns, found = await turns_during(sql, on)

    assert found == outcome
    assert turns > 2


async def test_union_of_many_tableless_selects_yields_to_the_event_loop() -> None:
    """Others have their turn every few of them, and not once for the whole statement."""
    turns, found = await turns_during(f"SELECT 1{' UNION SELECT 1' * 900}", session())

    assert found == [[1]]
    assert turns > 10


async def test_short_statement_runs_without_yielding_to_the_event_loop() -> None:
    """Nobody has a turn in the middle of what connectors ask."""
    turns, found = await turns_during("SELECT 1 + 1, @@version LIKE '9%', VERSION()", session())

    assert found == [[2, 1, "9.7.4-kingbus"]]
    assert turns == 0


async def test_error_3170_names_the_sql_operation_that_exceeded_the_cpu_budget() -> None:
    """By the name of the operation that drew on the account last."""
    on = session()
    on.user_variables.set("long", "a" * (1 << 20))
    with pytest.raises(MySQLError, match="'LIKE' exceeded") as caught:
        await ask("SELECT " + ", ".join(["@long LIKE '%b'"] * 4), on)
    assert caught.value.code == 3170
    assert await error(f"SELECT 'a' LIKE '{'a' * 5000}'") == 3170


@pytest.mark.parametrize("length", [511, 1023, 1024, 1 << 20])
async def test_group_concat_uses_memory_in_proportion_to_its_truncated_result(length: int) -> None:
    """Each of the rows has the same long variable."""
    on = session()
    on.user_variables.set("long", "a" * length)
    tracemalloc.start()
    try:
        found = await ask(f"SELECT GROUP_CONCAT(@long) FROM {PAIRS}", on)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert found == [[",".join(["a" * length] * 3)[:1024]]]
    assert peak < 32 << 20


class Text(str):
    """Counts how often its case is folded."""

    __slots__ = ("folded",)
    folded: int

    def lower(self) -> str:
        self.folded += 1
        return super().lower()


def test_sql_in_operator_case_folds_its_left_operand_only_once() -> None:
    """It may be as long as the others are many."""
    text = Text("Long")
    text.folded = 0
    assert apply_sql_operator("in", [text, "a", 1, "b", "c"]) == 0
    assert text.folded == 1
    assert apply_sql_operator("in", [text, None, "lONG"]) == 1
    assert apply_sql_operator("in", ["7 dwarfs", "a", 7]) == 1


async def test_gtid_sets_with_100000_intervals_stay_within_the_statement_cpu_limit() -> None:
    """Two sets of 100,000 intervals in one statement, as far as it may be long."""
    found = await ask(f"SELECT GTID_SUBTRACT('{MANY}', '{UUID}:1-1000004'), GTID_SUBSET('', '{MANY}')")

    assert found == [[MANY.replace("1000000-1000002:", ""), 1]]


numbers = st.integers(1, 60).flatmap(lambda low: st.tuples(st.just(low), st.integers(low, 60)))
fields = st.one_of(
    numbers.map(lambda pair: f"{pair[0]}-{pair[1]}"),
    st.integers(1, 60).map(str),
    st.sampled_from(["tag:7", "_b:1-3:9", "Tag:8"]),
)
groups = st.tuples(st.sampled_from("12"), st.lists(fields, min_size=1, max_size=30)).map(
    lambda found: f"50b5308f-e4f4-11f1-a9f2-02fc0000000{found[0]}:" + ":".join(found[1])
)


@settings(deadline=None)
@given(st.lists(groups, max_size=6).map(",".join))
def test_gtid_set_parsed_in_chunks_equals_the_set_parsed_whole(text: str) -> None:
    """Wherever it is cut, with and without tags, in order or not."""

    async def compared() -> None:
        whole = GtidSet.parse(text)
        together = GtidSet()
        for piece in split_gtid_set_text(text):
            together.update(GtidSet.parse(piece))
        assert together == whole
        assert await format_gtid_set_on_one_line(whole, StatementResourceBudget()) == str(whole)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("kingbus.relay.sql.gtid_functions.PIECE_CHARS", 40)
        trio.run(compared)


async def test_long_gtid_set_is_parsed_correctly_in_chunks() -> None:
    """With tags behind it, and a second server."""
    text = f"{MANY}:tag:1-5, {UUID[:-1]}2:7,{UUID}:3"
    assert len(text) > 10 * PIECE_CHARS
    found = await parse_gtid_set_in_budget(text, StatementResourceBudget())

    assert found == GtidSet.parse(text)
    assert await gtid_subtract(text, MANY, StatementResourceBudget()) == str(
        GtidSet.parse(f"{UUID}:3:tag:1-5,{UUID[:-1]}2:7")
    )


@pytest.mark.parametrize("wrong", [f"{MANY}:x", f"{MANY}::1", f"{MANY},nonsense", f"x{MANY}"])
async def test_a_long_gtid_set_with_an_error_is_rejected(wrong: str) -> None:
    """Wherever the fault is."""
    with pytest.raises(MySQLError) as caught:
        await parse_gtid_set_in_budget(wrong, StatementResourceBudget())
    assert caught.value.code in {1772, 3170}


async def test_statement_cpu_limit_counts_the_work_of_all_operations() -> None:
    """Whoever draws from it, the sum counts."""
    budget = StatementResourceBudget()
    budget.charge_work_units(WORK_UNITS_PER_YIELD - 1, "one")
    assert not budget.should_yield
    budget.charge_work_units(1, "another")
    assert budget.should_yield
    await budget.turn()
    assert not budget.should_yield
