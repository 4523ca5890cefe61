"""Checks that a voter which starts with an empty directory is new to the cluster.

A voter that lost its directory has forgotten its votes and must not vote again. If no peer knew at
the start, the log shows it: until the check has passed this member writes nothing about itself, so
any entry about it is older. It may also have lost the cluster key with its directory, and get no
log without it. Then the other members still answer.
"""

from collections.abc import Callable
from typing import NoReturn

import trio

from kingbus.daemon.threads import Threads
from kingbus.errors import KingbusError
from kingbus.node.bootstrap import Ask, Prepared, forgotten, mark_forgotten
from kingbus.node.errors import NodeError
from kingbus.node.node import Node
from kingbus.relay.relays import Relays
from kingbus.storage.directory import DataDirectory

_RETRY_SECONDS = 1.0  # without a leader there is nothing to compare


class NewVoterCheck:
    """The check. `has_passed` is true from the start if none is needed; otherwise `passed` is
    called.

    `ask` asks the others again while there is no log; it is None if this member has the key.
    """

    def __init__(
        self,
        prepared: Prepared,
        directory: DataDirectory,
        *,
        node: Node,
        relays: Relays,
        runner: Threads,
        passed: Callable[[], None],
        ask: Ask | None = None,
    ) -> None:
        self._identity = prepared.identity
        self._others = [
            each for each in prepared.bootstrap if each.id != prepared.identity.member_id
        ]
        self._directory = directory
        self._node = node
        self._relays = relays
        self._runner = runner
        self._passed = passed
        self._ask = ask
        self.has_passed = prepared.path != "start"

    async def run(self) -> None:
        """Read everything committed. Raises BootstrapError if the log knows this voter."""
        if self.has_passed:
            return
        applied = False
        while not applied:
            try:
                await self._node.wait_applied(await self._node.read_index())
                applied = True
            except NodeError:
                await self._ask_others()
                await trio.sleep(_RETRY_SECONDS)
        if self._identity.member_id in self._relays.state.members:
            await self._forgotten("the log")
        self.has_passed = True
        self._passed()

    async def _ask_others(self) -> None:
        """Ask the other members until certificates are required: then all have taken part."""
        if self._ask is None:
            return
        own = self._identity.member_id
        for url in [url for each in self._others for url in each.peer_urls]:
            try:
                answer = await self._ask(url)
            except KingbusError:
                continue
            if answer.requires_tls and own in answer.bootstrapped:
                await self._forgotten(url)

    async def _forgotten(self, teller: str) -> NoReturn:
        await self._runner(mark_forgotten, self._directory)
        raise forgotten(self._identity.name, teller, took_part_again=True)
