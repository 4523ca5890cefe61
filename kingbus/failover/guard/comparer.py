"""Compares the candidates' settings and accounts with the source's, for the ranking and for the status.

It has a thread and logins of its own, because reading accounts can wait for a lock, and must delay no poll. It works
only while the source is well. The last results stay, and rank the candidates once the source is dead.

A new source is reviewed first, so that no candidate is advised to take over a value that the source has wrong. The
reviewer remembers the settings that the applications have, and reviews the source when it or its settings change.
"""

import math
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from kingbus.base.errors import KingbusError
from kingbus.failover.app_accounts.survey import find_certain_gaps
from kingbus.failover.likeness import CandidateComparison
from kingbus.failover.review.runner import FormerSource, Review, SourceReview
from kingbus.failover.shared.handover import describe_obstacles, plan_handover
from kingbus.mysql.servers.behaviour.differences import describe_differences, describe_remedy, find_differences
from kingbus.mysql.servers.behaviour.reading import read_behaviour
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.relay.source.choice.ranking import PromotionAssessment

TURN_SECONDS: Final = 1.0
REPEAT_SECONDS: Final = 60.0
"""The age at which a comparison is repeated although no variable has changed. It is halved while something differs."""
_RETRY_SECONDS: Final = 10.0
_RETRY_SECONDS_MAX: Final = 3600.0
_CPU_SHARE_MAX: Final = 0.002
"""With thousands of accounts, the repetitions become rarer."""
_CATCH_UP_SECONDS_MAX: Final = 3.0
_OPEN_SECONDS: Final = 10.0
"""How often the source is examined while something is left undone, or after a failure."""
_REVIEW_RETRY_SECONDS_MAX: Final = 600.0


class ServerState(NamedTuple):
    """What a poll knows of a server that answers. Any change is a reason to compare it."""

    identity: str
    digest: object


@dataclass(slots=True)
class _Record:
    likeness: CandidateComparison | None = None
    obstacle: tuple[str, str] | None = None
    """Why a promotion could not give the candidate the source's values, and the remedy."""
    states: object = None
    due_at: float = -math.inf
    retry_seconds: float = _RETRY_SECONDS


class Comparer:
    """One thread calls `compare_due`, and any thread may call `get`."""

    def __init__(self, account: OperatorAccount, reviewer: Reviewer) -> None:
        self._reviewer = reviewer
        self._reading = ""
        self._account = account
        self._records: dict[str, _Record] = {}

    def get(self, source: str, candidate: str) -> CandidateComparison | None:
        record = self._records.get(candidate)
        found = record.likeness if record else None
        return found if found and found.source == source else None

    def apply_to(self, found: PromotionAssessment, source: str) -> PromotionAssessment:
        """Add to a candidate's assessment how it differs from the source."""
        if (likeness := self.get(source, found.address)) is None:
            return found
        found = replace(found, differences=likeness.differences)
        if found.is_promotable and (obstacle := self._records[found.address].obstacle):
            return replace(found, verdict="unfit", reason=obstacle[0], hint=obstacle[1])
        return found

    def compare_due(self, source: str, servers: Mapping[str, ServerState], review_revision: int) -> None:
        """Compare one candidate, if any is due. `servers` are the source and the candidates that answer."""
        if source not in servers:
            return
        review = self._review_source(source, servers, review_revision)
        if review is None:
            return
        for address in servers.keys() - {source}:
            record = self._records.setdefault(address, _Record())
            states = source, servers[source], servers[address], review.changed_settings, review.holder_of_accounts
            if states != record.states or time.monotonic() >= record.due_at:
                record.states = states
                self._renew(record, source, address, review)
                return

    def _review_source(self, source: str, servers: Mapping[str, ServerState], revision: int) -> Review | None:
        before = self.get(self._reviewer.former_address, source)
        self._reviewer.review_if_due(
            source,
            servers[source].identity,
            key=(servers[source].digest, self._reading, revision),
            reachable=servers.keys(),
            account_gaps=before.account_gaps if before else "",
        )
        return self._reviewer.last

    def _renew(self, record: _Record, source: str, address: str, review: Review) -> None:
        began = time.thread_time()
        try:
            with (
                closing(self._account.create_server_connection(source)) as primary,
                closing(self._account.create_server_connection(address)) as candidate,
            ):
                record.likeness = self._compare_settings(record, primary, candidate, review)
                if address == review.holder_of_accounts:
                    record.likeness = replace(record.likeness, account_gaps="")
                else:
                    record.likeness = self._add_account_gaps(record.likeness, primary, candidate)
        except KingbusError, ArithmeticError, AttributeError, LookupError, TypeError, ValueError:
            # An odd answer must not stop the guard. Back off, because each query that hangs keeps a connection.
            pause, record.retry_seconds = record.retry_seconds, min(2 * record.retry_seconds, _RETRY_SECONDS_MAX)
        else:
            pause = REPEAT_SECONDS / 2 if record.likeness.differences else REPEAT_SECONDS
            record.retry_seconds = _RETRY_SECONDS
        record.due_at = time.monotonic() + max(pause, (time.thread_time() - began) / _CPU_SHARE_MAX)

    def _compare_settings(
        self, record: _Record, primary: AdminServerConnection, candidate: AdminServerConnection, review: Review
    ) -> CandidateComparison:
        wanted, present = read_behaviour(primary), read_behaviour(candidate)
        self._reading = wanted.encode()
        found = [each for each in find_differences(wanted, present) if each.name not in review.changed_settings]
        blocked = [e for e in plan_handover(wanted, present) if not (e.statement or e.name in review.changed_settings)]
        reason = describe_obstacles(primary.address, candidate.address, blocked)
        record.obstacle = (reason, describe_remedy(candidate.address, blocked)) if blocked else None
        before = self.get(primary.address, candidate.address)
        return CandidateComparison(
            source=primary.address,
            settings=tuple(each.name for each in found),
            text=describe_differences(primary.address, candidate.address, found) if found else "",
            remedy=describe_remedy(candidate.address, found),
            account_gaps=before.account_gaps if before else "",
        )

    def _add_account_gaps(
        self, likeness: CandidateComparison, primary: AdminServerConnection, candidate: AdminServerConnection
    ) -> CandidateComparison:
        """Keep the last result if the guard may not read the accounts, or the candidate lags."""
        with suppress(ServerRefusedError):
            ignored = (self._account.user,)
            gaps = find_certain_gaps(primary, candidate, ignored_users=ignored, seconds=_CATCH_UP_SECONDS_MAX)
            if gaps is not None:
                return replace(likeness, account_gaps=gaps)
        return likeness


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
            self._retry_seconds = min(2 * self._retry_seconds, _REVIEW_RETRY_SECONDS_MAX)
            return
        for each in found.leftovers if self.last is None else ():
            self._report(f"note: {each['text']}")
        self.seen = FormerSource(identity=identity, behaviour=found.behaviour)
        self.last, self._retry_seconds = found, 1.0
        self._due_at = time.monotonic() + _OPEN_SECONDS if found.leftovers else math.inf
