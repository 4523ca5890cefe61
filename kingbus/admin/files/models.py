"""The replies that describe binlog files and the Raft log."""

from typing import TYPE_CHECKING

from kingbus.admin.api.schema import Data

if TYPE_CHECKING:
    pass


class FileData(Data):
    """A binlog file that the relay stores. `previous_gtids` is the GTID set executed before the file, or null if the
    request asked to omit GTID sets.

    `first_time` and `last_time` are the timestamps of the file's first and last events. `last_received` is when the
    cluster received the last event.
    """

    name: str
    size: int
    epoch: int
    complete: bool
    first_index: int
    previous_gtids: str | None
    first_time: str | None
    last_time: str | None
    last_received: str | None
    closed: bool
    gaps: list[tuple[int, int]]
    missing_before: str | None
    """The GTID set that the relay never received between the previous binlog file and this one, after an operator ran
    `kingbus source accept-gap`. Null if nothing is missing, or if the source has no GTIDs.
    """
    follows_gap: bool = False
    """Whether an accepted gap lies between the previous file and this one, with or without GTIDs."""
    archived: bool | None
    source_name: str | None = None
    """The file's name at the server that wrote it. Positions are the same there."""
    is_of_current_source: bool | None = None
    """Whether the file belongs to the binary log that the relay pulls now. False for a former source's file, and for
    one from before an accepted gap or a restore of the source.
    """
    connector_name: str | None = None
    """The rising name under which users with `queries_as` or `tables` see the file. Without GTIDs, all readers do."""


class ArchivedFileData(Data):
    """A binlog file that has been copied to the archive. The nodes may already have purged their
    own copy.
    """

    name: str
    size: int
    epoch: int
    complete: bool
    first_index: int
    previous_gtids: str
    gtids: str
    missing_before: str | None
    follows_gap: bool = False
    first_time: str | None
    last_time: str | None
    object: str
    sha256: str
    compression: str
