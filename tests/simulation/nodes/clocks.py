"""The fault `wrong_clock`: a machine's clock jumps, or is wrong from its boot on, while the leader purges by age.

No member's proven time may be ahead, no young file may be purged, and in the calm the old ones must go. The hour and
the five minutes of the real rules are seconds here. One machine at a time is wrong, and the source never is.
"""

import random
from typing import TYPE_CHECKING

import trio

from kingbus.base.pb.command_pb2 import Command, Purge
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.daemon.timekeeper import Timekeeper
from kingbus.relay.state.proven_time import ProvenClock
from kingbus.relay.state.retention import RetentionPolicy, decide_automatic_purge

if TYPE_CHECKING:
    from tests.simulation.nodes.member import Member
    from tests.simulation.nodes.world import World

EPOCH = 1_700_001_000
"""The true Unix time at the start, a little after the source's files claim to be created."""
YEAR = 365 * 86400
POLICY = RetentionPolicy(file_age_seconds_max=5)
RESTART_SECONDS, CONFIRMATION_SECONDS, STEP_SECONDS = 1.0, 3.0, 0.25
SLACK_SECONDS = 2.0
"""Times in the log are whole seconds."""


class Clocks:
    """The clocks of all machines. Without the fault, they show trio's time, and nobody purges by age."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.is_drawn = "wrong_clock" in world.options.faults
        self._wrong = "", 0.0

    def true_time(self) -> float:
        return trio.current_time() + (EPOCH if self.is_drawn else 0)

    def read(self, name: str) -> float:
        machine, error = self._wrong
        return self.true_time() + (error if name == machine and not self._world.is_calm else 0)

    async def happen(self, rng: random.Random) -> None:
        world = self._world
        member = world.leader() if rng.random() < 0.7 else world.some(rng)
        # A node that has never known a time can only believe the first one that it meets.
        if member is None or not any(row.last_received for row in member.relay.state.files):
            return
        if rng.random() < 0.5:
            await member.kill()
        self._wrong = member.name, rng.choice((YEAR, YEAR, 3600, -YEAR, 0))

    def date_events(self) -> None:
        """Let the source give its next events the true time, instead of a second more for each transaction."""
        if self.is_drawn:
            self._world.source.files[-1].time = int(self.true_time())

    async def keep_time(self, member: Member, directory: DataDirectory, runner) -> None:
        """Run the timekeeper of one process, and purge by its time while the member leads."""
        keeper = Timekeeper(
            node=member.node,
            relays=member.relay,
            directory=directory,
            runner=runner,
            sources=lambda: filter(None, [member.receiver.source_time]),
            clock=lambda: self.read(member.name),
            proven=ProvenClock(restart_seconds=RESTART_SECONDS, confirmation_seconds=CONFIRMATION_SECONDS),
        )
        await keeper.load()
        while True:
            await keeper.step()
            if member.leads:
                self._purge(member, keeper.now())
            await trio.sleep(STEP_SECONDS)

    def _purge(self, leader: Member, now: float) -> None:
        world, files = self._world, leader.relay.state.files
        made = decide_automatic_purge(files, reserve_index=0, policy=POLICY, now=now)
        if not made.reason:
            return
        youngest = max(row.last_time for row in files if row.first_index < made.first.first_index)
        age = self.true_time() - youngest
        with world.watching():
            assert age >= POLICY.file_age_seconds_max - SLACK_SECONDS, f"{leader} purges a file that is {age:.1f} s old"
        world.note("purges by age", leader.name)
        world._propose(leader, Command(purge=Purge(first_index=made.first.first_index)))

    def missing(self, leader: Member) -> str:
        """Say what the calm still lacks. A file that a wrong clock has dated ahead is as old as the next one."""
        files = leader.relay.state.files
        is_due = self.is_drawn and len(files) > 1 and 0 < files[0].last_received <= self.true_time()
        return f"that {leader.name} purges its old files" if is_due else ""
