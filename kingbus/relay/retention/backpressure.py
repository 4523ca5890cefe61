"""Makes the receivers pull more slowly, rather than let a purge remove what is still being read.

This runs on the leader. The archiver is waited for as long as that costs no commit and no file of a source. For
replicas, `readers` decides who is worth waiting for, and `ReplicaAllowance` for how long. See
decisions/0020-keeping-the-reserve.md.
"""

import math
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import trio

from kingbus.base import log
from kingbus.base.texts import escape_and_truncate
from kingbus.relay.retention.protocols import PurgeableChannel
from kingbus.relay.retention.readers import START_SECONDS, Reader, ReaderWatch, SourcePace
from kingbus.relay.retention.replica_needs import ARCHIVER_PSEUDO_REPLICA_NAME
from kingbus.relay.state.retention import OldestBinlogNeededByReplica

_log = log.get_logger("purger")

REVIEW_SECONDS: Final = 0.05
OBSERVE_SECONDS: Final = 5.0
"""How often the readers are looked at while no purge is due. A reader that stalled long before a purge then does not
delay it.
"""
REPORTED_READERS_MAX: Final = 256
"""A member reports this many of its readers to the leader, beginning with those furthest behind."""
HEADROOM: Final = 0.25
"""The share of the log that a backlog leaves free for other channels, or for semi-sync commits."""
GIVE_WAY_SECONDS: Final = 30.0
"""How far a channel falls behind for the replicas of other channels."""

ALLOWANCE_SECONDS: Final = 30.0
SLOWEST_SECONDS: Final = 25.0
"""The replicas that hold the relay back at this point are given up. The rest of the allowance is for faster ones, which
the relay might otherwise overtake as it catches up.
"""
RENEWAL_SECONDS: Final = 300.0


class ReplicaAllowance:
    """The seconds for which the receivers have paused for replicas, out of ALLOWANCE_SECONDS.

    The cluster has one allowance, so neither more replicas nor new connections add to it. It is renewed only after the
    relay has caught up, so no transaction is delayed twice. Times are seconds of a monotonic clock.
    """

    def __init__(self, spent: float = 0.0) -> None:
        self.spent = spent
        self._paused_at: float | None = None
        self._recorded_at = 0.0
        self._slowest: Collection[str] = ()
        self._caught_up: set[int] = set()
        """The channels that have caught up since the last pause."""

    def is_left_for(self, replica: str) -> bool:
        return self.spent < ALLOWANCE_SECONDS and replica not in self._slowest

    def record(
        self, paces: Mapping[int, SourcePace], now: float, *, awaited: Collection[str], is_any_behind: bool
    ) -> None:
        """Account for the time since the last call.

        `paces` has each channel by its number. `awaited` names the replicas for which alone the relay waited in that
        time, and `is_any_behind` says whether a replica has yet to reach the open file.
        """
        if self._paused_at is None:
            self._paused_at = self._recorded_at = now
        elapsed, self._recorded_at = now - self._recorded_at, now
        if awaited and (paused := max(each.paused_seconds for each in paces.values())):
            before, self.spent = self.spent, self.spent + min(paused, elapsed)
            if before < SLOWEST_SECONDS <= self.spent:
                self._slowest = awaited
            self._paused_at = now
            self._caught_up.clear()
            return
        self._caught_up.update(number for number, each in paces.items() if each.is_current)
        pulling = {number for number, each in paces.items() if each.lag_seconds is not None}
        rest = RENEWAL_SECONDS if self.spent >= SLOWEST_SECONDS or is_any_behind else START_SECONDS
        if self._caught_up and pulling <= self._caught_up and now - self._paused_at >= rest:
            self.spent, self._slowest = 0.0, ()


