"""At every member, offers the leader what this node's files say, where the log's note says something else."""

import json
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Final

import trio

from kingbus.admin.keys.cluster_key import ClusterKeyDistributor
from kingbus.base import log
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import FileNote
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.security.secrets import ClusterKeyring
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.daemon.configured.file_changes import FileChanges, Standing
from kingbus.daemon.configured.node_files import FileWatcher, NodeFiles
from kingbus.daemon.configured.statements import Note, Statement
from kingbus.daemon.configured.topic import Topic
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.transport.transport import Transport

_log = log.get_logger("daemon")

OFFER_RPC_METHOD: Final = "file-offer"
LOOK_SECONDS: Final = 1.0
OFFER_SECONDS: Final = 3.0
"""How often an offer is repeated, and how long its answer may take."""
QUIET_SECONDS: Final = 180.0
"""How long a change may wait without a warning. Kubernetes updates the pods' files up to two minutes apart."""


@dataclass(slots=True, kw_only=True)
class _Offer:
    statement: Statement
    since: float
    sent: float = -math.inf
    standing: Standing = field(default_factory=Standing)


class FileOffers:
    """Watches this node's files, and offers their changes. It sends nothing while they agree with the notes.

    `on_look` is called at each look, before the topics describe the files.
    """

    def __init__(
        self,
        watcher: FileWatcher,
        topics: Sequence[Topic],
        *,
        on_look: Callable[[NodeFiles], None],
        node: RaftDriver,
        relays: RelayStateMachine,
        keys: ClusterKeyDistributor,
        transport: Transport,
        runner: BlockingCallRunner,
    ) -> None:
        self.watcher = watcher
        self.changes = FileChanges(topics, node=node, relays=relays, keys=keys)
        self._topics = topics
        self._on_look = on_look
        self._node = node
        self._relays = relays
        self._keys = keys
        self._transport = transport
        self._runner = runner
        self._offers: dict[str, _Offer] = {}
        self._statements: Mapping[str, Statement] = {}
        self._opened: tuple[object, object, Mapping[str, Note]] = None, None, {}
        transport.register(OFFER_RPC_METHOD, self._handle_offer)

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
            if not self.watcher.is_idle and await self._runner(self.watcher.look) and self.watcher.files:
                for fault in self.watcher.files.faults:
                    _log.warning(fault)
            if (files := self.watcher.files) is not None:
                self._on_look(files)
                noted = self._relays.state.file_notes.keys()
                self._statements = {
                    subject: each for topic in self._topics for subject, each in topic.describe(files, noted).items()
                }
                if self._keys.secret is not None and self._node.leader_id:
                    await self._offer_differences(self._keys.secret)
            await trio.sleep_until(next_aligned_wakeup_time(LOOK_SECONDS))

    def _read_note(self, subject: str) -> Note:
        stored: Mapping[str, FileNote] = self._relays.state.file_notes
        keys = self._keys.secret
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
        if self._node.leader_id == self._node.member_id:
            return self.changes.take_offer(self._node.member_id, subject, statement)
        body = json.dumps([subject, statement and statement.encode(keys)]).encode()
        try:
            reply = await self._transport.call(
                self._node.leader_id, OFFER_RPC_METHOD, body, timeout=OFFER_SECONDS, repeatable=True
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
            statement = sent and Statement.decode(sent, await self._keys.wait_for_cluster_key())
            standing = self.changes.take_offer(caller, subject, statement)
        except ValueError, KeyError, TypeError:
            standing = Standing(obstacle="the leader cannot read it")
        except KingbusError as error:
            standing = Standing(obstacle=error.explain())
        return json.dumps(asdict(standing)).encode()
