"""Runs two trio tasks against each other."""

from collections.abc import Awaitable, Callable

import trio


async def race[Result](main: Callable[[], Awaitable[Result]], other: Callable[[], Awaitable[Result]]) -> Result:
    """Run both functions until one ends, cancel the other, and return the result.

    If either raises, the first exception is raised as it is, without an exception group.
    """
    results: list[Result] = []
    failures: list[Exception] = []

    async def run(task: Callable[[], Awaitable[Result]]) -> None:
        try:
            results.append(await task())
        except Exception as error:  # noqa: BLE001 - raised again below, outside of the nursery
            failures.append(error)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run, other)
        await run(main)
    if failures:
        raise failures[0]
    return results[0]
