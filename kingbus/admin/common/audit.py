"""The audit log, which has one line for each requested change, including refused changes.

Lines come from the API's access control and from the SQL prompt. Each line is written to this node's own log
immediately, and the leader stores it in the replicated audit log. While there is no leader, lines are queued here. So
are the steps of a promotion, while applications wait for its end. The lines never contain passwords or tokens.
"""

import json
import re
import time
from collections import Counter, deque
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain, islice
from typing import Annotated, Any, Final

import trio

from kingbus.admin.api.member_requests import Forward, unpacked
from kingbus.admin.api.schema import Data, time_text
from kingbus.admin.common.operation import ForwardedLeaderOperation, QueryParameter, Route
from kingbus.admin.common.proposals import propose
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.logins import mask_password_in_name
from kingbus.base.inputs.portable_json import portable
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import AuditLine, AuditLines, Command
from kingbus.base.problems import SELF_REMOVAL_AUDIT_TEXT
from kingbus.base.tasks import race
from kingbus.base.texts import escape_and_truncate
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.state.last_lines import BYTES_MAX, LINES_MAX
from kingbus.relay.state.old_records import read_stored
from kingbus.relay.state.promotion import get_unfinished_promotion
from kingbus.relay.state.relay_state import RelayState

AUDIT_LINES_PATH: Final = "/internal/audit"
REQUEST_STARTED_AUDIT_TEXT: Final = "started; it connects to a server"
"""The status text of the audit line that is written before an admin request makes a node connect to a database server.
The request's result is not known yet at that time.
"""
PROMOTION_STEP_WAIT_SECONDS: Final = 2.0
QUEUED_AUDIT_LINES_MAX: Final = 1000
AUDIT_LINES_PER_CALL: Final = 50
AUDIT_STORE_SECONDS_MAX: Final = 2.0
"""The longest time that an admin request's reply is delayed while its audit log line is replicated to the
other nodes.
"""
AUDIT_RETRY_SECONDS: Final = 5.0
SIMILAR_AUDIT_LINES_PER_MINUTE_MAX: Final = 10
"""The maximum number of identical audit lines, or of refused requests from one caller, that enter the cluster-wide
audit log per minute. Further lines go only to the node's local log.
"""
DAILY_REFUSALS_LOG_SHARE_MAX: Final = 1 / 4
"""The fraction of the audit log's capacity that refused requests from the last 24 hours may occupy.
Without this limit, a flood of refused requests could push all real changes out of the audit log within an hour.
"""
CALLER_REFUSALS_FRACTION_MAX: Final = DAILY_REFUSALS_LOG_SHARE_MAX / 2
"""The fraction of the audit log's capacity that one caller's refused requests may occupy, so that one caller cannot
displace the entries of other callers.
"""
_SECONDS_PER_MINUTE: Final = 60.0
_DAY_MICROSECONDS: Final = 86_400 * 10**6
_AUDIT_VALUE_CHARACTERS_MAX: Final = 200
_AUDIT_ACTION_CHARACTERS_MAX: Final = 500
_DETAILS_CHARACTERS_MAX: Final = 1000
_REFUSAL_REASON_CHARACTERS_MAX: Final = 4096
"""The maximum length of the error text that is logged locally when an admin request is refused."""
_SECRET_FIELD_NAME_PATTERN: Final = re.compile(r"pass|secret|token|key|credential|sha2|native", re.IGNORECASE)
_URL_PASSWORD_PATTERN: Final = re.compile(r"(?<!\S)((?>(?:[^\s@:]*://)?)[^\s@:]*):\S*@")
"""Finds the password in texts like `mysql://USER:PASSWORD@HOST`."""
_WHITESPACE_PATTERN: Final = re.compile(r"\s")

_log = get_logger("audit")


class AuditData(Data):
    """An audit log entry: who requested which change through which node, and whether the change was `done` or refused.
    `body` is the request body without secrets.
    """

    time: str
    who: str
    address: str
    node: str
    action: str
    body: Any
    done: bool
    refusal: str


class LeaderAuditLogAppender:
    """Runs on the Raft leader, receives the audit log lines of all nodes, and appends them to the Raft log."""

    def __init__(self, *, node: RaftDriver, relays: RelayStateMachine) -> None:
        self._node = node
        self._relays = relays
        self._lock = trio.Lock()

    @ForwardedLeaderOperation("POST", AUDIT_LINES_PATH)
    async def add(self, body: object) -> str:
        """Append the audit lines that a node has sent to the Raft log. Lines that are already stored are skipped, so
        the node can safely resend them.
        """
        sent = unpacked(body, AuditLines())
        async with self._lock:
            state = self._relays.state
            held = {(line.node, line.time) for line in state.audit}
            new = [line for line in sent.lines if (line.node, line.time) not in held]
            if new:
                await propose(self._node, state, Command(audit=AuditLines(lines=new)))
        return ""


