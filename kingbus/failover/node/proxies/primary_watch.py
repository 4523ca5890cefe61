"""Keeps the proxies' questions waiting until the primary changes.

One task for each channel reads the leader's verdict, so a waiting question costs nothing.
"""

import math
import random
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import trio

from kingbus.admin.api.errors import NotFoundError, no_leader
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.failover.node.proxies.locations import WRITABILITY_UNKNOWN_TEXT
from kingbus.failover.node.proxies.primary_reads import PrimaryReads, Verdict
from kingbus.failover.node.proxies.routes import NO_ROUTE, Follower, choose_route

NOBODY: Final = "none"
DENIAL_SECONDS: Final = 0.8
"""How long a primary without a successor must be ruled out before the proxies hear of it, and end its sessions."""
CROWD: Final = 200
CROWD_DENIAL_SECONDS: Final = 5.0
"""The same, while more than `CROWD` questions wait. So many need seconds to return, and would miss the successor."""
CALM_READ_SECONDS: Final = 1.0
"""The pause between reads, which notice what the log does not record, such as a source that has become read-only."""
FOLLOWER_READ_SECONDS: Final = 4.0
"""The same at a follower, whose reads cost more, and matter only to a proxy that does not reach the leader."""
UNSETTLED_READ_SECONDS: Final = 0.2
_QUICK_READ_SECONDS: Final = 0.04
_QUICK_READS_AFTER_CHANGE: Final = 10
_RENEWAL_SECONDS_MAX: Final = 5.0
_ANSWERS_AT_ONCE: Final = 16
_ANSWER_PAUSE_SECONDS: Final = 0.005


def choose_primary(verdict: Verdict | None, servers: Mapping[str, str], known: str) -> str:
    """Return the server that a proxy should use, or `NOBODY`. In doubt that is `known`, which it uses now.

    `servers` maps canonical addresses to the proxy's names for them.
    """
    if verdict is None or not verdict.address:
        return known
    source = servers.get(verdict.address, NOBODY)
    if verdict.closed == WRITABILITY_UNKNOWN_TEXT and source == known:
        return known
    return NOBODY if verdict.closed else source


class Answer(NamedTuple):
    """The server that a proxy should use. `book` and `route` are empty if it should keep its own."""

    primary: str
    book: str = ""
    route: str = ""


def choose_answer(verdict: Verdict | None, servers: Mapping[str, str], known: str, follower: Follower | None) -> Answer:
    """Return what a proxy should be told. Only a `follower` can be led to a server that its file lacks."""
    if follower is None or verdict is None or not verdict.address:
        return Answer(choose_primary(verdict, servers, known))
    book = follower.updated_book(verdict.locations, servers, verdict.address)
    route = choose_route(book, verdict.address, servers)
    # A node that has no address for the primary must not take it from a proxy that another node has told.
    is_reachable = route != NO_ROUTE or (verdict.address == known and not book.is_apart)
    primary = choose_primary(verdict, {verdict.address: verdict.address, **servers} if is_reachable else servers, known)
    is_new_route = route != (follower.route or NO_ROUTE) and primary != NOBODY and not verdict.closed
    return Answer(primary, book.format() if book != follower.book else "", route if is_new_route else "")


@dataclass(slots=True, eq=False, kw_only=True)
class Question:
    """A proxy's question. Its task waits in `wait`, which is cancelled when `answer` should be sent."""

    servers: Mapping[str, str]
    known: str
    wait: trio.CancelScope
    follower: Follower | None = None
    answer: Answer | None = None
    """None if this node cannot tell."""
    denied_at: float = math.inf
    _judged: tuple[Verdict | None, Answer] | None = None

    def judge(self, verdict: Verdict | None) -> Answer:
        if self._judged is None or self._judged[0] is not verdict:
            self._judged = verdict, choose_answer(verdict, self.servers, self.known, self.follower)
        return self._judged[1]

    def has_news(self, verdict: Verdict | None) -> bool:
        return self.judge(verdict) != Answer(self.known)


@dataclass(slots=True)
class _ChannelWatch:
    questions: set[Question] = field(default_factory=set)
    verdict: Verdict | None = None
    pause: trio.CancelScope = field(default_factory=trio.CancelScope)


