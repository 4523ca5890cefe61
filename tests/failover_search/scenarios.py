"""The starting states, each with the faults that are searched from there."""

from functools import partial
from typing import Final

from kingbus.admin.health.next_step import choose_next_step
from tests.failover_search import advice, channels, faults, invariants, rare_faults, sightings, stalls, stuck
from tests.failover_search.mysql import SEMI_SYNC, SHORT_TIMEOUT
from tests.failover_search.world import Scenario

_FAILURES: Final = faults.crash, faults.cut_from_relay, faults.cut_from_guard, faults.guard_death
_USUAL: Final = (
    *_FAILURES,
    faults.lag,
    faults.relay_outage,
    faults.maintenance,
    faults.operators_read_only,
    faults.operators_promotion,
    faults.emergency_exit,
    faults.outage_with_exit,
    faults.confirming_shutdown,
)
_SHUTDOWNS: Final = faults.outage_with_shutdown, faults.confirming_shutdown, faults.relay_outage, *_FAILURES
_WITH_SEMI_SYNC: Final = frozenset({"read_only", SEMI_SYNC})

_RESTARTS: Final = faults.crash, faults.operators_read_only
_STUCK: Final = stuck.first_promotion, stuck.stuck_candidate
_HUNG: Final = stuck.hanging_disk, stuck.stuck_candidate, faults.guard_death, faults.operators_promotion
_LOSSES: Final = faults.crash, faults.rollback, faults.wipe
_main: Final = partial(Scenario, faults_in_drill=3)
_variant: Final = partial(Scenario, faults_in_test=1, is_relay_slow=True)
_single: Final = partial(Scenario, faults_in_test=1, faults_in_drill=1)
_TRUE_WIPES: Final = (invariants.only_a_wiped_server_is_recorded_as_wiped,)
_UNDISTURBED: Final = (invariants.a_load_or_a_backup_is_not_disturbed,)
_with_channels: Final = partial(
    _single,
    faults=(channels.retired_node, channels.long_timeout),
    invariants=(invariants.no_channel_is_restarted_without_need_or_during_a_backup,),
)
_with_sightings: Final = partial(
    Scenario,
    has_sightings=True,
    faults_in_test=1,
    invariants=(
        invariants.no_server_that_lacks_rows_is_promoted_or_made_writable,
        invariants.a_restart_that_has_lost_nothing_marks_nobody,
    ),
)
_LAX_FAULTS: Final = faults.crash, faults.shutdown, sightings.reseeded
_advised: Final = partial(
    Scenario,
    choose_step=choose_next_step,
    invariants=(
        advice.a_planned_restart_causes_no_failover,
        advice.a_server_is_erased_only_while_a_complete_source_lives,
    ),
)

