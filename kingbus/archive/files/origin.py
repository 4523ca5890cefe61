"""Defines the metadata that is archived with each binlog file so that a lost cluster can be restored from the archive.

The metadata describes the file's source server and lists the names of all earlier files. File names must stay unique
after a restore, including the names of files that were never archived.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final, Self

from kingbus.base.pb.command_pb2 import ReceiverSession, SourcePlace, SourceRange
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.relay_state import RelayState

EARLIER_FILE_NAMES_MAX: Final = 10_000_000
"""The maximum number of earlier binlog file names that an archived file's metadata may list. No relay has this many
files, so a larger number means that the metadata is damaged.
"""
_NUMBERED_NAME_PATTERN: Final = re.compile(r"(.*\.)(\d{1,18})")

FileNameRange = tuple[str, int, int]
"""A series of consecutively numbered binlog file names, as (first name, count, epoch). For example, ("binlog.000007",
3, 1) stands for files 7 to 9. The epoch is a counter that the relay increases when a new source does not continue the
stored files.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreMetadata:
    """The metadata that is archived with each binlog file so that a lost cluster can be restored: the source server,
    the relay's identity, and the names of earlier files. Archives from older kingbus versions may lack any field.
    """

    source: ReceiverSession | None = None
    """The properties of the MySQL server that wrote the file, such as its UUID and version, without the details of a
    single connection. None if the relay had already switched to another source when the file was archived.
    """
    names: tuple[FileNameRange, ...] = ()
    declared_lost_gtids: str = ""
    """The GTID set of the transactions that an operator had declared lost when the file was archived."""
    waived_gtids: str = ""
    """The GTID set of the transactions that the relay had waived when the file was archived."""
    copies: tuple[tuple[str, str], ...] = ()
    """The two GTID sets of each copy that the relay had left out; see `mysql.servers.copies`."""
    relay_identity_seed: int = 0
    """The random number from which the relay derives the `server_id` and `server_uuid` that it shows to MySQL servers.
    If this number is 0, the cluster id is used instead.
    """
    place: SourcePlace | None = None
    """Where the relay had last gone on without GTIDs when the file was archived. Only a file that the place's ranges
    name has those ranges. If the place began the file's epoch and `source` is known, no ranges mean that none is left.
    """

    @property
    def is_imported(self) -> bool:
        """Whether the file came from `kingbus archive import`, which knows no address of the source."""
        return self.source is not None and not self.source.source_address

    @classmethod
    def from_relay_state(cls, state: RelayState, row: FileRow) -> Self:
        """Collect the source's properties and the relay's identity that are archived with a binlog file, so that the
        relay can be restored from the archive.
        """
        source = None
        if state.source is not None and state.place.epoch <= state.source.epoch == row.epoch:
            source = _strip_session_fields(state.source)
        names = tuple(state.names_used.list_name_ranges_before(row.ordinal))
        return cls(
            source=source,
            names=names,
            declared_lost_gtids=str(state.accepted_lost_gtids.subtract(state.waived_gtids)),
            waived_gtids=str(state.waived_gtids),
            copies=tuple((str(each.own), str(each.originals)) for each in state.copies),
            relay_identity_seed=state.drawn_identity,
            place=_strip_place(state.place, row) if state.place.epoch else None,
        )

    def encode(self) -> dict[str, Any]:
        """Return this restore metadata as JSON fields, to be stored with the archive's description of a binlog file."""
        fields: dict[str, Any] = {"names_before": [list(each) for each in self.names]}
        if self.declared_lost_gtids:
            fields["gtids_given_up"] = self.declared_lost_gtids
        if self.waived_gtids:
            fields["gtids_waived"] = self.waived_gtids
        if self.copies:
            fields["copies"] = [list(each) for each in self.copies]
        if self.relay_identity_seed:
            fields["identity"] = f"{self.relay_identity_seed:016x}"
        if self.source is not None:
            fields["source"] = {
                "uuid": self.source.source_uuid,
                "id": self.source.source_id,
                "version": self.source.source_version,
                "flavor": self.source.flavor,
                "address": self.source.source_address,
                "mode": self.source.mode,
                "gtid_mode": self.source.gtid_mode,
                "variables": dict(sorted(self.source.variables.items())),
            }
        if self.place is not None:
            fields["place"] = {
                "epoch": self.place.epoch,
                "first_epoch": self.place.first_epoch,
                "left_at": sorted(self.place.left_at.items()),
                "ranges": [[each.file_name, each.start, each.end] for each in self.place.ranges],
            }
        return fields

    @classmethod
    def decode(cls, fields: Mapping[str, Any]) -> Self:
        """Build the restore metadata from the JSON description of an archived binlog file. Raises one of
        `archived_file.CATALOGUE_ENTRY_PARSE_ERRORS` if the JSON is damaged.
        """
        names = tuple((str(n), int(count), int(e)) for n, count, e in fields.get("names_before", ()))
        if sum(count for _, count, _ in names) > EARLIER_FILE_NAMES_MAX:
            raise ValueError("too many names")
        source, stored = None, fields.get("source")
        if stored is not None:
            source = ReceiverSession(
                source_uuid=stored["uuid"],
                source_id=stored["id"],
                source_version=stored["version"],
                flavor=stored["flavor"],
                source_address=stored["address"],
                mode=stored["mode"],
                gtid_mode=stored["gtid_mode"],
                variables=dict(stored["variables"]),
            )
        given_up = str(GtidSet.parse(fields.get("gtids_given_up", "")))
        identity = int(fields.get("identity", "0"), 16)
        if not 0 <= identity < 1 << 64:
            raise ValueError("the relay identity in an archived file's metadata is not an unsigned 64-bit number")
        waived = str(GtidSet.parse(fields.get("gtids_waived", "")))
        copies = tuple((str(GtidSet.parse(own)), str(GtidSet.parse(old))) for own, old in fields.get("copies", ()))
        place = _decode_place(fields["place"]) if "place" in fields else None
        return cls(
            source=source,
            names=names,
            declared_lost_gtids=given_up,
            waived_gtids=waived,
            copies=copies,
            relay_identity_seed=identity,
            place=place,
        )


