"""Patterns that miss are refused, and no replica gets a list that lacks the parent of a cascade."""

import pytest

from tests.support.installations import Installation
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql


def test_a_list_that_would_leak_or_lose_changes_is_refused(world: World, modern: Installation) -> None:
    source = world.server(modern, "source", server_id=1, extra=["loose-innodb_native_foreign_keys=ON"])
    cluster = world.cluster(count=1)
    cluster.start_receiver(source)
    cluster.start_listeners()
    for statement in (
        "CREATE DATABASE crm",
        "CREATE TABLE crm.customers (id INT PRIMARY KEY)",
        "SET sql_log_bin = 0",
        "CREATE TABLE crm.older (id INT, FOREIGN KEY (id) REFERENCES crm.customers (id) ON DELETE CASCADE)",
        "CREATE USER reader IDENTIFIED BY 'right'",
        "GRANT SELECT ON crm.* TO reader",
    ):
        source.execute(statement)
    cluster.wait_for_gtids(source.gtid_executed(), source)

    node, file = cluster.leader(), world.directory / "password"

    def run(verb: str, *options: str, status: int = 0) -> str:
        done = node.command("user", verb, "cdc", *options)
        assert done.returncode == status, done.stderr
        return done.stderr

    create = "create", "--role=replication", f"--password-file={file}"
    file.write_text("wrong")
    assert "which differs in case" in run(*create, "--tables=crm.Customers", status=1)
    assert "--accept-missing-tables" in run(*create, "--tables=crm.custmers", status=1)
    assert "!crm.secret matches no table" in run(*create, "--tables=crm.*,!crm.secret", status=1)
    assert "crm.older matches no table in a short search" in run(*create, "--tables=crm.older")

    replica = world.server(modern, "replica", server_id=2)

    def attach(*, error: str = "") -> None:
        replica.stop_replica()
        replica.change_source(host=node.host, port=node.listen_port, user="cdc", password="wrong")
        replica.start_replica()
        if error:
            wait_for(lambda: error in str(replica.replica_errors()), what=error, explain=replica.replica_errors)
        else:
            replica.wait_for_gtids(source.gtid_executed())

    attach(error="kingbus user set cdc --accept-cascades")
    account = "--queries-as=reader", f"--queries-password-file={file}"
    assert "--queries-as does not work at present" in run("set", *account)
    file.write_text("right")
    assert "add crm.customers to --tables" in run("set", *account)
    attach(error="add crm.customers to --tables")
    assert "that reader can see" in run("set", "--tables=crm.customers,crm.later", status=1)
    run("set", "--tables=crm.customers,crm.later", "--accept-missing-tables")
    attach()

    assert "--accept-cascades" in run("set", "--tables=crm.older", status=1)
    run("set", "--tables=crm.older", "--accept-cascades")
    assert "--accept-cascades" in run("set", "--tables=crm.old*", status=1)


def test_a_replica_needs_no_parent_if_the_source_logs_cascades(world: World, modern: Installation) -> None:
    source, cluster = world.relayed(modern, count=1)
    if not source.execute("SHOW VARIABLES LIKE 'innodb_native_foreign_keys'"):
        pytest.skip("only MySQL 9.6 and later log the rows of a cascade")
    for statement in (
        "CREATE DATABASE crm",
        "SET sql_log_bin = 0",
        "CREATE TABLE crm.customers (id INT PRIMARY KEY)",
        "CREATE TABLE crm.orders (id INT, FOREIGN KEY (id) REFERENCES crm.customers (id) ON DELETE CASCADE)",
        "SET sql_log_bin = 1",
    ):
        source.execute(statement)
    cluster.wait_for_gtids(source.gtid_executed(), source)
    node, replica = cluster.leader(), world.server(modern, "replica", server_id=2)
    done = node.command("user", "create", "cdc", "--role=replication", "--tables=crm.orders")
    assert (done.returncode, "cascade" in done.stderr) == (0, False), done.stderr

    replica.execute("CREATE DATABASE IF NOT EXISTS crm")
    replica.execute("CREATE TABLE crm.orders (id INT)")
    replica.execute(f"SET GLOBAL gtid_purged = '+{source.gtid_executed()}'")
    replica.change_source(host=node.host, port=node.listen_port, user="cdc", password=done.stdout.strip())
    replica.start_replica()
    source.execute("INSERT INTO crm.customers VALUES (1), (2)")
    source.execute("INSERT INTO crm.orders VALUES (1), (2)")
    source.execute("DELETE FROM crm.customers WHERE id = 1")
    replica.wait_for_gtids(source.gtid_executed())
    assert replica.value("SELECT GROUP_CONCAT(id) FROM crm.orders") == "2"
