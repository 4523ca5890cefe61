"""Compares a MariaDB server's GTIDs with the relay's.

MariaDB reports only the last sequence number for each domain and server id. Lower numbers may belong to other server
ids, so MySQL's plain set arithmetic would give wrong answers.
"""

from dataclasses import replace

from kingbus.base.pb.command_pb2 import ReceiverSession
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import (
    MariadbGtidPosition,
    is_mariadb_domain_server_key,
    make_domain_server_key,
    split_domain_server_key,
)
from kingbus.mysql.binlog.mariadb_order import last_sequence_by_server
from kingbus.mysql.servers.server_info import SourceInfo, is_current_source
from kingbus.relay.source.choice.flavors.server_sets import (
    COMPARED_TRANSACTIONS_MAX,
    Gtid,
    ServerGtidSets,
    filter_gtids_originating_on_server,
)


def include_unlogged_applied_gtids(info: SourceInfo, executed: GtidSet, source: ReceiverSession | None) -> SourceInfo:
    """Return a copy of `info` in which the transactions that a MariaDB server has applied but not logged count as
    executed and purged, as they do on MySQL.

    This occurs after a restore and with log_slave_updates=OFF. The server can then still serve a replica that is
    exactly at its gtid_slave_pos. Only GTID domains that the relay has are counted, because others may have been
    deleted.
    """
    is_source = is_current_source(info, source)
    is_reset = is_source and not info.gtid_executed and bool(filter_gtids_originating_on_server(info, executed))
    if info.is_galera or is_reset:
        return info
    domains, found = MariadbGtidPosition.from_gtid_set(executed).last, GtidSet()
    for domain, (server, last) in info.applied.last.items():
        gtid = make_domain_server_key(domain, server), "", last
        is_relayed = executed.contains_gtid(*gtid) if is_source else domain in domains
        if is_relayed and not info.gtid_executed.contains_gtid(*gtid):
            found.add(gtid[0], "", 1, last)
    if not found:
        return info
    return replace(info, gtid_executed=info.gtid_executed.union(found), gtid_purged=info.gtid_purged.union(found))


def binlog_gtid_position(info: SourceInfo) -> MariadbGtidPosition:
    """Return the last GTID of each domain in a MariaDB server's binary log."""
    return info.position if info.position.last else MariadbGtidPosition.from_gtid_set(info.gtid_executed)


def find_position_before_own_gtids(info: SourceInfo, own: GtidSet) -> MariadbGtidPosition | None:
    """Return the position from which a server sends its own last transactions `own`, or None if that is not known.

    It has the server's own previous GTID in each of their domains, so that none of them can lie before it.
    """
    last = dict(binlog_gtid_position(info).last)
    for key, _, first, _ in reversed(list(own.runs())):
        if first == 1 or not MariaDBServerGtidSets(info).has_gtid_in_binlog((key, "", first - 1)):
            return None
        domain, server = split_domain_server_key(key)
        last[domain] = server, first - 1
    return MariadbGtidPosition(last)


def _domain_and_server_keys(gtids: GtidSet) -> set[bytes]:
    """Return the (domain, server id) keys that occur in a GTID set."""
    return {key for key, *_ in gtids.runs() if is_mariadb_domain_server_key(key)}


def _gtid_domain_of_key(key: bytes) -> int:
    return split_domain_server_key(key)[0]


