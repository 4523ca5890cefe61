"""Finds the transactions that only a server or only the relay has, by their GTIDs. This module does no I/O."""

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE, SourceInfo, is_current_source
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.flavors.server_sets import filter_gtids_originating_on_server
from kingbus.relay.source.choice.inputs import RelaySourceState
from kingbus.relay.state.choice import decode_optional_gtid_set, select_gtids_written_by


def find_missing_gtids(known: RelaySourceState, info: SourceInfo) -> GtidSet:
    """Return the transactions that a server lacks but must have to become the source."""
    sets = create_server_gtid_comparer(info)
    found = sets.find_gtids_missing_at_server(known.required_gtids, known.source, known.position)
    if is_current_source(info, known.source):
        return found
    return found.union(
        sets.find_hidden_missing_gtids(known.required_gtids, known.purged, known.undeleted_gtid_domain_ids)
    )


def find_possibly_errant_gtids(known: RelaySourceState, info: SourceInfo) -> GtidSet:
    """Return the transactions of a new source that may be errant.

    These are transactions that the relay lacks, and that were not written by the servers whose transactions the relay
    has been receiving.
    """
    if known.is_empty or is_current_source(info, known.source) or info.is_galera:
        return GtidSet()
    extra = (
        create_server_gtid_comparer(info)
        .find_gtids_missing_at_relay(known.executed.union(known.gtids_before_newest_file))
        .subtract(known.accepted_errant_gtids)
        .subtract(known.own_transactions.harmless)
    )
    found = extra.filter_by_uuids(extra.uuids() - known.executed.uuids())
    for uuid in (info.server_uuid, *(old.server_uuid for old in known.choice.retired)):
        if known.source is None or uuid != known.source.source_uuid:
            found.update(select_gtids_written_by(uuid, extra))
    return found


def find_accepted_gtids_to_relay(known: RelaySourceState, info: SourceInfo) -> GtidSet:
    """Return the server's own accepted transactions that the relay lacks, except those that readers never get."""
    sets = create_server_gtid_comparer(info)
    accepted = sets.find_local_writes_missing_at_relay(known.executed).intersect(known.accepted_errant_gtids)
    accepted = sets.select_relayed_gtids(accepted, known.executed)
    return accepted.subtract(sets.select_purged_gtids(accepted)).subtract(known.left_out_gtids)


def find_purged_own_gtids(known: RelaySourceState, info: SourceInfo) -> GtidSet:
    """Return the transactions that a new MySQL source wrote and purged itself, and that the relay lacks.

    MariaDB cannot leave single transactions out: it sends whatever follows one position in each domain.
    """
    is_new = not (known.is_empty or is_current_source(info, known.source))
    if not is_new or info.flavor == MARIADB or known.config.mode == FILE_POSITION_MODE:
        return GtidSet()
    return select_gtids_written_by(info.server_uuid, info.gtid_purged).subtract(known.executed)


def find_recorded_harmless_gtids(known: RelaySourceState, info: SourceInfo) -> GtidSet:
    """Return the transactions that a former source has purged, and that were read there before and found harmless."""
    old = next((each for each in known.choice.retired if each.server_uuid == info.server_uuid.lower()), None)
    recorded = decode_optional_gtid_set(old.harmless if old is not None else b"")
    return create_server_gtid_comparer(info).select_purged_gtids(recorded)


def is_source_safe_without_gtids(info: SourceInfo, gtids: GtidSet) -> bool:
    """Return whether the relay may use this server as its source although the server lacks `gtids`.
    That is unsafe if the server could assign those GTIDs to new transactions: if they are its own, or it is a Galera
    node.
    """
    return not (filter_gtids_originating_on_server(info, gtids) or info.is_galera)
