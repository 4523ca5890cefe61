"""A gap costs its own set: what real replicas get on both sides of it."""

import pytest

from tests.integration.test_source_failover import assert_equal, attach, relayed
from tests.support import workload
from tests.support.installations import Installation
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

ADDED = "aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee:1-500"


def test_a_set_that_is_added_at_the_source(world: World, modern: Installation) -> None:
    """The relay goes on until it connects again. Then one replica is given the set while it is
    attached, and one lags and is only given it after error 1236."""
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
    assert exported.returncode == 0 and ADDED in exported.stderr, exported.stderr
