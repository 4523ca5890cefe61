"""Keeps a node's archive keys equal to its key file, and finds out early if they do not fit.

Every member does this, not only the leader: the first one with a key marks the archive as
encrypted, which stops a leader without it. Must not know where the keys come from.
"""

from collections.abc import Callable, Sequence

from kingbus.archive.encrypting_store import EncryptingStore
from kingbus.archive.errors import ArchiveKeyError
from kingbus.node.machine import Runner
from kingbus.security.secrets import ClusterSecret, SecretError


class KeyWatch:
    """`load` reads the key file. `too_old` returns the members that cannot encrypt, by name.

    Right after a start that list may be incomplete, until `knows_versions`.
    """

    def __init__(
        self,
        store: EncryptingStore,
        runner: Runner,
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
        """The ids of the keys that were last found to fit."""
        self._last_obstacle = self.obstacle()
        """A copy for the store's threads, which must not read the cluster's state."""
        store.obstacle = lambda: self._last_obstacle

    def obstacle(self) -> str:
        """Why the archive is not safe from clear text; empty if it is."""
        if names := ", ".join(self._too_old()):
            return f"the version on {names} cannot encrypt, and archives clear text when it leads"
        return ""

    async def step(self) -> None:
        """Raises ArchiveErrors. The keys stay in use while their file is unreadable."""
        self._last_obstacle = self.obstacle()
        await self._runner(self._check, self._knows_versions() and not self._last_obstacle)

    def _check(self, may_mark: bool) -> None:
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
