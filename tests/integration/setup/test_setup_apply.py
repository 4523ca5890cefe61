"""`kingbus setup` from a primary with direct replicas to a failover, with real servers."""

import json
import shutil
from urllib.parse import urlsplit

import pytest

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.admin.api.client_tls import ClientTls
from kingbus.setup.folder.bundle import NODE_CONFIG
from kingbus.setup.folder.folder import Folder
from kingbus.setup.folder.site import Site
from tests.support import installations, servers
from tests.support.promotions import reconnect
from tests.support.scenes.setups import SetupScene, address_of
from tests.support.waiting import wait_for
from tests.support.world import World


@pytest.fixture(params=["mariadb", pytest.param("mysql", marks=pytest.mark.thorough)])
def scene(world: World, request: pytest.FixtureRequest) -> SetupScene:
    return SetupScene(world, servers.mariadb() if request.param == "mariadb" else servers.modern())


def test_site_survives_a_killed_apply_and_then_the_loss_of_a_machine(scene: SetupScene) -> None:
    with scene.application(scene.primary):
        scene.install()
        scene.start(*scene.nodes)
        _apply_with_kills(scene)
        _check_accounts(scene)
        members = json.loads(scene.run("member", "list", "--json"))
        lost = next(str(urlsplit(e["adminURLs"][0]).hostname) for e in members if e["isLeader"])
        scene.await_commits()
        scene.nodes[lost].kill()
        scene.guards[lost].kill()
        scene.primary.kill9()
    (new,) = wait_for(
        lambda: [each for each in scene.replicas if not each.value("SELECT @@read_only")],
        what="a guard to promote a replica",
        seconds=90,
    )
    with scene.application(new):
        said = scene.apply("--yes", status=1)
        assert f"The primary is {address_of(new)}. Nothing is to change." in said
        assert "all is set up, but automatic failover is not ready yet" in said
        assert "after a failover (--cool-down)" in said
        scene.primary.set_extra([*scene.extra, "read_only=ON"])
        scene.nodes[lost].start()
        for guard in scene.guards.values():
            guard.kill()
            guard.start("--cool-down", "0s")
        scene.primary.start()
        wait_for(
            lambda: (json.loads(scene.run("source", "status", "--json"))["failover"] or {}).get("candidate"),
            what="a new guard's report to replace that of the killed ones",
            seconds=90,
        )
        assert "Automatic failover: ready" in scene.apply("--yes")
        scene.await_commits()
    wait_for(
        lambda: all(
            row["role"] in {"source", "replica"} for row in json.loads(scene.run("instance", "list", "--json"))
        ),
        what="a guard to rejoin the former primary",
        seconds=90,
    )
    reconnect(scene.primary)
    scene.check(new, [each for each in scene.servers if each is not new])


def _apply_with_kills(scene: SetupScene) -> None:
    def kill_after(*lines: str) -> None:
        for line in lines:
            scene.kill_apply(after=line)
            scene.await_commits()
            for replica in scene.replicas:
                replica.wait_for_gtids(scene.primary.gtid_executed())

    scene.kill_apply(after="START")
    scene.kill_apply(after="CREATE USER")
    kill_after("created the account kingbus_relay", "the relay pulls")
    scene.kill_apply(after="CHANGE")
    kill_after(*(f"{address_of(each)} is a read-only replica" for each in scene.replicas))
    scene.kill_apply(after="SET GLOBAL rpl_semi_sync")
    kill_after("semi-sync is on", "created the account kingbus_guard", "armed the guards")
    said = scene.apply()
    assert "Nothing is to change" in said
    assert "Automatic failover: ready, to" in said
    assert str(scene.folder / "haproxy.cfg") in said


