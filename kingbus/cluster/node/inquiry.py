"""Asks the other nodes in rounds until `admission` lets an empty node start, and answers other empty nodes."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass

import trio

from kingbus.base.errors import KingbusError
from kingbus.base.tasks import run_for_each
from kingbus.cluster.node.admission import Admission, Answers, Wait
from kingbus.cluster.node.bootstrap import BootstrapResult, ClusterInfoFetcher
from kingbus.cluster.node.discovery import EMPTY_NODE_RPC_METHOD, ClusterInfoReply, EmptyNodeReply, ask_if_empty
from kingbus.transport.connection import Dial
from kingbus.transport.transport import Transport

PAUSE_SECONDS_MIN = 0.05
PAUSE_SECONDS_MAX = 1.0
PAUSE_SHARE = 0.15
"""The pause between rounds is this share of the time since the last news, so a long wait costs little."""


@dataclass(eq=False, repr=False)
class Inquiry:
    """The questions of one empty node. `ask` fetches a running member's description of its cluster."""

    admission: Admission
    _: KW_ONLY
    ask: ClusterInfoFetcher
    dial: Dial

    def answer_at(self, transport: Transport) -> None:
        async def answer(_caller: int, _body: bytes) -> bytes:
            return self.admission.reply.encode()

        transport.register(EMPTY_NODE_RPC_METHOD, answer, strangers=True)

    async def run(self, report: Callable[[Wait], None]) -> BootstrapResult:
        """Return how the node starts. Until then, `report` gets the outcome of each round."""
        began = news_at = trio.current_time()
        before: object = None
        while True:
            answers = await self._ask_all()
            now = trio.current_time()
            outcome = self.admission.decide(answers, waited_seconds=now - began)
            if not isinstance(outcome, Wait):
                return outcome
            report(outcome)
            if before != (latest := (outcome, answers.empty, self.admission.reply)):
                before, news_at = latest, now
            await trio.sleep(min(PAUSE_SECONDS_MAX, PAUSE_SECONDS_MIN + PAUSE_SHARE * (now - news_at)))

    async def _ask_all(self) -> Answers:
        members: dict[str, ClusterInfoReply] = {}
        empty: dict[str, EmptyNodeReply] = {}

        async def ask(url: str) -> None:
            with suppress(KingbusError):
                if (reply := await ask_if_empty(url, dial=self.dial)) is not None:
                    empty[url] = reply
                else:
                    members[url] = await self.ask(url)

        await run_for_each(self.admission.urls, ask)
        return Answers(members=members, empty=empty)
