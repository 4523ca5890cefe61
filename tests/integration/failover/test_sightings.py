"""Real servers show whether they were shut down in order."""

from contextlib import closing
from functools import partial

import pytest

from kingbus.base.security.secrets import Secret
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.mysql.servers.sighting import add_crash_evidence_from_binlogs, read_row_loss_risk_factors
from tests.support import installations, servers
from tests.support.scenes.failover import address
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]

SERVERS = {
    "mariadb": (servers.mariadb, ()),
    "mysql": (servers.modern, ()),
    "mysql-5.7": (partial(servers.release, installations.MYSQL_57), ("binlog_checksum=NONE",)),
}


@pytest.mark.parametrize("name", SERVERS)
def test_source_crash_is_detected_despite_later_binlog_rotations_and_a_clean_restart(world: World, name: str):
    installation, lines = SERVERS[name]
    server = world.server(installation(), "db", server_id=1, extra=("sync_binlog=0", *lines))
    account = OperatorAccount(user=ADMIN_USER, password=Secret(ADMIN_PASSWORD))

    def sighting(since):
        server.execute("FLUSH BINARY LOGS")
        with closing(account.create_server_connection(address(server))) as login:
            return add_crash_evidence_from_binlogs(
                login, read_row_loss_risk_factors(login, login.address).to_server_observation(), since=since
            )

    first = sighting(None)
    assert (first.lax_flushing, first.shutdown) == ("sync_binlog=0", None)
    server.restart()
    second = sighting(first.binlog)
    assert second.shutdown == "orderly"
    server.kill9()
    server.start()
    assert sighting("").shutdown == "crash"
    server.restart()
    last = sighting(second.binlog)
    assert (last.shutdown, sighting("").shutdown) == ("crash", "last-orderly")
    server.restart()
    assert sighting(last.binlog).shutdown == "orderly"
    assert sighting("").orderly_shutdowns == 2
    assert sighting(sighting(None).binlog).shutdown == "unproven"


def test_clean_shutdown_is_detected_after_reset_master(world: World):
    server = world.server(servers.mariadb(), "db", server_id=1, extra=("sync_binlog=0",))
    account = OperatorAccount(user=ADMIN_USER, password=Secret(ADMIN_PASSWORD))

    def sighting(since):
        with closing(account.create_server_connection(address(server))) as login:
            return add_crash_evidence_from_binlogs(
                login, read_row_loss_risk_factors(login, login.address).to_server_observation(), since=since
            )

    server.execute("RESET MASTER")
    server.execute("FLUSH BINARY LOGS")
    before = sighting(None)
    server.execute("RESET MASTER")
    server.restart()
    after = sighting(before.binlog)
    assert (after.binlog, after.shutdown) == (before.binlog, "orderly")
