"""Decides whether this member's copy of the user accounts is recent enough to check a MySQL login.

The accounts may be outdated while the member is new, is replaying its Raft log, or is far behind the leader. A member
that merely has no leader uses the accounts that it has. A member that is far behind records that fact in a file, so
that it does not accept old passwords after a restart either.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from typing import Final

import trio

from kingbus.base.tasks import sleep_until_changed
from kingbus.base.threads import BlockingCallRunner
from kingbus.cluster.node.lag import CATCHING_UP_THRESHOLD_ENTRIES
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.errors import DiskFullError
from kingbus.cluster.storage.layout import LOGIN_BARRIER_INDEX_FILE
from kingbus.daemon.cluster_view import ClusterView

LOGIN_CATCH_UP_WAIT_SECONDS_MAX: Final = 2.0
"""How long a MySQL client's login waits for a lagging member to catch up, so that the password is not checked against
outdated accounts.
"""
STARTUP_LOGIN_DELAY_SECONDS: Final = 1.5
"""For this long after the node starts, MySQL logins wait for the Raft leader to report whether this member is behind
and may have outdated accounts.
"""
LOGIN_RECHECK_SECONDS: Final = 0.05
RAFT_LAG_POLL_SECONDS: Final = 0.5


@dataclass(eq=False, repr=False)
class OutdatedAccountsLoginGate:
    """Delays MySQL logins while this member lags behind the Raft log, so that a dropped user or an old password is not
    accepted.

    The caller must run `run` as a background task. `is_disk_full` says whether a full disk keeps the member from
    applying Raft entries.
    """

    node: RaftDriver
    view: ClusterView
    directory: DataDirectory
    _: KW_ONLY
    runner: BlockingCallRunner
    is_disk_full: Callable[[], bool]

    def __post_init__(self) -> None:
        self._path = self.directory.path / LOGIN_BARRIER_INDEX_FILE
        self._started: float | None = None
        self._stored = self.node.status().committed
        self._noted = 0
        with suppress(OSError, ValueError):
            self._noted = int(self._path.read_bytes())
        self._needed = self._noted

    async def wait(self) -> bool:
        """Before a MySQL login is checked, wait briefly for this member to apply the Raft entries that it has missed.
        Return False if its user accounts may still be outdated.
        """
        deadline = trio.current_time() + LOGIN_CATCH_UP_WAIT_SECONDS_MAX
        while (is_outdated := self._are_accounts_outdated()) or self._is_in_startup_login_delay():
            if trio.current_time() >= deadline:
                break
            await trio.sleep(LOGIN_RECHECK_SECONDS)
        return not is_outdated

    def is_far_behind_leader(self) -> bool:
        """Return whether this member has fallen far behind the Raft leader, and has not yet applied all the entries
        that it missed.
        """
        node = self.node
        if node.leadership.is_ready:
            # A leader never waits for missed Raft entries. After a recovery with `force-new-cluster`, entries that the
            # old cluster had committed would never arrive.
            self._needed = 0
        elif (catch_up := node.status().catch_up) is not None:
            self._needed = max(self._needed, node.known_commit, catch_up.begin + 1)
        elif node.known_commit - node.applied > CATCHING_UP_THRESHOLD_ENTRIES:
            self._needed = max(self._needed, node.known_commit)
        return node.applied < self._needed

    def _are_accounts_outdated(self) -> bool:
        node = self.node
        if self.is_far_behind_leader() or self._lacks_entries_before_join():
            return True
        if self.is_disk_full() or node.leadership.is_ready:
            return False
        missed = node.lag.missed if node.status().leader_id else 0
        return node.applied < max(self._stored, missed)

    def _lacks_entries_before_join(self) -> bool:
        """Return whether this member has yet to apply Raft entries that were committed before it joined the cluster.

        The entry in which a member first publishes its attributes follows all such entries, so it serves as the marker.
        """
        node, announced = self.node, self.view.state().members
        if node.member_id in announced or node.leadership.is_ready or node.lag.was_answered:
            return node.is_behind_known_membership
        return bool(announced) or node.is_behind_known_membership

    def _is_in_startup_login_delay(self) -> bool:
        if self.node.lag.was_answered or not self.view.other_members():
            return False
        return self._started is None or trio.current_time() < self._started + STARTUP_LOGIN_DELAY_SECONDS

    async def run(self) -> None:
        """While this member is far behind, save the Raft index that it must reach in `LOGIN_BARRIER_INDEX_FILE`, so
        that logins keep waiting even after a restart.

        The file is removed once the member has caught up. Runs until cancelled.
        """
        self._started = trio.current_time()
        while True:
            changed = self.node.next_change()
            if is_behind := self.is_far_behind_leader():
                needed = self._needed
                if self._noted <= self.node.status().last_index < needed:
                    with suppress(DiskFullError):
                        await self.runner(self.directory.write_file, LOGIN_BARRIER_INDEX_FILE, b"%d" % needed)
                        self._noted = needed
            elif self._noted:
                await self.runner(lambda: self._path.unlink(missing_ok=True))
                self._noted = 0
            await sleep_until_changed(None if is_behind else changed, RAFT_LAG_POLL_SECONDS)
