"""When a voter may stop."""

import pytest

from kingbus.admin.health.stop_turns import Intent, OtherVoter, Turn, decide_turn

STATES = {
    "up": {"intent": Intent.STAYS},
    "waits": {"intent": Intent.WAITS},
    "goes": {"intent": Intent.GOES},
    "behind": {"intent": Intent.STAYS, "is_behind": True},
    "down": {"intent": None},
    "slow": {"intent": None, "is_connected": True},
}


@pytest.mark.parametrize(
    ("others", "outcome"),
    [
        ("", Turn.EVERYBODY),
        ("up", Turn.OWN),
        ("behind", "a has not caught up yet"),
        ("up up", Turn.OWN),
        ("up waits", Turn.OWN),
        ("up goes", "b stops first"),
        ("up down", "b does not answer"),
        ("up behind", "b has not caught up yet"),
        ("waits down", Turn.EVERYBODY),
        ("waits goes", Turn.EVERYBODY),
        ("waits slow", "b does not answer"),
        ("down down", "a does not answer, b does not answer"),
        ("up up up down", Turn.OWN),
        ("up up up goes", "d stops first"),
        ("up up behind down", "c has not caught up yet, d does not answer"),
    ],
)
def test_turn(others, outcome):
    voters = [OtherVoter(name=name, **STATES[each]) for name, each in zip("abcd", others.split(), strict=False)]
    assert decide_turn(voters) == outcome
