"""Whatever a client computes, it gets a value or an error, from prepared statements, too."""

import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.sql.functions import SQL_FUNCTIONS_BY_NAME
from kingbus.relay.sql.queries import execute_sql_statement
from tests.support.replicas.served_properties import MemoryConnections
from tests.support.sql.sessions import session

VALUES = (
    *("NULL", "TRUE", "0", "1", "-1", "2.50", "18446744073709551615", "0.000000000000000000001"),
    *("''", "'x'", "'a,b'", "'%_'", "'7 dwarfs'", "'-1e99'", "'1e-99'", f"'{'9' * 40}'"),
    *("'2026-12-24 08:00:00.5'", "'2026-12-24'", "'-838:59:59'", "'+14:00'", "NOW()"),
    *("'0001-01-01 00:00:00+14:00'", "'9999-12-31 23:59:59-14:00'", "'9999-12-31'"),
    *("@@port", "@@hostname", "@@autocommit", "@unset", "GTID_SUBSET('', '')"),
)
OPERATORS = (
    *("+", "-", "*", "/", "%", "DIV", "MOD", "<<", ">>", "|", "&", "^"),
    *("=", "<=>", "<>", "<", ">=", "LIKE", "AND", "OR", "XOR"),
)
FORMS = (
    "({0} IN ({1}, {2}))",
    "({0} BETWEEN {1} AND {2})",
    "({0} IS NOT NULL)",
    "(NOT {0})",
    "(-{0})",
    "CASE {0} WHEN {1} THEN {2} END",
    "CASE WHEN {0} THEN {1} ELSE {2} END",
    "({0} - INTERVAL {1} DAY)",
    "DATE_ADD({0}, INTERVAL {1} SECOND)",
    "TIMESTAMPDIFF(HOUR, {0}, {1})",
    "CAST({0} AS SIGNED)",
    "CAST({0} AS DECIMAL(10, 2))",
    "CAST({0} AS CHAR)",
    "CAST({0} AS DATETIME)",
    "(SELECT {0} UNION SELECT {1} LIMIT 1)",
)


def larger(inner: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    """Functions, operators and other forms of these expressions."""
    functions = st.tuples(st.sampled_from(sorted(SQL_FUNCTIONS_BY_NAME)), st.lists(inner, max_size=4))
    return st.one_of(
        functions.map(lambda call: f"{call[0].upper()}({', '.join(call[1])})"),
        st.tuples(inner, st.sampled_from(OPERATORS), inner).map(lambda each: f"({' '.join(each)})"),
        st.tuples(st.sampled_from(FORMS), inner, inner, inner).map(lambda each: each[0].format(*each[1:])),
    )


expressions = st.recursive(st.sampled_from(VALUES), larger, max_leaves=6)
aggregates = st.tuples(st.sampled_from(["COUNT", "MAX", "MIN", "SUM", "AVG", "GROUP_CONCAT"]), expressions).map(
    lambda each: f"{each[0]}({each[1]})"
)


@given(
    items=st.lists(st.one_of(expressions, aggregates), min_size=1, max_size=3),
    rest=st.sampled_from(
        [
            "",
            " UNION SELECT 1",
            " UNION ALL SELECT 'x' ORDER BY 1",
            " FROM information_schema.schemata",
            " FROM information_schema.collations GROUP BY sortlen ORDER BY 1 DESC",
        ]
    ),
)
@settings(max_examples=300, deadline=None)
def test_any_select_expression_returns_a_result_or_a_mysql_error(items: list[str], rest: str) -> None:
    """Anything but a MySQLError would end the connection."""

    async def ask() -> None:
        sql = f"SELECT {', '.join(items)}{rest}"
        try:
            result = await execute_sql_statement(sql, session=session(), connections=MemoryConnections())
        except MySQLError:
            return
        assert result is not None
        for binary in (False, True):
            assert result.encode(deprecate_eof=True, binary=binary)

    trio.run(ask)
