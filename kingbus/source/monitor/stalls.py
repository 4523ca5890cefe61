"""Tells from the last pulses that a source which the relay pulls from cannot commit. Pure."""

from collections.abc import Sequence
from typing import Final

from kingbus.binlog.gtid import GtidSet
from kingbus.problems import Problem
from kingbus.servers.semi_sync import ACKNOWLEDGE, SWITCH_ON
from kingbus.servers.server_info import Pulse

PULSES_KEPT: Final = 4
"""The polls that are kept span three seconds. A change of the leader holds commits for one."""


def stall(
    address: str, pulses: Sequence[Pulse], *, acknowledges: bool, unsent: GtidSet
) -> Problem | None:
    """Why commits wait; None if they do not.

    `acknowledges`: the relay is configured to. `unsent` are the source's own transactions of the
    last pulse that the relay lacks, although the source says that it has nothing more to send.
    """

    def problem(text: str, action: str, advice: str = "") -> Problem:
        text = f"commits wait at the source {address}: {text}"
        return Problem(
            code="commits-wait", subject=address, text=text, action=action, advice=advice
        )

    if len(pulses) < 2 or pulses[-1].read_only:
        return None
    states = [pulse.semi_sync for pulse in pulses if pulse.semi_sync is not None]
    if all(pulse.semi_sync and pulse.semi_sync.lacks_acknowledger for pulse in pulses[-2:]):
        last = states[-1]
        if not acknowledges:
            text = "it has semi-sync on, and the relay does not acknowledge"
            return problem(text, ACKNOWLEDGE)
        if last.needed == 1:
            return problem("the relay attached before it had semi-sync", SWITCH_ON)
        return problem(
            f"it needs {last.needed} acknowledgements, and has {last.clients} semi-sync replica(s)",
            "start the source's other semi-sync replicas",
            "start the source's other semi-sync replicas, or lower "
            f"{last.variable('wait_for_replica_count')} there, but not below 1",
        )
    if len(pulses) < PULSES_KEPT:
        return None
    if unsent and all(pulse.logging.contains(unsent) for pulse in pulses):
        return problem(
            "it does not get them into its binary log",
            "free space on the disk of the source's binary log; its error log has the cause",
        )
    is_unreleased = len(states) == len(pulses) and all(
        state.waiting and state.acknowledged == states[0].acknowledged for state in states
    )
    if is_unreleased and states[-1].holds_commits:
        return problem(
            "none has been acknowledged for seconds",
            "check the members' disks and the network from the source",
        )
    return None
