"""One member: the production code of a whole process, over a simulated disk and network.

It is built as `kingbus.daemon` builds it: directory, database, an interrupted installation, the bootstrap decision,
log, relay, transport, node, receiver. What is left out is what speaks MySQL or HTTP to the outside: readers call
`run_binlog_dump` themselves, operators the node's methods. It ends by a kill at whatever await it stands, by an error
of its disk, or because it was removed.
"""

import random
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from kingbus.base.membership.cluster import Cluster
from kingbus.cluster.node.admission import Admission, Wait, WaitKind
from kingbus.cluster.node.bootstrap import (
    BootstrapConfig,
    BootstrapResult,
    choose_start_path,
    store_identity,
    write_member_removed_marker,
)
from kingbus.cluster.node.core import to_raft_conf_state
from kingbus.cluster.node.discovery import fetch_cluster_info, register_discovery_rpc_handlers
from kingbus.cluster.node.errors import BootstrapError, MemberRemovedError, RestartError
from kingbus.cluster.node.inquiry import Inquiry
from kingbus.cluster.node.machine import CommittedEntryBatch, FastPathComponents
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.cluster.node.restart_check import check_restart, draw_process_id
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.errors import FatalStorageError
from kingbus.cluster.storage.snapshot_files import (
    resume_snapshot_install,
    seed_empty_database_from_snapshot,
    write_log_start_snapshot_file,
)
from kingbus.cluster.storage.state_store import StateStore
from kingbus.raft.raw_node import RawNode
from kingbus.raft.ready import Role
from kingbus.raft.types import ConfState, Entry, EntryType, Message
from kingbus.relay.log.noting import EntryGroupSummaryBuilder
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.log.snapshots import RelaySnapshots
from kingbus.relay.source.host import ReceiverHost
from kingbus.relay.source.receiver import BinlogReceiver
from kingbus.transport.transport import Transport
from tests.simulation.nodes.clones import refuse_messages_of_clones
from tests.simulation.nodes.copies import Copies
from tests.simulation.nodes.disks import Disk, PowerLostError, VirtualRunner, WatchedLog
from tests.simulation.nodes.network import Wire
from tests.simulation.nodes.source_door import SourceDoor

if TYPE_CHECKING:
    from tests.simulation.nodes.world import World

RELAY_ID = 999
RELAY_UUID = "00000000-0000-0000-0000-000000000999"


class Identity:
    """Who the cluster is, for source and replicas."""

    server_id = RELAY_ID

    def reported(self, _source: str) -> tuple[str, int]:
        return "relay", 3306

    def server_id_of(self, _config: object) -> int:
        return RELAY_ID

    def server_uuid_of(self, _config: object) -> str:
        return RELAY_UUID


class WatchedTransport(Transport):
    """The real transport; shows each message as it leaves."""

    note: Callable[[Message], object]

    def send_one(self, message: Message) -> None:
        self.note(message)
        super().send_one(message)


class WatchedMachine:
    """The relay as the node's state machine; shows what was applied."""

    def __init__(self, member: Member) -> None:
        self._member = member

    @property
    def applied_index(self) -> int:
        return self._member.relay.applied_index

    @property
    def has_postponed(self) -> bool:
        return self._member.relay.has_postponed

    def run_one_postponed_task(self) -> None:
        self._member.relay.run_one_postponed_task()

    def try_apply_on_fast_path(self, entry: Entry) -> bool:
        if not self._member.chooses_fast_path() or not self._member.relay.try_apply_on_fast_path(entry):
            return False
        self._check_before([entry])
        self._check_after(CommittedEntryBatch(entries=[entry]))
        return True

    def deliver_fast_path_batches(self) -> None:
        self._member.relay.deliver_fast_path_batches()

    def flush_deferred_writes(self) -> None:
        self._member.relay.flush_deferred_writes()

    def has_readers(self) -> bool:
        return self._member.relay.has_readers()

    def apply(self, batch: CommittedEntryBatch) -> None:
        self._check_before(batch.entries)
        self._member.relay.apply(batch)
        self._check_after(batch)

    def _check_before(self, entries: Sequence[Entry]) -> None:
        member = self._member
        with member.world.watching():
            member.world.checks.check(member)
            for entry in entries:
                member.world.checks.note_applied(member, entry)

    def _check_after(self, batch: CommittedEntryBatch) -> None:
        member = self._member
        checks = member.world.checks
        with member.world.watching():
            checks.note_purges(member)
            checks.note_state(member)
            member.world.note_applied(member, batch.entries)
            for index, record in batch.members.items():
                cluster = Cluster.from_record(record)
                if cluster.index == index:
                    checks.note_configuration(member, index, to_raft_conf_state(cluster))


