"""Checks that a database server and the relay have the same transaction content under the same GTIDs.

Equal GTID sets are not enough: a server restored from a backup reuses GTID numbers for new transactions. Each
transaction is fetched with its own binlog dump, which needs a new connection to the same server. The module `decision`
acts on the result.
"""

import contextlib
from collections.abc import Callable
from dataclasses import replace
from typing import Final

import trio

from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import Fingerprint
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MariadbGtidPosition
from kingbus.mysql.binlog.mariadb_order import last_sequence_by_server
from kingbus.mysql.servers.server_info import is_current_source
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.bookmarks import Bookmarks, bookmark_at_source, takes_bookmarks
from kingbus.relay.source.choice.columns import ColumnDifference, select_unexplained
from kingbus.relay.source.choice.content import (
    ComparableTransactionPrefix,
    compute_transaction_fingerprint,
    find_other_columns,
    is_different_transaction,
    matches_fingerprint,
)
from kingbus.relay.source.choice.copies import find_copied_transactions, find_table_beyond_relay, is_left_out_no_copy
from kingbus.relay.source.choice.differences import find_accepted_gtids_to_relay, find_possibly_errant_gtids
from kingbus.relay.source.choice.dumps import ServerAccess
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.flavors.server_sets import COMPARED_TRANSACTIONS_MAX, Gtid
from kingbus.relay.source.choice.history import decode_diverged_gtids, list_interval_boundary_gtids
from kingbus.relay.source.choice.inputs import HistoryComparison, RelaySourceState
from kingbus.relay.source.choice.own_reader import READ_SECONDS_MAX, OwnTransactionReader
from kingbus.relay.source.choice.probe import (
    FetchedTransaction,
    build_transaction_fetch_request,
    fetch_from_bookmark,
    read_fetched_transaction,
)
from kingbus.relay.source.choice.recent_tables import compare_recent_tables
from kingbus.relay.source.choice.samples import StoredTransaction, find_last_stored_transaction, find_stored_transaction
from kingbus.relay.source.choice.waived import find_reused_waived_gtids, select_waived_to_check
from kingbus.relay.state.choice import get_gtids_skipped_by_recovery, select_gtids_written_by
from kingbus.relay.state.gaps import gtids_purged_before_first_file

DIVERGENCE_SEARCH_SECONDS_MAX: Final = 20.0
"""After one transaction was found to differ between a server and the relay, the time limit for finding the others that
differ. If it runs out, the error message lists only those found so far.
"""
_MISSING_PREDECESSOR_TEXT: Final = "is missing the GTID"
TRANSACTION_FETCH_ATTEMPTS: Final = 2
"""How many times a transaction is requested from a server for comparison before it counts as unavailable. A retry is
needed because a killed binlog dump can look like an empty one.
"""
SKIPPED_EMPTY_TRANSACTIONS_MAX: Final = 16
"""When a server's latest transactions are compared with the relay's, heartbeat transactions that the server logged as
empty prove nothing and are skipped. This is the most that are skipped.
"""


async def fingerprint_lost_transactions(relay: ChannelBinlogReader, lost: GtidSet) -> list[Fingerprint]:
    """Return fingerprints (hashes and times) of a few of the `lost` transactions, read from the relay's binlog. They
    let the relay recognize a server that still has those transactions after the relay has deleted its own copy.
    """
    found = [
        await find_stored_transaction(relay, *gtid)
        for gtid in list_interval_boundary_gtids(lost)
        if lost.contains_gtid(*gtid)
    ]
    return [compute_transaction_fingerprint(stored[0]) for stored in found if stored is not None]


