"""The order in which proxies get their turn."""

import trio

from kingbus.admin.http.pacing import Turnstile


async def test_the_newest_passes_first_and_those_who_give_up_block_nobody(autojump_clock):
    turnstile, passed = Turnstile(10), []

    async def arrive(number, patience):
        await trio.sleep(number)
        with trio.move_on_after(patience):
            await turnstile.wait_for_turn()
            passed.append(number)

    async with trio.open_nursery() as nursery:
        for number, patience in enumerate((99, 7, 99, 1, 99, 99)):
            nursery.start_soon(arrive, number, patience)
    await arrive(6, 99)
    assert passed == [0, 5, 4, 2, 6]
