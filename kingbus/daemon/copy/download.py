"""Downloads another member's data files into a staging directory, so that a lagging member can catch up. The download
is throttled so that it does not delay semi-sync commits.

`FileRangePrefetcher` sends several read requests in parallel, and returns the data in file order. With one request at a
time, the network's round-trip time would limit the speed. Each request uses its own connection, so the peer needs no
special support. The prefetcher must not depend on where the data is stored.
"""

import json
import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final

import trio

from kingbus.admin.health.summary import describe_copy_progress
from kingbus.admin.status.models import CopyData
from kingbus.base import log
from kingbus.base.tasks import BroadcastNotification
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.cluster.storage.at_rest import LogEncryptionKeyring
from kingbus.cluster.storage.copy.errors import DamagedCopyError, StaleCopyManifestError, UnusableDonorError
from kingbus.cluster.storage.copy.offer import CopyManifest
from kingbus.cluster.storage.copy.staging import FileRangeToFetch, Staging
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.daemon.copy import calls
from kingbus.transport.errors import PeerUnreachableError, TransportError
from kingbus.transport.kept_connections import CONNECTIONS_MAX
from kingbus.transport.transport import Transport

_log = log.get_logger("copy")

FILE_OFFER_RPC_SECONDS_MAX: Final = 30.0
FILE_READ_RPC_SECONDS_MAX: Final = 10.0
RELEASE_FILES_RPC_SECONDS_MAX: Final = 1.0
PROGRESS_LOG_INTERVAL_SECONDS: Final = 5.0

READS_IN_FLIGHT_MAX: Final = CONNECTIONS_MAX
"""The maximum number of parallel read requests while a member downloads a peer's data files. Each request uses its own
connection.
"""
UNWRITTEN_CHUNKS_MAX: Final = 2 * READS_IN_FLIGHT_MAX
"""While a member downloads a peer's data files, the maximum number of chunks that are requested but not yet written to
disk. They total 8 MiB.
"""
CHUNKS_PER_DISK_WRITE_MAX: Final = 4
"""The maximum number of downloaded chunks that are merged into one disk write. Merging saves switches to the worker
thread.
"""
INITIAL_READS_IN_FLIGHT: Final = 4
"""The limit of parallel read requests at the start of a download from a peer, before the first reply shows how fast the
network is.
"""
IDLE_DONOR_READS_IN_FLIGHT_MIN: Final = 4
"""The fewest parallel read requests to a peer that is not handling semi-sync commits, so that the peer can read files
while this member writes them.
"""
IGNORED_ROUND_TRIP_SECONDS: Final = 0.01
"""This many seconds are subtracted from the measured round-trip time to a peer, so that a nearby peer under load is not
treated as distant and sent more parallel reads.
"""
LATENCY_PER_PARALLEL_READ_SECONDS: Final = 0.0025
"""A download from a peer keeps one more read request in flight for each such interval in the round-trip time, which is
enough for 100 MB/s.

A distant member therefore sends the peer no more reads per second than a nearby member does.
"""
SLOW_READ_SECONDS: Final = 2.5
"""If a read request to a peer takes longer than this, the network counts as congested and fewer requests are sent in
parallel. The value is a quarter of the request's timeout.
"""
BUSY_READ_DELAY_SECONDS_MAX: Final = 0.25
"""While the peer handles semi-sync commits, a file read that exceeds the round-trip time by this much already signals
congestion.

The limit is strict because Raft's appends and heartbeats may share the network link and would be delayed too.
"""
BUSY_PAUSE_TO_READ_TIME_RATIO: Final = 2.0
"""While the peer handles semi-sync commits, each read of its files is followed by a pause of this many times the read's
duration.

The network round-trip time is subtracted from the pause, because the peer is already idle during that time.
"""
PAUSE_SECONDS_MAX: Final = 0.05


@dataclass(frozen=True, slots=True, kw_only=True)
class StagedDataFileCopy:
    """A peer's data files that were downloaded into the staging directory, and that replace this member's own files at
    the next internal restart.

    If `needs_trim` is true, nothing was downloaded yet, because old local log files must first be deleted to make
    space.
    """

    offered_files: CopyManifest
    donor: str
    needs_trim: bool


