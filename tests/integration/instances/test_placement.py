"""Replicas are spread over the nodes, follow when nodes leave, and can be retired."""

import json
import re
import shlex
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from kingbus.base.errors import KingbusError
from kingbus.base.security.secrets import Secret
from kingbus.cli.common.any_member import ClusterConnection
from kingbus.failover.placement.move import move_replica
from kingbus.failover.placement.retire import retire_server
from kingbus.mysql.servers.server import OperatorAccount
from tests.support import processes
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusNode, run_kingbus
from tests.support.installations import MARIADB, MYSQL_9, MYSQL_57
from tests.support.scenes.adoption import Scene, channels
from tests.support.scenes.failover import address
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]

OPERATOR = OperatorAccount(ADMIN_USER, Secret(ADMIN_PASSWORD))
FLAVORS = [MARIADB, MYSQL_57, MYSQL_9]


class Site(Scene):
    def __init__(self, world: World, name: str) -> None:
        super().__init__(world, name)
        self.start_relay()
        self.log = world.directory / "guard.log"
        self.environment = {
            "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD,
            "KINGBUS_LOGINS": str(world.directory / "logins.json"),
        }
        self.run("login", self.node.admin_url)

    def run(self, *words: str) -> str:
        done = run_kingbus(*words, environment=self.environment)
        assert done.returncode == 0, done
        return done.stdout + done.stderr

    def join(self, name: str, *, learner: bool = False, host: str = "127.0.0.1") -> KingbusNode:
        via, node = self.cluster.leader().admin_url, self.cluster.newcomer(name)
        node.start(via=via, learner=learner)
        (self.cluster.wait_member if learner else self.cluster.wait_voter)(name)
        body = {"addr": f"{host}:{node.listen_port}", "user": LISTENER_USER, "password": LISTENER_PASSWORD}
        node.set_up("/binlog/server/start", body)
        return node

    def attached_replica(self) -> MySQLServer:
        replica = self.replica_of(self.source)
        self.run("instance", "add", address(replica), "--as", ADMIN_USER)
        return replica

    def check(self, replica: MySQLServer) -> None:
        self.deposit()
        self.await_balance(replica)
        assert replica.checksums() == self.source.checksums()

    def users(self) -> set[str]:
        return {each["name"] for each in self.node.get("/users")} - {LISTENER_USER}

    @contextmanager
    def guarded(self) -> Iterator[None]:
        words = ["source", "guard", "--as", ADMIN_USER, "--admin", self.node.admin_url]
        words += ["--save-to", str(self.log.parent)]
        guard = processes.start_kingbus(words, log=self.log, environment=self.environment)
        try:
            wait_for(
                lambda: any(row["is_replicating"] for row in self.node.get("/instances?compare=false")),
                what="the guard's report",
            )
            yield
        finally:
            processes.kill(guard)


def port(replica: MySQLServer) -> int:
    return int(channels(replica)[0]["Source_Port"])


@pytest.mark.parametrize("name", FLAVORS)
def test_guard_and_replicas_outlive_all_first_nodes(world: World, name: str) -> None:
    site = Site(world, name)
    running, sleeping = site.attached_replica(), site.attached_replica()
    with site.guarded():
        sleeping.stop()
        second = site.join("n2", learner=True, host="0.0.0.0")
        third = site.cluster.newcomer("n3")
        third.start(via=site.node.admin_url)
        site.cluster.wait_voter("n3")
        site.run("member", "replace", "n1", "n2")
        assert name == MYSQL_9 or port(running) == second.listen_port
        site.node.wait_end()
        site.check(running)

        third.start_listener()
        fourth = site.join("n4")
        site.run("source", "maintenance", "on")
        second.kill9()
        site.cluster.leader()
        site.run("member", "remove", "n2")
        site.run("source", "maintenance", "off")
        sleeping.start()
        sleeping.start_replica()
        for replica in (running, sleeping):
            site.check(replica)

        site.run("leave", "--config", str(third.config_file))
        for replica in (running, sleeping):
            site.check(replica)
        site.run("member", "list")
        assert set(re.findall('http[^"]+', (world.directory / "logins.json").read_text())) == {fourth.admin_url}


@pytest.mark.parametrize("name", [MARIADB, MYSQL_57])
def test_without_a_guard_the_printed_steps_move_the_replicas(world: World, name: str) -> None:
    site = Site(world, name)
    recorded, restarted, unrecorded = (site.attached_replica() for _ in range(3))
    assert "its user at the relay stays" in site.run("instance", "remove", address(unrecorded)) or name != MARIADB
    site.join("n2")
    steps = re.findall("`(.*?)`", site.run("member", "remove", "n1"))
    site.node.wait_end()
    restarted.restart()
    assert f"instance add {address(recorded)}" in run_kingbus("status", environment=site.environment).stdout
    for step in steps:
        if step.startswith("kingbus"):
            site.run(*shlex.split(step.replace("USER", ADMIN_USER))[1:])
        else:
            for statement in step.split("; "):
                unrecorded.execute(statement)
    for replica in (recorded, restarted, unrecorded):
        site.check(replica)


