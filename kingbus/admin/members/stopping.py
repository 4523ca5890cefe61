"""Gives nodes their turns to stop, one at a time: `cluster await-stop`.

Each node keeps only its own intent, and asks the other voters for theirs. It says that it goes before it asks for the
last time, so of two nodes that try at once, at least one sees the other. The leader has no part in this, because
leaders change just when nodes stop.
"""

import json
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import trio

from kingbus.admin.api.schema import Data
from kingbus.admin.common.operation import Route
from kingbus.admin.health.stop_turns import Intent, OtherVoter, Turn, decide_turn
from kingbus.base.errors import KingbusError
from kingbus.base.log import get_logger
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.tasks import run_for_each
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.relay.accounts.roles import AdminApiRole
from kingbus.transport.transport import Transport

_log = get_logger("admin")

STOP_RPC_METHOD: Final = "stop-intent"
WISH_SECONDS: Final = 15.0
"""How long a node counts as waiting after the command has last asked."""
TURN_SECONDS: Final = 60.0
"""How long a node keeps its turn if nobody stops it."""
LEADERLESS_SECONDS: Final = 20.0
"""After this long without a leader, and at least `_LEADERLESS_ELECTIONS`, there is no majority left to protect."""
_LEADERLESS_ELECTIONS: Final = 5
_UNNOTICED_SECONDS: Final = 15.0
"""How long a node waits before its status says so. That leaves time for another node's ordinary stop."""
_ANSWER_SECONDS_MAX: Final = 2.0
_EVERYBODY: Final = b"everybody"
_EVERYBODY_STOPS: Final = "all running voters are stopping"
_ACTION: Final = (
    "start the missing members, or replace one that has lost its data with `kingbus member replace NAME`. If the "
    "cluster is to be smaller, name the members that stay with `kingbus member keep NAME...`"
)


class StopTurnData(Data):
    """Whether the node may stop now, and why; or else what it waits for."""

    may_stop: bool
    reason: str


