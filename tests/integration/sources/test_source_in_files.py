"""A changed `source` of the members' files is applied with `apply-changes`, and otherwise named in a warning."""

import re
import shlex

import pytest

from tests.support import processes, servers, workload
from tests.support.installations import MYSQL_80, release
from tests.support.relayed_files import wait_for_end
from tests.support.scenes.failover import address, promote, wait_pulling
from tests.support.scenes.semi_sync import new_names, wait_acknowledging
from tests.support.servers import REPLICATION_PASSWORD, REPLICATION_USER
from tests.support.waiting import wait_for

pytestmark = pytest.mark.mysql


def section(world, addr, password=REPLICATION_PASSWORD, **keys):
    file = world.directory / "source.password"
    file.touch(0o600)
    if file.read_text() != password:
        file.write_text(password)
    return {"addr": addr, "user": REPLICATION_USER, "password-file": str(file), **keys}


def describe(nodes, **settings):
    for node in nodes:
        node.configure(**settings)
        node.write_config()


def warnings(node):
    return "\n".join(node.status()["warnings"])


def wait_warning(node, text):
    wait_for(lambda: text in warnings(node), what=text, seconds=90, explain=node.output)


def wait_no_warning(node):
    wait_for(lambda: "source" not in warnings(node), what="no warning", seconds=90, explain=lambda: warnings(node))


def wait_status(node, **fields):
    def has_them():
        return node.receiver_status().items() >= fields.items()

    wait_for(has_them, what=f"the status {fields}", seconds=90, explain=node.output)


def execute_unlogged(server, *statements):
    with server.connect() as client, client.cursor() as cursor:
        for statement in ("SET sql_log_bin = 0", *statements):
            cursor.execute(statement)


def add_account(server, name, password):
    grant = f"GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {name}"
    execute_unlogged(server, f"CREATE USER {name} IDENTIFIED BY '{password}'", grant)


def start_relay(world, source, count=1, **keys):
    workload.make_tables(source)
    cluster = world.cluster(count=count, apply_changes=True, source=section(world, address(source), **keys))
    cluster.start_listeners()
    wait_for_end(cluster, source)
    wait_for(lambda: "the files are noted" in cluster.logs(lines=1000), what="the first note", explain=cluster.logs)
    return cluster


def start_green(world, blue, *, gtid=True):
    green = world.server(release(MYSQL_80), "green", server_id=2, gtid=gtid)
    start = {} if gtid else {"auto_position": False, "file": blue.binlog_files()[0], "position": 4}
    green.change_source(host=blue.host, port=blue.port, **start)
    green.start_replica()
    return green


def switch(blue, green):
    blue.execute("SET GLOBAL super_read_only = ON")
    wait_for(lambda: green.replica_status()["Exec_Source_Log_Pos"] == blue.binlog_position()[1], what="green")
    promote(green)


def wait_relayed(node, server):
    def has_all():
        last, (name, size) = node.get("/binlog/files")[-1], server.binlog_position()
        return last["name"].endswith(name) and last["size"] == size

    wait_for(has_all, what="the relay to have everything", seconds=60, explain=node.output)


def test_a_relay_that_has_never_pulled_takes_the_corrected_file(world):
    source = world.server(release(MYSQL_80), "source", server_id=1, gtid=False)
    workload.make_tables(source)
    cluster = world.cluster(count=1, apply_changes=True, source=section(world, f"127.0.0.1:{processes.free_port()}"))
    [node] = cluster.nodes
    cluster.start_listeners()
    describe(cluster, source=section(world, address(source)))
    wait_for(lambda: "gtid_mode=OFF" in node.receiver_status()["error"], what="the error", explain=node.output)
    describe(cluster, source=section(world, address(source), mode="auto"), server={"advertise": "relay.invalid"})
    wait_for_end(cluster, source)
    assert node.receiver_status()["by_position"]
    wait_no_warning(node)
    wait_for(lambda: "relay.invalid" in str(node.get("/binlog/server/nodes")), what="the advertised address")


@pytest.mark.thorough
@pytest.mark.parametrize(("gtid", "user"), [(True, "green"), (True, REPLICATION_USER), (False, "green")])
def test_a_new_address_switches_to_green_which_has_another_login(world, gtid, user):
    blue = world.server(release(MYSQL_80), "blue", server_id=1, gtid=gtid)
    cluster = start_relay(world, blue, mode="auto")
    [node], green = cluster.nodes, start_green(world, blue, gtid=gtid)
    if user == REPLICATION_USER:
        execute_unlogged(green, f"ALTER USER {user} IDENTIFIED BY 'Green-1'")
    else:
        add_account(green, user, "Green-1")
    changed = section(world, address(green), "Green-1", mode="auto", user=user)
    if gtid:
        green.stop_replica()
        workload.small_transactions(blue, 3)
        wait_for_end(cluster, blue)
        describe(cluster, source=changed)
        wait_warning(node, "source: the change in the files was refused")
        workload.small_transactions(blue, 3)
        wait_for_end(cluster, blue)
        wait_status(node, current_addr=address(blue), mysql_user=REPLICATION_USER)
        green.start_replica()
    switch(blue, green)
    describe(cluster, source=changed)
    green.execute("CREATE DATABASE at_green")
    wait_pulling(cluster, green)
    wait_relayed(node, green)
    wait_status(node, mysql_addrs=[address(green)], mysql_user=user)
    wait_no_warning(node)
    if user == REPLICATION_USER:
        describe(cluster, source=section(world, address(blue), mode="auto"))
        wait_warning(node, f"change no server, and name {address(green)} in the files")
        describe(cluster, source=section(world, address(green), "Green-1", mode="auto"))
        wait_no_warning(node)


