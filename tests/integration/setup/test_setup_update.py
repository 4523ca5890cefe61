"""`setup update`, `install` and `apply` change a running site, while its application writes."""

import json
import shlex
import shutil

import pymysql
import pytest

from kingbus.setup.folder.site import Site
from tests.support import servers
from tests.support.promotions import reconnect
from tests.support.proxies import real_proxies
from tests.support.scenes.changing_site import ChangingSite
from tests.support.scenes.setups import SetupScene, address_of
from tests.support.servers import ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

READY = "Automatic failover: ready"
both_flavors = pytest.mark.parametrize("flavor", ["mariadb", "mysql"])


def build(world: World, flavor: str = "mariadb", *prepare: str) -> ChangingSite:
    return ChangingSite(world, servers.mariadb() if flavor == "mariadb" else servers.modern(), *prepare)


def await_primary(candidates: list[MySQLServer]) -> MySQLServer:
    (found,) = wait_for(
        lambda: [each for each in candidates if not each.value("SELECT @@read_only")], what="a failover", seconds=90
    )
    return found


@pytest.mark.parametrize("flavor", ["mariadb", pytest.param("mysql", marks=pytest.mark.thorough)])
def test_a_machine_is_added_and_another_retired_and_old_copies_bring_nothing_back(world: World, flavor: str) -> None:
    site = build(world, flavor)
    primary, kept, retired = site.servers
    new = site.blank_server(4)
    with real_proxies(site.folder, 1, primary) as count_primaries:
        wait_for(lambda: count_primaries() == {address_of(primary): 1}, what="the proxy")
        with site.application(primary):
            first = site.copy_folder("first")
            said = site.update("--add", address_of(new), "--remove", retired.host)
            assert [line.split()[1] for line in said.splitlines() if "setup install" in line] == [new.host]
            site.boot(new.host)
            said += site.seed(new)
            assert READY in said and "reload" not in said
            assert "is outdated" in site.run("setup", "apply", str(first), "--as", ADMIN_USER, "--yes", status=1)
            site.await_commits()
        site.check(primary, [kept, new])
        assert kept.replica_status()["Source_Host"] != new.replica_status()["Source_Host"]
        assert "proxy" not in site.run("status")
        site.run("source", "failover", "--to", address_of(new), "--as", ADMIN_USER)
        wait_for(lambda: count_primaries() == {f"{primary.host}:{new.port}": 1}, what="the proxy with the first file")
    assert site.voters() == dict.fromkeys((primary.host, kept.host, new.host), True)
    proxy = (site.folder / "haproxy.cfg").read_text()
    assert (address_of(new) in proxy, retired.host in proxy) == (True, False)
    assert retired.value("SELECT COUNT(*) FROM shop.orders")
    assert not retired.execute("SELECT user FROM mysql.user WHERE user IN ('kingbus_relay', 'kingbus_guard')")


@pytest.mark.thorough
@both_flavors
def test_the_lost_primary_is_replaced_and_a_machine_retired_although_apply_is_killed_at_each_step(
    world: World, flavor: str
) -> None:
    site = build(world, flavor)
    lost = site.primary
    with site.application(lost):
        site.await_commits()
        lost.kill9()
        site.lose_node(lost.host)
    primary = await_primary(site.replicas)
    (other,) = (each for each in site.replicas if each is not primary)
    with site.application(primary):
        assert f"the node {lost.host} is down" in site.update()
        new = site.blank_server(1, port=lost.port)
        site.update("--replace", lost.host)
        site.boot(lost.host)
        for line in (
            "added the node",
            "RESET",
            "copying" if site.is_mariadb else "CLONE",
            f"{address_of(new)} is a read-only",
        ):
            site.seed(new, kill_after=line)
            site.await_commits()
        assert READY in site.seed(new)
        assert list(site.voters().values()) == [True] * 3

        site.update("--remove", other.host, "--add-node", site.host(4))
        site.boot(site.host(4))
        for line in ("added the node", "gave the node", "removed the node", "RESET"):
            site.kill_apply(after=line)
            site.await_commits()
        assert READY in site.apply("--yes")
        site.await_commits()
        primary.kill9()
    await_primary([new])
    site.check(new, [])
    assert site.voters() == dict.fromkeys((primary.host, new.host, site.host(4)), True)


def log_in(replica: MySQLServer, user: str, password: str) -> None:
    verb, prefix = ("MASTER", "MASTER") if replica.is_old else ("REPLICATION SOURCE", "SOURCE")
    replica.stop_replica()
    replica.execute(f"CHANGE {verb} TO {prefix}_USER = '{user}', {prefix}_PASSWORD = '{password}'")
    replica.start_replica()


