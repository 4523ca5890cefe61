"""What a guard concludes from a real server before it promotes."""

from contextlib import closing

import pytest

from kingbus.base.security.secrets import Secret
from kingbus.failover.channel.locks import PROMOTION_LOCK_NAME
from kingbus.failover.guard.takeover import wait_for_other_promoter
from kingbus.failover.shared import statements
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.semi_sync import LOSSLESS_SEMI_SYNC_SETTINGS
from kingbus.mysql.servers.server import OperatorAccount
from tests.support.installations import MARIADB, MYSQL_57, MYSQL_80
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, mariadb, release
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

ACCOUNT = OperatorAccount(ADMIN_USER, Secret(ADMIN_PASSWORD))


@pytest.mark.parametrize(
    "name", [MARIADB, *(pytest.param(each, marks=pytest.mark.thorough) for each in (MYSQL_57, MYSQL_80))]
)
def test_guard_sees_the_settings_and_the_lock_of_another_promotion(world: World, name: str) -> None:
    server = world.server(mariadb() if name == MARIADB else release(name), "new", server_id=2)
    address = f"{server.host}:{server.port}"
    with closing(ACCOUNT.create_server_connection(address, seconds=60)) as session:
        if (facts := look(session)).semi_sync is None:
            session.execute_statements(statements.install_semi_sync_statements(facts))
        session.execute_statements(statements.enable_semi_sync_statements(look(session), LOSSLESS_SEMI_SYNC_SETTINGS))
        facts = look(session)
        assert (facts.semi_sync, facts.started) == (session.semi_sync(), session.query_start_time())
        assert facts.semi_sync is not None and facts.semi_sync.makes_commits_wait_for_ack
        assert facts.semi_sync.settings.items() >= LOSSLESS_SEMI_SYNC_SETTINGS.items()

        assert not wait_for_other_promoter(ACCOUNT, address)
        assert session.acquire_named_lock(PROMOTION_LOCK_NAME)
        wait_for(lambda: wait_for_other_promoter(ACCOUNT, address), what="the lock to be seen")
        server.kill9()
    assert not wait_for_other_promoter(ACCOUNT, address)
