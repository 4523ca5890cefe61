"""Defines the results of applying one Raft log command: the database rows to write or delete, and the visible end.

These classes are plain values, which the modules that apply commands fill in.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from kingbus.base.pb.command_pb2 import Channel
from kingbus.base.pb.record_pb2 import BatchRow, FileRow
from kingbus.base.pb.record_pb2 import RelayState as StateRecord

REASON_ALREADY_APPLIED: Final = "already applied"


@dataclass(frozen=True, slots=True, kw_only=True)
class VisibleEnd:
    """The end of the last applied event after which no transaction is open. Replicas get nothing beyond it.

    In the Raft log, the position lies after the first `packets` MySQL packets of entry `index`. In the binlog, it is
    offset `position` of the file with the sequence number `file`. On an empty relay all numbers are 0 and all names are
    empty.
    """

    index: int = 0
    packets: int = 0
    file: int = 0
    file_name: str = ""
    served_name: str = ""
    position: int = 0

    @property
    def place(self) -> tuple[int, int]:
        return self.file, self.position


@dataclass(slots=True, kw_only=True)
class CommandResult:
    """The outcome of applying one Raft log command: whether the command was accepted, and what must be written to or
    deleted from RocksDB.

    The rows are never modified later, so the caller may keep them. A binlog file gets its own row when the file closes;
    until then only the saved relay state (the checkpoint) describes the file.

    `truncated_batch_row` replaces the stored row of a batch of events. `deleted_batch_indexes` are the Raft log indexes
    whose rows are deleted; some may never have had a row. `checkpoint` requires saving the relay state in the same
    write, and `should_save_state_soon` in that write or soon after.
    """

    index: int
    is_accepted: bool = False
    reason: str = ""
    batch_row: BatchRow | None = None
    file_rows: list[FileRow] = field(default_factory=list)
    deleted_batch_indexes: Sequence[int] = ()
    truncated_batch_row: tuple[int, BatchRow] | None = None
    deleted_file_ordinals: list[int] = field(default_factory=list)
    checkpoint: bool = False
    should_save_state_soon: bool = False
    removed_channel: Channel | None = None
    """The replication channel that the applied Raft log command removed, or None. The caller must delete all stored
    data of that channel.
    """
    start: tuple[int, StateRecord] | None = None
    """If the command began a new binlog file, this is the file's sequence number and the relay state just before the
    file. Otherwise it is None.

    That state is stored so that a new node can start from the file once older files are purged; see
    `RelayState.rebuild_state_at_oldest_file`.
    """
