"""Drills around a blue/green switch: a stale address, a stopped relay, and a snapshot that the relay never reached."""

import re
from contextlib import closing

import pymysql
import pytest
from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.row_event import WriteRowsEvent

from tests.support import installations
from tests.support.managed_drills import at_provider
from tests.support.problem_drills import Operator, drills, printed
from tests.support.scenes.relay_site import ADMIN, ADMIN_PASSWORD, run_unlogged, start_managed
from tests.support.scenes.standbys import wait_received
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.filterwarnings("ignore:'db' is deprecated")]

THOROUGH = pytest.mark.thorough
_PASSWORD = "Connector-secret-3"


class Scene:
    """Blue behind an address, green as its replica, and a connector's user at a relay that pulls from the address."""

    def __init__(self, world: World, mode: str) -> None:
        self.world, self.mode = world, mode
        self.blue, self.green = self.start("blue", 1), self.start("green", 2)
        self.replicate(self.green, self.blue)
        self.door = world.proxy(self.blue)
        cluster = world.cluster(count=1)
        cluster.start_receiver(self.blue, port=self.door.port, mode=mode)
        cluster.start_listeners()
        (self.node,) = cluster.nodes
        self.operator = Operator(self.node, {"KINGBUS_QUERIES_PASSWORD": ADMIN_PASSWORD})
        file = world.directory / "cdc.password"
        file.touch(mode=0o600)
        file.write_text(_PASSWORD)
        create = f"kingbus user create cdc --role replication --queries-as {ADMIN} --password-file FILE"
        self.operator.follows(create, file=file)
        self.login = {"host": "127.0.0.1", "port": self.node.listen_port, "user": "cdc", "password": _PASSWORD}
        file, position = wait_for(self.ask_position, what="a position", tolerate=(pymysql.MySQLError,))
        # Green's first file has that name and position too, so the plain name will have two meanings.
        self.start_offset = f"e1-{file}", position
        self.ids: list[int] = []
        self.delivers(self.blue)

    def start(self, name: str, number: int) -> MySQLServer:
        server = start_managed(
            self.world, installations.release("mysql-8.0"), name, number, has_gtids=self.mode == "gtid"
        )
        run_unlogged(server, "CREATE DATABASE shop", "CREATE TABLE shop.orders (id INT PRIMARY KEY)")
        run_unlogged(server, "CREATE TABLE mysql.rds_heartbeat2 (id INT PRIMARY KEY, value BIGINT)")
        return server

    def replicate(self, replica: MySQLServer, source: MySQLServer) -> None:
        file, position = source.binlog_position()
        place = {} if self.mode == "gtid" else {"auto_position": False, "file": file, "position": position}
        replica.change_source(host=source.host, port=source.port, **place)
        replica.start_replica()

    def lead_to(self, server: MySQLServer) -> None:
        self.door.aim(server.host, server.port)
        self.door.cut()

    def switch_to(self, new: MySQLServer) -> None:
        wait_for(lambda: new.value("SELECT COUNT(*) FROM shop.orders") == len(self.ids), what="the replica to apply")
        new.stop_replica()
        new.execute("RESET REPLICA ALL")
        self.lead_to(new)

    def write(self, server: MySQLServer) -> None:
        self.ids.append(len(self.ids) + 1)
        server.execute("INSERT INTO shop.orders (id) VALUES (%s)", self.ids[-1])

    def delivers(self, server: MySQLServer) -> None:
        self.write(server)
        wait_for(lambda: self.read(self.start_offset) == self.ids, what="each order", explain=self.node.receiver_status)

    def ask_position(self) -> tuple[str, int]:
        with pymysql.connect(**self.login) as client, client.cursor() as cursor:
            cursor.execute("SHOW MASTER STATUS")
            return cursor.fetchone()[:2]

    def read(self, offset: tuple[str, int]) -> list[int] | str:
        """Return the orders that a connector gets from there, or its error."""
        start = {"log_file": offset[0], "log_pos": offset[1], "resume_stream": True, "only_tables": ["orders"]}
        stream = BinLogStreamReader(self.login | {"ssl_disabled": True}, 77, only_events=[WriteRowsEvent], **start)
        with closing(stream):
            try:
                return [next(iter(row["values"].values())) for event in stream for row in event.rows]
            except pymysql.MySQLError as error:
                return error.args[1]

    def waits_out(self, wrong: MySQLServer, text: str) -> None:
        self.lead_to(wrong)
        wait_for(lambda: text in self.node.receiver_status()["error"], what=text, explain=self.node.receiver_status)
        seen = self.operator.sees("wrong-server")
        self.operator.was_told(seen, "wait until the address leads to the primary again")
        assert not re.search("accept-gap|give-up|purge", f"{seen} {self.node.receiver_status()['error']}".lower())
        with pytest.raises(pymysql.MySQLError, match="cannot pass this statement"):
            self.ask_position()
        self.lead_to(self.green)
        self.delivers(self.green)
        self.operator.is_ok()


