"""Decides whether two members' logs differ, and which members go on serving. This module does no I/O.

Each rule names something that cannot happen in one Raft log, however far a member lags. What is purged, damaged or not
reported is no difference.
"""

from collections.abc import Collection

from kingbus.base.pb.peer_pb2 import LogDifference, LogSummary
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.transport.hello import logs_differ


def find_difference(own: LogSummary, other: LogSummary) -> LogDifference.Kind.ValueType:
    """Return what proves that the logs differ, or NONE. `own` must have been taken before `other`."""
    if logs_differ(own.log_id, other.log_id):
        return LogDifference.ID
    # A leader has everything that was committed up to its term.
    lacks_commits = other.leads and other.term >= own.term and other.last_index < own.committed
    if lacks_commits or _entries_differ(own, other) or _term_falls(own, other) or _term_falls(other, own):
        return LogDifference.ENTRIES
    if _loses_gtids(own, other) or _loses_gtids(other, own):
        return LogDifference.GTIDS
    return LogDifference.NONE


def _entries_differ(own: LogSummary, other: LogSummary) -> bool:
    hashes, committed = {each.index: each for each in own.entries}, min(own.committed, other.committed)
    return any(
        ours.sha256 != theirs.sha256 if ours.term == theirs.term else theirs.index <= committed
        for theirs in other.entries
        if (ours := hashes.get(theirs.index)) is not None
    )


def _term_falls(earlier: LogSummary, later: LogSummary) -> bool:
    return earlier.committed <= later.committed and earlier.committed_term > later.committed_term > 0


def _loses_gtids(earlier: LogSummary, later: LogSummary) -> bool:
    executed = {each.number: each.executed for each in later.channels}
    return earlier.applied <= later.applied and any(
        not GtidSet.decode(executed[each.number]).contains(GtidSet.decode(each.executed))
        for each in earlier.channels
        if each.number in executed
    )


def revise(known: LogDifference | None, own: LogSummary, other: LogSummary) -> LogDifference | None:
    """Return the difference after another comparison. A `known` one stays until it is disproved."""
    kind = find_difference(own, other)
    if not kind and known is not None and not _is_disproved(known, own, other):
        kind = known.kind
    if not kind and other.has_found_difference:
        kind = LogDifference.REPORTED
    return LogDifference(kind=kind, other=other) if kind else None


def _is_disproved(known: LogDifference, own: LogSummary, other: LogSummary) -> bool:
    match known.kind:
        case LogDifference.ID:
            return own.log_id == other.log_id
        case LogDifference.ENTRIES:
            return any(each in own.entries for each in other.entries if each.index == _common_commit(own, other))
        case LogDifference.GTIDS:
            # A member that has skipped transactions looks like one that lags, once the others have moved on.
            return own.applied == other.applied and own.has_all_gtids and other.has_all_gtids
        case _:
            return True


def _common_commit(own: LogSummary, other: LogSummary) -> int:
    return min(own.committed, other.committed)


def is_majority(members: Collection[int], voters: Collection[int]) -> bool:
    return 2 * sum(each in members for each in voters) > len(voters)


def may_serve(*, voters: Collection[int], alike: Collection[int], differing: Collection[int]) -> bool:
    """Return whether a node may serve replicas. `alike` are the members with its log, including the node itself."""
    return is_majority(alike, voters) or not any(each in voters for each in differing)
