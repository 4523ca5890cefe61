"""Reads a node's clock from the `Date` header of its replies, which needs neither credentials nor a leader."""

import time
from email.utils import parsedate_to_datetime


def measure_clock_difference(date: str | None) -> float | None:
    """Return the seconds by which the sender of a reply that has just come is ahead of this machine, or None."""
    try:
        return parsedate_to_datetime(date or "").timestamp() - time.time()
    except ValueError, OverflowError:
        return None
