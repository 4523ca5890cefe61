"""Reloads a node's archive keys from its key file, and detects early if they do not match the
archive.

Every member does this, not only the leader. The first member with a key marks the archive as
encrypted, which stops a leader that lacks the key from writing. This module must not depend on
where the keys come from.
"""

from collections.abc import Callable, Sequence

from kingbus.archive.encrypting_store import EncryptingStore
from kingbus.archive.errors import ArchiveKeyError
from kingbus.node.machine import ThreadRunner
from kingbus.security.secrets import ClusterSecret, SecretError


class ArchiveKeyFileWatcher:
    """Reloads the archive's encryption keys from the key file, so that changes take effect without
    a restart.

    `load` reads the key file. `too_old` returns the names of the cluster members whose kingbus
    version cannot encrypt. Right after a start that list may be incomplete, until `knows_versions`
    returns True.
    """

    def __init__(
        self,
        store: EncryptingStore,
        runner: ThreadRunner,
        *,
        load: Callable[[], ClusterSecret],
        too_old: Callable[[], Sequence[str]],
        knows_versions: Callable[[], bool],
    ) -> None:
        self._store = store
        self._runner = runner
        self._load = load
        self._too_old = too_old
        self._knows_versions = knows_versions
        self._is_marked = False
        self._checked: list[str] = []
        """The ids of the keys that last passed the check against the archive."""
        self._last_obstacle = self.describe_encryption_blocker()
        """The last known reason why encrypting the archive must not begin yet, or "". It is cached
        for the threads that write to the archive, because they must not read the cluster's state.
        """
        store.obstacle = lambda: self._last_obstacle

    def describe_encryption_blocker(self) -> str:
        """Return the reason why some member might still write unencrypted files; empty if all
        members can encrypt.
        """
        if names := ", ".join(self._too_old()):
            return (
                f"the version on {names} cannot encrypt the archive, and would upload binlog "
                "files in clear text if such a member became the leader"
            )
        return ""

    async def step(self) -> None:
        """Reload the key file and check its keys against the archive.

        Raises ArchiveError. While the file is unreadable, the previous keys stay in use.
        """
        self._last_obstacle = self.describe_encryption_blocker()
        await self._runner(
            self._reload_and_check_keys, self._knows_versions() and not self._last_obstacle
        )

    def _reload_and_check_keys(self, may_mark: bool) -> None:
        try:
            keys = self._store.keys = self._load()
        except SecretError as error:
            raise ArchiveKeyError(str(error), hint=error.hint) from None
        if keys.key_ids != self._checked:
            self._store.check_keys()
            self._checked = keys.key_ids
        if may_mark and not self._is_marked:
            if not self._store.current_key_id():
                self._store.key_for_writing()
            self._is_marked = True