@pytest.mark.parametrize("name", [MARIADB, MYSQL_57])
def test_replicas_are_spread_and_a_move_changes_only_the_node(world: World, name: str) -> None:
    site = Site(world, name)
    site.join("n2")
    replica, other = site.attached_replica(), site.attached_replica()
    first, second = port(replica), port(other)
    assert first != second
    site.delay(replica, 2)
    with ExitStack() as stack:
        member = ClusterConnection(stack, site.node.admin_url, None)

        def move(to: int) -> None:
            move_replica(member, OPERATOR, address(replica), f"127.0.0.1:{to}", print)

        with pytest.raises(KingbusError, match="stays at"):
            move(processes.free_port())
        site.check(replica)
        for stop in ("DO 0", "STOP SLAVE SQL_THREAD", "STOP SLAVE IO_THREAD", "STOP SLAVE"):
            site.deposit()
            replica.execute(stop)
            before = site.state(replica)[0]
            move(second)
            assert port(replica) == second
            move(first)
            assert site.state(replica)[0] == before
            replica.start_replica()
            site.check(replica)


@pytest.mark.parametrize("name", FLAVORS)
def test_retired_servers_keep_their_data_and_leave_nothing_behind(world: World, name: str) -> None:
    site = Site(world, name)
    site.source.execute("CREATE USER watcher@'%', watcher@'10.%'")
    alive, dead = site.attached_replica(), site.attached_replica()
    dead.kill9()
    gtids = alive.gtid_executed()
    with ExitStack() as stack:
        member = ClusterConnection(stack, site.node.admin_url, None)

        def retire(server: MySQLServer) -> list[str]:
            return retire_server(member, OPERATOR, address(server), print, accounts=["watcher"])

        with pytest.raises(KingbusError, match="is the source"):
            retire(site.source)
        assert len(retire(dead)) == len(retire(dead)) == 1
        assert site.users() == {"replica_2"}
        with site.guarded():
            assert retire(alive) == retire(alive) == []
    assert not site.users()
    assert not channels(alive)
    assert alive.value("SELECT @@read_only" if site.is_mariadb else "SELECT @@super_read_only")
    assert not alive.execute("SELECT 1 FROM mysql.user WHERE user = 'watcher'")
    assert (alive.gtid_executed(), alive.checksums()) == (gtids, site.source.checksums())
    assert not site.node.get("/cluster/status")["away"]
    view = site.node.ask("POST", "/binlog/syncer/guard/report", {"name": "test", "is_leaving": True})
    assert view["approved"] == [row["address"] for row in view["instances"]] == [address(site.source)]


@pytest.mark.parametrize("is_back", [False, True])
def test_status_is_ok_after_a_former_source_is_retired(world: World, is_back: bool) -> None:
    site = Site(world, MARIADB)
    successor = site.attached_replica()
    site.source.kill9()
    site.run("source", "failover", "--to", address(successor), "--as", ADMIN_USER, "--accept-loss")
    if is_back:
        site.source.start()
    with ExitStack() as stack:
        member = ClusterConnection(stack, site.node.admin_url, None)
        retire_server(member, OPERATOR, address(site.source), print, accounts=[])
    # The source died without semi-sync, and retiring it does not bring back its last commits.
    wait_for(lambda: "source review --accept commits" in site.run("status"), what="the doubt about its commits")
    site.run("source", "review", "--accept", "commits")
    wait_for(
        lambda: address(site.source) not in site.run("status"), what="the status", explain=lambda: site.run("status")
    )
    assert not is_back or site.source.value("SELECT @@read_only")


def test_instance_remove_drops_only_the_user_of_a_server_that_is_down(world: World) -> None:
    site = Site(world, MARIADB)
    dead, paused = site.attached_replica(), site.attached_replica()
    dead.kill9()
    paused.stop_replica()
    wait_for(lambda: not site.node.get("/cluster/status")["replicas"], what="both to be away")
    for replica in (dead, paused):
        site.run("instance", "remove", address(replica))
    assert site.users() == {"replica_3"}
    view = site.node.ask("POST", "/binlog/syncer/guard/report", {"name": "test", "is_leaving": True})
    assert view["approved"] == [address(site.source)]
    dead.start()
    site.run("instance", "add", address(dead), "--as", ADMIN_USER)
    site.check(dead)


@pytest.mark.parametrize("name", [MARIADB, MYSQL_9])
def test_the_advice_brings_back_a_replica_whose_node_is_down(world: World, name: str) -> None:
    site = Site(world, name)
    replica = site.attached_replica()
    site.join("n2")
    site.join("n3")
    site.run("member", "list")
    site.check(replica)

    def list_advice() -> list[str]:
        findings = json.loads(run_kingbus("doctor", "--json", environment=site.environment).stdout)["findings"]
        return [each["action"] for each in findings if each["code"] == "replica-away"]

    replica.stop_replica()  # MySQL would move by itself.
    assert "START REPLICA" in wait_for(list_advice, what="the replica to be away")[0]
    wait_for(
        lambda: all(node.get("/cluster/status")["away"] for node in site.cluster),
        what="the other members to hear of it",
    )
    site.node.kill9()
    (command,) = wait_for(lambda: re.findall("`kingbus (instance add .*?)`", str(list_advice())), what="the advice")
    site.run(*shlex.split(command.replace("USER", ADMIN_USER)))
    site.check(replica)
