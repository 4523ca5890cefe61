"""Decides which binlog files to purge, from the configured disk space (`reserve-data-size`), the files' age, and the
files that replicas still need.

Clocks, disk usage and replica positions are all passed in, so that the decisions are easy to test.
* Binlog files are stored inside the Raft log, which is deleted in whole segment files. A segment is
  deleted once the oldest kept binlog file begins in a later segment.
* The Raft log may fill the configured space minus the RocksDB database and two segments (the one
  being written and the preallocated next one). So a purge happens one segment before replication
  from the source would have to stop.
* Lack of space purges any file except the one still being received. Age purges further files, as
  long as `files_min` files remain and no replica that may return needs the file.
* A file's age counts from when its last event was received, because a replayed backup has old
  timestamps. The event's own timestamp can only make the file younger.

A point-in-time recovery in progress needs files too. Each recovery is stored as a special kingbus user, to whom the
binlog is served only up to the recovery's stop position.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import accumulate
from typing import Final

from kingbus.base.inputs.units import format_size
from kingbus.base.pb.command_pb2 import User
from kingbus.base.pb.record_pb2 import FileRow

STATE_DATABASE_BASE_BYTES: Final = 64 << 20
STATE_DATABASE_SPACE_FRACTION: Final = 0.02
"""The fraction of the configured disk space (`reserve-data-size`) that is set aside for the node's RocksDB database, on
top of `STATE_DATABASE_BASE_BYTES`. The sum is capped at a quarter of the configured space.
"""
LOG_BYTES_FOR_DB_ESTIMATE_MIN: Final = 256 << 20
"""The Raft log must have at least this many bytes before the future size of the RocksDB database is estimated from the
ratio of the two. With a smaller log, the database's size is mostly fixed overhead.
"""
SEGMENTS_PER_DISK_BUDGET_MIN: Final = 4
"""At least this many Raft log segment files must fit into the log's share of the configured disk space
(`reserve-data-size`); otherwise the segment size is reduced. Two of the files, the active and the preallocated segment,
can never be purged.
"""
SEGMENT_BYTES_MIN: Final = 1 << 20
EVENT_LEAD_SECONDS_MAX: Final = 86400
"""An event that is dated further ahead says nothing about its file's age, and must not hold up all later purges."""
BINLOGS_PER_DISK_BUDGET_MIN: Final = 3
"""The number of the source's binlog files that should fit into the configured disk space (`reserve-data-size`): one
being received, one being read by replicas, and one that can be purged. A smaller space causes a warning.
"""


