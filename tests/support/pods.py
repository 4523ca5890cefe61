"""Nodes with `apply-changes` that are started as the pods of a StatefulSet are."""

import httpx

from kingbus.base.security.secrets import ClusterKeyring
from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.waiting import wait_for
from tests.support.world import World


def prepare_pods(world: World, count: int) -> KingbusCluster:
    key = world.directory / "cluster.key"
    ClusterKeyring.generate_random_key().store(key)
    settings = {"apply-changes": True, "cluster-key-file": str(key), "tls": {"peer": {"mode": "required"}}}
    cluster = KingbusCluster(world.directory / "pods", count=count, settings=settings)
    world.started.append(cluster)
    for pod in cluster:
        pod.configure(**world.defaults)
    return cluster


def start_pods(cluster: KingbusCluster, pods: list[KingbusNode], *, replicas: int) -> None:
    """Start new pods. Each has a new link to its file, which stays when only the process is started again."""
    listed = ",".join(f"{each.name}={each.peer_url}" for each in cluster.nodes[:replicas])
    for pod in pods:
        pod.configure(initial_cluster=listed)
        pod.config_file.unlink(missing_ok=True)
        pod.config_file.symlink_to("mounted.yaml")
        pod.launch()


def wait_for_voters(cluster: KingbusCluster, count: int) -> dict[str, str]:
    """Wait until exactly the first pods are voters of one cluster, and return their member ids."""
    pods = cluster.nodes[:count]

    def find() -> dict[str, str] | None:
        members = pods[0].get("/members")
        voters = {each["name"]: each["Id"] for each in members if not each["isLearner"] and each["version"]}
        is_ready = all(pod.request("GET", "/ready").status == 200 for pod in pods)
        return voters if is_ready and len(members) == count and set(voters) == {pod.name for pod in pods} else None

    tolerated = (httpx.HTTPError, AssertionError)
    found = wait_for(find, what=f"{count} voters", seconds=120, every=0.2, tolerate=tolerated, explain=cluster.logs)
    assert found is not None
    assert len({pod.status()["cluster_id"] for pod in pods}) == 1
    return found