def _strip_place(place: SourcePlace, row: FileRow) -> SourcePlace:
    is_named = place.epoch == row.epoch and any(each.file_name == row.name for each in place.ranges)
    ranges = place.ranges if is_named else ()
    return SourcePlace(epoch=place.epoch, first_epoch=place.first_epoch, left_at=place.left_at, ranges=ranges)


def _decode_place(stored: Mapping[str, Any]) -> SourcePlace:
    place = SourcePlace(
        epoch=stored["epoch"],
        first_epoch=stored["first_epoch"],
        left_at=dict(stored["left_at"]),
        ranges=[SourceRange(file_name=name, start=start, end=end) for name, start, end in stored["ranges"]],
    )
    if not 0 < place.first_epoch <= place.epoch:
        raise ValueError("the place's first epoch is not among the epochs up to its own")
    return place


def _strip_session_fields(session: ReceiverSession) -> ReceiverSession:
    bare = copy_protobuf_message(session)
    for field in ("channel", "member_id", "term", "epoch", "start_set", "differing", "is_encrypted"):
        bare.ClearField(field)
    return bare


def compress_file_names_to_ranges(
    names: Iterable[tuple[str, int]], before: Iterable[FileNameRange] = ()
) -> tuple[FileNameRange, ...]:
    """Compress ordered (binlog file name, epoch) pairs into (first name, count, epoch) ranges, and return them appended
    to the ranges in `before`. A range has consecutively numbered files of one epoch, that is, from one source server.
    """
    runs = list(before)
    following = offset_binlog_name(*runs[-1][:2]) if runs else ""
    for name, epoch in names:
        if name == following and runs[-1][2] == epoch:
            first, count, _ = runs[-1]
            runs[-1] = first, count + 1, epoch
        else:
            runs.append((name, 1, epoch))
        following = offset_binlog_name(name, 1)
    return tuple(runs)


def expand_file_name_ranges(runs: Iterable[FileNameRange]) -> list[tuple[str, int]]:
    """Expand (first name, count, epoch) ranges into one (name, epoch) pair for each binlog file.
    The epoch identifies the series of files from one source server.
    """
    return [(offset_binlog_name(first, at), epoch) for first, count, epoch in runs for at in range(count)]


def offset_binlog_name(name: str, by: int) -> str:
    """Add `by`, which may be negative, to the number in a binlog file name: `binlog.000007` plus 2 is `binlog.000009`.
    Return "" if the name has no number to change, or if the result would be below 1.
    """
    found = _NUMBERED_NAME_PATTERN.fullmatch(name)
    if not by or found is None:
        return "" if by else name
    number = int(found[2]) + by
    return f"{found[1]}{number:0{len(found[2])}}" if number > 0 else ""
