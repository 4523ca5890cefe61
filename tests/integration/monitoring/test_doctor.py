"""`kingbus doctor` with real servers: what it finds is so, and what it says helps."""

import json
import time
from typing import Any

import pytest

from kingbus.admin.health.checks.examination import find_problems
from kingbus.cli.doctor.replica_servers import REQUIRED_PRIVILEGES
from kingbus.cli.status import fetch_cluster_health_report
from kingbus.mysql.servers.privileges import WORKER_STATUS_PRIVILEGES
from tests.support import workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER
from tests.support.doctor import found
from tests.support.installations import Installation
from tests.support.privileges import create_user
from tests.support.servers import ADMIN_PASSWORD, REPLICATION_USER
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql


def test_doctor_reports_wrong_passwords_and_a_replica_that_cannot_apply(world: World, modern: Installation) -> None:
    """Wrong passwords of a replica and for the source, and a replica that cannot apply."""
    source = world.server(modern, "source", server_id=1)
    workload.make_tables(source)
    cluster = world.cluster(count=1)
    (node,) = cluster.nodes
    cluster.start_receiver(source)
    cluster.start_listeners()
    replica = world.server(modern, "replica", server_id=2)
    replica.change_source(host="127.0.0.1", port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD)
    replica.start_replica()
    replica.wait_for_gtids(source.gtid_executed())
    assert not {code for code in found(node) if code.startswith(("source", "replica"))}

    replica.stop_replica()
    replica.execute("CHANGE REPLICATION SOURCE TO SOURCE_PASSWORD = 'an old one'")
    replica.execute("START REPLICA")
    wait_for(lambda: "replicas-login" in found(node), what="the refused replica")
    checked = node.command("status", "--check")
    assert checked.returncode == 1
    assert checked.stdout.startswith("DEGRADED replicas cannot log in to n1\n")
    replica.stop_replica()
    replica.execute(f"CHANGE REPLICATION SOURCE TO SOURCE_PASSWORD = '{LISTENER_PASSWORD}'")
    replica.start_replica()
    wait_for(lambda: "replicas-login" not in found(node), what="the replica to be back")

    source.execute(f"ALTER USER {REPLICATION_USER} IDENTIFIED BY 'another'")
    for (dump,) in source.execute("SELECT id FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'"):
        source.execute(f"KILL {dump}")
    wait_for(lambda: "source-password" in found(node), what="the refused password", explain=lambda: found(node))
    typed = world.directory / "typed"
    typed.write_text("another")
    assert node.command("source", "password", "--password-file", str(typed)).returncode == 0
    wait_for(lambda: "source-password" not in found(node), what="the receiver to go on", explain=lambda: found(node))

    replica.execute("SET sql_log_bin = 0")
    replica.execute("CREATE DATABASE twice")
    source.execute("CREATE DATABASE twice")
    wait_for(replica.replica_errors, what="the replica to stop applying")
    typed.write_text(ADMIN_PASSWORD)
    name = create_user(replica, "doctor", REQUIRED_PRIVILEGES + WORKER_STATUS_PRIVILEGES)
    user = ("--replica-user", name, "--password-file", str(typed), "--send-password")
    asked = node.command("doctor", *user, "--json")
    assert (asked.returncode, asked.stderr) == (2, "")
    told: dict[str, Any] = json.loads(asked.stdout)
    assert told["not_asked"] == []
    broken = [each for each in told["findings"] if each["severity"] == "BROKEN"]
    assert [each["code"] for each in broken] == ["replica-not-applying"]
    assert "twice" in broken[0]["cause"]


@pytest.mark.thorough
def test_binlog_retention_is_read_from_the_rds_configuration_procedure(world: World, modern: Installation) -> None:
    """A server with the directory and the procedure of RDS, where MySQL's 30 days do not count."""
    base = world.directory / "rdsdbbin/mysql"
    base.mkdir(parents=True)
    source = world.server(modern, "source", server_id=1, extra=(f"basedir={base}",))
    source.execute("CREATE TABLE mysql.retention (hours INT PRIMARY KEY)")
    source.execute(
        "CREATE PROCEDURE mysql.rds_show_configuration() SELECT 'binlog retention hours' AS name, "
        "MAX(hours) AS value, '' AS description FROM mysql.retention"
    )
    cluster = world.cluster(count=1)
    (node,) = cluster.nodes
    cluster.start_receiver(source)
    cluster.wait_for_gtids(source.gtid_executed(), source)

    def wait_kept(seconds: int | None) -> None:
        wait_for(
            lambda: node.receiver_status()["source_keeps_seconds"] == seconds,
            what=f"a retention of {seconds} s",
            explain=node.receiver_status,
        )

    wait_kept(None)  # the user may not ask
    source.execute(f"GRANT EXECUTE ON PROCEDURE mysql.rds_show_configuration TO {REPLICATION_USER}")
    wait_kept(0)
    source.execute("INSERT INTO mysql.retention VALUES (2)")
    wait_kept(7200)
    node.ask("PUT", "/binlog/syncer/stop")
    node.ask("PUT", "/binlog/syncer/start", {})
    workload.make_tables(source)
    cluster.wait_for_gtids(source.gtid_executed(), source)
    node.ask("PUT", "/binlog/syncer/stop")
    for seconds, is_found in ((600, False), (5400, True)):
        findings = find_problems(fetch_cluster_health_report(node.admin_url, None), time.time() + seconds)
        assert ("source-purges" in {each.code for each in findings}) is is_found
