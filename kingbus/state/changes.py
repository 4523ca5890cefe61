"""What applying a command changes: the rows to write, and the end of what readers may see.

Plain values; the modules that apply commands fill them in.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from kingbus.pb.command_pb2 import Channel
from kingbus.pb.record_pb2 import BatchRow, FileRow
from kingbus.pb.record_pb2 import RelayState as StateRecord

ALREADY_APPLIED: Final = "already applied"


@dataclass(frozen=True, slots=True, kw_only=True)
class VisibleEnd:
    """The end of the last complete transaction, which replicas must not read past. It lies after
    the first `packets` packets of Raft log entry `index`.

    `file` is the ordinal of the binlog file, and `position` the end of the last visible event in
    it. On an empty relay all numbers are 0 and all names are empty.
    """

    index: int = 0
    packets: int = 0
    file: int = 0
    file_name: str = ""
    served_name: str = ""
    position: int = 0


@dataclass(slots=True, kw_only=True)
class Changes:
    """The database changes that result from applying one command.

    Rows are never modified later, so the caller may keep them. A binlog file gets its row when it
    closes; until then only the checkpoints describe it.

    `truncated_batch` is a row that replaces the stored row. `deleted_batches` are the indexes to
    delete, some of which may never have had a row. `checkpoint` requires a checkpoint in the same
    write; `checkpoint_due` asks for a checkpoint in that write or soon after.
    """

    index: int
    accepted: bool = False
    reason: str = ""
    batch_row: BatchRow | None = None
    file_rows: list[FileRow] = field(default_factory=list)
    deleted_batches: Sequence[int] = ()
    truncated_batch: tuple[int, BatchRow] | None = None
    deleted_files: list[int] = field(default_factory=list)
    visible_moved: bool = False
    checkpoint: bool = False
    checkpoint_due: bool = False
    removed_channel: Channel | None = None
    """The replication channel that the command removed, whose stored data must all be deleted, or
    None.
    """
    start: tuple[int, StateRecord] | None = None
    """The ordinal of the binlog file that the command began, with the relay state to store for that
    file's start, or None if no file began. See `RelayState.at_start`.
    """
