"""Forwards admin requests to the Raft leader, or executes them locally if this node is the leader.

After forwarding, the node waits until it has applied the Raft log as far as the leader had, so that a following GET on
this node sees the change. If there is no leader, it waits for twice the election timeout.
"""

import json
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import trio
from google.protobuf.message import Message

from kingbus.admin.api.codes import NO_SUCH_OPERATION, NODE_DISPLACED, NODE_UNREACHED
from kingbus.admin.api.errors import (
    BadRequestError,
    ConflictError,
    ForwardedError,
    NotFoundError,
    UnauthorizedError,
    UnavailableError,
    body_of,
    no_leader,
    status_of,
)
from kingbus.admin.api.member_requests import packed
from kingbus.admin.api.schema import dump_models
from kingbus.admin.api.validation import validated
from kingbus.admin.channels.channel import Channel
from kingbus.admin.common.operation import (
    AdminOperation,
    AppliedRaftState,
    ForwardedLeaderOperation,
    LeaderRoute,
    LostReplyRetryRule,
    call_with_named_arguments,
)
from kingbus.admin.common.proposals import require_command_version
from kingbus.admin.service.anonymity import CLUSTER_NEEDS_AUTH_HINT, is_anonymous_request
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.tasks import race
from kingbus.base.texts import add_channel_option_to_commands
from kingbus.cluster.node.errors import NotLeaderError, ProposalLeadershipLostError
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.raft.errors import ProposalDroppedError
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.authentication import derive_cluster_authentication
from kingbus.relay.state.command import min_format_version_for_message
from kingbus.transport.errors import PeerUnreachableError
from kingbus.transport.transport import Transport

_log = get_logger("admin")

FORWARD_RPC_METHOD = "admin"
"""The name of the peer call that carries a forwarded admin request."""
# The timeout for an admin request that is forwarded to the Raft leader. It allows 10 s for testing a login to the
# source, and the rest for committing the change.
FORWARDED_CALL_SECONDS_MAX = 20.0
LOCAL_APPLY_WAIT_SECONDS_MAX = 10.0
_FORWARD_RETRY_SECONDS = 0.05
_SLOW_REPLY_SECONDS = 1.2
"""From when on a forwarded request looks for a new leader. A guard's report waits a second at a healthy one."""
# The statuses with which a node answers a forwarded admin request that should be retried; clients never see them. 421
# means that the node is not the leader and did nothing, and 520 that it is unknown whether the change was committed.
_STATUS_NOT_LEADER = 421
_STATUS_OUTCOME_UNKNOWN = 520


class _LeaderOutcomeUnknownError(KingbusError):
    """A request was sent to the leader, but it is unknown whether the leader has performed it."""


