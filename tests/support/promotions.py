"""A source with semi-sync and two replicas of the relay, which take over from one another."""

import contextlib
import itertools
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pymysql

from kingbus.failover.shared import rights
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.reserved_connection import reserved_connection_privilege
from tests.support import workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, run_kingbus
from tests.support.installations import MARIADB, Installation
from tests.support.privileges import create_user
from tests.support.processes import THIS_TREE, Program
from tests.support.servers import ADMIN_PASSWORD, REPLICATION_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

KILL, FREEZE, SWITCHOVER = KINDS = ("kill -9", "freeze", "switchover")
TIMEOUT = "86400000"
APPLICATION = {"user": "app", "password": "app-secret"}
PROMOTER = "promoter"
_INSERT = "INSERT INTO shop.orders (id, item) VALUES (%s, 'x')"


def reconnect(server: MySQLServer) -> None:
    """After a fence, which may have ended the test's own session."""
    with contextlib.suppress(pymysql.err.OperationalError):
        server.execute("SELECT 1")


class Application(workload.WritingThread):
    """Inserts its own numbers until the first error, and keeps those that were confirmed."""

    def __init__(self, server: MySQLServer, numbers: Iterator[int], confirmed: set[int], *, is_admin: bool) -> None:
        super().__init__()
        self._connection = server.connect(**({} if is_admin else APPLICATION))
        self._numbers = numbers
        self._confirmed = confirmed

    def _write(self) -> None:
        with contextlib.suppress(pymysql.err.Error, OSError), self._connection as connection:
            while not self._stop.wait(0.01):
                number = next(self._numbers)
                connection.cursor().execute(_INSERT, (number,))
                self._confirmed.add(number)


