"""Decides whether Raft leadership should move to another voter, judging by disk space, disk speed, log damage, CPU time
and access to the MySQL source servers. This module does no I/O.

All voters are ranked on one scale, and a leader hands over only to a voter that is strictly better. So leadership stays
where it is if all voters are equally bad, or if each cannot reach a different source.

`VoterWriteDelayTracker` measures how long each Raft voter, including the leader, takes to store new entries, in order
to detect a slow disk. The followers can commit without the leader's copy, but the leader applies only entries that it
has written. So a slow disk at the leader delays the binlog stream to every replica, and every semi-sync commit at the
source. The leader times one entry at a time for each voter, in Raft ticks, so the measurement needs no extra writes or
messages.
"""

import math
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, NamedTuple

from kingbus.base.delay.starvation import STARVED_SLOWDOWN, CpuSupply

SLOW_DISK_WRITE_THRESHOLD_SECONDS: Final = 0.1
"""A member whose Raft log writes take less than this many seconds never counts as having a slow disk when leadership is
reassigned.
"""
SLOW_DISK_DELAY_RATIO: Final = 3
HUNG_DISK_WRITE_THRESHOLD_SECONDS: Final = 1.5
SUCCESSOR_WRITE_SECONDS_MAX: Final = 0.5
"""A voter whose Raft log writes take at least this many seconds is normally not offered leadership, because it might
not persist its vote before the election times out.
"""
HUNG_WRITE_FORCED_TRANSFER_SECONDS: Final = 10.0
"""Once a disk write of the leader has hung this long, leadership is offered even to a voter whose own disk is slow."""
CPU_SLOWDOWN_RATIO: Final = 3
"""A starved leader hands over only to a voter that waits this many times less for each second of CPU time. A voter on
an equally crowded machine may not be starved yet, but would be once it had the leader's work.
"""
STARVED_SUCCESSOR_DELAY_SECONDS: Final = 3.0
"""How long a leader must fail to reach a source before it gives way to a starved voter. The database that starves the
voter is often that source, and then answers late at times.
"""

WRITE_DELAY_SAMPLE_COUNT: Final = 10
IGNORED_SLOWEST_WRITE_COUNT: Final = 2
"""This many of the slowest recent writes are left out when a voter's mean disk write delay is computed, so that
isolated outliers do not count.
"""


class SourceAccessLevel(IntEnum):
    """How far a cluster member gets when it tries to connect and log in to a source MySQL server.
    Members with a higher level are preferred as Raft leader.
    """

    NONE = 0
    GREETING = 1
    """The member can connect to the source MySQL server and receives its handshake, but could not log in."""
    LOGIN = 2
    SESSION = 3
    """The member is already logged in to the source MySQL server on an open connection."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VoterHealth:
    """The observed health of one Raft voter (disk, log and access to the MySQL sources), which determines how suitable
    the voter is as leader.
    """

    is_disk_full: bool | None = None
    """Whether the voter's disk is full, or None if the voter has not reported that."""
    is_damaged: bool = False
    """Whether the voter's Raft log has corrupt data on disk that the voter could not repair."""
    source_access_by_channel: Mapping[str, SourceAccessLevel] = field(default_factory=dict)
    """How well this voter can reach each source MySQL server, by the name of the replication channel. Only channels
    whose replication is started are included.
    """
    semi_sync_channels: frozenset[str] = frozenset()
    """The names of the replication channels whose source server blocks commits until kingbus sends a semi-sync
    acknowledgement.
    """
    delay: float = 0.0
    """How many seconds this voter takes to write a new Raft entry to its disk."""
    waiting: float = 0.0
    """For how many seconds the leader has been waiting for this voter to store a new Raft entry; 0 if the voter is up
    to date.
    """
    cpu: CpuSupply | None = None
    """How well the voter gets CPU time, or None if it has not reported that."""
    troubled_seconds: float = math.inf
    """For how long the leader has had a problem other than a lack of CPU time."""

    @property
    def was_starved(self) -> bool:
        return self.cpu is not None and self.cpu.was_starved


