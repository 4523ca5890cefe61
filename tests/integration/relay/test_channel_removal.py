"""Channels that are removed while nodes are down and replicas attached, and leave no trace."""

import contextlib
import http.client
import json
import socket

import httpx
import pytest

from kingbus.cluster.storage.state_store import StateStore
from tests.support import workload
from tests.support.channels import NamedChannel
from tests.support.cluster import LISTENER_PASSWORD, KingbusCluster, KingbusNode
from tests.support.installations import Installation
from tests.support.reserve import taken_by
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

READY = ("/ready", "/ready?channel=orders")
"""What a load balancer asks for the replicas of each channel."""


def shows_no_trace(node: KingbusNode, channel: NamedChannel) -> bool:
    """List, users, metrics and port of a running node."""
    with socket.socket() as taken:
        is_closed = taken.connect_ex(("127.0.0.1", channel.ports[node.name])) != 0
    return (
        is_closed
        and [each["name"] for each in node.get("/channels")] == [""]
        and all(each["channel"] == "" for each in node.get("/users"))
        and not [name for name in node.metrics() if f'channel="{channel.name}"' in name]
    )


def assert_nothing_stored(cluster: KingbusCluster) -> None:
    """In the databases of the stopped nodes."""
    for node in cluster:
        store = StateStore.open_for_reading(node.data_dir / "state")
        try:
            record = store.checkpoint()
            assert record is not None
            last = record.removed_channels.last_number
            assert last
            assert store.list_non_default_channel_numbers() == []
            for number in range(1, last + 1):
                assert not store.file_rows(number)
                assert not store.read_batch_metadata_rows(number, 0, 1)
        finally:
            store.close()


def test_channel_removal_deletes_the_channel_on_every_member(world: World, modern: Installation) -> None:
    """Also on one that was down. Its replica is told why it stops, and the same name gives another channel at once,
    which the replica can follow.
    """
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    cluster = world.cluster()
    channel = NamedChannel(cluster, "orders")
    channel.add()
    channel.start_receiver(source)
    cluster.wait_equal()  # a member that lags does not know the channel
    for node in cluster:
        assert [node.request("GET", path).status for path in READY] == [200, 503]
        channel.start_listener(node)
        assert [node.request("GET", path).status for path in READY] == [200, 200]
    leader, (follower, late) = cluster.leader(), cluster.followers()
    account = {"name": "ana", "role": "read", "channel": "orders", "password": LISTENER_PASSWORD}
    leader.ask("POST", "/users", account)
    replica = world.server(modern, "replica", server_id=2)
    channel.follow(replica, follower)
    workload.small_transactions(source, 20)
    replica.wait_for_gtids(source.gtid_executed())
    late.kill9()

    refused = follower.command("channel", "remove", "orders")
    assert refused.returncode == 1
    assert "--force" in refused.stderr
    assert replica.replica_errors() == []
    removed = follower.command("channel", "remove", "orders", "--force")
    assert removed.returncode == 0, removed.stderr
    wait_for(
        lambda: any("channel orders was removed" in each for each in replica.replica_errors()),
        what="the replica to be told",
        explain=replica.replica_status,
    )
    late.start()
    for node in cluster:
        wait_for(
            lambda node=node: shows_no_trace(node, channel),  # type: ignore[misc]
            what=f"{node.name} to have nothing of the channel",
            explain=node.output,
        )

    channel.add()
    for node in cluster:
        channel.start_listener(node)
    channel.start_receiver(source)
    channel.follow(replica, late)
    workload.small_transactions(source, 20)
    replica.wait_for_gtids(source.gtid_executed())
    assert replica.checksums() == source.checksums()
    replica.stop_replica()
    removed = late.command("channel", "remove", "orders")
    assert removed.returncode == 0, removed.stderr
    scrubbed = leader.command("cluster", "scrub")
    assert scrubbed.returncode == 0, scrubbed.stdout + scrubbed.stderr
    cluster.stop()
    assert_nothing_stored(cluster)


def stored_bytes(node: KingbusNode) -> int:
    """What log and database of a running node take on the disk."""
    return sum(taken_by(node.data_dir / each) for each in ("log", "state"))


def change_while_one_dies(cluster: KingbusCluster, method: str, killed: KingbusNode) -> None:
    """Add or remove the channel: the node dies while the leader has the request, which is then repeated, as by somebody
    who got no answer.
    """
    body = {"name": "orders"}
    address = cluster.leader().admin_url.removeprefix("http://")
    with contextlib.closing(http.client.HTTPConnection(address, timeout=30)) as connection:
        headers = {"Content-Type": "application/json"}
        connection.request(method, "/channels", json.dumps(body), headers)
        killed.kill9()
        with contextlib.suppress(ConnectionError):
            assert connection.getresponse().status in {200, 503}

    def is_done() -> bool:
        leader = cluster.leader()
        leader.request(method, "/channels", body)
        return ("orders" in [each["name"] for each in leader.get("/channels")]) == (method == "POST")

    wait_for(is_done, what=f"{method} /channels", tolerate=(httpx.HTTPError,), explain=cluster.logs)


@pytest.mark.parametrize("times", [3, pytest.param(100, marks=[pytest.mark.thorough, pytest.mark.timeout(1800)])])
def test_adding_and_removing_channels_during_node_crashes_leaves_no_data_behind(
    world: World, modern: Installation, times: int
) -> None:
    """Each time another node is killed, the leader too, while the channel is added or removed. Each channel gets 1 MiB;
    what is left is what was there before, and equal everywhere.
    """
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    workload.large_transactions(source, 1, row_bytes=workload.MIB // 8)
    cluster = world.cluster(segment_size="4MB")  # and a reserve so large that it deletes nothing
    channel = NamedChannel(cluster, "orders")
    before = [stored_bytes(node) for node in cluster]
    for number in range(times):
        killed = cluster.nodes[number % 3]
        if number % 2:
            change_while_one_dies(cluster, "POST", killed)
        else:
            channel.add()
        cluster.wait_equal()  # a member that lags does not know the channel
        channel.start_receiver(source)
        channel.wait_for_gtids(source.gtid_executed(), source)
        if number % 2:
            channel.remove()
        else:
            change_while_one_dies(cluster, "DELETE", killed)
        killed.start()
    cluster.wait_equal()

    def grown() -> list[int]:
        return [stored_bytes(node) - size for node, size in zip(cluster, before, strict=True)]

    # Only whole segments are deleted, and the next one is allocated in advance.
    wait_for(lambda: max(grown()) < 12 * workload.MIB, what="the space to be free", explain=grown)
    scrubbed = cluster.leader().command("cluster", "scrub")
    assert scrubbed.returncode == 0, scrubbed.stdout + scrubbed.stderr
    cluster.stop()
    assert_nothing_stored(cluster)
