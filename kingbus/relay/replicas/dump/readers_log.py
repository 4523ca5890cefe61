"""Says what file names, positions and GTID sets mean to a reader. Dumps, SHOW statements and variables all ask here.

Its law: an offset that the relay or one of its sources has given out leads to exactly the transactions after it, or is
refused with the way on. docs/reference/offsets.md has the rules. This module does no I/O.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, replace

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.relay.log.served_rows import ReadOnlyChannelState
from kingbus.relay.replicas.dump.file_heads import may_yet_skip_start
from kingbus.relay.replicas.dump.gtid_start import complete_connector_gtids, find_start_for_gtids
from kingbus.relay.replicas.dump.mariadb_start import check_gtid_start_position
from kingbus.relay.replicas.dump.position_start import (
    find_start_at_name,
    find_start_in_file,
    must_wait_for_skipped_start,
)
from kingbus.relay.replicas.dump.request import DumpRefusedError, DumpRequest, ReplicaAheadOfNodeError
from kingbus.relay.replicas.dump.start import DumpStartPosition, ReplicaAheadOfRelay, WaitForFirstFile
from kingbus.relay.state.rising_names import MonotonicFileNames
from kingbus.relay.state.source_variables import gtids_by_position


@dataclass(frozen=True, slots=True)
class ReadersLog:
    """The log of one channel as one user sees it. `rising_names` is None for a user who sees the served names."""

    state: ReadOnlyChannelState
    rising_names: Callable[[], MonotonicFileNames] | None = None

    def locate(
        self, request: DumpRequest, *, caught_up: bool, now: float = math.inf
    ) -> DumpStartPosition | ReplicaAheadOfRelay | WaitForFirstFile:
        """Decide where the requested offset leads, or that the reader must wait. Raises DumpRefusedError.

        `caught_up` says that this node is known not to lag, so that a reader which is ahead is refused. `now` is
        the Unix time, without which a new relay counts as having found its start.
        """
        if not self.state.files or must_wait_for_skipped_start(request, self.state, now):
            return WaitForFirstFile()
        try:
            return self._find_start(replace(request, rising_names=self.rising_names))
        except ReplicaAheadOfNodeError as behind:
            if caught_up:
                raise behind.refusal from None
            return ReplicaAheadOfRelay(refusal=behind.refusal, extra=behind.extra)

    def _find_start(self, request: DumpRequest) -> DumpStartPosition:
        state = self.state
        if request.file_name:
            return find_start_at_name(request, state)
        if isinstance(request.gtid_set, GtidSet):
            return find_start_for_gtids(request, request.gtid_set, state)
        if isinstance(request.gtid_set, MariadbGtidPosition):
            fitting = check_gtid_start_position(request.gtid_set, request, state)
            begin = find_start_in_file(request, fitting.file, state)
            return replace(begin, unknown_domains=fitting.unknown_domains, domains_after_gap=fitting.domains_after_gap)
        return find_start_in_file(request, state.files[0], state)

    def locate_for_statement(self, name: str, position: int) -> DumpStartPosition | None:
        """Return where an offset in a statement leads, or None unless a new reader would get all that follows it.

        The caller must still pass the result to `find_second_meaning`.
        """
        position = max(position, FIRST_EVENT_POSITION)
        request = DumpRequest(kind="position", file_name=name, position=position, server_id=1)
        try:
            found = self.locate(request, caught_up=True)
        except DumpRefusedError:
            return None
        if not isinstance(found, DumpStartPosition):
            return None
        # A dump from there is served, but it lacks what the relay has skipped, and a statement could not show that.
        is_before_start = found.file.ordinal == 1 and any(position <= gap.start for gap in found.file.gaps[:1])
        return None if is_before_start else found

    def end(self, now: float = math.inf) -> tuple[str, int] | None:
        """Return the offset that SHOW MASTER STATUS gives out, or None before the first file."""
        state = self.state
        file = state.file(state.visible.file)
        if file is None:
            return None
        if may_yet_skip_start(file, state, now):
            # Under the source's name, the file's head will be refused once the relay knows what it has skipped.
            return f"e{file.epoch}-{file.name}", FIRST_EVENT_POSITION
        return self.get_name(file), state.visible.position

    def files(self) -> list[tuple[str, int]]:
        """Return the name and size of each file, the oldest first."""
        return [(self.get_name(file), file.end_position) for file in self.state.files]

    def get_name(self, file: FileRow) -> str:
        """Return the name under which the user sees `file`."""
        return file.served_name if self.rising_names is None else self.rising_names().get_renumbered_name(file)

    def get_name_after(self, file: FileRow, name: str) -> str:
        """Return the user's name for the file that the source has announced as `name` at the end of `file`."""
        served = self.state.get_next_served_file_name(file, name)
        return served if self.rising_names is None else self.rising_names().get_next_renumbered_name(file, served)

    def extend_source_gtids(self, at_source: GtidSet) -> GtidSet:
        """Return the source's executed GTIDs as readers must see them: with those that were given up.

        A connector that has read such a transaction keeps its GTID for ever, and takes a server without it for another.
        """
        return at_source.union(self.state.accepted_lost_gtids)

    def purged_gtids(self) -> GtidSet:
        """Return the GTIDs that a reader must have, because the relay cannot serve them."""
        return self.state.purged.subtract(self.state.accepted_lost_gtids)

    def purged_gtids_for_connector(self, offset: GtidSet | None) -> GtidSet:
        """Return the purged GTIDs for a connector that has an offset: the set `offset`, or None for a position.

        After a change to GTIDs, such a connector has read more than its set says. It must neither miss the purged
        part of that, nor take it into its set, which would then look complete; see `complete_connector_gtids`.
        """
        if not gtids_by_position(self.state.source):
            return self.purged_gtids()
        if offset is None:
            return GtidSet()
        completed = complete_connector_gtids(offset, self.state)
        return self.purged_gtids().subtract(completed or GtidSet())