@pytest.mark.thorough
@both_flavors
def test_a_replaced_server_loses_its_user_and_its_copy_gets_another(world: World, flavor: str) -> None:
    site = build(world, flavor)
    primary, copy, lost = site.servers
    (password := world.directory / "password").write_text("known")
    site.run("user", "set", "replica_3", "--password-file", str(password))
    for replica in (copy, lost):
        log_in(replica, "replica_3", "known")
    site.run("user", "drop", "replica_2")
    lost.kill9()
    site.lose_node(lost.host)
    new = site.blank_server(3, server_id=7, port=lost.port)
    wait_for(lambda: "is down" in site.update(), what="the node to be missed")
    said = site.update()
    assert f"If it is a blank replacement, give --replace {lost.host}" in said and "lags" not in said
    site.update("--replace", lost.host)
    site.boot(lost.host)
    said = site.seed(new)
    assert f"give {address_of(copy)} a user of its own" in said
    assert "drop the relay's user replica_3" in said
    users = {each["name"] for each in json.loads(site.run("user", "list", "--json")) if each["role"] == "replication"}
    assert users == {"replica_2", "replica_7"}
    with site.application(primary):
        site.await_commits()
    site.check(primary, [copy, new])


@pytest.mark.thorough
def test_new_secrets_end_the_dump_of_a_copied_login_and_leave_an_operators_users(world: World) -> None:
    site = build(world)
    (password := world.directory / "password").write_text("known")
    site.run("user", "set", "replica_2", "--password-file", str(password))
    others = ("replica_1", "replica_2_backup", "replica_9")
    for name in others:
        site.run("user", "create", name, "--role", "replication", "--password-file", str(password))
    listener, copy = Site.load(site.folder).nodes[0].listener, site.blank_server(4)
    copy.execute(f"SET GLOBAL gtid_slave_pos = '{site.primary.value('SELECT @@gtid_binlog_pos')}'")
    copy.change_source(host=listener.host, port=listener.port, user="replica_2", password="known")
    copy.execute("START SLAVE IO_THREAD")
    wait_for(lambda: copy.replica_status()["Replica_IO_Running"] == "Yes", what="the copy's dump")
    site.update("--new-secrets")
    for host in site.nodes:
        site.run("setup", "install", str(site.folder / f"{host}.bundle"), "--root", str(world.directory / host))
    assert "kingbus user drop replica_9" in site.apply("--yes")
    wait_for(lambda: copy.replica_status()["Replica_IO_Running"] != "Yes", what="the copy's dump to end")
    for name in others:
        pymysql.connect(host=listener.host, port=listener.port, user=name, password="known").close()
    with site.application(site.primary):
        site.await_commits()
    site.check(site.primary, site.replicas)


@pytest.mark.thorough
def test_mistakes_get_one_message_and_change_nothing(world: World) -> None:
    site = build(world)
    primary, second, third = site.servers

    def refuses(*words: str, because: str) -> None:
        before = site.files(), site.state()
        said = site.update(*words, status=1)
        assert (because in said, said.count("kingbus: ")) == (True, 1), said
        assert (site.files(), site.state()) == before

    site.update()
    assert "No file of" in site.update()
    stranger = site.blank_server(4, server_id=1)
    stranger.execute("CREATE DATABASE payroll")
    stranger.execute("CREATE TABLE payroll.wages (id INT PRIMARY KEY)")
    refuses("--add", address_of(stranger), because="has other data (")
    refuses("--add", f"{site.host(9)}:{stranger.port}", because="check the host's name")
    refuses("--remove", site.host(9), because="is no machine of this site")
    refuses("--replace", second.host, because="is alive")
    refuses("--remove", primary.host, because=f"kingbus source failover --to {address_of(second)} --as {ADMIN_USER}")
    refuses("--remove", address_of(second), "--remove", address_of(third), because="is the last candidate")
    refuses("--remove", third.host, because="the loss of one more node")

    stranger.execute("DROP DATABASE payroll")
    assert "NOT READY" in site.update("--add", address_of(stranger))
    assert "server_id = 4\n" in (site.folder / f"{stranger.host}.cnf").read_text()
    assert f"install {stranger.host}.bundle" in site.apply("--yes", status=1)
    stranger.execute("CREATE DATABASE late")
    stranger.execute("CREATE TABLE late.rows_ (id INT PRIMARY KEY)")
    assert "has other data (" in site.apply("--yes", status=1)
    site.update("--remove", stranger.host)
    assert "Nothing is to change" in site.apply()

    site.run("instance", "remove", address_of(third))
    assert "the folder is outdated" in site.apply("--yes", status=1)
    assert f"{address_of(third)} is not part of the running site" in site.update()
    site.lose_node(second.host)
    wait_for(lambda: "is down" in site.update(), what="the node to be missed")
    refuses("--remove", third.host, because="would lose its majority")
    assert len(site.voters()) == 3


