"""Real clients that come back are remembered once, by all members and across their restart."""

import uuid
from contextlib import closing

import pytest
from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.event import XidEvent

from kingbus.cluster.storage.layout import REPLICA_POSITIONS_FILE
from tests.support import workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode
from tests.support.installations import Installation
from tests.support.servers import mysqlbinlog
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.filterwarnings("ignore:'db' is deprecated")]


def attach(node: KingbusNode, server_id: int, file: str, **options: object) -> BinLogStreamReader:
    login = {"host": "127.0.0.1", "port": node.listen_port, "user": LISTENER_USER, "password": LISTENER_PASSWORD}
    stream = BinLogStreamReader(
        login, server_id, log_file=file, log_pos=4, resume_stream=True, only_events=[XidEvent], **options
    )
    assert stream.fetchone() is not None
    return stream


def wait_away(cluster: KingbusCluster, wanted: list[bool]) -> None:
    """Wait until every member lists so many absent readers, of which those with True poll."""

    def listed() -> list[list[bool]]:
        return [sorted(each["is_polling"] for each in node.get("/cluster/status")["away"]) for node in cluster]

    wait_for(lambda: all(each == wanted for each in listed()), what=f"the absent readers {wanted}", explain=listed)


def test_readers_are_listed_once_after_their_restart_and_that_of_all_members(
    world: World, modern: Installation
) -> None:
    source, cluster = world.relayed(modern)
    workload.small_transactions(source, 2)
    cluster.wait_for_gtids(source.gtid_executed(), source)
    file, (first, second, third) = source.binlog_position()[0], cluster.nodes

    login = {"port": first.listen_port, "user": LISTENER_USER, "password": LISTENER_PASSWORD}
    mysqlbinlog("--connection-server-id=77", file, **login)
    for node in cluster:
        attach(node, 5401, file).close()
    wait_away(cluster, [True])
    assert "away" not in first.command("status").stdout.partition("\n")[0]

    for node in cluster:
        with closing(attach(node, 5402, file, blocking=True, slave_uuid=str(uuid.uuid4()))):
            wait_away(cluster, [True])
        wait_away(cluster, [False, True])

    def saved(node: KingbusNode) -> int:
        path = node.data_dir / REPLICA_POSITIONS_FILE
        return path.read_text().count("server id") if path.exists() else 0

    with closing(attach(second, 5403, file, blocking=True)), closing(attach(third, 5403, file, blocking=True)):
        wait_for(lambda: all(saved(node) == 4 for node in cluster), what="two readers with one server id to be saved")
        for node in cluster:
            node.kill9()
    cluster.start()
    wait_away(cluster, [False, False, False, True])
