"""How much of an account's hourly limits the polls use."""

import pytest
import trio
import trio.testing

from kingbus.mysql.servers.hourly_limits import (
    LIGHT_POLLING_NEEDS,
    LOGINS_LIMIT,
    QUERIES_LIMIT,
    HourlyLimits,
    PollBudget,
    parse_hourly_limits,
)


@pytest.mark.parametrize("quote", ["`", "'"])
def test_limits_are_read_from_the_definition_of_the_account(quote: str) -> None:
    limits = parse_hourly_limits(
        "CREATE USER `a@b`@`10.%` IDENTIFIED WITH 'x' REQUIRE NONE WITH MAX_QUERIES_PER_HOUR 150 "
        "MAX_CONNECTIONS_PER_HOUR 0 MAX_USER_CONNECTIONS 3 PASSWORD EXPIRE DEFAULT".replace("`", quote)
    )
    assert limits == HourlyLimits(account="'a@b'@'10.%'", values={QUERIES_LIMIT: 150})


@pytest.mark.parametrize(
    ("name", "limit", "most", "least"),
    [
        (QUERIES_LIMIT, 150, 0, 0),
        (QUERIES_LIMIT, 1000, 701, 650),
        (QUERIES_LIMIT, LIGHT_POLLING_NEEDS[QUERIES_LIMIT], 3600, 3600),
        (LOGINS_LIMIT, 100, 71, 60),
    ],
)
def test_a_poll_every_second_leaves_the_reserve(name: str, limit: int, most: int, least: int) -> None:
    async def poll_for_an_hour() -> None:
        budget, count = PollBudget(), 0
        budget.set_limits(HourlyLimits(values={name: limit}))
        with trio.move_on_after(3599.5):
            while True:
                await budget.wait_for_turn(logs_in=True)
                budget.spend(name, 1)
                count += 1
                await trio.sleep(1)
        assert least <= count <= most
        problem = budget.find_problem("db:3306", "repl", is_watched_closely=False, is_pulling=True)
        assert (problem is None) == (count == 3600)

    trio.run(poll_for_an_hour, clock=trio.testing.MockClock(autojump_threshold=0))
