"""Members encrypt what they send each other.

What crosses the loopback is captured with a packet socket, which needs the right to open one.
"""

import socket

import pytest

from tests.support import skips
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode, use_https
from tests.support.installations import Installation
from tests.support.raw_reader import drain
from tests.support.scenes.member_tls import Capture, wait_required
from tests.support.servers import REPLICATION_PASSWORD
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

ROW = "a row that everybody would like to read"
CONTROL = b"what is sent plainly is seen"


def ports_of(node: KingbusNode) -> set[int]:
    urls = node.peer_url, node.admin_url
    return {node.listen_port, node.metrics_port, *(int(url.rpartition(":")[2]) for url in urls)}


def capture_of(ports: set[int]) -> Capture:
    try:
        return Capture(ports)
    except PermissionError:
        skips.lacks("no right to open packet sockets")


def send_plainly(listener: socket.socket) -> None:
    with socket.create_connection(listener.getsockname()) as sender:
        sender.sendall(CONTROL)
        listener.accept()[0].close()


def test_a_packet_capture_contains_no_rows_passwords_or_keys(
    world: World, modern: Installation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """From the first packet on, at every port of the nodes and the source: no row, no password, and not the key that
    the members exchange.
    """
    source = world.server(modern, "source", server_id=1)
    source.execute("CREATE DATABASE known")
    source.execute("CREATE TABLE known.rows (id INT AUTO_INCREMENT PRIMARY KEY, text LONGTEXT)")
    cluster = KingbusCluster(world.directory / "cluster")
    world.started.append(cluster)
    unverified = use_https(cluster, monkeypatch)
    ports = {source.port}.union(*map(ports_of, cluster))
    insert = "INSERT INTO known.rows (text) VALUES (REPEAT(%s, 10000))"
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        capture_of(ports | {listener.getsockname()[1]}) as capture,
        source.connect(ssl_disabled=False, ssl=unverified) as writer,
    ):
        cluster.start()
        cluster.start_receiver(source, tls={"mode": "required"})
        cluster.start_listeners()
        for _ in range(20):
            writer.cursor().execute(insert, (ROW,))
        cluster.wait_for_gtids(source.gtid_executed(), source)
        assert cluster.leader().receiver_status()["is_encrypted"] is True
        wait_required(cluster)
        writer.cursor().execute(insert, (ROW,))
        cluster.wait_for_gtids(source.gtid_executed(), source)
        for node in cluster:
            read = drain(port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD, tls=True)
            assert read.bytes > 21 * 10000 * len(ROW)

        def sees_what_is_plain() -> bool:
            """Sent anew each time: the kernel drops packets while the capture's buffer is full."""
            for node in cluster:
                node.metrics()
            send_plainly(listener)
            seen = {port for ends in list(capture.seen) for port in ends}
            return capture.holds(CONTROL) and {node.metrics_port for node in cluster} <= seen

        wait_for(sees_what_is_plain, what="the capture to see what is plain")

    key = (cluster.nodes[0].data_dir / "cluster.key").read_text().strip()
    assert ports <= {port for ends in capture.seen for port in ends}
    assert sum(map(len, capture.seen.values())) > 5 << 20
    for known in (ROW, REPLICATION_PASSWORD, LISTENER_PASSWORD, key, "INSERT INTO"):
        assert not capture.holds(known.encode()), known
    assert not capture.holds(bytes.fromhex(key))
