"""Finds out whether `kingbus source start` would be refused, so that the status of a stopped relay can say so.

The check only reads, and runs only when an operator asks for the status. It leaves a semi-sync source alone, whose
waiting commits may hold up a login or need the last free connection.
"""

import math
from functools import partial
from typing import Final

import trio

from kingbus.base import log
from kingbus.base.delay import own_delay
from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.base.problems import Effect, Problem, ProblemCode
from kingbus.mysql.servers.errors import SourceLoginError
from kingbus.relay.source.choice.candidates import CHECK_SECONDS_MAX, COMPARE_SECONDS_MAX, allows_start
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.choice.inputs import SourceDecisionContext
from kingbus.relay.source.choice.inquiry import ServerExamination, SourceExaminer, examine_until_server_ready
from kingbus.relay.source.choice.logins import SourceLoginParameters

_log = log.get_logger("receiver")

_FRESH_SECONDS: Final = 1.0
"""How long the result of a check is used again."""
_STATUS_WAIT_SECONDS_MAX: Final = 1.5
"""How long the status waits for a check. After that it shows the previous result."""
_KEPT_SECONDS: Final = 300.0
"""How long health checks and metrics repeat a result. They cause no check themselves."""


def build_stopped_problem(refusal: ServerExamination) -> Problem:
    """Build the problem of a stopped relay whose start would be refused, with what must come first."""
    decision, address = refusal.source_decision, refusal.report.address
    if isinstance(refusal.report.failure, SourceLoginError):
        first = "Store the account's present password: `kingbus source password --password-file FILE`"
    elif decision.code == SourceDecisionCode.UNREACHABLE:
        first = (
            "Bring the source back. If another server has replaced it, name that one: "
            "`kingbus source failover --to HOST:PORT`"
        )
    else:
        first = decision.advice.removesuffix(".") or "Remove that cause"
    return Problem(
        code=ProblemCode.SOURCE_STOPPED,
        subject=address,
        text=f"the receiver is stopped, and cannot start yet: {decision.format_text_with_address(address)}",
        action=f"{first}. If the receiver is still stopped after that, start it",
        effect=Effect.CHANGES_ROLE if decision.effect is None else decision.effect,
    )


class StartCheck:
    """Examines the servers of a stopped receiver as `kingbus source start` does, but records nothing.

    The leader runs `run` while the receiver is stopped. Await `refresh`, and then read `problem`.
    """

    def __init__(self, inquiry: SourceExaminer) -> None:
        self._inquiry, self._records = inquiry, inquiry.records
        self._asked, self._done = trio.Event(), trio.Event()
        self._due_at = math.inf
        self._wait_until = -math.inf
        self._problem: Problem | None = None
        self._kept_until = -math.inf

    @property
    def problem(self) -> Problem | None:
        """The refusal that a recent check has found."""
        return self._problem if self._problem and trio.current_time() < self._kept_until else None

    async def refresh(self) -> None:
        """Have the servers examined unless that was just done, and wait briefly for the result."""
        now = trio.current_time()
        if now >= self._due_at:
            self._due_at, self._wait_until, self._done = math.inf, now + _STATUS_WAIT_SECONDS_MAX, trio.Event()
            self._asked.set()
        if now < self._wait_until:
            with trio.move_on_at(self._wait_until):
                await self._done.wait()

    async def run(self, config: SourceConfig) -> None:
        """Serve `refresh` until cancelled."""
        self._asked, self._due_at = trio.Event(), -math.inf
        try:
            while True:
                await self._asked.wait()
                self._asked, refusal = trio.Event(), None
                try:
                    refusal = await self._find_refusal(config)
                except Exception:  # noqa: BLE001 - the node must go on serving its log
                    _log.exception("cannot check the source of the stopped receiver")
                self._problem = None if refusal is None else build_stopped_problem(refusal)
                # Do not repeat a wrong password, because that may lock the account.
                if refusal is None or not isinstance(refusal.report.failure, SourceLoginError):
                    self._due_at = trio.current_time() + _FRESH_SECONDS
                self._kept_until = self._due_at + _KEPT_SECONDS
                self._done.set()
        finally:
            self._problem, self._due_at = None, math.inf
            self._done.set()

    async def _find_refusal(self, config: SourceConfig) -> ServerExamination | None:
        """Return the first server's refusal, or None if any server would be accepted."""
        chosen, first = self._records.choice(config).address, None
        with own_delay.move_on_after(CHECK_SECONDS_MAX):
            for address in dict.fromkeys([chosen, *config.addresses]):
                login = SourceLoginParameters(config=config, address=address)
                examined = await examine_until_server_ready(partial(self._examine, login, is_chosen=address == chosen))
                if allows_start(examined.source_decision, is_chosen=address == chosen):
                    return None
                first = first or examined
        return first

    async def _examine(self, login: SourceLoginParameters, *, is_chosen: bool) -> ServerExamination:
        context = SourceDecisionContext(health="lost", is_requested_by_operator=True, starts_pulling=is_chosen)
        return await self._inquiry.examine(login, lambda: context, compare_seconds=COMPARE_SECONDS_MAX, waits=False)
