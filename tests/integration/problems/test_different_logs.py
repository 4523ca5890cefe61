"""Two of three machines are rolled back to snapshots, and the third returns."""

import shutil

import pytest

from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusNode, run_kingbus
from tests.support.doctor import found
from tests.support.installations import Installation
from tests.support.problem_drills import Operator, drills
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.thorough

CHECKSUM = "CHECKSUM TABLE store.orders"


class Site:
    """A stopped site in which only the node `odd` has the last ten orders, and `elections` more terms."""

    def __init__(self, world: World, installation: Installation, *, elections: int = 0, replaced: bool = False) -> None:
        self.source, self.cluster = world.relayed(installation)
        self.replica = world.server(installation, "replica", server_id=2)
        self.odd, *self.rolled_back = self.cluster.nodes
        self.source.execute("CREATE DATABASE store")
        self.source.execute("CREATE TABLE store.orders (id INT AUTO_INCREMENT PRIMARY KEY)")
        self.order(1)
        self.power_off()
        for node in self.rolled_back:
            shutil.copytree(node.data_dir, node.directory / "snapshot")
        self.cluster.start()
        if replaced:
            self.odd.kill9()
            shutil.rmtree(self.odd.data_dir)
            self.cluster.leader().ask("POST", "/members/replace", {"name": self.odd.name})
            self.odd.start()
            self.cluster.wait_voter(self.odd.name)
        self.elect(elections)
        self.order(10)
        self.gtids = self.source.gtid_executed()
        self.power_off()
        for node in self.rolled_back:
            shutil.rmtree(node.data_dir)
            (node.directory / "snapshot").rename(node.data_dir)

    def order(self, count: int) -> None:
        for _ in range(count):
            self.source.execute("INSERT INTO store.orders VALUES ()")
            wait_for(self.has_caught_up, what="the order in the relay", seconds=60)

    def has_caught_up(self) -> bool:
        return {each["executed_gtid_set"] for each in self.cluster.states()} == {self.source.gtid_executed()}

    def elect(self, count: int) -> None:
        for _ in range(count):
            wait_for(lambda: not self.cluster.leader().command("member", "transfer-leader").returncode, what="a term")

    def power_off(self) -> None:
        self.cluster.wait_equal()
        for node in self.rolled_back:
            node.kill9()
        self.odd.stop()

    def start_majority(self) -> KingbusNode:
        for node in self.rolled_back:
            node.start()
        return self.cluster.leader()

    def attach_replica(self) -> None:
        self.replica.execute("STOP SLAVE")
        host, _, port = self.odd.listen_address.rpartition(":")
        self.replica.execute(
            f"CHANGE MASTER TO MASTER_HOST='{host}', MASTER_PORT={port}, MASTER_USER='{LISTENER_USER}', "
            f"MASTER_PASSWORD='{LISTENER_PASSWORD}', MASTER_USE_GTID=slave_pos, MASTER_CONNECT_RETRY=1"
        )
        self.replica.execute("START SLAVE")

    def wait_replica_refused(self) -> None:
        text = "The log of this relay node differs"
        errors = self.replica.replica_errors
        wait_for(lambda: text in str(errors()), what="a refused connection", explain=errors)

    def wait_replica_has(self, checksum: object) -> None:
        wait_for(lambda: self.replica.execute(CHECKSUM) == checksum, what="the orders", seconds=60)


@drills("logs-differ")
@pytest.mark.parametrize(("before", "after"), [(0, 0), (2, 0), (0, 2)], ids=["same-term", "higher-term", "lower-term"])
def test_shorter_log_is_kept_apart_until_its_member_is_replaced(
    world: World, mariadb: Installation, before: int, after: int
) -> None:
    site = Site(world, mariadb, elections=before)
    odd, operator = site.odd, Operator(site.start_majority())
    site.elect(after)
    site.order(30)
    odd.start()
    wait_for(lambda: "n2, n3" in operator.sees("logs-differ").text, what="both other members to be compared")
    seen = operator.sees("logs-differ")
    assert f"the log of n1 has {site.gtids}" in seen.text
    assert f"the log of n2, n3 has {site.source.gtid_executed()}" in seen.text
    site.attach_replica()
    site.wait_replica_refused()
    kept = odd.status()
    assert kept["executed_gtid_set"] == site.gtids
    assert "repair the network" not in odd.command("doctor").stdout
    assert "n1 has another log" in odd.command("cluster", "scrub").stderr

    odd.stop()
    odd.data_dir.rename(odd.directory / "aside")
    site.order(1)
    # A leader may have written an entry while the others died. The status then leaves the choice to the manual.
    is_certain = kept["last_index"] == kept["applied_index"]
    operator.follows(seen.choice("kingbus member replace") if is_certain else "kingbus member replace n1")
    odd.start()
    site.wait_replica_has(site.source.execute(CHECKSUM))
    operator.sees_no_more("logs-differ")


@pytest.mark.parametrize("elections", [0, 2])
def test_only_copy_of_commits_survives_restarts_and_is_recovered(
    world: World, mariadb: Installation, elections: int
) -> None:
    site = Site(world, mariadb, elections=elections)
    odd, checksum = site.odd, site.source.execute(CHECKSUM)
    site.source.stop()
    leader = site.start_majority()
    assert leader.command("server", "stop").returncode == 0
    odd.start()
    for node in site.cluster:
        wait_for(lambda node=node: "only the log of n1 has" in found(node).get("logs-differ", ""), what="the finding")
        assert "member replace" not in " ".join(node.command("doctor").stdout.split())

    assert odd.command("binlog", "export", "--to", str(world.directory / "saved")).returncode == 0
    wait_for((odd.data_dir / "other-logs").exists, what="the record of the difference")
    for node in site.cluster:
        node.kill9()
    odd.start()
    assert "logs-differ" in found(odd)
    site.attach_replica()
    site.wait_replica_refused()

    odd.stop()
    done = run_kingbus("storage", "recover", "--force-new-cluster", "--data-dir", str(odd.data_dir), "--yes-i-am", "n1")
    assert done.returncode == 0, done
    odd.start()
    site.wait_replica_has(checksum)
    assert "logs-differ" not in found(odd)


def test_member_that_the_rolled_back_logs_do_not_know_serves_no_replica(world: World, mariadb: Installation) -> None:
    site = Site(world, mariadb, replaced=True)
    site.start_majority()
    site.order(30)
    site.odd.start()
    wait_for(lambda: "logs-differ" in found(site.odd), what="the finding", seconds=60, explain=site.cluster.logs)
    site.attach_replica()
    site.wait_replica_refused()
