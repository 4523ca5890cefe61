"""Finds the transactions that only a former source has, and checks that the rest of its history matches the relay's."""

from contextlib import closing
from dataclasses import dataclass
from typing import Final

from kingbus.admin.api.client import AdminApiError
from kingbus.base.errors import KingbusError
from kingbus.failover.rejoin import own_log
from kingbus.failover.rejoin.options import RejoinOptions, RewindCannotRestoreDataError
from kingbus.failover.rejoin.sets import (
    SharedAndUnreplicatedGtids,
    split_mariadb_unreplicated_gtids,
    split_mysql_unreplicated_gtids,
)
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.relay import get_source_address
from kingbus.failover.shared.upstreams import executed_at
from kingbus.mysql.binlog.gtid import GtidSet, abbreviate_gtid_set
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.recover.mistakes.finding import SelectionSummary
from kingbus.recover.mistakes.log.found import transaction_time
from kingbus.recover.mistakes.selection import TransactionSelection, find_selected_transactions
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.state.choice import select_gtids_written_by

_DIVERGED_HISTORY_CODES: Final = frozenset(
    {SourceDecisionCode.ON_RECORD, SourceDecisionCode.DIFFERS, SourceDecisionCode.ABANDONED}
)


@dataclass(eq=False, repr=False)
class GtidHistoryComparer:
    """Compares a former source's transactions with the relay's before that server becomes a replica, without changing
    anything.

    The methods raise RewindCannotRestoreDataError if the histories have diverged so that the server needs a fresh copy
    of the data.
    """

    member: ClusterConnection
    options: RejoinOptions

    def split_shared_and_unreplicated(
        self, server: AdminServerConnection, state: DatabaseServerFacts
    ) -> SharedAndUnreplicatedGtids:
        """Split a former source's executed GTID set into the GTIDs that the relay or the current source also has, and
        the GTIDs that only this server has. The transactions' contents are not compared.
        """
        # Read the server's GTIDs before the relay's, so that a new transaction cannot make the server seem ahead.
        executed = executed_at(server)
        status = self.member.api.get_binlog_syncer_status(channel=self.options.channel)
        relayed = GtidSet.parse(status["executed_gtid_set"])
        had = relayed.subtract(GtidSet.parse(status["given_up_gtid_set"]))
        had.update(GtidSet.parse(status["harmless_gtid_set"]))
        purged = GtidSet.parse(status["purged_gtid_set"])

        def compared() -> SharedAndUnreplicatedGtids:
            if state.dialect.is_mariadb:
                return split_mariadb_unreplicated_gtids(executed, had, purged=purged, server_id=state.server_id)
            return split_mysql_unreplicated_gtids(executed, had)

        # If the server has GTIDs that the relay lacks, ask the current source too. The source may have those
        # transactions, and the relay may simply not have received them yet.
        if compared().unreplicated_gtids:
            try:
                with closing(
                    self.options.account.create_server_connection(get_source_address(status), login_seconds=3.0)
                ) as source:
                    had.update(executed_at(source))
            except ServerError:
                # An unreachable source matters only while the relay is replicating from it. A stopped relay will not
                # receive the extra transactions, so they count as unreplicated.
                if status["status"] == "running":
                    raise
        split = compared()
        if had and not split.shared_gtids.overlaps(had):
            raise RewindCannotRestoreDataError("the server has no transaction in common with the source")
        # Refuse the server if it has lost transactions that it wrote itself as the source. A replica skips events with
        # its own server_id, so only a fresh copy of the data can bring them back.
        if lost := state.missing_gtids(select_gtids_written_by(state.uuid, relayed), had=split.shared_gtids):
            raise RewindCannotRestoreDataError(
                f"the server has lost transactions that it wrote while it was the source: {abbreviate_gtid_set(lost)}"
            )
        return split

    def require_binlog_samples_match_relay(self) -> None:
        """Raise RewindCannotRestoreDataError if samples of the server's binary log differ from the relay's log."""
        compared = self.options.failover_request.compare_candidate_with_relay(self.member.api, ignores_old_source=True)
        if compared.get("code") in _DIVERGED_HISTORY_CODES:
            raise RewindCannotRestoreDataError(compared["reason"])

    def require_shared_gtids_identical(
        self, server: AdminServerConnection, state: DatabaseServerFacts, split: SharedAndUnreplicatedGtids
    ) -> None:
        """Check that the GTIDs that the server shares with the relay denote the same transactions.

        A server that lost the end of its binary log, or was restored, reuses GTIDs for other rows.
        """
        self.require_binlog_samples_match_relay()
        runs = list(select_gtids_written_by(state.uuid, split.shared_gtids).runs())
        if not runs:
            return
        key, tag, _, number = runs[-1]
        last = GtidSet()
        last.add(key, tag, number, number)
        try:
            written = own_log.read_transaction_timestamp(server, split.shared_gtids.subtract(last), last)
            if written is None or written < (started := server.query_start_time()):
                return
            (relayed,) = find_selected_transactions(
                self.member.api, self.options.channel, TransactionSelection(gtids=last), SelectionSummary()
            )
        except AdminApiError:
            raise
        except KingbusError:
            # Skip comparing the commit times of the last GTID that the server shares with the relay, because one of the
            # two has already purged that transaction.
            return
        if transaction_time(relayed).timestamp() < min(started, written - 1):
            raise RewindCannotRestoreDataError(
                "since its last start, the server has logged a different transaction under the "
                f"already relayed GTID {abbreviate_gtid_set(last)}"
            )
