"""Decides whether the source is polled closely or lightly. This module does no I/O.

Close polls come every second, and each new login examines the server anew. They are for a relay that may have to change
its source by itself, or on which commits depend. Any other relay only reports what it finds, and polls lightly.
"""

from kingbus.mysql.servers.group import candidate_source_addresses
from kingbus.relay.state.promotion import get_unfinished_promotion
from kingbus.relay.state.relay_state import RelayState


def needs_close_polls(state: RelayState) -> bool:
    """Return whether semi-sync, a guard, a promotion or a second source address depends on the polls."""
    config, choice = state.source_config, state.choice
    if config is None:
        return False
    may_be_replaced = choice is not None and (choice.is_guarded or get_unfinished_promotion(choice) is not None)
    return config.semi_sync or may_be_replaced or len(candidate_source_addresses(config, state.source)) > 1