@dataclass(eq=False)
class Download:
    """One attempt to download the data files of another member, which has the id `donor_id` and the name `donor`.

    `token` identifies this attempt to that member, and must differ from the tokens of earlier attempts.
    """

    donor_id: int
    donor: str
    _: KW_ONLY
    token: int
    transport: Transport
    runner: ThreadRunner
    round_trip_seconds: float
    chunk_bytes: int
    _began: float = field(default_factory=trio.current_time, init=False)
    _report_at: float = field(default_factory=trio.current_time, init=False)
    _fetched: int = field(default=0, init=False)
    progress: CopyData | None = field(default=None, init=False)

    async def run(self, data_dir: Path, store: RaftLogStore, keys: LogEncryptionKeyring | None) -> StagedDataFileCopy:
        """Ask the peer for the list of its data files, and download the files into the staging directory.

        Raises a StorageError or TransportError on failure. Files that were already downloaded are kept for the next
        attempt.
        """
        offer = CopyManifest.decode(await self._call_donor(calls.OFFER_FILES_RPC_METHOD, FILE_OFFER_RPC_SECONDS_MAX))
        damaged = None
        try:
            staging = await self.runner(partial(Staging, data_dir, offer, store, keys=keys))
            try:
                needs_trim = staging.needs_trim
                if not needs_trim:
                    await self._download_files(staging)
            finally:
                with trio.CancelScope(shield=True):
                    await self.runner(staging.close)
        except DamagedCopyError as error:
            damaged = error.index
            raise
        finally:
            with suppress(TransportError, StaleCopyManifestError, UnusableDonorError):
                await self._call_donor(calls.RELEASE_FILES_RPC_METHOD, RELEASE_FILES_RPC_SECONDS_MAX, damaged=damaged)
        return StagedDataFileCopy(offered_files=offer, donor=self.donor, needs_trim=needs_trim)

    async def _download_files(self, staging: Staging) -> None:
        self._began = trio.current_time()
        self._report_download_progress(staging)
        failure = None
        async with trio.open_nursery() as nursery:
            reads = FileRangePrefetcher(
                nursery,
                self._fetch_file_range,
                round_trip_seconds=self.round_trip_seconds,
                chunk_bytes=self.chunk_bytes,
            )
            try:
                await self._write_fetched_ranges_to_staging(staging, reads)
            except (StorageError, TransportError) as error:
                # Raise the error after the nursery has ended, because the nursery would wrap it in an exception group.
                failure = error
                nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure

    async def _write_fetched_ranges_to_staging(self, staging: Staging, reads: FileRangePrefetcher) -> None:
        while (wanted := await self.runner(staging.next_range_to_fetch)) is not None:
            # Update the download progress before reading, because an earlier attempt may already have fetched a part of
            # this file.
            self._report_download_progress(staging)
            reads.set_ranges_to_fetch(
                [wanted, *await self.runner(staging.list_files_to_prefetch, UNWRITTEN_CHUNKS_MAX)]
            )
            offset, end = wanted.offset, wanted.offset + wanted.length
            while offset < end:
                data = await reads.wait_for_next_bytes()
                await self.runner(staging.write, wanted.name, offset, data)
                offset += len(data)
                self._fetched += len(data)
                self._report_download_progress(staging)

    async def _fetch_file_range(self, part: FileRangeToFetch) -> bytes:
        return await self._call_donor(
            calls.READ_FILE_RPC_METHOD,
            FILE_READ_RPC_SECONDS_MAX,
            name=part.name,
            offset=part.offset,
            length=part.length,
        )

    def _report_download_progress(self, staging: Staging) -> None:
        now, done, total = trio.current_time(), staging.done_bytes, staging.total_bytes
        left = None
        if self._fetched:
            left = round(max(0, total - done) * (now - self._began) / self._fetched)
        self.progress = CopyData(donor=self.donor, done_bytes=done, total_bytes=total, seconds_left=left)
        if now >= self._report_at and self._fetched:
            self._report_at = now + PROGRESS_LOG_INTERVAL_SECONDS
            _log.info(describe_copy_progress(self.donor, done, total, left))

    async def _call_donor(self, method: str, seconds: float, **fields: object) -> bytes:
        body = json.dumps({"token": self.token, **fields}).encode()
        reply = await self.transport.call(self.donor_id, method, body, seconds, repeatable=True)
        match reply.status:
            case 200:
                return reply.body
            case calls.EXPIRED_OFFER_STATUS:
                raise StaleCopyManifestError(reply.message)
            case calls.UNUSABLE_DONOR_STATUS:
                raise UnusableDonorError(reply.message)
        raise PeerUnreachableError(reply.message)


