"""Decides whether a voter that wants to stop may do so now, for `cluster await-stop`."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, StrEnum, auto


class Intent(StrEnum):
    """What a node says about its own stop."""

    STAYS = "stays"
    WAITS = "waits"
    GOES = "goes"
    """The node has the turn, or is checking one last time whether it may take it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OtherVoter:
    """Another voter, as the node that wants to stop finds it. `intent` is None if the voter does not answer."""

    name: str
    intent: Intent | None
    is_behind: bool = False
    is_connected: bool = False
    """Whether its Raft connection works. Such a voter runs, even if it has not answered in time."""


class Turn(Enum):
    """Why a voter may stop."""

    OWN = auto()
    EVERYBODY = auto()
    """All running voters want to stop, so none of them would ever get a turn."""


def decide_turn(others: Sequence[OtherVoter]) -> Turn | str:
    """Return why the voter may stop, or what it waits for.

    A cluster of one or two voters can spare none, so there a voter may stop while no other is missing or behind.
    """
    majority = (len(others) + 1) // 2 + 1
    running = [each for each in others if each.intent is not None or each.is_connected]
    # A node that is only cut off from the others must not take itself for the last one.
    if len(running) + 1 >= majority and all(each.intent in {Intent.WAITS, Intent.GOES} for each in running):
        return Turn.EVERYBODY
    if going := sorted(each.name for each in others if each.intent is Intent.GOES):
        return f"{', '.join(going)} stops first"
    faults = sorted(
        f"{each.name} does not answer" if each.intent is None else f"{each.name} has not caught up yet"
        for each in others
        if each.intent is None or each.is_behind
    )
    if faults and len(others) - len(faults) < majority:
        return ", ".join(faults)
    return Turn.OWN
