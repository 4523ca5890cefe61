"""Runs trio tasks side by side: two against each other, or one for each of several keys."""

from collections.abc import Awaitable, Callable, Iterable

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


async def run_for_each[Key, Result](
    keys: Iterable[Key], task: Callable[[Key], Awaitable[Result | None]]
) -> dict[Key, Result]:
    """Run `task` for all keys at once, and return the results that are not None, in the order of their arrival."""
    results: dict[Key, Result] = {}

    async def run(key: Key) -> None:
        if (result := await task(key)) is not None:
            results[key] = result

    async with trio.open_nursery() as nursery:
        for key in keys:
            nursery.start_soon(run, key)
    return results
