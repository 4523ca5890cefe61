"""Repairs corruption in this node's Raft log while the node runs, using entries fetched from other members.

This module schedules the repair attempts, and exchanges the committed entries between members.
`cluster.storage.live_repair` rewrites the files.
"""

import struct
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.backoff import ExponentialBackoff
from kingbus.base.crc import crc32
from kingbus.base.errors import KingbusError
from kingbus.base.tasks import next_aligned_wakeup_time
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.storage.damage import SegmentDamage
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.live_repair import repair_segment_from_peer
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.daemon.cluster_view import ClusterView
from kingbus.raft.types import Entry, EntryType
from kingbus.relay.state.command import head_bytes
from kingbus.transport.call import BODY_BYTES_MAX
from kingbus.transport.errors import CallRefusedError
from kingbus.transport.transport import Transport

_log = log.get_logger("daemon")

LOG_DAMAGE_POLL_SECONDS: Final = 1.0
REPAIR_BACKOFF_SECONDS: Final = (2.0, 120.0)
SEGMENT_CHECK_INTERVAL_SECONDS: Final = 600.0
"""The interval at which the headers and footers of all Raft log segment files are checked for corruption. Each check
also makes readers verify the checksums of entries again.
"""
REPAIR_SCAN_PAUSE_SECONDS: Final = 0.002
"""The pause after each MiB while a damaged log file is scanned for repair, so that the scan does not delay commits."""

FETCH_ENTRIES_RPC_METHOD: Final = "entries"
FETCH_ENTRIES_RPC_SECONDS_MAX: Final = 5.0
ENTRIES_PER_REPLY_MAX: Final = 1024
"""The maximum number of Raft entries sent in one reply to a member that repairs its log. The entries' headers then fill
at most half of the reply, so only a single large entry needs several replies.
"""
REPLIES_PER_FETCH_MAX: Final = 65

# A peer's request for Raft entries has three fields: the first index, the index after the last, and the byte offset at
# which to resume a long answer.
_REQUEST_STRUCT = struct.Struct("<QQQ")
# In a reply to a peer, each Raft entry is preceded by this header: term, index, entry type, data length and CRC32.
_ENTRY_HEADER_STRUCT = struct.Struct("<QQBII")


@dataclass(slots=True, kw_only=True)
class _RepairRetrySchedule:
    """The schedule for retrying a failed repair of a log segment file: at the time `next_attempt_at`, or as soon as a
    peer can supply the Raft entry with the index `missing_entry_index`.

    Retries are limited because each attempt scans the whole file.
    """

    next_attempt_at: float = 0.0
    missing_entry_index: int = 0
    backoff: ExponentialBackoff = field(default_factory=lambda: ExponentialBackoff(*REPAIR_BACKOFF_SECONDS))


@dataclass(eq=False, repr=False)
class LogSegmentRepairer:
    """Repairs corrupt segment files of the Raft log with entries fetched from other members. The caller must run `run`
    as a background task.

    `wake_writer` makes the log writer close a damaged file that is still being written. `record` adds an event to the
    cluster's event journal.
    """

    store: RaftLogStore
    peers: PeerRaftEntryExchange
    _: KW_ONLY
    wake_writer: Callable[[], None]
    record: Callable[[str], None]

    def __post_init__(self) -> None:
        self._runner = BlockingCallRunner(1)
        self._work = trio.Event()

    async def run(self) -> None:
        """Repair each Raft log file in which a reader has found corruption, retrying failed repairs later. Also check
        the headers and footers of all log files periodically. Runs until cancelled.
        """
        damages, token = self.store.damages, trio.lowlevel.current_trio_token()
        damages.wake = partial(token.run_sync_soon, self._wake_repair_task)
        retries: dict[SegmentDamage, _RepairRetrySchedule] = {}
        patrol_at = trio.current_time() + SEGMENT_CHECK_INTERVAL_SECONDS
        try:
            while True:
                self._work = trio.Event()
                if trio.current_time() >= patrol_at:
                    patrol_at = trio.current_time() + SEGMENT_CHECK_INTERVAL_SECONDS
                    self.store.reset_checksum_verification()
                    await self._runner(self.store.verify_segment_headers_and_footers)
                retries = {each: retries.get(each) or _RepairRetrySchedule() for each in damages.all()}
                for damage, retry in retries.items():
                    if all(each is not damage.segment for each, _ in self.store.list_closed_segments()):
                        self.wake_writer()
                    elif await self._is_repair_retry_due(retry):
                        await self._try_segment_repair(damage, retry)
                with trio.move_on_at(next_aligned_wakeup_time(LOG_DAMAGE_POLL_SECONDS) if retries else patrol_at):
                    await self._work.wait()
        finally:
            damages.wake = None

    def _wake_repair_task(self) -> None:
        self._work.set()

    async def _is_repair_retry_due(self, retry: _RepairRetrySchedule) -> bool:
        if trio.current_time() >= retry.next_attempt_at:
            return True
        return bool(
            retry.missing_entry_index
            and await self.peers.fetch_entries_from_peers(retry.missing_entry_index, retry.missing_entry_index + 1)
        )

    async def _try_segment_repair(self, damage: SegmentDamage, retry: _RepairRetrySchedule) -> None:
        def fetch(lo: int, hi: int) -> list[Entry]:
            if entries := trio.from_thread.run(self.peers.fetch_entries_from_peers, lo, hi):
                return entries
            retry.missing_entry_index = lo
            raise StorageError(f"no other member has sent Raft entry {lo}, which the repair needs")

        retry.missing_entry_index = 0
        try:
            done = await self._runner(
                repair_segment_from_peer, self.store, damage.segment, fetch, head_bytes, _pause_repair_scan
            )
        except KingbusError as error:
            if str(error) != damage.repair_failure_reason:
                _log.error(
                    "a damaged Raft log file could not be repaired yet; the repair will be retried",
                    damage=damage.text,
                    reason=str(error),
                )
            damage.repair_failure_reason, retry.next_attempt_at = (
                str(error),
                trio.current_time() + retry.backoff.next_delay(),
            )
            # Allow reads of the damaged log file again, because the failed attempt may have repaired a part of the
            # file.
            self.store.damages.clear_failed_reads()
            return
        if done is not None:
            _log.warning("the log was repaired", path=done.path, how=done.what, fetched=done.entries)
            self.record(f"repaired its log: {done.path.name}: {done.what}")
        else:
            # A reader reported damage, but the repair found none. Pause, so that repeated reports of the same read
            # error cause no busy loop.
            await trio.sleep(LOG_DAMAGE_POLL_SECONDS)


