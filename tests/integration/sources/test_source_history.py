"""A source whose history is another one than what was stored from it, until somebody decides."""

import pytest

from kingbus.mysql.binlog.gtid import GtidSet
from tests.support import workload
from tests.support.installations import Installation
from tests.support.scenes.failover import address, assert_equal, attach, promote, wait_pulling
from tests.support.scenes.histories import Story, built_from, commit_empty
from tests.support.servers import REPLICATION_USER
from tests.support.versions import nightly
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql
mysql_is_thorough = pytest.mark.parametrize("flavor", [nightly("mysql"), "mariadb"])
mariadb_is_thorough = pytest.mark.parametrize("flavor", ["mysql", nightly("mariadb")])


@mysql_is_thorough
def test_the_receiver_refuses_a_source_restored_from_an_older_copy(world: World, flavor: str) -> None:
    """What it lost is named, also by the next leader and after a restart, and although the source has as many
    transactions again by then; another server that has all of it is pulled from.
    """
    story = Story(world, flavor, count=3 if flavor == "mysql" else 1)
    story.put_copy_back()
    story.source.start()
    story.write(1)
    error = story.wait_told("kingbus source failover", "no longer has transactions")

    story.write(12)
    if flavor == "mysql":
        first = story.cluster.leader()
        first.kill9()
        assert story.wait_told() == error, "the next leader knows it"
        first.start()
    else:
        story.node.stop()
        story.node.start()
        assert story.wait_told() == error, "it is known after a restart"
    refused = story.node.command("source", "start")
    assert refused.returncode == 1 and "until you decide" in refused.stderr, refused.stderr
    wait_for(
        lambda: not story.replica.replica_errors(),
        what="the replica to be served what is held",
        explain=story.replica.replica_status,
    )
    assert story.replica.gtid_executed() == story.had

    promote(story.replica)
    done = story.node.command("source", "failover", "--to", address(story.replica))
    assert done.returncode == 0, done.stderr
    wait_pulling(story.cluster, story.replica)


@mysql_is_thorough
def test_receiver_detects_reset_master_on_the_source_during_a_dump(world: World, flavor: str) -> None:
    """The source goes on with the dump of the old file and sends nothing more. All that it had is lost, although it has
    some of the numbers again.
    """
    story = Story(world, flavor, is_copied=False)
    story.source.execute("RESET BINARY LOGS AND GTIDS" if flavor == "mysql" else "RESET MASTER")
    story.write(2)
    error = story.wait_told("no longer has transactions")
    lost = error.rpartition("accept-gap ")[2].rstrip(")")
    assert GtidSet.parse(lost) == GtidSet.parse(story.had), error


@pytest.mark.parametrize("sees_end", [True, False])
def test_receiver_detects_reset_master_in_file_position_mode(
    world: World, modern: Installation, *, sees_end: bool
) -> None:
    """A dump by position does not show it either. Some users may not ask where the log ends."""
    source = world.server(modern, "source", server_id=1, gtid=False)
    workload.make_tables(source)
    if sees_end:
        source.execute(f"GRANT REPLICATION CLIENT ON *.* TO {REPLICATION_USER}")
    else:
        source.execute("FLUSH BINARY LOGS")
    cluster = world.cluster(count=1)
    cluster.start_receiver(source, mode="position")
    (node,) = cluster.nodes
    name, end = source.binlog_position()

    def has_all() -> bool:
        status = node.get("/binlog/server/status")
        return (status["last_binlog_file"], status["last_file_position"]) == (name, end)

    wait_for(has_all, what=f"the relay to have {name} up to {end}", explain=cluster.logs)
    source.execute("RESET BINARY LOGS AND GTIDS")
    wait_for(
        lambda: node.receiver_status()["status"] == "error",
        what="the receiver to say so",
        seconds=60,
        explain=lambda: (node.receiver_status(), cluster.logs()),
    )


def test_anonymous_transactions_stop_the_receiver_until_an_operator_intervenes(world: World) -> None:
    """Nothing shows that they are missing once the source has purged them. So an operator decides, although the source
    looks right again by then.
    """
    story = Story(world, "mysql", is_copied=False)
    for mode in ("ON_PERMISSIVE", "OFF_PERMISSIVE"):
        story.source.execute(f"SET GLOBAL gtid_mode = {mode}")
    story.write(2)
    error = story.wait_told("has written transactions without GTIDs")

    for mode in ("ON_PERMISSIVE", "ON"):
        story.source.execute(f"SET GLOBAL gtid_mode = {mode}")
    story.source.purge_closed_files()
    story.node.stop()
    story.node.start()
    assert story.wait_told() == error
    done = story.node.command("source", "start")
    assert done.returncode == 0, done.stderr
    wait_pulling(story.cluster, story.source)


@mariadb_is_thorough
def test_a_restored_source_that_has_reused_gtids_is_detected(world: World, flavor: str) -> None:
    """Nobody was connected meanwhile, and its sets have all that the relay has; the file that the relay stood in is
    purged.
    """
    story = Story(world, flavor)
    story.node.ask("PUT", "/binlog/syncer/stop")
    story.put_copy_back()
    story.source.start()
    story.write(2)
    story.source.execute("FLUSH BINARY LOGS")
    story.source.purge_closed_files()
    story.write(20)
    answer = story.node.request("PUT", "/binlog/syncer/start", {})
    assert answer.status == 502, answer.message
    assert "has other transactions than the relay" in answer.message, answer.message
    assert story.replica.gtid_executed() == story.had


