"""Tracks the transactions in a source's binlog stream: the unfinished transaction, the last complete transaction, and
the executed GTID set.

This module chooses which algorithm of `boundary` finds the transaction boundaries, and carries the state from one group
of received events to the next.

For MariaDB it also tracks the last GTID of each replication domain, and detects missing or out-of-order transactions.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise

import numpy as np

from kingbus.base.pb.command_pb2 import LastTransaction
from kingbus.mysql.binlog import boundary
from kingbus.mysql.binlog.batch import BatchBuilder, GtidRange
from kingbus.mysql.binlog.boundary import (
    EventCodeArray,
    EventOutsideTransactionError,
    IndexArray,
    OpenTransaction,
    TransactionBoundaries,
    TransactionPhase,
)
from kingbus.mysql.binlog.errors import AnonymousTransactionError, InconsistentTransactionError
from kingbus.mysql.binlog.gtid import GtidSet, format_gtid
from kingbus.mysql.binlog.mariadb_gtid import (
    MariadbGtidPosition,
    is_mariadb_domain_server_key,
    make_domain_server_key,
    split_domain_server_key,
)
from kingbus.mysql.binlog.mariadb_order import domains_past_position, last_sequence_by_server
from kingbus.mysql.binlog.resume import ResumePoint

_NO_EVENTS: IndexArray = np.zeros(0, dtype=np.int64)


@dataclass(slots=True, kw_only=True)
class _TransactionStart:
    """The start of a transaction: its position, and the CRC of its first event."""

    position: int
    crc: int


class TransactionTracker:
    """Tracks the open transaction of a source's stream, and adds finished transactions to the executed GTID set."""

    __slots__ = (
        "_domains",
        "_executed",
        "_gtid_mode",
        "_may_repeat",
        "_open_run",
        "_open_start",
        "has_lengths",
        "open",
    )

    def __init__(
        self, executed: GtidSet, domains: MariadbDomainGtidTracker, *, gtid_mode: bool, may_repeat: bool = False
    ) -> None:
        self._executed = executed
        self._gtid_mode = gtid_mode
        self._may_repeat = may_repeat
        self._domains = domains
        self.open: OpenTransaction | None = None
        self._open_start = _TransactionStart(position=0, crc=0)
        # This holds the GTID of an unfinished transaction that began in an earlier Raft log entry, so that the GTID can
        # be marked as executed when the transaction ends.
        self._open_run: GtidRange | None = None
        self.has_lengths: bool | None = None
        """Whether the GTID events of the current binlog file contain transaction lengths, as from MySQL 8.0.2 on. None
        until the file's first GTID event has been read.
        """

    @property
    def open_transaction_start(self) -> int:
        """The file position at which the open transaction starts."""
        return self._open_start.position

    def begin_file(self) -> None:
        assert self.open is None
        self.has_lengths = None

    def verify_transaction_lengths_uniform(self, lengths: IndexArray, *, place: str) -> None:
        """Raise InconsistentTransactionError if some GTID events of the current binlog file have a `transaction_length`
        and others do not.
        """
        if not len(lengths):
            return
        if self.has_lengths is None:
            self.has_lengths = bool(lengths[0] > 0)
        if ((lengths > 0) != self.has_lengths).any():
            raise InconsistentTransactionError(f"only some GTID events contain transaction lengths, {place}")

    def split(
        self, codes: EventCodeArray, ends: IndexArray, lengths: IndexArray, *, position: int, file: str
    ) -> TransactionBoundaries:
        """Find where transactions start and end in a run of events, without changing any state.

        Raises AnonymousTransactionError and InconsistentTransactionError.
        """
        try:
            if self.has_lengths:
                return boundary.split_transactions_by_length(codes, ends, lengths, position=position, carried=self.open)
            if self._gtid_mode:
                return boundary.split_transactions_by_rules(codes, carried=self.open)
            return boundary.find_boundaries_event_by_event(codes, carried=self.open)
        except EventOutsideTransactionError as error:
            begin = int(ends[error.event - 1]) if error.event else position
            if error.behind_transaction and self.has_lengths:
                raise InconsistentTransactionError(
                    f"a transaction continues at position {begin} of {file}, where its GTID event says that it ends"
                ) from error
            raise AnonymousTransactionError(
                f"the source sent a transaction without a GTID at position {begin} of {file}"
            ) from error
        except InconsistentTransactionError as error:
            raise InconsistentTransactionError(
                f"{error}, in {file} between positions {position} and {ends[-1]}"
            ) from error

    def add(
        self,
        builder: BatchBuilder,
        split: TransactionBoundaries,
        runs: list[GtidRange],
        ends: IndexArray,
        *,
        first_packet: int,
        position: int,
        crc_of: Callable[[int], int],
    ) -> None:
        """Record in `builder` the transactions that start or end among newly parsed binlog events, and remember the
        transaction that remains open. Each event must fill exactly one packet.
        """
        start, final = self._open_start, -1
        if split.earlier_transaction_stop >= 0:
            builder.close_open_transaction()
            final = split.earlier_transaction_stop - 1
        if len(split.starts):
            builder.add_transactions(split.starts + first_packet, runs)
        closed = len(split.stops)
        builder.closed += closed

        def start_of(transaction: int) -> _TransactionStart:
            event = int(split.starts[transaction])
            return _TransactionStart(position=int(ends[event - 1]) if event else position, crc=crc_of(event))

        if closed:
            start, final = start_of(closed - 1), int(split.stops[-1]) - 1
        if final >= 0:
            builder.last_transaction = _build_last_transaction(start, int(ends[final]), crc_of(final))
        if len(split.starts) > closed:
            self._open_start = start_of(closed)
        self.open = split.open

    def begin_large_event(
        self, builder: BatchBuilder, code: int, *, position: int, end: int, file: str
    ) -> TransactionBoundaries:
        """Record the start of a binlog event that spans several MySQL packets, and return whether the event starts or
        ends a transaction. Call this before adding the event's first packet to `builder`.

        Raises AnonymousTransactionError and InconsistentTransactionError.
        """
        codes = np.array([code], dtype=np.uint8)
        split = self.split(codes, np.array([end]), _NO_EVENTS, position=position, file=file)
        if len(split.starts):
            # This multi-packet event starts a transaction, which happens only if the source writes no GTID events.
            # Record the transaction as anonymous.
            self.open = OpenTransaction(phase=TransactionPhase.BEFORE_STATEMENT)
            self._open_start = _TransactionStart(position=position, crc=0)
            run = GtidRange(uuid=b"", tag="", first=1, last=1)
            builder.add_transactions(np.array([builder.packets]), [run])
        return split

    def end_large_event(self, builder: BatchBuilder, split: TransactionBoundaries, *, end: int, crc: int) -> None:
        """Record that the last packet of a multi-packet binlog event has arrived, and finish the current transaction if
        this event ends it.
        """
        if len(split.starts):
            self._open_start.crc = crc
        if len(split.stops) or split.earlier_transaction_stop >= 0:
            builder.close_open_transaction()
            builder.last_transaction = _build_last_transaction(self._open_start, end, crc)
        self.open = split.open

    def count(self, builder: BatchBuilder, *, goes_on: bool, place: str) -> bool:
        """Add the transactions that end in a batch of binlog events to the executed GTID set.

        Return whether a MariaDB sequence number among them is out of order in its domain. `goes_on` says that the batch
        ends inside a transaction. Raises InconsistentTransactionError, for example if a GTID is repeated.
        """
        ended = builder.completed_gtid_ranges()
        if builder.closes_transaction and self._open_run is not None:
            ended = [self._open_run, *ended]
        if goes_on and builder.started > builder.closed:
            self._open_run = builder.unfinished_gtid_range()
        falls = self._domains.take(ended, place=place)
        for run in ended:
            if not run.uuid:
                continue
            if not self._may_repeat and self._executed.overlaps_range(run.uuid, run.tag, run.first, run.last):
                raise InconsistentTransactionError(
                    "the source sends a transaction again that the relay already has: "
                    f"{format_gtid(run.uuid, run.tag, run.first)} or a later one up to number {run.last}, {place}"
                )
            self._executed.add(run.uuid, run.tag, run.first, run.last)
        return falls

    def try_add_to_executed_gtids(self, runs: list[GtidRange], *, is_mariadb: bool) -> bool:
        """Add the GTIDs of complete transactions to the executed GTID set, and return True.

        Return False and change nothing if a GTID is repeated or a MariaDB sequence number is out of order. The
        low-latency parser then leaves these transactions to the general parser.
        """
        executed, run, is_alone = self._executed, runs[0], not runs[1:]
        if is_alone and not is_mariadb and executed.add_range_if_consecutive(run.uuid, run.tag, run.first, run.last):
            return True
        for run in runs:
            if run.uuid and executed.overlaps_range(run.uuid, run.tag, run.first, run.last):
                return False
        if not is_alone and _has_duplicate_gtids(runs):
            return False
        if is_mariadb and not self._domains.record_if_ascending(runs):
            return False
        for run in runs:
            if run.uuid:
                executed.add(run.uuid, run.tag, run.first, run.last)
        return True


def _has_duplicate_gtids(runs: list[GtidRange]) -> bool:
    """Return whether any two of these GTID ranges overlap. Anonymous transactions are ignored."""
    ordered = sorted([(run.uuid, run.tag, run.first, run.last) for run in runs if run.uuid])
    return any(one[:2] == two[:2] and one[3] >= two[2] for one, two in pairwise(ordered))


def _build_last_transaction(start: _TransactionStart, end: int, crc: int) -> LastTransaction:
    return LastTransaction(
        start_position=start.position, end_position=end, first_event_crc=start.crc, last_event_crc=crc
    )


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
