"""A filtered replica gets gh-ost's changelog table of its own tables, and of no other table."""

import pytest

from kingbus.mysql.statements.reader import UTF8MB4_COLLATION_ID
from kingbus.relay.filtering.changelog_tables import PatternsWithGhostChangelogs
from kingbus.relay.filtering.statements import FilterAction, decide_on_statement

PATTERNS = PatternsWithGhostChangelogs.parse("shop.orders")


@pytest.mark.parametrize("table", ["orders", "_orders_gho", "_orders_ghc"])
def test_table_filter_includes_helper_tables_of_online_schema_changes(table: str) -> None:
    assert PATTERNS.matches("shop", table)
    assert not PATTERNS.matches("crm", table)


@pytest.mark.parametrize(
    "table", ["_cards_ghc", "orders_ghc", "__orders_ghc", "_orders_ghc2", "__orders_gho_ghc", "_orders_ghk"]
)
def test_names_that_only_resemble_changelog_tables_are_filtered_out(table: str) -> None:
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
def test_gh_ost_changelog_table_is_filtered_like_its_base_table(patterns: str, is_sent: bool) -> None:
    assert PatternsWithGhostChangelogs.parse(patterns).matches("shop", "_orders_ghc") == is_sent


def test_drop_of_a_gh_ost_changelog_table_is_rewritten_with_if_exists() -> None:
    """An aborted migration leaves the table at the source, and older replicas never got it."""
    text = b"DROP TABLE _orders_ghc, _cards_ghc"
    ruling = decide_on_statement(text, database="shop", patterns=PATTERNS, sql_mode=0, charset=UTF8MB4_COLLATION_ID)
    assert (ruling.action, ruling.text) == (FilterAction.REPLACE, b"DROP TABLE IF EXISTS _orders_ghc")