def compute_rocksdb_disk_budget(reserve_bytes: int) -> int:
    """Return how many bytes of the configured disk space (`reserve-data-size`) are set aside for the node's RocksDB
    database, even while the database is smaller.
    """
    return min(STATE_DATABASE_BASE_BYTES + int(reserve_bytes * STATE_DATABASE_SPACE_FRACTION), reserve_bytes // 4)


def limit_segment_size(reserve_bytes: int, configured: int) -> int:
    """Return the size to use for Raft log segment files: the `configured` size, reduced if necessary so that several
    files fit into the node's disk budget of `reserve_bytes`.
    """
    room = reserve_bytes - compute_rocksdb_disk_budget(reserve_bytes)
    return max(min(configured, room // SEGMENTS_PER_DISK_BUDGET_MIN), min(configured, SEGMENT_BYTES_MIN))


def describe_too_small_disk_budget(reserves: Mapping[str, int], max_binlog_size: int) -> str:
    """Return a warning if some node's disk budget (`reserve-data-size`) is too small to hold several binlog files of
    the source's max_binlog_size. Otherwise return "".

    `reserves` maps node names to their budgets, with 0 for unknown. The smallest budget counts, because all nodes keep
    the same files.
    """
    smallest = min(filter(None, reserves.values()), default=0)
    if not 0 < smallest < BINLOGS_PER_DISK_BUDGET_MIN * max_binlog_size:
        return ""
    names = sorted(name for name, each in reserves.items() if each == smallest)
    size = format_size(smallest)
    which = f"reserve-data-size ({size})"
    if smallest < max(reserves.values()):
        which = f"the smallest reserve-data-size ({size}, on {', '.join(names)})"
    return (
        f"{which} is less than {BINLOGS_PER_DISK_BUDGET_MIN} x the source's max_binlog_size "
        f"({format_size(max_binlog_size)}): the disk space may run out, because the current binlog file is never purged"
    )


@dataclass(frozen=True, kw_only=True)
class NodeDiskUsage:
    """The disk space that one node uses for its Raft log segment files and its RocksDB database.

    `segment_first_indexes` has the first Raft log index of each segment, oldest first, and `sizes` each segment's
    bytes, counting only the used part of the last segment. `index_bytes` is the space that is used by or set aside for
    the database, and `database_used_bytes` the space that the database really uses. `packing_savings_by_segment` has
    the bytes that packing saved in each segment, by the segment's first index. `temporary_bytes` are used only while
    the node catches up, and are no reason to purge.
    """

    segment_first_indexes: Sequence[int]
    sizes: Sequence[int]
    segment_bytes: int
    reserve_bytes: int
    index_bytes: int
    database_used_bytes: int = 0
    temporary_bytes: int = 0
    packing_savings_by_segment: Mapping[int, int] = field(default_factory=dict)

    @property
    def target(self) -> int:
        """How many bytes of Raft log the node may keep: its disk budget (`reserve-data-size`) minus the RocksDB
        database, the segment file being written, and the preallocated next segment file.
        """
        return max(0, self.reserve_bytes - self.index_bytes - 2 * self.segment_bytes)

    @property
    def projected_log_capacity(self) -> int:
        """An estimate of how many bytes of Raft log the node will hold when its disk budget (`reserve-data-size`) is
        full, given that the RocksDB database grows along with the log.
        """
        held = sum(self.sizes)
        if held < LOG_BYTES_FOR_DB_ESTIMATE_MIN:
            return self.target
        room = max(0, self.reserve_bytes - 2 * self.segment_bytes)
        return min(self.target, room * held // (held + self.database_used_bytes))

    @property
    def segment_compression_ratio(self) -> float:
        """The size of a Raft log segment file after compression ("packing"), as a fraction of its original size; 1.0 if
        unknown.

        The ratio comes from the newest packed file among the last two closed files, because the last file may not be
        packed yet.
        """
        last = zip(self.segment_first_indexes[-3:-1], self.sizes[-3:-1], strict=True)
        shares = [
            size / (size + self.packing_savings_by_segment[start])
            for start, size in last
            if start in self.packing_savings_by_segment
        ]
        return shares[-1] if shares else 1.0

    def original_bytes_from_index(self, index: int) -> int:
        """Return the total size that the segment file with Raft log entry `index` and all later segment files had
        before they were compressed.
        """
        at = max(0, bisect_right(self.segment_first_indexes, index) - 1)
        return self.count_retained_bytes_from(index) + sum(
            self.packing_savings_by_segment.get(each, 0) for each in self.segment_first_indexes[at:]
        )

    @property
    def allocated_disk_bytes(self) -> int:
        """The disk space allocated to the Raft log's segment files. The segment being written and the preallocated next
        segment both count at full size.
        """
        closed = sum(self.sizes[:-1])
        return closed + max(self.sizes[-1], self.segment_bytes) + self.segment_bytes

    def count_retained_bytes_from(self, index: int) -> int:
        """Return the disk space that the Raft log needs as long as entry `index` is kept: the size of that entry's
        segment file and of all later segment files.
        """
        at = max(0, bisect_right(self.segment_first_indexes, index) - 1)
        return self._cumulative_segment_sizes[-1 - at] if self._cumulative_segment_sizes else 0

    def oldest_index_that_fits(self) -> int:
        """Return the oldest Raft log index that this node can keep without exceeding its configured disk space
        (`reserve-data-size`). The result is always the first index of a segment file.
        """
        fitting = max(1, bisect_right(self._cumulative_segment_sizes, self.target + self.temporary_bytes))
        return self.segment_first_indexes[-fitting]

    @cached_property
    def _cumulative_segment_sizes(self) -> Sequence[int]:
        """The running totals of the Raft log's segment file sizes, starting from the newest file.
        The list is cached, because it is used once for each replica.
        """
        return list(accumulate(reversed(self.sizes)))

    def bytes_until_purge(self, index: int) -> int:
        """Return how many more bytes can be written to the Raft log before lack of disk space forces a purge of the
        binlog file that begins at log entry `index`.
        """
        return max(0, self.target - self.count_retained_bytes_from(index))


@dataclass(frozen=True, slots=True, kw_only=True)
class RetentionPolicy:
    """The operator's settings for purging binlog files by age. If `file_age_seconds_max` is None, files are kept as
    long as there is disk space.
    """

    file_age_seconds_max: float | None = None
    files_min: int = 1
    absent_replica_wait_seconds: float = 86400.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectorDump:
    """What a connector said about itself when it asked for the log.

    Of two dumps, the later one normally has the larger `id`. `uuid` is empty if the connector has sent none, or is
    named by it. A connector that `is_polling` reads a part of the log and leaves, so it is normal for it to be away.
    """

    id: int
    user: str
    uuid: str = ""
    is_polling: bool = False
    is_by_position: bool = False
    """Whether it asked for a file and position. Like `needs_rows`, this is not set by versions up to 0.8.0."""
    needs_rows: bool = False
    """Whether it is another program than mysqlbinlog, which copies the log in whatever form it has."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OldestBinlogNeededByReplica:
    """The oldest binlog file that one replica still needs, so that a purge can spare the file.

    `index` is the Raft log entry with which that file begins. `channel` is the number of the replication channel that
    the replica reads, and `host` is the replica's address, for messages. With `is_no_longer_tracked`, the replica was
    connected once and no longer needs any file. `dump_refusal_reason` says why the replica's last binlog dump ended
    with error 1236, if it did.
    """

    replica: str
    index: int
    seen_seconds_ago: float
    channel: int = 0
    host: str = ""
    is_no_longer_tracked: bool = False
    dump_refusal_reason: str = ""
    is_connector: bool = False
    """Whether it is known to be another program than a database server."""
    last_dump: ConnectorDump | None = None
    """Set only for a connector, and not by versions up to 0.7.0."""

    @property
    def shown_name(self) -> str:
        """The UUID that the replica has sent last, or else the name under which it is remembered."""
        return (self.last_dump and self.last_dump.uuid) or self.replica

    @property
    def is_polling(self) -> bool:
        return self.last_dump is not None and self.last_dump.is_polling


@dataclass(frozen=True, slots=True, kw_only=True)
class PurgeDecision:
    """The decision on which binlog files to purge: all files before `first`, or no file if `reason` is empty.

    `reason` is `reserve` (disk space), `age` or `by hand`. `replicas_losing_files` names the replicas that have not yet
    read the files to be purged. `is_current_file_too_large` says that the current binlog file alone exceeds the
    configured disk space.
    """

    first: FileRow | None = None
    reason: str = ""
    replicas_losing_files: tuple[str, ...] = ()
    is_current_file_too_large: bool = False


def estimate_file_receive_times(files: Sequence[FileRow], now: float) -> list[float]:
    """Estimate when each binlog file was completely received, in seconds since 1970.

    An estimate may be too early. A file without a recorded time (from an earlier version) or with a time in the future
    counts as received before the next file, and before `now`. The leader's clock may also have been behind, so no file
    is older than its predecessor or than its last event.
    """
    times: list[float] = []
    following = now
    for row in reversed(files):
        times.append(row.last_received if 0 < row.last_received <= now else following)
        following = row.first_received if 0 < row.first_received <= now else times[-1]
    logged = (min(row.last_time, now) if row.last_time <= now + EVENT_LEAD_SECONDS_MAX else 0 for row in files)
    return list(accumulate(map(max, reversed(times), logged, strict=False), max))


def decide_automatic_purge(
    files: Sequence[FileRow],
    *,
    reserve_index: int,
    policy: RetentionPolicy,
    needs: Iterable[OldestBinlogNeededByReplica] = (),
    now: float = 0.0,
) -> PurgeDecision:
    """Decide which binlog files to purge automatically, from the nodes' disk space, the age limit in `policy`, and the
    files that replicas still need (`needs`).

    `reserve_index` is the oldest Raft log index that every node has room to keep. `now` is the proven time.
    """
    if not files:
        return PurgeDecision()
    needs = list(needs)
    starts = [row.first_index for row in files]
    open_file = len(files) - 1
    by_reserve = bisect_left(starts, reserve_index)
    by_age = _count_expired_files(files, policy, now)
    if by_age > by_reserve:
        waited_for = [each for each in needs if each.seen_seconds_ago <= policy.absent_replica_wait_seconds]
        by_age = min(by_age, _count_files_no_replica_needs(starts, waited_for))
    count = min(max(by_reserve, by_age), open_file)
    return _build_purge_decision(
        files, count, "reserve" if count <= by_reserve else "age", needs, is_too_large=by_reserve > open_file
    )


def _count_expired_files(files: Sequence[FileRow], policy: RetentionPolicy, now: float) -> int:
    if policy.file_age_seconds_max is None:
        return 0
    most = len(files) - max(policy.files_min, 1)
    return bisect_left(estimate_file_receive_times(files, now), now - policy.file_age_seconds_max, 0, max(most, 0))


def purge_to(
    files: Sequence[FileRow], target: FileRow, needs: Iterable[OldestBinlogNeededByReplica], attached_seconds: float
) -> PurgeDecision:
    """Decide which files PURGE BINARY LOGS TO removes: all binlog files before `target`, except, as in MySQL, those
    that a connected replica still needs.

    A replica counts as connected if it was seen within the last `attached_seconds`.
    """
    return _decide_manual_purge(files, files.index(target), needs, attached_seconds)


def purge_before(
    files: Sequence[FileRow],
    time: float,
    needs: Iterable[OldestBinlogNeededByReplica],
    attached_seconds: float,
    *,
    now: float,
) -> PurgeDecision:
    """Decide which files PURGE BINARY LOGS BEFORE removes: the binlog files that were completely received before the
    Unix time `time`, except those that a connected replica still needs.
    """
    count = bisect_left(estimate_file_receive_times(files, now), time, 0, max(len(files) - 1, 0))
    return _decide_manual_purge(files, count, needs, attached_seconds)


def _decide_manual_purge(
    files: Sequence[FileRow], count: int, needs: Iterable[OldestBinlogNeededByReplica], attached_seconds: float
) -> PurgeDecision:
    if not files:
        return PurgeDecision()
    needs = list(needs)
    attached = [each for each in needs if each.seen_seconds_ago <= attached_seconds]
    held = _count_files_no_replica_needs([row.first_index for row in files], attached)
    return _build_purge_decision(files, min(count, held), "by hand", needs)


def _count_files_no_replica_needs(starts: Sequence[int], needs: Iterable[OldestBinlogNeededByReplica]) -> int:
    """Return how many of the oldest binlog files can be purged without removing a file that a replica needs. `starts`
    has the Raft log index at which each file begins.
    """
    counts = [bisect_right(starts, each.index) - 1 for each in needs if each.index >= starts[0]]
    return min(counts, default=len(starts))


def _build_purge_decision(
    files: Sequence[FileRow],
    count: int,
    reason: str,
    needs: Iterable[OldestBinlogNeededByReplica],
    *,
    is_too_large: bool = False,
) -> PurgeDecision:
    first = files[count]
    held = files[0].first_index
    return PurgeDecision(
        first=first,
        reason=reason if count else "",
        # Report only the replicas that lose a needed binlog file through this purge, not replicas whose files an
        # earlier purge already removed.
        replicas_losing_files=tuple(each.replica for each in needs if held <= each.index < first.first_index),
        is_current_file_too_large=is_too_large,
    )


def iter_recovery_users(users: Mapping[str, User]) -> Iterator[User]:
    """Yield the special users through which point-in-time recoveries read the binlog up to a stop position, ordered by
    name.
    """
    return (users[name] for name in sorted(users) if users[name].HasField("end"))


def iter_files_needed_by_recoveries(
    users: Mapping[str, User], files: Sequence[FileRow], channel: int
) -> Iterator[OldestBinlogNeededByReplica]:
    """Yield, for each point-in-time recovery in progress on this replication channel, a request not to purge any stored
    binlog file.

    Even the oldest file may be needed, because the position of the restored server is unknown until that server
    connects.
    """
    for user in iter_recovery_users(users):
        if user.channel == channel and files and files[0].ordinal <= user.end.file:
            yield OldestBinlogNeededByReplica(
                replica=user.name, index=files[0].first_index, seen_seconds_ago=0.0, channel=channel
            )
