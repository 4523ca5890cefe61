"""The cost of LIKE."""

import sys
from types import FrameType
from typing import Any

from kingbus.relay.sql.conditions import LikePattern


def steps_of(pattern: str, text: str) -> int:
    """The lines of Python that a match executes; unlike time, the same on a busy machine."""
    like, steps = LikePattern(pattern), 0

    def note(_frame: FrameType, _event: str, _argument: object) -> Any:
        nonlocal steps
        steps += 1
        return note

    before = sys.gettrace()
    sys.settrace(note)
    try:
        like.advance_match(text)
    finally:
        sys.settrace(before)
    return steps


def test_like_matching_cost_does_not_grow_with_pattern_length() -> None:
    """Even if a match could begin at every character."""
    text = "a" * 2040
    assert steps_of(f"%{'a' * 510}b", text) < 2 * steps_of("%ab", text) < 20 * len(text)
