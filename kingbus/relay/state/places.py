"""Says where a relay without GTIDs goes on when the source's binary log does not continue its own.

That happens at a new server, and after a purge, a lost end or a restore. The leader then adds a `SourcePlace` to the
record of the source, which begins an epoch. Its ranges are pulled one after the other: the header of a file, any
earlier transactions that an operator has accepted, and last everything from the place on. What lies between two ranges
of a file is stored as skipped, so positions stay those of the server.
"""

from collections.abc import Sequence
from typing import Final

from kingbus.base.pb.command_pb2 import SourcePlace, SourceRange
from kingbus.relay.state.choice import FORMER_SOURCES_MAX
from kingbus.relay.state.contents import FIRST_EVENT_POSITION, RelayStateData

PLACE_RANGES_MAX: Final = 2000
"""Each range takes a session, and the record of the source keeps them all."""


def list_times_of_leaving(state: RelayStateData) -> dict[int, int]:
    """Return, by server id, the time up to which the relay has what its present and former sources wrote."""
    times = dict(state.place.left_at)
    if state.source is not None and state.is_newest_file_of_current_source:
        times[state.source.source_id] = state.last_event_time
    return dict(sorted(times.items(), key=lambda each: each[1])[-FORMER_SOURCES_MAX:])


def build_place(state: RelayStateData, server_uuid: str, ranges: Sequence[SourceRange], *, is_gap: bool) -> SourcePlace:
    """Build the record that begins the next epoch after the present visible end."""
    return SourcePlace(
        epoch=state.epoch + 1,
        server_uuid=server_uuid.lower(),
        ranges=ranges,
        # A gap stays, even if the server is replaced again before it has sent a file.
        is_gap=is_gap or is_gap_pending(state),
        after_file=state.visible.file,
        after_position=state.visible.position,
        first_epoch=state.place.first_epoch or state.epoch + 1,
        left_at=list_times_of_leaving(state),
    )


def find_reason_to_ignore_place(state: RelayStateData, place: SourcePlace) -> str:
    """Return why a new place cannot be applied, or "" if it can."""
    if place.epoch != state.epoch + 1:
        return f"the place begins epoch {place.epoch}, but the present epoch is {state.epoch}"
    if (place.after_file, place.after_position) != state.visible.place:
        return "the relay has received more events since the place was found"
    ranges = place.ranges
    if not 0 < len(ranges) <= PLACE_RANGES_MAX or ranges[0].start != FIRST_EVENT_POSITION or ranges[-1].end:
        return "the place has too many ranges, or they do not lead from the start of a file to an open end"
    return ""


def get_server_with_known_place(state: RelayStateData) -> str:
    """Return the uuid of the server in whose binary log the relay knows where to go on, or "" if there is none."""
    if state.place.epoch and state.place.epoch == state.epoch:
        return state.place.server_uuid
    return state.source.source_uuid.lower() if state.source and state.is_newest_file_of_current_source else ""


def is_gap_pending(state: RelayStateData) -> bool:
    """Return whether a gap was accepted without GTIDs, and the file after it has not begun yet."""
    # Ask the names, because a node that starts from a snapshot may have no earlier file.
    runs = state.names_used.runs
    return state.place.is_gap and state.place.epoch == state.epoch and not (runs and runs[-1].epoch == state.epoch)


def find_next_range(state: RelayStateData) -> SourceRange | None:
    """Return the rest of the range that is due, or None if the relay simply goes on at the end of its log."""
    ranges = state.place.ranges
    if not ranges or state.place.epoch != state.epoch:
        return None
    if not state.is_newest_file_of_current_source:
        return ranges[0]
    name, end = state.files[-1].name, state.visible.position
    own = [number for number, each in enumerate(ranges) if each.file_name == name]
    for each in (ranges[number] for number in own):
        if end < (each.end or each.start):
            return SourceRange(file_name=name, start=max(each.start, end), end=each.end)
    return ranges[own[-1] + 1] if own and own[-1] + 1 < len(ranges) else None
