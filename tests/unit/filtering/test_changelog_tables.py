"""A filtered replica gets gh-ost's changelog table of its own tables, and of no other table."""

import pytest

from kingbus.filtering.changelog_tables import WithChangelogTables
from kingbus.filtering.statements import Action, judge
from kingbus.statements.reader import UTF8

PATTERNS = WithChangelogTables.parse("shop.orders")


@pytest.mark.parametrize("table", ["orders", "_orders_gho", "_orders_ghc"])
def test_a_table_comes_with_its_copy_and_its_changelog(table: str) -> None:
    assert PATTERNS.matches("shop", table)
    assert not PATTERNS.matches("crm", table)


@pytest.mark.parametrize(
    "table",
    ["_cards_ghc", "orders_ghc", "__orders_ghc", "_orders_ghc2", "__orders_gho_ghc", "_orders_ghk"],
)
def test_similar_names_stay_hidden(table: str) -> None:
    assert not PATTERNS.matches("shop", table)


@pytest.mark.parametrize(
    ("patterns", "is_sent"),
    [
        ("shop.ord*", True),
        ("shop.ord*,!shop.orders", False),
        ("shop.ord*,!shop.Orders", False),
        ("shop.orders,!shop._orders_ghc", False),
        ("shop.*_ghc", False),
    ],
)
def test_a_changelog_follows_wildcards_and_exclusions(patterns: str, is_sent: bool) -> None:
    assert WithChangelogTables.parse(patterns).matches("shop", "_orders_ghc") == is_sent


def test_a_leftover_changelog_is_dropped_only_if_the_replica_has_it() -> None:
    """An aborted migration leaves the table at the source, and older replicas never got it."""
    text = b"DROP TABLE _orders_ghc, _cards_ghc"
    ruling = judge(text, database="shop", patterns=PATTERNS, sql_mode=0, charset=UTF8)
    assert (ruling.action, ruling.text) == (Action.REPLACE, b"DROP TABLE IF EXISTS _orders_ghc")
