"""Sets apart the advice that the option files of `kingbus setup` answer, but that a running server cannot confirm.

Those files are put in place without a restart, and a server hides a configured value once it is set at run time. So
their lines are advised only if a start has shown that they are missing, and are unknown otherwise. No I/O.
"""

from collections.abc import Sequence

from kingbus.failover.readiness.inspection import ServerInspection, VariableOrigin
from kingbus.failover.readiness.shortfalls import UnmetRequirement
from kingbus.mysql.servers.reader import LOG_REPLICA_UPDATES_NAMES


def split_off_unknown(
    found: ServerInspection, shortfalls: Sequence[UnmetRequirement]
) -> tuple[list[UnmetRequirement], list[str]]:
    """Return what the server is known to lack, and notes on what only its next start settles."""
    unknown = [
        each
        for each in shortfalls
        if each.is_only_recommendation
        and each.my_cnf_options
        and all(_is_unknown(found, name) for name in each.my_cnf_options)
    ]
    notes = [
        f"after a switchover, it can be promoted again only once a start has switched {name} on"
        if name in LOG_REPLICA_UPDATES_NAMES
        else f"it cannot show whether it would start with {name} {value.lower()}, as the site's option files say"
        for each in unknown
        for name, value in each.my_cnf_options.items()
    ]
    return [each for each in shortfalls if each not in unknown], notes


def _is_unknown(found: ServerInspection, name: str) -> bool:
    if name == "read_only" and found.server_state.persisted:
        return True  # A copy of the data restarts the server before it gets its file.
    if name in {"read_only", "event_scheduler"}:
        return not found.has_restarted_since_setup or found.origin_of_variable(name) is VariableOrigin.UNKNOWN
    return name in LOG_REPLICA_UPDATES_NAMES and not found.has_restarted_since_setup
