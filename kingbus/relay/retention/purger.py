"""Purges old binlog files so that every node stays within its configured disk space (`reserve-data-size`).

Every node regularly measures its disk usage and records its replicas' positions. The Raft leader collects both from all
nodes, checks one to ten times a second whether to purge, and proposes `Purge` commands; `relay/state/retention.py`
chooses the files, and `backpressure` keeps those that are still being read. For a node that does not answer or is still
catching up, the leader applies the smallest announced `reserve-data-size` to its own log.

The beginning of a quiet or small replication channel's current binlog file may be purged too; see
decisions/0027-channels.md. This module must not depend on how the log is stored, or on who serves replicas.
"""

import json
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Protocol

import trio

from kingbus.base import log, metrics
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import Command, PackNames, Purge
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.proposals import propose_and_wait_until_applied
from kingbus.relay.retention.backpressure import Backpressure
from kingbus.relay.retention.growth import LogGrowthEstimator
from kingbus.relay.retention.protocols import PurgeableChannel, find_channel_by_number
from kingbus.relay.retention.replica_needs import ARCHIVER_PSEUDO_REPLICA_NAME
from kingbus.relay.retention.replica_tracker import (
    IDLE_MEMBER_POLL_SECONDS,
    MEMBER_RETENTION_POLL_SECONDS,
    REPLICA_COUNTS_AS_CONNECTED_SECONDS,
    ReplicaTracker,
)
from kingbus.relay.state.changes import VisibleEnd
from kingbus.relay.state.retention import (
    NodeDiskUsage,
    OldestBinlogNeededByReplica,
    PurgeDecision,
    RetentionPolicy,
    compute_rocksdb_disk_budget,
    decide_automatic_purge,
    iter_files_needed_by_recoveries,
    purge_before,
    purge_to,
)
from kingbus.transport.transport import Transport

_log = log.get_logger("purger")

DISK_USAGE_POLL_SECONDS: Final = 1.0
"""The seconds between checks of the node's disk usage, and of whether binlog files must be purged."""
IDLE_DISK_USAGE_POLL_SECONDS: Final = 5.0
"""The seconds between measurements of the node's disk usage while no new transactions arrive."""
REPLICA_POSITION_POLL_SECONDS: Final = 5.0
"""The seconds between checks of which binlog file each replica is reading, unless a purge triggers one earlier. The
check is infrequent because there may be a thousand replicas.
"""
PURGE_DECISION_PAUSE_SECONDS: Final = 0.1
"""The minimum pause between the leader's checks of whether binlog files must be purged. It is much shorter than the
time that a Raft log segment file takes to fill under load.
"""
UNCHECKED_GROWTH_DIVISOR: Final = 8
"""The leader checks early once new events amount to the room that was left, or a segment, divided by this number. The
margin covers what an entry takes in the log beyond its events.
"""
OPEN_BINLOG_DISK_SHARE_DIVISOR: Final = 4
"""The binlog file that a replication channel is currently receiving is never partly purged if it takes more than a
quarter (one over this number) of the log's disk space. The setting `reserve-overflow` handles such a file instead.
"""


PURGE_MARKS_PER_RESERVE_SIZE: Final = 4
"""A quiet replication channel may keep one binlog file open for so long that its beginning must be purged. A position
up to which the file can be purged is saved this many times while the whole log grows by `reserve-data-size`, so that a
purge keeps the file's newer events.
"""