class _Rows:
    """The rows of a database, for the checks."""

    def __init__(self, database: StateStore) -> None:
        self._database = database

    @property
    def rows(self) -> dict[int, Any]:
        return dict(self._database.read_batch_metadata_rows(0, 0, 1 << 30))


class Member:
    """See the module; also what the checks of the first layer call a host."""

    node: RaftDriver
    relay: RelayStateMachine
    store: WatchedLog
    transport: WatchedTransport
    database: _Rows
    snapshots: RelaySnapshots

    def __init__(
        self, world: World, name: str, disk: Disk, *, initial: Sequence[tuple[str, Sequence[str]]], is_new: bool
    ) -> None:
        self.world = world
        self.name = name
        self.url = world.url(name)
        self.disk = disk
        self.id = 0
        """Known once it has begun."""
        self.initial = tuple(initial)
        self.is_new = is_new
        self.incarnation = 0
        self.is_up = self.is_removed = self.is_running = self.is_dead_machine = False
        self.slow_until = 0.0
        self.lost_leadership: dict[int, float] = {}
        self.terms_led: set[int] = set()
        """By the present process."""
        self._rng = random.Random(f"{name} of {world.seed}")
        self._runner = VirtualRunner(self._rng, self._call_seconds)
        self._nursery: trio.Nursery | None = None
        self._scope = trio.CancelScope()
        self._ended = trio.Event()
        self._began = trio.Event()
        self._door: Callable[[Wire], None] | None = None
        """Accepts connections while the process has no log yet."""
        self._power_goes = False

    def __repr__(self) -> str:
        return self.name

    # -- what the checks look at ----------------------------------------------------------------

    @property
    def core(self) -> RawNode:
        return self.node._raw

    @property
    def log(self) -> Any:
        return self.disk.durable

    @property
    def applied(self) -> int:
        return self.relay.applied_index

    @property
    def should_serve_replicas(self) -> bool:
        return self.is_running and not self.relay.default.is_installing

    # -- life -----------------------------------------------------------------------------------

    @property
    def may_start(self) -> bool:
        return not (self.is_up or self.is_removed)

    @property
    def listens(self) -> bool:
        return self.is_running or self._door is not None

    @property
    def leads(self) -> bool:
        return self.is_running and self.node.leadership.is_ready

    def start(self) -> None:
        """The process begins."""
        assert self.may_start
        self.incarnation += 1
        self.terms_led.clear()
        self.is_up, self.is_dead_machine, self._power_goes = True, False, False
        self._scope, self._ended = trio.CancelScope(), trio.Event()
        self.world.network.machine_began(self.name)
        self.world.nursery.start_soon(self._live)

    async def kill(self) -> None:
        """The process ends where it stands; what it has written is there."""
        await self._end(power=False)

    async def lose_power(self) -> None:
        """The machine ends: nobody is told, and what was not synced may be gone."""
        await self._end(power=self.disk.can_lose_power and self.disk.durable.last_index() > 0)

    async def _end(self, *, power: bool) -> None:
        if not self.is_up:
            return
        self._power_goes = power
        self.cut_off()
        self._scope.cancel()
        self._runner.kill()
        await self._ended.wait()

    def cut_off(self) -> None:
        self.is_running, self._door = False, None
        if self._power_goes:
            self.is_dead_machine = True
            self.world.network.machine_ended(self.name)
        else:
            self.world.network.process_ended(self.name)

    async def _live(self) -> None:
        error: BaseException | None = None
        try:
            with self._scope:
                self._copies = Copies(self, self._runner)
                await self._run()
                while self._copies.wants_reopening and not self.is_removed:
                    await self._reopen()
        except trio.Cancelled:
            self.disk.process_ended()  # the run is over
            raise
        except Exception as raised:  # noqa: BLE001  # it is judged below
            error = first_of(raised)
        if isinstance(error, PowerLostError):
            self._power_goes = True
        self.cut_off()
        self._nursery = None
        if self._power_goes:
            self.disk.lose_power()
        else:
            self.disk.process_ended()
        self.is_up = False
        self.world.note("ended", self.name, type(error).__name__ if error else "")
        self._ended.set()
        self._judge(error)

    async def _reopen(self) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        self._runner.kill()
        self.disk.process_ended()
        self.terms_led.clear()
        await self._runner(self._copies.replace_data_files)
        await self._run()

    def _judge(self, error: BaseException | None) -> None:
        """What a process may end with."""
        if error is None or isinstance(error, PowerLostError):
            return
        if isinstance(error, FatalStorageError) and "injected" in str(error):
            return
        if isinstance(error, MemberRemovedError):
            self.is_removed = True
            return
        if isinstance(error, BootstrapError) and not self.disk.durable.last_index():
            # It has not begun: the operator tries again.
            self.world.note("refused", self.name, str(error))
            return
        if isinstance(error, RestartError) and "move_member" in self.world.options.faults and "update" in error.hint:
            # Nobody has confirmed its new address, or it has not been given that address yet.
            self.world.note("refused", self.name, str(error))
            return
        self.world.fail(error)

    async def _run(self) -> None:
        """What is opened here is closed by the disk, however this ends."""
        world, disk, runner = self.world, self.disk, self._runner
        dial = world.network.dialler(self.name)
        directory: DataDirectory = await runner(disk.open_directory)
        database: StateStore = await runner(disk.open_database)
        if database.installing() is not None:
            assert directory.identity is not None
            await runner(self._finish_install, directory, database)
        if world.options.copy_entries and directory.has_log:
            with closing(disk.read_log()) as log:
                seed_empty_database_from_snapshot(directory, database, log)
        config = BootstrapConfig(name=self.name, peer_url=self.url, initial_cluster=self.initial, is_new=self.is_new)
        ask = partial(fetch_cluster_info, dial=dial)
        prepared = await choose_start_path(
            config, directory, members=database.members(), ask=ask, wait_for_admission=self._wait_for_admission
        )
        await store_identity(directory, prepared, runner)
        identity = prepared.identity
        if prepared.path == "start":
            await runner(disk.discard_torn)
        store = await runner(partial(disk.open_log, cluster_id=identity.cluster_id, member_id=identity.member_id))
        self.store = store
        process_id = draw_process_id(self._rng)
        if prepared.path == "restart" and "clone" in world.options.faults:
            hard_state, last_index = store.initial_state()[0], store.last_index()
            await check_restart(prepared, hard_state, last_index, process_id=process_id, ask=ask, dial=dial)
        relay = await runner(partial(RelayStateMachine.load, database=database, log=store, runner=runner))
        self.id = identity.member_id
        self.relay, self.database = relay, _Rows(database)
        self._noter = EntryGroupSummaryBuilder(relay.channels, database=database, log=store, may_write=lambda: True)
        kept = {"keep": partial(write_log_start_snapshot_file, directory)} if world.options.copy_entries else {}
        self.snapshots = RelaySnapshots(relays=relay, database=database, runner=runner, **kept)
        store.wrote = self._note_written
        store.was_cut = partial(world.note, "cut", self.name)
        self.transport = WatchedTransport(
            member_id=self.id,
            cluster=prepared.expected_membership or prepared.cluster,
            random=self._rng,
            wall_ns=lambda: int(world.clocks.read(self.name) * 1e9),
            dial=dial,
            process_id=process_id,
        )
        self.transport.note = self._note_sent
        self.node = RaftDriver(
            member_id=self.id,
            cluster=prepared.cluster,
            log=store,
            machine=WatchedMachine(self),
            transport=self.transport,
            random=self._rng,
            runner=runner,
            settings=world.options.settings(),
            bootstrap=prepared.bootstrap,
            foreseen=prepared.expected_membership,
            snapshots=self.snapshots,
            fast_path=FastPathComponents(WatchedMachine(self), runner),
        )
        self.transport.attach(self.node)
        refuse_messages_of_clones(self)
        register_discovery_rpc_handlers(self.transport, self.node, log_id=lambda: identity.log_id)
        self._watch_core()
        world.note("up", self.name, f"{prepared.path} {self.id:x} applied {relay.applied_index}")
        await self._serve(directory, database)

    async def _wait_for_admission(self, config, decision, identity) -> BootstrapResult:
        dial = self.world.network.dialler(self.name)
        admission = Admission(config, decision, identity, nonce=1 + self._rng.getrandbits(63))
        inquiry = Inquiry(admission, ask=partial(fetch_cluster_info, dial=dial), dial=dial)
        transport = Transport(member_id=0, cluster=Cluster(cluster_id=0), random=self._rng, dial=dial)
        inquiry.answer_at(transport)

        def judge(wait: Wait) -> None:
            assert wait.kind is not WaitKind.LOST, f"no disk is ever emptied, but {wait.text}"
            if wait.kind is WaitKind.UNLISTED and trio.current_time() > gives_up_at:
                raise BootstrapError(wait.text)  # the operator stops it

        gives_up_at = trio.current_time() + 10
        async with trio.open_nursery() as nursery:
            self._door = partial(nursery.start_soon, transport.accept)
            try:
                prepared = await inquiry.run(judge)
            finally:
                self._door = None
            nursery.cancel_scope.cancel()
        return prepared

    def _finish_install(self, directory: DataDirectory, database: StateStore) -> None:
        identity = directory.identity
        assert identity is not None
        store = self.disk.open_log(cluster_id=identity.cluster_id, member_id=identity.member_id)
        try:
            resume_snapshot_install(directory, database, store)
        finally:
            store.abandon()

    async def _serve(self, directory: DataDirectory, database: StateStore) -> None:
        receiver = BinlogReceiver(
            ReceiverHost(
                node=self.node,
                relay=self.relay.default,
                identity=Identity(),
                secret=lambda: None,
                random=self._rng,
                clock=partial(self.world.clocks.read, self.name),
                connect=SourceDoor(self).connect,
                batch_bytes=self.world.options.batch_bytes,
            )
        )
        self.receiver = receiver
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            await nursery.start(self.transport.run)
            nursery.start_soon(self.transport.raise_if_clone)
            if self.world.options.copy_entries:
                self._copies.start(nursery, database)
            self.is_running = True
            self._began.set()
            self._began = trio.Event()
            nursery.start_soon(receiver.run)
            nursery.start_soon(self._watch_leadership)
            nursery.start_soon(self._note_spans)
            if self.world.clocks.is_drawn:
                nursery.start_soon(self.world.clocks.keep_time, self, directory, self._runner)
            removed = await self.node.run()
            self.is_removed = True
            self.world.note("removed", self.name, f"told by {removed.told_by:x}")
            await self._runner(partial(write_member_removed_marker, directory, told_by=removed.told_by))
            nursery.cancel_scope.cancel()

    async def _note_spans(self) -> None:
        """Far more often than a node does, so that readers meet notes in short logs."""
        while True:
            await trio.sleep(0.2)
            await self._noter.step(rows_min=2)

    def accept(self, wire: Wire) -> None:
        """Somebody has dialled this member."""
        if self._door is not None:
            self._door(wire)
            return
        assert self._nursery is not None
        self._nursery.start_soon(self.transport.accept, wire)

    def spawn(self, task: Callable[..., Awaitable[object]], *arguments: Any) -> bool:
        """Run something that ends with this process; False when there is none."""
        if self._nursery is None or not self.is_running:
            return False
        self._nursery.start_soon(task, *arguments)
        return True

    def chooses_fast_path(self) -> bool:
        """Whether a step may take the fast path: never in some runs, always in others."""
        return self._rng.random() < (0.0, 0.5, 0.9, 1.0)[self.world.seed % 4]

    def _call_seconds(self) -> float:
        """The mean time of a blocking call, now."""
        options = self.world.options
        seconds = options.write_ms / 1000
        return seconds * 40 if trio.current_time() < self.slow_until else seconds

    # -- what is watched ------------------------------------------------------------------------

    def _watch_core(self) -> None:
        """Look at the core after each step that it takes."""
        raw, checks, world = self.node._raw, self.world.checks, self.world
        checks.note_start(self)
        seen = (raw.role, raw.term)

        def after(call: Callable[..., Any]) -> Callable[..., Any]:
            def watched(*arguments: Any, **named: Any) -> Any:
                nonlocal seen
                try:
                    return call(*arguments, **named)
                finally:
                    with world.watching():
                        checks.check(self)
                    if (raw.role, raw.term) != seen:
                        seen = (raw.role, raw.term)
                        if raw.role is Role.LEADER:
                            self.terms_led.add(raw.term)
                        world.note("role", self.name, f"{raw.role.name} in term {raw.term}")

            return watched

        for name in ("step", "tick", "campaign", "propose", "apply_conf_change"):
            setattr(raw, name, after(getattr(raw, name)))

        def perhaps(call: Callable[..., Any]) -> Callable[..., Any]:
            return lambda *arguments: call(*arguments) if self.chooses_fast_path() else None

        for name in ("propose", "append", "acknowledge", "heartbeat", "heartbeat_response"):
            setattr(raw.steady, name, perhaps(after(getattr(raw.steady, name))))
        raw.steady.written = after(raw.steady.written)
        forget_leader = raw.forget_leader

        def give_up_leader() -> None:
            world.note("gives up", self.name, f"the leader of term {raw.term}")
            leader = world.hosts[raw.leader_id]
            with world.watching():
                assert not leader.is_running or raw.term not in leader.terms_led, (
                    f"{self} gives up its leader {leader}, whose process has not ended"
                )
            forget_leader()

        raw.forget_leader = give_up_leader

    def _note_sent(self, message: Message) -> None:
        world = self.world
        world.note_message(self, message)
        with world.watching():
            world.checks.note_sent(self, message)

    def _note_written(self, write: Any) -> None:
        world = self.world
        if write.snapshot is not None:
            world.note("installs", self.name, write.snapshot.index)
            world.perhaps_end_installing(self)
        world.note("wrote", self.name, f"+{len(write.entries)} {write.hard_state}")
        with world.watching():
            world.checks.note_written(self, write)

    async def _watch_leadership(self) -> None:
        leadership, world = self.node.leadership, self.world
        while True:
            term = await leadership.wait_ready()
            world.note("leads", self.name, f"term {term}")
            with world.watching():
                world.checks.note_ready(self)
            await leadership.wait_lost(term)
            self.lost_leadership[term] = trio.current_time()

    @contextmanager
    def judged(self) -> Iterator[None]:
        with self.world.watching():
            yield


def first_of(error: BaseException) -> BaseException:
    """The first real error in a group."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


__all__ = ["ConfState", "Entry", "EntryType", "Identity", "Member", "first_of"]
