"""Describes a binlog file that the archive still lacks: the open one, whose pieces are uploaded, or one that was purged
before it was archived, so that it can be fetched again. Pure.

The description is taken from the log before the purge. So a fetched file gets the very entry that it would have had,
and the parts that the relay had skipped stay out of it.
"""

from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Self

from google.protobuf.message import DecodeError

from kingbus.archive.files.archived_file import CATALOGUE_ENTRY_PARSE_ERRORS, ArchivedFile
from kingbus.archive.files.origin import RestoreMetadata
from kingbus.archive.files.pieces import BinlogPieceSet
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.relay.log.file_content import count_stored_bytes
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.gaps import get_gtids_at_end_of_file
from kingbus.relay.state.relay_state import RelayState

OWED_FILE_PARSE_ERRORS: Final = (*CATALOGUE_ENTRY_PARSE_ERRORS, DecodeError)


@dataclass(frozen=True, slots=True, kw_only=True)
class OwedFile:
    """A file that the archive lacks, up to its last complete transaction. `after` is the executed GTID set there.

    It is an immutable copy, which stays consistent during an upload while the file keeps growing.
    """

    row: FileRow
    after: GtidSet
    origin: RestoreMetadata

    @classmethod
    def from_relay_state(cls, state: RelayState, row: FileRow, uncut: FileRow | None = None) -> Self:
        """Describe a file of the log. If its beginning is purged, `uncut` must be its row from before that."""
        whole = copy_protobuf_message(state.get_file_row_with_gtid_sets(row))
        if uncut is not None:
            whole.first_index, whole.previous_gtids = uncut.first_index, uncut.previous_gtids
            whole.fallen = uncut.fallen
            for field in ("cut_position", "description", "repeats"):
                whole.ClearField(field)
        origin = RestoreMetadata.from_relay_state(state, row)
        return cls(row=whole, after=get_gtids_at_end_of_file(state, row), origin=origin)

    @property
    def size(self) -> int:
        return count_stored_bytes(self.row)

    def to_archived_file(self, pieces: BinlogPieceSet) -> ArchivedFile:
        before = GtidSet.decode(self.row.previous_gtids)
        return ArchivedFile.from_open_file_pieces(self.row, pieces, before, self.after, origin=self.origin)

    def list_ranges(self) -> list[tuple[int, int]]:
        """Return the start and end position of each part of the source's file that the relay had."""
        starts = [FIRST_EVENT_POSITION, *(gap.end for gap in self.row.gaps)]
        ends = [*(gap.start for gap in self.row.gaps), self.row.end_position]
        return [(start, end) for start, end in zip(starts, ends, strict=True) if start < end]

    def encode(self) -> dict[str, Any]:
        row = b64encode(self.row.SerializeToString()).decode()
        return {"row": row, "after": str(self.after), **self.origin.encode()}

    @classmethod
    def decode(cls, fields: Mapping[str, Any]) -> Self:
        """Reverse `encode`. Raises one of `OWED_FILE_PARSE_ERRORS`."""
        row = FileRow.FromString(b64decode(fields["row"]))
        return cls(row=row, after=GtidSet.parse(fields["after"]), origin=RestoreMetadata.decode(fields))
