"""The interface for comparing a database server's GTID sets with the relay's, which MySQL and MariaDB implement
differently.

In all methods, `executed` is the relay's GTID set, and `source` describes the server from which the relay last
replicated. `position` is the relay's MariaDB GTID position, needed if that differs from the highest sequence numbers in
`executed`.
"""

from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import ClassVar, Final, TypeAlias

from kingbus.base.pb.command_pb2 import ReceiverSession
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers.server_info import SourceInfo, is_current_source
from kingbus.relay.state.choice import select_gtids_written_by

Gtid: TypeAlias = tuple[bytes, str, int]

COMPARED_TRANSACTIONS_MAX: Final = 12
"""The maximum number of transactions whose content is compared between a database server and the relay. Each comparison
needs its own binlog dump, for which the server must read a binlog file.
"""


def filter_gtids_originating_on_server(info: SourceInfo, gtids: GtidSet) -> GtidSet:
    """Return the transactions in `gtids` that carry this server's own identity or the name of its replication group."""
    found = select_gtids_written_by(info.server_uuid, gtids)
    return found.union(select_gtids_written_by(info.group_name, gtids)) if info.group_name else found


@dataclass(eq=False, repr=False)
class ServerGtidSets(ABC):
    """The GTID sets that one server has reported, with methods that compare them with the relay's."""

    can_leave_out_transactions: ClassVar[bool]
    """Whether readers can go on without single transactions of a new source."""
    empty_transactions_fill_gaps: ClassVar[bool]
    """Whether a server can make up for missing GTIDs by committing empty transactions under them.
    This works on MySQL, but not on MariaDB.
    """
    info: SourceInfo

    # The following methods find transactions that the relay has and the database server lacks.

    @abstractmethod
    def find_gtids_missing_at_server(
        self, executed: GtidSet, source: ReceiverSession | None, position: MariadbGtidPosition | None = None
    ) -> GtidSet:
        """Return the relay's transactions that the database server lacks. The test is the one that the server itself
        uses to decide whether a connecting replica is ahead of it.
        """

    @abstractmethod
    def find_hidden_missing_gtids(self, executed: GtidSet, purged: GtidSet, domains: frozenset[int]) -> GtidSet:
        """Return the relay's transactions that a new source lacks, but that `find_gtids_missing_at_server` misses. This
        happens only on MariaDB, whose own position check ignores unknown GTID domains and skipped numbers.

        `purged` are the GTIDs for which the relay has no binlog files, and `domains` are the GTID domains that the last
        source has not deleted.
        """

    @abstractmethod
    def has_passed_missing_gtids(
        self, lacks: GtidSet, executed: GtidSet, source: ReceiverSession | None, position: MariadbGtidPosition | None
    ) -> bool:
        """Return whether the server already has all of the relay's transactions that follow the missing transactions
        `lacks`. In that case replication will never deliver the missing ones.
        """

    @abstractmethod
    def find_gtids_lost_by_catch_up(self, lacks: GtidSet, executed: GtidSet) -> GtidSet:
        """Return the transactions that only the server has, and that would never reach the relay if the server first
        applied its missing transactions `lacks`.

        This happens on MariaDB, which sends only the events that follow the relay's GTID position in its binary log.
        """

    def find_irrecoverable_gtids(
        self, executed: GtidSet, source: ReceiverSession | None, position: MariadbGtidPosition | None = None
    ) -> GtidSet:
        """Return the relay's transactions that the server lacks and can never get by replication: transactions that the
        current source wrote itself and has lost, and transactions whose GTID numbers the server has reused.

        The result is empty for a server without any GTIDs, which was just reset and may still have `gtid_purged` set.
        It is also empty for a Galera node, which may merely lag behind another node with the same server id.
        """
        info = self.info
        if not info.gtid_executed or info.is_galera:
            return GtidSet()
        lost = self._find_reused_gtids(executed, position)
        if is_current_source(info, source):
            own = self._select_own_gtids(executed).subtract(info.gtid_executed)
            lost = lost.union(own.subtract(info.gtid_owned))
        return lost

    @abstractmethod
    def _find_reused_gtids(self, executed: GtidSet, position: MariadbGtidPosition | None) -> GtidSet:
        """Return the transactions that the server lacks and whose numbers it has reused for other transactions."""

    # The following methods find transactions that the database server has and the relay lacks.

    @abstractmethod
    def find_gtids_missing_at_relay(self, executed: GtidSet) -> GtidSet:
        """Return the transactions that the server has and the relay lacks."""

    def find_local_writes_missing_at_relay(self, executed: GtidSet) -> GtidSet:
        """Return the transactions that the server has written itself, or is committing, and that the relay lacks."""
        waiting = self.info.gtid_owned.subtract(executed)
        return filter_gtids_originating_on_server(self.info, self.find_gtids_missing_at_relay(executed).union(waiting))

    @abstractmethod
    def find_purged_missing_gtids(
        self, executed: GtidSet, before_start: GtidSet | None = None, needed: GtidSet | None = None
    ) -> GtidSet:
        """Return the transactions that the server has purged from its binary log before the relay received them.

        For MariaDB, `before_start` holds the GTIDs that precede the relay's newest binlog file, and `needed` is the
        relay's set `executed` minus the transactions whose loss an operator has accepted.
        """

    @abstractmethod
    def find_gtids_after_divergence(self, executed: GtidSet, given_up: GtidSet) -> GtidSet:
        """Return the transactions that a source with a diverged history has written beyond everything that the relay
        has received.

        If the relay marks these as purged, it refuses replicas that still have the old history, and accepts replicas
        rebuilt from the source. The result is empty while the source lacks any of the relay's GTIDs, because the two
        kinds of replicas then cannot be told apart. It need not have those that were `given_up` earlier.
        """

    @abstractmethod
    def select_errant_gtids(self, before: GtidSet, suspects: GtidSet, executed: GtidSet) -> GtidSet:
        """Return the GTIDs in `suspects` that are errant transactions, because the server logged them before the
        relay's last transaction and yet the relay never received them.

        `before` holds the GTIDs that precede that transaction in the server's binary log.
        """

    @abstractmethod
    def select_relayed_gtids(self, errant: GtidSet, executed: GtidSet) -> GtidSet:
        """Return the errant transactions that readers are certain to get once they are accepted."""

    @abstractmethod
    def plan_gap_for_errant(self, errant: GtidSet, executed: GtidSet) -> tuple[GtidSet, GtidSet]:
        """Return the gap that stands for errant transactions, and the part of it that no dump may resume after."""

    # The following methods select the transactions whose content is compared between the database server and the relay.

    @abstractmethod
    def has_gtid_in_binlog(self, gtid: Gtid) -> bool:
        """Whether the server has a transaction with this GTID and has not purged it."""

    def select_purged_gtids(self, gtids: GtidSet) -> GtidSet:
        """Return those of the server's transactions `gtids` that are no longer in its binary log."""
        return gtids.intersect(self.info.gtid_purged)

    def has_purged_all(self, gtids: GtidSet) -> bool:
        """Return whether the server has purged all of these transactions, so that none can be compared."""
        return self.info.gtid_purged.contains(gtids)

    def list_last_locally_written_gtids(self, executed: GtidSet) -> list[Gtid]:
        """Return the last transaction in `executed` that the server wrote itself, for each tag or domain."""
        ends = {(uuid, tag): last for uuid, tag, _, last in self._select_own_gtids(executed).runs()}
        return [(uuid, tag, last) for (uuid, tag), last in ends.items()][:COMPARED_TRANSACTIONS_MAX]

    @abstractmethod
    def list_gtids_that_may_hide_errant(self, executed: GtidSet) -> list[Gtid]:
        """Return the first GTIDs that this server wrote among the relay's transactions. MariaDB reports only the last
        sequence number of each server, so errant transactions before these GTIDs are not visible in its GTID set.
        """

    @abstractmethod
    def _select_own_gtids(self, executed: GtidSet) -> GtidSet:
        """Return the transactions in `executed` that the server wrote itself, judging by their GTIDs."""

    @property
    @abstractmethod
    def replica_uuid(self) -> str:
        """The UUID that the server announces when it connects as a replica, or "" if it announces none."""

    @abstractmethod
    def format_gtids_for_message(self, gtids: GtidSet) -> str:
        """Format some of the server's GTIDs for a message."""

    @abstractmethod
    def describe_purged_gtid_gap(
        self, missing: GtidSet, executed: GtidSet, position: MariadbGtidPosition | None
    ) -> tuple[str, str]:
        """Describe the transactions `missing`, which the source purged before the relay received them. Return the end
        of the message "the source has purged transactions ...", and the GTID argument for `kingbus source accept-gap`.
        """
