"""Servers whose transactions differ from the relay's. Each drill takes a printed way on."""

import pytest

from tests.support import servers, workload
from tests.support.event_kinds import an_incident
from tests.support.installations import Installation
from tests.support.managed_drills import SERVERS, own_servers
from tests.support.problem_drills import Operator, Seen, drills, printed, without_load
from tests.support.scenes.failover import address, assert_equal, attach, promote, show_channels, wait_pulling
from tests.support.scenes.histories import Story, built_from, commit_empty
from tests.support.scenes.standbys import primary, relay, standby, wait_received
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]

FLAVORS = {"mysql": servers.modern, "mariadb": servers.mariadb}
READ_ONLY = "read_only=ON"


def way(seen: Seen, start: str) -> str:
    """A command among the choices that `status` itself shows."""
    return printed(seen.action, start)


def take_over(server: MySQLServer) -> None:
    promote(server)
    server.execute("SET GLOBAL read_only = OFF")
    workload.small_transactions(server, 3)


def wait_same_rows(replica: MySQLServer, source: MySQLServer) -> None:
    """For servers whose GTID sets differ by what an operator has accepted."""
    wait_for(lambda: replica.checksums() == source.checksums(), what="the replica", explain=replica.replica_errors)


@own_servers
@drills("second-writer", "stranded")
@pytest.mark.parametrize("flavor", FLAVORS)
def test_two_writable_primaries_are_reported_and_fixed_by_failover_or_fencing(world: World, flavor: str) -> None:
    """First a standby is promoted beside the source, then the former source is written to."""
    old = primary(world, FLAVORS[flavor]())
    new = standby(world, old, 2, READ_ONLY)
    cluster, node = relay(world, old, new)
    operator = Operator(node, {"KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD})

    take_over(new)
    seen = operator.sees("second-writer")
    assert seen.action in operator.types("kingbus status").stdout
    operator.follows(way(seen, "kingbus source failover"), user=ADMIN_USER)
    operator.is_ok()
    wait_received(node, new)

    old.execute("SET GLOBAL read_only = OFF")
    workload.small_transactions(old, 1)
    operator.follows(way(operator.sees("second-writer"), "kingbus source fence"), user=ADMIN_USER)
    operator.follows(way(operator.sees("stranded"), "kingbus source forget"))
    operator.is_ok()
    wait_pulling(cluster, new)


@drills("incident")
@pytest.mark.parametrize("flavor", FLAVORS)
def test_binlog_incident_event_stays_in_status_across_restarts_until_cleared(world: World, flavor: str) -> None:
    """The problem outlasts a restart of the relay, and does not return after one."""
    source = primary(world, FLAVORS[flavor]())
    source.execute("CREATE DATABASE t")
    _, node = relay(world, source)
    operator = Operator(node)

    def restart() -> None:
        node.kill9()
        node.start()
        workload.small_transactions(source, 3)
        wait_received(node, source)

    for _ in range(2):
        source.execute("DROP TABLE IF EXISTS t.lost")
        an_incident(source)
        operator.sees("incident")
        restart()
        operator.follows(operator.sees("incident").choice("kingbus source clear-incident"))
        operator.is_ok()
        restart()
        operator.is_ok()


@drills("ahead")
def test_standby_replicating_from_an_unknown_primary_is_reported_and_fixed_by_failover(
    world: World, modern: Installation
) -> None:
    old = primary(world, modern)
    listed, unknown = (standby(world, old, number, READ_ONLY) for number in (2, 3))
    _, node = relay(world, old, listed)
    operator = Operator(node)

    old.execute("SET GLOBAL read_only = ON")
    take_over(unknown)
    listed.stop_replica()
    listed.change_source(host=unknown.host, port=unknown.port)
    listed.start_replica()
    operator.follows(way(operator.sees("ahead"), "kingbus source failover"))
    operator.is_ok()
    workload.small_transactions(unknown, 3)
    wait_received(node, unknown)


class Takeover:
    """A source, a stored candidate, and a replica of the relay. The drill spoils the candidate."""

    def __init__(self, world: World, flavor: str) -> None:
        loose = ("gtid_strict_mode=OFF",) if flavor == "mariadb" else ()
        self.old = primary(world, FLAVORS[flavor](), *loose)
        self.new = standby(world, self.old, 2, READ_ONLY, *loose)
        self.cluster, self.node = relay(world, self.old, self.new)
        self.replica = world.server(self.old.installation, "replica", server_id=3, extra=loose)
        attach(self.replica, self.node)
        assert_equal([self.replica], self.old)
        self.operator = Operator(self.node)

    def happen(self) -> None:
        self.old.kill9()
        take_over(self.new)

    def ends_well(self) -> None:
        wait_pulling(self.cluster, self.new)
        workload.small_transactions(self.new, 3)
        wait_same_rows(self.replica, self.new)
        self.operator.follows(f"kingbus instance remove {address(self.old)}")
        self.operator.is_ok()


@drills("errant")
@pytest.mark.parametrize("flavor", FLAVORS)
def test_an_errant_transaction_on_a_promoted_server_is_reported_with_a_working_fix(world: World, flavor: str) -> None:
    takeover = Takeover(world, flavor)
    takeover.new.execute("CREATE USER errant@localhost")
    workload.small_transactions(takeover.old, 3)
    wait_same_rows(takeover.new, takeover.old)
    assert_equal([takeover.replica], takeover.old)
    takeover.happen()
    seen = takeover.operator.sees("errant")
    assert {each["code"] for each in without_load(takeover.operator.problems())} == {"errant", "source-unreachable"}
    takeover.operator.follows(way(seen, "kingbus source failover"))
    takeover.ends_well()


@drills("stray")
def test_transaction_missing_on_promoted_server_is_reported_and_can_be_discarded(world: World) -> None:
    takeover = Takeover(world, "mysql")
    takeover.new.stop_replica()
    takeover.old.execute("CREATE USER stray@localhost")
    assert_equal([takeover.replica], takeover.old)
    takeover.happen()
    takeover.operator.follows(way(takeover.operator.sees("stray"), "kingbus source give-up") + " --yes")
    takeover.ends_well()


@drills("unproven")
def test_a_damaged_binlog_on_a_promoted_server_is_reported_with_a_working_fix(world: World) -> None:
    takeover = Takeover(world, "mysql")
    new = takeover.new
    name, start = new.binlog_position()
    workload.small_transactions(takeover.old, 1)
    assert_equal([new, takeover.replica], takeover.old)
    new.execute("FLUSH LOCAL BINARY LOGS")
    with new.binlog_path(name).open("r+b") as file:
        file.truncate(start + 30)
    takeover.happen()
    takeover.operator.follows(way(takeover.operator.sees("unproven"), "kingbus source failover"))
    takeover.ends_well()


@drills("gap")
def test_replicas_cannot_skip_transactions_that_a_promoted_server_has_purged(world: World) -> None:
    """The replica is never let past the gap."""
    takeover = Takeover(world, "mysql")
    had, operator = takeover.replica.gtid_executed(), takeover.operator
    takeover.node.kill9()
    workload.small_transactions(takeover.old, 3)
    assert_equal([takeover.new], takeover.old)
    takeover.new.execute("FLUSH LOCAL BINARY LOGS")
    takeover.new.purge_closed_files()
    takeover.happen()
    takeover.node.start()
    operator.follows(way(operator.sees("gap"), "kingbus source accept-gap"))
    wait_pulling(takeover.cluster, takeover.new)
    operator.sees_no_more("gap")
    wait_for(lambda: "1236" in str(takeover.replica.replica_errors()), what="the replica's refusal")
    assert takeover.replica.gtid_executed() == had


@own_servers
@drills("history-differs")
@pytest.mark.parametrize("flavor", FLAVORS)
def test_source_rolled_back_to_an_old_backup_is_reported_and_fixed_by_failover(world: World, flavor: str) -> None:
    story = Story(world, flavor)
    operator = Operator(story.node)
    story.put_copy_back()
    story.source.start()
    story.write(1)
    seen = operator.sees("history-differs")
    assert [each["code"] for each in without_load(operator.problems())] == ["history-differs"]
    operator.was_told(seen, "such as a replica of the relay")
    promote(story.replica)
    command = way(seen, "kingbus source failover")
    operator.follows(command.replace("HOST:PORT", address(story.replica)))
    operator.is_ok()
    assert story.replica.gtid_executed() == story.had
    workload.small_transactions(story.replica, 3)
    wait_received(story.node, story.replica)


@drills("history-differs", "abandoned")
def test_accepting_the_gtid_gap_resumes_replication_from_a_source_restored_from_backup(world: World) -> None:
    """Later a standby is promoted that still has what the source lost."""
    story = Story(world, "mysql")
    operator, source = Operator(story.node), story.source
    stale = story.replica
    promote(stale)
    story.put_copy_back()
    source.start()
    story.write(12)
    operator.follows(way(operator.sees("history-differs"), "kingbus source accept-gap"))
    wait_pulling(story.cluster, source)
    operator.sees_no_more("history-differs")

    # In place of the later transactions, which its rows might not fit.
    commit_empty(stale, source.value("SELECT GTID_SUBTRACT(@@gtid_executed, %s)", story.had))
    show_channels(stale)
    stale.execute("SET GLOBAL read_only = ON")
    good = built_from(source, world, server_id=5)
    good.execute("SET GLOBAL read_only = ON")
    listed = ",".join(map(address, (source, stale, good)))
    for words in ("stop", f"set --addr {listed}", "start"):
        operator.follows(f"kingbus source {words}")
    wait_pulling(story.cluster, source)
    source.kill9()
    stale.execute("SET GLOBAL read_only = OFF")
    seen = operator.sees("abandoned")
    operator.was_told(seen, "Choose another server" if SERVERS else "choose another server")
    table = operator.follows(way(seen, "kingbus source candidates"))
    assert [address(good), "ready"] in [line.split()[:2] for line in table.splitlines()], table
    take_over(good)
    wait_pulling(story.cluster, good)
    operator.sees_no_more("abandoned")
    wait_received(story.node, good)
