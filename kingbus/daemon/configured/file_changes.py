"""At the leader, applies what a majority of the voters' files say, and notes it in the log."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

import trio

from kingbus.admin.api.errors import UnavailableError, status_of
from kingbus.admin.common.proposals import propose
from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.base import log
from kingbus.base.backoff import ExponentialBackoff
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import Command
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.daemon.configured.history import History, name_history
from kingbus.daemon.configured.statements import Note, Statement, digest, find_agreed, list_supporters
from kingbus.daemon.configured.topic import Topic
from kingbus.relay.log.relays import RelayStateMachine

_log = log.get_logger("daemon")

OFFER_LIFE_SECONDS: Final = 15.0
"""How long an offer counts that its member does not repeat."""
RETRY_SECONDS_MIN: Final = 5.0
APPLY_SECONDS_MAX: Final = 180.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Standing:
    """The leader's answer to an offer: why it is not applied yet."""

    refusal: str = ""
    obstacle: str = ""
    """A reason that ordinarily passes, such as the other members' older files."""


@dataclass(slots=True, kw_only=True)
class _Attempt:
    """The tries of one agreed statement."""

    digests: Mapping[str, str]
    backoff: ExponentialBackoff
    next_try: float = -math.inf
    standing: Standing = Standing()


@dataclass(slots=True, kw_only=True)
class _Matter:
    """The offers for one subject, each with its time."""

    offers: dict[int, tuple[Statement, float]] = field(default_factory=dict)
    attempt: _Attempt | None = None
    is_busy: bool = False

    def list_fresh(self) -> dict[int, Statement]:
        oldest = trio.current_time() - OFFER_LIFE_SECONDS
        return {member: statement for member, (statement, time) in self.offers.items() if time >= oldest}


class FileChanges:
    """Counts the members' offers. They are only in memory, since members repeat them until the note agrees."""

    def __init__(
        self, topics: Sequence[Topic], *, node: RaftDriver, relays: RelayStateMachine, keys: ClusterKeyDistributor
    ) -> None:
        self._topics = topics
        self._node = node
        self._relays = relays
        self._keys = keys
        self._matters: dict[str, _Matter] = {}
        self._nursery: trio.Nursery | None = None
        self._writing = trio.Lock()

    async def run(self) -> None:
        """Work on offers while this node leads, each subject in its own task, since a server may be slow to answer."""
        while True:
            term = await self._node.leadership.wait_ready()
            async with trio.open_nursery() as nursery:
                self._nursery, self._matters = nursery, {}
                try:
                    await self._node.leadership.wait_lost(term)
                finally:
                    self._nursery = None
                nursery.cancel_scope.cancel()

    def take_offer(self, member: int, subject: str, statement: Statement | None) -> Standing:
        """Count an offer, and begin to apply it if it has a majority. None takes the member's offer back."""
        if statement is None:
            self._matters.get(subject, _Matter()).offers.pop(member, None)
            return Standing()
        topic = next((each for each in self._topics if each.owns(subject)), None)
        if self._nursery is None or topic is None:
            return Standing(obstacle="the leader does not take it")
        matter = self._matters.setdefault(subject, _Matter())
        matter.offers[member] = statement, trio.current_time()
        offers, voters = matter.list_fresh(), self._node.cluster.voters
        agreed = find_agreed(offers, voters)
        if agreed is not None and not matter.is_busy:
            if matter.attempt is None or matter.attempt.digests != agreed.digests:
                backoff = ExponentialBackoff(RETRY_SECONDS_MIN, topic.retry_seconds_max)
                matter.attempt = _Attempt(digests=agreed.digests, backoff=backoff)
            matter.is_busy = True
            self._nursery.start_soon(self._work, topic, subject, agreed, matter)
        if agreed is None or agreed.digests != statement.digests:
            count = len(list_supporters(statement, offers, voters))
            return Standing(obstacle=f"the files of only {count} of {len(voters)} voters say the same")
        attempt = matter.attempt
        return attempt.standing if attempt is not None and attempt.digests == agreed.digests else Standing()

    async def _work(self, topic: Topic, subject: str, statement: Statement, matter: _Matter) -> None:
        attempt = matter.attempt
        assert attempt is not None
        try:
            with trio.move_on_after(APPLY_SECONDS_MAX) as timeout:
                supporters = list_supporters(statement, matter.list_fresh(), self._node.cluster.voters)
                if await self._settle(topic, subject, statement, attempt, supporters):
                    del self._matters[subject]
            if timeout.cancelled_caught:
                attempt.standing = Standing(obstacle="applying it takes too long")
        except KingbusError as error:
            attempt.standing = replace(attempt.standing, obstacle=error.explain())
        finally:
            matter.is_busy = False

    async def _settle(
        self, topic: Topic, subject: str, statement: Statement, attempt: _Attempt, supporters: Sequence[int]
    ) -> bool:
        """Apply an agreed statement if that is due, and tell whether the log has noted it."""
        keys, notes = await self._keys.wait_for_cluster_key(), self._relays.state.file_notes
        note = Note.open(notes.get(subject), keys)
        history = History.from_note(Note.open(notes.get(name_history(subject)), keys))
        held = digest(topic.held(subject))
        if note.is_overtaken(statement, held):
            _log.info("a refused change of the files is given up, because the log has changed since", subject=subject)
        elif note.said != statement.digests or (note.refused is not None and not note.said):
            if trio.current_time() < attempt.next_try:
                return False
            if attempt.standing.refusal and not await topic.may_retry(subject):
                return False
            try:
                outdated = history.list_outdated(statement.digests, supporters)
                await topic.apply(subject, replace(note.change_to(statement), outdated=outdated))
            except KingbusError as error:
                if status_of(error) == UnavailableError.http_status:
                    raise
                self._record_refusal(subject, attempt, error)
                if note.refused != statement.digests:
                    await self._write(subject, Note(said=note.said, refused=statement.digests, refused_over=held))
                return False
        if topic.history_keys and note.said != statement.digests:
            history = history.extend((note.said, statement.digests), topic.history_keys, supporters)
            await self._write(name_history(subject), history.to_note())
        if not note.is_settled_for(statement):
            await self._write(subject, Note(said=statement.digests))
        return True

    @staticmethod
    def _record_refusal(subject: str, attempt: _Attempt, error: KingbusError) -> None:
        if error.explain() != attempt.standing.refusal:
            _log.warning("a change of the files is refused", subject=subject, reason=error.explain())
        attempt.standing = Standing(refusal=error.explain())
        attempt.next_try = trio.current_time() + attempt.backoff.next_delay()

    async def _write(self, subject: str, note: Note) -> None:
        async with self._writing:
            sealed = note.seal(subject, await self._keys.wait_for_cluster_key())
            await propose(self._node, self._relays.state, Command(file_note=sealed))

    async def reseal_notes(self) -> None:
        """During a key rotation, seal the notes with the new cluster key."""
        async with self._writing:
            keys = await self._keys.wait_for_cluster_key()
            for subject, stored in self._relays.state.file_notes.items():
                if stored.content.key_id != keys.key_id:
                    sealed = Note.open(stored, keys).seal(subject, keys)
                    await propose(self._node, self._relays.state, Command(file_note=sealed))
