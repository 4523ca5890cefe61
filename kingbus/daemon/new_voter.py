"""Checks that a voter which starts with an empty directory is new to the cluster.

A voter that lost its directory has forgotten its votes and must not vote again. If no peer could
reveal that at the start, the log reveals it: this member writes nothing about itself until the
check has passed, so any entry about the member is from an earlier life. The member may also have
lost the cluster key with its directory, and then receives no log. In that case it asks the other
members. The directory is marked until the check has passed, so a restart does not skip the check.
"""

from collections.abc import Callable
from typing import NoReturn

import trio

from kingbus.errors import KingbusError
from kingbus.node.bootstrap import BootstrapResult, ClusterQuery, forgotten, mark_data_lost
from kingbus.node.errors import NodeError
from kingbus.node.raft_driver import RaftDriver
from kingbus.relay.relays import Relays
from kingbus.storage.directory import DataDirectory
from kingbus.storage.files import LocalFileSystem
from kingbus.storage.layout import UNCONFIRMED_START_FILE
from kingbus.threads import Threads

_RETRY_SECONDS = 1.0  # The check pauses this long between attempts while the cluster has no leader.


class NewVoterCheck:
    """Checks that the log has no trace of a voter that started with an empty directory.

    `has_passed` is true from the start if no check is needed. Otherwise `passed` is called when the
    check succeeds. `ask` queries the other members while no log arrives, and is None if this member
    has the cluster key.
    """

    def __init__(
        self,
        prepared: BootstrapResult,
        directory: DataDirectory,
        *,
        node: RaftDriver,
        relays: Relays,
        runner: Threads,
        passed: Callable[[], None],
        ask: ClusterQuery | None = None,
    ) -> None:
        self._identity = prepared.identity
        known = prepared.bootstrap or prepared.cluster.members
        self._others = [each for each in known if each.id != prepared.identity.member_id]
        self._mark = directory.path / UNCONFIRMED_START_FILE
        self._directory = directory
        self._node = node
        self._relays = relays
        self._runner = runner
        self._passed = passed
        self._ask = ask
        self.has_passed = prepared.path != "start" and not self._mark.exists()

    async def run(self) -> None:
        """Stop a voter that has lost its data directory, because it has forgotten its Raft votes.

        Wait until all committed entries are applied, and raise BootstrapError if they show that
        this voter has run before.
        """
        if self.has_passed:
            return
        applied = False
        while not applied:
            try:
                await self._node.wait_applied(await self._node.read_index())
                applied = True
            except NodeError:
                await self._ask_peers_if_voter_is_known()
                await trio.sleep(_RETRY_SECONDS)
        if self._identity.member_id in self._relays.state.members:
            await self._raise_data_lost("the log")
        await self._runner(self._remove_unconfirmed_mark)
        self.has_passed = True
        self._passed()

    def _remove_unconfirmed_mark(self) -> None:
        """Durably remove UNCONFIRMED_FILE, before this member writes about itself. Blocks."""
        if self._mark.exists():
            self._mark.unlink()
            LocalFileSystem().sync_directory(self._directory.path)

    async def _ask_peers_if_voter_is_known(self) -> None:
        """Ask the other members whether this voter has run before, and raise an error if so.

        A cluster requires certificates only once all of its founding members have taken part.
        """
        if self._ask is None:
            return
        own = self._identity.member_id
        for url in [url for each in self._others for url in each.peer_urls]:
            try:
                answer = await self._ask(url)
            except KingbusError:
                continue
            if answer.requires_tls and own in answer.bootstrapped:
                await self._raise_data_lost(url)

    async def _raise_data_lost(self, teller: str) -> NoReturn:
        await self._runner(mark_data_lost, self._directory)
        raise forgotten(self._identity.name, teller, took_part_again=True)
