"""Accounts that need a certificate of the client, beside those of a MySQL server."""

import json
import shutil
import ssl
import subprocess
from pathlib import Path
from typing import Any

import pymysql
import pytest

from kingbus.base.security.secrets import ClusterKeyring
from tests.support import installations
from tests.support.cluster import LISTENER_PASSWORD, KingbusNode, run_kingbus
from tests.support.installations import Installation
from tests.support.issued import AUTHORITY, OTHER_AUTHORITY, authority_file, issue, issue_to_client
from tests.support.scenes.sql_prompt import OPERATOR, answer, operator_at
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer, unverified_tls
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

ISSUER = f"/CN=kingbus cluster CA {AUTHORITY.fingerprint[:16]}"
CIPHER = "ECDHE-ECDSA-AES256-GCM-SHA384"
REQUIREMENTS = [
    "NONE",
    "SSL",
    "X509",
    "SUBJECT '/CN=app'",
    "SUBJECT '/CN=other'",
    f"ISSUER '{ISSUER}' AND SUBJECT '/CN=app'",
    f"ISSUER '{ISSUER}x'",
    f"CIPHER '{CIPHER}'",
    "CIPHER 'ECDHE-ECDSA-AES128-GCM-SHA256'",
]


def connected(port: int, user: str, password: str, file: Path | None = None, *, cipher: str = "") -> Any:
    """With a `cipher` the client wants this one, of TLS 1.2; otherwise the server chooses."""
    encrypted = unverified_tls()
    if cipher:
        encrypted.maximum_version = ssl.TLSVersion.TLSv1_2
        encrypted.set_ciphers(cipher)
    if file is not None:
        encrypted.load_cert_chain(file)
    login = {"user": user, "password": password, "ssl": encrypted}
    return pymysql.connect(host="127.0.0.1", port=port, **login)


def outcomes(port: int, admin: tuple[str, str], files: list[Path | None]) -> list[str]:
    """Of each account with each certificate: in, denied, or refused before the login."""
    found = []
    for number, requirement in enumerate(REQUIREMENTS):
        cipher = CIPHER if requirement.startswith("CIPHER") else ""
        for file in files:
            try:
                connected(port, f"app{number}", "x", file, cipher=cipher).close()
                found.append("in")
            except pymysql.err.OperationalError as error:
                found.append("denied" if error.args[0] == 1045 else "refused")
            except OSError:
                found.append("refused")
            connected(port, *admin).close()  # so that no failure makes the next answer slow
    return found


def test_client_certificate_logins_are_accepted_or_refused_as_by_mysql(
    world: World, modern: Installation, tmp_path: Path
) -> None:
    """With the operator's authorities: for each REQUIRE, without and with a certificate that is valid, of somebody
    else, or out of date.
    """
    ca = authority_file(tmp_path)
    cert, key = issue(tmp_path)
    tls = [f"ssl_ca={ca}", f"ssl_cert={cert}", f"ssl_key={key}"]
    server = world.server(modern, "reference", server_id=77, extra=tls)
    files_of_node = {"ca": str(ca), "cert": str(cert), "key": str(key)}
    node = world.cluster(count=1, tls={"server": files_of_node}).nodes[0]
    files = [
        None,
        issue_to_client(tmp_path),
        issue_to_client(tmp_path, authority=OTHER_AUTHORITY),
        issue_to_client(tmp_path, days=-2),
    ]
    operator_at(node).close()
    found = []
    for port, admin in ((server.port, (ADMIN_USER, ADMIN_PASSWORD)), (node.listen_port, (OPERATOR, LISTENER_PASSWORD))):
        with connected(port, *admin) as operator:
            for number, requirement in enumerate(REQUIREMENTS):
                create = f"CREATE USER app{number} IDENTIFIED BY 'x' REQUIRE {requirement}"
                assert answer(operator, create) == ([], [])
        found.append(outcomes(port, admin, files))
    assert found[0] == found[1]
    assert [found[0].count(each) for each in ("in", "denied", "refused")] == [8, 10, 18]
    told = node.output()
    for reason in ("unable to get local issuer certificate", "certificate has expired"):
        assert f'event="a client\'s certificate was refused" host=127.0.0.1 reason="{reason}"' in told
    assert "it requires SUBJECT '/CN=other', the client has TLSv1.3" in told