class TransactionHistoryComparer:
    """Compares one server's transactions with the relay's, and stores the result in `proof`."""

    def __init__(
        self,
        relay: ChannelBinlogReader,
        known: RelaySourceState,
        access: ServerAccess,
        *,
        bookmarks: Bookmarks | None = None,
        table_seconds: float = 0,
    ) -> None:
        """Prepare to compare a server's transactions with the relay's. `table_seconds` limits the comparison of the
        recently written tables.
        """
        self._relay = relay
        self._known = known
        self._access = access
        self._info = info = access.info
        self._sets = create_server_gtid_comparer(info)
        self._table_seconds = 0 if self._sets.has_purged_all(known.required_gtids) else table_seconds
        is_helped = takes_bookmarks(info.version) and not is_current_source(info, known.source)
        self._bookmarks = bookmarks if is_helped else None
        self._is_short_of_connections: Callable[[], bool] = lambda: False
        self._left_out = get_gtids_skipped_by_recovery(known.choice, info.server_uuid)
        self.proof: HistoryComparison | None = None
        """The result of the transaction comparison as far as it is certain, or None. A caller that cancels `run` on a
        timeout can still use this value.
        """

    async def run(self, is_short_of_connections: Callable[[], bool]) -> None:
        """Compare selected transactions of the server with the relay's copies, and store the result in `self.proof`.
        Connection errors are passed on.

        Each transaction needs a new connection. So if `is_short_of_connections()` is true and the server is the current
        source, one matching transaction is enough.
        """
        known, info = self._known, self._info
        self._is_short_of_connections = is_short_of_connections
        if lost := self._sets.find_irrecoverable_gtids(known.required_gtids, known.source, known.position):
            self.proof = HistoryComparison()
            with trio.move_on_after(DIVERGENCE_SEARCH_SECONDS_MAX), contextlib.suppress(KingbusError):
                await self._record_reused_gtids_before_loss(lost)
            return
        differs = known.find_recorded_divergence(info.server_uuid)
        if differs is not None and not await self._has_regained_lost_gtids(decode_diverged_gtids(differs)):
            self.proof = HistoryComparison()
            return
        last = await self._compare_last_transaction()
        # Other columns are accepted with --accept-unproven, which compares nothing. So compare the rest beforehand.
        may_have_other_columns = last.other_columns or (self._table_seconds and last.matching_gtid)
        found = replace(last, errant=GtidSet()) if may_have_other_columns else last
        # Also compare the GTIDs about which any server is recorded to disagree with the relay. If a source was restored
        # from a backup and reused GTIDs, its replica may have the first reused GTIDs from that source and the later
        # ones from the relay.
        rewritten = [
            gtid
            for differs in known.differing.values()
            for gtid in list_interval_boundary_gtids(decode_diverged_gtids(differs))
        ]
        for gtid in (
            *self._sets.list_last_locally_written_gtids(known.required_gtids),
            *rewritten[:COMPARED_TRANSACTIONS_MAX],
        ):
            is_enough = found.matching_gtid is not None and is_current_source(info, known.source)
            if found.has_mismatch_or_refusal or (is_enough and is_short_of_connections()):
                break
            stored = await find_stored_transaction(self._relay, *gtid)
            if stored is not None and self._is_transaction_comparable(stored[0]) and gtid != found.matching_gtid:
                shown = await self._fetch_copy(stored)
                # If the server cannot send this transaction, keep the earlier successful comparison. A former source
                # that was rebuilt still lists its old GTIDs, but no longer has them in its binary log.
                if shown.transaction_sample is not None or found.matching_gtid is None:
                    found = await self._compare_transaction(stored, shown)
        if not found.conflicting_gtids and (reused := await self._find_reused_waived_gtids(found.matching_gtid)):
            self.proof = HistoryComparison(conflicting_gtids=reused)
            return
        if not found.has_mismatch_or_refusal and not is_current_source(info, known.source):
            errant, abandoned = (await self._find_earlier_errant_gtids(), await self._find_abandoned_transaction())
            found = replace(found, errant=errant, abandoned=abandoned)
            if found.matching_gtid is None and not errant:
                copy = await find_copied_transactions(self._relay, known, self._access)
                found = replace(found, copy=copy)
            if await is_left_out_no_copy(self._relay, known, self._access):
                found = replace(found, is_left_out_no_copy=True)
            found = replace(found, has_recovery_skipped_gtids=await self._has_left_out_transactions())
        self.proof = replace(
            found,
            errant=found.errant.union(last.errant),
            other_columns={} if found.conflicting_gtids or found.abandoned else last.other_columns,
            has_regained_lost_gtids=differs is not None,
        )
        # The result stands by now, so a timeout in what follows cannot fail the comparison.
        if table := await find_table_beyond_relay(self._relay, known, self._access):
            self.proof = replace(self.proof, table_beyond_relay=table)
        if self._table_seconds and not found.has_mismatch_or_refusal:
            differences = await compare_recent_tables(
                self._relay,
                known,
                self._access,
                lambda start: start.gtid != last.matching_gtid and self._is_transaction_comparable(start),
                seconds=self._table_seconds,
            )
            columns = {**await self._select_unexplained(differences), **last.other_columns}
            self.proof = replace(self.proof, other_columns=columns)

    async def _find_reused_waived_gtids(self, matching: Gtid | None) -> GtidSet:
        async def fetch(wanted: ComparableTransactionPrefix) -> ComparableTransactionPrefix | None:
            return (await self._fetch_by_gtid(wanted, GtidSet())).transaction_sample

        state = self._relay.state
        if state.accepted_gap and not state.gap_keeps_files:
            # An operator has just accepted the source's history.
            return GtidSet()
        gtids = select_waived_to_check(self._known, self._info, matching)
        return await find_reused_waived_gtids(gtids, self._known.choice.waiver_time.before, fetch)

    async def _has_left_out_transactions(self) -> bool:
        for gtid in list_interval_boundary_gtids(self._left_out)[:2]:
            stored = await find_stored_transaction(self._relay, *gtid)
            if stored and self._left_out.contains_gtid(*gtid) and self._sets.has_gtid_in_binlog(gtid):
                theirs = (await self._fetch_transaction_from_server(stored[0])).transaction_sample
                return theirs is not None and not theirs.is_empty
        return False

    async def _find_earlier_errant_gtids(self) -> GtidSet:
        """On MariaDB, return the errant transactions that the server wrote before the first of its own transactions
        that the relay received. Its GTID state alone does not reveal them.
        """
        known, found = self._known, GtidSet()
        hiding = self._sets.list_gtids_that_may_hide_errant(known.executed)
        if not hiding:
            return found
        had = known.executed.union(known.accepted_errant_gtids)
        start = MariadbGtidPosition.from_gtid_set(gtids_purged_before_first_file(self._relay.state))
        for key, tag, first in hiding:
            stored = await find_stored_transaction(self._relay, key, tag, first)
            if stored is None or not self._is_transaction_comparable(stored[0]):
                continue
            shown = await self._fetch_transaction_from_server(stored[0], needs_preceding=True)
            last = (
                last_sequence_by_server(shown.preceding_gtids).get(key, 0)
                if shown.transaction_sample is not None
                else 0
            )
            if start.sequence_in_domain(key) < last < first and not had.contains_gtid(key, "", last):
                found.add(key, "", last, last)
        return found

    async def _find_abandoned_transaction(self) -> str:
        """Return the GTID of a transaction that this server still has although an operator accepted its loss at the
        source, or "" if there is none.

        Stored fingerprints are compared, because the relay's binlog files no longer contain such transactions.
        """
        for fingerprint in self._known.choice.abandoned:
            lost = ComparableTransactionPrefix(event=fingerprint.event)
            if self._sets.has_gtid_in_binlog(lost.gtid):
                theirs = (await self._fetch_transaction_from_server(lost)).transaction_sample
                if theirs is not None and matches_fingerprint(theirs, fingerprint):
                    return str(lost)
        return ""

    def _is_transaction_comparable(self, stored: ComparableTransactionPrefix) -> bool:
        """Return whether the relay's transaction `stored` can be compared with the server's copy: it is not empty, the
        server is required to have it, and it is still in the server's binary log.
        """
        gtid, state = stored.gtid, self._relay.state
        if state.accepted_gap and not state.gap_keeps_files:
            # An operator has run `kingbus source accept-gap` to drop the relay's binlog files in favor of the source's
            # history, so those files are no basis for a comparison.
            return False
        is_needed = self._known.required_gtids.contains_gtid(*gtid) and not self._left_out.contains_gtid(*gtid)
        if not is_needed or self._known.accepted_errant_gtids.contains_gtid(*gtid) or stored.is_empty:
            return False
        return self._sets.has_gtid_in_binlog(gtid) and not self._known.anonymous_part.gtids.contains_gtid(*gtid)

    async def _compare_last_transaction(self) -> HistoryComparison:
        """Compare the last transaction that both the server and the relay have, and look for errant transactions before
        it.
        """
        if self._sets.has_purged_all(self._known.required_gtids):
            # The search would read the relay's log backwards in vain, while a failover waits.
            return HistoryComparison()
        passed: set[tuple[bytes, str, int]] = set()
        suspects = find_possibly_errant_gtids(self._known, self._info)
        while len(passed) <= SKIPPED_EMPTY_TRANSACTIONS_MAX:
            stored = await find_last_stored_transaction(
                self._relay, lambda sample: self._is_transaction_comparable(sample) and sample.gtid not in passed
            )
            if stored is None:
                break
            shown = await self._fetch_copy(stored, also=suspects)
            self.proof = None
            # Transactions that precede the relay's last transaction in the server's binary log, and that the relay
            # lacks, are errant. This does not hold if the server's copy is an empty transaction, which may have been
            # injected at any later time.
            theirs = shown.transaction_sample
            if theirs is not None and not theirs.is_empty and (errant := self._select_errant_gtids(shown, suspects)):
                self.proof = HistoryComparison(errant=errant)
                if self._do_transactions_differ(stored, theirs, is_after_errant=True):
                    return self.proof
                columns = await self._find_other_columns(stored, theirs)
                doubt = self._describe_doubtful_rows(stored[0], theirs)
                return replace(self.proof, matching_gtid=stored[0].gtid, other_columns=columns, refusal=doubt)
            if theirs is None or not (theirs.is_empty and stored[0].is_maintenance_or_heartbeat):
                found = await self._compare_transaction(stored, shown)
                if found.matching_gtid is None or theirs is None:
                    return found
                return replace(found, other_columns=await self._find_other_columns(stored, theirs))
            passed.add(stored[0].gtid)
        return HistoryComparison()

    async def _find_other_columns(
        self, stored: StoredTransaction, theirs: ComparableTransactionPrefix
    ) -> dict[str, ColumnDifference]:
        """Describe the tables with other columns in the server's copy, unless accepted DDL on them is yet to come."""
        # An earlier change of source has settled the columns of earlier epochs.
        differences = find_other_columns(stored[0], theirs) if stored[1].epoch == self._relay.state.epoch else {}
        return await self._select_unexplained(differences)

    async def _select_unexplained(self, differences: dict[str, ColumnDifference]) -> dict[str, ColumnDifference]:
        if differences and (accepted := find_accepted_gtids_to_relay(self._known, self._info)):
            own = await OwnTransactionReader().read(
                self._known, self._access, accepted, seconds=READ_SECONDS_MAX, differences=differences
            )
            return select_unexplained(differences, own.redefinitions)
        return differences

    def _select_errant_gtids(self, shown: FetchedTransaction, suspects: GtidSet) -> GtidSet:
        """Return the GTIDs in `suspects` that are errant transactions, because they precede the fetched transaction
        `shown` in the server's binary log although the relay never received them.
        """
        return self._sets.select_errant_gtids(shown.preceding_gtids, suspects, self._known.executed)

    async def _compare_transaction(self, stored: StoredTransaction, shown: FetchedTransaction) -> HistoryComparison:
        """Compare the relay's transaction `stored` with the server's copy `shown`. If they differ, also search for the
        earlier transactions that differ, and include their GTIDs in the result.
        """
        sample = stored[0]
        if await self._is_unreadable_at_source(stored, shown):
            # As after a purge, there is nothing to compare, and the relay does not need this copy.
            return HistoryComparison()
        if shown.transaction_sample is None:
            return HistoryComparison(
                refusal=f"{sample} could not be compared: {shown.refusal}", has_met_anonymous=shown.has_met_anonymous
            )
        is_harmless = shown.transaction_sample.is_empty and sample.is_maintenance_or_heartbeat
        if is_harmless or not self._do_transactions_differ(stored, shown.transaction_sample):
            if doubt := self._describe_doubtful_rows(sample, shown.transaction_sample):
                return HistoryComparison(refusal=doubt)
            return HistoryComparison(matching_gtid=sample.gtid)
        uuid, tag, last = sample.gtid
        self._record_differing_gtids(uuid, tag, last, last, is_emptied=shown.transaction_sample.is_empty)
        with trio.move_on_after(DIVERGENCE_SEARCH_SECONDS_MAX), contextlib.suppress(KingbusError):
            await self._bisect_first_differing_gtid(uuid, tag, last)
        assert self.proof is not None
        return self.proof

    def _describe_doubtful_rows(self, ours: ComparableTransactionPrefix, theirs: ComparableTransactionPrefix) -> str:
        """Return a refusal if only a new server's errant transactions excuse other rows, and no gap stops readers."""
        is_settled = is_current_source(self._info, self._known.source) or self._relay.state.accepted_gap
        if is_settled or theirs.is_empty or not is_different_transaction(ours, theirs, is_origin=False):
            return ""
        return (
            f"{ours} changes other rows there than in the relay's log. Either errant transactions had changed these "
            "rows before, or the server has used this GTID again"
        )

    async def _is_unreadable_at_source(self, stored: StoredTransaction, shown: FetchedTransaction) -> bool:
        """Return whether this is the current source, and its copy is damaged or deleted by hand."""
        if not shown.refusal or not is_current_source(self._info, self._known.source):
            return False
        if shown.is_unreadable:
            return True
        # Asked by GTID, MySQL only says "purged", which may have other reasons.
        async with self._access.connect(stored[0]) as (dump, _):
            await dump.open_file(stored[1].name)
        return dump.is_file_unreadable

    def _record_differing_gtids(self, uuid: bytes, tag: str, first: int, last: int, *, is_emptied: bool) -> None:
        before = self.proof or HistoryComparison()
        gtids = before.conflicting_gtids.copy()
        gtids.add(uuid, tag, first, last)
        is_emptied &= before.are_conflicting_gtids_empty or not before.conflicting_gtids
        self.proof = HistoryComparison(
            conflicting_gtids=gtids.intersect(self._known.required_gtids), are_conflicting_gtids_empty=is_emptied
        )

    async def _bisect_first_differing_gtid(self, uuid: bytes, tag: str, last: int) -> None:
        """Transaction number `last` of this UUID differs between the server and the relay. Find the first number that
        differs by binary search, and record the whole range in `proof`.
        """
        same, first = 0, last
        while first - same > 1:
            middle = (same + first) // 2
            other = await self._fetch_transaction_if_different((uuid, tag, middle))
            if other is None:
                same = middle
            else:
                first = middle
                self._record_differing_gtids(uuid, tag, first, last, is_emptied=other.is_empty)

    async def _record_reused_gtids_before_loss(self, lost: GtidSet) -> None:
        """Check whether a server that has lost the transactions `lost` has also reused the GTIDs just before them for
        new transactions, and record such GTIDs in `proof`.
        """
        firsts = {(uuid, tag): first for uuid, tag, first, _ in reversed(list(lost.runs()))}
        for (uuid, tag), first in firsts.items():
            if first > 1 and await self._fetch_transaction_if_different((uuid, tag, first - 1)) is not None:
                self._record_differing_gtids(uuid, tag, first - 1, first - 1, is_emptied=False)
                await self._bisect_first_differing_gtid(uuid, tag, first - 1)

    async def _fetch_transaction_if_different(self, gtid: tuple[bytes, str, int]) -> ComparableTransactionPrefix | None:
        """Return the server's transaction with this GTID if it is known to differ from the relay's, and
        otherwise None.
        """
        stored = await find_stored_transaction(self._relay, *gtid)
        if stored is None or not self._is_transaction_comparable(stored[0]):
            return None
        theirs = (await self._fetch_transaction_from_server(stored[0])).transaction_sample
        return theirs if theirs is not None and self._do_transactions_differ(stored, theirs) else None

    async def _has_regained_lost_gtids(self, lost: GtidSet) -> bool:
        """Return whether a server that had lost the transactions `lost` now has them again, with the same content as in
        the relay.

        Only the first and last GTID of each interval are compared, and the GTID before each interval, which the server
        may have reused for another transaction.
        """
        for gtid in list_interval_boundary_gtids(lost):
            if self._known.waived_gtids.contains_gtid(*gtid):
                # The relay has no copy. `_find_reused_waived_gtids` judges these.
                continue
            stored = await find_stored_transaction(self._relay, *gtid)
            if stored is None and not self._known.executed.contains_gtid(*gtid):
                # The relay never had this GTID, which only precedes an interval of lost transactions, so there is
                # nothing to compare.
                continue
            if stored is None or not self._sets.has_gtid_in_binlog(gtid):
                return False
            theirs = (await self._fetch_transaction_from_server(stored[0])).transaction_sample
            if theirs is None or self._do_transactions_differ(stored, theirs):
                return False
        return True

    def _do_transactions_differ(
        self, stored: StoredTransaction, theirs: ComparableTransactionPrefix, *, is_after_errant: bool = False
    ) -> bool:
        (sample, file), state, info = stored, self._relay.state, self._info
        if sample.is_empty:
            return False
        # The server's copy is empty, which is legitimate if the statement changed no rows on a replica. Treat the two
        # copies as the same transaction only if their original commit times are equal.
        if theirs.is_empty:
            return (
                not sample.original_commit_microseconds
                or sample.original_commit_microseconds != theirs.original_commit_microseconds
            )
        one = GtidSet()
        one.add(*sample.gtid, sample.gtid[2])
        is_writer = bool(select_gtids_written_by(info.server_uuid, one)) and not info.is_galera
        is_origin = is_writer and is_current_source(info, state.source) and file.epoch == state.epoch
        # Errant transactions that were accepted as a gap count as purged.
        accepted = self._known.accepted_errant_gtids.union(
            select_gtids_written_by(info.server_uuid, self._known.purged)
        )
        has_errant = is_after_errant or accepted.overlaps(info.gtid_executed)
        return is_different_transaction(
            sample, theirs, is_origin=is_origin, has_own_changes=has_errant and not is_writer
        )

    async def _fetch_copy(self, stored: StoredTransaction, also: GtidSet | None = None) -> FetchedTransaction:
        """Fetch a transaction. The source is first asked at the place from which it sent it."""
        (sample, file), state = stored, self._relay.state
        is_sender = is_current_source(self._info, state.source) and file.epoch == state.epoch
        mark = bookmark_at_source(sample, file.name) if is_sender and not also else None
        # A bookmark that turns out wrong costs a connection.
        shown = None
        if mark and not self._is_short_of_connections():
            shown = await fetch_from_bookmark(self._access, sample, mark, self._known.executed)
        return shown or await self._fetch_transaction_from_server(sample, also)

    async def _fetch_transaction_from_server(
        self, stored: ComparableTransactionPrefix, also: GtidSet | None = None, *, needs_preceding: bool = False
    ) -> FetchedTransaction:
        """Fetch the server's copy of a stored transaction, from a bookmark if possible.

        The possibly errant transactions `also` may lie anywhere, so they rule a bookmark out.
        """
        bookmarks, shown, preceding = self._bookmarks, None, None
        if bookmarks is None:
            return await self._fetch_by_gtid(stored, also or GtidSet())
        mark = None if also else bookmarks.find(stored.gtid)
        if mark and mark.is_at(stored.gtid):
            preceding = mark.preceding
        if mark and not (needs_preceding and preceding is None):
            shown = await fetch_from_bookmark(self._access, stored, mark, self._known.executed)
            if shown is None:
                bookmarks.clear()
        if shown is None:
            shown = await self._fetch_by_gtid(stored, also or GtidSet())
            preceding = shown.preceding_gtids
        if shown.transaction_sample is not None and shown.place is not None:
            bookmarks.add_transaction(
                stored.gtid,
                (shown.place.file, shown.place.position),
                self._info.gtid_executed,
                event=shown.transaction_sample.event,
                preceding=preceding,
            )
        return shown

    async def _fetch_by_gtid(self, stored: ComparableTransactionPrefix, also: GtidSet) -> FetchedTransaction:
        """Fetch a transaction, for which the server searches its file from the start."""
        shown = await self._fetch_after(stored, self._known.executed, also)
        if self._info.flavor != MARIADB or _MISSING_PREDECESSOR_TEXT not in shown.refusal:
            return shown
        # A replica that has just got log_slave_updates has not logged what precedes its first transaction. Anywhere
        # else in its log, a missing predecessor is a hole.
        key = stored.gtid[0]
        if MariadbGtidPosition.from_gtid_set(self._info.gtid_purged).sequence_in_domain(key):
            return shown
        first = await self._fetch_after(stored, GtidSet(), also)
        before = MariadbGtidPosition.from_gtid_set(first.preceding_gtids).sequence_in_domain(key)
        return shown if first.transaction_sample is None or before else first

    async def _fetch_after(
        self, stored: ComparableTransactionPrefix, executed: GtidSet, also: GtidSet
    ) -> FetchedTransaction:
        """Fetch a transaction. MariaDB begins after any predecessor in `executed`."""
        for _ in range(TRANSACTION_FETCH_ATTEMPTS):
            shown = FetchedTransaction()
            async with self._access.connect(stored) as (dump, now):
                past = self._known.anonymous_part
                try:
                    await dump.start(build_transaction_fetch_request(stored.gtid, now, executed, also=also, past=past))
                    await read_fetched_transaction(dump, stored, shown)
                finally:
                    if errant := self._select_errant_gtids(shown, also):
                        # Save the errant GTIDs found so far in `proof`, so that the caller still gets them if its
                        # timeout cancels this binlog dump.
                        self.proof = HistoryComparison(errant=errant)
            if shown.transaction_sample is not None:
                break
        return shown