@pytest.mark.thorough
def test_with_semi_sync_a_new_address_waits_until_blue_is_read_only(world):
    spelling = new_names()
    blue = world.server(release(MYSQL_80), "blue", server_id=1, extra=spelling.source_settings)
    cluster = start_relay(world, blue, **{"semi-sync": True})
    [node], green = cluster.nodes, start_green(world, blue)
    node.ask("PATCH", "/binlog/syncer/config", {"semi_sync": True})
    wait_acknowledging(cluster, spelling, blue)
    spelling.switch_on(blue)
    workload.small_transactions(blue, 3)
    wait_status(node, semi_sync_active=True)
    describe(cluster, source=section(world, address(green), **{"semi-sync": True}))
    wait_warning(node, "is writable, and its commits would block")
    workload.small_transactions(blue, 3)
    switch(blue, green)
    wait_pulling(cluster, green)
    wait_status(node, mysql_addrs=[address(green)])


@pytest.mark.thorough
@pytest.mark.parametrize("gtid", [True, False])
def test_another_name_of_the_same_server_is_taken_under_writes(world, gtid):
    source = world.server(release(MYSQL_80), "source", server_id=1, gtid=gtid)
    cluster = start_relay(world, source, mode="auto")
    name = f"localhost:{source.port}"
    with workload.Writer(source):
        describe(cluster, source=section(world, name, mode="auto"))
        wait_status(cluster.nodes[0], current_addr=name, status="running", mysql_addrs=[name])
    wait_for_end(cluster, source)


@pytest.mark.thorough
def test_a_change_undoes_no_failover_and_no_command_and_a_refused_one_changes_nothing(world):
    blue = world.server(release(MYSQL_80), "blue", server_id=1)
    cluster = start_relay(world, blue, count=3)
    older, newer, green = cluster.leader(), cluster.followers(), start_green(world, blue)
    switch(blue, green)
    older.ask("PUT", "/binlog/syncer/failover", {"to": address(green)})
    wait_pulling(cluster, green)
    assert "source" not in warnings(older)

    describe(newer, source=section(world, address(blue), user="late"))
    wait_warning(newer[0], "Access denied for user 'late'")
    wait_status(older, current_addr=address(green), status="running", mysql_user=REPLICATION_USER)
    add_account(green, "late", REPLICATION_PASSWORD)
    wait_status(older, current_addr=address(green), status="running", mysql_user="late")

    describe(newer, source=section(world, address(blue), user="late", mode="position"))
    wait_warning(newer[0], "cannot continue in mode position")
    older.ask("PUT", "/binlog/syncer/stop")
    describe(newer, source=section(world, address(blue)))
    wait_status(older, status="stopped", mysql_user=REPLICATION_USER, mysql_addr=address(green))
    wait_no_warning(newer[0])

    older.ask("PATCH", "/binlog/syncer/config", {"compression": "zstd"})
    wait_warning(newer[0], "--compression none")


@pytest.mark.thorough
def test_the_source_of_a_channel_follows_the_file(world):
    source = world.server(servers.mariadb(), "source", server_id=1)
    add_account(source, "other", REPLICATION_PASSWORD)

    def channels(**keys):
        return [{"name": "orders", "source": section(world, address(source), mode="auto", **keys)}]

    def is_pulling_as(user):
        status = node.request("GET", "/binlog/syncer/status?channel=orders").data or {}
        return (status.get("status"), status.get("mysql_user")) == ("running", user)

    [node] = world.cluster(count=1, apply_changes=True, channels=channels()).nodes
    wait_for(lambda: is_pulling_as(REPLICATION_USER), what="the channel", explain=node.output)
    node.wait_output("the files are noted")
    describe([node], channels=channels(user="other"))
    wait_for(lambda: is_pulling_as("other"), what="the other account", seconds=60, explain=node.output)


@pytest.mark.thorough
def test_without_apply_changes_the_commands_of_the_warnings_work_as_printed(world):
    blue = world.server(release(MYSQL_80), "blue", server_id=1)
    workload.make_tables(blue)
    cluster = world.cluster(count=1, source=section(world, address(blue)))
    [node], green = cluster.nodes, start_green(world, blue)
    cluster.start_listeners()
    wait_for_end(cluster, blue)
    add_account(green, "other", REPLICATION_PASSWORD)
    switch(blue, green)
    node.configure(
        source=section(world, address(green), user="other", tls={"mode": "required"}, **{"connect-timeout": "20s"}),
        server={"addr": f"127.0.0.1:{processes.free_port()}"},
    )
    node.stop()
    node.start()
    wait_warning(node, "in addr, user, connect-timeout, tls.mode,")
    wait_pulling(cluster, blue)
    for command in re.findall("`kingbus (.*?)`", warnings(node)):
        done = node.command(*shlex.split(command))
        assert done.returncode == 0, done.stderr
    wait_pulling(cluster, green)
    assert "differ" not in warnings(node)


@pytest.mark.thorough
def test_a_tls_mode_that_vanishes_from_the_file_stays_until_the_default_is_written(world):
    source = world.server(release(MYSQL_80), "source", server_id=1)
    cluster = start_relay(world, source, tls={"mode": "required"})
    describe(cluster, source=section(world, address(source)))
    wait_warning(cluster.leader(), "TLS mode has vanished")
    describe(cluster, source=section(world, address(source), tls={"mode": "preferred"}))
    wait_no_warning(cluster.leader())
