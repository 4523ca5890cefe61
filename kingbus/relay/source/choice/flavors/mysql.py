"""Compares a MySQL server's GTID sets with the relay's. MySQL's sets are exact, so plain set arithmetic answers most
questions.
"""

from kingbus.base.pb.command_pb2 import ReceiverSession
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers.server_info import is_current_source
from kingbus.relay.source.choice.flavors.server_sets import Gtid, ServerGtidSets, filter_gtids_originating_on_server
from kingbus.relay.state.choice import select_gtids_written_by


class MySQLServerGtidSets(ServerGtidSets):
    """Compares a MySQL server's GTID sets with the relay's. MySQL's sets list every transaction, so the methods that
    look for transactions hidden by MariaDB's GTID positions return nothing here.
    """

    can_leave_out_transactions = True
    empty_transactions_fill_gaps = True

    def find_gtids_missing_at_server(
        self, executed: GtidSet, source: ReceiverSession | None, position: MariadbGtidPosition | None = None
    ) -> GtidSet:
        return executed.subtract(self.info.gtid_executed).subtract(self._gtids_being_committed(source))

    def _gtids_being_committed(self, source: ReceiverSession | None) -> GtidSet:
        """Return the part of the server's `gtid_owned` that is certain to commit, and can therefore be treated as
        executed.

        With AFTER_SYNC, a logged transaction stays out of `gtid_executed` until a replica acknowledges it. All of
        `gtid_owned` counts on the relay's current source and on a Group Replication member. On another semi-sync
        primary only its own transactions count, because the relay can have them only if that server logged them.
        """
        info = self.info
        is_member = info.group is not None and bool(info.group.role)
        may_wait = info.has_semi_sync and not info.read_only
        own = filter_gtids_originating_on_server(info, info.gtid_owned) if may_wait else GtidSet()
        return info.gtid_owned if is_current_source(info, source) or is_member else own

    def find_hidden_missing_gtids(self, executed: GtidSet, purged: GtidSet, domains: frozenset[int]) -> GtidSet:
        return GtidSet()

    def has_passed_missing_gtids(
        self, lacks: GtidSet, executed: GtidSet, source: ReceiverSession | None, position: MariadbGtidPosition | None
    ) -> bool:
        return False

    def find_gtids_lost_by_catch_up(self, lacks: GtidSet, executed: GtidSet) -> GtidSet:
        return GtidSet()

    def _find_reused_gtids(self, executed: GtidSet, position: MariadbGtidPosition | None) -> GtidSet:
        return GtidSet()

    def find_gtids_missing_at_relay(self, executed: GtidSet) -> GtidSet:
        return self.info.gtid_executed.subtract(executed)

    def find_purged_missing_gtids(
        self, executed: GtidSet, before_start: GtidSet | None = None, needed: GtidSet | None = None
    ) -> GtidSet:
        return self.info.gtid_purged.subtract(executed)

    def find_gtids_after_divergence(self, executed: GtidSet, given_up: GtidSet) -> GtidSet:
        is_past = self.info.gtid_executed.contains(executed.subtract(given_up))
        return self.find_gtids_missing_at_relay(executed) if is_past else GtidSet()

    def select_errant_gtids(self, before: GtidSet, suspects: GtidSet, executed: GtidSet) -> GtidSet:
        return before.intersect(suspects)

    def select_relayed_gtids(self, errant: GtidSet, executed: GtidSet) -> GtidSet:
        return errant

    def plan_gap_for_errant(self, errant: GtidSet, executed: GtidSet) -> tuple[GtidSet, GtidSet]:
        return errant, GtidSet()

    def has_gtid_in_binlog(self, gtid: Gtid) -> bool:
        info = self.info
        # Count a GTID in `gtid_owned` as present only if semi-sync is on. A commit that waits for an acknowledgement
        # has already been written to the binary log.
        waits = info.has_semi_sync and info.semi_sync and info.gtid_owned.contains_gtid(*gtid)
        is_there = waits or info.gtid_executed.contains_gtid(*gtid)
        return is_there and not info.gtid_purged.contains_gtid(*gtid)

    def list_gtids_that_may_hide_errant(self, executed: GtidSet) -> list[Gtid]:
        return []

    def _select_own_gtids(self, executed: GtidSet) -> GtidSet:
        return select_gtids_written_by(self.info.server_uuid, executed)

    @property
    def replica_uuid(self) -> str:
        return self.info.server_uuid.lower()

    def format_gtids_for_message(self, gtids: GtidSet) -> str:
        return str(gtids)

    def describe_purged_gtid_gap(
        self, missing: GtidSet, executed: GtidSet, position: MariadbGtidPosition | None
    ) -> tuple[str, str]:
        unlogged = self.info.unlogged
        why = f"; with {unlogged}=OFF it never logged what it applied" if unlogged else ""
        return f"that the relay lacks: {missing}{why}", str(missing)