def _pause_repair_scan() -> None:
    trio.from_thread.check_cancelled()
    time.sleep(REPAIR_SCAN_PAUSE_SECONDS)


@dataclass(eq=False, repr=False)
class PeerRaftEntryExchange:
    """Exchanges committed Raft log entries with peers, so that a member can repair its damaged log."""

    store: RaftLogStore
    transport: Transport
    view: ClusterView

    def __post_init__(self) -> None:
        self._runner = BlockingCallRunner(1)
        self._last_helper = 0
        self.transport.register(FETCH_ENTRIES_RPC_METHOD, self._handle_entries_request)

    async def fetch_entries_from_peers(self, lo: int, hi: int) -> list[Entry]:
        """Fetch the entries `lo` to `hi - 1`, or a prefix of them, from any member that has them.

        Returns an empty list if no member has the entry `lo`.
        """
        # Take the list of peers from the transport layer, because the damaged log may keep this member from applying
        # recent membership changes.
        members, up = self.transport.peer_names(), self.view.connected_member_ids()
        for member in sorted(members, key=lambda each: (each not in up, each != self._last_helper)):
            with suppress(KingbusError, ValueError, struct.error):
                if entries := _decode_raft_entries(await self._request_entries_from_peer(member, lo, hi)):
                    self._last_helper = member
                    return entries
        return []

    async def _request_entries_from_peer(self, member: int, lo: int, hi: int) -> bytes:
        answer = bytearray()
        for _ in range(REPLIES_PER_FETCH_MAX):
            request = _REQUEST_STRUCT.pack(lo, hi, len(answer))
            reply = await self.transport.call(
                member, FETCH_ENTRIES_RPC_METHOD, request, FETCH_ENTRIES_RPC_SECONDS_MAX, repeatable=True
            )
            if reply.status != 200:
                break
            answer += reply.body
            if len(reply.body) < BODY_BYTES_MAX:
                return bytes(answer)
        return b""

    async def _handle_entries_request(self, _caller: int, body: bytes) -> bytes:
        if len(body) != _REQUEST_STRUCT.size:
            raise CallRefusedError(400, "the request for Raft log entries is malformed")
        lo, hi, offset = _REQUEST_STRUCT.unpack(body)
        committed = max(self.view.applied(), self.store.initial_state()[0].commit)
        try:
            answer = await self._runner(
                self._read_and_encode_entries, lo, min(hi, lo + ENTRIES_PER_REPLY_MAX, committed + 1)
            )
        except KingbusError as error:
            raise CallRefusedError(410, str(error)) from error
        return answer[offset : offset + BODY_BYTES_MAX]

    def _read_and_encode_entries(self, lo: int, hi: int) -> bytes:
        entries = self.store.read_entries_until_damage(lo, hi, BODY_BYTES_MAX // 2)
        return b"".join(
            _ENTRY_HEADER_STRUCT.pack(each.term, each.index, each.type, len(each.data), crc32(each.data)) + each.data
            for each in entries
        )


def _decode_raft_entries(answer: bytes) -> list[Entry]:
    entries, at = [], 0
    while at < len(answer):
        term, index, entry_type, length, checksum = _ENTRY_HEADER_STRUCT.unpack_from(answer, at)
        at += _ENTRY_HEADER_STRUCT.size + length
        data = answer[at - length : at]
        if crc32(data) != checksum:
            raise ValueError(f"Raft entry {index} from a peer has a wrong checksum")
        entries.append(Entry(term, index, EntryType(entry_type), data, checksum))
    return entries