class MariaDBServerGtidSets(ServerGtidSets):
    """Compares a MariaDB server's GTIDs with the relay's by position within each domain, as MariaDB itself does."""

    can_leave_out_transactions = False
    empty_transactions_fill_gaps = False

    def find_gtids_missing_at_server(
        self, executed: GtidSet, source: ReceiverSession | None, position: MariadbGtidPosition | None = None
    ) -> GtidSet:
        """Return the relay's transactions (`executed`) that this MariaDB server lacks, considering only the GTID
        domains in which the server does not have the relay's last GTID.

        Domains unknown to the server are ignored, as MariaDB itself does. But a server that has none of the relay's
        domains is unrelated, and lacks everything.
        """
        has, had = (self.info.gtid_executed, (position or MariadbGtidPosition.from_gtid_set(executed)).last)
        shared = MariadbGtidPosition.from_gtid_set(has).last.keys() & had.keys()
        behind = {
            domain
            for domain, (server, sequence) in had.items()
            if not has.contains_gtid(make_domain_server_key(domain, server), "", sequence)
            and (domain in shared or not shared)
        }
        left = executed.subtract(has)
        return left.filter_by_uuids({key for key in left.uuids() if split_domain_server_key(key)[0] in behind})

    def find_hidden_missing_gtids(self, executed: GtidSet, purged: GtidSet, domains: frozenset[int]) -> GtidSet:
        """Return the relay's transactions that a prospective MariaDB source lacks, although MariaDB would accept the
        relay's GTID position without an error.

        For example, MariaDB ignores GTID domains that it has never seen, so it would not notice that it has missed all
        writes of a server with a domain of its own.
        """
        info = self.info
        found = GtidSet() if info.is_galera else self._find_gtids_skipped_by_server(executed.subtract(purged))
        unknown = domains - {*MariadbGtidPosition.from_gtid_set(info.gtid_executed).last, *info.applied.last}
        keys = {key for key in _domain_and_server_keys(executed) if _gtid_domain_of_key(key) in unknown}
        return found.union(executed.filter_by_uuids(keys))

    def _find_gtids_skipped_by_server(self, executed: GtidSet) -> GtidSet:
        """Return the transactions in `executed` that this MariaDB server lacks although it may have all later ones,
        such as a local write at a replica from which the relay once replicated.

        A restored server does not list the server ids that wrote before its backup. So an unlisted server id counts
        only if another server id used the same sequence numbers, which shows that both wrote at the same time.
        """
        has, purged, found = (
            self.info.gtid_executed,
            MariadbGtidPosition.from_gtid_set(self.info.gtid_purged),
            GtidSet(),
        )
        listed, domains, keys = (
            has.uuids(),
            MariadbGtidPosition.from_gtid_set(has).last,
            _domain_and_server_keys(executed),
        )
        for key in keys:
            left = executed.filter_by_uuids({key}).subtract(has)
            if _gtid_domain_of_key(key) not in domains or not left:
                continue
            if key not in listed:
                siblings = {other for other in keys - {key} if _gtid_domain_of_key(other) == _gtid_domain_of_key(key)}
                others = GtidSet()
                for _, _, first, last in executed.filter_by_uuids(siblings).runs():
                    if last > purged.sequence_in_domain(key):
                        others.add(key, "", max(first, purged.sequence_in_domain(key) + 1), last)
                if not left.intersect(others):
                    continue
            found.update(left)
        return found

    def has_passed_missing_gtids(
        self, lacks: GtidSet, executed: GtidSet, source: ReceiverSession | None, position: MariadbGtidPosition | None
    ) -> bool:
        if self.find_gtids_missing_at_server(executed, source, position):
            return False
        return self._find_gtids_skipped_by_server(executed).contains(lacks)

    def find_gtids_lost_by_catch_up(self, lacks: GtidSet, executed: GtidSet) -> GtidSet:
        """Return the transactions that only this MariaDB server has, if they are in a GTID domain in which the server
        also misses transactions (`lacks`).

        If the server applied the missing transactions now, its own would precede the relay's GTID position in its
        binary log, and would never be sent to the relay.
        """
        more = self.find_gtids_missing_at_relay(executed)
        shared = (
            MariadbGtidPosition.from_gtid_set(more).last.keys() & MariadbGtidPosition.from_gtid_set(lacks).last.keys()
        )
        return more if shared else GtidSet()

    def _find_reused_gtids(self, executed: GtidSet, position: MariadbGtidPosition | None) -> GtidSet:
        """Return the transactions that the server lacks and whose sequence numbers it has reused.

        This happens if the server became the source without having received all of a domain, and has written in that
        domain since.
        """
        has, now, found = self.info.gtid_executed, binlog_gtid_position(self.info), GtidSet()
        if self.info.replication == "running":
            return found
        for domain, (server, last) in (position or MariadbGtidPosition.from_gtid_set(executed)).last.items():
            key = make_domain_server_key(domain, server)
            if now.sequence_in_domain(key) < last or has.contains_gtid(key, "", last):
                continue
            writers = {writer for writer in _domain_and_server_keys(executed) if _gtid_domain_of_key(writer) == domain}
            had = executed.filter_by_uuids(writers)
            common = MariadbGtidPosition.from_gtid_set(had.intersect(has)).sequence_in_domain(key)
            for writer, _, first, end in had.subtract(has).runs():
                # A server restored from a backup does not list the server ids that wrote before the backup. So for an
                # unlisted server id, count only sequence numbers after the last one that the server shares with the
                # relay.
                begin = first if writer in has.uuids() else max(first, common + 1)
                if begin <= end:
                    found.add(writer, "", begin, end)
            found.add(key, "", last, last)
        return found

    def find_gtids_missing_at_relay(self, executed: GtidSet) -> GtidSet:
        """Return the server's transactions that the relay lacks. Only numbers above the relay's last number from the
        same server id count.
        """
        ends: dict[bytes, int] = {}
        for key, _, _, last in executed.runs():
            ends[key] = max(last, ends.get(key, 0))
        found = GtidSet()
        for key, tag, first, last in self.info.gtid_executed.subtract(executed).runs():
            if last > ends.get(key, 0):
                found.add(key, tag, first, last)
        return found

    def find_purged_missing_gtids(
        self, executed: GtidSet, before_start: GtidSet | None = None, needed: GtidSet | None = None
    ) -> GtidSet:
        """Return the transactions that the server has purged and the relay lacks.

        MariaDB reports only the last purged GTID of each domain. The relay is past that GTID if it has it, or if the
        GTID is in `before_start`. Otherwise the GTID counts as missing if its number is above that of `needed`, or if
        it continues the numbers of a server id that still writes in the domain. In any other case the source itself
        refuses the dump.
        """
        highest = MariadbGtidPosition.from_gtid_set(executed if needed is None else needed)
        ends, missing = last_sequence_by_server(executed), GtidSet()
        for key, tag, _, last in self.info.gtid_purged.runs():
            is_past = before_start is not None and before_start.contains_gtid(key, tag, last)
            domain, server = split_domain_server_key(key)
            is_writer = self.info.position.last.get(domain, (None, 0))[0] == server
            is_next = is_writer and 0 < ends.get(key, 0) < last
            if not is_past and (last > highest.sequence_in_domain(key) or is_next):
                missing.add(key, tag, 1, last)
        return missing.subtract(executed)

    def find_gtids_after_divergence(self, executed: GtidSet, given_up: GtidSet) -> GtidSet:
        had, now = (
            MariadbGtidPosition.from_gtid_set(executed),
            MariadbGtidPosition.from_gtid_set(self.info.gtid_executed),
        )
        found = GtidSet()
        if now.is_at_or_past(had):
            for domain, (server, last) in now.domains_ahead_of(had).last.items():
                key = make_domain_server_key(domain, server)
                found.add(key, "", had.sequence_in_domain(key) + 1, last)
        return found

    def select_errant_gtids(self, before: GtidSet, suspects: GtidSet, executed: GtidSet) -> GtidSet:
        earlier, found = MariaDBServerGtidSets(replace(self.info, gtid_executed=before)), GtidSet()
        for key, tag, first, last in earlier.find_gtids_missing_at_relay(executed).runs():
            if suspects.contains_gtid(key, tag, last):
                found.add(key, tag, first, last)
        return found

    def select_relayed_gtids(self, errant: GtidSet, executed: GtidSet) -> GtidSet:
        """Return those in domains that no other server has written to.

        MariaDB sends only what follows the relay's position in a domain, and numbers do not show that order.
        """
        keys = _domain_and_server_keys(executed)
        return errant.filter_by_uuids(
            {key for key in errant.uuids() if _gtid_domain_of_key(key) not in map(_gtid_domain_of_key, keys - {key})}
        )

    def plan_gap_for_errant(self, errant: GtidSet, executed: GtidSet) -> tuple[GtidSet, GtidSet]:
        """In a shared domain a dump cannot skip single transactions, so the gap reaches to the server's last one."""
        shared = errant.subtract(self.select_relayed_gtids(errant, executed))
        domains, lacked = set(map(_gtid_domain_of_key, shared.uuids())), self.find_gtids_missing_at_relay(executed)
        keys = {key for key in lacked.uuids() if _gtid_domain_of_key(key) in domains}
        ends = binlog_gtid_position(self.info).last
        last_writers = {make_domain_server_key(domain, server) for domain, (server, _) in ends.items()}
        return errant.union(lacked.filter_by_uuids(keys)), lacked.filter_by_uuids(keys - last_writers)

    def has_gtid_in_binlog(self, gtid: Gtid) -> bool:
        info, (key, _, number) = self.info, gtid
        purged_end = MariadbGtidPosition.from_gtid_set(info.gtid_purged).sequence_in_domain(key)
        # If sequence numbers in this GTID domain went backwards, a low number does not prove that the GTID was purged:
        # transactions of the server id that wrote last are the newest.
        domain, server = split_domain_server_key(key)
        last_server, last = binlog_gtid_position(info).last.get(domain, (None, 0))
        is_kept = number > purged_end or (server == last_server and last < purged_end)
        is_there = is_kept and info.gtid_executed.contains_gtid(*gtid)
        return is_there and not info.gtid_purged.contains_gtid(*gtid)

    def select_purged_gtids(self, gtids: GtidSet) -> GtidSet:
        purged, found = MariadbGtidPosition.from_gtid_set(self.info.gtid_purged), GtidSet()
        for key, tag, first, last in gtids.runs():
            if first <= (end := purged.sequence_in_domain(key)):
                found.add(key, tag, first, min(last, end))
        return found

    def list_gtids_that_may_hide_errant(self, executed: GtidSet) -> list[Gtid]:
        """Return, for each MariaDB GTID domain, the first of the relay's transactions that originated on this server.

        The caller checks whether the server wrote errant transactions before these. Its GTID state cannot show them,
        because MariaDB reports only each server id's last sequence number.
        """
        if self.info.is_galera:
            return []
        firsts = {key: first for key, _, first, _ in filter_gtids_originating_on_server(self.info, executed).runs()}
        return [(key, "", first) for key, first in list(firsts.items())[:COMPARED_TRANSACTIONS_MAX] if first > 1]

    def _select_own_gtids(self, executed: GtidSet) -> GtidSet:
        # Ignore GTID domains that the source no longer has, because deleting a domain loses no data.
        domains, server_id = (MariadbGtidPosition.from_gtid_set(self.info.gtid_executed).last, self.info.server_id)
        keys = {key for key in _domain_and_server_keys(executed) if split_domain_server_key(key)[1] == server_id}
        return executed.filter_by_uuids({key for key in keys if _gtid_domain_of_key(key) in domains})

    @property
    def replica_uuid(self) -> str:
        return ""

    def format_gtids_for_message(self, gtids: GtidSet) -> str:
        return f"up to {MariadbGtidPosition.from_gtid_set(gtids)}"

    def describe_purged_gtid_gap(
        self, missing: GtidSet, executed: GtidSet, position: MariadbGtidPosition | None
    ) -> tuple[str, str]:
        end, own_end = (
            MariadbGtidPosition.from_gtid_set(missing),
            str(position or MariadbGtidPosition.from_gtid_set(executed)) or "nothing",
        )
        return f"up to GTID position {end}, which the relay lacks: it has up to {own_end}", str(end)
