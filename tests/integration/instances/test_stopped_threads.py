"""A command that fails leaves no replication thread running that was stopped."""

import pytest

from tests.support import servers
from tests.support.problem_drills import Operator
from tests.support.scenes.failover import address
from tests.support.scenes.standbys import primary, relay, standby, wait_received
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, REPLICATION_PASSWORD, REPLICATION_USER
from tests.support.world import World

pytestmark = pytest.mark.mysql


def test_failed_promotion_rejoin_and_add_leave_stopped_connections_stopped(world: World) -> None:
    source = primary(world, servers.mariadb())
    replica = standby(world, source, 2)
    _, node = relay(world, source)
    operator = Operator(node, {"KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD})
    replica.stop_replica()
    insert = "INSERT INTO shop.orders (id, item) VALUES (7000, 'x')"
    replica.execute(f"SET STATEMENT sql_log_bin = 0 FOR {insert}")
    source.execute(insert)
    wait_received(node, source)

    def fails(command: str) -> None:
        done = operator.types(f"kingbus {command} {ADMIN_USER}")
        assert done.returncode, done
        assert "Duplicate entry" in done.stderr or "1062" in done.stderr, done
        for row in replica.records("SHOW ALL SLAVES STATUS"):
            assert (row["Slave_IO_Running"], row["Slave_SQL_Running"]) == ("No", "No"), done
        replica.execute("RESET SLAVE")  # Forget the error, so that the next command tries again.

    fails(f"source failover --to {address(replica)} --as")
    fails(f"source rejoin {address(replica)} --as")
    replica.execute(
        f"CHANGE MASTER 'spare' TO MASTER_HOST='127.0.0.1', MASTER_PORT={world.proxy(source).port},"
        f" MASTER_USER='{REPLICATION_USER}', MASTER_PASSWORD='{REPLICATION_PASSWORD}', MASTER_USE_GTID=slave_pos"
    )
    fails(f"instance add {address(replica)} --no-promote --as")