def _check_accounts(scene: SetupScene) -> None:
    guard = Site.load(scene.folder).guard

    def ask_doctor() -> str:
        try:
            return scene.run("doctor", "--as", guard.name, password=guard.password.reveal())
        except AssertionError as error:
            if "it is starved of CPU time" not in str(error):
                raise
            return ""

    said = wait_for(ask_doctor, what="other tests to stop starving the leader")
    assert "a guard would promote" in said
    assert not [word for word in ("BLOCKS", "NOT READY", "lacks privileges") if word in said]
    for server in scene.servers:
        for name in server.binlog_files():
            assert b"kingbus_" not in server.binlog_path(name).read_bytes()


def _await_advertised_port(scene: SetupScene, host: str, port: int) -> None:
    """Wait until all nodes know the port. A node is ready before there is a leader that can store it."""
    folder = Folder.load(scene.folder)

    def is_known(url: str) -> bool:
        with AdminClient(url, token=folder.site.admin.token, tls=ClientTls(authorities=folder.ca)) as api:
            return (host, port) in {(each["host"], each["port"]) for each in api.get_binlog_server_nodes()["nodes"]}

    urls = [each.admin_url for each in folder.site.nodes]
    wait_for(lambda: all(map(is_known, urls)), what=f"the port {port} of {host}", tolerate=(AdminApiError,))


def test_refusals_change_nothing_and_an_idle_site_goes_step_by_step(scene: SetupScene) -> None:
    def refuses(*words: str, because: str, **options: str) -> None:
        before = scene.state()
        said = scene.apply(*words, status=1, **options)
        assert (because in said, said.count("kingbus: ")) == (True, 1), said
        assert scene.state() == before

    scene.install()
    late, *others = scene.nodes
    scene.start(*others)
    refuses("--yes", because=f"{late}:9595")
    config = scene.folder.parent / late / NODE_CONFIG
    right = config.read_text()
    # This machine reaches the listener, but replicas are sent to a closed port.
    config.write_text(right.replace("server:\n", f"server:\n  advertise: {late}:3391\n"))
    scene.start(late)
    _await_advertised_port(scene, late, 3391)
    refuses("--yes", because=f"cannot replicate from the relay at {late}:3391")
    scene.nodes[late].kill()
    scene.guards[late].kill()
    config.write_text(right)
    scene.start(late)
    _await_advertised_port(scene, late, 3390)
    refuses("--yes", because="Access denied", password="wrong")
    refuses(because="add --yes")
    before = scene.state()
    assert "switch semi-sync on" in scene.apply("--dry-run")
    assert scene.state() == before
    errant = scene.replicas[1]
    errant.execute("SET sql_log_bin = 0")
    errant.execute("RENAME TABLE shop.orders TO shop.hidden")
    refuses("--dry-run", because="lacks these tables")
    errant.execute("RENAME TABLE shop.hidden TO shop.orders")
    errant.execute("SET sql_log_bin = 1")
    if scene.is_mariadb:
        errant.execute("SET GLOBAL gtid_strict_mode = OFF")
    errant.execute("CREATE DATABASE errant")
    refuses("--yes", because=f"{address_of(errant)} has errant transactions")

    said = scene.apply("--yes", "--until", "relay", "--no-promote", address_of(errant))
    assert ("Relay: ready" in said, "semi-sync on" in said) == (True, False)
    said = scene.apply("--yes", "--until", "semi-sync")
    assert ("Semi-sync: ready" in said, "kingbus_guard" in said) == (True, False)
    assert f"ready, to {address_of(scene.replicas[0])}" in scene.apply("--yes")
    with scene.application(scene.primary):
        scene.await_commits()
    scene.check(scene.primary, scene.replicas)


