"""Decides whether a relay without GTIDs can name positions in the binary log of the server at its source's address.

A restored server has the source's uuid and uses its file names again. Under the relay's names, its positions would
stand for other events. This module does no I/O.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from kingbus.mysql.binlog.header import EVENT_HEADER_BYTES
from kingbus.relay.state.contents import RelayStateData
from kingbus.relay.state.processes import has_file_written_since

_RECEIVED_LATER_SECONDS: Final = 5
"""What the relay receives this long after a server's start cannot come from the server's former process."""


def has_verified_process(state: RelayStateData, started: int, *, now: float) -> bool:
    """Return whether the relay has pulled in its present epoch from the server process that began at `started`."""
    if not state.files:
        return True
    # A relay that lags goes on in older files first.
    has_received = state.files[-1].last_received > started + _RECEIVED_LATER_SECONDS
    return state.is_newest_file_of_current_source and (
        has_received or has_file_written_since(state.files, started, now=now)
    )


def list_file_ends(state: RelayStateData) -> list[tuple[str, int]]:
    """Return the source's name and the end of each stored file of the present epoch, the oldest first."""
    return [(file.name, file.end_position) for file in state.files if file.epoch == state.epoch]


def find_file_that_source_lacks(ends: Sequence[tuple[str, int]], sizes: Mapping[str, int]) -> str:
    """Return a file of which the relay has more than the source, or "". Files that the source has purged do not count.

    `sizes` is the source's SHOW BINARY LOGS, which must have been read after `ends`.
    """
    for name, end in ends:
        # A server lists a file that it cannot open as empty. A source that is a relay sends longer names in ROTATE
        # events than it stores, but that makes less of a difference than any event.
        if 0 < sizes.get(name, 0) <= end - EVENT_HEADER_BYTES:
            return name
    if not (ends and sizes):
        return ""
    (stem, _, own), (other_stem, _, other) = (name.rpartition(".") for name in (ends[-1][0], list(sizes)[-1]))
    return ends[-1][0] if stem == other_stem and (len(other), other) < (len(own), own) else ""
