"""The archive's exceptions. Their messages name the affected object."""

from kingbus.errors import KingbusError


class ArchiveError(KingbusError):
    """Base class of the archive's errors."""


class StoreError(ArchiveError):
    """The store is unavailable or full, or it refused the request. The caller should try again
    later.
    """


class ConflictError(ArchiveError):
    """An object of that name exists already, with other content. It is not replaced."""

    hint = (
        "the archive may belong to another cluster: choose another place (archive.to), or move "
        "that object away"
    )


class DamagedObjectError(ArchiveError):
    """An object does not match its catalogue entry, or an entry is invalid. A second read has
    confirmed the damage.
    """


class ArchiveKeyError(StoreError):
    """The encryption key is wrong or missing. As with any StoreError, no object counts as damaged
    or absent because of this error.
    """


class FormerKeyError(ArchiveKeyError):
    """An object is encrypted with a former key that this node lacks. Objects under the current key
    can still be read.
    """

    def __init__(self, message: str, key_id: str, *, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.key_id = key_id
