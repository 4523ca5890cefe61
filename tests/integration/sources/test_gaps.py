"""Accepted gaps and transactions that are given up: what real replicas get around them."""

import re

import pytest

from tests.support import workload
from tests.support.cluster import run_kingbus
from tests.support.installations import Installation
from tests.support.scenes.failover import address, assert_equal, attach, relayed
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

ADDED = "aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee:1-500"


def test_gtids_added_to_gtid_purged_at_the_source_can_be_accepted_as_a_gap(world: World, modern: Installation) -> None:
    """The relay goes on until it connects again. Then one replica is given the set while it is attached, and one lags
    and is only given it after error 1236.
    """
    source, cluster = relayed(world, modern)
    node = cluster.nodes[0]
    attached = world.server(modern, "attached", server_id=2, is_lean=True)
    late = world.server(modern, "late", server_id=3, is_lean=True)
    for replica in (attached, late):
        attach(replica, node)
    assert_equal([attached, late], source)
    late.stop_replica()
    for server in (source, attached):
        server.execute(f"SET GLOBAL gtid_purged = '+{ADDED}'")
    for _ in range(2):
        workload.small_transactions(source, 3)
        source.execute("FLUSH BINARY LOGS")
    assert_equal([attached], source)
    before_gap = source.checksums()

    node.ask("PUT", "/binlog/syncer/stop")
    workload.small_transactions(source, 3)
    for words in (("accept-gap", ADDED), ("start",)):
        answer = node.command("source", *words)
        assert answer.returncode == 0, answer.stderr
    assert_equal([attached], source)

    late.start_replica()
    wait_for(
        lambda: ADDED in "".join(late.replica_errors()) and late.checksums() == before_gap,
        what="the replica to stop at the gap",
        explain=late.replica_status,
    )
    late.execute(f"SET GLOBAL gtid_purged = '+{ADDED}'")
    late.start_replica()
    assert_equal([late], source)

    assert ADDED in node.command("binlog", "list").stdout
    exported = node.command("binlog", "export", "--to", str(world.directory / "exported"))
    assert exported.returncode == 4 and ADDED in exported.stderr, exported.stderr


@pytest.mark.thorough
@pytest.mark.parametrize("flavor", ["mysql", "mariadb"])
def test_transaction_only_on_the_old_source_is_reported_and_can_be_discarded(
    world: World, request: pytest.FixtureRequest, flavor: str
) -> None:
    """A replica that has it keeps it. A copy of the new source and a recovery do without it."""
    installation = request.getfixturevalue("modern" if flavor == "mysql" else "mariadb")
    old, cluster = relayed(world, installation, flavor=flavor)
    node = cluster.nodes[0]
    old.execute("CREATE TABLE mysql.beats (beat INT PRIMARY KEY)")
    new, replica, copy, restored = (
        world.server(installation, name, server_id=number, is_lean=True)
        for number, name in enumerate(("new", "replica", "copy", "restored"), 2)
    )
    for server in (new, replica, copy, restored):
        attach(server, node)
        server.wait_for_gtids(old.gtid_executed())
    for server in (new, copy, restored):
        server.stop_replica()
        server.execute("RESET REPLICA ALL")
    old.execute("INSERT INTO mysql.beats VALUES (4711)")
    replica.wait_for_gtids(old.gtid_executed())
    old.kill9()
    workload.small_transactions(new, 3)

    failover = ("source", "failover", "--to", address(new))
    refusal = node.command(*failover).stderr
    named = re.search(r"kingbus source give-up (\S*\d)", refusal)
    assert named is not None, refusal
    done = node.command("source", "give-up", "--yes", named[1])
    assert done.returncode == 0, done.stderr
    assert "mysql.beats" in done.stdout and "4711" in done.stdout, done.stdout
    if advice := re.search(r"`(STOP SLAVE.*)`", done.stdout):
        for statement in advice[1].split("; "):
            replica.execute(statement)
    node.command(*failover)
    attach(copy, node)
    wait_for(
        lambda: replica.checksums() == copy.checksums() == new.checksums(),
        what="both replicas to go on",
        explain=lambda: (replica.replica_errors(), copy.replica_errors(), node.receiver_status()),
    )
    recovered = run_kingbus(
        *("recover", "run", "--admin", node.admin_url),
        *("--after", node.receiver_status()["current_gtid"]),
        *("--target", f"mysql://{ADMIN_USER}@{address(restored)}"),
        environment={"KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD},
    )
    assert recovered.returncode == 0, recovered.stderr
    assert restored.checksums() == new.checksums()
    beats = [each.value("SELECT COUNT(*) FROM mysql.beats") for each in (replica, copy, restored)]
    assert beats == [1, 0, 0]
