"""Defines the errors that can occur while this node copies another node's Raft log and database files. Each class calls
for a different reaction, such as resuming or trying another node.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from kingbus.cluster.storage.errors import DiskFullError, StorageError
from kingbus.cluster.storage.files import is_out_of_disk_space


class StaleCopyManifestError(StorageError):
    """Raised while one node copies another node's files, if either node's Raft log has changed since the files were
    listed. The copy can resume with a new list of files.
    """


class UnusableDonorError(StorageError):
    """Raised if this node cannot use the files of the node that it wants to copy from (the donor).
    This node must try another donor, or catch up through ordinary Raft replication.
    """


class DamagedCopyError(StorageError):
    """Raised if a file that was copied from another node fails verification. `index` is the first damaged Raft log
    entry, or 0 if the RocksDB database is damaged.
    """

    def __init__(self, name: str, what: str, *, offset: int = 0, index: int = 0) -> None:
        super().__init__(f"the donor's {name} is damaged: {what}")
        self.name = name
        self.offset = offset
        self.index = index


@contextmanager
def translate_os_errors(action: str) -> Iterator[None]:
    """Turn an OSError in the `with` block into DiskFullError if the disk is full, and otherwise into StorageError, with
    the message "cannot <action>: ...".
    """
    try:
        yield
    except OSError as error:
        kind = DiskFullError if is_out_of_disk_space(error) else StorageError
        raise kind(f"cannot {action}: {error}") from error