@dataclass(eq=False, repr=False, kw_only=True)
class LeaderRequestForwarder:
    """Forwards admin requests to the Raft leader, and executes the forwarded requests when this node is the leader.

    `channel` returns a replication channel by name, and `files` lists a channel's binlog files. `has_identity` waits
    briefly until a new cluster has generated its server id and UUID.
    """

    node: RaftDriver
    relays: RelayStateMachine
    transport: Transport
    election_timeout: float
    channel: Callable[[str], Channel]
    has_identity: Callable[[], Awaitable[bool]]
    node_ended: trio.Event = field(default_factory=trio.Event, init=False)
    """Set when this node shuts down and stops applying Raft log entries. A forwarded request then stops waiting for
    its change to be applied here.
    """
    known: dict[tuple[str, str], ForwardedLeaderOperation] = field(default_factory=dict, init=False)
    """The operations that a leader performs, keyed by method and path."""

    def register(self, operations: Iterable[AdminOperation]) -> None:
        """Remember the admin operations that run on the Raft leader (`ForwardedLeaderOperation`), so that forwarded
        requests can be dispatched by method and path.
        """
        for each in operations:
            if isinstance(each, ForwardedLeaderOperation):
                assert (each.method, each.path) not in self.known, each.path
                self.known[each.method, each.path] = each

    async def forward_to_leader(self, method: str, path: str, body: object, *, wait: bool = True) -> Any:
        """Have the Raft leader execute an admin request, and return the reply's data once this node has applied the
        change.

        Raises the leader's error, or UnavailableError if there is no leader for twice the election timeout. If the
        leader's reply is lost, the request is resent unless the operation forbids that. A resent request that fails
        only because its result already exists counts as a success.

        A protobuf body is sent only if every node's version supports it, because an older leader would store its
        unknown fields unchecked.
        """
        if isinstance(body, Message):
            require_command_version(self.node, self.relays.state, min_format_version_for_message(body))
            body = packed(body)
        seconds_left = 2 * self.election_timeout
        deadline = trio.current_time() + FORWARDED_CALL_SECONDS_MAX
        operation = self.known.get((method, path))
        unknown: _LeaderOutcomeUnknownError | None = None
        while True:
            done, data = False, None
            try:
                done, data = await self.try_forward_once(method, path, body, wait=wait)
            except _LeaderOutcomeUnknownError as error:
                unknown = error
                hint = operation.lost_reply_hint(body) if operation is not None else ""
                if hint:
                    raise UnavailableError(str(error), hint=hint) from error
            except KingbusError as error:
                repeat = operation.retry_rule if operation is not None else None
                if unknown is None or not await self._did_first_attempt_succeed(repeat, body, error):
                    raise
                assert repeat is not None
                return repeat.build_success_reply(self._applied_state_for_request(body), body)
            if done:
                return data
            # Count only the pauses between retries against the time limit for finding a leader, not the attempts
            # themselves. A leader that is being removed may take long to hand over, and its successor must still be
            # asked.
            seconds_left -= _FORWARD_RETRY_SECONDS
            if seconds_left <= 0 or trio.current_time() >= deadline:
                if unknown is not None:
                    raise UnavailableError(str(unknown), hint="repeating is safe") from unknown
                raise UnavailableError(data) if data else no_leader()
            await trio.sleep(_FORWARD_RETRY_SECONDS)

    async def try_forward_once(self, method: str, path: str, body: object, *, wait: bool) -> tuple[bool, Any]:
        """Make one attempt to have the Raft leader execute an admin request. Return (True, reply data) on success.

        Return (False, reason) if the request was certainly not executed; the reason says why the leader was
        unreachable, or is None. Raises _OutcomeUnknownError if it may have been executed.
        """
        status = self.node.status()
        if status.is_displaced:
            raise UnavailableError(
                "another process answers at this member's peer-url, so this node may be a clone",
                hint="ask another member",
                code=NODE_DISPLACED,
            )
        if status.leader_id == status.member_id:
            if not self.node.leadership.is_ready:
                return False, None
            if is_anonymous_request():
                self._reject_anonymous_if_auth_required()
            try:
                data = await self._perform_as_leader(method, path, body)
            except NotLeaderError, ProposalDroppedError:
                return False, None
            except ProposalLeadershipLostError as error:
                if error.outcome_known:
                    return False, None
                raise _LeaderOutcomeUnknownError(
                    f"the request may or may not have taken effect; the outcome is unknown: {error}"
                ) from error
            return True, data
        if not status.leader_id:
            if status.is_unreached(trio.current_time()):
                raise UnavailableError(
                    "no leader, because the members do not reach this node at its peer-url",
                    hint="ask another member",
                    code=NODE_UNREACHED,
                )
            return False, None
        operation = self.known.get((method, path))
        send = partial(self._send_request_to_leader, status.leader_id, method, path, body, wait=wait)
        is_read = method == "GET" or (isinstance(operation, LeaderRoute) and operation.is_read_only_post)
        if not is_read and (operation is None or operation.lost_reply_hint(body)):
            return await send()  # No other leader may get this request, so only this one's answer helps.
        return await race(send, partial(self._give_up_for_new_leader, status.leader_id, is_read=is_read))

    async def _give_up_for_new_leader(self, leader_id: int, *, is_read: bool) -> tuple[bool, Any]:
        """End an attempt once another node leads, because the former leader may hang.

        A change is left to a former leader that is still heard, which knows the outcome.
        """
        await trio.sleep(_SLOW_REPLY_SECONDS)
        while True:
            status = self.node.status()
            if status.leader_id not in {0, leader_id}:
                if is_read:
                    return False, None
                if status.is_peer_silent(leader_id, trio.current_time()):
                    raise _LeaderOutcomeUnknownError("the leader's answer is missing: it has fallen silent")
            await trio.sleep(_FORWARD_RETRY_SECONDS)

    async def _send_request_to_leader(
        self, leader_id: int, method: str, path: str, body: object, *, wait: bool
    ) -> tuple[bool, Any]:
        # Without `lists_files`, a leader of 0.9.0 would answer a purge with the list of all remaining files.
        fields = {"method": method, "path": path, "body": body, "lists_files": True}
        if is_anonymous_request():
            fields["anonymous"] = True
        request = json.dumps(fields).encode()
        try:
            reply = await self.transport.call(
                leader_id, FORWARD_RPC_METHOD, request, timeout=FORWARDED_CALL_SECONDS_MAX, pooled=True
            )
        except PeerUnreachableError as error:
            if error.was_sent:
                raise _LeaderOutcomeUnknownError(f"the leader's answer is missing: {error}") from error
            return False, f"the leader cannot be reached: {error}"
        except KingbusError as error:
            return False, f"the leader cannot be reached: {error}"
        if reply.status != 200:
            raise ForwardedError(reply.status, f"the leader does not answer: {reply.message}")
        answer = json.loads(reply.body)
        if answer["status"] == _STATUS_NOT_LEADER:
            return False, None
        if answer["status"] == _STATUS_OUTCOME_UNKNOWN:
            raise _LeaderOutcomeUnknownError(answer["body"]["message"])
        if answer["status"] != 200:
            message, code = answer["body"]["message"], answer["body"].get("code", "")
            if code == NO_SUCH_OPERATION:
                # Report the leader's 404 for an unknown operation as a version problem, because a 404 would suggest
                # that the object of the request does not exist.
                raise UnavailableError(
                    "this needs a later version of kingbus than the leader runs",
                    hint="upgrade every member first",
                    code=code,
                )
            raise ForwardedError(
                answer["status"],
                message,
                hint=answer["body"].get("hint", ""),
                code=code,
                applied_index=answer["applied_index"],
            )
        if wait:
            await self._wait_until_index_applied(answer["applied_index"], is_read=method == "GET")
        return True, answer["body"]["data"]

    def _reject_anonymous_if_auth_required(self) -> None:
        """Refuse a request without credentials, on the leader, if the cluster requires credentials."""
        present = {member.id for member in self.node.cluster}
        if derive_cluster_authentication(self.relays.state.members, present).required:
            raise UnauthorizedError("this needs a bearer token, or a name and a password", hint=CLUSTER_NEEDS_AUTH_HINT)

    def _applied_state_for_request(self, body: Any) -> AppliedRaftState:
        name = body.get("channel", "") if isinstance(body, dict) else ""
        return AppliedRaftState(
            cluster=self.node.cluster, cluster_wide_state=self.relays.state, channel=self.channel(name).relay.state
        )

    async def _did_first_attempt_succeed(
        self, repeat: LostReplyRetryRule | None, body: Any, refusal: KingbusError
    ) -> bool:
        """After an admin request was resent because the leader's reply was lost, return whether the error `refusal`,
        such as "no such user", merely shows that the first attempt succeeded.
        """
        if isinstance(refusal, ForwardedError):
            await self._wait_until_index_applied(refusal.applied_index)
        if repeat is None or status_of(refusal) != repeat.already_done_http_status:
            return False
        return repeat.is_done(self._applied_state_for_request(body), body)

    async def _wait_until_index_applied(self, index: int, *, is_read: bool = False) -> None:
        with trio.move_on_after(LOCAL_APPLY_WAIT_SECONDS_MAX):
            # Stop waiting when this node shuts down, because a member that was removed at its own request applies no
            # further entries.
            await race(self.node_ended.wait, partial(self.node.wait_until_index_applied, index))
            return
        if is_read:
            raise UnavailableError(
                "this node is behind the leader in applying the Raft log, and cannot answer with current data",
                hint="ask another member",
            )
        raise UnavailableError(
            f"the change succeeded on the leader, but this node has not applied its Raft log entry {index} yet",
            hint="repeating is safe",
        )

    async def handle_forwarded_request(self, caller: int, body: bytes) -> bytes:
        """Perform a request that another member has forwarded to this leader, and return the encoded answer."""
        request = json.loads(body)
        try:
            if not self.node.leadership.is_ready:
                raise NotLeaderError(self.node.status().leader_id)
            if request.get("anonymous"):
                self._reject_anonymous_if_auth_required()
            data = await self._perform_as_leader(request["method"], request["path"], request["body"])
            index = self.relays.applied_index
            answer = {"status": 200, "body": {"data": data}, "applied_index": index}
        except (NotLeaderError, ProposalDroppedError) as error:
            answer = {"status": _STATUS_NOT_LEADER, "body": body_of(error), "applied_index": 0}
        except ProposalLeadershipLostError as error:
            status = _STATUS_NOT_LEADER if error.outcome_known else _STATUS_OUTCOME_UNKNOWN
            message = f"the outcome is unknown: {error}"
            answer = {"status": status, "body": {"message": message}, "applied_index": 0}
        except KingbusError as error:
            index = self.relays.applied_index
            answer = {"status": status_of(error), "body": body_of(error), "applied_index": index}
        except Exception:  # noqa: BLE001 - a request's error ends that request only
            _log.exception("forwarded request failed", caller=f"{caller:x}", path=request["path"])
            message = "internal error on the leader; see its log"
            answer = {"status": 500, "body": {"message": message}, "applied_index": 0}
        return json.dumps(answer).encode()

    async def _perform_as_leader(self, method: str, path: str, body: object) -> Any:
        """On the Raft leader, validate an admin request and call its handler.

        Raises the handler's KingbusError, or NotLeaderError if this node has lost leadership and changed nothing.
        """
        operation = self.known.get((method, path))
        if operation is None:
            raise NotFoundError(f"no such operation: {method} {path}", code=NO_SUCH_OPERATION)
        if operation.needs_peer_port:
            self._require_peer_port()
        name, body = _split_channel_from_body(body)
        if name and not operation.accepts_channel_name:
            raise BadRequestError(f"{method} {path} takes no channel")
        if operation.accepts_channel_name and not await self.has_identity():
            raise UnavailableError(
                "the cluster is still starting, and has not generated its server id and UUID yet",
                hint="repeating is safe",
            )
        # Look up the channel first, so that an unknown channel is reported before a malformed body.
        self.channel(name)
        request = validated(operation.body, body) if operation.body is not None else None
        try:
            subject = operation.get_handler_object(name)
            result = await call_with_named_arguments(
                operation.handler_method, subject, request=request, body=body, channel=name
            )
        except KingbusError as error:
            error.hint = add_channel_option_to_commands(error.hint, name)
            raise
        return dump_models(result)

    def _require_peer_port(self) -> None:
        own = self.node.cluster.get(self.node.status().member_id)
        if own is not None and not own.has_peer_port:
            raise ConflictError(
                "this node has no peer port: it was started with --source, as a standalone node",
                hint="start a cluster with `kingbus run --config FILE`",
            )


def _split_channel_from_body(body: object) -> tuple[str, object]:
    """Split a request body into the channel's name and the remaining fields."""
    if not isinstance(body, dict) or "channel" not in body:
        return "", body
    rest = dict(body)
    name = rest.pop("channel")
    if not isinstance(name, str):
        raise BadRequestError("the field `channel` must be text, namely the name of a replication channel")
    return name, rest
