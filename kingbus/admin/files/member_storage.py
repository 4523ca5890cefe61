"""Asks another member about its Raft log over the peer connection, for a client that cannot reach its admin API."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Annotated, Any, Final, Literal

from pydantic import BaseModel

from kingbus.admin.api.errors import ForwardedError, NotFoundError, UnavailableError, status_of
from kingbus.admin.api.schema import Data
from kingbus.admin.common.operation import QueryParameter, Route
from kingbus.admin.common.views import ProblemData
from kingbus.admin.files import models
from kingbus.admin.files.storage import RaftIndexParameter, RaftLogInspectionOperations
from kingbus.admin.status.models import NodeStatusData
from kingbus.base.errors import KingbusError
from kingbus.base.problems import ProblemCode
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.transport.transport import Transport

STORAGE_RPC_METHOD: Final = "storage"
STORAGE_RPC_SECONDS_MAX: Final = 20.0

_MemberName = Annotated[str, QueryParameter(max_length=255, description="of the member")]
_ERROR_STATUSES: Final = (400, 404, 410, 503)
_PURGED: Final = {410: {"description": "purged, or passed already"}}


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
class MemberStorageOperations:
    """The routes of `storage` for a member that is named. `status` and `storage` give this node's own answers."""

    TAG = "storage"

    node: RaftDriver
    transport: Transport
    status: Callable[[], Awaitable[NodeStatusData]]
    storage: Callable[[], RaftLogInspectionOperations]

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
        extra_openapi_responses=_PURGED,
    )
    async def member_hash(
        self, name: _MemberName, from_index: RaftIndexParameter, through_index: RaftIndexParameter
    ) -> models.HashData:
        question = _Question(kind="hash", first=from_index, last=through_index)
        return models.HashData.model_validate(await self._ask(name, question))

    @Route(
        "GET",
        "/members/storage/state",
        role=AdminApiRole.READ,
        summary="Ask a member for a hash of its replicated state at a Raft log index",
        error_statuses=_ERROR_STATUSES,
        extra_openapi_responses=_PURGED,
    )
    async def member_state(self, name: _MemberName, index: RaftIndexParameter) -> models.StateHashData:
        return models.StateHashData.model_validate(await self._ask(name, _Question(kind="state", last=index)))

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
            return await self.storage().hash(question.first, question.last)
        if question.kind == "state":
            return await self.storage().state(question.last)
        status = await self.status()
        return LogExtentData(
            first_index=status.first_index,
            applied_index=status.applied_index,
            version=status.version,
            problems=[each for each in status.problems if each.code == ProblemCode.LOGS_DIFFER],
        )
