"""Compares this node's log with each member's, when that member connects and now and then afterwards.

Members whose logs differ exchange nothing but further comparisons. A node that differs from a voter serves replicas
only if a majority has its log. Otherwise it records the differences in its directory, so that they outlast a restart.

Members describe their logs to each other in a form that does not depend on the version of kingbus, or on how the log is
stored.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import KW_ONLY, dataclass, field
from hashlib import sha256
from math import inf
from typing import Final

import trio
from google.protobuf.message import DecodeError

from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.pb.peer_pb2 import ChannelGtids, EntryHash, LogDifference, LogDifferences, LogSummary
from kingbus.base.problems import Problem
from kingbus.base.tasks import BroadcastNotification
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.cluster.node.status import NodeStatus
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.layout import LOG_DIFFERENCES_FILE
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.daemon.comparison.judgement import (
    Side,
    describe_difference,
    find_difference,
    is_majority,
    may_serve,
    revise,
)
from kingbus.mysql.protocol.errors import MySQLError, log_differs_error
from kingbus.raft.errors import RaftError
from kingbus.raft.types import Entry, EntryType
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.transport.errors import CallRefusedError, HelloRefusedError, TransportError
from kingbus.transport.transport import Transport

COMPARE_RPC_METHOD: Final = "compare-logs"
COMPARE_RPC_SECONDS_MAX: Final = 5.0
READ_SECONDS_MAX: Final = 3.0
ROUTINE_SECONDS: Final = 30.0
WATCHFUL_SECONDS: Final = 2.0
"""The pause between comparisons while a member differs, or has not caught up since it connected."""
RETRY_SECONDS: Final = 0.1
_log = get_logger("daemon")

HASHED_ENTRIES_MAX: Final = 16
"""One entry is not enough, because a new leader's empty entry or a repeated command may be equal in different logs."""
HASHED_BYTES: Final = 256 << 10
GTID_INTERVALS_MAX: Final = 4000
"""Sets beyond this total are left out, so that a summary fits into one reply."""


@dataclass(slots=True)
class _Peer:
    due: trio.Event = field(default_factory=trio.Event)
    connections: int = 0
    was_asked: bool = False
    answered_at: float = -inf
    knows_this_node: bool = True
    """False if the member takes no question from this node, which was added after the end of the member's log."""
    leader: int = 0
    final_index: float = inf
    """The end of the longer log when the member connected. Once both have committed it, Raft keeps them equal."""


