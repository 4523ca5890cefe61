"""Others' text: bounded, and nothing but text."""

from hypothesis import given
from hypothesis import strategies as st

from kingbus.base.errors import KingbusError
from kingbus.base.texts import escape_and_truncate


@given(st.text(max_size=40), st.integers(4, 30))
def test_escape_and_truncate_returns_printable_text_within_the_length_limit(text: str, longest: int) -> None:
    """Whatever it was; what is fine stays as it is."""
    shown = escape_and_truncate(text, longest)
    assert shown.isprintable()
    assert len(shown) <= longest
    shown.encode()
    if text.isprintable() and len(text) <= longest:
        assert shown == text


def test_text_sanitizer_escapes_control_characters_and_truncates_long_text() -> None:
    """So that an operator sees who sent them."""
    assert escape_and_truncate("a\x1b[2Jb\udc80\u202e\n") == r"a\x1b[2Jb\udc80\u202e\n"
    assert escape_and_truncate("a\nb\x07", keep="\n") == "a\nb\\x07"
    assert escape_and_truncate("x" * 300) == "x" * 252 + "..."


def test_error_messages_are_formatted_as_a_single_line() -> None:
    """They quote what a source answered."""
    error = KingbusError("the source says: \x1b]0;x\x07\nno", hint="ask it again")
    assert error.explain() == r"the source says: \x1b]0;x\x07\nno (ask it again)"
