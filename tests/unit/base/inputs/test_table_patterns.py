"""Lists of tables."""

import re

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from kingbus.base.inputs.table_patterns import TablePatterns, exact_table_pattern, has_wildcards_or_exclusions


def test_table_names_in_patterns_are_matched_literally() -> None:
    patterns = TablePatterns.parse(" my-shop . * , crm.a_b,`a,``.`.`*`,crm.a_b")
    assert patterns.texts == ("my-shop.*", "crm.a_b", "`a,``.`.`*`")
    assert TablePatterns.parse(str(patterns)) == patterns
    assert patterns.matches("my-shop", "any")
    assert patterns.matches("a,`.", "*")
    assert not patterns.matches("a,`.", "any")
    assert not patterns.matches("crm", "axb")
    assert patterns.inclusions_without_match([("my-shop", "t"), ("a,`.", "*")]) == ("crm.a_b",)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (" ", "at least one"),
        ("a.b,", "empty pattern"),
        (",a.b", "empty pattern"),
        ("shop", "write DB.TABLE"),
        ("shop.%", "% is not a wildcard"),
        ("*", "write DB.TABLE"),
        ("!a.b,!c.*", "only exclusions"),
        ("a.*,a.!b", "only at the beginning"),
        ("a.*,!!a.b", "only at the beginning"),
        ("a.`b`c", "unusual names in backticks"),
        ("a.* c.d", "commas"),
        ("a.`b", "not closed"),
        ("a." + "b" * 65, "at most 64"),
    ],
)
def test_malformed_table_patterns_are_refused_with_a_reason(text: str, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        TablePatterns.parse(text)


def test_a_letter_case_mismatch_is_an_error_unless_quoted_or_case_is_ignored() -> None:
    assert "the source has shop.*" in TablePatterns.parse("Shop.*").describe_letter_case_mismatch("shop", "t")
    assert not TablePatterns.parse("`Shop`.*").describe_letter_case_mismatch("shop", "t")
    assert not TablePatterns.parse("Shop.*,shop.*").describe_letter_case_mismatch("shop", "t")
    assert TablePatterns.from_patterns(["Shop.T"], ignore_case=True).matches("shOp", "t")


@pytest.mark.parametrize(
    ("text", "listed", "others"),
    [
        ("s.order_*,!s.order_drafts", "order_ order_1 order_drafts2", "order orders order_drafts"),
        ("!s.a*,s.*,s.ab", "b ba", "a ab"),
        ("s.`a*`,s.`!b`,s.`c*`*", "a* !b c* c*d", "a ab b cd"),
        ("s.a*a,s.b**c", "aa aba bc b*c", "a ab"),
        # The working copies of online schema changes follow their tables.
        ("s.t_*", "_t_1_gho __t_1_new _t_1_20260102030405_del", "_t_gho _t_20260102030405_del"),
        ("s.*,!s.t", "_u_gho _tt_new", "_t_gho _t_del _t_20260102030405_del __t_new _t_old"),
        ("s.*,!s.t", "_u_ghc _u_ghk", "_t_ghc _t_ghk"),
        ("s.*,!s.t_*", "_t_gho _t_20260102030405_del", "_t_1_gho _t_1_new"),
        ("s.*_new,s._x*", "t_new _t_new_gho _x_old", "_t_new"),
        ("s.*,!s._t_old", "t _t_new", "_t_old"),
    ],
)
def test_exclusion_patterns_take_precedence_over_wildcard_patterns(text: str, listed: str, others: str) -> None:
    patterns = TablePatterns.parse(text)
    tables = f"{listed} {others}".split()
    assert [table for table in tables if patterns.matches("s", table)] == listed.split()
    assert not any(patterns.describe_letter_case_mismatch("s", table) for table in tables)


@pytest.mark.parametrize("length", range(58, 65))
def test_excluding_a_table_also_excludes_its_schema_change_copies_with_truncated_names(length: int) -> None:
    name, sibling = "t" * (length - 1) + "x", "u" * length
    patterns = TablePatterns.parse(f"s.*,!s.{name}")
    for table, is_listed in (name, False), (sibling, True):
        for copy in (f"_{table[:59]}_gho", f"_{table[:59]}_ghk", f"_{table}_new"[:64], f"__{table}_old"[:64]):
            assert patterns.matches("s", copy) == is_listed, copy


def test_an_exclusion_in_the_wrong_letter_case_still_hides_its_tables() -> None:
    patterns = TablePatterns.parse("*.*,!shop.Secret*,!HR.*")
    for name in ("shop", "secrets"), ("shop", "_secrets_gho"), ("hr", "pay"):
        assert not patterns.matches(*name)
        assert "differs in case" in patterns.describe_letter_case_mismatch(*name)
    assert not patterns.may_match_in_database("hr")
    assert TablePatterns.parse("shop.*,!shop.`Secret`*").matches("shop", "secrets")
    assert "differs in case" in TablePatterns.parse("shop.Order*").describe_letter_case_mismatch("shop", "orders")


def test_database_is_selected_unless_all_its_matching_tables_are_excluded() -> None:
    patterns = TablePatterns.parse("t*.order_*,!t1.*,!t2.o*,!t3.order_1*,!x.y")
    assert [db for db in ("t", "t1", "t2", "t3", "x") if patterns.may_match_in_database(db)] == ["t", "t3"]


def test_pattern_that_matches_only_excluded_tables_is_reported_as_unused() -> None:
    patterns, tables = TablePatterns.parse("s.a*,s.b*,!s.b1,!s.c"), [("s", "a1"), ("s", "b1")]
    assert patterns.inclusions_without_match(tables) == ("s.b*",)
    assert patterns.exclusions_without_match(tables) == ("!s.c",)


def test_matching_many_wildcard_patterns_does_not_multiply_the_cost() -> None:
    """A matcher that backtracks would not finish."""
    assert not TablePatterns.parse("s." + "*a" * 30 + "*b*").matches("s", "a" * 64)


NAMES = st.text("abA*!.", min_size=1, max_size=4)
PIECES = st.lists(st.text("abA*!.", max_size=2), min_size=1, max_size=4).filter(lambda it: it != [""])
Item = tuple[bool, list[str], list[str]]


def written(item: Item) -> str:
    excludes, *names = item
    quoted = ("*".join(piece and f"`{piece}`" for piece in pieces) for pieces in names)
    return "!" * excludes + ".".join(quoted)


@seed(75)
@settings(max_examples=400)
@given(st.lists(st.tuples(st.booleans(), PIECES, PIECES), max_size=5), st.data(), st.booleans())
def test_table_patterns_match_the_same_names_as_equivalent_regular_expressions(
    more: list[Item], data: st.DataObject, ignore_case: bool
) -> None:
    items = [*more, (False, data.draw(PIECES), data.draw(PIECES))]
    _, *near = data.draw(st.sampled_from(items))
    db, table = (data.draw(NAMES), data.draw(NAMES))
    if data.draw(st.booleans()):  # random names would seldom match
        db, table = (data.draw(st.text("abA", max_size=2)).join(it) or "a" for it in near)

    def fits(pieces: list[str], name: str) -> bool:
        expression = ".*".join(map(re.escape, pieces))
        return bool(re.fullmatch(expression, name, re.IGNORECASE if ignore_case else 0))

    signs = {excludes for excludes, dbs, tables in items if fits(dbs, db) and fits(tables, table)}
    patterns = TablePatterns.parse(",".join(map(written, items)), ignore_case)
    assert patterns.matches(db, table) == bool(patterns.most_specific_pattern(db, table)) == (signs == {False})
    assert patterns.may_match_in_database(db) or signs != {False}
    assert TablePatterns.parse(str(patterns), ignore_case) == patterns
    wider = patterns.patterns_with_tables_added([exact_table_pattern(db, table)])
    assert TablePatterns.from_patterns(wider, ignore_case).matches(db, table)


FORMER_NAME = r"`(?:[^`\0]|``)++`|(?:[\w$-]|[^\0-\x9f\s])++"
FORMER_PATTERN = re.compile(rf"({FORMER_NAME})\s*+\.\s*+(\*|{FORMER_NAME})")
"""The grammar of the releases before 0.5.0, whose lists are still stored."""
TYPED = st.lists(st.sampled_from([*"aA*! `é", "`*`", "`!a`", "`.*`"]), min_size=1, max_size=2)


@seed(75)
@settings(max_examples=1000)
@given(TYPED.map("".join), TYPED.map("".join), st.booleans())
def test_table_patterns_from_earlier_releases_still_match_the_same_tables(
    db_text: str, table_text: str, ignore_case: bool
) -> None:
    text = f"{db_text}.{table_text}".strip()
    former = FORMER_PATTERN.fullmatch(text)
    if not former:
        try:
            texts = TablePatterns.from_patterns([text, "other.table"]).texts
        except ValueError:
            return
        assert has_wildcards_or_exclusions(texts), "an older member could not read it"
        return
    patterns = TablePatterns.from_patterns([text], ignore_case)
    assert patterns.texts == (f"{former[1]}.{former[2]}",)
    assert not has_wildcards_or_exclusions(patterns.texts)
    db, table = (it[1:-1].replace("``", "`") if it[0] == "`" else it for it in former.groups())
    fold = str.lower if ignore_case else str
    for other_db in db, db.swapcase(), "a", db + "a":
        for other in table, table.swapcase(), "a", table + "a":
            is_named = former[2] == "*" or fold(other) == fold(table)
            expected = is_named and fold(other_db) == fold(db)
            assert patterns.matches(other_db, other) == expected
            assert patterns.matches(other_db, f"_{other}_gho") == expected
