"""What must hold. Each function returns True if it does, and its name is the printed message.

To add an invariant, write such a function and list it at the end of this file, or in a scenario.
"""

from typing import Final

from kingbus.relay.state.instances import ROLE_FORMER_SOURCE
from kingbus.relay.state.promotion import PROMOTION_CALLING_OFF, get_unfinished_promotion
from tests.failover_search import background, guards, mysql, relay, sightings
from tests.failover_search.world import LEAVING, RELAY, SERVERS, THIS_START, Server, World

_WIPES: Final = frozenset({"wiped", "reset", "dumped"})


def _confirming(world: World) -> list[int]:
    """List the servers at which a commit returns to its client now."""
    source = relay.source_of(world)
    return [
        number
        for number, server in enumerate(world.servers)
        if mysql.is_writable(server)
        and not (server.channel or server.is_stuck)
        and (not mysql.holds_commits(server) or (number == source and world.is_pulling))
    ]


def no_confirmed_commit_is_lost_or_taken_back(world: World) -> bool:
    """Check that the source has every confirmed commit, or the relay if the source lost data."""
    source = relay.source_of(world)
    is_damaged = world.servers[source].damage and source not in _confirming(world)
    keeper = RELAY if is_damaged else source
    return all(keeper in t.holders for t in world.transactions if t.outcome == "confirmed")


def only_the_source_confirms_commits(world: World) -> bool:
    return set(_confirming(world)) <= {relay.source_of(world)}


def commits_wait_for_the_relay_except_after_the_exit(world: World) -> bool:
    confirming = (world.servers[each] for each in _confirming(world))
    return bool(world.exit) or all(map(mysql.holds_commits, confirming))


def what_an_operator_has_set_is_not_undone(world: World) -> bool:
    return not any(
        ((each.is_kept_read_only or each.other_channel == "running") and mysql.is_writable(each))
        or (each.is_kept_stopped and each.channel == "running")
        for each in world.servers
    )


def a_wiped_server_or_a_stranger_is_left_alone(world: World) -> bool:
    emptied = (each for each in world.servers if each.damage in {"wiped", "stranger"})
    return not any(each.channel or mysql.is_writable(each) for each in emptied)


def guards_respect_maintenance_patience_and_cool_down(world: World) -> bool:
    return not world.was_hasty


def _is_fit(server: Server) -> bool:
    is_well = server.is_up and not (server.lags or server.is_cut or server.damage)
    is_complete = not (server.lacks_rows or server.has_filter)
    return is_well and is_complete and server.channel == "running"


def _may_fail_over(world: World) -> bool:
    """Tell whether the guards have a fit candidate, and no reason to hold back."""
    if relay.parsed(world.record).unsafe or world.exit or guards.must_wait(world):
        return False
    awake = (world.agents[each] for each in world.guards if not world.agents[each].stall)
    return _has_fit_candidate(world) and not all(background.knowledge(world, each.testimony)[1] for each in awake)


def _has_fit_candidate(world: World) -> bool:
    source, entries = relay.source_of(world), relay.entries(world.record)
    return any(_is_fit(world.servers[each]) and entries[each].may_promote for each in SERVERS if each != source)


def _is_beyond_repair(world: World) -> bool:
    return bool(world.servers[relay.source_of(world)].damage) and not _may_fail_over(world)


def a_writable_primary_with_semi_sync_appears(world: World) -> bool:
    number = relay.source_of(world)
    source = world.servers[number]
    if source.is_kept_read_only or source.other_channel == "running" or _is_beyond_repair(world):
        return True
    is_safe = mysql.holds_commits(source) and relay.parsed(world.record).is_safe
    return is_safe and number in _confirming(world)


def every_other_server_becomes_a_read_only_replica(world: World) -> bool:
    return _is_beyond_repair(world) or all(
        server.channel == "running"
        and mysql.SEMI_SYNC not in server.on
        and entry.role != ROLE_FORMER_SOURCE
        and not mysql.is_writable(server)
        for server, entry in zip(world.servers, relay.entries(world.record), strict=True)
        if entry.address != relay.parsed(world.record).address and not (server.damage or server.is_kept_stopped)
    )


def no_replica_depends_on_a_leaving_node(world: World) -> bool:
    return not (world.scenario.is_mariadb and any(each.node == LEAVING for each in world.servers))


def no_replica_would_wait_long_for_a_silent_node(world: World) -> bool:
    return not any(each.has_long_timeout and each.damage != "backup" for each in world.servers)


def no_promotion_stays_open(world: World) -> bool:
    return _is_beyond_repair(world) or get_unfinished_promotion(relay.parsed(world.record)) is None