@pytest.mark.thorough
def test_three_or_five_nodes_vote(world: World) -> None:
    site = build(world)
    with site.application(site.primary):
        site.run("ca", "rotate")
        for number, votes in ((4, 3), (5, 5)):
            site.update("--add-node", site.host(number))
            site.boot(site.host(number))
            site.apply("--yes")
            assert sum(site.voters().values()) == votes
        site.update("--remove", site.host(4))
        site.kill_apply(after="made the node")
        assert READY in site.apply("--yes")
        assert sorted(site.voters().values()) == [False, True, True, True]
        site.await_commits()
    site.check(site.primary, site.replicas)


@pytest.mark.thorough
@both_flavors
def test_a_folder_that_was_made_again_adopts_a_replica_which_can_become_the_primary(world: World, flavor: str) -> None:
    (archive := world.directory / "archive").mkdir()
    site = build(world, flavor, "--archive", str(archive))
    new, before = site.blank_server(4), Site.load(site.folder)
    new.change_source(host=site.primary.host, port=site.primary.port)
    new.start_replica()
    with site.application(site.primary):
        shutil.rmtree(site.folder)
        site.logins.unlink()
        site.update("--from-machine", str(site.pack_machine(site.host(2))))
        again = Site.load(site.folder)
        assert (set(again.servers), again.nodes, again.guard) == (set(before.servers), before.nodes, before.guard)
        site.update("--add", address_of(new))
        site.boot(new.host)
        site.kill_apply(after="CREATE USER")
        assert READY in site.apply("--yes")
        site.run("instance", "set", address_of(new), "--priority", "100")
        site.await_commits()
        site.primary.kill9()
    reconnect(new)
    with site.application(await_primary([new])):
        site.await_commits()
    site.check(new, site.replicas)


@pytest.mark.thorough
def test_all_nodes_are_exchanged_in_one_update(world: World) -> None:
    site = SetupScene(world, servers.mariadb())
    site.install()
    site.start(*site.nodes)
    site.apply("--yes")
    successors = {host: f"{host}0" for host in site.nodes}
    with site.application(site.primary):
        site.update(*(word for old, new in successors.items() for word in ("--remove", old, "--add-node", new)))
        for host in successors.values():
            site.install_machine(host)
        site.start(*successors.values())
        assert READY in site.apply("--yes")
        site.await_commits()
    site.check(site.primary, site.replicas)
    assert {each["name"] for each in json.loads(site.run("member", "list", "--json"))} == set(successors.values())


@pytest.mark.thorough
def test_the_last_node_of_a_lost_majority_gets_the_others_back(world: World) -> None:
    site = build(world)
    last, *lost = site.nodes
    for host in lost:
        site.lose_node(host)
    site.nodes[last].kill()
    site.guards[last].kill()
    root = world.directory / last
    files = ("--data-dir", str(root / "var/lib/kingbus"), "--cluster-key-file", str(root / "etc/kingbus/cluster.key"))
    site.run("storage", "recover", "--force-new-cluster", *files, "--yes-i-am", last)
    site.start(last)
    site.update("--replace", lost[0], "--replace", lost[1])
    site.boot(*lost)
    with site.application(site.primary):
        assert READY in site.apply("--yes")
        site.await_commits()
    site.check(site.primary, site.replicas)
    assert list(site.voters().values()) == [True] * 3


@pytest.mark.thorough
def test_advice_leads_from_abandoned_secrets_and_a_dead_machine_to_a_healthy_site(world: World) -> None:
    site = build(world)
    primary, second, lost = site.servers

    def install(host: str, status: int = 0) -> str:
        words = (str(site.folder / f"{host}.bundle"), "--root", str(world.directory / host))
        return site.run("setup", "install", *words, status=status)

    current = site.copy_folder("current")
    site.update("--new-secrets")
    install(primary.host)
    shutil.rmtree(site.folder)
    current.rename(site.folder)
    assert "`kingbus setup update --new-secrets --as USER`" in install(primary.host, status=1)
    site.update("--new-secrets")
    for server in site.servers:
        install(server.host)

    lost.kill9()
    site.lose_node(lost.host)
    wait_for(lambda: "is down" in site.update(), what="the node to be missed")
    command = site.apply("--yes", status=1).split("`")[1]
    assert command.endswith(f"--replace {lost.host}")
    new = site.blank_server(3, server_id=33, port=lost.port)
    site.run(*shlex.split(command)[1:])
    for server in (primary, second):
        install(server.host)
    site.boot(lost.host)
    assert READY in site.seed(new)
    assert "away" not in site.run("status")
    site.check(primary, [second, new])