class Estate:
    """Only the first source is given semi-sync, so each promotion must pass it on."""

    def __init__(
        self, world: World, installation: Installation, *, nodes: int = 3, program: Program = THIS_TREE
    ) -> None:
        self._world = world
        self._installation = installation
        self._ids = itertools.count(1)
        self._numbers = itertools.count(1)
        self.is_mariadb = installation.name == MARIADB
        self.word = "master" if self.is_mariadb or installation.version < (8, 0, 26) else "source"
        self.confirmed: set[int] = set()
        self.source = self._server(())
        self.cluster = world.cluster(count=nodes, program=program)
        self._set_up_source()
        self.replicas: list[MySQLServer] = []
        for _ in range(2):
            self._add_replica()
        wait_for(
            lambda: self.cluster.leader().receiver_status().get("safety_is_stored", True),
            what="the relay to record that it has every confirmed commit",
        )

    def _server(self, extra: tuple[str, ...]) -> MySQLServer:
        number = next(self._ids)
        return self._world.server(self._installation, f"db{number}", server_id=number, extra=extra)

    def _set_up_source(self) -> None:
        source, prefix = self.source, f"rpl_semi_sync_{self.word}"
        workload.make_tables(source)
        source.execute("CREATE USER %s IDENTIFIED BY %s", *APPLICATION.values())
        source.execute("GRANT SELECT, INSERT ON shop.* TO %s", APPLICATION["user"])
        create_user(
            source,
            PROMOTER,
            rights.REQUIRED_PROMOTION_PRIVILEGES + rights.OPTIONAL_PROMOTION_PRIVILEGES,
            is_logged=True,
        )
        dialect = ReplicationSqlDialect.from_version_string(source.execute("SELECT VERSION()")[0][0])
        source.execute(f"GRANT {reserved_connection_privilege(dialect)} ON *.* TO {REPLICATION_USER}")
        if not self.is_mariadb:
            source.execute(f"INSTALL PLUGIN {prefix} SONAME 'semisync_{self.word}.so'")
        source.execute(f"SET GLOBAL {prefix}_timeout = {TIMEOUT}")
        source.execute(f"SET GLOBAL {prefix}_wait_point = AFTER_SYNC")
        source.execute(f"SET GLOBAL {prefix}_enabled = ON")
        flavor = "mariadb" if self.is_mariadb else "mysql"
        self.cluster.start_receiver(source, semi_sync=True, flavor=flavor)
        self.cluster.start_listeners()
        wait_for(
            lambda: self.cluster.leader().get("/binlog/syncer/status")["source_semi_sync"],
            what="the relay to know the settings that it must pass on",
        )

    def _add_replica(self) -> None:
        self.attach(self._server(("read_only=ON" if self.is_mariadb else "super_read_only=ON",)))

    def attach(self, server: MySQLServer) -> None:
        """Make it a replica of the relay."""
        node = self.cluster.followers()[-1] if len(self.cluster.nodes) > 1 else self.cluster.leader()
        if self.is_mariadb:
            server.execute("SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")
        server.change_source(host="127.0.0.1", port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD)
        server.start_replica()
        self.replicas.append(server)

    # -- the command ------------------------------------------------------------------------

    def words(self, new: MySQLServer, *more: str, user: str = PROMOTER) -> list[str]:
        return ["source", "failover", "--to", f"{new.host}:{new.port}", "--as", user, *more]

    def environment(self) -> dict[str, str]:
        admin = self.cluster.running[0].admin_url
        return {"KINGBUS_ADMIN": admin, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}

    def promote(self, new: MySQLServer, *more: str, user: str = PROMOTER) -> subprocess.CompletedProcess[str]:
        words = self.words(new, *more, user=user)
        return run_kingbus(*words, environment=self.environment(), seconds=200)

    def promotion_state(self) -> str:
        return str(self.cluster.leader().receiver_status()["promotion"]["state"])

    def lasting_state(self, server: MySQLServer) -> dict[str, object]:
        """What a promotion may change at a server, also for the time after a restart."""
        names = ["read_only", "super_read_only", "tx_read_only", "event_scheduler"]
        names.append(f"rpl_semi_sync_{self.word}_enabled")
        found = dict(server.execute("SHOW GLOBAL VARIABLES WHERE Variable_name IN %s", names))
        if self.is_mariadb or server.is_old:
            return found
        persisted = server.execute("SELECT * FROM performance_schema.persisted_variables")
        return found | {"persisted": dict(persisted)}

    # -- a round ----------------------------------------------------------------------------

    @contextlib.contextmanager
    def writing(self, *, is_admin: bool = False) -> Iterator[None]:
        """Four applications write to the present source."""
        with contextlib.ExitStack() as stack:
            wanted = len(self.confirmed) + 40
            for _ in range(4):
                stack.enter_context(Application(self.source, self._numbers, self.confirmed, is_admin=is_admin))
            wait_for(lambda: len(self.confirmed) >= wanted, what="commits to be confirmed")
            yield

    def write(self, server: MySQLServer) -> bool:
        """Whether an application can commit there."""
        try:
            with server.connect(**APPLICATION) as connection:
                return self._commit(connection)
        except pymysql.err.OperationalError:
            return False

    def _commit(self, connection: pymysql.Connection) -> bool:
        number = next(self._numbers)
        try:
            connection.cursor().execute(_INSERT, (number,))
        except pymysql.err.OperationalError:
            return False
        self.confirmed.add(number)
        return True

    def round(self, kind: str, *, is_admin: bool = False) -> tuple[float, str]:
        """Lose or leave the source under writes, promote a replica, and check everything.

        Returns the seconds from the command to the first write, and what the command printed.
        """
        old, new = self.source, self.replicas[0]
        self.check()
        # One connection, because a login for each attempt would take a processor from the others.
        waiting = new.connect(**APPLICATION)
        with waiting, self.writing(is_admin=is_admin), ThreadPoolExecutor(1) as pool:
            if kind == KILL:
                old.kill9()
            elif kind == FREEZE:
                os.kill(old.pid, signal.SIGSTOP)
            try:
                begun, running = time.monotonic(), pool.submit(self.promote, new)
                while not running.done() and not self._commit(waiting):
                    time.sleep(0.02)
                seconds, done = time.monotonic() - begun, running.result()
            finally:
                if kind == FREEZE:
                    os.kill(old.pid, signal.SIGCONT)
            assert done.returncode == 0, done
            if kind == FREEZE:  # as its note says
                again = self.promote(new)
                assert again.returncode == 0, again
            assert kind == KILL or not self.write(old)
        self.took_over(new)
        return seconds, done.stdout + done.stderr

    def took_over(self, new: MySQLServer) -> None:
        """Check the new source, and its replicas."""
        self.source = new
        self.replicas.remove(new)
        assert self.write(new)
        assert not new.replica_status(), new.replica_status()
        prefix = f"rpl_semi_sync_{self.word}"
        told = dict(new.execute("SHOW GLOBAL VARIABLES LIKE %s", f"{prefix}%"))
        settings = told[f"{prefix}_timeout"], told[f"{prefix}_wait_point"]
        assert settings == (TIMEOUT, "AFTER_SYNC"), told
        status = dict(new.execute("SHOW GLOBAL STATUS LIKE %s", f"{prefix}%"))
        assert status[f"R{prefix[1:]}_status"] == "ON", status
        assert status[f"R{prefix[1:]}_yes_tx"] != "0", status
        leader = self.cluster.leader()
        away = [each["uuid"] for each in leader.get("/cluster/status")["away"]]
        assert leader.receiver_status()["source_uuid"] not in away
        self.check()

    def check(self) -> None:
        """The source has every confirmed commit, and the replicas equal it."""
        held = {int(row[0]) for row in self.source.execute("SELECT id FROM shop.orders")}
        assert not self.confirmed - held, f"confirmed, and lost: {sorted(self.confirmed - held)}"
        for replica in self.replicas:
            replica.wait_for_gtids(self.source.gtid_executed())
            assert replica.checksums() == self.source.checksums()

    def take_back(self, old: MySQLServer) -> None:
        """A former source becomes a replica, or is rebuilt if it alone has some commits."""
        if not old.is_running:
            old.start()
            old.execute("SET GLOBAL read_only = ON")
        reconnect(old)
        ids = "SELECT id FROM shop.orders"
        if not set(old.execute(ids)) <= set(self.source.execute(ids)):
            old.kill9()
            self._add_replica()
            return
        old.execute(f"SET GLOBAL rpl_semi_sync_{self.word}_enabled = OFF")
        if self.is_mariadb:
            old.execute("SET GLOBAL tx_read_only = OFF")
        self.attach(old)
