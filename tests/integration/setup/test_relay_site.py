"""A new user's way from a managed primary to a connector, through a relay of three nodes that then changes."""

import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pymysql
import pytest

from kingbus.setup.folder.site import SNAPSHOT_PASSWORD_FILE, SNAPSHOT_USER, Site
from tests.drills.clients import toolchains
from tests.drills.primary import databases, judges
from tests.drills.primary.readers import Connector
from tests.drills.primary.writers import COUNTERS, Writers
from tests.support import servers
from tests.support.installations import MARIADB
from tests.support.scenes.relay_site import ADMIN_PASSWORD, RelaySite, run_unlogged, start_managed
from tests.support.scenes.setups import SetupScene, address_of
from tests.support.servers import MySQLServer
from tests.support.skips import lacks
from tests.support.waiting import wait_for
from tests.support.world import World

DEBEZIUM, PYTHON = "debezium", "pymysqlreplication"
RENEWAL_STEPS = ("replaced the cluster key", "the relay now logs in as", "replaced the password of kingbus_relay")
_TLS = {"tls": "yes", "debezium.database.ssl.mode": "required"}


class Journey:
    """A managed primary with a replica of its own, and later a relay with a connector and another replica."""

    def __init__(self, world: World, release: str, *, has_gtids: bool) -> None:
        self._world = world
        self._by_gtid = has_gtids and release != MARIADB
        installation = servers.mariadb() if release == MARIADB else servers.release(release)
        self.primary, self.direct, self.behind_relay = (
            start_managed(world, installation, f"db{number}", number, has_gtids=has_gtids) for number in (1, 2, 3)
        )
        for server in (self.primary, self.direct, self.behind_relay):
            table = f"CREATE TABLE {judges.TABLE} (id INT PRIMARY KEY, version INT, note VARCHAR(40))"
            run_unlogged(server, "CREATE DATABASE shop CHARACTER SET utf8mb4", table)
        self.primary.execute(f"INSERT INTO {judges.TABLE} VALUES %s, %s, %s", *COUNTERS)
        self._attach(self.direct, self.primary.connect(), host=self.primary.host, port=self.primary.port)
        self.writers = Writers(self.primary)
        self.site = RelaySite(world, self.primary)
        self._earlier: list[Site] = []

    def _attach(self, replica: MySQLServer, connection: pymysql.Connection, **source: object) -> None:
        """Seed a replica with the table alone, so without accounts, and start it."""
        with connection, connection.cursor() as cursor:
            cursor.execute("FLUSH TABLES WITH READ LOCK")
            cursor.execute("START TRANSACTION WITH CONSISTENT SNAPSHOT")
            cursor.execute("SHOW MASTER STATUS")
            file, position, *_, gtids = cursor.fetchone()
            cursor.execute("UNLOCK TABLES")
            cursor.execute(f"SELECT * FROM {judges.TABLE}")
            run_unlogged(replica, f"INSERT INTO {judges.TABLE} VALUES {', '.join(map(str, cursor.fetchall()))}")
        if self._by_gtid:
            replica.execute("SET GLOBAL gtid_purged = %s", gtids)
            replica.change_source(**source)
        else:
            replica.change_source(auto_position=False, file=file, position=position, **source)
        replica.start_replica()

    @contextmanager
    def streaming(self, connector: str) -> Iterator[None]:
        """Set the site up under the writers, and wait for the connector's snapshot and its first changes."""
        proxy = self.site.proxy
        with ExitStack() as stack:
            stack.enter_context(self.writers)
            self.login = self.site.open_to_connectors(self.site.set_up())
            assert len(self.site.voters()) == 3
            with proxy.connect(self.login) as connection, connection.cursor() as cursor:
                for sql in (f"DELETE FROM {judges.TABLE}", "SELECT * FROM mysql.user"):
                    with pytest.raises(pymysql.OperationalError, match="denied"):
                        cursor.execute(sql)
            self._attach(self.behind_relay, proxy.connect(self.login), host=proxy.host, port=proxy.port, **self.login)
            self.connector = Connector(connector, proxy, self.login | _TLS, self._world.directory / "connector")
            stack.enter_context(self.connector)
            self._await_connector(self.writers.mark())
            self.check_readers()
            yield

    def _await_connector(self, mark: int) -> None:
        def has_mark() -> bool:
            self.connector.supervise()
            assert not self.connector.find_error()
            return self.connector.has_mark(mark)

        wait_for(has_mark, what=f"the connector to get row {mark}", seconds=90)

    def check_readers(self) -> None:
        """Check that the connector and both replicas have the primary's rows, and that a new login gets through."""
        self.writers.wait_for_more()
        with self.writers.paused():
            mark = self.writers.mark()
            rows = databases.read_rows(self.primary)
            self._await_connector(mark)
            assert not judges.judge(self.connector.read_holding(), rows, None, has_gtids=self._by_gtid)
            for replica in (self.direct, self.behind_relay):
                wait_for(
                    lambda replica=replica: databases.has_row(replica, mark),
                    what=f"{replica.directory.name} to get row {mark}",
                    explain=replica.replica_errors,
                )
                assert databases.read_rows(replica) == rows
        self.site.proxy.connect(self.login).close()

    def replace_the_connectors_node(self) -> None:
        host = self.site.find_node_of(self.site.proxy.port)
        self.site.lose_machine(host)
        self.check_readers()
        self.site.follow(*self.site.from_page("Replacing a machine", n1=host))
        assert self.site.voters() == set(self.site.services)
        self.check_readers()

    def add_a_node_and_retire_the_connectors(self) -> None:
        site = self.site
        site.follow(f"kingbus setup update --add-node {site.host(4)} --as {site.user}")
        assert len(site.members()) == 4
        self.check_readers()
        host = site.find_node_of(site.proxy.port)
        site.follow(f"kingbus setup update --remove {host} --as {site.user}")
        site.lose_machine(host)
        assert site.voters() == set(site.services)
        assert host not in (site.folder / "relay.cfg").read_text()
        self.check_readers()

    def change_secrets(self, *kills: str) -> None:
        self._earlier.append(self.site.settings)
        hosts = {f"n{number}": node.host for number, node in enumerate(self.site.settings.nodes, 1)}
        self.site.follow(*self.site.from_page("New secrets", **hosts), kills=kills)
        self.check_readers()
        self._check_passwords()

    def _check_passwords(self) -> None:
        """Check that only the new password works, also at a standby, and that no binary log has any."""
        now = self.site.settings
        ours = "SELECT user FROM mysql.user WHERE user LIKE 'kingbus%' ORDER BY user"
        assert not self.behind_relay.execute(ours)
        for server in (self.primary, self.direct):
            assert server.execute(ours) == ((now.relay.name,), (SNAPSHOT_USER,))
            server.connect(user=now.relay.name, password=now.relay.password.reveal()).close()
            for old in self._earlier:
                with pytest.raises(pymysql.OperationalError, match="Access denied"):
                    server.connect(user=old.relay.name, password=old.relay.password.reveal())
        accounts = [account for each in (*self._earlier, now) for account in (each.relay, each.admin)]
        passwords = [ADMIN_PASSWORD, self.login["password"], *(each.password.reveal() for each in accounts)]
        passwords.append((self.site.folder / SNAPSHOT_PASSWORD_FILE).read_text().strip())
        for server in (self.primary, self.direct, self.behind_relay):
            log = b"".join(server.binlog_path(name).read_bytes() for name in server.binlog_files())
            assert server is self.behind_relay or now.relay.name.encode() in log
            assert not [each for each in passwords if each.encode() in log]
            # The test does not know the passwords of interim accounts.
            assert not re.findall(rb"(?i)IDENTIFIED (?:WITH \S+ )?BY '|PASSWORD ?\('", log)


