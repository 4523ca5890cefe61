"""A server's settings and text change no answer, and a recovery needs a user who sees all."""

import contextlib
from collections.abc import Callable

import pytest

from kingbus.inputs.addresses import Address
from kingbus.procedures.restore.checks import TO_SEE
from kingbus.procedures.restore.target import Target
from kingbus.procedures.restore.target_status import TargetError
from kingbus.security.secrets import Secret
from kingbus.servers.client import Client
from tests.support.installations import MARIADB, Installation
from tests.support.servers import mariadb, modern
from tests.support.world import World

pytestmark = pytest.mark.mysql


@pytest.mark.parametrize("installed", [modern, mariadb])
def test_answers_are_whole(world: World, installed: Callable[[], Installation]) -> None:
    is_mariadb = installed().name == MARIADB
    server = world.server(installed(), "server", server_id=5)
    server.execute("CREATE USER ana IDENTIFIED BY 'pw'")
    limit = "max_statement_time" if is_mariadb else "max_execution_time"
    server.execute(
        f"SET GLOBAL sql_mode='ANSI_QUOTES', GLOBAL sql_select_limit=1, GLOBAL {limit}=9"
    )
    address, password = Address(host="127.0.0.1", port=server.port), Secret("pw")

    client = Client(str(address), user="ana", password=password, login_seconds=60, seconds=60)
    with contextlib.closing(client):
        assert client.ask(f'SELECT "a" AS v UNION SELECT @@{limit} > 0') == [{"v": "a"}, {"v": "0"}]
        # The list has the first 100 bytes of a statement, here those of the request itself.
        for spaces in range(3):
            rows = client.ask(f"SHOW {' ' * spaces}/*{'注' * 40}*/ PROCESSLIST")
            assert "注注" in rows[-1]["Info"]

    with contextlib.closing(Target(address, user="ana", password=password)) as target:
        with pytest.raises(TargetError, match="binlog readers") as refusal:
            target.status()
        assert f"grant {', '.join(TO_SEE)} ON *.*" in refusal.value.hint
    monitor = "SLAVE MONITOR" if is_mariadb else "REPLICATION CLIENT"
    server.execute(f"GRANT {', '.join(TO_SEE)}, {monitor} ON *.* TO ana")
    with contextlib.closing(Target(address, user="ana", password=password)) as target:
        assert target.status().server_id == 5


def test_a_server_without_grant_tables_hides_nothing(world: World) -> None:
    """Operators start a restored server so when they lack its passwords."""
    server = world.server(mariadb(), "server", server_id=5)
    server.stop()
    server.set_extra(["skip_grant_tables=1"])
    server.start()
    address = Address(host="127.0.0.1", port=server.port)
    with contextlib.closing(Target(address, user="anybody", password=Secret("any"))) as target:
        assert target.status().server_id == 5