@dataclass(eq=False, repr=False)
class LogComparer:
    """Compares logs while `run` runs. Without it, the messages of a member that connects never reach Raft."""

    directory: DataDirectory
    _: KW_ONLY
    node: RaftDriver
    transport: Transport
    store: RaftLogStore
    relays: RelayStateMachine

    def __post_init__(self) -> None:
        self._reader = BlockingCallRunner(4, abandoned=True)
        self._writer = BlockingCallRunner(1)
        self._peers: defaultdict[int, _Peer] = defaultdict(_Peer)
        self._connected = BroadcastNotification()
        self._dumps: set[trio.CancelScope] = set()
        self._differences = self._load()
        self._saved = set(self._differences)
        self._saving = trio.Lock()
        self._serves = not self._differences
        self.node.senders.on_held = lambda member_id: self._peers[member_id].due.set()
        self.transport.watch_connections(self._note_connection)
        self.transport.refuse_other_logs(self._differences)
        self.transport.register(COMPARE_RPC_METHOD, self._answer, other_logs=True)

    async def run(self) -> None:
        watched: set[int] = set()

        async def watch(member_id: int) -> None:
            await self._watch(member_id)
            watched.remove(member_id)

        async with trio.open_nursery() as nursery:
            while True:
                for member_id in {*self.transport.peer_names(), *self._differences} - watched:
                    watched.add(member_id)
                    nursery.start_soon(watch, member_id)
                await self._connected.wait_for_notification()

    def refusal(self) -> MySQLError | None:
        """Return the error for a client that connects now. Only a failed connection makes a replica move on."""
        return None if self._serves else log_differs_error()

    @contextmanager
    def serving(self) -> Iterator[None]:
        """Run a dump. Raises MySQLError as soon as this node may serve no replica."""
        if not self._serves:
            raise log_differs_error()
        with trio.CancelScope() as scope:
            self._dumps.add(scope)
            try:
                yield
            finally:
                self._dumps.remove(scope)
        if scope.cancelled_caught:
            raise log_differs_error()

    def problems(self) -> Iterator[Problem]:
        """Yield a problem for each other log."""
        groups: list[tuple[LogSummary, set[int]]] = []
        for member_id, found in sorted(self._differences.items(), key=lambda each: -each[1].other.applied):
            group = next((ids for log, ids in groups if not find_difference(found.other, log)), None)
            if group is None:
                groups.append((found.other, {member_id}))
            else:
                group.add(member_id)
        for log, members in groups:
            yield describe_difference(self._side(self._summarize(), self._alike()), self._side(log, members))

    def _side(self, log: LogSummary, members: set[int]) -> Side:
        cluster, attributes = self.node.cluster, self.relays.state.members
        names = {each.id: each.name for each in cluster}
        urls = (url for each in sorted(members) if each in attributes for url in attributes[each].admin_urls)
        return Side(
            names=[names.get(each, f"{each:x}") for each in members],
            log=log,
            is_majority=is_majority(members, cluster.voters),
            admin_url=next(urls, ""),
        )

    # --- comparing ---

    def _note_connection(self, member_id: int) -> None:
        if member_id in self._differences:
            return
        peer = self._peers[member_id]
        peer.connections += 1
        peer.final_index = inf
        peer.due.set()
        if not self.node.senders.is_held(member_id):
            self.node.senders.hold(member_id)
        self._connected.notify_all_waiters()

    async def _watch(self, member_id: int) -> None:
        peer, gate, retry = self._peers[member_id], self.node.senders, RETRY_SECONDS
        while member_id not in self.node.cluster.removed and (
            member_id in self._differences or member_id in self.transport.peer_names()
        ):
            peer.due = trio.Event()
            await self._compare(member_id, peer)
            peer.was_asked = True
            await self._decide_on_serving()
            if gate.is_held(member_id) and member_id not in self._differences:
                pause, retry = retry, min(2 * retry, WATCHFUL_SECONDS)
            else:
                is_watchful = self._differences or member_id in gate.watched
                pause, retry = WATCHFUL_SECONDS if is_watchful else ROUTINE_SECONDS, RETRY_SECONDS
            with trio.move_on_after(pause):
                await peer.due.wait()
        self._record(member_id, None)
        del self._peers[member_id]
        gate.watched.pop(member_id, None)
        await self._decide_on_serving()

    async def _compare(self, member_id: int, peer: _Peer) -> None:
        gate = self.node.senders
        connections, term, is_final = peer.connections, gate.leader_term(member_id), False
        try:
            summaries = await self._exchange(member_id)
        except HelloRefusedError:
            # The member may need the log to accept this node's certificate again, or the other way round.
            pass
        except TransportError, DecodeError, trio.TooSlowError:
            if self._serves and member_id not in self.node.cluster:
                # It was added in the other log only, so no removal will ever end the difference.
                self._record(member_id, None)
            if not self._is_still_connected(member_id, since=peer.answered_at):
                return
        else:
            peer.answered_at = trio.current_time()
            if summaries is None:
                is_final = True
            else:
                own, other = summaries
                self._record(member_id, revise(self._differences.get(member_id), own, other))
                peer.leader, term = other.leader, max(term, other.term if other.leads else 0)
                if connections == peer.connections:
                    peer.final_index = min(peer.final_index, max(own.last_index, other.last_index))
                is_final = min(own.committed, other.committed) >= peer.final_index
        if connections == peer.connections and member_id not in self._differences:
            gate.release(member_id, term=term, is_final=is_final)

    def _is_still_connected(self, member_id: int, *, since: float) -> bool:
        """Return whether the connections to the member are that old, so that it still has the log of that time."""
        facts = self.transport.facts(member_id)
        return facts is not None and facts.connected_since is not None and facts.connected_since <= since

    async def _exchange(self, member_id: int) -> tuple[LogSummary, LogSummary] | None:
        """Return this node's summary and the member's, or None if the member does not know this node."""
        own = self._summarize()
        question = LogSummary(stored_index=own.stored_index, committed=own.committed)
        if self._has_proof(member_id):
            question.CopyFrom(own)
            question.has_found_difference = True
        reply = await self.transport.call(
            member_id, COMPARE_RPC_METHOD, question.SerializeToString(), COMPARE_RPC_SECONDS_MAX
        )
        self._peers[member_id].knows_this_node = reply.status != 403
        if reply.status == 403:
            return None
        if reply.status != 200:
            raise CallRefusedError(reply.status, reply.message)
        other = LogSummary.FromString(reply.body)
        await self._add_hashes(own, other)
        return own, other

    async def _answer(self, caller: int, body: bytes) -> bytes:
        question, own = LogSummary.FromString(body), self._summarize()
        if question.has_found_difference and caller not in self._differences:
            self._peers[caller].due.set()
            if not self._peers[caller].knows_this_node:
                self._record(caller, LogDifference(kind=LogDifference.REPORTED, other=question))
        await self._add_hashes(own, question)
        own.has_found_difference = self._has_proof(caller)
        return own.SerializeToString()

    def _has_proof(self, member_id: int) -> bool:
        return member_id in self._differences and self._differences[member_id].kind != LogDifference.REPORTED

    def _summarize(self) -> LogSummary:
        return summarize(self.node.status(), self.store, self.relays, self.transport.log_id())

    async def _add_hashes(self, own: LogSummary, other: LogSummary) -> None:
        ends = sorted({min(own.committed, other.committed), min(own.stored_index, other.stored_index)})
        with trio.fail_after(READ_SECONDS_MAX):
            own.entries.extend(await self._reader(hash_entries_up_to, self.store, ends))

    # --- acting ---

    def _record(self, member_id: int, found: LogDifference | None) -> None:
        known = self._differences.pop(member_id, None)
        if found is not None:
            self._differences[member_id] = found
        if (known is None) == (found is None):
            return
        name = self.transport.peer_names().get(member_id, f"{member_id:x}")
        if found is None:
            _log.info("the member with another log is gone, or has this log again", member=name)
        else:
            proof = LogDifference.Kind.Name(found.kind).lower()
            _log.error("the logs differ", member=name, proof=proof, hint="kingbus status says which log has what")
            self.node.senders.hold(member_id)
            for other_id, peer in self._peers.items():
                if not self._is_still_connected(other_id, since=peer.answered_at):
                    # That member may have been rolled back too since it answered.
                    peer.answered_at, peer.was_asked = -inf, False
        self.transport.refuse_other_logs(self._differences)
        for peer in self._peers.values():
            peer.due.set()

    def _alike(self) -> set[int]:
        """Return this node and the members that have answered, and neither have nor follow another log."""
        return {self.node.member_id} | {
            member_id
            for member_id, peer in self._peers.items()
            if peer.answered_at > -inf
            and peer.knows_this_node
            and not {member_id, peer.leader} & self._differences.keys()
        }

    async def _decide_on_serving(self) -> None:
        alike = self._alike()
        if self._serves:
            # A healthy node that starts must not send its replicas away because the odd member answered first.
            alike |= {member_id for member_id, peer in self._peers.items() if not peer.was_asked}
        self._serves = may_serve(voters=self.node.cluster.voters, alike=alike, differing=self._differences)
        if not self._serves:
            for scope in self._dumps:
                scope.cancel()
        kept = {} if self._serves else dict(self._differences)
        async with self._saving:
            if kept.keys() != self._saved:
                # After a failure, such as a full disk, the next comparison tries again.
                with suppress(StorageError, OSError):
                    await self._writer(self._save, kept)
                    self._saved = set(kept)

    def _save(self, differences: dict[int, LogDifference]) -> None:
        if differences:
            record = LogDifferences(cluster_id=self.node.cluster.cluster_id, members=differences)
            self.directory.write_file(LOG_DIFFERENCES_FILE, record.SerializeToString())
        else:
            (self.directory.path / LOG_DIFFERENCES_FILE).unlink(missing_ok=True)

    def _load(self) -> dict[int, LogDifference]:
        try:
            record = LogDifferences.FromString((self.directory.path / LOG_DIFFERENCES_FILE).read_bytes())
        except OSError, DecodeError:
            return {}
        # `storage recover` gives the cluster a new id, and so makes this log the right one.
        return dict(record.members) if record.cluster_id == self.node.cluster.cluster_id else {}


