"""A server's own binary log shows whether clients may have been told of its last commits."""

import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from kingbus.base.security.secrets import Secret
from kingbus.failover.rejoin import own_log
from kingbus.failover.rejoin.own_log import reasons_commits_may_be_confirmed
from kingbus.failover.rejoin.sets import SharedAndUnreplicatedGtids
from kingbus.failover.shared.upstreams import executed_at
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import OperatorAccount
from tests.support import servers
from tests.support.installations import MARIADB, MYSQL_9
from tests.support.rejoins import address, ask, write
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

INSERT = "INSERT t VALUES ()"


@pytest.mark.parametrize("name", [MARIADB, pytest.param(MYSQL_9, marks=pytest.mark.thorough)])
def test_commit_counts_as_unacknowledged_only_if_the_source_crashed_awaiting_semi_sync(world: World, name: str) -> None:
    is_mariadb = name == MARIADB
    prefix = "rpl_semi_sync_master" if is_mariadb else "rpl_semi_sync_source"
    extra = [f"{prefix}_{e}" for e in ("enabled=ON", "timeout=4294967295", "wait_point=AFTER_SYNC")]
    extra += [] if is_mariadb else ["plugin_load_add=semisync_source.so"]
    installation = servers.mariadb() if is_mariadb else servers.modern()
    server = world.server(installation, "old", server_id=1, extra=extra)
    session = OperatorAccount(ADMIN_USER, Secret(ADMIN_PASSWORD)).create_server_connection(address(server))
    server.execute(f"SET GLOBAL {prefix}_enabled = OFF")
    server.execute("CREATE DATABASE shop")
    write(server, "CREATE TABLE t (id SERIAL)")

    def doubt(*, is_relayed: bool = True, returned: int = 0, is_clean: bool = False) -> str:
        server.execute(f"SET GLOBAL {prefix}_enabled = OFF")
        if is_relayed:
            write(server, INSERT)
        with closing(session):
            kept = executed_at(session)
        write(server, *[INSERT] * returned)
        server.execute(f"SET GLOBAL {prefix}_enabled = ON")
        with ThreadPoolExecutor(1) as client:
            client.submit(write, server, INSERT)
            wait_for(lambda: "semi-sync ACK" in str(ask(server, "SHOW PROCESSLIST")), what="a wait")
            (server.stop if is_clean else server.kill9)()
        server.start()
        with closing(session), tempfile.TemporaryFile() as spool:
            split = SharedAndUnreplicatedGtids(
                shared_gtids=kept, unreplicated_gtids=executed_at(session).subtract(kept)
            )
            assert split.unreplicated_gtids
            log = own_log.read_unreplicated_transactions(session, split, world.directory, spool)
            return next(reasons_commits_may_be_confirmed(log.runs.all, look(session), lost_at=time.time()), "")

    assert not doubt()
    assert "did not see" in doubt(is_relayed=False)
    assert "went on" in doubt(returned=2)
    assert "shut down" in doubt(is_clean=True)