def test_clients_log_in_with_certificates_issued_by_the_cluster(
    world: World, modern: Installation, tmp_path: Path
) -> None:
    """A replica, MySQL's client and MariaDB's; who is attached stays when the account changes."""
    source = world.server(modern, "source", server_id=1)
    replica = world.server(modern, "replica", server_id=2)
    cluster = world.cluster(count=1)
    node = cluster.nodes[0]
    cluster.start_receiver(source)
    file = tmp_path / "app.pem"
    issued = node.command("ca", "issue", "app", "--to", str(file), "--ttl", "10d")
    assert issued.returncode == 0, issued.stderr
    with operator_at(node) as operator:
        for statement in (
            "CREATE USER app IDENTIFIED BY 'x' REQUIRE SUBJECT '/CN=app'",
            "GRANT REPLICATION SLAVE ON *.* TO app",
        ):
            assert answer(operator, statement) == ([], [])
        for client in (
            (*installations.tool("mysql"), "--ssl-mode=REQUIRED"),
            (*installations.mariadb_tool("mariadb"), "--ssl"),
        ):
            assert asked(client, node, file) == "app@%"
            assert "Access denied" in asked(client, node, None)
        attach(replica, node, file)
        source.execute("CREATE DATABASE shop")
        replica.wait_for_gtids(source.gtid_executed())
        (warning,) = node.status()["warnings"]
        assert "logged in with a certificate that expires 20" in warning
        assert answer(operator, "ALTER USER app REQUIRE SUBJECT '/CN=other'") == ([], [])
        source.execute("CREATE DATABASE stock")
        replica.wait_for_gtids(source.gtid_executed())
        assert "Access denied" in asked(client, node, file)
        assert answer(operator, "ALTER USER app REQUIRE X509") == ([], [])
        assert asked(client, node, file) == "app@%"
    assert node.command("ca", "revoke", "app").returncode == 0
    wait_for(lambda: "Access denied" in asked(client, node, file), what="the client to be refused")
    wait_for(
        lambda: "Access denied" in str(replica.replica_errors()),
        what="the replica to be refused",
        explain=replica.replica_status,
    )


@pytest.mark.thorough
def test_no_certificate_outlasts_a_restore_or_a_dropped_user(world: World, modern: Installation) -> None:
    key, archive = world.directory / "cluster.key", world.directory / "archive"
    ClusterKeyring.generate_random_key().store(key)
    archive.mkdir()
    source, cluster = world.relayed(modern, count=1, cluster_key_file=str(key), archive={"to": str(archive)})
    (node,) = cluster.nodes
    create = "CREATE USER app IDENTIFIED BY 'x' REQUIRE X509"

    def run(*statements: str) -> None:
        with operator_at(node) as operator:
            for statement in statements:
                assert answer(operator, statement) == ([], [])

    def issued(name: str) -> Path:
        node.command("ca", "issue", "app", "--to", str(file := world.directory / name)).check_returncode()
        return file

    def is_let_in(file: Path) -> bool:
        return asked((*installations.tool("mysql"), "--ssl-mode=REQUIRED"), node, file) == "app@%"

    old = issued("old.pem")
    run(create)
    wait_for(lambda: is_let_in(old), what="the certificate to count")
    source.execute("FLUSH BINARY LOGS")
    wait_for(lambda: node.get("/archive")["files"], what="a file to be archived")
    node.kill9()
    shutil.rmtree(node.data_dir)
    run_kingbus("storage", "restore", "--from", str(archive), "--config", str(node.config_file)).check_returncode()
    node.start()
    cluster.start_listeners()
    new = issued("new.pem")
    run(create)
    wait_for(lambda: is_let_in(new), what="a new certificate to count")
    wait_for(lambda: not is_let_in(old), what="the lost cluster's certificate to be refused", seconds=5)

    run("ALTER USER app IDENTIFIED BY 'y'", "ALTER USER app IDENTIFIED BY 'x'")
    assert json.loads(node.command("ca", "revoked", "--json").stdout) == [], "this account needs both"
    run("DROP USER app", create)
    wait_for(lambda: not is_let_in(new), what="the dropped user's certificate to be refused", seconds=5)


def asked(client: tuple[str, ...], node: KingbusNode, file: Path | None) -> str:
    """What a client program says that logs in as the account."""
    shown = [f"--ssl-cert={file}", f"--ssl-key={file}"] if file is not None else []
    login = ["--host=127.0.0.1", f"--port={node.listen_port}", "--user=app", "--password=x"]
    command = [*client, *login, *shown, "-N", "-e", "SELECT CURRENT_USER()"]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
    return (done.stdout or done.stderr).strip()


def attach(replica: MySQLServer, node: KingbusNode, file: Path) -> None:
    replica.change_source(host="127.0.0.1", port=node.listen_port, user="app", password="x", tls=True)
    replica.execute(f"CHANGE REPLICATION SOURCE TO SOURCE_SSL_CERT='{file}', SOURCE_SSL_KEY='{file}'")
    replica.start_replica()
