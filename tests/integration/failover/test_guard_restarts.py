"""Guards put servers back into their roles after a fault, and leave what an operator has set."""

from contextlib import ExitStack, closing
from functools import partial

import pymysql
import pytest

from kingbus.base.security.secrets import Secret
from kingbus.cli.common.any_member import ClusterConnection
from kingbus.failover.guard.failures import FailureReporter
from kingbus.failover.guard.rule import GuardAction
from kingbus.failover.guard.steps import GuardStepExecutor
from kingbus.failover.rejoin.options import RejoinOptions
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.relay.state.instances import DatabaseInstance
from tests.support import installations, processes, servers
from tests.support.cluster import LISTENER_USER, KingbusNode, run_kingbus
from tests.support.promotions import Estate, reconnect
from tests.support.scenes.failover import address
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.versions import nightly
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

FLAVORS = {
    "mariadb": servers.mariadb,
    "mysql": servers.modern,
    "mysql-5.7": partial(servers.release, installations.MYSQL_57),
}


@pytest.mark.parametrize("flavor", ["mariadb", nightly("mysql"), nightly("mysql-5.7")])
def test_guards_correct_servers_that_restart_with_the_wrong_roles_config_file(world: World, flavor: str) -> None:
    estate = Estate(world, FLAVORS[flavor](), nodes=1)
    source, replica, node = estate.source, estate.replicas[0], estate.cluster.leader()
    estate.replicas.pop().kill9()
    prefix, environment = f"rpl_semi_sync_{estate.word}", estate.environment()
    logs = [world.directory / f"guard{number}.log" for number in (1, 2)]
    wait = partial(wait_for, tolerate=(pymysql.Error,), explain=lambda: "\n".join(log.read_text() for log in logs))

    def started(server: MySQLServer) -> int:
        rows = node.get("/instances?compare=false")
        return next((row["started"] for row in rows if row["address"] == address(server)), 0)

    def restart(server: MySQLServer, *lines: str) -> int:
        before = wait(lambda: started(server), what="the record of its start")
        server.set_extra(lines)
        server.restart()
        return before

    with ExitStack() as guards:
        for log, named in zip(logs, (["--candidate", address(replica)], []), strict=True):
            words = ["source", "guard", "--as", ADMIN_USER, "--patience", "1h", *named]
            guard = processes.start_kingbus(words, log=log, environment=environment)
            guards.callback(processes.kill, guard)
        wait(lambda: "would promote" in logs[1].read_text(), what="the recorded candidate")

        plugin = [] if estate.is_mariadb else [f"plugin_load_add=semisync_{estate.word}.so"]
        waits = f"{prefix}_enabled=ON", f"{prefix}_timeout=86400000"
        with estate.writing():
            before = restart(replica, *plugin, *waits)
            wait(lambda: started(replica) != before, what="the replica in its role")
        reconnect(replica)
        assert replica.value("SELECT @@read_only")

        before = restart(source, "read_only=ON")
        wait(lambda: estate.write(source), what="a write")
        assert source.value(f"SELECT @@{prefix}_enabled")
        wait(lambda: started(source) != before, what="the source in its role")
        estate.check()

        replica.stop_replica()
        replica.execute("RESET BINARY LOGS AND GTIDS" if flavor == "mysql" else "RESET MASTER")
        if estate.is_mariadb:
            replica.execute("SET GLOBAL gtid_slave_pos = ''")
        wait(lambda: "wiped" in node.receiver_status()["failover"]["obstacle"], what="the wipe")

        # The relay never learns of this command, and still asks for semi-sync.
        before = started(source)
        node.kill9()
        source.set_extra(waits)
        source.restart()
        words = ["source", "semi-sync", "off", address(source), "--as", ADMIN_USER]
        assert run_kingbus(*words, environment=environment).returncode == 0
        node.start()
        estate.cluster.leader()
        wait(lambda: started(source) != before, what="the guards to have seen the restart")
        assert not source.value(f"SELECT @@{prefix}_enabled")


def test_guard_fails_over_after_replicas_lose_their_relay_node_and_then_the_source(world: World) -> None:
    estate = Estate(world, servers.mariadb())
    old, (new, other), log = estate.source, estate.replicas, world.directory / "guard.log"

    def kingbus(*words: str) -> str:
        done = run_kingbus(*words, environment=estate.environment())
        return done.stdout + done.stderr

    def link(server: MySQLServer) -> ReplicaStatus:
        return ReplicaStatus.from_status_row(server.replica_status())

    def node_of(server: MySQLServer) -> KingbusNode:
        return next(n for n in estate.cluster if link(server).address.endswith(f":{n.listen_port}"))

    estate.check()
    for replica in estate.replicas:
        kingbus("instance", "add", address(replica), "--as", ADMIN_USER)
        reconnect(replica)
    with estate.writing():
        node_of(new).kill9()
    advice = "instance", "add", address(other), "--as"
    wait_for(lambda: " ".join(advice) in kingbus("doctor"), what="the advice without a guard")

    kingbus("source", "maintenance", "on")
    words = ["source", "guard", "--as", ADMIN_USER, "--candidate", address(new)]
    with ExitStack() as stack:
        guard = processes.start_kingbus(words, log=log, environment=estate.environment())
        stack.callback(processes.kill, guard)
        wait_for(lambda: "cannot connect" in kingbus("instance", "list"), what="the guard's facts")
        with estate.writing():
            old.kill9()
        assert link(new).cannot_connect
        kingbus("source", "maintenance", "off")
        wait_for(lambda: estate.write(new), what="the failover", explain=log.read_text)
        wait_for(lambda: "moved it" in log.read_text(), what="the move", explain=log.read_text)
        estate.took_over(new)
        assert link(other).user == LISTENER_USER

    next(node for node in estate.cluster if node not in estate.cluster.running).start()
    with estate.writing():
        node_of(other).kill9()
    wait_for(lambda: " ".join(advice) in kingbus("status"), what="the advice without a guard")
    assert "is a read-only replica" in kingbus(*advice, ADMIN_USER)
    reconnect(other)
    estate.check()


def test_guard_changes_no_server_if_maintenance_began_after_its_last_report(world: World) -> None:
    estate = Estate(world, servers.mariadb(), nodes=1)
    replica, account = estate.replicas[0], OperatorAccount(ADMIN_USER, Secret(ADMIN_PASSWORD))
    replica.stop_replica()
    replica.execute("SET GLOBAL read_only = OFF")
    entry = DatabaseInstance(address=address(replica))
    with ExitStack() as stack:
        member = ClusterConnection(stack, estate.cluster.leader().admin_url, None)
        server = stack.enter_context(closing(account.create_server_connection(entry.address)))
        options = RejoinOptions(address=entry.address, account=account)
        # The guard's main loop has not heard of the maintenance yet, and so permits every step.
        steps = GuardStepExecutor(member, options, lambda _view: True, print, FailureReporter(member, ""))
        view = member.api.post_binlog_syncer_guard_report({"name": "g"})

        member.api.put_binlog_syncer_maintenance({"seconds": 3600})
        for do in (GuardAction.FENCE, GuardAction.REJOIN):
            steps.try_perform_action(do, view, entry, look(server))
            assert not replica.value("SELECT @@read_only"), do

        def is_fenced() -> bool:
            steps.try_perform_action(GuardAction.FENCE, view, entry, look(server))
            return bool(replica.value("SELECT @@read_only"))

        member.api.put_binlog_syncer_maintenance({"seconds": 0})
        wait_for(is_fenced, what="the fence after the maintenance")