@pytest.mark.thorough
def test_second_attempt_is_refused_until_the_first_one_has_left_the_archive(world: World) -> None:
    scene, archive = SetupScene(world, servers.mariadb()), world.directory / "archive"

    def stop() -> None:
        for service in (*scene.nodes.values(), *scene.guards.values()):
            service.kill()

    archive.mkdir()
    scene.install("--archive", str(archive))
    scene.start(*scene.nodes)
    wait_for(lambda: list(archive.rglob("*.json")), what="the first cluster's list of backups")
    stop()
    scene.nodes.clear()
    shutil.rmtree(scene.folder)

    scene.install("--archive", str(archive))
    scene.start(*scene.nodes)
    wait_for(lambda: all("an earlier cluster" in e.log.read_text() for e in scene.nodes.values()), what="the refusals")
    before = scene.state()
    assert f"{archive} belongs to an earlier cluster" in scene.apply("--yes", status=1)
    assert scene.state() == before

    shutil.rmtree(archive)
    archive.mkdir()
    stop()
    scene.start(*scene.nodes)
    assert "Relay: ready" in scene.apply("--yes", "--until", "relay")
    assert "Nothing is to change" in scene.apply("--yes", "--until", "relay")


@pytest.mark.thorough
@pytest.mark.parametrize("kind", ["mariadb", "mysql-5.7-and-8.0"])
def test_site_with_semi_sync_a_delay_and_a_password_policy(world: World, kind: str) -> None:
    if kind == "mariadb":
        scene = SetupScene(world, servers.mariadb())
    else:
        old, new = map(servers.release, (installations.MYSQL_57, installations.MYSQL_80))
        scene = SetupScene(world, old, last=new)
    primary, delayed, candidate = scene.servers
    _use_semi_sync_and_policies(scene)
    _set_delay(delayed, 3600)
    with scene.application(primary):
        scene.install()
        scene.start(*scene.nodes)
        if not scene.is_mariadb:
            primary.execute("SET GLOBAL rpl_semi_sync_master_wait_for_slave_count = 2")
            said = scene.apply("--yes", "--until", "relay", status=1)
            assert "the relay counts as one. Nothing was changed" in said
            primary.execute("SET GLOBAL rpl_semi_sync_master_wait_for_slave_count = 1")
            scene.kill_apply(after="SET GLOBAL super_read_only = OFF")
        said = scene.apply("--yes", "--until", "semi-sync")
        assert f"rpl_semi_sync_master_enabled from the my.cnf of {address_of(delayed)}" in said
        if not scene.is_mariadb:
            scene.kill_apply(after="SET GLOBAL super_read_only = OFF")
        assert f"ready, to {address_of(candidate)}" in scene.apply("--yes")
        scene.await_commits()
    assert primary.record("SHOW STATUS LIKE 'Rpl_semi_sync_master_no_tx'")["Value"] == "0"
    assert scene.is_mariadb or all(e.value("SELECT @@super_read_only") for e in scene.replicas)
    assert delayed.replica_status()["SQL_Delay"] == 3600
    _set_delay(delayed, 0)
    scene.check(primary, scene.replicas)


def _use_semi_sync_and_policies(scene: SetupScene) -> None:
    """Switch both sides of semi-sync on everywhere, as a shared my.cnf does."""
    for server in scene.servers:
        if scene.is_mariadb:
            server.execute("INSTALL SONAME 'simple_password_check'")
        else:
            server.execute("INSTALL PLUGIN validate_password SONAME 'validate_password.so'")
            server.execute("SET GLOBAL validate_password_policy = STRONG")
            for side in ("master", "slave"):
                server.execute(f"INSTALL PLUGIN rpl_semi_sync_{side} SONAME 'semisync_{side}.so'")
        server.execute("SET GLOBAL rpl_semi_sync_master_enabled = ON")
        server.execute("SET GLOBAL rpl_semi_sync_slave_enabled = ON")
    for replica in scene.replicas:
        replica.execute("SET GLOBAL rpl_semi_sync_master_timeout = 100")
        replica.execute(f"SET GLOBAL {'' if scene.is_mariadb else 'super_'}read_only = ON")
        replica.stop_replica()
        replica.start_replica()


def _set_delay(replica: servers.MySQLServer, seconds: int) -> None:
    replica.stop_replica()
    replica.execute(f"CHANGE MASTER TO MASTER_DELAY = {seconds}")
    replica.start_replica()
