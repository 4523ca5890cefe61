"""Reports to failover tools that a relay cannot be promoted, through the variables that each tool checks.

Neither orchestrator nor replication-manager identifies itself at login, and both use connection pools. Each tool's
statement is therefore recognized by its text, and only the answer to that statement shows the variables as OFF. CDC
clients need the same variables to be ON.

The tools prefer the most advanced replica, which is often a relay, and skip a replica only if it writes no binary log.
Posing as MaxScale would make orchestrator purge the promoted server's logs, and hiding the source would keep
orchestrator from seeing that the source is dead. If orchestrator finds no suitable replica, it takes any replica that
its configuration does not ban. A tool that changes its statement sees ON again. This was tested with orchestrator
3.2.6; for replication-manager, only its statement is replayed.
"""

import re
from typing import Final

_LOG_REPLICA_UPDATES_NAMES: Final = frozenset({"log_replica_updates", "log_slave_updates"})

_FAILOVER_TOOL_QUERIES: Final = (
    # This pattern matches the query with which orchestrator inspects a server. log_bin stays ON, because otherwise
    # orchestrator would not read the relay's position.
    (re.compile(r"select @@global\.hostname, ifnull\(@@global\.report_host, ''\), "), _LOG_REPLICA_UPDATES_NAMES),
    # This pattern matches the queries of replication-manager. log_bin must appear as OFF too, because the tool only
    # warns about log_replica_updates and would still promote the relay.
    (re.compile(r"SELECT /\*replication-manager\*/"), _LOG_REPLICA_UPDATES_NAMES | {"log_bin"}),
)


def variables_to_report_off(sql: str) -> frozenset[str]:
    """Return the names of the system variables that must appear as OFF in the answer to this statement."""
    return next((names for start, names in _FAILOVER_TOOL_QUERIES if start.match(sql)), frozenset())
