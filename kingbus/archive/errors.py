"""The archive's exceptions. Their messages name the affected object."""

from typing import Final

from kingbus.base.errors import KingbusError

CERTIFICATE_HINT: Final = (
    "archive.ca must name the authority that signed the store's certificate, and "
    "archive.endpoint a host that the certificate is for"
)


class ArchiveError(KingbusError):
    """Base class of the archive's errors."""


class ArchiveStorageError(ArchiveError):
    """The archive's storage is unavailable or full, or refused the request. The caller should retry
    later.
    """

    http_status = 503


class ArchiveObjectConflictError(ArchiveError):
    """The archive already has an object with this key but different content. Archive objects are never overwritten."""

    hint = "the archive may belong to another cluster: choose another place (archive.to), or move that object away"


class DamagedObjectError(ArchiveError):
    """An object in the binlog archive is corrupt: a file does not match its recorded size or checksum, or its JSON
    metadata is invalid. Reading it a second time gave the same bytes.
    """


class ArchiveEncryptionKeyError(ArchiveStorageError):
    """The archive's encryption key is wrong or missing on this node. The affected objects must not be treated as
    corrupt or deleted.
    """


class MissingFormerKeyError(ArchiveEncryptionKeyError):
    """An object is encrypted with a former key that this node lacks. Objects under the current key can
    still be read.
    """

    def __init__(self, message: str, key_id: str, *, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.key_id = key_id
