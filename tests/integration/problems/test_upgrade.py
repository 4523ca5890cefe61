"""An upgrade of the last release that stops after the first member."""

import pytest

from tests.drills.upgrade.releases import RELEASES
from tests.support.cluster import KingbusCluster
from tests.support.problem_drills import Operator, drills
from tests.support.processes import THIS_TREE
from tests.support.scenes.member_tls import program_of, restart
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.thorough


@drills("versions-differ")
def test_mixed_versions_are_reported_until_the_upgrade_is_finished(world: World) -> None:
    old = program_of(RELEASES[-1], world.directory / "released")
    cluster = KingbusCluster(world.directory / "cluster", program=old)
    world.started.append(cluster)
    cluster.start()
    first, *others = cluster.nodes
    restart(first, THIS_TREE)
    operator = Operator(first)

    seen = operator.sees("versions-differ")
    operator.was_told(seen, "upgrade the older members, one at a time")
    check = seen.choice("kingbus cluster upgrade-check")
    for node in others:
        wait_for(lambda: operator.types(check).returncode == 0, what=check, seconds=60)
        restart(node, THIS_TREE)
    operator.is_ok()