SCENARIOS: Final = (
    _main(name="MySQL", faults=_USUAL),
    _main(name="MariaDB", faults=_USUAL, is_mariadb=True),
    _main(name="the source has a leftover channel", faults=_RESTARTS, leftover_channel_at=0),
    Scenario(name="the candidate has a leftover channel", faults=(faults.crash,), leftover_channel_at=1),
    Scenario(name="no guard has run yet", faults=(*_RESTARTS, faults.outage_with_exit), has_guard_run=False),
    Scenario(
        name="a shutdown confirms waiting commits", faults=_SHUTDOWNS, option_file=_WITH_SEMI_SYNC - {"read_only"}
    ),
    Scenario(
        name="a shutdown while the relay is cut off",
        faults=(faults.watched_shutdown, *_FAILURES),
        option_file=_WITH_SEMI_SYNC,
        do_waits_last=True,
    ),
    Scenario(name="a guard loses its memory", faults=(rare_faults.lost_memory, faults.crash)),
    Scenario(
        name="the only guard stalls at any step",
        faults=(stalls.stall, stalls.stall_with_outage, rare_faults.first_crash),
        has_stalls=True,
        faults_in_drill=3,
    ),
    _single(
        name="one or both of two guards stall",
        faults=(stalls.stall_with_outage, stalls.crash_before_stall_with_outage),
        has_stalls=True,
        is_mariadb=True,
        guards=2,
    ),
    _single(name="no guard can log in at the source", faults=(rare_faults.refused_logins,), guards=2),
    _variant(name="MariaDB with a slow relay", faults=_USUAL, is_mariadb=True),
    Scenario(
        name="MariaDB with semi-sync in its option file",
        faults=(faults.crash, faults.operators_promotion),
        is_mariadb=True,
        option_file=_WITH_SEMI_SYNC,
    ),
    Scenario(
        name="MariaDB with a short timeout in its option file",
        faults=(faults.crash,),
        is_mariadb=True,
        option_file=_WITH_SEMI_SYNC | {SHORT_TIMEOUT},
        is_relay_slow=True,
    ),
    _variant(
        name="MySQL without read_only in its option file",
        faults=(faults.crash, faults.rollback, faults.cut_from_relay),
        option_file=frozenset(),
    ),
    _variant(
        name="two guards",
        faults=(faults.cut_from_relay, faults.cut_from_guard, faults.guard_death),
        guards=2,
        is_relay_slow=False,
    ),
    _variant(name="MySQL loses data", faults=_LOSSES, invariants=_TRUE_WIPES),
    _variant(name="MariaDB loses data", faults=_LOSSES, is_mariadb=True, is_relay_slow=False),
    _with_sightings(name="all MySQL servers are lax", faults=_LAX_FAULTS, lax=(0, 1, 2)),
    _with_sightings(name="two MariaDB servers are lax", faults=_LAX_FAULTS, lax=(0, 1), is_mariadb=True),
    _with_sightings(
        name="lax MySQL servers fail during a promotion",
        faults=(faults.crash, faults.cut_from_relay, faults.guard_death, faults.operators_promotion),
        lax=(0, 1),
    ),
    _with_sightings(
        name="a lax MariaDB source crashes during a promotion by hand",
        faults=(rare_faults.crash_after_fence_is_recorded,),
        lax=(0,),
        is_mariadb=True,
        faults_in_drill=1,
    ),
    _with_sightings(
        name="a replica has a filter until its restart",
        faults=(faults.replication_filter, faults.crash, sightings.reseeded),
        faults_in_drill=3,
    ),
    _with_sightings(
        name="the source crashes after a replica's filter", faults=(rare_faults.crash_after_filter,), faults_in_drill=1
    ),
    Scenario(name="channels break", faults=(faults.crash, faults.maintenance, faults.broken_channel), is_mariadb=True),
    _with_channels(name="a MySQL replica needs another node or timeout"),
    _with_channels(name="a MariaDB replica needs another node or timeout", is_mariadb=True),
    Scenario(name="the source becomes a replica", faults=(faults.crash, faults.demotion, rare_faults.standby)),
    _variant(name="a patient guard", faults=_LOSSES, is_patient=True),
    Scenario(name="a guard with a cool-down", faults=(faults.crash,), cool_down=600),
    Scenario(name="the candidate hangs", faults=(faults.crash, rare_faults.hanging_candidate)),
    Scenario(name="a MySQL candidate gets stuck at any step", faults=_STUCK),
    Scenario(name="a MariaDB candidate gets stuck at any step", faults=_STUCK, is_mariadb=True),
    Scenario(name="a MySQL source cannot commit", faults=_HUNG, faults_in_test=1),
    Scenario(name="a MariaDB source cannot commit", faults=_HUNG, faults_in_test=1, is_mariadb=True),
    Scenario(name="a replica restarts and is stopped", faults=(rare_faults.restart_or_stop,)),
    Scenario(
        name="a replica is seeded", faults=(rare_faults.seeding,), invariants=_UNDISTURBED, option_file=frozenset()
    ),
    _single(
        name="a replica is loaded or backed up",
        faults=(rare_faults.load, rare_faults.lost_node_during_backup),
        invariants=_UNDISTURBED,
        is_mariadb=True,
    ),
    _single(name="a replica's GTIDs change", faults=(rare_faults.reset_of_gtids,), invariants=_TRUE_WIPES),
    _single(name="the source loses its plugin", faults=(rare_faults.lost_plugin,)),
    _single(
        name="the source may not be replaced",
        faults=(rare_faults.irreplaceable_source,),
        invariants=(invariants.no_guard_attempts_a_failover,),
    ),
    _single(
        name="the only possible source comes back writable, but without commits",
        faults=(rare_faults.rollback_without_candidates,),
        option_file=frozenset(),
    ),
    _single(
        name="the source comes back writable before the relay notices",
        faults=(faults.crash,),
        invariants=(invariants.the_start_of_a_source_counts_as_verified_only_once_the_relay_pulls,),
        option_file=frozenset(),
        is_relay_slow=True,
    ),
    _single(
        name="the operator replaces a dead source",
        faults=(rare_faults.failover_by_hand,),
        invariants=(invariants.the_operators_failover_is_not_called_off_while_the_source_is_dead,),
    ),
    _advised(
        name="the advice in a planned restart", faults=(advice.planned_restart, faults.guard_death), is_relay_slow=True
    ),
    _advised(
        name="the advice after failures",
        faults=(faults.crash, faults.cut_from_relay, faults.guard_death, faults.relay_outage),
        faults_in_test=1,
    ),
    _advised(name="the advice without a guard", faults=(advice.crash_with_guard,), faults_in_test=1, faults_in_drill=1),
    _advised(
        name="the advice for a suspect replica",
        faults=(rare_faults.crash_after_filter,),
        has_sightings=True,
        faults_in_test=1,
        faults_in_drill=1,
    ),
    _advised(
        name="the advice for lax servers", faults=(faults.crash,), has_sightings=True, lax=(0, 1, 2), faults_in_test=1
    ),
)
