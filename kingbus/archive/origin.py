"""The part of an archive entry that describes the relay, so that the relay can be restored.

Owns the form of that part of an entry: the source of the file, and the names of all files before
it. Names must stay unique after a restore, also those of files that the archive never had.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final, Self

from kingbus.binlog.gtid import GtidSet
from kingbus.pb.command_pb2 import ReceiverSession
from kingbus.pb.record_pb2 import FileRow
from kingbus.state.relay_state import RelayState

NAMES_MAX: Final = 10_000_000
"""More files than any relay ever has; a larger number in an entry is damage."""
_NUMBERED: Final = re.compile(r"(.*\.)(\d{1,18})")

Names = tuple[str, int, int]
"""A name, how many consecutive names start with it, and their epoch."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """The parts are missing in entries of earlier versions."""

    source: ReceiverSession | None = None
    """The source's properties, without those of a session; None if another source followed."""
    names: tuple[Names, ...] = ()
    given_up: str = ""
    """The GTID set that had been given up when the entry was written."""
    identity: int = 0
    """What the relay's server id and uuid are derived from; 0: from its cluster id."""

    @classmethod
    def of(cls, state: RelayState, row: FileRow) -> Self:
        """What the relay knows now about one of its files."""
        source = None
        if state.source is not None and state.source.epoch == row.epoch:
            source = _without_session(state.source)
        names = tuple(state.names_used.runs_before(row.ordinal))
        given_up, identity = str(state.given_up), state.drawn_identity
        return cls(source=source, names=names, given_up=given_up, identity=identity)

    def encode(self) -> dict[str, Any]:
        """The fields for the entry."""
        fields: dict[str, Any] = {"names_before": [list(each) for each in self.names]}
        if self.given_up:
            fields["gtids_given_up"] = self.given_up
        if self.identity:
            fields["identity"] = f"{self.identity:016x}"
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
        return fields

    @classmethod
    def decode(cls, fields: Mapping[str, Any]) -> Self:
        """Decode an entry's fields. Raises one of `archived_file.NOT_AN_ENTRY` if damaged."""
        names = tuple(
            (str(n), int(count), int(e)) for n, count, e in fields.get("names_before", ())
        )
        if sum(count for _, count, _ in names) > NAMES_MAX:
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
            raise ValueError("the identity is out of range")
        return cls(source=source, names=names, given_up=given_up, identity=identity)


def _without_session(session: ReceiverSession) -> ReceiverSession:
    bare = ReceiverSession()
    bare.CopyFrom(session)
    for field in ("channel", "member_id", "term", "epoch", "start_set", "differing"):
        bare.ClearField(field)
    return bare


def packed(names: Iterable[tuple[str, int]], before: Iterable[Names] = ()) -> tuple[Names, ...]:
    """Names with their epochs, in order, as runs of consecutive numbers that continue `before`."""
    runs = list(before)
    following = numbered(*runs[-1][:2]) if runs else ""
    for name, epoch in names:
        if name == following and runs[-1][2] == epoch:
            first, count, _ = runs[-1]
            runs[-1] = first, count + 1, epoch
        else:
            runs.append((name, 1, epoch))
        following = numbered(name, 1)
    return tuple(runs)


def unpacked(runs: Iterable[Names]) -> list[tuple[str, int]]:
    """The names with their epochs, from runs."""
    return [(numbered(first, at), epoch) for first, count, epoch in runs for at in range(count)]


def numbered(name: str, by: int) -> str:
    """The name of the file `by` places after this one, or before it; "" if there is none."""
    found = _NUMBERED.fullmatch(name)
    if not by or found is None:
        return "" if by else name
    number = int(found[2]) + by
    return f"{found[1]}{number:0{len(found[2])}}" if number > 0 else ""
