"""Detects that this member is far behind the Raft leader, and downloads a peer's data files to catch up.

This module pauses Raft replication during the download, and resumes it if the download fails. The caller installs the
downloaded files, because the node must be closed for that.

Two functions without I/O decide whether a lagging member should download the files instead of replaying the Raft log,
and rank the peers to download from.
"""

import json
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, fields
from pathlib import Path
from typing import Final

import trio

from kingbus.admin.status.models import CopyData
from kingbus.base import log
from kingbus.base.backoff import ExponentialBackoff
from kingbus.base.errors import KingbusError
from kingbus.base.tasks import next_aligned_wakeup_time, run_for_each
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.cluster.storage.at_rest import LogEncryptionKeyring
from kingbus.cluster.storage.copy.errors import StaleCopyManifestError
from kingbus.cluster.storage.copy.staging import remove_staged_copy
from kingbus.cluster.storage.directory import remove_damaged_databases
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.daemon.copy import calls
from kingbus.daemon.copy.calls import DonorStatus
from kingbus.daemon.copy.download import Download, StagedDataFileCopy
from kingbus.transport.errors import TransportError
from kingbus.transport.transport import Transport

_log = log.get_logger("copy")

RAFT_LAG_POLL_SECONDS: Final = 1.0
DONOR_STATUS_CALL_SECONDS_MAX: Final = 2.0
ROUND_TRIP_SAMPLES: Final = 4
"""The number of requests used to measure the round-trip time to a peer, of which the quickest counts.

One request is not enough: the first may have to open a connection, and any request may find the peer busy.
"""
DOWNLOAD_RETRY_SECONDS: Final = 0.25
DONOR_SEARCH_SECONDS_MAX: Final = 5.0
"""How long a lagging member declines the leader's Raft entries while it looks for a peer whose files it can copy."""
FAILED_DOWNLOAD_ATTEMPTS_MAX: Final = 5
"""A member stops trying to download a peer's data files after this many failed attempts that made no progress."""
COPY_RETRY_SECONDS_MIN, COPY_RETRY_SECONDS_MAX = 10.0, 600.0
"""The range of the backoff in seconds before a lagging member looks again for a peer whose files it can copy. Meanwhile
the member replays the Raft log.
"""

ENTRIES_BEHIND_FOR_FILE_COPY_MIN: Final = 20_000
"""A member must be at least this many Raft entries behind before it copies a peer's data files instead of replaying the
entries.

Replaying this many entries takes about 3 s, several times as long as the internal restart that installs a copy.
"""
REPLAY_TO_INDEX_COPY_COST_RATIO: Final = 20
"""The cost of replaying one Raft entry, relative to the cost of copying that entry's rows in a peer's index database.
This lower bound is used to decide whether copying a peer's files is cheaper than replaying the log.
"""
ROUND_TRIP_TOLERANCE_SECONDS: Final = 0.03
"""When a member chooses the peer whose files to copy, round-trip times that differ by less than this count as equal,
because load alone varies them by as much.
"""