@dataclass(eq=False, repr=False, kw_only=True)
class AuditLogWriter:
    """Records who requested which change on this node, and sends these audit lines to the leader, which replicates them
    to all nodes.

    `node` is this node's name, `held` returns the replicated audit log, and `state_of` returns a replication channel's
    state.
    """

    TAG = "audit"

    node: str
    held: Callable[[], Sequence[AuditLine]]
    forward: Forward
    ended: trio.Event
    state_of: Callable[[str], RelayState | None] = lambda _channel: None
    clock: Callable[[], float] = time.time

    def __post_init__(self) -> None:
        self._last = 0
        self._waiting: deque[AuditLine] = deque(maxlen=QUEUED_AUDIT_LINES_MAX)
        self._storing = trio.Lock()
        self._pause = trio.CancelScope()
        self._same: Counter[tuple[str, ...]] = Counter()
        self._minute = 0.0

    async def record_request(
        self,
        *,
        who: str,
        address: str,
        action: str,
        details: str = "",
        refusal: str = "",
        replicate: bool = True,
        is_limited: bool = True,
        is_promotion_step: bool = False,
    ) -> None:
        """Write an admin request to the audit log, and wait briefly until the line is replicated to the other nodes.

        `refusal` is the error text if the request was refused. If `replicate` is false, the line goes only to this
        node's local log. If `is_limited` is false, a refused request is exempt from the stricter rate limits for
        refusals.
        """
        action, refusal = (mask_url_passwords(each, _REFUSAL_REASON_CHARACTERS_MAX) for each in (action, refusal))
        text = {
            "": "change",
            SELF_REMOVAL_AUDIT_TEXT: "change started",
            REQUEST_STARTED_AUDIT_TEXT: "change started",
        }.get(refusal, "change refused")
        _log.info(text, who=who, address=address, action=action, body=details, reason=refusal)
        who = escape_and_truncate(who, _AUDIT_VALUE_CHARACTERS_MAX)
        is_refused = bool(refusal) and is_limited
        if not replicate or self._exceeds_audit_rate_limits(who, action, details, is_refused=is_refused):
            return
        # Give each audit line a later time than the previous line, because the node's name and the time together
        # identify a line.
        self._last = max(self._last + 1, int(self.clock() * 1e6))
        self._waiting.append(
            AuditLine(
                time=self._last,
                who=who,
                address=escape_and_truncate(address),
                node=self.node,
                action=escape_and_truncate(action, _AUDIT_ACTION_CHARACTERS_MAX),
                details=details,
                refusal=escape_and_truncate(refusal, _AUDIT_ACTION_CHARACTERS_MAX),
            )
        )
        if not refusal and is_promotion_step and self._is_promotion_open(details):
            due_at = trio.current_time() + PROMOTION_STEP_WAIT_SECONDS
            self._pause.deadline = min(self._pause.deadline, due_at)
        else:
            await self.flush_queued_lines()

    def _read_request(self, details: str) -> tuple[Mapping[str, Any], RelayState | None]:
        """Return the fields of a request, and the state of the channel that it names."""
        fields = json.loads(details) if details else None
        return (fields, self.state_of(fields.get("channel", ""))) if isinstance(fields, dict) else ({}, None)

    def _is_promotion_open(self, details: str) -> bool:
        _, state = self._read_request(details)
        return state is not None and get_unfinished_promotion(state.choice) is not None

    def is_routine_request(self, route: Route, *, who: str, details: str) -> bool:
        """Return whether the route says that a request need not enter the replicated audit log."""
        if route.is_routine is None:
            return False
        fields, state = self._read_request(details)
        same = who, f"{route.method} {route.path}", details, ""
        return state is not None and route.is_routine(
            fields,
            state,
            lambda: any((each.who, each.action, each.details, each.refusal) == same for each in self.held()),
        )

    async def flush_queued_lines(self) -> None:
        """Try to send the queued audit lines to the leader, and give up after a short timeout."""
        if self.ended.is_set():
            return
        with trio.move_on_after(AUDIT_STORE_SECONDS_MAX):
            # Stop waiting when this node shuts down, so that a client which has just removed this node from the cluster
            # still gets its reply.
            await race(self._replicate_queued_lines, self.ended.wait)

    async def _replicate_queued_lines(self) -> None:
        async with self._storing:
            while self._waiting:
                some = list(islice(self._waiting, AUDIT_LINES_PER_CALL))
                try:
                    await self.forward("POST", AUDIT_LINES_PATH, AuditLines(lines=some))
                except KingbusError as error:
                    _log.debug("the audit log cannot be replicated now", reason=str(error))
                    return
                for line in some:
                    # Dequeue the sent audit line only if it is still at the front, because the bounded queue may have
                    # dropped it while we were sending.
                    if self._waiting and self._waiting[0] is line:
                        self._waiting.popleft()

    async def retry_queued_lines_until_stopped(self, stop: trio.Event) -> None:
        """Periodically resend the audit lines that could not be delivered to the Raft leader, until `stop` is set."""
        while not stop.is_set():
            with trio.move_on_at(trio.current_time() + AUDIT_RETRY_SECONDS) as self._pause:
                await stop.wait()
            if self._waiting:
                await self.flush_queued_lines()
        if self._waiting:
            _log.warning("audit lines remain only in this log", lines=len(self._waiting))

    def _exceeds_audit_rate_limits(self, who: str, action: str, details: str, *, is_refused: bool) -> bool:
        now = self.clock()
        if not 0 <= now - self._minute < _SECONDS_PER_MINUTE:
            self._minute = now
            self._same.clear()
        # Rate-limit refused requests per caller rather than per distinct request, because a caller could otherwise
        # evade the limit by varying the request.
        kind = (who,) if is_refused else (who, action, details)
        self._same[kind] += 1
        return self._same[kind] > SIMILAR_AUDIT_LINES_PER_MINUTE_MAX or (
            is_refused and self._is_refusal_quota_used_up(who)
        )

    def _is_refusal_quota_used_up(self, who: str) -> bool:
        """Return whether refused requests from the last 24 hours, in total or from the caller `who`, already occupy
        their allowed fraction of the audit log. The count covers the requests to all nodes.
        """
        since = self.clock() * 1e6 - _DAY_MICROSECONDS
        lines = chain(self.held(), self._waiting)
        recent = [line for line in lines if line.refusal and line.time > since]
        own = [line for line in recent if line.who == who]
        return (
            _fraction_of_audit_capacity(recent) >= DAILY_REFUSALS_LOG_SHARE_MAX
            or _fraction_of_audit_capacity(own) >= CALLER_REFUSALS_FRACTION_MAX
        )

    @Route(
        "GET",
        "/audit",
        name="audit",
        role=AdminApiRole.READ,
        summary="The audit log",
        description="Returns the newest `limit` lines of the audit log, oldest first.",
    )
    def last(self, limit: Annotated[int, QueryParameter(ge=1, le=LINES_MAX)] = LINES_MAX) -> list[AuditData]:
        return [_audit_line_to_reply(line) for line in self.held()[-limit:]]


