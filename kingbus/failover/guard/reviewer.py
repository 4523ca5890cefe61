"""Remembers the settings that the applications have, and reviews the source when it or its settings change."""

import math
import time
from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.failover.review.runner import Review, SourceReview
from kingbus.failover.review.settings import FormerSource

_OPEN_SECONDS: Final = 10.0
"""How often the source is examined while something is left undone, or after a failure."""
_RETRY_SECONDS_MAX: Final = 600.0


class Reviewer:
    """Runs in the comparer's thread. `last` is the latest review of the present source, or None."""

    def __init__(self, review: SourceReview, report: Callable[[str], None]) -> None:
        self.last: Review | None = None
        self._review, self._report = review, report
        self.seen: FormerSource | None = None
        """The settings that the applications had last. Any thread may read it."""
        self._key: object = None
        self._identity = ""
        self._due_at = math.inf
        self._retry_seconds = 1.0

    @property
    def former_address(self) -> str:
        """The server whose settings the applications had last, or ""."""
        return self.seen.behaviour.address if self.seen else ""

    def review_if_due(
        self, source: str, identity: str, *, key: object, reachable: Collection[str], account_gaps: str
    ) -> None:
        """Review the source if `key` has changed, or something is open.

        `account_gaps` is what `source` lacked as a candidate.
        """
        key = source, identity, key, frozenset(reachable)
        if identity != self._identity:
            self._identity, self.last = identity, None
            self.seen = self.seen and replace(self.seen, account_gaps=account_gaps)
        if key == self._key and time.monotonic() < self._due_at:
            return
        self._key = key
        review = replace(self._review, former=self.seen, reachable=reachable)
        try:
            found = review.run(source)
        except KingbusError, ArithmeticError, AttributeError, LookupError, TypeError, ValueError:
            # An odd answer must not stop the guard. Back off, because each query that hangs keeps a connection.
            self._due_at = time.monotonic() + self._retry_seconds
            self._retry_seconds = min(2 * self._retry_seconds, _RETRY_SECONDS_MAX)
            return
        for each in found.leftovers if self.last is None else ():
            self._report(f"note: {each['text']}")
        self.seen = FormerSource(identity=identity, behaviour=found.behaviour)
        self.last, self._retry_seconds = found, 1.0
        self._due_at = time.monotonic() + _OPEN_SECONDS if found.leftovers else math.inf