def summarize(status: NodeStatus, store: RaftLogStore, relays: RelayStateMachine, log_id: int) -> LogSummary:
    """Describe this node's log as of now, without hashes of entries."""
    # Raft's own commit index may cover stored entries that a pending write is about to replace.
    committed = min(max(status.applied, store.initial_state()[0].commit), store.last_index())
    summary = LogSummary(
        log_id=log_id,
        term=status.term,
        leader=status.leader_id,
        leads=status.role == "leader",
        last_index=status.last_index,
        stored_index=store.last_index(),
        committed=committed,
        applied=relays.applied_index,
    )
    if status.is_installing:
        summary.committed = summary.stored_index = 0
        return summary
    with suppress(KingbusError, RaftError):
        summary.committed_term = store.term(committed)
    room = GTID_INTERVALS_MAX
    summary.has_all_gtids = True
    for name, channel in {"": relays.default, **relays.named}.items():
        state = channel.state
        if not state.files:
            # Until the first file, a new start position may replace the executed set. Afterwards the set only grows.
            continue
        room -= state.executed.interval_count + state.purged.interval_count
        if room < 0 or (state.source is not None and state.source.gtid_mode not in {"", "ON"}):
            summary.has_all_gtids = False
            continue
        stored = state.executed.subtract(state.purged).subtract(state.accepted_lost_gtids)
        summary.channels.append(
            ChannelGtids(number=state.channel, name=name, executed=state.executed.encode(), stored=stored.encode())
        )
    return summary


def hash_entry(entry: Entry) -> EntryHash:
    # Each founder writes the first membership entries from its own configuration, so their bytes may differ.
    data = entry.data if entry.type is EntryType.NORMAL else b"members"
    # Not the entry's CRC32: that is blind to the content of a binlog event, which ends with its own CRC32.
    return EntryHash(index=entry.index, term=entry.term, sha256=sha256(data).digest())


def hash_entries_up_to(store: RaftLogStore, ends: Iterable[int]) -> list[EntryHash]:
    """Hash the last entries up to each of `ends`, as far as they are neither purged nor damaged. This call blocks."""
    found: dict[int, EntryHash] = {}
    for end in ends:
        size = 0
        with suppress(KingbusError, RaftError):
            for index in range(end, max(end - HASHED_ENTRIES_MAX, store.first_index() - 1), -1):
                if index not in found and size < HASHED_BYTES:
                    (entry,) = store.read(index, index + 1, HASHED_BYTES)
                    found[index] = hash_entry(entry)
                    size += len(entry.data)
    return list(found.values())
