"""The errors that stop a copy of another member's files, one class for each reaction of the
recipient.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from kingbus.storage.errors import NoRoomError, StorageError
from kingbus.storage.files import is_out_of_disk_space


class StaleOfferError(StorageError):
    """The donor's or the recipient's log has changed since the offer. The copy resumes with a new
    offer.
    """


class UnfitOfferError(StorageError):
    """This member cannot use the donor's files. It must try another donor, or catch up through
    Raft.
    """


class DamagedCopyError(StorageError):
    """A donor's file failed verification. `index` is the first damaged entry, or 0 for the
    database.
    """

    def __init__(self, name: str, what: str, *, offset: int = 0, index: int = 0) -> None:
        super().__init__(f"the donor's {name} is damaged: {what}")
        self.name = name
        self.offset = offset
        self.index = index


@contextmanager
def storage_errors(action: str) -> Iterator[None]:
    """Turn an OSError into NoRoomError or StorageError."""
    try:
        yield
    except OSError as error:
        kind = NoRoomError if is_out_of_disk_space(error) else StorageError
        raise kind(f"cannot {action}: {error}") from error