class ParallelReadLimiter:
    """Decides how many read requests may run in parallel while a member downloads a peer's data files, based on the
    round-trip time and on how quickly replies arrive.
    """

    def __init__(self, round_trip_seconds: float) -> None:
        self._for_distance = max(1, math.ceil(round_trip_seconds / LATENCY_PER_PARALLEL_READ_SECONDS))
        self._busy_read_seconds_max = round_trip_seconds + BUSY_READ_DELAY_SECONDS_MAX
        self._for_link = INITIAL_READS_IN_FLIGHT
        self._is_donor_busy = True

    @property
    def parallel_read_limit(self) -> int:
        """The number of read requests that may currently be outstanding at the peer."""
        useful = max(self._for_distance, 1 if self._is_donor_busy else IDLE_DONOR_READS_IN_FLIGHT_MIN)
        return min(useful, self._for_link)

    def adjust_limit_to_reply_time(self, seconds: float, *, is_donor_busy: bool) -> None:
        """Allow one more parallel read after a quick reply, and halve the number of parallel reads after a slow reply.

        On a slow network, more parallel reads would only queue behind each other until they time out.
        """
        if seconds > (self._busy_read_seconds_max if is_donor_busy else SLOW_READ_SECONDS):
            self._for_link = max(1, self.parallel_read_limit // 2)
        else:
            self._for_link = min(READS_IN_FLIGHT_MAX, self.parallel_read_limit + 1)
        self._is_donor_busy = is_donor_busy


@dataclass(slots=True)
class _PendingChunkRead:
    file_range: FileRangeToFetch
    has_ended: bool = False
    data: bytes = b""
    error: StorageError | TransportError | None = None


class FileRangePrefetcher:
    """Downloads byte ranges of a peer's files with parallel requests of `chunk_bytes` each, and returns the data in
    order.

    The requests run as tasks of `nursery`. `ask` sends one read request to the peer and returns the body of the reply.
    """

    def __init__(
        self,
        nursery: trio.Nursery,
        ask: Callable[[FileRangeToFetch], Awaitable[bytes]],
        *,
        round_trip_seconds: float,
        chunk_bytes: int,
    ) -> None:
        self._nursery = nursery
        self._ask = ask
        self._round_trip_seconds = max(0, round_trip_seconds - IGNORED_ROUND_TRIP_SECONDS)
        self._window = ParallelReadLimiter(self._round_trip_seconds)
        self._chunk_bytes = chunk_bytes
        self._running = 0
        self._changed = BroadcastNotification()
        self._reads: deque[_PendingChunkRead] = deque()
        self._unasked: Iterator[FileRangeToFetch] = iter(())

    def set_ranges_to_fetch(self, ranges: Sequence[FileRangeToFetch]) -> None:
        """Set the byte ranges of the peer's files that are downloaded next, and that `wait_for_next_bytes` returns in
        order.

        Requests that were started for the previous ranges are kept if the new ranges begin with the same chunks.
        """
        self._unasked = self._split_into_chunks(ranges)
        if list(islice(self._unasked, len(self._reads))) != [each.file_range for each in self._reads]:
            self._reads.clear()
            self._unasked = self._split_into_chunks(ranges)

    async def wait_for_next_bytes(self) -> bytes:
        """Wait for the next downloaded bytes in file order, and return them. The returned bytes all belong to one file.
        Raises the error of the read request if that request failed.
        """
        self._start_more_chunk_reads()
        while not self._reads or not self._reads[0].has_ended:
            await self._changed.wait_for_notification()
        first = self._reads.popleft()
        if first.error is not None:
            raise first.error
        chunks = [first.data]
        while self._reads and len(chunks) < CHUNKS_PER_DISK_WRITE_MAX:
            read = self._reads[0]
            if not read.has_ended or read.error is not None or read.file_range.name != first.file_range.name:
                break
            chunks.append(self._reads.popleft().data)
        return b"".join(chunks)

    def _start_more_chunk_reads(self) -> None:
        """Start further read requests to the peer, until the limit of parallel requests is reached or too many
        downloaded chunks wait to be written to disk.
        """
        room = min(self._window.parallel_read_limit - self._running, UNWRITTEN_CHUNKS_MAX - len(self._reads))
        for part in islice(self._unasked, max(0, room)):
            self._running += 1
            self._reads.append(_PendingChunkRead(part))
            self._nursery.start_soon(self._download_whole_chunk, self._reads[-1])

    def _split_into_chunks(self, ranges: Sequence[FileRangeToFetch]) -> Iterator[FileRangeToFetch]:
        for each in ranges:
            end = each.offset + each.length
            for offset in range(each.offset, end, self._chunk_bytes):
                yield FileRangeToFetch(each.name, offset, min(self._chunk_bytes, end - offset))

    async def _download_whole_chunk(self, read: _PendingChunkRead) -> None:
        part = read.file_range
        try:
            # Repeat the request until the whole byte range has arrived, because the peer may return fewer bytes than
            # requested.
            while (held := len(read.data)) < part.length:
                missing = FileRangeToFetch(part.name, part.offset + held, part.length - held)
                read.data += await self._request_range_from_peer(missing)
        except (StorageError, TransportError) as error:
            read.error = error
        read.has_ended = True
        self._running -= 1
        self._start_more_chunk_reads()
        self._changed.notify_all_waiters()

    async def _request_range_from_peer(self, part: FileRangeToFetch) -> bytes:
        began = trio.current_time()
        reply = await self._ask(part)
        seconds, data = trio.current_time() - began, reply[1:]
        if not 0 < len(data) <= part.length:
            raise UnusableDonorError(
                f"while copying a peer's files, the donor sent {len(data)} bytes of {part.name} "
                f"instead of {part.length}"
            )
        is_donor_busy = reply.startswith(calls.BUSY)
        self._window.adjust_limit_to_reply_time(seconds, is_donor_busy=is_donor_busy)
        if is_donor_busy:
            rest = min(BUSY_PAUSE_TO_READ_TIME_RATIO * seconds, PAUSE_SECONDS_MAX)
            await trio.sleep(max(0, rest - self._round_trip_seconds))
        return data
