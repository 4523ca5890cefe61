"""The base class and helper functions for the generated methods in `client_routes`, and the reading of a node's clock
from the `Date` header of its replies, which needs neither credentials nor a leader.
"""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from email.utils import parsedate_to_datetime
from typing import Any
from urllib.parse import urlencode

# The default timeout for an admin API request. It allows for the 10 s in which the leader tests a login to the MySQL
# source, and for a Raft election if the cluster has no leader.
REPLY_SECONDS_MAX = 40.0


class BaseClient(ABC):
    """The three kinds of requests that a client sends: for JSON, for raw bytes, and for JSON lines.

    Each method raises AdminApiError with the node's message if the request fails.
    """

    @abstractmethod
    def ask(self, method: str, path: str, body: object = None, *, seconds: float = REPLY_SECONDS_MAX) -> Any:
        """Send a request and return the `data` field of the reply. `seconds` is the timeout."""

    @abstractmethod
    def fetch(self, path: str, *, seconds: float = REPLY_SECONDS_MAX) -> bytes:
        """Send a GET request to a route that does not return JSON, and return the raw body."""

    @abstractmethod
    def ask_lines(self, path: str, take: Callable[[Any], object], *, seconds: float = REPLY_SECONDS_MAX) -> Any:
        """Read a reply that has one JSON object per line, and return the last object.

        `take` is called with each earlier object. `seconds` is the timeout for each line. Raises AdminApiError also if
        the last line reports an error.
        """


def with_channel(body: Mapping[str, object] | None, channel: str) -> Mapping[str, object] | None:
    """Return the request body with the replication channel's name added as `channel`. For the default channel, whose
    name is empty, return the body unchanged.
    """
    return {**(body or {}), "channel": channel} if channel else body


def with_query(path: str, parameters: Mapping[str, object]) -> str:
    """Append `parameters` to the URL path as a query string. Omit None values, and an empty `channel`, which means the
    default replication channel.
    """
    query = {
        name: str(value).lower() if isinstance(value, bool) else value
        for name, value in parameters.items()
        if value is not None and (name, value) != ("channel", "")
    }
    return f"{path}?{urlencode(query)}" if query else path


def measure_clock_difference(date: str | None) -> float | None:
    """Return the seconds by which the sender of a reply that has just come is ahead of this machine, or None."""
    try:
        return parsedate_to_datetime(date or "").timestamp() - time.time()
    except ValueError, OverflowError:
        return None
