"""A search says so if it has looked at only a part of a statement."""

import pytest

from kingbus.recover.search.limits import SearchWarningCode
from kingbus.recover.search.question import SearchRequest, run_search_request
from tests.support.recovery.searches import new_file
from tests.support.relay_logs import QUERY
from tests.support.relay_node import RelayNode


@pytest.mark.parametrize(
    ("padding", "given", "is_found", "is_warned"),
    [
        (100, {"statement": "where id=7"}, True, False),
        (300 << 10, {"statement": "where id = 7"}, True, False),
        (300 << 10, {"statement": "where id=7"}, False, True),
        (300 << 10, {"statement": "where other=7"}, False, False),
        (300 << 10, {"statement": "where id=7", "table": "shop.users"}, False, False),
        (17 << 20, {"statement": "where id = 7"}, False, True),
        (17 << 20, {"table": "shop.orders"}, True, False),
    ],
)
async def test_a_search_warns_only_if_a_cut_statement_may_match(
    padding: int, given: dict[str, str], is_found: bool, is_warned: bool
) -> None:
    node, file = RelayNode(), new_file(1, 0)
    text = b"UPDATE shop.orders SET note = '" + b"x" * padding + b"' WHERE id = 7"
    file.transaction_of(1, [(QUERY, bytes(13) + b"\0" + text)])
    node.hold(file, size=200)

    async def report(lines: object) -> None:
        pass

    answered = await run_search_request(node.relay, SearchRequest(given, limit=9), report)
    assert answered.is_empty != is_found
    assert (SearchWarningCode.LONG_STATEMENT in answered.search_warnings) == is_warned