def who_paused_guards(lines: Sequence[AuditLine], channel: str) -> str:
    """Return who has last begun maintenance on a channel; "" if the audit log does not tell."""
    for line in reversed(lines):
        if line.action == "PUT /binlog/syncer/maintenance" and line.details and not line.refusal:
            body = read_stored(line.details)
            if isinstance(body, dict) and body.get("channel", "") == channel:
                # A caller without an account has a label such as "(token)".
                who = f"an operator at {line.address}" if line.who.startswith("(") else line.who
                return who if body.get("seconds") else ""
    return ""


def _fraction_of_audit_capacity(lines: Sequence[AuditLine]) -> float:
    """Return the fraction of the audit log's capacity that these lines fill."""
    return max(len(lines) / LINES_MAX, sum(line.ByteSize() for line in lines) / BYTES_MAX)


def _audit_line_to_reply(line: AuditLine) -> AuditData:
    return AuditData(
        time=time_text(line.time / 1e6) or "",
        who=line.who,
        address=line.address,
        node=line.node,
        action=line.action,
        body=read_stored(line.details) if line.details else None,
        done=not line.refusal,
        refusal=line.refusal,
    )


def redact_request_body(body: bytes, users: Collection[str] = ()) -> str:
    """Format a request body as JSON for the audit log, masking secrets and shortening long values.

    `users` names the fields that contain a user name.
    """
    try:
        found = json.loads(body) if body.strip() else None
        text = json.dumps(_redact_value(portable(found), users), ensure_ascii=True)
    # Log no details for a body that cannot be parsed; such a request is refused anyway.
    except ValueError, RecursionError:
        return ""
    if found is None or found == {}:
        return ""
    return text if len(text) <= _DETAILS_CHARACTERS_MAX else '"too long for the audit"'


def mask_url_passwords(text: str, longest: int) -> str:
    """Mask the password in each `USER:PASSWORD@HOST`, because error messages repeat invalid values.

    Text longer than `longest` is cut after the word that exceeds the limit.
    """
    end = _WHITESPACE_PATTERN.search(text, longest)
    return _URL_PASSWORD_PATTERN.sub(r"\1:***@", text if end is None else text[: end.start()])


def _redact_value(value: Any, users: Collection[str], key: str = "") -> Any:
    # Do not mask booleans, or the `send_password` flag (a string when it comes from a URL), although their names may
    # look secret. The audit log must show their values.
    is_flag = isinstance(value, bool) or key == "send_password"
    if value and not is_flag and _SECRET_FIELD_NAME_PATTERN.search(key):
        return "***"
    match value:
        case dict():
            return {str(name): _redact_value(each, users, str(name)) for name, each in value.items()}
        case list():
            return [_redact_value(each, users, key) for each in value]
        case str():
            value = mask_password_in_name(value) if key in users else value
            text = mask_url_passwords(value, _AUDIT_VALUE_CHARACTERS_MAX)
            if len(value) <= _AUDIT_VALUE_CHARACTERS_MAX:
                return text
            return f"{text[:_AUDIT_VALUE_CHARACTERS_MAX]}... ({len(value)} characters)"
        case _:
            return value
