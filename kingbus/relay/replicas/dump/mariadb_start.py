"""Checks whether the relay can serve the GTID position that a connecting MariaDB replica requests, and finds the binlog
file to start in.

As in `check_slave_start_position` and `gtid_find_binlog_file` of MariaDB's sql_repl.cc, each replication domain is
checked separately. A domain that the relay's binlog does not have yet is checked when its first transaction arrives.
This module does no I/O.

If no GTID set describes a gap, the position must show on which side of it the replica is. A relay that replicates by
position does not know which GTIDs it missed, and a restored source uses GTIDs again. So a replica is past a gap only if
its position proves that.
"""

from bisect import bisect_left
from dataclasses import dataclass
from functools import partial

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import (
    GTID_SEQUENCE_NUMBER_MAX,
    MariadbGtidPosition,
    make_domain_server_key,
    split_domain_server_key,
)
from kingbus.mysql.binlog.mariadb_order import (
    domains_past_position,
    last_sequence_by_server,
    mariadb_position_at_end,
    rewind_before_lost_gtids,
)
from kingbus.mysql.protocol import errors
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.log.served_rows import ReadOnlyChannelState, decode_cached_gtid_set
from kingbus.relay.replicas.dump.gap_stops import describe_file_start
from kingbus.relay.replicas.dump.request import DumpRequest, ReplicaAheadOfNodeError, refused
from kingbus.relay.replicas.dump.start import explain_early_offset
from kingbus.relay.state.gaps import gtids_purged_before_first_file


@dataclass(frozen=True, slots=True, kw_only=True)
class MariadbDumpStart:
    """The result of accepting a connecting MariaDB replica's GTID position: the binlog file to start in, and the
    replication domains that cannot be checked yet.
    """

    file: FileRow
    """The binlog file from which the relay starts sending events to the replica."""
    unknown_domains: frozenset[int]
    """The MariaDB replication domains in the replica's GTID position for which the relay has no transactions yet, for
    example because the replica got them from another source.
    """
    domains_after_gap: frozenset[int]
    """The domains in which the replica's GTID is the last one of a gap, so that the dump will never come across it."""


def check_gtid_start_position(
    position: MariadbGtidPosition, request: DumpRequest, state: ReadOnlyChannelState
) -> MariadbDumpStart:
    """Check that the relay can serve a connecting MariaDB replica's GTID `position`, and find the binlog file to start
    sending from.

    Raises DumpRefusedError if needed transactions are purged or missing, and ReplicaAheadOfNodeError if the replica has
    a GTID that this node may not have received yet.
    """
    executed, ends, files = state.executed, state.mariadb_position.last, state.files
    passed = find_passed_gap(position, request, state)
    if passed is not None:
        position, files = passed.position, [file for file in files if file.ordinal >= passed.file.ordinal]
    target = MariadbGtidPosition({**_find_deleted_gtid_domains(state), **position.last})
    # Choose the start file without regard to transactions that an operator declared lost. Removing their GTIDs could
    # hide the order of the other transactions, whereas starting one file too early is harmless. Lost transactions
    # matter only in the check for purged files below.
    is_late = partial(needs_events_before_file, target, state=state, given_up=GtidSet())
    count = bisect_left(files, True, key=is_late)
    if not count and needs_events_before_file(target, files[0], state, state.accepted_lost_gtids):
        raise refused(explain_early_offset(errors.mariadb_gtid_purged_error(), state))
    file = files[max(count - 1, 0)]
    for domain, (server, sequence) in sorted(position.last.items()):
        key, gtid = make_domain_server_key(domain, server), f"{domain}-{server}-{sequence}"
        if domain not in ends or executed.contains_gtid(key, "", sequence):
            continue
        if _may_gtid_predate_log(key, sequence, file, state):
            raise refused(explain_early_offset(errors.mariadb_gtid_purged_error(), state))
        if executed.overlaps_range(key, "", sequence, GTID_SEQUENCE_NUMBER_MAX):
            # The log lacks the replica's GTID, but has higher sequence numbers from the same server. Like MariaDB,
            # refuse the replica only in `gtid_strict_mode`.
            if request.strict:
                raise refused(errors.mariadb_gtid_missing_error(gtid))
            continue
        if request.ignores_duplicates and ends[domain][1] < sequence:
            # With `gtid_ignore_duplicates`, a replica may be ahead because it got this GTID from another source. Accept
            # the replica, since the relay will receive the GTID too.
            continue
        if _has_domain_reached_until_gtid(request.until, domain, executed):
            continue
        # Choose the error, but let the caller wait before refusing the replica: the missing GTID may still arrive, even
        # if its sequence number is below the domain's last number in the log.
        is_below = sequence <= ends[domain][1]
        error = errors.mariadb_diverged_error(gtid) if is_below else errors.mariadb_gtid_not_in_log_error(gtid)
        extra = GtidSet()
        extra.add(key, "", sequence, sequence)
        raise ReplicaAheadOfNodeError(error, extra)
    return MariadbDumpStart(
        file=file,
        unknown_domains=frozenset(domain for domain in position.last if domain not in ends),
        domains_after_gap=frozenset() if passed is None else passed.domains,
    )


