"""Splits a former source's GTID set into the transactions that other servers have too, and those that only it has. This
module does no I/O.
"""

from dataclasses import dataclass

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition, split_domain_server_key


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedAndUnreplicatedGtids:
    """A former source's GTIDs: `shared_gtids` are shared with the relay or source, and `unreplicated_gtids` exist only
    on this server.

    For MariaDB, `shared_gtids` has each server id's sequence numbers from 1, like a parsed `gtid_binlog_state`.
    """

    shared_gtids: GtidSet
    unreplicated_gtids: GtidSet


def split_mysql_unreplicated_gtids(executed: GtidSet, had: GtidSet) -> SharedAndUnreplicatedGtids:
    """Split a former MySQL source's `executed` GTID set into the GTIDs that the relay or the current source also has
    (`had`), and the GTIDs that were never replicated.
    """
    return SharedAndUnreplicatedGtids(shared_gtids=executed.intersect(had), unreplicated_gtids=executed.subtract(had))


def split_mariadb_unreplicated_gtids(
    state: GtidSet, had: GtidSet, *, purged: GtidSet, server_id: int
) -> SharedAndUnreplicatedGtids:
    """Split a former MariaDB source's GTIDs into those that the relay or the current source also has (`had`), and those
    that were never replicated.

    `state` holds the last sequence number of each server_id, and all server_ids of a domain share one sequence. The
    relay knows which server wrote a sequence number only for numbers after `purged`.
    """
    ends = {key: last for key, _, _, last in had.runs()}
    kept, own = GtidSet(), GtidSet()
    for key, _, _, last in state.runs():
        if key in ends:
            kept.add(key, "", 1, min(last, ends[key]))
    shared, unknown = (MariadbGtidPosition.from_gtid_set(kept), MariadbGtidPosition.from_gtid_set(purged))
    for key, _, _, last in state.runs():
        if last <= ends.get(key, 0):
            continue
        if last > shared.sequence_in_domain(key):
            own.add(key, "", shared.sequence_in_domain(key) + 1, last)
        elif last > unknown.sequence_in_domain(key) or (split_domain_server_key(key)[1] == server_id and key in ends):
            # This MariaDB transaction exists only on the former source: the relay has the same sequence number, but
            # from a different server.
            own.add(key, "", last, last)
        else:
            # These MariaDB transactions are older than the oldest binlog file of the relay, so they cannot be checked.
            # Assume that they were replicated.
            kept.add(key, "", 1, last)
    return SharedAndUnreplicatedGtids(shared_gtids=kept, unreplicated_gtids=own)


def has_no_writes_since_rewind(split: SharedAndUnreplicatedGtids, logged: GtidSet, *, is_mariadb: bool) -> bool:
    """Return whether nobody has written to a former source while its unreplicated transactions were being undone.

    `logged` is the server's current GTID state. It must either be the state from before the undo, or be empty because
    the binary log was already reset.
    """
    whole = split.shared_gtids.union(split.unreplicated_gtids)
    # On MariaDB, the binlog state may lack some replication domains, because a domain can appear only in
    # gtid_slave_pos. So compare only the domains in `logged`.
    if is_mariadb:
        return (
            MariadbGtidPosition.from_gtid_set(logged).last.items()
            <= MariadbGtidPosition.from_gtid_set(whole).last.items()
        )
    return not logged or logged == whole


def format_gtid_binlog_state(kept: GtidSet) -> str:
    """Format `kept` as a value for `gtid_binlog_state`, in which the newest GTID of each domain must come last."""
    ends = sorted((last, *split_domain_server_key(key)) for key, _, _, last in kept.runs())
    return ",".join(f"{domain}-{server}-{last}" for last, domain, server in ends)
