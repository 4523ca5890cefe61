"""Decides whether kingbus may automatically make a read-only source writable again, after the source has restarted or a
promotion was called off. This module does no I/O.
"""

from kingbus.failover.shared.observations import RelayState, SettingsBeforeFence
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.relay.state.instances import DatabaseInstance


def is_read_only_by_operator(entry: DatabaseInstance, facts: DatabaseServerFacts) -> bool:
    """Return whether an operator deliberately made the running source read-only, in which case kingbus must not make it
    writable.

    The answer is False if the server started read-only because of its configuration, or if a promotion made it
    read-only. MySQL 5.7 does not show where a variable's value comes from, so there a changed start time is the only
    evidence.
    """
    if facts.is_writable or entry.awaits_opening:
        return False
    shows_origins = facts.dialect.is_mariadb or facts.dialect.supports_set_persist
    has_restarted = facts.started != entry.started and bool(entry.started or shows_origins)
    return not has_restarted or bool(facts.guards & facts.set_by_hand)


def has_started_read_only(facts: DatabaseServerFacts) -> bool:
    """Tell whether a server is read-only by its configuration, and not by a later statement."""
    return bool(facts.guards) and not facts.guards & facts.set_by_hand


def would_write_without_semi_sync(relay: RelayState, before: SettingsBeforeFence, facts: DatabaseServerFacts) -> bool:
    """Return whether making the source writable again, after a called-off promotion, would let it confirm commits
    without waiting for the relay.

    That happens if the source restarted during the promotion and came back with semi-sync off, while the cluster still
    assumes that semi-sync is on and that no commit can be lost.
    """
    was_on = (relay.former_source_semi_sync_settings or {}).get("enabled") == "ON" or not relay.known_loss
    is_relied_on = relay.asks_for_semi_sync and relay.keeps_promotions and was_on
    is_on = facts.semi_sync is not None and facts.semi_sync.is_enabled
    would_open = not facts.is_writable and "read_only" not in before.were_on
    return before.address == relay.source and is_relied_on and would_open and not is_on
