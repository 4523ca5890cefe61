"""The admin API routes that hash or read this node's Raft log, so that nodes can be compared and a damaged node can be
repaired.

To limit the load, each request covers only a part of the log, and requests run one at a time in a thread.
"""

import base64
import struct
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Annotated, Final, Protocol

import trio
from pydantic import Field

from kingbus.admin.api.errors import ConflictError, GoneError, NotFoundError, UnavailableError
from kingbus.admin.api.schema import Body, Data
from kingbus.admin.common.operation import QueryParameter, Route
from kingbus.admin.files import models
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.cluster.storage.errors import StorageError
from kingbus.raft.errors import CompactedError
from kingbus.raft.errors import UnavailableError as NotThereError
from kingbus.raft.types import Entry
from kingbus.relay.accounts.roles import AdminApiRole

HASHED_PER_REQUEST_BYTES_MAX = 32 << 20
"""The maximum number of Raft log bytes that one request hashes. Hashing this much takes a fraction of a second."""
HASH_READ_CHUNK_BYTES = 4 << 20
RAFT_ENTRIES_REPLY_BYTES_MAX = 4 << 20
"""The most bytes of Raft log entries in one reply. The first entry is always included, even if it is larger; an entry
has at most 16 MiB plus its metadata.
"""
STATE_HASH_WAIT_SECONDS_MAX = 5.0

_ENTRY_HASH_HEADER_STRUCT = struct.Struct("<QQBQ")
_HTTP_410_RESPONSE_DOC: Final = {410: {"description": "purged, or passed already"}}
RaftIndexParameter = Annotated[int, QueryParameter(ge=0, description="of the log")]


class ReadEntries(Body):
    from_index: int = Field(ge=1)
    to_index: int = Field(ge=1)


class EntryData(Data):
    """An entry of the Raft log. `data` is encoded in base64."""

    index: int
    term: int
    type: int
    data: str


class RaftEntryLog(Protocol):
    """The methods of the Raft log that this module uses. `read` and `verify_segment_headers_and_footers` block."""

    def first_index(self) -> int: ...
    def last_index(self) -> int: ...
    def read(self, lo: int, hi: int, max_bytes: int) -> Sequence[Entry]: ...
    def verify_segment_headers_and_footers(self, lo: int, hi: int) -> None: ...


@dataclass(eq=False, kw_only=True)
class RaftLogInspectionOperations:
    """The admin operations that inspect this node's Raft log.

    `digest_at` returns the relay state's hash once the given index is applied, or None if the node had already passed
    that index.
    """

    TAG = "storage"

    log: RaftEntryLog
    applied: Callable[[], int]
    digest_at: Callable[[int], Awaitable[str | None]]
    runner: ThreadRunner
    _one: trio.Lock = field(default_factory=trio.Lock, init=False)

    @Route(
        "GET",
        "/storage/hash",
        name="entries_hash",
        role=AdminApiRole.READ,
        summary="Compute a hash of a range of this node's Raft log entries",
        error_statuses=(400, 404, 410),
        extra_openapi_responses=_HTTP_410_RESPONSE_DOC,
    )
    async def hash(self, from_index: RaftIndexParameter, through_index: RaftIndexParameter) -> models.HashData:
        """Hash the applied Raft log entries from `from_index` on, for comparison with other nodes.
        The hashed range may end before `through_index`.

        Raises GoneError for an index before the log's start, and NotFoundError for an index after the applied index.
        Damaged entries are reported in the reply, not as an error.
        """
        self._check_entry_range_stored(from_index, through_index, self.applied())
        async with self._one:
            return await self.runner(self._hash_entries, from_index, through_index)

    def _hash_entries(self, first: int, through: int) -> models.HashData:
        total, index, whole, problem = 0, first, sha256(), None
        try:
            while index <= through and total < HASHED_PER_REQUEST_BYTES_MAX:
                for entry in self.log.read(index, through + 1, HASH_READ_CHUNK_BYTES):
                    whole.update(_ENTRY_HASH_HEADER_STRUCT.pack(entry.index, entry.term, entry.type, len(entry.data)))
                    whole.update(entry.data)
                    total += len(entry.data)
                    index = entry.index + 1
                    if total >= HASHED_PER_REQUEST_BYTES_MAX:
                        break
        except StorageError as error:
            problem = str(error)
        except CompactedError:
            raise GoneError(f"cannot compute the hash: Raft log entry {index} was purged meanwhile") from None
        self.log.verify_segment_headers_and_footers(first, index)
        return models.HashData(
            from_index=first, next_index=index, bytes=total, sha256=whole.hexdigest(), problem=problem
        )

    @Route(
        "GET",
        "/storage/state",
        role=AdminApiRole.READ,
        summary="Compute a hash of this node's replicated state at a Raft log index",
        error_statuses=(400, 404, 410, 503),
        extra_openapi_responses=_HTTP_410_RESPONSE_DOC,
    )
    async def state(self, index: RaftIndexParameter) -> models.StateHashData:
        """Return a hash of this node's replicated state at exactly this Raft log index, for comparison with other
        nodes. Raises GoneError if the node has already applied later entries.
        """
        digest: str | None = None
        with trio.move_on_after(STATE_HASH_WAIT_SECONDS_MAX) as timeout:
            digest = await self.digest_at(index)
        if timeout.cancelled_caught:
            raise UnavailableError(f"this node has not applied Raft log index {index} yet")
        if digest is None:
            raise GoneError(
                f"cannot hash the state at Raft log index {index}, because this node has already applied later entries"
            )
        return models.StateHashData(index=index, state_hash=digest)

    @Route(
        "POST",
        "/storage/entries",
        role=AdminApiRole.ADMIN,
        summary="Read Raft log entries from this node, to repair another node",
        error_statuses=(400, 404, 409, 410),
        extra_openapi_responses=_HTTP_410_RESPONSE_DOC,
        is_read_only_post=True,
        has_large_reply=True,
    )
    async def entries(self, request: ReadEntries) -> list[EntryData]:
        """Return Raft log entries for the repair of another node: as many of the requested entries as fit into one
        reply, but at least one.
        """
        first, stop = request.from_index, request.to_index + 1
        self._check_entry_range_stored(first, stop - 1, self.log.last_index())
        async with self._one:
            try:
                return await self.runner(self._read_raft_entries, first, stop)
            except StorageError as error:
                raise ConflictError(f"this node's own log is damaged at the requested Raft entries: {error}") from error
            except CompactedError, NotThereError:
                raise GoneError(f"Raft log entry {first} is no longer in this node's log") from None

    def _read_raft_entries(self, first: int, stop: int) -> list[EntryData]:
        return [
            EntryData(
                index=entry.index,
                term=entry.term,
                type=int(entry.type),
                data=base64.b64encode(entry.data).decode("ascii"),
            )
            for entry in self.log.read(first, stop, RAFT_ENTRIES_REPLY_BYTES_MAX)
        ]

    def _check_entry_range_stored(self, first: int, last: int, end: int) -> None:
        if first < self.log.first_index():
            raise GoneError(
                f"Raft log entry {first} was purged; on this node the log begins at {self.log.first_index()}"
            )
        if not first <= last <= end:
            raise NotFoundError(
                f"this node does not have all Raft log entries from {first} to {last}; its last entry is {end}"
            )
