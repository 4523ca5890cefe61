"""Checks whether the relay can serve the GTID position that a connecting MariaDB replica requests, and finds the binlog
file to start in.

As in `check_slave_start_position` and `gtid_find_binlog_file` of MariaDB's sql_repl.cc, each replication domain is
checked separately. A domain that the relay's binlog does not have yet is checked when its first transaction arrives.
This module does no I/O.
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
from kingbus.relay.replicas.dump.early_offsets import explain_early_offset
from kingbus.relay.replicas.dump.mariadb_gaps import find_passed_gap
from kingbus.relay.replicas.dump.request import DumpRequest, ReplicaAheadOfNodeError, refused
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
