"""Plans the records with which a restore repeats the changes of server and the gaps of a relay without GTIDs.

The restored log gets a `SourcePlace` wherever the lost log had one, so its files get the same names and gaps. The last
place has its archived ranges, because the archive may end before the relay had pulled them all.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

from kingbus.archive.files.archived_file import ArchivedFile
from kingbus.base.pb.command_pb2 import SourcePlace, SourceRange
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.relay.state.places import build_place
from kingbus.relay.state.relay_state import RelayState


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchivedPlaces:
    """What an archive says about the places of the lost relay. All epochs are 0 if it had none."""

    first_epoch: int = 0
    last_epoch: int = 0
    newest: SourcePlace | None = None
    """The last record of a place that was archived with the restored history, and not after its end."""
    spent_epoch: int = 0
    """If the restored relay must find its place anew, the epoch after which it goes on. Otherwise 0."""

    @classmethod
    def find(cls, files: Sequence[ArchivedFile], last: FileRow) -> Self:
        """Read the places from all `files` of an archive, for a restore that ends with the file `last`."""
        places = [file.origin.place for file in files if file.origin.place is not None]
        if not places:
            return cls()
        first_epoch, last_epoch = places[-1].first_epoch, max(each.epoch for each in places)
        history = [file for file in files if file.row.ordinal <= last.ordinal]
        timely = [
            place
            for file in history
            if (place := file.origin.place) is not None and (place.epoch < last.epoch or file.origin.source is not None)
        ]
        newest = timely[-1] if timely else None
        # A file that was archived after the end of its epoch does not say which ranges were left.
        lacks_ranges = first_epoch <= last.epoch <= last_epoch and not any(
            file.row.epoch == last.epoch and file.origin.source is not None for file in history
        )
        # Readers may hold names from the epochs that this restore leaves out, so no other server may get those epochs.
        is_cut = last.epoch < min(last_epoch, files[-1].row.epoch)
        spent_epoch = max(last_epoch, files[-1].row.epoch, last.epoch + 1) if lacks_ranges or is_cut else 0
        return cls(first_epoch=first_epoch, last_epoch=last_epoch, newest=newest, spent_epoch=spent_epoch)

    def build_next_before(self, state: RelayState, row: FileRow, server_uuid: str) -> SourcePlace | None:
        """Build the next place that must be applied before the file `row`, or return None if none is due."""
        if row.epoch < self.first_epoch or state.epoch >= min(row.epoch, self.last_epoch):
            return None
        whole_file = SourceRange(file_name=row.name, start=FIRST_EVENT_POSITION)
        stored = self.newest if self.newest is not None and self.newest.epoch == state.epoch + 1 else SourcePlace()
        place = build_place(state, server_uuid, stored.ranges or [whole_file], is_gap=row.follows_gap)
        place.first_epoch = self.first_epoch
        if stored.epoch:
            place.left_at.clear()
            place.left_at.update(stored.left_at)
        return place

    def build_next_after_end(self, state: RelayState) -> SourcePlace | None:
        """Build the next place up to `spent_epoch`, or return None. It names no server to pull from."""
        if state.epoch >= self.spent_epoch:
            return None
        nowhere = SourceRange(file_name=state.files[-1].name, start=FIRST_EVENT_POSITION)
        return build_place(state, "", [nowhere], is_gap=False)
