"""Says which transactions a backup must contain, so that the log and the archive can roll it forward. Pure."""

from collections.abc import Callable

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.copies import Losses, select_needless_gtids
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.source_variables import gtids_by_position


def build_needed_gtids_lister(state: RelayState, purged: GtidSet) -> Callable[[GtidSet], GtidSet]:
    """Return a function that tells which transactions a backup with a given set must contain to be rolled forward.

    `purged` has those that neither log nor archive can serve. The function may be called in a thread.
    """
    losses = Losses(state.accepted_lost_gtids, state.copies)
    # A recovery cannot start from before a change to GTIDs, which has also waived what such a backup lacks.
    early = gtids_by_position(state.source)
    return lambda backup: purged.subtract(select_needless_gtids(losses, backup)).union(early)
