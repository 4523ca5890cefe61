"""Lists of tables."""

import pytest

from kingbus.inputs.table_patterns import TablePatterns


def test_names_are_taken_literally() -> None:
    patterns = TablePatterns.parse(" my-shop . * , crm.a_b,`a,``.`.`*`,crm.a_b")
    assert patterns.texts == ("my-shop.*", "crm.a_b", "`a,``.`.`*`")
    assert TablePatterns.parse(str(patterns)) == patterns
    assert patterns.matches("my-shop", "any")
    assert patterns.matches("a,`.", "*")
    assert not patterns.matches("a,`.", "any")
    assert not patterns.matches("crm", "axb")
    assert patterns.unmatched([("my-shop", "t"), ("a,`.", "*")]) == ("crm.a_b",)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (" ", "at least one"),
        ("a.b,", "empty pattern"),
        (",a.b", "empty pattern"),
        ("shop", "write DB.TABLE"),
        ("shop.%", "% is not a wildcard"),
        ("*.*", "only wildcard"),
        ("a.b*", "only wildcard"),
        ("a.* c.d", "commas"),
        ("a.`b", "not closed"),
        ("a." + "b" * 65, "at most 64"),
    ],
)
def test_malformed(text: str, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        TablePatterns.parse(text)


def test_another_case_is_an_error_unless_it_is_meant_or_does_not_matter() -> None:
    assert "the source has shop.*" in TablePatterns.parse("Shop.*").case_error("shop", "t")
    assert not TablePatterns.parse("`Shop`.*").case_error("shop", "t")
    assert not TablePatterns.parse("Shop.*,shop.*").case_error("shop", "t")
    assert TablePatterns.of(["Shop.T"], ignore_case=True).matches("shOp", "t")
