"""The admin API routes that hash or read this node's Raft log, so that nodes can be compared and a damaged node can be
repaired.

To limit the load, each request covers only a part of the log, and requests run one at a time in a thread.

A client that cannot reach a member's admin API asks any other node, which passes the question on over the peer
connection.
"""

import base64
import struct
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from hashlib import sha256
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import trio
from pydantic import BaseModel, Field

from kingbus.admin.api.errors import (
    ConflictError,
    ForwardedError,
    GoneError,
    NotFoundError,
    UnavailableError,
    status_of,
)
from kingbus.admin.api.schema import Body, Data
from kingbus.admin.common.operation import QueryParameter, Route
from kingbus.admin.common.views import ProblemData
from kingbus.admin.status.models import NodeStatusData
from kingbus.base.errors import KingbusError
from kingbus.base.problems import ProblemCode
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.cluster.storage.errors import StorageError
from kingbus.cluster.storage.log import RaftLogStore
from kingbus.raft.errors import CompactedError
from kingbus.raft.errors import UnavailableError as NotThereError
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.transport.transport import Transport

if TYPE_CHECKING:
    pass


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

STORAGE_RPC_METHOD: Final = "storage"
STORAGE_RPC_SECONDS_MAX: Final = 20.0

_MemberName = Annotated[str, QueryParameter(max_length=255, description="of the member")]
_ERROR_STATUSES: Final = (400, 404, 410, 503)


class ReadEntries(Body):
    from_index: int = Field(ge=1)
    to_index: int = Field(ge=1)


class EntryData(Data):
    """An entry of the Raft log. `data` is encoded in base64."""

    index: int
    term: int
    type: int
    data: str


class HashData(Data):
    """A hash of a range of Raft log entries, for comparing the logs of the members. `next_index` is the index after the
    last hashed entry.
    """

    from_index: int
    next_index: int
    bytes: int
    sha256: str
    problem: str | None


class StateHashData(Data):
    index: int
    state_hash: str


class LogExtentData(Data):
    """The Raft log entries that a member has applied. `problems` says if its log differs from other members'."""

    first_index: int
    applied_index: int
    version: str
    problems: list[ProblemData]


class _Question(BaseModel):
    kind: Literal["extent", "hash", "state"]
    first: int = 0
    last: int = 0


class _Answer(BaseModel):
    status: int = 200
    message: str = ""
    data: dict[str, Any] = {}


@dataclass(eq=False, kw_only=True)
class RaftLogInspectionOperations:
    """The admin operations that inspect this node's Raft log.

    `digest_at` returns the relay state's hash once the given index is applied, or None if the node had already passed
    that index.
    """

    TAG = "storage"

    log: RaftLogStore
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
    async def hash(self, from_index: RaftIndexParameter, through_index: RaftIndexParameter) -> HashData:
        """Hash the applied Raft log entries from `from_index` on, for comparison with other nodes.
        The hashed range may end before `through_index`.

        Raises GoneError for an index before the log's start, and NotFoundError for an index after the applied index.
        Damaged entries are reported in the reply, not as an error.
        """
        self._check_entry_range_stored(from_index, through_index, self.applied())
        async with self._one:
            return await self.runner(self._hash_entries, from_index, through_index)

    def _hash_entries(self, first: int, through: int) -> HashData:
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
        return HashData(from_index=first, next_index=index, bytes=total, sha256=whole.hexdigest(), problem=problem)

    @Route(
        "GET",
        "/storage/state",
        role=AdminApiRole.READ,
        summary="Compute a hash of this node's replicated state at a Raft log index",
        error_statuses=(400, 404, 410, 503),
        extra_openapi_responses=_HTTP_410_RESPONSE_DOC,
    )
    async def state(self, index: RaftIndexParameter) -> StateHashData:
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
        return StateHashData(index=index, state_hash=digest)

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


@dataclass(eq=False, kw_only=True)
class MemberStorageOperations:
    """The routes of `storage` for a member that is named. `status` and `storage` give this node's own answers."""

    TAG = "storage"

    node: RaftDriver
    transport: Transport
    status: Callable[[], Awaitable[NodeStatusData]]
    storage: RaftLogInspectionOperations

    @Route(
        "GET",
        "/members/storage",
        role=AdminApiRole.READ,
        summary="Ask a member which Raft log entries it has applied",
        error_statuses=(400, 404, 503),
    )
    async def member_extent(self, name: _MemberName) -> LogExtentData:
        return LogExtentData.model_validate(await self._ask(name, _Question(kind="extent")))

    @Route(
        "GET",
        "/members/storage/hash",
        role=AdminApiRole.READ,
        summary="Ask a member for a hash of a range of its Raft log entries",
        error_statuses=_ERROR_STATUSES,
        extra_openapi_responses=_HTTP_410_RESPONSE_DOC,
    )
    async def member_hash(
        self, name: _MemberName, from_index: RaftIndexParameter, through_index: RaftIndexParameter
    ) -> HashData:
        question = _Question(kind="hash", first=from_index, last=through_index)
        return HashData.model_validate(await self._ask(name, question))

    @Route(
        "GET",
        "/members/storage/state",
        role=AdminApiRole.READ,
        summary="Ask a member for a hash of its replicated state at a Raft log index",
        error_statuses=_ERROR_STATUSES,
        extra_openapi_responses=_HTTP_410_RESPONSE_DOC,
    )
    async def member_state(self, name: _MemberName, index: RaftIndexParameter) -> StateHashData:
        return StateHashData.model_validate(await self._ask(name, _Question(kind="state", last=index)))

    async def _ask(self, name: str, question: _Question) -> dict[str, Any]:
        member = self.node.cluster.named(name)
        if member is None:
            raise NotFoundError(f"the cluster has no member {name}")
        if member.id == self.node.member_id:
            return (await self._answer(question)).model_dump()
        body = question.model_dump_json().encode()
        try:
            reply = await self.transport.call(member.id, STORAGE_RPC_METHOD, body, timeout=STORAGE_RPC_SECONDS_MAX)
        except KingbusError as error:
            raise UnavailableError(f"the member does not answer at its peer-url: {error}") from error
        if reply.status != 200:
            raise UnavailableError(f"the member refuses the question: {reply.message}")
        answer = _Answer.model_validate_json(reply.body)
        if answer.status != 200:
            raise ForwardedError(answer.status, answer.message)
        return answer.data

    async def handle_storage_request(self, _caller: int, body: bytes) -> bytes:
        """Answer the question of another member."""
        try:
            answer = _Answer(data=(await self._answer(_Question.model_validate_json(body))).model_dump())
        except KingbusError as error:
            answer = _Answer(status=status_of(error), message=str(error))
        return answer.model_dump_json().encode()

    async def _answer(self, question: _Question) -> BaseModel:
        if question.kind == "hash":
            return await self.storage.hash(question.first, question.last)
        if question.kind == "state":
            return await self.storage.state(question.last)
        status = await self.status()
        return LogExtentData(
            first_index=status.first_index,
            applied_index=status.applied_index,
            version=status.version,
            problems=[each for each in status.problems if each.code == ProblemCode.LOGS_DIFFER],
        )
