"""A relay that has pulled over TLS does not fall back to clear text."""

import json

import pymysql
import pytest

from tests.support.installations import Installation
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql


def restart_without_tls(server: MySQLServer) -> None:
    """Damage the server's key, which MySQL only logs."""
    (server.data_dir / "server-key.pem").write_text("")
    server.restart()


def test_a_source_that_has_lost_its_tls_is_refused_until_the_advice_is_followed(
    world: World, modern: Installation
) -> None:
    source = world.server(modern, "source", server_id=1)
    cluster = world.cluster(count=1)
    node = cluster.leader()
    cluster.start_receiver(source)
    source.execute("CREATE DATABASE encrypted")
    cluster.wait_for_gtids(source.gtid_executed(), source)
    pulled = source.gtid_executed()
    cluster.start_listeners()
    (file := world.directory / "password").write_text(ADMIN_PASSWORD)
    logins = ("--password-file", str(file), "--queries-password-file", str(file))
    node.command(
        "user", "create", "cdc", "--role=replication", f"--queries-as={ADMIN_USER}", *logins
    ).check_returncode()

    def review() -> str:
        return node.command("source", "review", "--as", ADMIN_USER, "--target-password-file", str(file)).stderr

    def forward() -> None:
        with pymysql.connect(host="127.0.0.1", port=node.listen_port, user="cdc", password=ADMIN_PASSWORD) as client:
            client.query("SELECT COUNT(*) FROM mysql.user")

    node.stop()
    restart_without_tls(source)
    source.execute("CREATE DATABASE clear")
    node.start()
    wait_for(lambda: "SSL is required" in str(node.receiver_status()), what="the refusal", explain=cluster.logs)
    assert node.status()["executed_gtid_set"] == pulled
    assert "has used TLS before" in review()
    with pytest.raises(pymysql.MySQLError, match="SSL is required"):
        forward()

    advice = " ".join(node.command("status").stdout.split())
    for command in ("source stop", "source set --tls disabled", "source start"):
        assert f"kingbus {command}" in advice
        done = node.command(*command.split())
        assert done.returncode == 0, done
    cluster.wait_for_gtids(source.gtid_executed(), source)
    assert node.receiver_status()["is_encrypted"] is False
    assert review() == ""
    forward()


@pytest.mark.thorough
def test_a_candidate_without_tls_is_unfit_while_the_source_still_runs(world: World, modern: Installation) -> None:
    source, candidate = world.server(modern, "source", server_id=1), world.server(modern, "candidate", server_id=2)
    restart_without_tls(candidate)
    cluster = world.cluster(count=1)
    node = cluster.leader()
    address = f"{candidate.host}:{candidate.port}"
    cluster.start_receiver(source, mysql_addrs=[f"{source.host}:{source.port}", address])
    source.execute("CREATE DATABASE shop")
    cluster.wait_for_gtids(source.gtid_executed(), source)

    rows = json.loads(node.command("source", "candidates", "--json").stdout)
    (row,) = (each for each in rows if each["mysql_addr"] == address)
    assert row["verdict"] == "unfit"
    assert "--tls disabled" in row["hint"]
    refused = node.command("source", "failover", "--to", address)
    assert refused.returncode == 1
    assert "SSL is required" in refused.stderr
    assert node.receiver_status()["status"] == "running"