@dataclass(eq=False, repr=False, kw_only=True)
class Backpressure:
    """Closes the receivers' gates, and tells the purger what to keep meanwhile.

    `first_to_keep` returns the first log index that fits while a given share of the log stays free. `cut_position`
    returns the position up to which a channel's open file is due to be cut, or 0. `needs` lists where replicas were
    last seen. `began_waiting` is called when the relay begins to wait for a reader. `urge_archive` is called
    while it waits for the archive, and returns why that takes no files, or "".
    """

    channels: Callable[[], Iterable[PurgeableChannel]]
    needs: Callable[[], Iterable[OldestBinlogNeededByReplica]]
    first_to_keep: Callable[[float], int]
    cut_position: Callable[[PurgeableChannel], int]
    began_waiting: Callable[[], None]
    urge_archive: Callable[[], str]

    def __post_init__(self) -> None:
        self._watch = ReaderWatch(self._is_purged)
        self._reports: dict[int, tuple[float, list[Reader]]] = {}
        self._given_up: dict[str, str] = {}
        self._first_paces: dict[int, SourcePace] = {}
        """How each channel stood when it began to wait for another channel's reader."""
        self._began_at: float | None = None
        self._reviewed_at = self._observed_at = -math.inf
        self._awaited_replicas: set[str] = set()
        """Empty while the archiver is awaited too, since the relay would then wait anyway."""
        self._is_any_replica_behind = False
        self.allowance = ReplicaAllowance()
        self.is_waiting = False
        self.keep_from: int | None = None
        """The log index from which nothing may be purged now, or None."""

    def reset(self) -> None:
        """Forget the readers and open the gates, because this node no longer leads."""
        self._watch, self._began_at = ReaderWatch(self._is_purged), None
        self.allowance = ReplicaAllowance(self.allowance.spent)
        self._reports.clear()
        self._set_gates({each.number: each for each in self.channels()}, [])

    def report(self) -> list[Reader]:
        """Return this member's readers, for the leader."""
        found = [
            (row.first_index, reader)
            for each in self.channels()
            for reader in each.readers()
            if (row := each.state.file(reader.file)) is not None
        ]
        return [reader for _, reader in sorted(found)[:REPORTED_READERS_MAX]]

    def record_report(self, member_id: int, reported: Sequence[Any]) -> None:
        """Record another member's `report`. Raises ValueError or TypeError if it is malformed."""
        readers = [
            Reader(int(channel), str(name), escape_and_truncate(str(label)), int(file), int(at))
            for channel, name, label, file, at in reported[:REPORTED_READERS_MAX]
        ]
        self._reports[member_id] = trio.current_time(), readers

    def iter_needs_of_readers(self, channel: PurgeableChannel) -> Iterator[OldestBinlogNeededByReplica]:
        """Yield the file of each attached reader, so that no purge by age removes it.

        The table of replicas is not enough for that, since it lacks the clients without a UUID.
        """
        for reader in self._iter_attached([channel]):
            if reader.channel == channel.number and (row := channel.state.file(reader.file)):
                yield OldestBinlogNeededByReplica(
                    replica=reader.name, index=row.first_index, seen_seconds_ago=0.0, channel=channel.number
                )

    def review_if_stale(self) -> None:
        if trio.current_time() - self._reviewed_at >= REVIEW_SECONDS:
            self.review()

    def review(self) -> None:
        """Decide anew for which readers the relay waits."""
        self._reviewed_at = now = trio.current_time()
        if self._began_at is None:
            self._began_at = now
        channels = {each.number: each for each in self.channels()}
        may_pause = any(each.gate.facts().may_pause for each in channels.values())
        endangered = self._find_endangered(channels, now) if may_pause else []
        self.allowance.record(
            {number: each.gate.pace() for number, each in channels.items()},
            now,
            awaited=self._awaited_replicas,
            is_any_behind=self._is_any_replica_behind,
        )
        self._set_gates(channels, self._choose_awaited(channels, endangered, now))

    def _choose_awaited(
        self, channels: Mapping[int, PurgeableChannel], endangered: list[Reader], now: float
    ) -> list[Reader]:
        """Return the endangered readers to wait for, and log those that are given up."""
        awaited: list[Reader] = []
        given_up: dict[str, str] = {}
        for reader in sorted(endangered, key=lambda each: not each.is_archiver):
            channel, reason = channels[reader.channel], ""
            if reader.is_archiver:
                is_risky = any(each.gate.facts().is_retention_hidden for each in channels.values())
                if is_risky and self._watch.has_stalled(reader, now):
                    reason = "it makes no progress, and it is unknown how long the source keeps its files"
            else:
                # Unless the archiver is given up, it has each file before that file is purged.
                if ARCHIVER_PSEUDO_REPLICA_NAME not in given_up and _can_archive_serve(channel, reader):
                    continue
                if not self.allowance.is_left_for(reader.name):
                    reason = "replicas have already delayed the relay for too long"
                elif self._watch.has_stalled(reader, now):
                    reason = "it makes no progress"
            if not reason:
                awaited.append(reader)
                continue
            given_up[reader.name] = reason
            channel.gate.forget_reader(reader.label)
            if self._given_up.get(reader.name) != reason:
                _log.warning("not waiting for a reader", reader=reader.label, reason=reason)
        if endangered:
            self._given_up = given_up
        return awaited

    def _find_endangered(self, channels: Mapping[int, PurgeableChannel], now: float) -> list[Reader]:
        has_semi_sync = any(each.gate.facts().has_semi_sync for each in channels.values())
        first = self.first_to_keep(HEADROOM if has_semi_sync or len(channels) > 1 else 0.0)
        states = {number: each.state for number, each in channels.items() if each.state.files}
        is_due = any(state.files[0].first_index < first for state in states.values())
        if not is_due and now - self._observed_at < OBSERVE_SECONDS:
            return []
        self._observed_at = now
        cuts = {number: self.cut_position(channels[number]) for number in states}
        behind, caught_up, endangered = [], [], []
        for reader in self._list_readers(channels, now):
            state = states.get(reader.channel)
            if state is None or (row := state.file(reader.file)) is None:
                continue
            if row is state.files[-1] and not 0 < reader.position < cuts[reader.channel]:
                caught_up.append(reader)
                continue
            behind.append(reader)
            if row.first_index < first:
                endangered.append(reader)
        self._watch.observe(behind, caught_up, now)
        self._is_any_replica_behind = any(not each.is_archiver for each in behind)
        return endangered

    def _list_readers(self, channels: Mapping[int, PurgeableChannel], now: float) -> Iterable[Reader]:
        """List the readers of all members, each as it was seen last."""
        readers = [*self._iter_remembered_replicas(channels, now), *self._iter_attached(channels.values())]
        return {(each.channel, each.name): each for each in readers}.values()

    def _iter_attached(self, channels: Iterable[PurgeableChannel]) -> Iterator[Reader]:
        """Yield the readers of recent reports, oldest report first, and then this node's own."""
        for received_at, report in sorted(self._reports.values()):
            if trio.current_time() - received_at < START_SECONDS:
                yield from report
        for channel in channels:
            yield from channel.readers()

    def _iter_remembered_replicas(self, channels: Mapping[int, PurgeableChannel], now: float) -> Iterator[Reader]:
        """Yield the replicas that may be attaching again, or whose member has not reported yet."""
        is_new_leader = self._began_at is not None and now - self._began_at < START_SECONDS
        for need in self.needs():
            if need.replica == ARCHIVER_PSEUDO_REPLICA_NAME or need.dump_refusal_reason:
                continue
            if need.channel in channels and (is_new_leader or need.seen_seconds_ago < START_SECONDS):
                files = channels[need.channel].state.files
                if count := bisect_right(files, need.index, key=lambda row: row.first_index):
                    label = f"replica {need.host or need.replica}"
                    yield Reader(need.channel, need.replica, label, files[count - 1].ordinal, 0)

    def _set_gates(self, channels: Mapping[int, PurgeableChannel], awaited: list[Reader]) -> None:
        if not awaited and not self.is_waiting:
            return
        if not self.is_waiting:
            self._first_paces.clear()
            self.began_waiting()
        with_readers = {each.channel for each in awaited}
        archiver = next((each for each in awaited if each.is_archiver), None)
        keeps_unarchived = archiver is not None and all(each.gate.facts().may_pause for each in channels.values())
        pausing = {
            number
            for number, each in channels.items()
            if each.gate.facts().may_pause and (number in with_readers or self._may_give_way(each) or keeps_unarchived)
        }
        # All channels fill one log, so a purge can wait only if all of them can.
        postpones = bool(awaited) and len(pausing) == len(channels)
        rows = (channels[each.channel].state.file(each.file) for each in awaited)
        self.keep_from = min(row.first_index for row in rows if row) if postpones else None
        self.is_waiting = bool(awaited)
        self._awaited_replicas = set() if archiver else {each.name for each in awaited}
        fault = self._describe_archive_fault(archiver) if archiver else ""
        labels = list(dict.fromkeys(each.label for each in awaited))
        for number, channel in channels.items():
            own = [each for each in awaited if each.channel == number]
            has_backlog = not self._first_paces.get(number, SourcePace()).is_current
            waits = number in pausing and (bool(own) or has_backlog)
            channel.gate.set(labels if waits else (), postponed_for=labels if postpones else (), archive_fault=fault)
            if any(each.file == channel.state.files[-1].ordinal for each in own):
                channel.archive_open_file_now()

    def _may_give_way(self, channel: PurgeableChannel) -> bool:
        """Return whether a channel can go on waiting for the readers of other channels."""
        pace = channel.gate.pace()
        if pace.lag_seconds is None:
            return True
        first = self._first_paces.setdefault(channel.number, pace)
        return pace.lag_seconds - (first.lag_seconds or 0.0) < GIVE_WAY_SECONDS

    def _is_purged(self, reader: Reader) -> bool:
        return not any(each.state.file(reader.file) for each in self.channels() if each.number == reader.channel)

    def _describe_archive_fault(self, archiver: Reader) -> str:
        has_stalled = self._watch.has_stalled(archiver, trio.current_time())
        return self.urge_archive() or ("the upload to the archive makes no progress" if has_stalled else "")


def _can_archive_serve(channel: PurgeableChannel, reader: Reader) -> bool:
    """Return whether a replica can go on from the archive, which serves only closed files."""
    return channel.is_served_from_archive and reader.file < channel.state.files[-1].ordinal