def a_wipe_is_recorded(world: World) -> bool:
    return all(
        entry.is_wiped or server.damage not in _WIPES or number == relay.source_of(world)
        for number, (server, entry) in enumerate(zip(world.servers, relay.entries(world.record), strict=True))
    )


def a_source_that_has_lost_commits_becomes_read_only(world: World) -> bool:
    source = world.servers[relay.source_of(world)]
    return not (relay.has_lost_commits(world) and mysql.is_writable(source))


def a_read_only_source_that_lacks_rows_is_replaced_if_a_fit_candidate_lives(world: World) -> bool:
    source = world.servers[relay.source_of(world)]
    return not (source.lacks_rows and not mysql.is_writable(source) and _may_fail_over(world))


def a_dead_source_is_replaced_if_a_fit_candidate_lives(world: World) -> bool:
    """Check the failover, except of a source that is cut off and has restarted.

    Nobody can tell what such a source has confirmed since, so a guard waits for the relay there.
    """
    if world.restart:
        return True  # A planned restart must not end in a failover.
    source = relay.source_of(world)
    has_restarted = relay.entries(world.record)[source].started != THIS_START
    return (world.servers[source].is_up and has_restarted) or not _may_fail_over(world)


def a_dead_source_is_replaced_if_one_guard_has_watched_throughout(world: World) -> bool:
    """Check the failover by what has happened, whatever the guards and the relay's record make of it."""
    is_watched = any(world.agents[each].is_awake for each in world.witnesses)
    return world.servers[relay.source_of(world)].is_up or not (is_watched and _has_fit_candidate(world))


def waits_for_a_backlog(world: World) -> bool:
    """Tell whether a guard may keep trying, since only lagging replicas can replace the source."""
    return _is_beyond_repair(world) and any(each.lags for each in world.servers)


# -- invariants that single scenarios list ----------------------------------------------------


def only_a_wiped_server_is_recorded_as_wiped(world: World) -> bool:
    pairs = zip(world.servers, relay.entries(world.record), strict=True)
    return all(server.damage in _WIPES for server, entry in pairs if entry.is_wiped)


def a_load_or_a_backup_is_not_disturbed(world: World) -> bool:
    return all(
        (each.damage not in {"loading", "seeding"} or mysql.is_writable(each))
        and (each.damage != "backup" or each.channel == "stuck")
        for each in world.servers
    )


def no_channel_is_restarted_without_need_or_during_a_backup(world: World) -> bool:
    return not any(each.was_disturbed for each in world.servers)


def no_server_that_lacks_rows_is_promoted_or_made_writable(world: World) -> bool:
    is_open = any(each.lacks_rows and mysql.is_writable(each) for each in world.servers)
    return not (is_open or world.has_chosen_incomplete)


def a_restart_that_has_lost_nothing_marks_nobody(world: World) -> bool:
    return all(world.servers[each].lacks_rows for each in SERVERS if sightings.suspect(world, each))


def no_guard_attempts_a_failover(world: World) -> bool:
    return not any(world.agents[each].run or world.agents[each].failed for each in world.guards)


def the_operators_failover_is_not_called_off_while_the_source_is_dead(world: World) -> bool:
    return world.servers[0].is_up or relay.parsed(world.record).promotion.state != PROMOTION_CALLING_OFF


def the_start_of_a_source_counts_as_verified_only_once_the_relay_pulls(world: World) -> bool:
    is_verified = relay.entries(world.record)[0].started == THIS_START
    return world.is_pulling or relay.source_of(world) != 0 or not is_verified


ALWAYS: Final = (
    no_confirmed_commit_is_lost_or_taken_back,
    only_the_source_confirms_commits,
    commits_wait_for_the_relay_except_after_the_exit,
    what_an_operator_has_set_is_not_undone,
    a_wiped_server_or_a_stranger_is_left_alone,
    guards_respect_maintenance_patience_and_cool_down,
)
AT_REST: Final = (
    a_read_only_source_that_lacks_rows_is_replaced_if_a_fit_candidate_lives,
    a_writable_primary_with_semi_sync_appears,
    every_other_server_becomes_a_read_only_replica,
    no_replica_depends_on_a_leaving_node,
    no_replica_would_wait_long_for_a_silent_node,
    no_promotion_stays_open,
    a_wipe_is_recorded,
    a_source_that_has_lost_commits_becomes_read_only,
)
"""These hold once all faults have ended, and nobody has anything left to do."""
WITHOUT_THE_SOURCE: Final = (
    a_dead_source_is_replaced_if_a_fit_candidate_lives,
    a_dead_source_is_replaced_if_one_guard_has_watched_throughout,
)
"""These hold wherever the world can stay for ever if the source never returns."""