class VoterFaults(NamedTuple):
    """The faults that make a voter a poor Raft leader, with the most serious in the first field.
    Voters are ranked by comparing these tuples, and the lower tuple is better.
    """

    cannot_write_log: bool
    semi_sync_access_deficit: int
    source_access_deficit: int
    is_damaged: bool
    lacks_cpu: bool
    has_slow_disk: bool


def find_voters_healthier_than_leader(leader: VoterHealth, others: Mapping[int, VoterHealth]) -> dict[int, str]:
    """Return the voters that would make a better Raft leader than the current leader, by member id.
    Each value is the leader's fault that justifies the transfer, such as "the disk is full".
    """
    found = {}
    for member_id, other in others.items():
        if other.is_disk_full or other.waiting >= SUCCESSOR_WRITE_SECONDS_MAX:
            continue
        is_slow = _has_much_slower_disk(leader, other) and (
            other.delay < SUCCESSOR_WRITE_SECONDS_MAX or leader.delay >= HUNG_WRITE_FORCED_TRANSFER_SECONDS
        )
        hangs = is_slow and leader.delay >= HUNG_DISK_WRITE_THRESHOLD_SECONDS
        is_starved = leader.cpu is not None and leader.cpu.is_starved
        own = VoterFaults(
            bool(leader.is_disk_full) or hangs,
            *_score_source_unreachability(leader, leader),
            leader.is_damaged,
            is_starved,
            is_slow and not is_starved,
        )
        lacks_cpu = other.was_starved or (is_starved and not _has_much_more_cpu(other, leader))
        theirs = VoterFaults(False, *_score_source_unreachability(other, leader), other.is_damaged, lacks_cpu, False)
        # Keep a leader whose disk only stalls occasionally if the other voter cannot reach a semi-sync source. The
        # stalls merely delay the source's commits, whereas that voter would block them entirely.
        is_cut_off = theirs.semi_sync_access_deficit > own.semi_sync_access_deficit
        still_writes = not leader.is_disk_full and leader.delay < HUNG_WRITE_FORCED_TRANSFER_SECONDS
        if theirs >= own or (is_cut_off and still_writes):
            continue
        if other.was_starved and not own.cannot_write_log and leader.troubled_seconds < STARVED_SUCCESSOR_DELAY_SECONDS:
            continue
        if own.cannot_write_log:
            found[member_id] = "the disk is full" if leader.is_disk_full else "the disk stalls"
        elif _score_source_unreachability(other, leader) < _score_source_unreachability(leader, leader):
            found[member_id] = "another member reaches a source that this one does not"
        elif own.is_damaged and not theirs.is_damaged:
            found[member_id] = "the log is damaged"
        elif is_starved:
            found[member_id] = "this member is starved of CPU time"
        else:
            found[member_id] = "the disk is much slower than another member's"
    return found


def next_leader_sort_key(voter: VoterHealth, leader: VoterHealth, others: Mapping[int, VoterHealth]) -> tuple[int, ...]:
    """Return a sort key that ranks `voter` as the next Raft leader by its disk, its CPU time and its access to the
    source servers. The voter with the lowest key among `others` is chosen.
    """
    # Ignore write delays up to `SLOW_DISK_WRITE_THRESHOLD_SECONDS`. Delays are sampled once per Raft tick, so even an
    # entry that is just in transit can appear to be delayed that long.
    is_slow = voter.delay > SLOW_DISK_WRITE_THRESHOLD_SECONDS and any(
        _has_much_slower_disk(voter, each) for each in others.values()
    )
    faults = VoterFaults(
        bool(voter.is_disk_full) or voter.waiting >= SUCCESSOR_WRITE_SECONDS_MAX,
        *_score_source_unreachability(voter, leader),
        voter.is_damaged,
        voter.was_starved,
        is_slow,
    )
    logins = sum(
        voter.source_access_by_channel.get(name) != SourceAccessLevel.SESSION for name in leader.semi_sync_channels
    )
    return *faults, logins, voter.is_disk_full is None


