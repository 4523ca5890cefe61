"""Tracks the last GTID of each MariaDB replication domain in the stream from the source, and detects missing or
out-of-order transactions.
"""

from collections.abc import Sequence

from kingbus.mysql.binlog.batch import GtidRange
from kingbus.mysql.binlog.errors import InconsistentTransactionError
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid
from kingbus.mysql.binlog.mariadb_gtid import (
    MariadbGtidPosition,
    is_mariadb_domain_server_key,
    make_domain_server_key,
    split_domain_server_key,
)
from kingbus.mysql.binlog.mariadb_order import domains_past_position, last_sequence_by_server
from kingbus.mysql.binlog.resume import ResumePoint


class MariadbDomainGtidTracker:
    """Tracks the last GTID received in each MariaDB replication domain during one connection to the source, starting
    from the GTIDs that the relay had already stored.
    """

    __slots__ = ("_ends", "_highest", "_last", "_may_repeat", "_sought")

    def __init__(self, resume: ResumePoint) -> None:
        self._may_repeat = resume.may_repeat_gtids
        self._last = dict(resume.mariadb_resume_position.last)
        self._ends = last_sequence_by_server(resume.executed)
        highest = MariadbGtidPosition.from_gtid_set(resume.executed).last
        self._highest = {domain: number for domain, (_, number) in highest.items()}
        # In these MariaDB replication domains, the source has accepted the GTID from which the relay asked to continue,
        # but has not sent a transaction yet.
        self._sought = set() if resume.by_position else set(self._last)

    def take(self, runs: Sequence[GtidRange], *, place: str) -> bool:
        """Record the GTIDs of the next MariaDB transactions, and return whether any is out of order.

        A GTID is out of order if its sequence number is not above all earlier numbers in its replication domain. Raises
        InconsistentTransactionError, without recording anything, if the numbers of a single server do not rise.
        """
        if not runs or not is_mariadb_domain_server_key(runs[0].uuid):
            return False
        falls, ends, highest, last = False, dict(self._ends), dict(self._highest), {}
        for run in runs:
            if not is_mariadb_domain_server_key(run.uuid):
                continue
            domain, server = split_domain_server_key(run.uuid)
            if run.first <= highest.get(domain, 0):
                self._check_sequence_decrease(run, ends.get(run.uuid, 0), place)
                falls = True
            ends[run.uuid] = run.last
            last[domain] = server, run.last
            highest[domain] = max(run.last, highest.get(domain, 0))
        self._ends, self._highest = ends, highest
        self._last |= last
        self._sought -= last.keys()
        return falls

    def record_if_ascending(self, runs: Sequence[GtidRange]) -> bool:
        """Record the GTIDs of the next MariaDB transactions, but only if their sequence numbers rise within each
        replication domain. Otherwise return False and change nothing.
        """
        highest, last = {**self._highest}, {}
        for run in runs:
            domain, server = split_domain_server_key(run.uuid)
            if domain in highest and run.first <= highest[domain]:
                return False
            highest[domain], last[domain] = run.last, (server, run.last)
        for run in runs:
            self._ends[run.uuid] = run.last
        self._highest = highest
        self._last |= last
        if self._sought:
            self._sought -= last.keys()
        return True

    def _check_sequence_decrease(self, run: GtidRange, end: int, place: str) -> None:
        sent = format_gtid(run.uuid, "", run.first)
        if run.first <= end and not self._may_repeat:
            raise InconsistentTransactionError(
                f"the source sends {sent} after {format_gtid(run.uuid, '', end)}, {place}",
                hint=(
                    "The numbers of one server id must rise in a domain, or no replica finds its "
                    "position. Two servers share that id, gtid_seq_no was set by hand, or this "
                    "source has the transactions in another order than the one before it."
                ),
            )

    def has_gap_before_file(self, listed: GtidSet, last: MariadbGtidPosition) -> bool:
        """Return whether the relay lacks transactions that a MariaDB source logged before its next binlog file.

        `listed` is the GTID set in that file's GTID_LIST event, and `last` is the event's last GTID of each domain.
        """
        passed = domains_past_position(MariadbGtidPosition(self._last), listed, last)
        for domain, (server, number) in last.last.items():
            if number <= self._ends.get(make_domain_server_key(domain, server), 0):
                continue
            # A GTID above all that the relay has normally means that transactions are missing. It does not while the
            # source has yet to reach the relay's start position in this domain, because the relay may have begun after
            # that GTID.
            is_higher = domain not in self._sought and number > self._highest.get(domain, 0)
            if domain in passed or is_higher:
                return True
        return False
