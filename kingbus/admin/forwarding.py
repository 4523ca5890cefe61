"""Has the leader perform an operation, whichever member leads.

It is performed here if this node leads, otherwise by a call to the leader. Then this node waits
until it has applied what the leader had, so that a following GET here sees the change. Without a
leader it waits twice the election timeout.
"""

import json
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import Any

import trio

from kingbus.admin import replies
from kingbus.admin.channel import Channel
from kingbus.admin.errors import (
    ForwardedError,
    UnavailableError,
    body_of,
    no_leader,
    status_of,
)
from kingbus.admin.leader import NO_SUCH_OPERATION, LeaderOperations, channel_named
from kingbus.admin.routes import OPERATIONS, PURGE, Applied, Repeat
from kingbus.errors import KingbusError
from kingbus.log import get_logger
from kingbus.node.errors import NotLeaderError, ProposalLostError
from kingbus.node.node import Node
from kingbus.raft.errors import ProposalDroppedError
from kingbus.relay.relays import Relays
from kingbus.transport.errors import PeerUnreachableError
from kingbus.transport.transport import Transport

_log = get_logger("admin")

CALL_METHOD = "admin"
# A source check takes up to 10 s on the leader; the rest is for the proposal after it.
CALL_SECONDS_MAX = 20.0
APPLY_SECONDS_MAX = 10.0
_RETRY_SECONDS = 0.05
# Statuses between members only. Both ask for a retry: nothing was done, or the outcome is unknown.
_NOT_LEADER = 421
_OUTCOME_UNKNOWN = 520


class _OutcomeUnknownError(KingbusError):
    """An attempt was made, and its outcome is unknown."""


