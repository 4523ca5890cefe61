"""Serves this member's data files to lagging peers, which download the files instead of replaying the Raft log.

This module decides how long the files are kept available for a download, and limits the size of reads so that they do
not delay commits.
"""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import KW_ONLY, asdict, dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from kingbus.base import log
from kingbus.base.tasks import BroadcastNotification, next_aligned_wakeup_time
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.cluster.storage.copy.donor import FileCopyDonor
from kingbus.cluster.storage.copy.errors import StaleCopyManifestError
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.cluster.storage.state_store import StateStore
from kingbus.daemon.copy import calls
from kingbus.daemon.copy.calls import DonorStatus
from kingbus.transport.errors import CallRefusedError
from kingbus.transport.transport import Transport

_log = log.get_logger("copy")

IDLE_OFFER_POLL_SECONDS: Final = 1.0
FILE_OFFER_IDLE_SECONDS_MAX: Final = 120.0
"""A member releases the files that it keeps for a peer's download after this long without a request from that peer.

The timeout is long because the peer sends no requests while it verifies a downloaded file.
"""
THROTTLE_AFTER_COMMIT_SECONDS: Final = 0.25
"""For this long after applying a commit, a member counts as busy and throttles the peers that download its
data files.
"""


@dataclass(slots=True, kw_only=True)
class _ActiveFileOffer:
    token: int
    file_reader: FileCopyDonor
    last_request_at: float
    retained_disk_bytes: int = 0
    read_lock: trio.Lock = field(default_factory=trio.Lock)
    """Serializes the file reads of one downloading peer, so that the peer occupies at most one thread of the node's
    shared pool.
    """


