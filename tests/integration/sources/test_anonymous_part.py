"""A switch follows a change to GTIDs, and the new server's log still has anonymous transactions."""

import re

import pytest
from pymysql import OperationalError

from tests.support.installations import MYSQL_80, release
from tests.support.proxy import Proxy
from tests.support.scenes.failover import address, promote
from tests.support.scenes.gtid_changes import ask, ask_for_gtids, insert, read, wait_for_change
from tests.support.scenes.pass_through import make_scene
from tests.support.versions import nightly
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.mysql, pytest.mark.filterwarnings("ignore:'db' is deprecated")]


class Pair:
    """Blue and its replica green, without GTIDs, and a reader's offset at the relay."""

    def __init__(self, world):
        self.scene = make_scene(world, release(MYSQL_80), mode="position", gtid=False)
        self.blue, self.green = self.scene.source, world.server(release(MYSQL_80), "green", server_id=2, gtid=False)
        first = self.blue.binlog_files()[0]
        self.green.change_source(host=self.blue.host, port=self.blue.port, auto_position=False, file=first, position=4)
        self.green.start_replica()
        self.offset = ask(self.scene, "SHOW MASTER STATUS")[:2]
        self.replicate(3)
        for server in self.green, self.blue:
            server.execute("SET GLOBAL enforce_gtid_consistency = ON")
            set_mode(server, "OFF_PERMISSIVE")

    def replicate(self, number):
        insert(self.blue, number)
        end = self.blue.binlog_position()

        def has_applied():
            status = self.green.replica_status()
            return (status["Relay_Source_Log_File"], status["Exec_Source_Log_Pos"]) == end

        wait_for(has_applied, what="green")

    def change_blue_and_relay(self):
        """Write 4 without a GTID and 5 with one, into one file of green."""
        self.replicate(4)
        set_mode(self.blue, "ON_PERMISSIVE")
        self.replicate(5)
        self.scene.wait_relayed()
        set_mode(self.blue, "ON")
        ask_for_gtids(self.scene)
        wait_for_change(self.scene)

    def take_over(self):
        set_mode(self.green, "ON")
        self.blue.execute("SET GLOBAL read_only = ON")
        promote(self.green)
        insert(self.green, 9)

    def fail_over(self, *words):
        return self.scene.node.command("source", "failover", "--to", address(self.green), *words)

    def expect(self, ids):
        node = self.scene.node
        wait_for(
            lambda: read(self.scene, self.offset) == ids, what="the rows", seconds=30, explain=node.receiver_status
        )


def set_mode(server, mode):
    server.execute(f"SET GLOBAL gtid_mode = {mode}")


def test_harmless_transactions_need_no_decision_and_the_pull_begins_inside_the_mixed_file(world):
    pair = Pair(world)
    pair.green.execute("FLUSH PRIVILEGES")
    set_mode(pair.green, "ON_PERMISSIVE")
    pair.green.execute("ANALYZE TABLE shop.t")
    pair.change_blue_and_relay()
    pair.green.execute("ANALYZE TABLE shop.t")
    pair.scene.command("source", "stop")
    pair.replicate(6)
    pair.take_over()
    pair.scene.command("source", "set", "--addr", address(pair.green))
    pair.scene.command("source", "start")
    pair.expect([3, 4, 5, 6, 9])
    pair.scene.node.stop()
    insert(pair.green, 10)
    pair.scene.node.start()
    pair.expect([3, 4, 5, 6, 9, 10])


def test_changes_that_green_no_longer_sends_are_named_and_the_printed_command_goes_on(world):
    pair = Pair(world)
    pair.green.execute("CREATE TABLE shop.own (id INT PRIMARY KEY)")
    set_mode(pair.green, "ON_PERMISSIVE")
    pair.green.execute("INSERT INTO shop.own VALUES (100)")
    pair.change_blue_and_relay()
    pair.take_over()
    refused = pair.fail_over()
    text = " ".join(refused.stderr.split())
    assert refused.returncode
    assert "readers cannot get (CREATE TABLE shop.own, rows of shop.own)" in text
    done = pair.fail_over(*re.search(r"--leave-out \S+ --accept-unproven", text)[0].split())
    assert not done.returncode, done.stderr
    pair.expect([3, 4, 5, 9])


def test_the_first_offer_for_changes_that_green_no_longer_sends_stops_the_readers(world):
    pair = Pair(world)
    pair.green.execute("INSERT INTO shop.t (id) VALUES (100)")
    set_mode(pair.green, "ON_PERMISSIVE")
    pair.change_blue_and_relay()
    pair.take_over()
    text = " ".join(pair.fail_over().stderr.split())
    offer = re.search(r"Go on with a gap: .*?kingbus (source stop), kingbus (.+?), kingbus (.+?)\. ", text)
    for command in offer.groups():
        pair.scene.command(*command.split())
    insert(pair.green, 10)
    node, last = pair.scene.node, f"{pair.green.server_uuid()}:2"
    wait_for(lambda: node.receiver_status()["current_gtid"] == last, what="green's row", explain=node.receiver_status)
    with pytest.raises(OperationalError, match="1236"):
        read(pair.scene, pair.offset)
    assert read(pair.scene, pair.green.gtid_executed().replace(":1-2", ":1")) == [10]


def test_another_leader_goes_on_inside_the_mixed_file_after_an_unproven_switch(world):
    pair = Pair(world)
    pair.blue.execute("CREATE TABLE shop.large (id INT, data LONGBLOB)")
    pair.green.execute("CREATE TABLE shop.own (id INT PRIMARY KEY)")
    set_mode(pair.green, "ON_PERMISSIVE")
    pair.change_blue_and_relay()
    pair.scene.command("source", "stop")
    pair.blue.execute("INSERT INTO shop.large VALUES (50, REPEAT('x', 3000000))")
    pair.replicate(6)
    pair.take_over()
    # The large row cannot arrive before the restart.
    with Proxy(pair.green.host, pair.green.port, rate=100_000) as slow:
        words = "--to", f"{slow.host}:{slow.port}", "--accept-unproven", "--accept-loss"
        done = pair.scene.node.command("source", "failover", *words)
        assert not done.returncode, done.stderr
        pair.scene.node.stop()
        slow.rate = None
        pair.scene.node.start()
        pair.expect([3, 4, 5, 50, 6, 9])


@pytest.mark.parametrize("has_changes", [True, nightly(False)])
def test_in_an_outage_readers_stop_where_they_would_lack_changes_of_green(world, has_changes):
    pair = Pair(world)
    pair.green.execute("INSERT INTO shop.t (id) VALUES (100)" if has_changes else "FLUSH PRIVILEGES")
    set_mode(pair.green, "ON_PERMISSIVE")
    pair.change_blue_and_relay()
    pair.take_over()
    pair.blue.kill9()
    done = pair.fail_over()
    assert not done.returncode, done.stderr
    if has_changes:
        node, last = pair.scene.node, f"{pair.green.server_uuid()}:1"
        wait_for(lambda: node.receiver_status()["current_gtid"] == last, what="green's row")
        with pytest.raises(OperationalError, match=r"1236.*rows of shop\.t"):
            read(pair.scene, pair.offset)
        pair.fail_over("--accept-unproven").check_returncode()
    pair.expect([3, 4, 5, 9])
