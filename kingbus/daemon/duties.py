"""Checks whether this node and the other voting members could serve as Raft leader, which requires an uncorrupted log,
free disk space, CPU time and a connection to each source server.

This module only collects the results; `cluster.node.fitness` decides whether to transfer the leadership.
"""

import json
from collections.abc import Collection, Mapping
from dataclasses import asdict, fields
from typing import Any, Final

import trio

from kingbus.base.delay import own_delay
from kingbus.base.delay.starvation import CpuSupply
from kingbus.base.errors import KingbusError
from kingbus.base.tasks import run_for_each
from kingbus.cluster.node.fitness import SourceAccessLevel, VoterHealth
from kingbus.cluster.storage.damage import DamagedSegmentTracker
from kingbus.daemon.channels import ChannelManager
from kingbus.daemon.full_disk import DiskSpaceMonitor
from kingbus.relay.source.reach.monitor import SourceReachabilityMonitor
from kingbus.transport.transport import Transport

LEADER_FITNESS_RPC_METHOD: Final = "fitness"
SOURCE_PROBE_TIMEOUT_SECONDS: Final = 0.35
"""How long each voting member waits for the source server when the members compare who can reach the source. The leader
tries twice, so a source that only just answers causes no change of leader.
"""


class LeaderFitnessChecker:
    """Checks whether this node and the other voters are fit to be the Raft leader: each needs disk space, an undamaged
    log and access to the source servers. Implements `cluster.node.handover.LeaderFitnessChecker`.
    """

    def __init__(
        self, *, transport: Transport, room: DiskSpaceMonitor, channels: ChannelManager, damages: DamagedSegmentTracker
    ) -> None:
        self._damages = damages
        self._transport = transport
        self._room = room
        self._channels = channels
        transport.register(LEADER_FITNESS_RPC_METHOD, self._handle_leader_fitness_request)

    def suspected_problems(self) -> set[str]:
        found = {
            f"channel {name}"
            for name, each in self._monitors_of_enabled_sources().items()
            if each.may_have_lost_source_link()
        }
        if self._damages.has_unrepairable_damage():
            found.add("damage")
        return found | {"space"} if self._room.reason else found

    async def query_voter_health(self, voters: Collection[int]) -> tuple[VoterHealth, dict[int, VoterHealth]]:
        others: dict[int, VoterHealth] = {}

        async def ask(member_id: int) -> None:
            others[member_id] = await self._ask_peer_fitness(member_id)

        with own_delay.move_on_after(2 * SOURCE_PROBE_TIMEOUT_SECONDS):
            async with trio.open_nursery() as nursery:
                for member_id in voters:
                    nursery.start_soon(ask, member_id)
                nursery.start_soon(self._probe_source_access_by_channel)
        # Check this node's own access to the sources again after the peers have answered, because a source that was
        # down may have come back meanwhile.
        access = await self._probe_source_access_by_channel()
        semi_sync = frozenset(
            name for name, each in self._monitors_of_enabled_sources().items() if each.is_semi_sync_configured
        )
        own = VoterHealth(
            is_disk_full=bool(self._room.reason),
            is_damaged=self._damages.has_unrepairable_damage(),
            source_access_by_channel=access,
            semi_sync_channels=semi_sync,
        )
        return own, others

    def _monitors_of_enabled_sources(self) -> dict[str, SourceReachabilityMonitor]:
        reaches = {name: each.source.reach for name, each in self._channels.channels_by_name().items()}
        return {name: each for name, each in reaches.items() if each.is_replication_enabled}

    async def _probe_source_access_by_channel(self) -> dict[str, SourceAccessLevel]:
        """Check whether this member can reach each source server, and return the results by channel name."""
        monitors = self._monitors_of_enabled_sources()
        return await run_for_each(
            monitors, lambda name: monitors[name].measure_source_access(SOURCE_PROBE_TIMEOUT_SECONDS)
        )

    async def _ask_peer_fitness(self, member_id: int) -> VoterHealth:
        try:
            reply = await self._transport.call(member_id, LEADER_FITNESS_RPC_METHOD, repeatable=True)
        except KingbusError:
            return VoterHealth()
        if reply.status != 200:
            return VoterHealth()
        said = json.loads(reply.body)
        access = {name: SourceAccessLevel(each) for name, each in said["access"].items()}
        return VoterHealth(
            is_disk_full=said["is_full"],
            is_damaged=said["is_damaged"],
            source_access_by_channel=access,
            cpu=_decode_cpu_supply(said["cpu"]),
        )

    async def _handle_leader_fitness_request(self, _caller: int, _body: bytes) -> bytes:
        access = await self._probe_source_access_by_channel()
        faults = {"is_full": bool(self._room.reason), "is_damaged": self._damages.has_unrepairable_damage()}
        cpu = own_delay.meter().supply()
        return json.dumps({**faults, "access": access, "cpu": cpu and asdict(cpu)}).encode()


def _decode_cpu_supply(said: Mapping[str, Any] | None) -> CpuSupply | None:
    """Decode a peer's report, if it has one. A later release may send more fields."""
    return CpuSupply(**{each.name: said[each.name] for each in fields(CpuSupply)}) if said else None
