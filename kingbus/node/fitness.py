"""The rule for "this leader cannot do the job, and that voter can". Pure.

All voters are ranked on one scale, and a leader hands over only to one that is strictly better. So
leadership stays where it is if all are equally bad, or if each lacks another source.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, NamedTuple

SLOW: Final = 0.1
"""A disk whose writes take less is never slow. All delays are in seconds."""
SLOWER_TIMES: Final = 3
HANGING: Final = 1.5
LATE: Final = 0.5
"""A voter that takes so long may not store its vote before the election is over."""
HOPELESS: Final = 10.0
"""After a write has hung for so long, even such a voter is worth a try."""


class Access(IntEnum):
    """How far a member gets at a source."""

    NONE = 0
    GREETING = 1
    """The source answers, but has not let it in."""
    LOGIN = 2
    SESSION = 3
    """It is logged in already."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fitness:
    """What is known of one voter."""

    is_full: bool | None = None
    """Whether its disk is full; None if it has not said."""
    is_damaged: bool = False
    """Whether its log has damage that it could not repair."""
    access: Mapping[str, Access] = field(default_factory=dict)
    """How far it gets at the source of each channel that pulls."""
    semi_sync: frozenset[str] = frozenset()
    """The channels whose commits wait for the relay."""
    delay: float = 0.0
    """How long it takes to store an entry."""
    waiting: float = 0.0
    """For how long it has lacked an entry."""


class Faults(NamedTuple):
    """What keeps a voter from doing the job, the gravest first. Less is better."""

    stores_nothing: bool
    lacks_semi_sync_sources: int
    lacks_sources: int
    is_damaged: bool
    is_slow: bool


def successors(leader: Fitness, others: Mapping[int, Fitness]) -> dict[int, str]:
    """The voters that should lead instead, each with what is wrong with the leader."""
    found = {}
    for member_id, other in others.items():
        if other.is_full or other.waiting >= LATE:
            continue
        is_slow = _is_slower(leader, other) and (other.delay < LATE or leader.delay >= HOPELESS)
        hangs = is_slow and leader.delay >= HANGING
        own = Faults(
            bool(leader.is_full) or hangs, *_lacks(leader, leader), leader.is_damaged, is_slow
        )
        theirs = Faults(False, *_lacks(other, leader), other.is_damaged, False)
        # A disk that stalls now and then still lets commits through, and that voter would not.
        is_cut_off = theirs.lacks_semi_sync_sources > own.lacks_semi_sync_sources
        still_writes = not leader.is_full and leader.delay < HOPELESS
        if theirs >= own or (is_cut_off and still_writes):
            continue
        if own.stores_nothing:
            found[member_id] = "the disk is full" if leader.is_full else "the disk stalls"
        elif _lacks(other, leader) < _lacks(leader, leader):
            found[member_id] = "another member reaches a source that this one does not"
        elif own.is_damaged and not theirs.is_damaged:
            found[member_id] = "the log is damaged"
        else:
            found[member_id] = "the disk is much slower than another member's"
    return found


def rank(voter: Fitness, leader: Fitness, others: Mapping[int, Fitness]) -> tuple[int, ...]:
    """The order in which the `others` are chosen to take over, the lowest first."""
    # Any entry may be under way at a tick, which is a delay of SLOW.
    is_slow = voter.delay > SLOW and any(_is_slower(voter, each) for each in others.values())
    faults = Faults(
        bool(voter.is_full) or voter.waiting >= LATE,
        *_lacks(voter, leader),
        voter.is_damaged,
        is_slow,
    )
    logins = sum(voter.access.get(name) != Access.SESSION for name in leader.semi_sync)
    return *faults, logins, voter.is_full is None


def _is_slower(voter: Fitness, other: Fitness) -> bool:
    return voter.delay >= max(SLOW, SLOWER_TIMES * other.delay)


def _lacks(voter: Fitness, leader: Fitness) -> tuple[int, int]:
    """How far the voter is from pulling: in the channels with semi-sync, and in all."""
    steps = {}
    for name, own in leader.access.items():
        access = voter.access.get(name, Access.NONE)
        if (own, access) == (Access.GREETING, Access.LOGIN):
            access = own  # at a source that is short of connections, a login is luck
        steps[name] = max(0, Access.LOGIN - access)
    return sum(steps.get(name, 0) for name in leader.semi_sync), sum(steps.values())
