"""Finds the transactions that a new source and the relay's readers go on without, in a relay with GTIDs. Pure."""

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MARIADB
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE, SourceInfo
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.choice.decision import SourceDecision
from kingbus.relay.source.choice.differences import (
    find_missing_gtids,
    find_purged_own_gtids,
    is_source_safe_without_gtids,
)
from kingbus.relay.source.choice.flavors import create_server_gtid_comparer
from kingbus.relay.source.choice.inputs import CandidateServerReport, RelaySourceState, SourceDecisionContext
from kingbus.relay.source.choice.rules.case import looks_like_primary

_CODES_FOR_LACKING_SERVER = frozenset(
    {SourceDecisionCode.STRAY, SourceDecisionCode.LAGGING, SourceDecisionCode.UNCOMPARED}
)


def find_gtids_to_waive(known: RelaySourceState, info: SourceInfo) -> GtidSet:
    """Return the transactions that the relay and its readers go on without, if this server is the source."""
    if info.flavor == MARIADB or known.config.mode == FILE_POSITION_MODE:
        return GtidSet()
    accepted = find_purged_own_gtids(known, info).intersect(known.newly_accepted_gtids).union(known.left_out_gtids)
    # A relay that changed to GTIDs has waived all that it passed over. That is no help to one that it will not serve.
    inherited = info.waived_gtids if known.executed.contains(info.gtids_by_position) else None
    return accepted.union(known.own_transactions.needless).union(inherited or GtidSet())


def find_gtids_never_to_arrive(
    known: RelaySourceState, report: CandidateServerReport, context: SourceDecisionContext, decision: SourceDecision
) -> GtidSet:
    """Return the relay's transactions that a detached server lacks. If all are harmless, it may do without them.

    A server that may still replicate is waited for instead, and so is a replica that is about to be promoted.
    """
    info = report.info
    if info is None or decision.code not in _CODES_FOR_LACKING_SERVER or known.config.mode == FILE_POSITION_MODE:
        return GtidSet()
    is_relay, is_member = info.waived_gtids is not None, info.group is not None and bool(info.group.role)
    if known.is_empty or is_relay or is_member or report.replicates_from_relay:
        return GtidSet()
    sets, is_mariadb = create_server_gtid_comparer(info), info.flavor == MARIADB
    is_detached = looks_like_primary(info, is_attached=False) or (
        context.is_failover and info.replication == "none" and not is_mariadb
    )
    if info.replication == "unseen" and (is_mariadb or (known.choice.is_replica and not context.is_failover)):
        # MariaDB would send the transactions a second time if it still got them, and a replica is expected to lag.
        is_detached &= bool(sets.find_local_writes_missing_at_relay(known.executed))
    if not is_detached:
        return GtidSet()
    missing = find_missing_gtids(known, info)
    return missing if is_source_safe_without_gtids(info, missing) else GtidSet()