@mysql_is_thorough
def test_after_accepting_a_gap_only_replicas_holding_lost_transactions_are_refused(world: World, flavor: str) -> None:
    """One that has the lost rows is refused from then on, whatever the source's numbers are."""
    story = Story(world, flavor)
    story.put_copy_back()
    story.source.start()
    story.write(1)
    error = story.wait_told("kingbus source accept-gap")
    lost = error.rpartition("accept-gap ")[2].rstrip(")")
    early = story.node.command("source", "accept-gap", lost)
    assert early.returncode == 1 and "is not ahead of the relay yet" in early.stderr, early.stderr
    story.write(12)
    done = story.node.command("source", "accept-gap", lost)
    assert done.returncode == 0, done.stderr

    anew = built_from(story.source, world, server_id=3)
    attach(anew, story.node)
    story.write(5)
    assert_equal([anew], story.source)
    wait_for(
        lambda: any("1236" in each for each in story.replica.replica_errors()),
        what="the replica with the lost rows to be refused",
        explain=story.replica.replica_status,
    )
    assert story.replica.gtid_executed() == story.had


def test_the_receiver_continues_after_a_binlog_reset_only_if_no_gtid_is_lost(world: World) -> None:
    """With gtid_purged set to what there was the history goes on; without, it is another one. The source's files have
    the names of files that the relay has purged.
    """
    story = Story(world, "mysql", is_copied=False)
    story.source.execute("FLUSH BINARY LOGS")
    story.write(1)
    assert_equal([story.replica], story.source)
    story.node.ask("POST", "/binlog/purge", {"to": story.source.binlog_files()[-1]})
    for is_kept in (True, False):
        story.node.ask("PUT", "/binlog/syncer/stop")
        had = story.source.gtid_executed()
        story.source.execute("RESET BINARY LOGS AND GTIDS")
        if is_kept:
            story.source.execute("SET GLOBAL gtid_purged = %s", had)
        story.write(2)
        answer = story.node.request("PUT", "/binlog/syncer/start", {})
        if is_kept:
            assert answer.status == 200, answer.message
            assert_equal([story.replica], story.source)
        else:
            assert answer.status == 502, answer.message
            assert "no longer has transactions" in answer.message, answer.message


@mariadb_is_thorough
def test_transactions_that_a_promoted_replica_lacks_can_be_accepted_as_lost(world: World, flavor: str) -> None:
    """MySQL has empty transactions in its place, and in a MariaDB domain other ones have taken it.
    Replicas of the relay that have the lost rows are refused from then on.
    """
    story = Story(world, flavor, is_copied=False)
    new = built_from(story.source, world, server_id=4)
    story.write(2)
    assert_equal([story.replica], story.source)
    had = story.source.gtid_executed()
    story.source.kill9()
    promote(new)
    workload.small_transactions(new, 5)

    failover = "source", "failover", "--to", address(new)
    if flavor == "mysql":
        refused = story.node.command(*failover)
        assert "commit empty transactions" in refused.stderr, refused.stderr
        commit_empty(new, new.value("SELECT GTID_SUBTRACT(%s, @@global.gtid_executed)", had))
    refused = story.node.command(*failover)
    assert refused.returncode == 1 and "accept-gap" in refused.stderr, refused.stderr
    lost = refused.stderr.rpartition("accept-gap ")[2].strip().rstrip(")")
    for words in (("source", "accept-gap", lost), failover):
        done = story.node.command(*words)
        assert done.returncode == 0, done.stderr
    wait_pulling(story.cluster, new)

    anew = built_from(new, world, server_id=5)
    attach(anew, story.node)
    workload.small_transactions(new, 5)
    assert_equal([anew], new)
    wait_for(
        lambda: any("1236" in each for each in story.replica.replica_errors()),
        what="the replica with the lost rows to be refused",
        explain=story.replica.replica_status,
    )


@pytest.mark.thorough
def test_failover_refuses_a_standby_that_has_transactions_already_declared_lost(world: World) -> None:
    """It has every GTID, and the relay no longer has the files that would show the difference."""
    story = Story(world, "mysql")
    stale = built_from(story.source, world, server_id=4)
    story.put_copy_back()
    story.source.start()
    story.write(12)
    lost = story.wait_told("accept-gap").rpartition("accept-gap ")[2].split()[0].rstrip(");")
    assert story.node.command("source", "accept-gap", lost).returncode == 0
    wait_pulling(story.cluster, story.source)
    story.source.execute("SET GLOBAL read_only = ON")
    # In place of the later transactions, which its rows might not fit.
    had = stale.gtid_executed()
    commit_empty(stale, story.source.value("SELECT GTID_SUBTRACT(@@gtid_executed, %s)", had))
    stale.execute("SET GLOBAL read_only = ON")
    good = built_from(story.source, world, server_id=5)

    refused = story.node.command("source", "failover", "--to", address(stale))
    assert refused.returncode == 1 and "before the source lost it" in refused.stderr, refused.stderr
    done = story.node.command("source", "failover", "--to", address(good))
    assert done.returncode == 0, done.stderr
