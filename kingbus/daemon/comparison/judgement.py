"""Decides whether two members' logs differ, and which members go on serving. Says which of two different logs has what,
and what the operator should do. This module does no I/O.

Each rule names something that cannot happen in one Raft log, however far a member lags. What is purged, damaged or not
reported is no difference.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.base.pb.peer_pb2 import LogDifference, LogSummary
from kingbus.base.problems import Problem, ProblemCode
from kingbus.base.texts import escape_and_truncate, format_shell_arguments, quote_shell_word
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.transport.hello import logs_differ

GTID_CHARACTERS_MAX: Final = 400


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


@dataclass(frozen=True, slots=True, kw_only=True)
class Side:
    """The members that have one log. `admin_url` is that of one of them, if known."""

    names: Sequence[str]
    log: LogSummary
    is_majority: bool
    admin_url: str = ""

    def __str__(self) -> str:
        return ", ".join(sorted(self.names))


def describe_difference(own: Side, other: Side) -> Problem:
    """Build the problem. It advises a replacement only if the majority stores every transaction of the minority."""
    few, many = (other, own) if own.is_majority else (own, other)
    is_founded_twice = logs_differ(own.log.log_id, other.log.log_id)
    section = "'A cluster founded twice'" if is_founded_twice else "'Logs that differ'"
    text = f"{few} has another log than {many}, and serves no replica: {_contents(few)}; {_contents(many)}"
    if only_few := _stored_only_in(few.log, many.log):
        text += f"; only the log of {few} has {only_few}"
    # A cluster that was founded again also lacks the users and settings, so the GTIDs alone do not decide.
    is_known = few.log.has_all_gtids and many.log.has_all_gtids and not is_founded_twice
    # The entries that a member has not applied may be confirmed commits, which follow the GTIDs that it reports.
    may_have_more = few.log.last_index > few.log.applied
    if only_few or may_have_more or not is_known or not many.is_majority:
        action = (
            f"keep every data directory, since {few} may have the only copy of confirmed commits, "
            f"and follow {section} in the manual"
        )
    else:
        name = min(few.names)
        admin = f"--admin {quote_shell_word(many.admin_url)} " if many is other and many.admin_url else ""
        action = (
            f"the log of {many} has every GTID of {name}: stop {name}, move the contents of its data directory aside "
            f"and keep them, run `kingbus member replace {admin}{format_shell_arguments(name)}`, and start it. "
            f"If the source was rolled back too, first read {section} in the manual"
        )
    return Problem(code=ProblemCode.LOGS_DIFFER, text=text, action=action)


def _contents(side: Side) -> str:
    parts = [_format((each.name, GtidSet.decode(each.stored)) for each in side.log.channels)]
    if not side.log.has_all_gtids:
        parts.append("transactions whose GTIDs are unknown")
    if not side.is_majority and side.log.last_index > side.log.applied:
        parts.append("entries that are not applied yet")
    return f"the log of {side} has {' and '.join(filter(None, parts)) or 'no transactions'}"


def _stored_only_in(log: LogSummary, other: LogSummary) -> str:
    if not other.has_all_gtids:
        return ""
    theirs = {each.name: GtidSet.decode(each.stored) for each in other.channels}
    return _format(
        (each.name, GtidSet.decode(each.stored).subtract(theirs.get(each.name, GtidSet()))) for each in log.channels
    )


def _format(sets: Iterable[tuple[str, GtidSet]]) -> str:
    return " and ".join(
        escape_and_truncate(str(gtids), GTID_CHARACTERS_MAX) + (f" in channel {channel}" if channel else "")
        for channel, gtids in sets
        if gtids
    )
