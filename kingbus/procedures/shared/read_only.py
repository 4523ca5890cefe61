"""Tells an operator's read-only at the source from one that a guard may undo. Pure."""

from kingbus.servers.facts import Facts
from kingbus.state.instances import Instance


def is_operators(entry: Instance, facts: Facts) -> bool:
    """Tell whether the source is read-only because an operator has made it so while it ran.

    It is not if the server has been read-only since its start, as the manual's `read_only = ON`
    makes it, or if a promotion has fenced it. MySQL 5.7 does not show where a value comes from, so
    there only a restart after a recorded start is evidence.
    """
    if facts.is_writable or entry.awaits_opening:
        return False
    shows_origins = facts.dialect.is_mariadb or facts.dialect.can_persist
    has_restarted = facts.started != entry.started and bool(entry.started or shows_origins)
    return not has_restarted or bool(facts.guards & facts.set_by_hand)