def needs_events_before_file(
    position: MariadbGtidPosition, file: FileRow, state: ReadOnlyChannelState, given_up: GtidSet
) -> bool:
    """Return whether a MariaDB replica at the GTID `position` lacks transactions that precede the binlog `file`.
    Transactions in `given_up`, which an operator has declared lost, do not count.
    """
    before = decode_cached_gtid_set(state.previous_gtids(file))
    last = mariadb_position_at_end(before, file.fallen)
    passed = domains_past_position(position, before, last)
    if passed and given_up:
        rest = domains_past_position(
            position, before.subtract(given_up), rewind_before_lost_gtids(last, before, given_up)
        )
        # Handle the domains in which the replica's own GTID was declared lost by an operator. That GTID was subtracted
        # for `rest`, so `rest` says nothing reliable about these domains.
        lost = {
            domain
            for domain, (server, sequence) in position.last.items()
            if given_up.contains_gtid(make_domain_server_key(domain, server), "", sequence)
        }
        passed &= rest | lost
    return bool(passed)


def _may_gtid_predate_log(key: bytes, sequence: int, file: FileRow, state: ReadOnlyChannelState) -> bool:
    """Return whether a MariaDB GTID that is not in the relay's log may be older than the log, or among the transactions
    that the relay never received.

    This is only an estimate, because at the start of the log and after a gap the relay knows just the last GTID of each
    domain, not the last GTID of every server.
    """
    listed = decode_cached_gtid_set(file.start.previous_gtids)
    purged = MariadbGtidPosition.from_gtid_set(state.purged).sequence_in_domain(key)
    if purged and listed.contains_gtid(key, "", sequence):
        return True
    if state.executed.overlaps_range(key, "", 1, sequence):
        return False
    at_start = MariadbGtidPosition.from_gtid_set(gtids_purged_before_first_file(state)).sequence_in_domain(key)
    return sequence < at_start or (purged > 0 and key in state.executed.uuids())


def _find_deleted_gtid_domains(state: ReadOnlyChannelState) -> dict[int, tuple[int, int]]:
    """Return the MariaDB replication domains that the source has removed from its binlog state (DELETE_DOMAIN_ID), each
    with its last server id and sequence number. Replicas need not have the purged transactions of these domains.

    A domain counts as removed if the GTID_LIST of the newest binlog file lacks it. Removal is not detected if the relay
    has only part of that file, or if the domain has later transactions.
    """
    first, newest = state.files[0], state.files[-1]
    if newest.gaps or newest.cut_position or not newest.start.previous_gtids:
        return {}
    known = MariadbGtidPosition.from_gtid_set(GtidSet.decode(newest.start.previous_gtids)).last
    ends = state.mariadb_position.last
    return {
        domain: end
        for domain, end in mariadb_position_at_end(gtids_purged_before_first_file(state), first.fallen).last.items()
        if domain not in known and ends[domain] == end
    }


def _has_domain_reached_until_gtid(until: MariadbGtidPosition | None, domain: int, executed: GtidSet) -> bool:
    """Return whether a MariaDB replica started with START SLAVE UNTIL needs no transactions of this domain. That is so
    if its stop position `until` omits the domain, or names a GTID that the log already has.
    """
    if until is None:
        return False
    if domain not in until.last:
        return True
    server, sequence = until.last[domain]
    return executed.contains_gtid(make_domain_server_key(domain, server), "", sequence)


def error_for_new_domain(domain: int, had: tuple[int, int], executed: GtidSet) -> MySQLError | None:
    """Check a connected MariaDB replica when the first transaction of a replication `domain` reaches the relay. Return
    an error if the replica's GTID in that domain is not in the relay's binlog, and otherwise None.

    `had` is the server id and sequence number of that GTID. `executed` is the GTID set of the binlog.
    """
    server, sequence = had
    ends = last_sequence_by_server(executed)
    if ends.get(make_domain_server_key(domain, server), 0) >= sequence:
        return None
    gtid = f"{domain}-{server}-{sequence}"
    if any(split_domain_server_key(key)[0] == domain and end >= sequence for key, end in ends.items()):
        return errors.mariadb_diverged_error(gtid)
    return errors.mariadb_gtid_not_in_log_error(gtid)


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
