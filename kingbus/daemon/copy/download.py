"""Downloads another member's data files into a staging directory, so that a lagging member can catch up. The download
is throttled so that it does not delay semi-sync commits.
"""

import json
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

import trio

from kingbus.admin.health.summary import describe_copy_progress
from kingbus.admin.status.models import CopyData
from kingbus.base import log
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.cluster.storage.at_rest import LogEncryptionKeyring
from kingbus.cluster.storage.copy.errors import DamagedCopyError, StaleCopyManifestError, UnusableDonorError
from kingbus.cluster.storage.copy.offer import CopyManifest
from kingbus.cluster.storage.copy.staging import FileRangeToFetch, Staging
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.daemon.copy import calls
from kingbus.daemon.copy.read_ahead import UNWRITTEN_CHUNKS_MAX, FileRangePrefetcher
from kingbus.transport.errors import PeerUnreachableError, TransportError
from kingbus.transport.transport import Transport

_log = log.get_logger("copy")

FILE_OFFER_RPC_SECONDS_MAX: Final = 30.0
FILE_READ_RPC_SECONDS_MAX: Final = 10.0
RELEASE_FILES_RPC_SECONDS_MAX: Final = 1.0
PROGRESS_LOG_INTERVAL_SECONDS: Final = 5.0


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
