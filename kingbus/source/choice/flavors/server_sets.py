"""The interface for comparing a server's GTID sets with the relay's, which MySQL and MariaDB
implement differently.

In all methods, `executed` is the relay's GTID set, and `source` is the receiver's last session.
`position` is the relay's MariaDB position, for cases where that differs from the highest numbers of
`executed`.
"""

from abc import ABC, abstractmethod
from typing import ClassVar, Final, TypeAlias

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import Position
from kingbus.pb.command_pb2 import ReceiverSession
from kingbus.servers.server_info import SourceInfo, is_current_source
from kingbus.state.choice import select_gtids_written_by

Gtid: TypeAlias = tuple[bytes, str, int]

COMPARED_TRANSACTIONS_MAX: Final = 12
"""The most transactions to compare. Each needs a separate dump, for which a server reads a file."""


def filter_gtids_of_server(info: SourceInfo, gtids: GtidSet) -> GtidSet:
    """Return the transactions in `gtids` that carry this server's own identity or the name of its
    replication group.
    """
    found = select_gtids_written_by(info.server_uuid, gtids)
    return (
        found.union(select_gtids_written_by(info.group_name, gtids)) if info.group_name else found
    )


class ServerSets(ABC):
    """The GTID sets that one server has reported, with methods that compare them with the
    relay's.
    """

    errant_effect: ClassVar[str]
    """Completes the message "Replicas would ..." about the server's errant transactions."""
    takes_empty_transactions: ClassVar[bool]
    """Whether committing empty transactions can fill a gap in the server's GTID set."""

    def __init__(self, info: SourceInfo) -> None:
        self.info = info

    # -- what only the relay has --------------------------------------------------------------

    @abstractmethod
    def lacking(
        self, executed: GtidSet, source: ReceiverSession | None, position: Position | None = None
    ) -> GtidSet:
        """Return the relay's transactions that the server lacks, by the test that the server
        applies to a connecting replica.
        """

    @abstractmethod
    def overlooked(self, executed: GtidSet, purged: GtidSet, domains: frozenset[int]) -> GtidSet:
        """Return the transactions that a new source lacks in addition to those that `lacking`
        finds.

        `purged` are the GTIDs for which the relay has no files, and `domains` are the domains that
        the last source has not deleted.
        """

    @abstractmethod
    def is_past(
        self,
        lacks: GtidSet,
        executed: GtidSet,
        source: ReceiverSession | None,
        position: Position | None,
    ) -> bool:
        """Return whether the server has all transactions that came after `lacks`, so that it will
        never get the missing ones.
        """

    @abstractmethod
    def find_gtids_lost_by_catch_up(self, lacks: GtidSet, executed: GtidSet) -> GtidSet:
        """Return the server's transactions that it could no longer send to the relay once it had
        applied the transactions in `lacks`.
        """

    def find_irrecoverable_gtids(
        self, executed: GtidSet, source: ReceiverSession | None, position: Position | None = None
    ) -> GtidSet:
        """Return the transactions that the server lacks and can never get.

        These are the transactions that the current source wrote itself and no longer has, and those
        whose numbers any server has reused (`_passed`). Another server with a gap may be a replica
        that is still filling it, and the relay does not pull from it until then. A server without
        any GTID was just reset, and its gtid_purged may still be set. A Galera node may lag behind
        another node that wrote under the same server id.
        """
        info = self.info
        if not info.gtid_executed or info.is_galera:
            return GtidSet()
        lost = self._passed(executed, position)
        if is_current_source(info, source):
            own = self._written(executed).subtract(info.gtid_executed)
            lost = lost.union(own.subtract(info.gtid_owned))
        return lost

    @abstractmethod
    def _passed(self, executed: GtidSet, position: Position | None) -> GtidSet:
        """Return the transactions that the server lacks and whose numbers it has reused for other
        transactions.
        """

    # -- what only the server has -------------------------------------------------------------

    @abstractmethod
    def find_gtids_missing_at_relay(self, executed: GtidSet) -> GtidSet:
        """Return the transactions that the server has and the relay lacks."""

    def find_own_unrelayed_gtids(self, executed: GtidSet) -> GtidSet:
        """Return the transactions that the server has written itself, or is committing, and that
        the relay lacks.
        """
        waiting = self.info.gtid_owned.subtract(executed)
        return filter_gtids_of_server(
            self.info, self.find_gtids_missing_at_relay(executed).union(waiting)
        )

    @abstractmethod
    def find_purged_missing_gtids(
        self, executed: GtidSet, before_start: GtidSet | None = None, needed: GtidSet | None = None
    ) -> GtidSet:
        """Return the transactions that the server has purged and the relay lacks.

        `before_start` are the GTIDs from before the relay's newest file. `needed` is `executed`
        without the transactions that were given up.
        """

    @abstractmethod
    def find_gtids_after_divergence(self, executed: GtidSet) -> GtidSet:
        """Return the transactions that a diverged source has written after everything that the
        relay ever sent out.

        Once these count as purged, a replica with the old rows lacks them and is refused, while a
        rebuilt replica has them. The result is empty while the source lacks anything that the relay
        has, because then the two kinds of replicas cannot be told apart.
        """

    @abstractmethod
    def select_errant_gtids(self, before: GtidSet, suspects: GtidSet, executed: GtidSet) -> GtidSet:
        """Return the errant transactions: those of `suspects` that are in `before`, the server's
        GTIDs preceding the relay's last transaction.
        """

    # -- which transactions to compare --------------------------------------------------------

    @abstractmethod
    def has_gtid_in_binlog(self, gtid: Gtid) -> bool:
        """Whether the server has a transaction with this GTID and has not purged it."""

    def list_last_own_gtids(self, executed: GtidSet) -> list[Gtid]:
        """Return the last transaction in `executed` that the server wrote itself, for each tag or
        domain.
        """
        ends = {(uuid, tag): last for uuid, tag, _, last in self._written(executed).runs()}
        return [(uuid, tag, last) for (uuid, tag), last in ends.items()][:COMPARED_TRANSACTIONS_MAX]

    @abstractmethod
    def list_gtids_masking_errant(self, executed: GtidSet) -> list[Gtid]:
        """Return the server's transactions in the relay's log whose numbers may hide earlier,
        errant transactions.
        """

    @abstractmethod
    def _written(self, executed: GtidSet) -> GtidSet:
        """Return the transactions in `executed` that the server wrote itself, judging by their
        GTIDs.
        """

    # -- names --------------------------------------------------------------------------------

    @property
    @abstractmethod
    def replica_uuid(self) -> str:
        """The UUID that the server announces when it connects as a replica, or "" if it announces
        none.
        """

    @abstractmethod
    def named(self, gtids: GtidSet) -> str:
        """Format some of the server's GTIDs for a message."""

    @abstractmethod
    def describe_gap(
        self, missing: GtidSet, executed: GtidSet, position: Position | None
    ) -> tuple[str, str]:
        """Return the text that follows "has purged transactions" in a message, and the argument for
        `kingbus source accept-gap`.
        """
