"""Keeps the journal while this node leads."""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

import trio

from kingbus.admin import replies, schema
from kingbus.admin.channel import Channel
from kingbus.admin.journal import facts
from kingbus.admin.journal.news import (
    LEADER,
    MEMBER,
    PURGE,
    REPLICA,
    SOURCE,
    WARNING,
    Fact,
    News,
    lines_of,
)
from kingbus.admin.proposing import propose
from kingbus.admin.status import ClusterStatus
from kingbus.errors import KingbusError
from kingbus.log import get_logger
from kingbus.node.node import Node
from kingbus.pb.command_pb2 import Command, JournalLine, JournalLines
from kingbus.relay.relays import Relays
from kingbus.state.journal import JOURNAL_VERSION

if TYPE_CHECKING:
    from kingbus.relay.purger import SeenReplica

LOOK_SECONDS: Final = 1.0
REPLICAS_SECONDS: Final = 5.0
WARNINGS_SECONDS: Final = 30.0
"""The interval for warnings, which all members must be asked for."""

_log = get_logger("journal")


class Journal:
    """Writes the journal. `channels` returns all channels by name, `seen`
    the replicas that were seen on any member.
    """

    def __init__(
        self,
        *,
        node: Node,
        relays: Relays,
        channels: Callable[[], Mapping[str, Channel]],
        seen: Callable[[], Sequence["SeenReplica"]],
        status: ClusterStatus,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._node = node
        self._relays = relays
        self._channels = channels
        self._seen = seen
        self._status = status
        self._clock = clock

    async def run(self) -> None:
        """Check the cluster every second while this node leads, until cancelled."""
        leadership = self._node.leadership
        while True:
            term = await leadership.wait_ready()
            news = News(self._relays.state.journal)
            next_replicas = next_warnings = trio.current_time()
            while leadership.term == term:
                now = trio.current_time()
                if self._is_understood:
                    found = list(self._looked_at(news))
                    if now >= next_replicas:
                        next_replicas = now + REPLICAS_SECONDS
                        found += self._of_replicas(news)
                    if now >= next_warnings:
                        next_warnings = now + WARNINGS_SECONDS
                        found += await self._warnings(news)
                    if found and not await self._store(news, found):
                        break
                with trio.move_on_after(LOOK_SECONDS):
                    await leadership.wait_lost(term)

    @property
    def _is_understood(self) -> bool:
        members = (member.id for member in self._node.cluster)
        return self._relays.state.lowest_version(members) >= JOURNAL_VERSION

    def _looked_at(self, news: News) -> Iterator[Fact]:
        cluster, status, now = self._node.cluster, self._node.status(), self._clock()
        channels = self._channels().items()
        yield from news.of(LEADER, list(facts.leader(cluster, status)), now)
        yield from news.of(
            MEMBER, list(facts.members(cluster, status, self._relays.state.members)), now
        )
        sources = [
            fact
            for name, each in channels
            for fact in facts.source(name, each.relay.state, each.source.receiver_status())
        ]
        yield from news.of(SOURCE, sources, now)
        purges = [fact for name, each in channels for fact in facts.purged(name, each.relay.state)]
        yield from news.of(PURGE, purges, now)

    def _of_replicas(self, news: News) -> list[Fact]:
        names = {each.relay.state.channel: name for name, each in self._channels().items()}
        return news.of(REPLICA, list(facts.replicas(self._seen(), names)), self._clock())

    async def _warnings(self, news: News) -> list[Fact]:
        found, silent = facts.warnings((await self._status.ask()).members)
        return news.of(WARNING, found, self._clock(), silent=silent)

    async def _store(self, news: News, found: Sequence[Fact]) -> bool:
        """Replicate the lines. If that fails, returns false, and the next check tries again."""
        state, now = self._relays.state, self._clock()
        last = state.journal[-1].time if state.journal else 0
        lines = lines_of(found, last, now)
        try:
            await propose(self._node, state, Command(journal=JournalLines(lines=lines)))
        except KingbusError as error:
            _log.debug("the journal is not replicated now", reason=str(error))
            await trio.sleep(LOOK_SECONDS)
            return False
        news.note(found, now)
        return True


def lines(held: Sequence[JournalLine], *, after: int, limit: int) -> list[replies.JournalData]:
    """The newest lines after the one with the id `after`, oldest first."""
    found = [line for line in held if line.time > after]
    return [
        replies.JournalData(
            id=line.time,
            time=schema.time_text(line.time / 1e6) or "",
            kind=line.kind,
            subject=line.subject,
            state=line.state,
            text=line.text,
        )
        for line in found[-limit:]
    ]
