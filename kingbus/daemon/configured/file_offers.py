"""Brings changes of the members' files into the log.

At every member, `FileOffers` offers the leader what this node's files say, where the log's note says something else. At
the leader, `FileChanges` applies what a majority of the voters' files say, and notes it in the log. `Topic` is what a
part of the configuration provides, so that changes of the files are applied to it.
"""

import json
import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, asdict, dataclass, field, replace
from typing import Final, Protocol

import trio

from kingbus.admin.api.errors import UnavailableError, status_of
from kingbus.admin.common.proposals import propose
from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.base import log
from kingbus.base.backoff import ExponentialBackoff
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import Command, FileNote
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.daemon.configured.node_files import FileWatcher, NodeFiles
from kingbus.daemon.configured.statements import (
    Change,
    History,
    Note,
    Statement,
    digest,
    find_agreed,
    list_supporters,
    name_history,
)
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.transport.transport import Transport

OFFER_LIFE_SECONDS: Final = 15.0
"""How long an offer counts that its member does not repeat."""
RETRY_SECONDS_MIN: Final = 5.0
APPLY_SECONDS_MAX: Final = 180.0

_log = log.get_logger("daemon")

OFFER_RPC_METHOD: Final = "file-offer"
LOOK_SECONDS: Final = 1.0
OFFER_SECONDS: Final = 3.0
"""How often an offer is repeated, and how long its answer may take."""
QUIET_SECONDS: Final = 180.0
"""How long a change may wait without a warning. Kubernetes updates the pods' files up to two minutes apart."""


class Topic(Protocol):
    """One kind of subject, such as the users. `describe` runs at every member, and the other methods at the leader."""

    retry_seconds_max: float
    """The longest pause before a refused change is tried again."""
    history_keys: Collection[str]
    """The keys whose earlier values are remembered, for `Change.outdated`."""

    def owns(self, subject: str) -> bool:
        """Tell whether the subject is of this kind."""

    def describe(self, files: NodeFiles, noted: Collection[str]) -> Mapping[str, Statement]:
        """Return what the files say, by subject, without what is unknown. `noted` has the subjects with a note."""

    def held(self, subject: str) -> str:
        """Return a text for what the log holds. If it changes after a refusal, the refused change is given up."""

    async def may_retry(self, subject: str) -> bool:
        """Tell whether it is safe to try a refused change again now."""

    async def apply(self, subject: str, change: Change) -> None:
        """Apply a change, which may come twice. Raise a KingbusError to refuse it; one with status 503 postpones it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Standing:
    """The leader's answer to an offer: why it is not applied yet."""

    refusal: str = ""
    obstacle: str = ""
    """A reason that ordinarily passes, such as the other members' older files."""


@dataclass(slots=True, kw_only=True)
class _Offer:
    statement: Statement
    since: float
    sent: float = -math.inf
    standing: Standing = field(default_factory=Standing)


