"""Describes a binlog file that was purged before it was archived, so that it can be fetched again. Pure.

The description is taken from the log before the purge. So a fetched file gets the very entry that it would have had,
and the parts that the relay had skipped stay out of it.
"""

from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Self

from google.protobuf.message import DecodeError

from kingbus.archive.files.archived_file import CATALOGUE_ENTRY_PARSE_ERRORS
from kingbus.archive.files.origin import RestoreMetadata
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.relay.state.gaps import get_gtids_at_end_of_file
from kingbus.relay.state.relay_state import RelayState

OWED_FILE_PARSE_ERRORS: Final = (*CATALOGUE_ENTRY_PARSE_ERRORS, DecodeError)


@dataclass(frozen=True, slots=True, kw_only=True)
class OwedFile:
    """A closed file that the archive lacks. `after` is the executed GTID set at its end."""

    row: FileRow
    after: GtidSet
    origin: RestoreMetadata

    @classmethod
    def from_relay_state(cls, state: RelayState, row: FileRow, uncut: FileRow | None = None) -> Self:
        """Describe a file of the log. If its beginning is purged, `uncut` must be its row from before that."""
        whole = FileRow()
        whole.CopyFrom(state.get_file_row_with_gtid_sets(row))
        if uncut is not None:
            whole.first_index, whole.previous_gtids = uncut.first_index, uncut.previous_gtids
            whole.fallen = uncut.fallen
            for field in ("cut_position", "description", "repeats"):
                whole.ClearField(field)
        origin = RestoreMetadata.from_relay_state(state, row)
        return cls(row=whole, after=get_gtids_at_end_of_file(state, row), origin=origin)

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
