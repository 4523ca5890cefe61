"""The starting states, each with the faults that are searched from there."""

from functools import partial
from typing import Final

from tests.failover_search import faults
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
)
_WITH_SEMI_SYNC: Final = frozenset({"read_only", SEMI_SYNC})

_RESTARTS: Final = faults.crash, faults.operators_read_only
_LOSSES: Final = faults.crash, faults.rollback, faults.wipe
_main: Final = partial(Scenario, faults_in_drill=3)
_variant: Final = partial(Scenario, faults_in_test=1, is_relay_slow=True)

SCENARIOS: Final = (
    _main(name="MySQL", faults=_USUAL),
    _main(name="MariaDB", faults=_USUAL, is_mariadb=True),
    _main(name="the source has a leftover channel", faults=_RESTARTS, has_leftover_channel=True),
    Scenario(
        name="no guard has run yet",
        faults=(*_RESTARTS, faults.outage_with_exit),
        has_guard_run=False,
    ),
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
    _variant(name="MySQL loses data", faults=_LOSSES),
    _variant(name="MariaDB loses data", faults=_LOSSES, is_mariadb=True, is_relay_slow=False),
    Scenario(
        name="channels break",
        faults=(faults.crash, faults.maintenance, faults.broken_channel),
        is_mariadb=True,
    ),
    Scenario(name="the source becomes a replica", faults=(faults.crash, faults.demotion)),
    _variant(name="a patient guard", faults=_LOSSES, is_patient=True),
    Scenario(name="a guard with a cool-down", faults=(faults.crash,), cool_down=600),
)
