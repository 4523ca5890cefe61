"""Defines the results of applying one Raft log command: the database rows to write or delete, and
the binlog position up to which replicas may read.

These classes are plain values, which the modules that apply commands fill in.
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
    """The outcome of applying one Raft log command: whether the command was accepted, and what must
    be written to or deleted from RocksDB.

    The rows are never modified later, so the caller may keep them. A binlog file gets its own row
    when the file closes; until then only the saved relay state (the checkpoint) describes the file.

    `truncated_batch` replaces the stored row of a batch of events. `deleted_batches` are the Raft
    log indexes whose rows are deleted; some may never have had a row. `checkpoint` requires saving
    the relay state in the same write, and `checkpoint_due` in that write or soon after.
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
    """If the command began a new binlog file, this is the file's sequence number and the relay
    state just before the file. Otherwise it is None.

    That state is stored so that a new node can start from the file once older files are purged; see
    `RelayState.at_start`.
    """