@dataclass(eq=False)
class Recipient:
    """Decides when this member is so far behind that it copies a peer's data files instead of replaying the Raft log,
    and chooses that peer.

    With `needs_index`, the member needs a new index database, and copies even if replaying would be cheaper.
    """

    data_dir: Path
    _: KW_ONLY
    node: RaftDriver
    transport: Transport
    store: RaftLogStore
    runner: ThreadRunner
    keys: LogEncryptionKeyring | None = None
    needs_index: bool = False
    entries_min: int = ENTRIES_BEHIND_FOR_FILE_COPY_MIN
    chunk_bytes: int = calls.FILE_COPY_BUSY_READ_BYTES_MAX
    _token: int = field(default=0, init=False)
    _round_trips: dict[int, float] = field(default_factory=dict, init=False)
    _download: Download | None = field(default=None, init=False)
    _may_have_staged: bool = field(default=True, init=False)

    def download_progress(self) -> CopyData | None:
        """Return the progress of the download of a peer's data files, or None if no download is running."""
        return self._download.progress if self._download is not None else None

    async def run(self) -> StagedDataFileCopy:
        """Wait until this member is far behind the Raft leader, then download a peer's data files and return them,
        ready to be installed.

        The caller must close the node to install the files. On a member that keeps up, this method never returns.
        """
        again = ExponentialBackoff(COPY_RETRY_SECONDS_MIN, COPY_RETRY_SECONDS_MAX)
        self.node.gate.entries_min = self.entries_min
        while True:
            while not self._is_far_behind_leader():
                again.reset()
                self.node.gate.entries_min = self.entries_min
                if self.node.lag.now().has_caught_up:
                    await self._discard_staged_files()
                with trio.move_on_at(next_aligned_wakeup_time(RAFT_LAG_POLL_SECONDS)):
                    await self.node.gate.declined.wait_for_notification()
            staged = None
            try:
                staged = await self._download_from_any_donor()
            finally:
                if staged is None:
                    self.node.gate.entries_min, self._download = 0, None
            if staged is not None:
                return staged
            await self._discard_staged_files()
            await trio.sleep(again.next_delay())

    def _is_far_behind_leader(self) -> bool:
        status = self.node.status()
        committed = max(status.committed, self.node.gate.committed)
        return self.needs_index or committed - status.applied >= self.entries_min

    async def _discard_staged_files(self) -> None:
        if self._may_have_staged:
            self._may_have_staged = False
            await self.runner(remove_staged_copy, self.data_dir)

    async def _download_from_any_donor(self) -> StagedDataFileCopy | None:
        """Download another member's data files, trying one suitable peer after another. Return None if no peer can
        serve them, so that this member replays the Raft log instead.
        """
        setbacks = Counter[int]()
        least_left, waits_since = float("inf"), trio.current_time()
        while self._is_far_behind_leader():
            peers = await self._survey_possible_donors()
            donors = [
                each for each in self._worthwhile_donor_ids(peers) if setbacks[each] < FAILED_DOWNLOAD_ATTEMPTS_MAX
            ]
            if donors:
                if not await self._may_pause_raft_for_download():
                    break
                donor_id = min(donors, key=lambda each: setbacks[each] // 2)
                try:
                    return await self._download_files_from_donor(donor_id)
                except (StorageError, TransportError) as error:
                    _log.warning("copying a peer's data files was interrupted", reason=str(error))
                    made, waits_since = self.download_progress(), trio.current_time()
                    if not isinstance(error, StaleCopyManifestError | TransportError):
                        setbacks[donor_id] = FAILED_DOWNLOAD_ATTEMPTS_MAX
                    elif made is not None and made.total_bytes - made.done_bytes < least_left:
                        least_left = made.total_bytes - made.done_bytes
                    else:
                        setbacks[donor_id] += 1
                await trio.sleep(DOWNLOAD_RETRY_SECONDS)
                continue
            leader_id = self.node.status().leader_id
            if not leader_id:
                # Keep waiting for a peer whose files can be copied. The timeout restarts because, without a leader,
                # this member could not catch up through Raft either.
                waits_since = trio.current_time()
            elif leader_id in peers or trio.current_time() > waits_since + DONOR_SEARCH_SECONDS_MAX:
                if refusals := sorted({each.refusal for each in peers.values()} - {""}):
                    _log.info(
                        "no peer offers its data files for copying, so this member replays the Raft log",
                        reason="; ".join(refusals),
                    )
                break
            await trio.sleep(DOWNLOAD_RETRY_SECONDS)
        return None

    async def _may_pause_raft_for_download(self) -> bool:
        """Return whether this member may stop accepting Raft entries while it downloads a peer's data files.

        A leader first tries to transfer its leadership. If the transfer fails, the leader may download only if it
        cannot propose entries yet, and so is not receiving binlogs from a source.
        """
        if self.node.role == "leader":
            with trio.move_on_after(DONOR_SEARCH_SECONDS_MAX), suppress(KingbusError):
                await self.node.handover.transfer(None)
        return not self.node.leadership.is_ready

    def _worthwhile_donor_ids(self, peers: dict[int, DonorStatus]) -> list[int]:
        applied, entries_min = self.node.applied, self.entries_min
        return [
            each
            for each in rank_donors(peers, self._round_trips, entries_min=entries_min)
            if self.needs_index
            or is_file_copy_cheaper_than_replay(peers[each], applied=applied, entries_min=entries_min)
        ]

    async def _survey_possible_donors(self) -> dict[int, DonorStatus]:
        """Ask every peer whether its data files can be copied, measure the round-trip times, and return the answers by
        member id.

        The list of peers comes from the transport layer, because a lagging member's own record of the membership may be
        outdated.
        """
        self._round_trips = {}
        found = await self._fetch_donor_statuses(self.transport.peer_names())
        if self._worthwhile_donor_ids(found):
            for _ in range(ROUND_TRIP_SAMPLES - 1):
                found = await self._fetch_donor_statuses(found)
        return found

    async def _fetch_donor_statuses(self, member_ids: Iterable[int]) -> dict[int, DonorStatus]:
        async def ask(member_id: int) -> DonorStatus | None:
            with suppress(TransportError):
                began = trio.current_time()
                reply = await self.transport.call(
                    member_id, calls.DONOR_STATUS_RPC_METHOD, b"", DONOR_STATUS_CALL_SECONDS_MAX, repeatable=True
                )
                took = trio.current_time() - began
                self._round_trips[member_id] = min(took, self._round_trips.get(member_id, took))
                if reply.status == 200:
                    said = json.loads(reply.body)
                    return DonorStatus(**{f.name: said[f.name] for f in fields(DonorStatus)})
            return None

        return await run_for_each(member_ids, ask)

    async def _download_files_from_donor(self, donor_id: int) -> StagedDataFileCopy:
        self._token += 1
        self._may_have_staged = True
        self.node.gate.entries_min = self.entries_min
        self._download = Download(
            donor_id,
            self.transport.peer_names().get(donor_id, f"{donor_id:x}"),
            token=self._token,
            transport=self.transport,
            runner=self.runner,
            round_trip_seconds=self._round_trips[donor_id],
            chunk_bytes=self.chunk_bytes,
        )
        with self.node.gate.pause_applying_during_copy():
            await self.runner(remove_damaged_databases, self.data_dir)
            return await self._download.run(self.data_dir, self.store, self.keys)


def is_file_copy_cheaper_than_replay(peer: DonorStatus, *, applied: int, entries_min: int) -> bool:
    """Return whether copying the data files of `peer` is cheaper than replaying the Raft entries after the index
    `applied`.

    A copy has the extra cost of transferring the peer's whole index database, including rows that this member already
    has. Entries that the peer has purged cost nothing either way.
    """
    start = peer.first - 1
    lacking, held = peer.applied - max(applied, start), max(0, applied - start)
    return lacking >= entries_min + held // REPLAY_TO_INDEX_COPY_COST_RATIO


def rank_donors(peers: Mapping[int, DonorStatus], round_trips: Mapping[int, float], *, entries_min: int) -> list[int]:
    """Return the ids of the peers whose data files a lagging member could copy, best first.
    `round_trips` are in seconds.

    The criteria, in order, prefer a peer that is up to date, has a short round trip, is not the leader, and is not
    serving another download.
    """
    newest = max((each.applied for each in peers.values()), default=0)
    willing = [member_id for member_id, peer in peers.items() if not peer.refusal]
    nearest = min((round_trips[each] for each in willing), default=0.0)

    def cost(member_id: int) -> tuple[int, ...]:
        peer = peers[member_id]
        lag = (newest - peer.applied) // entries_min
        distance = int((round_trips[member_id] - nearest) / ROUND_TRIP_TOLERANCE_SECONDS)
        return lag, distance, peer.leads, peer.recipients, member_id

    return sorted(willing, key=cost)
