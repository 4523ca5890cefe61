"""The commands that the page of repairs runs in pods, at processes that are started as the chart starts its pods."""

import re
import shlex
import shutil

import pytest

from tests.support import servers, workload
from tests.support.cluster import KingbusCluster, KingbusNode
from tests.support.manual import text_of
from tests.support.pods import prepare_pods, start_pods, wait_for_voters
from tests.support.servers import REPLICATION_PASSWORD, REPLICATION_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]


def start_relay(world: World) -> tuple[MySQLServer, KingbusCluster]:
    source = world.server(servers.modern(), "source", server_id=1)
    workload.make_tables(source)
    password = world.directory / "source.password"
    password.write_text(REPLICATION_PASSWORD)
    (world.directory / "archive").mkdir()
    cluster = prepare_pods(world, 3)
    for pod in cluster:
        pod.configure(
            source={"addr": f"{source.host}:{source.port}", "user": REPLICATION_USER, "password-file": str(password)},
            archive={"to": str(world.directory / "archive")},
        )
    start_pods(cluster, cluster.nodes, replicas=3)
    check_relay(cluster, source)
    return source, cluster


def check_relay(cluster: KingbusCluster, source: MySQLServer) -> None:
    wait_for_voters(cluster, 3)
    workload.small_transactions(source, 5)
    cluster.wait_for_gtids(source.gtid_executed(), source)


def lose_volumes(cluster: KingbusCluster, pods: list[KingbusNode]) -> None:
    for pod in pods:
        pod.kill9()
        shutil.rmtree(pod.data_dir)
    start_pods(cluster, pods, replicas=3)
    for pod in pods:
        pod.wait_ready()


def run_repair(world: World, cluster: KingbusCluster, section: str) -> None:
    """Run the first command that the section executes in a pod."""
    text = text_of(section).replace("\\\n", " ")
    number, command = re.findall(r"kubectl exec relay-(\d) -c kingbus -- kingbus (.*)", text)[0]
    pod = cluster.nodes[int(number)]
    ours = {
        "/var/lib/kingbus": pod.data_dir,
        "/run/secrets/keys/cluster-key": world.directory / "cluster.key",
        f"/etc/kingbus/relay-{number}.yaml": pod.config_file,
        "s3://backups/relay": world.directory / "archive",
        **{f"relay-{at}": each.name for at, each in enumerate(cluster)},
    }
    done = pod.command(*(str(ours.get(word, word)) for word in shlex.split(command)), seconds=180)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize(("section", "lost"), [("dead-host", 1), ("lost-pods", 2), ("restore-in-pod", 3)])
def test_one_command_brings_three_voters_back_after_lost_volumes(world: World, section: str, lost: int) -> None:
    source, cluster = start_relay(world)
    source.execute("FLUSH BINARY LOGS")
    wait_for(lambda: cluster.leader().get("/archive/files"), what="an archived file", seconds=120)
    lose_volumes(cluster, cluster.nodes[:lost])
    run_repair(world, cluster, section)
    check_relay(cluster, source)
    assert "relay state: equal" in cluster.nodes[0].command("cluster", "scrub").stdout
