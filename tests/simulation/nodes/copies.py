"""A member's part in copies: the production donor, recipient and installation, and their checks."""

from contextlib import closing
from itertools import takewhile
from typing import TYPE_CHECKING

import trio

from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.packing import SegmentPacker
from kingbus.cluster.storage.state_store import StateStore
from kingbus.daemon.copy.donating import DataFileDonorService
from kingbus.daemon.copy.recipient import Recipient
from kingbus.daemon.reopening import NodeReopenController
from kingbus.raft.types import Entry
from kingbus.relay.state.command import head_bytes
from tests.simulation.nodes.disks import VirtualRunner

if TYPE_CHECKING:
    from tests.simulation.nodes.member import Member

BLOCK_BYTES = 2 << 10


class Copies:
    """One for each process: like `NodeReopenController`, it outlasts the node."""

    def __init__(self, member: Member, runner: VirtualRunner) -> None:
        self._member = member
        self._runner = runner
        self._reopening = NodeReopenController(member.disk.path)

    @property
    def wants_reopening(self) -> bool:
        return self._reopening.wanted.is_set()

    def start(self, nursery: trio.Nursery, database: StateStore) -> None:
        """Start the tasks of one run of the node. They cancel the nursery to close it."""
        member, options = self._member, self._member.world.options
        parts = {"node": member.node, "transport": member.transport, "store": member.store, "runner": self._runner}
        donating = DataFileDonorService(
            member.disk.path,
            **parts,
            database=database,
            are_commits_waiting=lambda: True,
        )
        recipient = Recipient(
            member.disk.path, **parts, entries_min=options.copy_entries, chunk_bytes=options.copy_chunk_bytes
        )

        async def close_when_staged() -> None:
            await self._reopening.restart_after_peer_file_download(recipient)
            member.cut_off()
            nursery.cancel_scope.cancel()

        self._slow_down_replay()
        nursery.start_soon(close_when_staged)
        nursery.start_soon(donating.run)
        nursery.start_soon(member.node.lag.run)
        nursery.start_soon(self._interrupt, recipient)
        if options.packs:
            nursery.start_soon(self._pack)

    def _slow_down_replay(self) -> None:
        """Applying takes no simulated time, so it would be over before any donor has answered."""
        member, wait = self._member, self._member.node.gate.wait_until_file_copy_ends

        async def wait_longer() -> None:
            if member.applied == began_at:
                await trio.sleep(0.3)
            await wait()

        began_at = member.applied
        member.node.gate.wait_until_file_copy_ends = wait_longer

    async def _interrupt(self, recipient: Recipient) -> None:
        """Faults at random times would miss most copies, which are short."""
        member, world = self._member, self._member.world
        rng = world.rng("interruptions")
        while world.options.interrupts:
            await trio.sleep(rng.expovariate(2))
            progress = recipient.download_progress()
            if progress is not None and not world.is_calm:
                victim = rng.choice((member, world.members.get(progress.donor, member)))
                world.note("ends copying" if victim is member else "ends giving", victim.name)
                world.nursery.start_soon(victim.kill)

    async def _pack(self) -> None:
        packing = SegmentPacker(self._member.store, head_bytes, block_bytes=BLOCK_BYTES)
        try:
            while True:
                await trio.sleep(0.2)
                packing.step(self._member.applied)
        finally:
            packing.abort_packing()

    def replace_data_files(self) -> None:
        """Install what is staged, and compare the log with what the member had made durable."""
        disk = self._member.disk
        with closing(disk.read_log()) as log:
            disk.durable.resume(log)
        self._reopening.replace_data_files()
        with closing(disk.read_log()) as log:
            self._check(log)

    def _check(self, log: RaftLogStore) -> None:
        member, checks = self._member, self._member.world.checks
        durable, first, last = member.disk.durable, log.first_index(), log.last_index()
        before, state = durable.hard_state, log.initial_state()[0]
        assert not state.vote or (state.term, state.vote) == (before.term, before.vote), (
            f"{member} has inherited a vote: {before} became {state}"
        )
        assert state.commit <= checks.commit_max, f"{member} takes {state.commit} for committed"
        assert first <= max(checks.purges), f"{member} lacks entries that nobody has purged"

        def may_commit(entry: Entry) -> bool:
            return checks.committed.get(entry.index, (entry.term,))[0] == entry.term

        found = {entry.index: entry for entry in log.read(first, last + 1, 1 << 62)}
        for entry in takewhile(may_commit, durable.held()):
            assert entry.index < first or found.get(entry.index) == entry, f"{member} lost {entry}"
        own = {entry.index: entry for entry in durable.held()}
        gained = [entry for index, entry in found.items() if own.get(index) != entry]
        for entry in gained:
            assert checks.applied.get(entry.index) == entry, f"{member} copied uncommitted {entry}"
        kind = "the index" if not gained else "all" if len(gained) == len(found) else "the rest"
        member.world.note(f"copies {kind}", member.name, f"{first} to {last}, {state}")
        durable.set_hard_state(state)
        durable.reload(list(found.values()), first, log.term(first - 1))