class Forwarding:
    """The node that received the request, and the leader's side of its call.

    `relays` applies all channels, `channels` returns all by name, and `files` the files of one.
    `node_ended` is set when this node no longer applies anything.
    """

    def __init__(
        self,
        *,
        node: Node,
        relays: Relays,
        transport: Transport,
        leader: LeaderOperations,
        election_timeout: float,
        channels: Callable[[], Mapping[str, Channel]],
        files: Callable[[str], AsyncIterator[Sequence[replies.FileData]]],
    ) -> None:
        self._node = node
        self._relays = relays
        self._transport = transport
        self._leader = leader
        self._election_timeout = election_timeout
        self._channels = channels
        self._files = files
        self.node_ended = trio.Event()

    async def forward(self, method: str, path: str, body: object, *, wait: bool = True) -> Any:
        """Make the leader perform an operation; returns the reply's data, once it is applied here.

        Raises KingbusErrors, the leader's own refusal among them. UnavailableError after 2 x
        election-timeout without a leader. An attempt whose outcome is unknown is repeated if the
        operation's record allows it. If the repeat is refused because the result already exists,
        the first attempt succeeded.
        """
        patience = 2 * self._election_timeout
        deadline = trio.current_time() + CALL_SECONDS_MAX
        operation = OPERATIONS.get((method, path))
        unknown: _OutcomeUnknownError | None = None
        while True:
            done, data = False, None
            try:
                done, data = await self.attempt(method, path, body, wait=wait)
            except _OutcomeUnknownError as error:
                unknown = error
                hint = operation.hint_if_unknown(body) if operation is not None else ""
                if hint:
                    raise UnavailableError(str(error), hint=hint) from error
            except KingbusError as error:
                repeat = operation.repeat if operation is not None else None
                if unknown is None or not await self._is_done(repeat, body, error):
                    raise
                assert repeat is not None
                return repeat.answer(self._applied(body), body)
            if done:
                return data
            # The time that a leader took does not count. A leader that is being removed, for
            # example, may take long before it transfers leadership, and then the next one is asked.
            patience -= _RETRY_SECONDS
            if patience <= 0 or trio.current_time() >= deadline:
                if unknown is not None:
                    raise UnavailableError(str(unknown), hint="repeating is safe") from unknown
                raise UnavailableError(data) if data else no_leader()
            await trio.sleep(_RETRY_SECONDS)

    async def attempt(
        self, method: str, path: str, body: object, *, wait: bool
    ) -> tuple[bool, Any]:
        """Try once. Returns whether it was done, and the data.

        If it was not done, nothing happened, and the data is the reason why the leader was not
        reached, if there is a leader. Raises _OutcomeUnknownError.
        """
        status = self._node.status()
        if status.leader_id == status.member_id:
            if not self._node.leadership.is_ready:
                return False, None
            try:
                data, _ = await self._leader.perform(method, path, body)
            except (NotLeaderError, ProposalDroppedError):
                return False, None
            except ProposalLostError as error:
                if error.outcome_known:
                    return False, None
                raise _OutcomeUnknownError(f"the outcome is unknown: {error}") from error
            return True, data
        if not status.leader_id:
            return False, None
        return await self._ask_leader(status.leader_id, method, path, body, wait=wait)

    async def _ask_leader(
        self, leader_id: int, method: str, path: str, body: object, *, wait: bool
    ) -> tuple[bool, Any]:
        asked = {"method": method, "path": path, "body": body, "lists_files": True}
        request = json.dumps(asked).encode()
        try:
            reply = await self._transport.call(
                leader_id, CALL_METHOD, request, timeout=CALL_SECONDS_MAX
            )
        except PeerUnreachableError as error:
            if error.was_sent:
                raise _OutcomeUnknownError(f"the leader's answer is missing: {error}") from error
            return False, f"the leader cannot be reached: {error}"
        except KingbusError as error:
            return False, f"the leader cannot be reached: {error}"
        if reply.status != 200:
            raise ForwardedError(reply.status, f"the leader does not answer: {reply.message}")
        answer = json.loads(reply.body)
        if answer["status"] == _NOT_LEADER:
            return False, None
        if answer["status"] == _OUTCOME_UNKNOWN:
            raise _OutcomeUnknownError(answer["body"]["message"])
        if answer["status"] != 200:
            message = answer["body"]["message"]
            if answer["status"] == 404 and message.startswith(NO_SUCH_OPERATION):
                # Otherwise it would seem that the object of the request did not exist.
                raise UnavailableError(
                    "this needs a later version of kingbus than the leader runs",
                    hint="upgrade every member first",
                )
            raise ForwardedError(
                answer["status"],
                message,
                hint=answer["body"].get("hint", ""),
                applied_index=answer["applied_index"],
            )
        if wait:
            await self._wait_applied(answer["applied_index"])
        return True, answer["body"]["data"]

    def _applied(self, body: Any) -> Applied:
        name = body.get("channel", "") if isinstance(body, dict) else ""
        return Applied(
            cluster=self._node.cluster,
            state=self._relays.state,
            channel=channel_named(name, self._channels()).relay.state,
        )

    async def _is_done(self, repeat: Repeat | None, body: Any, refusal: KingbusError) -> bool:
        """Whether a repeat was refused because the first attempt succeeded."""
        if isinstance(refusal, ForwardedError):
            await self._wait_applied(refusal.applied_index)
        if repeat is None or status_of(refusal) != repeat.refused:
            return False
        return repeat.is_done(self._applied(body), body)

    async def _wait_applied(self, index: int) -> None:
        applied = False
        with trio.move_on_after(APPLY_SECONDS_MAX):
            async with trio.open_nursery() as nursery:

                async def wait_for_node() -> None:
                    nonlocal applied
                    await self._node.wait_applied(index)
                    applied = True
                    nursery.cancel_scope.cancel()

                nursery.start_soon(wait_for_node)
                # A member that was removed at its own request does not apply anything more.
                await self.node_ended.wait()
                applied = True
                nursery.cancel_scope.cancel()
        if not applied:
            raise UnavailableError(
                f"the change succeeded, but this node has not applied index {index} yet",
                hint="repeating is safe",
            )

    async def handle_call(self, caller: int, body: bytes) -> bytes:
        """The leader's side of a forwarded request, as the transport delivers it."""
        request = json.loads(body)
        try:
            if not self._node.leadership.is_ready:
                raise NotLeaderError(self._node.status().leader_id)
            data, index = await self._leader.perform(
                request["method"], request["path"], request["body"]
            )
            if request["path"] == PURGE and not request.get("lists_files"):
                # An older member passes on the message unchanged.
                pieces = self._files(request["body"].get("channel", ""))
                data = [file.model_dump() async for piece in pieces for file in piece]
            answer = {"status": 200, "body": {"data": data}, "applied_index": index}
        except (NotLeaderError, ProposalDroppedError) as error:
            answer = {"status": _NOT_LEADER, "body": body_of(error), "applied_index": 0}
        except ProposalLostError as error:
            status = _NOT_LEADER if error.outcome_known else _OUTCOME_UNKNOWN
            message = f"the outcome is unknown: {error}"
            answer = {"status": status, "body": {"message": message}, "applied_index": 0}
        except KingbusError as error:
            index = self._relays.applied_index
            answer = {"status": status_of(error), "body": body_of(error), "applied_index": index}
        except Exception:  # noqa: BLE001 - a request's error ends that request only
            _log.exception("forwarded request failed", caller=f"{caller:x}", path=request["path"])
            message = "internal error on the leader; see its log"
            answer = {"status": 500, "body": {"message": message}, "applied_index": 0}
        return json.dumps(answer).encode()
