"""Finds out whether this node may write to the archive, before it has to as the leader."""

import secrets
from contextlib import suppress
from typing import Final

from kingbus.archive.errors import ArchiveStorageError
from kingbus.archive.store import Store

TEST_OBJECT_KEY_PREFIX: Final = "write-test-"
_TEXT: Final = b"A node has tested whether it may write here. You can delete this object.\n"


def write_test_object(store: Store) -> None:
    """Write a small object, and delete it if that is allowed. Blocks, and raises ArchiveStorageError.

    `store` must not encrypt, because the first write with a key makes it the key of the whole archive.
    """
    key = TEST_OBJECT_KEY_PREFIX + secrets.token_hex(8)
    store.put(key, _TEXT)
    with suppress(ArchiveStorageError):
        store.delete(key)
