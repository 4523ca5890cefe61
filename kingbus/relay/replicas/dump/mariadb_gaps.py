"""Decides on which side of a gap a MariaDB replica's GTID position lies, if no GTID set describes that gap.

A relay that replicates by position does not know which GTIDs it missed, and a restored source uses GTIDs again. So a
replica is past a gap only if its position proves that. This module does no I/O.
"""

from dataclasses import dataclass

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition, make_domain_server_key
from kingbus.mysql.binlog.mariadb_order import domains_past_position, mariadb_position_at_end
from kingbus.mysql.protocol import errors
from kingbus.relay.log.served_rows import ReadOnlyChannelState, decode_cached_gtid_set
from kingbus.relay.replicas.dump.gap_stops import describe_file_start
from kingbus.relay.replicas.dump.request import DumpRequest, refused


@dataclass(frozen=True, slots=True, kw_only=True)
class PassedGap:
    """The newest gap that a replica has behind it."""

    file: FileRow
    """The first stored file after the gap."""
    domains: frozenset[int]
    """The domains in which the replica's GTID is the gap's last one. It needs all their transactions from `file` on."""
    position: MariadbGtidPosition
    """The replica's position, with the relay's last GTID before the gap in each of these domains."""


def find_passed_gap(
    position: MariadbGtidPosition, request: DumpRequest, state: ReadOnlyChannelState
) -> PassedGap | None:
    """Return the newest gap that `position` lies after, or None.

    Raises DumpRefusedError if the position lies at or in a gap, or could lie on either side of one.
    """
    for file in reversed(state.files):
        is_oldest_after_gap = file is state.files[0] and state.place.is_gap and state.place.epoch == file.epoch
        if (file.follows_gap or is_oldest_after_gap) and (passed := _Gap(file, state).judge(position, request)):
            return passed
    return None


class _Gap:
    """The GTIDs on both sides of the gap before `file`. The files right after the gap may be purged."""

    def __init__(self, file: FileRow, state: ReadOnlyChannelState) -> None:
        self._file = file
        self._state = state
        self._before = decode_cached_gtid_set(state.previous_gtids(file))
        self._end = mariadb_position_at_end(self._before, file.fallen)
        self._after = state.executed.subtract(self._before)
        self._listed = _get_listed_position(file)

    def judge(self, position: MariadbGtidPosition, request: DumpRequest) -> PassedGap | None:
        """Return the gap if `position` is past it, or None if the replica is before it or ahead of the relay."""
        gtids = position.last.items()
        domains = frozenset(domain for domain, gtid in gtids if self._is_last_of_gap(domain, gtid))
        reused = {domain: gtid for domain, gtid in gtids if self._may_be_used_twice(domain, gtid)}
        if any(_has(self._after, *each) for each in gtids) or (not reused and self._is_at_far_edge(position, domains)):
            last = {domain: self._end.last.get(domain) if domain in domains else gtid for domain, gtid in gtids}
            held = MariadbGtidPosition({domain: gtid for domain, gtid in last.items() if gtid is not None})
            return PassedGap(file=self._file, domains=domains, position=held)
        place = describe_file_start(request, self._file)
        if reused:
            raise refused(errors.gtid_used_twice_error(str(MariadbGtidPosition(reused)), place))
        is_before = bool(domains_past_position(position, self._before, self._end))
        known = (self._listed, MariadbGtidPosition.from_gtid_set(self._state.executed))
        is_ahead = any(
            domain in self._listed.last and all(_get_number(each, domain) < number for each in known)
            for domain, (_, number) in gtids
        )
        if is_before or is_ahead:
            return None
        raise refused(errors.gap_reached_error(place))

    def _may_be_used_twice(self, domain: int, gtid: tuple[int, int]) -> bool:
        """Return whether the relay had `gtid` before the gap, and the source went back to it or to an earlier one."""
        key = make_domain_server_key(domain, gtid[0])
        listed = decode_cached_gtid_set(self._file.start.previous_gtids)
        has_gone_back = not self._file.cut_position and not _has(listed, domain, self._end.last.get(domain, gtid))
        return has_gone_back and _has(self._before, domain, gtid) and not listed.contains_gtid(key, "", gtid[1] + 1)

    def _is_last_of_gap(self, domain: int, gtid: tuple[int, int]) -> bool:
        """Return whether the relay missed `gtid`, but no later transaction of its domain."""
        if _has(self._state.executed, domain, gtid) or gtid[1] <= _get_number(self._end, domain):
            return False
        first = self._file.ordinal + bool(self._file.gaps)
        return _has(self._after, domain, (gtid[0], gtid[1] + 1)) or any(
            file.ordinal >= first and _get_listed_position(file).last.get(domain) == gtid for file in self._state.files
        )

    def _is_at_far_edge(self, position: MariadbGtidPosition, domains: frozenset[int]) -> bool:
        """Return whether `position` has all of the gap. `domains` are those in which it has the gap's last GTID."""
        if not position.is_at_or_past(self._listed):
            return False
        if not self._file.follows_gap:
            return True
        # No event lists the domains that had transactions in a skipped range of the file.
        return bool(domains) and (not self._file.gaps or domains == position.last.keys())


def _get_listed_position(file: FileRow) -> MariadbGtidPosition:
    """Return the source's own GTID position at the start of `file`."""
    return MariadbGtidPosition.from_gtid_set(decode_cached_gtid_set(file.start.previous_gtids))


def _get_number(position: MariadbGtidPosition, domain: int) -> int:
    return position.last.get(domain, (0, 0))[1]


def _has(gtids: GtidSet, domain: int, gtid: tuple[int, int]) -> bool:
    return gtids.contains_gtid(make_domain_server_key(domain, gtid[0]), "", gtid[1])