@dataclass(eq=False, repr=False)
class DataFileDonorService:
    """Serves this member's data files to lagging peers that copy the files instead of replaying the Raft log. Each peer
    gets its own fixed set of files, called an offer.
    """

    data_dir: Path
    _: KW_ONLY
    node: RaftDriver
    transport: Transport
    store: RaftLogStore
    database: StateStore
    are_commits_waiting: Callable[[], bool]
    runner: ThreadRunner

    def __post_init__(self) -> None:
        self._gifts: dict[int, _ActiveFileOffer] = {}
        self._offering = trio.Lock()
        self._offered = BroadcastNotification()
        self._seen_applied = 0
        self._busy_until = float("-inf")
        self.transport.register(calls.DONOR_STATUS_RPC_METHOD, self._handle_donor_status)
        self.transport.register(calls.OFFER_FILES_RPC_METHOD, self._handle_offer_files_request)
        self.transport.register(calls.READ_FILE_RPC_METHOD, self._handle_read_file_request)
        self.transport.register(calls.RELEASE_FILES_RPC_METHOD, self._handle_release_files_request)

    async def run(self) -> None:
        """Periodically release the files that are kept for a peer's download if that peer has gone silent or the files
        take too much disk space. Runs until cancelled.
        """
        try:
            while True:
                await trio.sleep_until(next_aligned_wakeup_time(IDLE_OFFER_POLL_SECONDS))
                for member_id, gift in list(self._gifts.items()):
                    if await self._should_release_offered_files(member_id, gift) and self._gifts.get(member_id) is gift:
                        await self._close_offer(member_id)
                is_idle = not self._gifts
                await self._reserve_space_for_offered_files()
                if is_idle and not self._gifts:
                    await self._offered.wait_for_notification()
        finally:
            with trio.CancelScope(shield=True):
                async with self._offering:
                    for member_id in list(self._gifts):
                        await self._close_offer(member_id)

    async def _should_release_offered_files(self, member_id: int, gift: _ActiveFileOffer) -> bool:
        is_idle = trio.current_time() > gift.last_request_at + FILE_OFFER_IDLE_SECONDS_MAX
        if is_idle or self.node.peers.is_process_down(member_id):
            return True
        gift.retained_disk_bytes = await self.runner(gift.file_reader.deleted_open_file_bytes)
        return gift.retained_disk_bytes > self.store.index_bytes + 2 * self.store.segment_bytes

    async def _reserve_space_for_offered_files(self) -> None:
        held = sum(each.retained_disk_bytes for each in self._gifts.values())
        if held:
            # Ignore a disk error here, because the next write to the log reports it.
            with suppress(OSError):
                await self.runner(partial(self.store.reserve_temporary_space, held, to="offers"))
        else:
            self.store.reserve_temporary_space(0, to="offers")

    async def _close_offer(self, member_id: int) -> None:
        if (gift := self._gifts.pop(member_id, None)) is not None:
            with trio.CancelScope(shield=True):
                await self.runner(gift.file_reader.close)

    def _reason_to_refuse_file_copy(self) -> str:
        node = self.node
        if self.store.corruption_message or self.database.corruption_message:
            return "the peer cannot be copied from, because its files are damaged"
        if node.gate.is_copying or node.is_behind_known_membership or node.status().is_installing:
            return "the peer cannot be copied from, because it is catching up itself"
        return ""

    async def _handle_donor_status(self, caller: int, _body: bytes) -> bytes:
        standing = DonorStatus(
            first=self.store.first_index(),
            applied=self.node.applied,
            leads=self.node.role == "leader",
            recipients=len(self._gifts.keys() - {caller}),
            refusal=self._reason_to_refuse_file_copy(),
        )
        return json.dumps(asdict(standing)).encode()

    async def _handle_offer_files_request(self, caller: int, body: bytes) -> bytes:
        token = _parse_request_body(body, token=int)["token"]
        async with self._offering:
            await self._close_offer(caller)
            if refusal := self._reason_to_refuse_file_copy():
                raise CallRefusedError(calls.UNUSABLE_DONOR_STATUS, refusal)
            with _refuse_call_on_storage_error():
                donor = await self.runner(FileCopyDonor, self.data_dir, self.store, self.database)
            self._gifts[caller] = _ActiveFileOffer(token=token, file_reader=donor, last_request_at=trio.current_time())
            self._offered.notify_all_waiters()
        self._seen_applied = self.node.applied
        _log.info("offering files", member=f"{caller:x}", index=donor.offer.applied)
        return donor.offer.encode()

    async def _handle_read_file_request(self, caller: int, body: bytes) -> bytes:
        asked = _parse_request_body(body, token=int, name=str, offset=int, length=int)
        gift, now = self._require_open_offer(caller, asked["token"]), trio.current_time()
        if self.node.applied != self._seen_applied:
            self._seen_applied, self._busy_until = (self.node.applied, now + THROTTLE_AFTER_COMMIT_SECONDS)
        is_busy = now < self._busy_until and self.are_commits_waiting()
        length = min(
            asked["length"], calls.FILE_COPY_BUSY_READ_BYTES_MAX if is_busy else calls.FILE_COPY_READ_BYTES_MAX
        )
        async with gift.read_lock:
            donor = self._require_open_offer(
                caller,
                asked["token"],
                # Look up the peer's download again, because its files may have been released during the wait for the
                # lock.
            ).file_reader
            with _refuse_call_on_storage_error():
                data = await self.runner(donor.read_file_range, asked["name"], asked["offset"], length)
        return (calls.BUSY if is_busy else calls.QUIET) + data

    async def _handle_release_files_request(self, caller: int, body: bytes) -> bytes:
        asked = _parse_request_body(body, token=int)
        donor = self._require_open_offer(caller, asked["token"]).file_reader
        del self._gifts[caller]
        try:
            if isinstance(index := asked.get("damaged"), int):
                with _refuse_call_on_storage_error():
                    await self.runner(donor.check_reported_damage, index)
        finally:
            with trio.CancelScope(shield=True):
                await self.runner(donor.close)
        return b""

    def _require_open_offer(self, caller: int, token: int) -> _ActiveFileOffer:
        gift = self._gifts.get(caller)
        if gift is None or gift.token != token:
            raise CallRefusedError(
                calls.EXPIRED_OFFER_STATUS, "the donor no longer holds the files for this download: the offer has ended"
            )
        gift.last_request_at = trio.current_time()
        return gift


def _parse_request_body(body: bytes, **types: type) -> dict[str, Any]:
    """Parse the JSON body of a peer's file download request. Raises CallRefusedError if a field named in `types` is
    missing, has the wrong type, or is a negative integer.
    """
    try:
        fields = dict(json.loads(body))
    except ValueError, TypeError, RecursionError:
        fields = {}
    for name, kind in types.items():
        if type(fields.get(name)) is not kind or (kind is int and fields[name] < 0):
            raise CallRefusedError(400, f"the file copy request has no valid {name}")
    return fields


@contextmanager
def _refuse_call_on_storage_error() -> Iterator[None]:
    try:
        yield
    except StaleCopyManifestError as error:
        raise CallRefusedError(calls.EXPIRED_OFFER_STATUS, str(error)) from error
    except StorageError as error:
        raise CallRefusedError(calls.UNUSABLE_DONOR_STATUS, str(error)) from error