@dataclass(eq=False, repr=False)
class FileOffers:
    """Watches this node's files, and offers their changes. It sends nothing while they agree with the notes.

    `on_look` is called at each look, before the topics describe the files.
    """

    watcher: FileWatcher
    topics: Sequence[Topic]
    _: KW_ONLY
    on_look: Callable[[NodeFiles], None]
    node: RaftDriver
    relays: RelayStateMachine
    keys: ClusterKeyDistributor
    transport: Transport
    runner: BlockingCallRunner

    def __post_init__(self) -> None:
        self.changes = FileChanges(self.topics, node=self.node, relays=self.relays, keys=self.keys)
        self._offers: dict[str, _Offer] = {}
        self._statements: Mapping[str, Statement] = {}
        self._opened: tuple[object, object, Mapping[str, Note]] = None, None, {}
        self.transport.register(OFFER_RPC_METHOD, self._handle_offer)

    def is_settled(self, subject: str) -> bool | None:
        """Tell whether the log has noted what this node's files say about a subject. None if they say nothing."""
        statement = self._statements.get(subject)
        return None if statement is None else self._read_note(subject).is_settled_for(statement)

    def problems(self) -> Iterator[Problem]:
        """Yield the unusable files, the refused changes, and the changes that have waited for long."""
        if self.watcher.files is not None:
            yield from self.watcher.files.problems()
        for subject, offer in self._offers.items():
            if self.is_settled(subject) is not False:
                continue
            if refusal := offer.standing.refusal:
                text = f"{subject}: the change in the files was refused: {refusal}"
                action = "correct the files, or remove the reason of the refusal; the change is tried again"
            elif offer.standing.obstacle and trio.current_time() > offer.since + QUIET_SECONDS:
                text = f"{subject}: what this member's files say is not applied: {offer.standing.obstacle}"
                action = "give every member the same files and the same version of kingbus"
            else:
                continue
            yield Problem(code=ProblemCode.MEMBER_WARNS, text=text, action=action)

    async def run(self) -> None:
        while True:
            if not self.watcher.is_idle and await self.runner(self.watcher.look) and self.watcher.files:
                for fault in self.watcher.files.faults:
                    _log.warning(fault)
            if (files := self.watcher.files) is not None:
                self.on_look(files)
                noted = self.relays.state.file_notes.keys()
                self._statements = {
                    subject: each for topic in self.topics for subject, each in topic.describe(files, noted).items()
                }
                if self.keys.secret is not None and self.node.leader_id:
                    await self._offer_differences(self.keys.secret)
            await trio.sleep_until(next_aligned_wakeup_time(LOOK_SECONDS))

    def _read_note(self, subject: str) -> Note:
        stored: Mapping[str, FileNote] = self.relays.state.file_notes
        keys = self.keys.secret
        if keys is not None and (self._opened[0] is not stored or self._opened[1] is not keys):
            self._opened = stored, keys, {name: Note.open(each, keys) for name, each in stored.items()}
        return self._opened[2].get(subject, Note())

    async def _offer_differences(self, keys: ClusterKeyring) -> None:
        now = trio.current_time()
        for subject in sorted({*self._statements, *self._offers}):
            statement, offer = self._statements.get(subject), self._offers.get(subject)
            if statement is None or self.is_settled(subject):
                # Take back an offer at once: a typo that was corrected here must not find a majority later.
                if offer is not None and await self._send(subject, None, keys) is not None:
                    del self._offers[subject]
                continue
            if offer is None or offer.statement != statement:
                offer = self._offers[subject] = _Offer(statement=statement, since=now)
            if now + LOOK_SECONDS / 2 >= offer.sent + OFFER_SECONDS:
                offer.sent = now
                if (standing := await self._send(subject, statement, keys)) is None:
                    return
                offer.standing = standing

    async def _send(self, subject: str, statement: Statement | None, keys: ClusterKeyring) -> Standing | None:
        """Send an offer, or take it back. Return None if the leader does not answer."""
        if self.node.leader_id == self.node.member_id:
            return self.changes.take_offer(self.node.member_id, subject, statement)
        body = json.dumps([subject, statement and statement.encode(keys)]).encode()
        try:
            reply = await self.transport.call(
                self.node.leader_id, OFFER_RPC_METHOD, body, timeout=OFFER_SECONDS, repeatable=True
            )
        except KingbusError:
            return None
        if reply.status != 200:
            return None
        answer = json.loads(reply.body)
        return Standing(refusal=answer["refusal"], obstacle=answer["obstacle"])

    async def _handle_offer(self, caller: int, body: bytes) -> bytes:
        try:
            subject, sent = json.loads(body)
            statement = sent and Statement.decode(sent, await self.keys.wait_for_cluster_key())
            standing = self.changes.take_offer(caller, subject, statement)
        except ValueError, KeyError, TypeError:
            standing = Standing(obstacle="the leader cannot read it")
        except KingbusError as error:
            standing = Standing(obstacle=error.explain())
        return json.dumps(asdict(standing)).encode()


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


@dataclass(eq=False, repr=False)
class FileChanges:
    """Counts the members' offers. They are only in memory, since members repeat them until the note agrees."""

    topics: Sequence[Topic]
    _: KW_ONLY
    node: RaftDriver
    relays: RelayStateMachine
    keys: ClusterKeyDistributor

    def __post_init__(self) -> None:
        self._matters: dict[str, _Matter] = {}
        self._nursery: trio.Nursery | None = None
        self._writing = trio.Lock()

    async def run(self) -> None:
        """Work on offers while this node leads, each subject in its own task, since a server may be slow to answer."""
        while True:
            term = await self.node.leadership.wait_ready()
            async with trio.open_nursery() as nursery:
                self._nursery, self._matters = nursery, {}
                try:
                    await self.node.leadership.wait_lost(term)
                finally:
                    self._nursery = None
                nursery.cancel_scope.cancel()

    def take_offer(self, member: int, subject: str, statement: Statement | None) -> Standing:
        """Count an offer, and begin to apply it if it has a majority. None takes the member's offer back."""
        if statement is None:
            self._matters.get(subject, _Matter()).offers.pop(member, None)
            return Standing()
        topic = next((each for each in self.topics if each.owns(subject)), None)
        if self._nursery is None or topic is None:
            return Standing(obstacle="the leader does not take it")
        matter = self._matters.setdefault(subject, _Matter())
        matter.offers[member] = statement, trio.current_time()
        offers, voters = matter.list_fresh(), self.node.cluster.voters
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
                supporters = list_supporters(statement, matter.list_fresh(), self.node.cluster.voters)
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
        keys, notes = await self.keys.wait_for_cluster_key(), self.relays.state.file_notes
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
            sealed = note.seal(subject, await self.keys.wait_for_cluster_key())
            await propose(self.node, self.relays.state, Command(file_note=sealed))

    async def reseal_notes(self) -> None:
        """During a key rotation, seal the notes with the new cluster key."""
        async with self._writing:
            keys = await self.keys.wait_for_cluster_key()
            for subject, stored in self.relays.state.file_notes.items():
                if stored.content.key_id != keys.key_id:
                    sealed = Note.open(stored, keys).seal(subject, keys)
                    await propose(self.node, self.relays.state, Command(file_note=sealed))