class PrimaryWatch:
    """The waiting questions of one node. A change is answered only from a read that began after the question."""

    def __init__(self, reads: PrimaryReads) -> None:
        self._reads = reads
        self._watches: dict[str, _ChannelWatch] = {}
        self._nursery: trio.Nursery | None = None

    async def run(self, stop: trio.Event) -> None:
        """Answer questions until `stop` is set, and then send the waiting ones away."""
        try:
            async with trio.open_nursery() as self._nursery:
                await stop.wait()
                self._nursery.cancel_scope.cancel()
        finally:
            watches, self._watches, self._nursery = self._watches, {}, None
            for watch in watches.values():
                for question in watch.questions:
                    question.answer = None
                    question.wait.cancel()

    @contextmanager
    def waiting(self, channel: str, question: Question) -> Iterator[None]:
        """Run the block until the question is answered or expires. Raises UnavailableError while the node stops."""
        if self._nursery is None:
            raise no_leader()
        if (watch := self._watches.get(channel)) is None:
            watch = self._watches[channel] = _ChannelWatch()
            self._nursery.start_soon(self._watch, channel, watch)
        if question.has_news(watch.verdict):
            watch.pause.cancel()
        watch.questions.add(question)
        try:
            with question.wait:
                yield
        finally:
            watch.questions.remove(question)

    async def _watch(self, channel: str, watch: _ChannelWatch) -> None:
        quick_reads = 0
        with suppress(NotFoundError):  # The channel was removed.
            while watch.questions:
                asked, changed, began_at = set(watch.questions), self._reads.changed(), trio.current_time()
                watch.pause = trio.CancelScope()
                read = await self._reads.verdict(channel)
                # An equal verdict keeps its identity, so that no question is judged again.
                watch.verdict = verdict = watch.verdict if read == watch.verdict else read
                await _answer(asked, verdict)
                if verdict is None or (verdict.address and verdict.closed) or self._reads.candidate(channel):
                    seconds = _QUICK_READ_SECONDS if quick_reads else UNSETTLED_READ_SECONDS
                elif any(each.has_news(verdict) for each in watch.questions):
                    seconds = _QUICK_READ_SECONDS
                else:
                    seconds = CALM_READ_SECONDS if self._reads.node.leadership.is_ready else FOLLOWER_READ_SECONDS
                quick_reads = max(0, quick_reads - 1)
                watch.pause.deadline = next_aligned_wakeup_time(seconds)
                with watch.pause:
                    await changed.wait()
                    watch.pause.deadline = min(watch.pause.deadline, trio.current_time() + UNSETTLED_READ_SECONDS)
                    while self._reads.candidate(channel):
                        await self._reads.changed().wait()
                    quick_reads = _QUICK_READS_AFTER_CHANGE
                await trio.sleep_until(began_at + _QUICK_READ_SECONDS)
        del self._watches[channel]


async def _answer(questions: set[Question], verdict: Verdict | None) -> None:
    """End the questions for which the verdict is news, a few at a time so that Raft keeps its turn."""
    now, answered = trio.current_time(), 0
    patience = CROWD_DENIAL_SECONDS if len(questions) > CROWD else DENIAL_SECONDS
    for question in questions:
        if question.wait.cancel_called:
            continue
        if verdict is None:
            # Doubt is no denial, so the patience begins again.
            question.answer, question.denied_at = None, max(question.denied_at, now)
            continue
        question.answer, news = Answer(question.known), question.judge(verdict)
        if news == question.answer:
            if question.denied_at <= now:
                # Another node may have passed the denial on, and died since. Have the proxy say again what it knows.
                soon = now + random.uniform(0, _RENEWAL_SECONDS_MAX)  # noqa: S311 - no secret
                question.wait.deadline, question.denied_at = min(question.wait.deadline, soon), math.inf
            continue
        question.denied_at = min(question.denied_at, now)
        if news.primary != NOBODY or question.known == NOBODY or now >= question.denied_at + patience:
            question.answer = news
            question.wait.cancel()
            answered += 1
            if answered % _ANSWERS_AT_ONCE == 0:
                await trio.sleep(_ANSWER_PAUSE_SECONDS)