def _has_much_more_cpu(voter: VoterHealth, leader: VoterHealth) -> bool:
    if voter.cpu is None or leader.cpu is None:
        return False
    slowdown = max(voter.cpu.slowdown, voter.cpu.usual_slowdown)
    return leader.cpu.slowdown >= max(STARVED_SLOWDOWN, CPU_SLOWDOWN_RATIO * slowdown)


def _has_much_slower_disk(voter: VoterHealth, other: VoterHealth) -> bool:
    return voter.delay >= max(SLOW_DISK_WRITE_THRESHOLD_SECONDS, SLOW_DISK_DELAY_RATIO * other.delay)


def _score_source_unreachability(voter: VoterHealth, leader: VoterHealth) -> tuple[int, int]:
    """Score how poorly a voter can reach the MySQL sources. Return the score for the semi-sync sources, and the score
    for all sources.

    A source counts 2 if the voter cannot connect, 1 if the voter connects but cannot log in, and otherwise 0.
    """
    steps = {}
    for name, own in leader.source_access_by_channel.items():
        access = voter.source_access_by_channel.get(name, SourceAccessLevel.NONE)
        if (own, access) == (SourceAccessLevel.GREETING, SourceAccessLevel.LOGIN):
            # If the leader could connect to the source but not log in, do not count the other voter's successful login
            # as an advantage. A source near max_connections admits one client and refuses the next by chance.
            access = own
        steps[name] = max(0, SourceAccessLevel.LOGIN - access)
    return sum(steps.get(name, 0) for name in leader.semi_sync_channels), sum(steps.values())


class VoterWriteDelayTracker:
    """Measures how many Raft ticks one voter takes to write new log entries to its disk, as seen by the
    current leader.
    """

    def __init__(self) -> None:
        self.index = 0
        """The index of the Raft entry whose write to the voter's disk is currently being timed."""
        self.waiting = 0
        """For how many Raft ticks the leader has been waiting for this voter to store the entry at `index`; 0 once the
        voter has stored it.
        """
        self.usual = 0.0
        """The mean number of Raft ticks that this voter took to write recent log entries to disk, ignoring the slowest
        outliers. A mean below one tick counts as 0, because even the fastest write can be under way at a tick.
        """
        self._mean = 0.0
        self._samples = deque([0] * WRITE_DELAY_SAMPLE_COUNT, maxlen=WRITE_DELAY_SAMPLE_COUNT)

    def is_idle(self, appended: int) -> bool:
        """Return whether there is no write to time, given the leader's last log index."""
        return not self.waiting and appended == self.index

    def update_delay_on_tick(self, *, appended: int, written: int, is_slowed: bool = False) -> None:
        """Update the voter's disk write delay on each Raft tick. `appended` is the leader's last log index, and
        `written` is the last index that the voter has on disk.

        A write that ends while the leader `is_slowed` by a lack of CPU time says nothing about the disk.
        """
        if self.is_idle(appended):
            return
        if not self.waiting:
            self.index = appended
        if written < self.index:
            self.waiting += 1
            return
        self._samples.append(0 if is_slowed else self.waiting)
        self.waiting = 0
        kept = sorted(self._samples)[:-IGNORED_SLOWEST_WRITE_COUNT]
        self._mean = sum(kept) / len(kept)
        self.usual = self._mean if self._mean >= 1 else 0.0

    @property
    def worst_case_delay_ticks(self) -> float:
        """The voter's mean disk write delay in Raft ticks, or the delay of its latest write if that is longer.

        Even one slow write counts, because voters that share a disk all stall at once, and moving leadership between
        them would not help.
        """
        return max(self._mean, self._samples[-1], self.waiting)
