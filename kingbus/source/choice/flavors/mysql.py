"""Compares a MySQL server's GTID sets with the relay's. MySQL's sets are exact, so plain set
arithmetic answers most questions.
"""

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.pb.command_pb2 import ReceiverSession
from kingbus.servers.server_info import is_current_source
from kingbus.source.choice.flavors.server_sets import Gtid, ServerGtidSets, filter_gtids_of_server
from kingbus.state.choice import select_gtids_written_by


class MySQLServerGtidSets(ServerGtidSets):
    """The GTID sets of a MySQL server. They list every transaction, so the methods for MariaDB's
    hidden gaps return nothing.
    """

    errant_effect_text = "apply them too late"
    empty_transactions_fill_gaps = True

    def find_gtids_missing_at_server(
        self,
        executed: GtidSet,
        source: ReceiverSession | None,
        position: MariadbGtidPosition | None = None,
    ) -> GtidSet:
        return executed.subtract(self.info.gtid_executed).subtract(
            self._gtids_being_committed(source)
        )

    def _gtids_being_committed(self, source: ReceiverSession | None) -> GtidSet:
        """Return the transactions that the server is still committing but will not roll back.

        With AFTER_SYNC, a source does not count a transaction as executed until a replica has
        acknowledged it. Such a transaction is nevertheless certain at the relay's source, and at a
        member of a replication group that has agreed on it. It is also certain at another semi-sync
        primary that wrote it: the relay can only have got it from that server's binary log, through
        one of its replicas.
        """
        info = self.info
        is_member = info.group is not None and bool(info.group.role)
        may_wait = info.has_semi_sync and not info.read_only
        own = filter_gtids_of_server(info, info.gtid_owned) if may_wait else GtidSet()
        return info.gtid_owned if is_current_source(info, source) or is_member else own

    def find_hidden_missing_gtids(
        self, executed: GtidSet, purged: GtidSet, domains: frozenset[int]
    ) -> GtidSet:
        return GtidSet()

    def has_passed_missing_gtids(
        self,
        lacks: GtidSet,
        executed: GtidSet,
        source: ReceiverSession | None,
        position: MariadbGtidPosition | None,
    ) -> bool:
        return False

    def find_gtids_lost_by_catch_up(self, lacks: GtidSet, executed: GtidSet) -> GtidSet:
        return GtidSet()

    def _find_reused_gtids(
        self, executed: GtidSet, position: MariadbGtidPosition | None
    ) -> GtidSet:
        return GtidSet()

    def find_gtids_missing_at_relay(self, executed: GtidSet) -> GtidSet:
        return self.info.gtid_executed.subtract(executed)

    def find_purged_missing_gtids(
        self, executed: GtidSet, before_start: GtidSet | None = None, needed: GtidSet | None = None
    ) -> GtidSet:
        return self.info.gtid_purged.subtract(executed)

    def find_gtids_after_divergence(self, executed: GtidSet) -> GtidSet:
        is_past = self.info.gtid_executed.contains(executed)
        return self.find_gtids_missing_at_relay(executed) if is_past else GtidSet()

    def select_errant_gtids(self, before: GtidSet, suspects: GtidSet, executed: GtidSet) -> GtidSet:
        return before.intersect(suspects)

    def has_gtid_in_binlog(self, gtid: Gtid) -> bool:
        info = self.info
        # A transaction that is still committing is certain to be in the binary log only while it
        # waits for semi-sync.
        waits = info.has_semi_sync and info.semi_sync and info.gtid_owned.contains_gtid(*gtid)
        is_there = waits or info.gtid_executed.contains_gtid(*gtid)
        return is_there and not info.gtid_purged.contains_gtid(*gtid)

    def list_gtids_masking_errant(self, executed: GtidSet) -> list[Gtid]:
        return []

    def _select_own_gtids(self, executed: GtidSet) -> GtidSet:
        return select_gtids_written_by(self.info.server_uuid, executed)

    @property
    def replica_uuid(self) -> str:
        return self.info.server_uuid.lower()

    def format_gtids_for_message(self, gtids: GtidSet) -> str:
        return str(gtids)

    def describe_gap(
        self, missing: GtidSet, executed: GtidSet, position: MariadbGtidPosition | None
    ) -> tuple[str, str]:
        unlogged = self.info.unlogged
        why = f"; with {unlogged}=OFF it never logged what it applied" if unlogged else ""
        return f"that the relay lacks: {missing}{why}", str(missing)
