"""Decides whether this member's copy of the user accounts is recent enough to check a login.

The accounts are outdated while the member is new, replays its own log, or knows that it is far
behind. A member that merely has no leader knows of nothing newer, and uses the accounts that it
has. A member that lacks much of the log records that in a file, so that a restart without a leader
does not bring old accounts back.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from kingbus.beat import next_aligned_time
from kingbus.daemon.cluster_view import ClusterView
from kingbus.node.lag import FAR_BEHIND_ENTRIES
from kingbus.node.raft_driver import RaftDriver
from kingbus.storage.directory import DataDirectory
from kingbus.storage.errors import NoRoomError
from kingbus.storage.layout import LOGINS_FROM_INDEX_FILE
from kingbus.threads import Threads

LOGIN_WAIT_SECONDS_MAX: Final = 2.0
"""How long a login waits for the member to catch up."""
STARTUP_LOGIN_DELAY_SECONDS: Final = 1.5
"""For this long after the start, logins wait for a leader to report how far behind this member
is.
"""
LOGIN_RECHECK_SECONDS: Final = 0.05
POLL_SECONDS: Final = 0.5


class AccountFreshness:
    """Delays logins while this member's accounts are outdated.

    Start `run` in the member's nursery. While `is_disk_full` returns true, no entry can be applied.
    """

    def __init__(
        self,
        node: RaftDriver,
        view: ClusterView,
        directory: DataDirectory,
        *,
        runner: Threads,
        is_disk_full: Callable[[], bool],
    ) -> None:
        self._node = node
        self._view = view
        self._directory = directory
        self._runner = runner
        self._is_disk_full = is_disk_full
        self._path = directory.path / LOGINS_FROM_INDEX_FILE
        self._started: float | None = None
        self._stored = node.status().committed
        self._noted = 0
        with suppress(OSError, ValueError):
            self._noted = int(self._path.read_bytes())
        self._needed = self._noted

    async def wait(self) -> bool:
        """Wait briefly for the accounts to be up to date, and return whether they are."""
        deadline = trio.current_time() + LOGIN_WAIT_SECONDS_MAX
        while (is_outdated := self._are_accounts_outdated()) or self._is_starting():
            if trio.current_time() >= deadline:
                break
            await trio.sleep(LOGIN_RECHECK_SECONDS)
        return not is_outdated

    def is_far_behind(self) -> bool:
        """Return whether this member fell far behind, and has not yet applied that backlog."""
        node = self._node
        if node.leadership.is_ready:
            # A leader has no backlog to wait for. After `force-new-cluster`, the missing entries
            # would never arrive.
            self._needed = 0
        elif (catch_up := node.status().catch_up) is not None:
            self._needed = max(self._needed, node.known_commit, catch_up.begin + 1)
        elif node.known_commit - node.applied > FAR_BEHIND_ENTRIES:
            self._needed = max(self._needed, node.known_commit)
        return node.applied < self._needed

    def _are_accounts_outdated(self) -> bool:
        node = self._node
        if self.is_far_behind() or self._lacks_entries_before_join():
            return True
        if self._is_disk_full() or node.leadership.is_ready:
            return False
        missed = node.lag.missed if node.status().leader_id else 0
        return node.applied < max(self._stored, missed)

    def _lacks_entries_before_join(self) -> bool:
        """Return whether this member has yet to apply entries that were committed before it joined.

        In the log, a member's own attributes come after everything decided before its first run.
        """
        node, announced = self._node, self._view.state().members
        if node.member_id in announced or node.leadership.is_ready or node.lag.was_answered:
            return node.is_behind_members
        return bool(announced) or node.is_behind_members

    def _is_starting(self) -> bool:
        if self._node.lag.was_answered or not self._view.other_members():
            return False
        return (
            self._started is None
            or trio.current_time() < self._started + STARTUP_LOGIN_DELAY_SECONDS
        )

    async def run(self) -> None:
        """Record in BEHIND_FILE which index this member must reach while it is far behind.

        The file is removed once the member has caught up. Runs until cancelled.
        """
        self._started = trio.current_time()
        while True:
            if self.is_far_behind():
                needed = self._needed
                if self._noted <= self._node.status().last_index < needed:
                    with suppress(NoRoomError):
                        await self._runner(
                            self._directory.write_file, LOGINS_FROM_INDEX_FILE, b"%d" % needed
                        )
                        self._noted = needed
            elif self._noted:
                await self._runner(lambda: self._path.unlink(missing_ok=True))
                self._noted = 0
            await trio.sleep_until(next_aligned_time(POLL_SECONDS))
