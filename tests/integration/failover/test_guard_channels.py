"""A channel that a guard stops in order to change it runs again, whatever becomes of the guard."""

import sys
from contextlib import closing
from functools import partial

import pytest

from kingbus.base.security.secrets import Secret
from kingbus.failover.channel.change import change_channel
from kingbus.mysql.servers.attachment import change_channel_statements
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.server import OperatorAccount
from tests.support import installations, processes, servers, workload
from tests.support.scenes.failover import address
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]

SERVERS = {
    "mariadb": servers.mariadb,
    "mysql": servers.modern,
    "mysql-5.7": partial(servers.release, installations.MYSQL_57),
}
GUARD = """
import sys
from kingbus.failover.channel.change import run_and_restart
from kingbus.base.security.secrets import Secret
from kingbus.mysql.servers.server import OperatorAccount

_, user, password, address, *changes, start = sys.argv
run_and_restart(OperatorAccount(user, Secret(password)).create_server_connection(address), changes, start)
"""


@pytest.mark.parametrize("name", SERVERS)
def test_channel_runs_again_after_a_kill_or_an_error(world: World, name: str) -> None:
    source, replica = (world.server(SERVERS[name](), f"db{n}", server_id=n) for n in (1, 2))
    workload.make_tables(source)
    replica.change_source(host=source.host, port=source.port)
    replica.start_replica()

    def replicates() -> None:
        workload.small_transactions(source, 3)
        replica.wait_for_gtids(source.gtid_executed())
        assert replica.checksums() == source.checksums()

    account = OperatorAccount(ADMIN_USER, Secret(ADMIN_PASSWORD))
    with closing(account.create_server_connection(address(replica))) as login:
        replicates()
        (link,), options = login.replica_status(), {"HEARTBEAT_PERIOD": "1"}
        stop, change, start = change_channel_statements(login.get_sql_dialect(), link, options)
        change_channel(login, link, options)
        replicates()
        with pytest.raises(ServerRefusedError, match="nonsense"):
            change_channel(login, link, options, "SET GLOBAL nonsense = 1")
        replicates()
        with pytest.raises(ServerRefusedError, match="syntax"):
            login.ask("DO 1; DO 2")

    # The lock holds the guard just after it has stopped the channel.
    replica.execute("DO GET_LOCK('pause', 0)")
    statements = stop, "DO GET_LOCK('pause', 60)", change, "SET GLOBAL slave_net_timeout = 3", start
    guard = processes.start(
        [sys.executable, "-c", GUARD, ADMIN_USER, ADMIN_PASSWORD, address(replica), *statements],
        log=world.directory / "guard.log",
        environment=processes.THIS_TREE.environment(),
    )
    try:
        wait_for(lambda: replica.replica_status()["Replica_IO_Running"] == "No", what="the channel to stop")
    finally:
        processes.kill(guard)
    replica.execute("DO RELEASE_LOCK('pause')")
    replicates()
    assert replica.value("SELECT @@slave_net_timeout") == 3