def test_five_commands_lead_to_a_stream_that_outlives_a_machine_and_the_secrets(world: World) -> None:
    journey = Journey(world, "mysql-8.0", has_gtids=False)
    with journey.streaming(PYTHON):
        journey.replace_the_connectors_node()
        journey.change_secrets()


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("connector", "release", "mode"),
    [
        (DEBEZIUM, "mysql-8.0", "gtid"),
        (DEBEZIUM, "mysql-8.0", "position"),
        (PYTHON, MARIADB, "gtid"),
        (PYTHON, "mysql-5.7", "position"),
    ],
)
def test_connector_misses_no_row_while_machines_and_secrets_change(
    world: World, connector: str, release: str, mode: str
) -> None:
    if connector == DEBEZIUM:
        try:
            toolchains.java_program("debezium", "DebeziumReader")
        except toolchains.UnreachableError as error:
            lacks(f"Debezium cannot be built: {error}")
    journey = Journey(world, release, has_gtids=mode == "gtid")
    with journey.streaming(connector):
        journey.replace_the_connectors_node()
        journey.add_a_node_and_retire_the_connectors()
        journey.change_secrets()
        journey.change_secrets(*RENEWAL_STEPS)


@pytest.mark.thorough
@pytest.mark.parametrize("flavor", ["mariadb", "modern"])
def test_relay_before_own_servers_goes_on_to_a_failover_that_loses_no_confirmed_row(world: World, flavor: str) -> None:
    scene = SetupScene(world, getattr(servers, flavor)())
    site = RelaySite(world, scene.primary, servers.ADMIN_USER, servers.ADMIN_PASSWORD)
    db2, db3 = map(address_of, scene.replicas)
    with scene.application(scene.primary):
        site.set_up()
        update, files = f"kingbus setup update --as {servers.ADMIN_USER}", sorted(site.folder.iterdir())
        site.run(f"{update} --until failover --add {db2}")
        assert "--until relay" in site.run(f"{update} --remove {db2}")
        site.run(f"{update} --add {db2}")
        assert "Relay: ready" in site.follow(f"{update} --until relay")
        assert sorted(site.folder.iterdir()) == files
        assert [len(each) for each in site.services.values()] == [1, 1, 1]
        assert {each.replica_status()["Source_Port"] for each in scene.replicas} == {scene.primary.port}
        said = site.follow(*site.from_page("Going on to automatic failover", db2=db2, db3=db3))
        assert "Automatic failover: ready" in said
        assert f"create the account kingbus_relay at {address_of(scene.primary)}" not in said
        assert (site.folder / "haproxy.cfg").exists()
        assert "too late" in site.run(f"{update} --until relay", status=1)
        scene.await_commits()
        scene.primary.kill9()
    (new,) = wait_for(
        lambda: [each for each in scene.replicas if not each.value("SELECT @@read_only")], what="a failover", seconds=90
    )
    with scene.application(new):
        scene.await_commits()
    scene.check(new, [each for each in scene.replicas if each is not new])


def test_prepare_for_failover_refuses_a_managed_primary_and_names_the_option(world: World) -> None:
    primary = start_managed(world, servers.release("mysql-8.0"), "db", 1, has_gtids=False)
    site = RelaySite(world, primary)
    said = site.run(site.from_page("The five commands")[0].replace(" --until relay", ""), status=1)
    assert ("--until relay" in said, said.count("kingbus: ")) == (True, 1), said
    assert not site.folder.exists()
    assert not primary.execute("SELECT user FROM mysql.user WHERE user LIKE 'kingbus%'")