@at_provider
@drills("wrong-server")
@pytest.mark.parametrize("mode", ["position", pytest.param("gtid", marks=THOROUGH)])
def test_a_wrong_server_is_waited_out_and_a_switch_back_is_followed(world: World, mode: str) -> None:
    scene = Scene(world, mode)
    blue, green, reader = scene.blue, scene.green, scene.start("reader", 3)
    # Like an Aurora reader, it has read_only=OFF.
    reader.set_extra(["skip-log-bin", "innodb_read_only=ON"])
    reader.restart()
    scene.switch_to(green)
    scene.replicate(blue, green)
    blue.stop_replica()
    scene.delivers(green)

    scene.waits_out(blue, "a former source")
    scene.waits_out(reader, "writes no binary log")

    blue.start_replica()
    scene.switch_to(blue)
    scene.delivers(blue)


@at_provider
@THOROUGH
@drills("wrong-server")
@pytest.mark.parametrize("mode", ["position", "gtid"])
def test_a_former_source_with_a_later_heartbeat_is_not_taken_for_the_source(world: World, mode: str) -> None:
    scene = Scene(world, mode)
    blue, green = scene.blue, scene.green
    scene.switch_to(green)
    wait_for(lambda: scene.node.receiver_status()["source_uuid"] == green.server_uuid(), what="the switch")
    blue.execute("SET GLOBAL read_only = ON")
    blue.execute("INSERT INTO mysql.rds_heartbeat2 VALUES (1, 1)")
    scene.waits_out(blue, "a former source")

    # The relay's connection to green stays, and only new ones lead to blue.
    scene.door.aim(blue.host, blue.port)
    assert "a former source" in scene.operator.sees("wrong-server").text
    scene.delivers(green)
    scene.door.aim(green.host, green.port)
    scene.operator.is_ok()


@THOROUGH
@pytest.mark.parametrize("mode", ["position", "gtid"])
def test_the_relay_returns_from_a_writable_former_source_that_lacked_nothing(world: World, mode: str) -> None:
    scene = Scene(world, mode)
    blue, green = scene.blue, scene.green

    def is_at(server: MySQLServer) -> bool:
        status = scene.node.receiver_status()
        return (status["source_uuid"], status["last_file_position"]) == (
            server.server_uuid(),
            server.binlog_position()[1],
        )

    scene.switch_to(green)
    green.execute("INSERT INTO mysql.rds_heartbeat2 VALUES (1, 1)")
    wait_for(lambda: is_at(green), what="green's heartbeat", explain=scene.node.receiver_status)
    scene.lead_to(blue)
    blue.execute("INSERT INTO mysql.rds_heartbeat2 VALUES (1, 2)")
    wait_for(lambda: is_at(blue), what="blue's heartbeat", explain=scene.node.receiver_status)
    scene.write(green)
    scene.lead_to(green)
    scene.delivers(green)


@at_provider
@drills("source-stopped")
@pytest.mark.parametrize("mode", ["gtid", pytest.param("position", marks=THOROUGH)])
def test_a_stopped_relay_names_the_decision_and_refuses_snapshots_that_it_never_reached(
    world: World, mode: str
) -> None:
    scene = Scene(world, mode)
    blue, green, operator = scene.blue, scene.green, scene.operator
    green.execute("ALTER TABLE shop.orders ADD note INT")
    scene.delivers(blue)
    operator.follows("kingbus source stop")
    offsets = []
    for _ in range(3):
        scene.write(blue)
        offsets.append(scene.ask_position())
        blue.execute("FLUSH BINARY LOGS")
    scene.write(blue)
    scene.switch_to(green)

    wait_for(lambda: "ALTER TABLE" in operator.sees("source-stopped").text, what="the decision to be named", seconds=20)
    operator.follows(printed(operator.sees("source-stopped").action, "kingbus source failover"))
    scene.delivers(green)
    operator.is_ok()

    for offset in offsets:
        refusal = scene.read(offset)
        assert isinstance(refusal, str)
        assert "Take a new snapshot" in refusal
        place = re.search(r"before it had read that far.* go on at (\S+), position (\d+)", refusal)
        assert place, refusal
        assert scene.read((place[1], int(place[2]))) == scene.ids[2:]


def test_advice_for_an_unrelated_server_ends_when_the_source_is_back(world: World) -> None:
    """Without a look at the address, the relay would try again only after 30 s."""
    blue, other = (world.server(installations.mariadb(), f"db{number}", server_id=number) for number in (1, 2))
    for server, count in ((blue, 1), (other, 9)):
        for number in range(count):
            server.execute(f"CREATE DATABASE db{number}")
    door, cluster = world.proxy(blue), world.cluster(count=1)
    cluster.start_receiver(blue, port=door.port)
    (node,) = cluster.nodes
    wait_received(node, blue)
    door.aim(other.host, other.port)
    door.cut()
    wait_for(lambda: "give-up" in node.receiver_status()["error"], what="the refusal", explain=node.receiver_status)
    door.aim(blue.host, blue.port)
    door.cut()
    wait_for(lambda: node.command("status").returncode == 0, what="OK", seconds=20, explain=node.receiver_status)