class UnknownBinlogFileError(KingbusError):
    """The binlog file that an operator named in PURGE BINARY LOGS TO is not stored on the relay."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaPurgeForecast:
    """A replica that some node has seen, and how soon a binlog file that it still needs will be purged.

    `bytes_until_file_purged` is how much more binlog can be written until then, and `seconds_until_file_purged` is how
    long that takes at the current write rate.
    """

    retention_need: OldestBinlogNeededByReplica
    bytes_until_file_purged: int
    seconds_until_file_purged: float | None
    needs_purged_file: bool = False


class DiskUsageMeter(Protocol):
    """Reports the disk space that the Raft log and the state database take on this node."""

    def get_disk_usage(self) -> NodeDiskUsage:
        """Return the disk space that this node's Raft log and database use, without blocking. The database's size is
        that of the last `measure_index_database_size` call.
        """
        ...

    async def measure_index_database_size(self) -> None:
        """Measure the parts of this node's disk usage that are slow to determine, such as the database's size, for
        later calls of `get_disk_usage`.
        """
        ...


@dataclass(eq=False, repr=False, kw_only=True)
class BinlogPurger:
    """Purges old binlog files, automatically according to `policy` and on an operator's request, while this node is the
    Raft leader. `run` must be running.

    `relay` is the default replication channel's binlog, and `channels` returns all channels, the default first.
    `others` returns the other nodes' ids, and `clock` the Unix time.

    Files are old only by `proven_time`. `doubtful_needs` returns the replicas that are older by `clock` alone, whose
    files are kept too.

    `urge_archive` is as in `Backpressure`. `before_purge` is awaited with the log index before which the default
    channel's files are about to be purged.
    """

    node: RaftDriver
    relay: ChannelBinlogReader
    disk: DiskUsageMeter
    transport: Transport
    others: Callable[[], Sequence[int]]
    channels: Callable[[], Iterable[PurgeableChannel]]
    policy: RetentionPolicy
    proven_time: Callable[[], float]
    clock: Callable[[], float] = time.time
    doubtful_needs: Callable[[], Iterable[OldestBinlogNeededByReplica]]
    urge_archive: Callable[[], str] = str
    before_purge: Callable[[int], Awaitable[None]] | None = None

    def __post_init__(self) -> None:
        self.replicas = ReplicaTracker(
            transport=self.transport,
            others=self.others,
            channels=self.channels,
            unseen_seconds=self.policy.absent_replica_wait_seconds,
            answered=self._record_member_answer,
            announce=self._announce_allowance,
        )
        self.backpressure = Backpressure(
            channels=self.channels,
            needs=self.replicas.list_retention_needs,
            first_to_keep=self._find_first_retainable_index,
            cut_position=self._find_due_cut_position,
            began_waiting=self._decide_soon,
            urge_archive=self.urge_archive,
        )
        self._rest = trio.CancelScope()
        self._growth = LogGrowthEstimator()
        # Maps each other node's id to the oldest Raft log index that it can keep without exceeding its disk space.
        self._first_needed: dict[int, int] = {}
        # The disk space limit (`reserve-data-size`) that each other node has reported by RPC. It is used for a new node
        # until its limit is recorded in the Raft log.
        self._reserves: dict[int, int] = {}
        self._has_asked = False
        self._proposing = trio.Lock()

    def bytes_until_purge(self, index: int) -> int:
        """Return how many more bytes of binlog the relay can store before it must purge the binlog file that begins at
        the Raft log index `index`.
        """
        return self._get_usage_with_smallest_reserve().bytes_until_purge(index)

    def estimate_retention_seconds(self) -> float | None:
        """Estimate how many seconds of binlog fit into the configured disk space (`reserve-data-size`) at the current
        write rate.

        Returns None if nothing is written, and during the first ten minutes.
        """
        if not self._growth.has_enough_samples:
            return None
        return self._growth.estimate_seconds_to_grow(
            self._get_usage_with_smallest_reserve().projected_log_capacity, trio.current_time()
        )

    def _list_channels(self) -> list[PurgeableChannel]:
        return list(self.channels())

    @property
    def has_nothing_left_to_purge(self) -> bool:
        """Whether purging cannot free any more disk space, because the oldest data belongs to a binlog file that is
        still being received and whose beginning may not be purged.

        All replication channels share one Raft log, which shrinks only from its start, so purging newer files of other
        channels would not help.
        """
        channels = self._list_channels()
        held = [each for each in channels if each.state.files]
        if not held:
            return True
        oldest = min(held, key=lambda each: each.state.files[0].first_index)
        if len(oldest.state.files) > 1:
            return False
        return len(channels) == 1 or self._is_open_binlog_too_large_to_cut(oldest, self._find_first_retainable_index())

    def _visible_end_by_channel(self) -> dict[int, VisibleEnd]:
        """Return the visible end of each replication channel, by channel number."""
        return {each.number: each.state.visible for each in self._list_channels()}

    async def _wait_for_new_events(self, seen: Mapping[int, VisibleEnd]) -> None:
        """Wait until any replication channel has received a new complete transaction. `seen` has the last known end of
        each channel's binlog, by channel number.
        """
        channels = self._list_channels()
        if any(each.state.visible != seen.get(each.number) for each in channels):
            return
        if len(channels) == 1:
            await channels[0].wait_for_new_events(seen[channels[0].number])
            return
        async with trio.open_nursery() as nursery:

            async def wait(channel: PurgeableChannel) -> None:
                await channel.wait_for_new_events(seen[channel.number])
                nursery.cancel_scope.cancel()

            for each in channels:
                nursery.start_soon(wait, each)

    async def run(self) -> None:
        """Monitor this node's disk usage and replicas until cancelled. While this node is the Raft leader, also purge
        old binlog files for the whole cluster.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._monitor_disk_and_replicas)
            nursery.start_soon(self.replicas.run)
            while True:
                term = await self.node.leadership.wait_ready()
                self._first_needed.clear()
                self._has_asked = False
                async with trio.open_nursery() as leading:
                    leading.start_soon(self._poll_member_retention_forever)
                    leading.start_soon(self._run_automatic_purge_loop)
                    await self.node.leadership.wait_lost(term)
                    leading.cancel_scope.cancel()
                self._has_asked = False
                self.backpressure.reset()

    async def _monitor_disk_and_replicas(self) -> None:
        first, next_poll = 0, trio.current_time()
        while True:
            seen, files = self._visible_end_by_channel(), self.relay.state.files
            await self.disk.measure_index_database_size()
            self._growth.record_disk_usage(self.disk.get_disk_usage(), trio.current_time())
            if trio.current_time() >= next_poll or (files and files[0].ordinal != first):
                self.replicas.prune_replicas_and_dumps()
                first = files[0].ordinal if files else 0
                next_poll = trio.current_time() + REPLICA_POSITION_POLL_SECONDS
            await trio.sleep(DISK_USAGE_POLL_SECONDS)
            with trio.move_on_after(IDLE_DISK_USAGE_POLL_SECONDS - DISK_USAGE_POLL_SECONDS):
                await self._wait_for_new_events(seen)

    async def _poll_member_retention_forever(self) -> None:
        while True:
            seen = self._visible_end_by_channel()
            await self.replicas.exchange_with_all_members()
            self._has_asked = True
            await trio.sleep(MEMBER_RETENTION_POLL_SECONDS)
            if set(self.others()).difference(self._first_needed, self.relay.state.members):
                # Some node's disk space limit is still unknown and may be the smallest, so poll the nodes again right
                # away instead of waiting for new transactions.
                continue
            if self.backpressure.is_waiting:
                continue  # No event arrives until the leader learns that a reader has moved on.
            with trio.move_on_after(IDLE_MEMBER_POLL_SECONDS - MEMBER_RETENTION_POLL_SECONDS):
                await self._wait_for_new_events(seen)

    async def _run_automatic_purge_loop(self) -> None:
        while True:
            seen = self._visible_end_by_channel()
            try:
                await self._purge_by_retention_policy()
                await self._compact_file_names_into_ranges()
            except KingbusError as error:
                _log.info("purge postponed", reason=error.explain())
            earliest = trio.current_time() + PURGE_DECISION_PAUSE_SECONDS
            if not self.backpressure.is_waiting:
                with trio.move_on_at(next_aligned_wakeup_time(DISK_USAGE_POLL_SECONDS)) as self._rest:
                    if size := self._count_harmless_growth():
                        await self.relay.pacing.wait_for_growth(size)
                    else:
                        await self._wait_for_new_events(seen)
            if trio.current_time() < earliest:
                await trio.sleep_until(earliest)

    def _decide_soon(self) -> None:
        self._rest.cancel()

    def _count_harmless_growth(self) -> int:
        """Return how many bytes of new events cannot make a purge for space due."""
        oldest = min((each.state.files[0].first_index for each in self.channels() if each.state.files), default=0)
        if not oldest or any(self._first_needed.get(each, 0) > oldest for each in self.others()):
            return 0
        usage = self._get_usage_with_smallest_reserve()
        return min(usage.bytes_until_purge(oldest), usage.segment_bytes) // UNCHECKED_GROWTH_DIVISOR

    async def _compact_file_names_into_ranges(self) -> None:
        """Make each replication channel that has had many binlog files store their names as number ranges, to save
        space.
        """
        for channel in self._list_channels():
            if channel.state.should_compact_file_names:
                command = Command(pack_names=PackNames(channel=channel.number))
                await propose_and_wait_until_applied(self.node, command)
                _log.info(
                    "switched to storing the names of past binlog files as numeric ranges, to save space",
                    channel=channel.name,
                )

    def _record_member_answer(self, member_id: int, answer: Mapping[str, Any]) -> None:
        if (first_needed := int(answer["first_needed"])) != self._first_needed.get(member_id):
            self._first_needed[member_id] = first_needed
            self._decide_soon()
        self._reserves[member_id] = int(answer.get("reserve_bytes", 0))
        self.backpressure.record_report(member_id, answer.get("readers", ()))
        if not self._has_asked:
            # A new leader may have restarted since the last one told it.
            allowance = self.backpressure.allowance
            allowance.spent = max(allowance.spent, float(answer.get("allowance_spent", 0)))

    def _announce_allowance(self) -> dict[str, float]:
        """Return what the leader tells the members, so that its successor does not wait for replicas anew."""
        return {"allowance_spent": self.backpressure.allowance.spent} if self._has_asked else {}

    async def answer_retention_rpc(self, _caller: int, body: bytes) -> bytes:
        """Answer another node's retention call with the oldest Raft log index that fits on this node's disk, this
        node's `reserve-data-size`, and the binlog files that known replicas need.

        The caller is the leader, or a node from which a replica has just disconnected.
        """
        asked: Any = json.loads(body)
        if "allowance_spent" in asked and not self._has_asked:
            self.backpressure.allowance.spent = float(asked["allowance_spent"])
        usage = self.disk.get_disk_usage()
        answer = {
            "first_needed": usage.oldest_index_that_fits(),
            "reserve_bytes": usage.reserve_bytes,
            "replicas": self.replicas.exchange_replica_table(asked["replicas"]),
            "readers": self.backpressure.report(),
            "allowance_spent": self.backpressure.allowance.spent,
        }
        return json.dumps(answer).encode()

    def _get_usage_with_smallest_reserve(self) -> NodeDiskUsage:
        """Return this node's disk usage, as if its `reserve-data-size` were the smallest value among all nodes."""
        usage, members = self.disk.get_disk_usage(), self.relay.state.members
        reserves = [
            members[each].reserve_bytes if each in members else self._reserves.get(each, 0) for each in self.others()
        ]
        smallest = min((each for each in reserves if each), default=usage.reserve_bytes)
        if smallest >= usage.reserve_bytes:
            return usage
        return replace(usage, reserve_bytes=smallest, index_bytes=compute_rocksdb_disk_budget(smallest))

    def _find_first_retainable_index(self, headroom: float = 0.0) -> int:
        """Return the first log index that fits every reserve, with a share `headroom` free."""
        usage = self._get_usage_with_smallest_reserve()
        if headroom:
            usage = replace(usage, reserve_bytes=usage.reserve_bytes - int(headroom * usage.target))
        needed = [self._first_needed[each] for each in self.others() if each in self._first_needed]
        return max([usage.oldest_index_that_fits(), *needed])

    def _find_purge_index(self) -> int:
        """Return the log index up to which the reserve needs a purge and the readers allow it."""
        index, keep_from = self._find_first_retainable_index(), self.backpressure.keep_from
        return index if keep_from is None else min(index, keep_from)

    def _find_due_cut_position(self, channel: PurgeableChannel) -> int:
        """Return the position up to which the channel's open file is due to be cut, or 0."""
        if len(self._list_channels()) == 1:
            return 0
        state, index = channel.state, self._find_first_retainable_index()
        row = state.files[-1]
        if row.first_index >= index or self._is_open_binlog_too_large_to_cut(channel, index):
            return 0
        if state.mark is not None and min(row.last_index, state.mark.index + 1) >= index:
            return state.mark.file.cut_position
        return row.end_position

    async def _purge_by_retention_policy(self) -> None:
        async with self._proposing:
            channels = self._list_channels()
            self.backpressure.review()
            for each in channels:
                made = self._decide_policy_purge(each)
                # Collect the replicas' current positions, and decide again with them, only once a purge is due. Most
                # checks find nothing to purge, and can skip that work.
                if made.reason or made.is_current_file_too_large:
                    self.replicas.record_connected_replica_positions()
                    if each is not channels[0]:
                        self.backpressure.review()  # The log may have grown during a proposal.
                    needs = self._list_retention_needs(each)
                    reading = self.backpressure.iter_needs_of_readers(each)
                    made = self._decide_policy_purge(each, [*needs, *reading])
                    await self._propose_purge(each, made)
                if len(channels) > 1:
                    if made.is_current_file_too_large:
                        await self._purge_start_of_open_binlog(each)
                    await self._save_partial_purge_position(each)

    def _list_retention_needs(self, channel: PurgeableChannel) -> list[OldestBinlogNeededByReplica]:
        needs = {(each.replica, each.channel): each for each in self.replicas.list_retention_needs()}
        for doubt in self.doubtful_needs():
            listed = needs.get(key := (doubt.replica, doubt.channel))
            if listed is None or listed.seen_seconds_ago > self.policy.absent_replica_wait_seconds:
                needs[key] = doubt
        seen = [each for each in needs.values() if each.channel == channel.number]
        users, files = self.relay.state.users, channel.state.files
        return [*seen, *iter_files_needed_by_recoveries(users, files, channel.number)]

    def _decide_policy_purge(
        self, channel: PurgeableChannel, needs: Iterable[OldestBinlogNeededByReplica] = ()
    ) -> PurgeDecision:
        return decide_automatic_purge(
            channel.state.files,
            reserve_index=self._find_purge_index(),
            # Do not purge binlog files by age until this new leader has asked the other nodes which files their
            # replicas still need.
            policy=self.policy if self._has_asked else replace(self.policy, file_age_seconds_max=None),
            needs=needs,
            now=self.proven_time(),
        )

    async def _purge_start_of_open_binlog(self, channel: PurgeableChannel) -> None:
        """Purge the beginning of the binlog file that a replication channel is still receiving.

        All channels share one Raft log, which shrinks only from its start. So a quiet channel's old, open file would
        otherwise keep the other channels' purged events on disk.
        """
        row = channel.state.files[-1]
        description = await channel.read_format_description(row)
        state, index, usage = (
            channel.state,
            self._find_first_retainable_index(),
            self._get_usage_with_smallest_reserve(),
        )
        if not description or row is not state.files[-1]:
            return
        # The binlog file is empty if no event was added since its beginning was last purged.
        is_empty = row.first_index > row.last_index
        is_slow, is_marked = row.last_index >= index, False
        if is_slow:
            if self._is_open_binlog_too_large_to_cut(channel, index):
                # This binlog file is still growing and itself takes much of the disk space, so do not purge its
                # beginning. The `reserve-overflow` setting decides what happens when such a file fills the disk space.
                return
            # Purge the binlog file up to the position that `_save_partial_purge_position` saved earlier, if that frees
            # enough disk space. Otherwise purge all events that the file has so far.
            is_marked = state.pending_partial_purge_index + 1 >= index
            index = (state.pending_partial_purge_index if is_marked else row.last_index) + 1
        if state.in_transaction and not is_marked:
            left = usage.target + usage.segment_bytes - usage.count_retained_bytes_from(row.first_index)
            if is_slow and left > 0:
                # The binlog file ends in a partly received transaction. Postpone the purge while disk space remains,
                # because that transaction may still complete.
                return
            await self._discard_partial_transaction(channel)
        await self._commit_purge(Purge(channel=channel.number, first_index=index, description=description))
        if is_empty:
            # The binlog file had no events left, so this purge removed nothing and needs no warning.
            return
        metrics.BINLOG_PURGES.labels("reserve").inc()
        _log.warning(
            "to free disk space, the beginning of a channel's current binlog file was dropped",
            channel=channel.name,
            file=row.served_name,
            position=row.cut_position,
        )

    def _is_open_binlog_too_large_to_cut(self, channel: PurgeableChannel, index: int) -> bool:
        """Return whether the binlog file that the replication channel is still receiving takes over a quarter of the
        disk space for logs, and has events at or after `index`, the oldest Raft log index that may be kept.

        A partly received transaction counts, because the source would only send it again if it were dropped.
        """
        row = channel.state.files[-1]
        held = channel.state.next_batch_position - max(row.start_position, row.cut_position)
        return (
            row.last_index >= index
            and held * OPEN_BINLOG_DISK_SHARE_DIVISOR > self._get_usage_with_smallest_reserve().target
        )

    async def _discard_partial_transaction(self, channel: PurgeableChannel) -> None:
        """Discard the partly received transaction at the end of a replication channel's log, by recording the start of
        a new connection to the source.

        If the source is dead, or replication is paused because `reserve-data-size` is used up, the transaction would
        otherwise never end and would prevent the purge. The next connection receives the transaction again from its
        beginning.
        """
        source = channel.state.source
        assert source is not None, "what is open belongs to a session"
        await propose_and_wait_until_applied(self.node, Command(receiver_session=source))
        _log.warning(
            "a partly received transaction was dropped to allow a purge; the source will be asked for it again",
            channel=channel.name,
        )

    async def _save_partial_purge_position(self, channel: PurgeableChannel) -> None:
        """Save the current position of a long-open binlog file at intervals, so that the file's older part can later be
        purged up to there.
        """
        state = channel.state
        if not state.files or state.in_transaction:
            return
        row, usage = state.files[-1], self._get_usage_with_smallest_reserve()
        since = max(row.first_index, state.pending_partial_purge_index)
        if (
            row.last_index <= since
            or usage.count_retained_bytes_from(since) * PURGE_MARKS_PER_RESERVE_SIZE < usage.target
        ):
            return
        description = await channel.read_format_description(row)
        if description:
            mark = Purge(channel=channel.number, description=description, mark=True)
            await propose_and_wait_until_applied(self.node, Command(purge=mark))

    async def _propose_purge(self, channel: PurgeableChannel, made: PurgeDecision) -> None:
        if not made.reason or made.first is None:
            return
        if made.replicas_losing_files:
            _log.warning(
                "replicas are cut off: this purge removes binlog files that they still need",
                replicas=",".join(dict.fromkeys(made.replicas_losing_files)),
                reason=made.reason,
                first_file=made.first.served_name,
            )
        await self._commit_purge(Purge(channel=channel.number, first_index=made.first.first_index))
        metrics.BINLOG_PURGES.labels(made.reason).inc()
        _log.info("purged", first_file=made.first.served_name, reason=made.reason)

    async def _commit_purge(self, purge: Purge) -> None:
        if self.before_purge is not None and not purge.channel:
            await self.before_purge(purge.first_index)
        await propose_and_wait_until_applied(self.node, Command(purge=purge))

    # The following methods handle manual purges, and run on the leader.

    async def purge_to(self, name: str, *, channel: int = 0) -> None:
        """Purge all binlog files before the file `name` (PURGE BINARY LOGS TO), except those that connected replicas
        still need.

        Raises UnknownBinlogFileError, and KingbusError if the purge cannot be committed.
        """
        async with self._proposing:
            made = await self._decide_purge_to_file(name, channel)
            await self._propose_purge(find_channel_by_number(self.channels(), channel), made)

    async def purge_before(self, seconds: float, *, channel: int = 0) -> None:
        """Purge the binlog files that the relay had completely received before the Unix time `seconds` (PURGE BINARY
        LOGS BEFORE).
        """
        async with self._proposing:
            made = await self._decide_purge_before_time(seconds, channel)
            await self._propose_purge(find_channel_by_number(self.channels(), channel), made)

    async def would_cut_off(self, target: str | float, *, channel: int = 0) -> list[ReplicaPurgeForecast]:
        """List the replicas that would lose binlog files which they still need, if the binlog were purged up to
        `target`, a file name or a Unix time.

        Raises UnknownBinlogFileError.
        """
        if isinstance(target, str):
            made = await self._decide_purge_to_file(target, channel)
        else:
            made = await self._decide_purge_before_time(target, channel)
        return [
            each
            for each in self.seen()
            if each.retention_need.channel == channel and each.retention_need.replica in made.replicas_losing_files
        ]

    async def _decide_purge_to_file(self, name: str, channel: int) -> PurgeDecision:
        state = find_channel_by_number(self.channels(), channel).state
        target = state.find_file_by_name(name)
        if target is None:
            raise UnknownBinlogFileError(f"no such file: {name}")
        await self.replicas.exchange_with_all_members()
        # Look the file up again, because it may have been purged while the other nodes were asked.
        of = find_channel_by_number(self.channels(), channel)
        target = of.state.file(target.ordinal)
        if target is None:
            return PurgeDecision()
        return purge_to(of.state.files, target, self._refresh_retention_needs(of), REPLICA_COUNTS_AS_CONNECTED_SECONDS)

    async def _decide_purge_before_time(self, seconds: float, channel: int) -> PurgeDecision:
        await self.replicas.exchange_with_all_members()
        of = find_channel_by_number(self.channels(), channel)
        needs, now = self._refresh_retention_needs(of), self.clock()
        return purge_before(of.state.files, seconds, needs, REPLICA_COUNTS_AS_CONNECTED_SECONDS, now=now)

    def seen(self) -> list[ReplicaPurgeForecast]:
        """List all replicas that any relay node has seen, each with how soon a binlog file that it needs will be
        purged.
        """
        self.replicas.record_connected_replica_positions()
        return [
            each
            for each in self._build_replica_purge_forecasts()
            if each.retention_need.replica != ARCHIVER_PSEUDO_REPLICA_NAME
        ]

    def _build_replica_purge_forecasts(self) -> list[ReplicaPurgeForecast]:
        usage, now = self._get_usage_with_smallest_reserve(), trio.current_time()
        files = {each.number: each.state.files for each in self._list_channels()}
        sources = {(it.source_uuid, each.number) for each in self._list_channels() if (it := each.state.source)}
        found = []
        for need in self.replicas.list_retention_needs():
            if (need.replica, need.channel) in sources:
                continue  # This former replica is now the source, so it needs no binlog files.
            held: Sequence[FileRow] = files.get(need.channel) or ()
            is_held = bool(held) and need.index >= held[0].first_index
            if not held and not need.dump_refusal_reason and need.index > self.relay.applied_index:
                continue  # This node is catching up, and has yet to receive the replica's file.
            left = usage.bytes_until_purge(need.index) if is_held else 0
            found.append(
                ReplicaPurgeForecast(
                    retention_need=need,
                    bytes_until_file_purged=left,
                    seconds_until_file_purged=self._growth.estimate_seconds_to_grow(left, now) if left else 0.0,
                    needs_purged_file=not is_held,
                )
            )
        return found

    def _refresh_retention_needs(self, channel: PurgeableChannel) -> list[OldestBinlogNeededByReplica]:
        self.replicas.record_connected_replica_positions()
        return self._list_retention_needs(channel)

    def show(self) -> None:
        """Update the metrics about the stored binlog files, and about how soon each replica would lose a file that it
        needs to a purge.
        """
        self.replicas.record_connected_replica_positions()
        usage, files = self._get_usage_with_smallest_reserve(), self.relay.state.files
        metrics.INDEX_DATABASE_BYTES.set(usage.index_bytes)
        metrics.STORED_BINLOG_FILE_COUNT.set(len(files))
        metrics.BINLOG_BYTES_UNTIL_PURGE.set(usage.bytes_until_purge(files[0].first_index) if files else usage.target)
        metrics.OLDEST_BINLOG_FILE_INFO.clear()
        if files:
            self._update_oldest_binlog_metrics(files[0])
        metrics.REPLICA_BYTES_UNTIL_CUT_OFF.clear()
        metrics.CHANNEL_REPLICA_BYTES_UNTIL_CUT_OFF.clear()
        metrics.CHANNEL_BINLOG_FILES.clear()
        named = {each.number: each for each in self.channels() if each.number}
        for each in named.values():
            metrics.CHANNEL_BINLOG_FILES.labels(each.name).set(len(each.state.files))
        metrics.REPLICA_SECONDS_UNTIL_CUT_OFF.clear()
        metrics.REPLICA_LAST_DUMP_REFUSED.clear()
        for replica in self._build_replica_purge_forecasts():
            need, left = replica.retention_need, replica.bytes_until_file_purged
            is_known = need.channel == 0 or need.channel in named
            if is_known and need.replica != ARCHIVER_PSEUDO_REPLICA_NAME:
                name = named[need.channel].name if need.channel else ""
                labels = (name, need.replica, need.host)
                if replica.seconds_until_file_purged is not None:
                    # Report at least one second until the purge while the replica's binlog file still exists, because
                    # alerts take 0 to mean that it is already purged.
                    seconds = 0.0 if replica.needs_purged_file else max(1.0, replica.seconds_until_file_purged)
                    metrics.REPLICA_SECONDS_UNTIL_CUT_OFF.labels(*labels).set(seconds)
                if need.dump_refusal_reason:
                    metrics.REPLICA_LAST_DUMP_REFUSED.labels(*labels, need.dump_refusal_reason).set(1)
            if need.is_polling:
                continue  # The alert for absent replicas goes by the following metrics.
            if need.channel == 0:
                metrics.REPLICA_BYTES_UNTIL_CUT_OFF.labels(need.replica).set(left)
            elif need.channel in named:
                of_channel = metrics.CHANNEL_REPLICA_BYTES_UNTIL_CUT_OFF
                of_channel.labels(named[need.channel].name, need.replica).set(left)

    def _update_oldest_binlog_metrics(self, first: FileRow) -> None:
        metrics.OLDEST_BINLOG_FILE_RAFT_INDEX.set(first.first_index)
        metrics.OLDEST_BINLOG_FILE_INFO.labels(first.served_name).set(1)
        began = first.first_received or first.first_time or first.start.created
        age = max(0.0, self.clock() - began) if began else 0.0
        metrics.BINLOG_OLDEST_FILE_AGE_SECONDS.set(age)
