"""A server's settings and text change no answer, and a recovery needs a user who sees all."""

import contextlib
import json
from collections.abc import Callable
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.security.secrets import Secret
from kingbus.failover.shared import rights
from kingbus.mysql.servers.client import BlockingDatabaseClient
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.recover.run.target import RestoredServer
from kingbus.recover.run.target_status import RestoredServerError
from tests.support.installations import MARIADB, MYSQL_57, Installation
from tests.support.privileges import create_user, grant_as_advised
from tests.support.scenes import groups
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, mariadb, modern, release
from tests.support.world import World

pytestmark = pytest.mark.mysql


@pytest.mark.parametrize("installed", [modern, mariadb])
def test_query_results_are_complete_despite_restrictive_global_settings(
    world: World, installed: Callable[[], Installation]
) -> None:
    is_mariadb = installed().name == MARIADB
    server = world.server(installed(), "server", server_id=5)
    server.execute("CREATE USER ana IDENTIFIED BY 'pw'")
    limit = "max_statement_time" if is_mariadb else "max_execution_time"
    server.execute(f"SET GLOBAL sql_mode='ANSI_QUOTES', GLOBAL sql_select_limit=1, GLOBAL {limit}=9")
    address, password = Address(host="127.0.0.1", port=server.port), Secret("pw")

    client = BlockingDatabaseClient(str(address), user="ana", password=password, login_seconds=60, seconds=60)
    with contextlib.closing(client):
        assert client.ask(f'SELECT "a" AS v UNION SELECT @@{limit} > 0') == [{"v": "a"}, {"v": "0"}]
        # The list has the first 100 bytes of a statement, here those of the request itself.
        for spaces in range(3):
            rows = client.ask(f"SHOW {' ' * spaces}/*{'注' * 40}*/ PROCESSLIST")
            assert "注注" in rows[-1]["Info"]

    server.execute(f"SET GLOBAL {'slave' if is_mariadb else 'replica'}_exec_mode = IDEMPOTENT")
    with promoting(server.port, ADMIN_USER) as admin:
        admin.ask(admin.get_sql_dialect().attach("127.0.0.1", server.port, "ana", "pw", tls=True))
        facts = look(admin)
        assert look(admin).started == facts.started > 0
    assert len(facts.skips) == 1 and facts.links[0].tls["SSL"] == "1"
    sent = json.dumps(facts.to_json())
    assert DatabaseServerFacts.from_json(json.loads(sent)) == facts and "IDENTIFIED" not in sent
    for name in facts.to_json():
        with pytest.raises(ValueError, match="expected"):
            DatabaseServerFacts.from_json(facts.to_json() | {name: 0.5})

    target = RestoredServer(address, user="ana", password=password)
    with contextlib.closing(target), pytest.raises(RestoredServerError, match="binlog readers") as refusal:
        target.status()
    grant_as_advised(server, refusal.value.hint)
    with contextlib.closing(RestoredServer(address, user="ana", password=password)) as target:
        assert target.status().server_id == 5


def test_server_status_is_readable_with_skip_grant_tables(world: World) -> None:
    """Operators start a restored server so when they lack its passwords."""
    server = world.server(mariadb(), "server", server_id=5)
    server.stop()
    server.set_extra(["skip_grant_tables=1"])
    server.start()
    address = Address(host="127.0.0.1", port=server.port)
    with contextlib.closing(RestoredServer(address, user="anybody", password=Secret("any"))) as target:
        assert target.status().server_id == 5


def promoting(port: int, user: str) -> contextlib.closing[AdminServerConnection]:
    password = Secret(ADMIN_PASSWORD)
    address = f"127.0.0.1:{port}"
    server = AdminServerConnection(address, user=user, password=password, login_seconds=60, seconds=60)
    return contextlib.closing(server)


def test_missing_privileges_do_not_hide_group_replication_membership(world: World) -> None:
    """Nor are persisted variables. The advice works at a sealed server, and logs nothing."""
    extra = ["plugin_load_add=group_replication.so"]
    extra.append(f"loose-group_replication_group_name={groups.GROUP}")
    extra.append("loose-group_replication_start_on_boot=OFF")
    server = world.server(modern(), "server", server_id=5, extra=extra)
    user = create_user(server, "ana", rights.REQUIRED_PROMOTION_PRIVILEGES)
    server.execute("SET PERSIST super_read_only = ON")
    with promoting(server.port, user) as client, pytest.raises(KingbusError) as refusal:
        look(client)
    assert "Group Replication" in str(refusal.value)
    grant_as_advised(server, refusal.value.hint)
    with promoting(server.port, user) as client:
        state = look(client)
    assert (state.is_in_group, bool(state.executed)) == (False, False)
    assert "super_read_only" in state.guards & state.persisted


def test_client_connects_to_a_server_that_supports_only_tls_1_1(world: World) -> None:
    certificate, key = world.directory / "cert.pem", world.directory / "key.pem"
    secret = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "old")])
    valid = datetime(2020, 1, 1, tzinfo=UTC), datetime(2049, 1, 1, tzinfo=UTC)
    made = x509.CertificateBuilder(name, name, secret.public_key(), 1, *valid)
    certificate.write_bytes(made.sign(secret, SHA256()).public_bytes(Encoding.PEM))
    key.write_bytes(secret.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()))
    extra = [f"ssl_cert={certificate}", f"ssl_key={key}", "tls_version=TLSv1.1"]
    server = world.server(release(MYSQL_57), "server", server_id=5, extra=extra)
    with promoting(server.port, ADMIN_USER) as client:
        assert client.rows("SHOW STATUS LIKE 'Ssl_version'") == [("Ssl_version", "TLSv1.1")]
