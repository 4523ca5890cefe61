"""Defines the interface that an archive needs from an object store, and the time limits of a request, which are the
same for all stores.

All calls block, so they are made in threads. An object becomes visible only when it is complete, and is never replaced.
The parts of a key are separated by `/`. All calls may raise ArchiveStorageError; `put` and `finish` also raise
ConflictError if the object already exists.

`write_test_object` finds out whether this node may write to the archive, before it has to as the leader.
"""

import secrets
from contextlib import suppress
from typing import Final, Protocol

from kingbus.archive.errors import ArchiveStorageError

CONNECT_SECONDS_MAX: Final = 5.0
READ_SECONDS_MAX: Final = 60.0
"""The longest pause between two received packets. It does not limit the duration of a whole download."""
UPLOAD_STALL_SECONDS_MAX: Final = 60.0
"""How long an upload may make no progress before the request fails."""
SDK_REQUEST_ATTEMPTS: Final = 2
"""An SDK retries so little because the callers retry too."""
REREAD_SECONDS: Final = 30.0
"""After so long, a file of credentials that was unusable is read again even if it has not changed."""

TEST_OBJECT_KEY_PREFIX: Final = "write-test-"
_TEXT: Final = b"A node has tested whether it may write here. You can delete this object.\n"


class Upload(Protocol):
    """The upload of one large object to the binlog archive, sent in consecutive parts. If an earlier upload of the
    object was interrupted, its parts are reused.
    """

    def put(self, data: bytes) -> bool:
        """Upload the next part of the object. Return False if an interrupted earlier upload already stored this part,
        and True if the part was sent. All parts but the last must have the same size.

        If the interrupted upload had different data for this part, ArchiveStorageError may be raised, and the upload
        then starts again.
        """
        ...

    def finish(self) -> None:
        """Complete the upload, which makes the object visible."""
        ...


class Store(Protocol):
    """The storage behind an archive, such as a directory or a bucket."""

    @property
    def display_location(self) -> str:
        """The store's location as shown in messages, without secrets."""
        ...

    def size(self, key: str) -> int | None:
        """Return an object's size in bytes; None if the object does not exist."""
        ...

    def get(self, key: str, start: int, size_max: int) -> bytes:
        """Read `size_max` bytes of an object from the offset `start`. Fewer bytes are returned only at the object's
        end.
        """
        ...

    def put(self, key: str, data: bytes) -> None:
        """Write a small object to the archive in a single request. Raises ConflictError if the key already exists."""
        ...

    def start_upload(self, key: str) -> Upload:
        """Start the upload of a large object, or resume an interrupted upload."""
        ...

    def names(self, prefix: str, after: str = "") -> list[str]:
        """Return the sorted keys of the archive objects that start with `prefix`. With `after`, return only keys that
        sort after that key, which makes the listing cheaper.
        """
        ...

    def delete(self, key: str) -> None:
        """Delete an object from the archive. A missing object is not an error."""
        ...

    def abort_stale_uploads(self, prefix: str, older_than_seconds: float) -> int:
        """Remove the unfinished uploads that began more than `older_than_seconds` ago, and return their number."""
        ...


def write_test_object(store: Store) -> None:
    """Write a small object, and delete it if that is allowed. Blocks, and raises ArchiveStorageError.

    `store` must not encrypt, because the first write with a key makes it the key of the whole archive.
    """
    key = TEST_OBJECT_KEY_PREFIX + secrets.token_hex(8)
    store.put(key, _TEXT)
    with suppress(ArchiveStorageError):
        store.delete(key)
