"""Finds the binlog file in which a reader with a MySQL GTID set starts, or why it is refused. This does no I/O."""

from bisect import bisect_left
from dataclasses import replace

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol import errors
from kingbus.relay.log.served_rows import ReadOnlyChannelState, decode_cached_gtid_set
from kingbus.relay.replicas.dump.position_start import find_start_in_file
from kingbus.relay.replicas.dump.request import DumpRequest, ReplicaAheadOfNodeError, refused
from kingbus.relay.replicas.dump.start import DumpStartPosition, explain_early_offset
from kingbus.relay.state.gaps import gtids_purged_before_first_file
from kingbus.relay.state.source_variables import gtids_by_position


def find_start_for_gtids(request: DumpRequest, said: GtidSet, state: ReadOnlyChannelState) -> DumpStartPosition:
    """Find the start for the GTIDs `said` in `request`. Raises DumpRefusedError or ReplicaAheadOfNodeError."""
    completed = complete_connector_gtids(said, state) if request.is_library else None
    had = (completed or said).union(request.select_needless_gtids(state))
    if rest := request.find_rest_of_copy(state):
        raise refused(errors.part_of_copy_error(str(rest)))
    _check_gtids(state, had)
    early = gtids_by_position(state.source).subtract(had)
    if early and completed is None:
        raise refused(errors.gtids_before_mode_change_error(str(early)))
    file = state.find_start_file_for_gtids(had)
    if file is None:
        raise ReplicaAheadOfNodeError(errors.dump_file_not_found_error())
    begin = find_start_in_file(replace(request, gtid_set=completed or said), file, state)
    return replace(begin, completed_gtids=completed)


def _check_gtids(state: ReadOnlyChannelState, gtids: GtidSet) -> None:
    """Raise if the reader has transactions that the relay lacks, or needs purged ones.

    Only GTIDs of the relay's past and present sources count as extra, since a replica also reports GTIDs of other
    servers, such as its own.
    """
    config = state.source_config
    if config is not None and config.mode == "position":
        # Refuse GTID auto-positioning, because the relay itself replicates by file and position. "OFF" is a
        # placeholder, which the caller replaces with the source's real gtid_mode.
        raise refused(errors.gtid_mode_not_on_error("OFF"))
    # The log of a recovery may end before the switch from which waived transactions count as executed.
    extra = gtids.filter_by_uuids(_collect_source_uuids(state)).subtract(state.executed).subtract(state.waived_gtids)
    if extra:
        raise ReplicaAheadOfNodeError(errors.replica_has_more_gtids_error(str(extra)), extra)
    missing = state.purged.subtract(gtids)
    # Refuse the replica now only if it needs transactions from before the oldest stored file. If it only lacks
    # transactions that the relay never received (a later gap), serve it up to that gap.
    if missing and missing.overlaps(gtids_purged_before_first_file(state)):
        raise refused(explain_early_offset(errors.required_gtids_purged_error(str(gtids), str(missing)), state))


def complete_connector_gtids(said: GtidSet, state: ReadOnlyChannelState) -> GtidSet | None:
    """Return all that a connector has read, if it began to note GTIDs in the middle of the log. Otherwise return None.

    A connector that reads by position through the relay's change to GTIDs later notes only the GTIDs that it sees, such
    as `uuid:6-7`. It has everything before them. Only a set that lacks GTIDs from before the change is read in this
    way, because it could not be served as it is. Its last GTID must prove that it is past all anonymous transactions.
    """
    early, files = gtids_by_position(state.source), state.files
    if said.contains(early) or not files:
        return None
    before_log = gtids_purged_before_first_file(state)
    # A reader cannot have seen waived GTIDs or those of a gap, so these do not show how far it has read.
    seen = said.intersect(state.executed).subtract(state.purged.subtract(before_log)).subtract(state.waived_gtids)

    def list_gtids_before(index: int) -> GtidSet:
        return decode_cached_gtid_set(state.previous_gtids(files[index])) if index < len(files) else state.executed

    following = bisect_left(range(len(files)), True, key=lambda index: list_gtids_before(index).contains(seen))
    passed = list_gtids_before(following - 1) if following else early if seen.subtract(early) else GtidSet()
    completed = said.union(passed.subtract(passed.filter_by_uuids(seen.uuids())))
    completed.update(_fill_holes(seen).intersect(list_gtids_before(following)))
    is_past_anonymous = list_gtids_before(following).contains(early) if following else completed.contains(early)
    return completed if is_past_anonymous else None


def _fill_holes(gtids: GtidSet) -> GtidSet:
    """Return `gtids` with all lower numbers of the same servers."""
    filled = GtidSet()
    for uuid, tag, _, last in gtids.runs():
        filled.add(uuid, tag, 1, last)
    return filled


def _collect_source_uuids(state: ReadOnlyChannelState) -> set[bytes]:
    """Return the server UUIDs of all servers from which this relay replicates or has replicated, as 16-byte values."""
    found: set[bytes] = set()
    for text in state.source_uuids:
        digits = text.replace("-", "")
        if len(digits) == 32:
            found.add(bytes.fromhex(digits))
    return found
