"""Marks requests that have no credentials, so that the mark reaches the leader when they are
forwarded.

The member that accepts such a request may not know yet that the cluster requires credentials, but
the leader does.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

OF_CLUSTER_HINT: Final = (
    "this cluster requires credentials at every member: use an account, or the token of a member "
    "that has an auth.token-file"
)


@dataclass(slots=True)
class _Mark:
    is_set: bool


_MARK: ContextVar[_Mark | None] = ContextVar("anonymous", default=None)


@contextmanager
def marked(*, anonymous: bool) -> Iterator[None]:
    """Record for all work in this block whether the admin request that it serves came without
    credentials, so that forwarding can tell the leader.
    """
    mark = _Mark(anonymous)
    before = _MARK.set(mark)
    try:
        yield
    finally:
        # Clear the mark, because tasks that the request has started inherit it and may outlive the
        # request.
        mark.is_set = False
        _MARK.reset(before)


def is_anonymous() -> bool:
    """Return whether the current task works for a request without credentials."""
    mark = _MARK.get()
    return mark is not None and mark.is_set