@dataclass(slots=True, kw_only=True)
class _Wish:
    """One wait for a turn, which lasts while the command keeps asking."""

    since: float
    until: float
    leader_seen_at: float
    newest_index: int | None = None
    """The highest index that a voter had applied in the round before. A voter that still lacks it is behind."""
    obstacle: str = ""
    is_claiming: bool = False
    permission: str = ""
    is_over: bool = False
    """Whether the command has been told the permission."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Answer:
    intent: Intent
    applied: int
    has_leader: bool


class StopTurns:
    """This node's wish to stop, and its questions to the other voters."""

    TAG = "members"

    def __init__(self, *, node: RaftDriver, transport: Transport) -> None:
        self._node = node
        self._transport = transport
        self._latest: _Wish | None = None
        self._lock = trio.Lock()

    @property
    def _wish(self) -> _Wish | None:
        return self._latest if self._latest is not None and trio.current_time() < self._latest.until else None

    @Route(
        "POST",
        "/cluster/stop-turn",
        role=AdminApiRole.OPERATE,
        summary="Ask whether this node may stop now",
        description="Repeat the request every second until the node may stop, and then stop it within a minute. "
        "Meanwhile no other node gets a turn. Nothing is stored.",
        is_read_only_post=True,
    )
    async def stop_turn(self) -> StopTurnData:
        async with self._lock:
            now = trio.current_time()
            wish = self._wish
            # A turn is not given twice, because members may have failed since.
            if wish is None or wish.is_over:
                wish = self._latest = _Wish(since=now, until=now, leader_seen_at=now)
            wish.until = now + WISH_SECONDS
            before = wish.obstacle
            try:
                await self._try_to_take_turn(wish)
            finally:
                wish.is_claiming = False
            wish.until = trio.current_time() + (TURN_SECONDS if wish.permission else WISH_SECONDS)
            if wish.permission:
                wish.is_over = True
                _log.info("this node may stop", reason=wish.permission)
            elif wish.obstacle != before:
                _log.info("this node waits for its turn to stop", reason=wish.obstacle)
            return StopTurnData(may_stop=bool(wish.permission), reason=wish.permission or wish.obstacle)

    async def _try_to_take_turn(self, wish: _Wish) -> None:
        """Set the wish's `permission` or its `obstacle`."""
        node, now = self._node, trio.current_time()
        if wish.permission:
            return
        if node.member_id not in self._voters():
            wish.permission = "it has no vote"
        elif not node.leader_id:
            wish.obstacle = "there is no leader"
            patience = max(LEADERLESS_SECONDS, _LEADERLESS_ELECTIONS * node.settings.election_seconds)
            if now - wish.leader_seen_at >= patience:
                wish.permission = "the cluster has no leader anyway"
        else:
            wish.leader_seen_at = now
            await self._ask_for_turn(wish)

    async def _ask_for_turn(self, wish: _Wish) -> None:
        answers = await self._ask_voters()
        newest = max([self._node.status().applied, *(each.applied for each in answers.values())])
        needed, wish.newest_index = (newest if wish.newest_index is None else wish.newest_index), newest
        outcome = decide_turn(self._describe_voters(answers, needed))
        if outcome is Turn.OWN:
            wish.is_claiming = True
            outcome = decide_turn(self._describe_voters(await self._ask_voters(), needed))
        if outcome is Turn.OWN:
            wish.permission = "the other voters can go on without it, or none of them is missing"
        elif outcome is Turn.EVERYBODY:
            wish.permission = _EVERYBODY_STOPS
            # Tell the others, which might find no leader at their next round.
            await self._ask_voters(_EVERYBODY)
        else:
            wish.obstacle = outcome

    def _voters(self) -> set[int]:
        return {*self._node.cluster.voters, *self._node.cluster.outgoing}

    def _describe_voters(self, answers: dict[int, _Answer], needed_index: int) -> list[OtherVoter]:
        status, now, found = self._node.status(), trio.current_time(), []
        for member_id in self._voters() - {status.member_id}:
            answer = answers.get(member_id)
            found.append(
                OtherVoter(
                    name=self._node.cluster.require(member_id).name,
                    intent=answer.intent if answer is not None else None,
                    is_behind=answer is not None and (answer.applied < needed_index or not answer.has_leader),
                    is_connected=member_id in status.up and not status.is_peer_silent(member_id, now),
                )
            )
        return found

    async def _ask_voters(self, news: bytes = b"") -> dict[int, _Answer]:
        async def ask(member_id: int) -> _Answer | None:
            with suppress(KingbusError, ValueError, KeyError, TypeError):
                reply = await self._transport.call(
                    member_id, STOP_RPC_METHOD, news, _ANSWER_SECONDS_MAX, repeatable=True
                )
                found = json.loads(reply.body)
                return _Answer(
                    applied=int(found["applied"]),
                    has_leader=found["leader_id"] != "0",
                    intent=Intent(found["intent"]),
                )
            return None

        return await run_for_each(self._voters() - {self._node.member_id}, ask)

    async def handle_intent_request(self, _caller: int, news: bytes) -> bytes:
        """Tell another member whether this node wants to stop, and how far it has applied the log."""
        wish, status, intent = self._wish, self._node.status(), Intent.STAYS
        if wish is not None:
            if news == _EVERYBODY:
                wish.permission = _EVERYBODY_STOPS
            intent = Intent.GOES if wish.permission or wish.is_claiming else Intent.WAITS
        return json.dumps({"intent": intent, "applied": status.applied, "leader_id": f"{status.leader_id:x}"}).encode()

    def problems(self) -> Iterator[Problem]:
        wish = self._wish
        if wish and wish.obstacle and not wish.permission and trio.current_time() >= wish.since + _UNNOTICED_SECONDS:
            text = f"it was asked to stop, and waits for its turn: {wish.obstacle}"
            yield Problem(code=ProblemCode.MEMBER_WARNS, text=text, action=_ACTION)
