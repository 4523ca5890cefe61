"""Aligns the wake-up times of tasks that poll.

On an idle node, most of a poll's cost is waking the process, whose caches are cold by then. Polls that end their pauses
at multiples of their period share one iteration of the event loop.
"""

import math

import trio

_SHORTEST_SLEEP_PERIOD_FRACTION = 1e-3
"""If the next scheduled wake-up of a polling task is less than this fraction of its period away, the task sleeps until
the following wake-up. This prevents sleeps of almost zero length.
"""


def next_aligned_wakeup_time(seconds: float) -> float:
    """Return the next multiple of `seconds` on trio's clock. Polling tasks that sleep until such times wake up
    together, which saves CPU.
    """
    return (math.floor(trio.current_time() / seconds + _SHORTEST_SLEEP_PERIOD_FRACTION) + 1) * seconds


async def sleep_until_changed(changed: trio.Event | None, seconds: float) -> None:
    """Sleep until the next multiple of `seconds`, and then until `changed` is set, if it is given.

    A loop that pauses so polls while things change, and does not wake up otherwise. It must get the event before it
    looks at those things.
    """
    await trio.sleep_until(next_aligned_wakeup_time(seconds))
    if changed is not None and not changed.is_set():
        await changed.wait()
