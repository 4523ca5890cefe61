"""The verdict on one account, grant, index or stored program."""

import pytest

from kingbus.failover.verify.catalog import HIDDEN, PRINTED_SQL
from kingbus.failover.verify.comparison import judge_object


@pytest.mark.parametrize(
    ("own", "other", "is_mixed", "verdict"),
    [
        (None, {}, False, "missing"),
        ({}, None, False, "extra"),
        (None, None, False, "equal"),
        ({"DROP": True, "CREATE ROLE": True}, {"DROP": True}, True, "equal"),
        ({"body": HIDDEN}, {"body": HIDDEN}, False, "not-compared"),
        ({"body": HIDDEN, "definer": "a"}, {"body": "", "definer": "b"}, False, "different"),
        ({PRINTED_SQL: "isnull(a)"}, {PRINTED_SQL: "(a is null)"}, True, "not-compared"),
        ({PRINTED_SQL: "a"}, {PRINTED_SQL: "b"}, False, "different"),
    ],
)
def test_only_what_both_servers_show_can_be_equal_or_different(own, other, is_mixed, verdict):
    assert judge_object(own, other, is_mixed=is_mixed)[0] == verdict
