"""A leader that hardly gets a core."""

from pathlib import Path

from tests.support.cluster import KingbusCluster
from tests.support.machines import starved, with_neighbour
from tests.support.waiting import wait_for


def test_a_starved_leader_hands_over_and_the_status_names_the_cause(tmp_path: Path) -> None:
    cluster = KingbusCluster(tmp_path / "cluster", settings={"reserve-data-size": "64MB", "segment-size": "16MB"})
    node, asked, other = cluster.nodes
    node.use(with_neighbour(flag := tmp_path / "busy"))
    with cluster:
        cluster.make_leader(node)
        with starved(node, flag):
            wait_for(lambda: asked.is_leader() or other.is_leader(), what="another leader", seconds=90)
            wait_for(
                lambda: f"{node.name}: it is starved of CPU time" in asked.command("status").stdout,
                what="the cause in the status",
                seconds=90,
            )
