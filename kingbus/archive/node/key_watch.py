"""Reloads the encryption keys of the binlog archive from the node's key file, and detects early if the keys do not
match the archive.

Every cluster member does this, not only the leader. The first member with a key marks the archive as encrypted, which
stops a leader that lacks the key from uploading. This module must not depend on where the keys come from.
"""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass, field

from kingbus.archive.errors import ArchiveEncryptionKeyError
from kingbus.archive.stores.encrypting_store import EncryptingStore
from kingbus.base.security.secrets import ClusterKeyring, SecretError
from kingbus.cluster.node.machine import ThreadRunner


@dataclass(eq=False, repr=False)
class ArchiveKeyFileWatcher:
    """Reloads the archive's encryption keys from the key file, so that changes take effect without a restart.

    `load` reads the key file. The archive is marked only while `has_leader` returns True, so that a node which no
    cluster has accepted leaves it alone.
    """

    store: EncryptingStore
    runner: ThreadRunner
    _: KW_ONLY
    load: Callable[[], ClusterKeyring]
    has_leader: Callable[[], bool]
    _is_marked: bool = field(default=False, init=False)
    _checked: list[str] = field(default_factory=list, init=False)
    """The ids of the encryption keys that were last verified against the archive. The keys are verified again when
    the key file has different ids.
    """

    async def step(self) -> None:
        """Reload the encryption key file, and check that its keys match the binlog archive.

        Raises ArchiveError. While the key file is unreadable, the previous keys stay in use.
        """
        await self.runner(self._reload_and_check_keys, self.has_leader())

    def _reload_and_check_keys(self, may_mark: bool) -> None:
        try:
            keys = self.store.keys = self.load()
        except SecretError as error:
            raise ArchiveEncryptionKeyError(str(error), hint=error.hint) from None
        if keys.key_ids != self._checked:
            self.store.require_needed_encryption_keys()
            self._checked = keys.key_ids
        if may_mark and not self._is_marked:
            if not self.store.current_key_id():
                self.store.encryption_key_for_new_objects()
            self._is_marked = True
