"""An estate whose former sources come back with `source rejoin`."""

import contextlib
import os
import shlex
import signal
import subprocess
from collections.abc import Iterator

import pymysql

from kingbus.failover.shared import rights
from tests.support import installations, seeds, servers
from tests.support.cluster import run_kingbus
from tests.support.installations import MARIADB, MYSQL_9
from tests.support.privileges import create_user
from tests.support.promotions import Application, Estate
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

REJOINER = "rejoiner"


def address(server: MySQLServer) -> str:
    return f"{server.host}:{server.port}"


def ask(server: MySQLServer, statement: str) -> tuple[tuple[object, ...], ...]:
    """On a new connection, because a fence may have ended the shared one."""
    with contextlib.suppress(pymysql.err.OperationalError):
        server.execute("SELECT 1")
    return server.execute(statement)


def write(server: MySQLServer, *statements: str) -> None:
    with server.connect() as connection, connection.cursor() as cursor:
        for statement in ("SET SESSION TRANSACTION READ WRITE", "USE shop", *statements):
            cursor.execute(statement)


def held(server: MySQLServer) -> object:
    """Its GTIDs, schemas and rows."""
    return ask(server, "SHOW DATABASES"), server.gtid_executed(), server.checksums()


class Pair(Estate):
    """A source and one replica of a single node, which take turns."""

    def __init__(self, world: World, name: str) -> None:
        named = {MYSQL_9: servers.modern, MARIADB: servers.mariadb}
        super().__init__(world, named[name]() if name in named else servers.release(name), nodes=1)
        self.saved = world.directory / "saved"
        self.saved.mkdir()
        self.names_listener = True
        self.prefix = f"rpl_semi_sync_{self.word}"
        needs = (
            rights.REQUIRED_REJOIN_PRIVILEGES
            + rights.OPTIONAL_REJOIN_PRIVILEGES
            + rights.REQUIRED_SEED_PRIVILEGES
            + rights.OPTIONAL_SEED_PRIVILEGES
        )
        create_user(self.source, REJOINER, needs, is_logged=True)

    def _add_replica(self) -> None:
        if not self.replicas:
            super()._add_replica()

    def run(self, *words: str, user: str = REJOINER) -> subprocess.CompletedProcess[str]:
        """A command of `kingbus source`."""
        environment = self.environment()
        return run_kingbus("source", *words, "--as", user, environment=environment, seconds=120)

    def rejoining(self, old: MySQLServer, *more: str) -> list[str]:
        """With a listener, because MySQL takes seconds to stop a channel that has a source list."""
        listener = ["--listener", f"127.0.0.1:{self.cluster.leader().listen_port}"]
        words = ["rejoin", address(old), "--save-to", str(self.saved), *more]
        return words + listener * self.names_listener

    def rejoin(self, old: MySQLServer, *more: str, user: str = REJOINER) -> subprocess.CompletedProcess[str]:
        return self.run(*self.rejoining(old, *more), user=user)

    def stray(self, *statements: str) -> MySQLServer:
        """The replica leaves the relay and commits these, in one session."""
        self.check()
        server = self.replicas.pop()
        server.stop_replica()
        server.execute("SET GLOBAL read_only = OFF")
        write(server, *statements)
        return server

    def semi_sync(self, server: MySQLServer) -> bool:
        rows = ask(server, f"SHOW GLOBAL VARIABLES LIKE '{self.prefix}_enabled'")
        return bool(rows) and rows[0][1] == "ON"

    @contextlib.contextmanager
    def unacknowledged(self) -> Iterator[None]:
        """The relay gets nothing from the source, which is to be dead or frozen at the end."""
        node = self.cluster.leader()
        os.kill(node.pid, signal.SIGSTOP)

        def is_cut_off() -> bool:
            rows = ask(self.source, "SHOW PROCESSLIST")
            dumps = [row[0] for row in rows if str(row[4]).startswith("Binlog Dump")]
            for session in dumps:
                self.source.execute(f"KILL CONNECTION {session}")
            return not dumps

        try:
            wait_for(is_cut_off, what="the relay's dump to end")
            yield
        finally:
            os.kill(node.pid, signal.SIGCONT)

    def stuck_writers(self, stack: contextlib.ExitStack, *, is_admin: bool = False) -> None:
        """Four applications begin to write, and their commits wait for semi-sync."""
        source = self.source
        for _ in range(4):
            writer = Application(source, self._numbers, self.confirmed, is_admin=is_admin)
            stack.enter_context(writer)
        wait_for(
            lambda: any("semi-sync ACK" in str(row[6]) for row in ask(source, "SHOW PROCESSLIST")),
            what="a commit to wait for semi-sync",
        )

    def replace(self, *more: str) -> MySQLServer:
        """Promote the replica. Returns the former source."""
        old, new = self.source, self.replicas[0]
        done = self.promote(new, *more)
        assert done.returncode == 0, done
        self.took_over(new)
        return old

    def rejoins(self, old: MySQLServer, *more: str, user: str = REJOINER) -> str:
        """Under writes it becomes a read-only copy without semi-sync. Returns what was printed."""
        with self.writing():
            done = self.rejoin(old, *more, user=user)
        assert done.returncode == 0, done
        self.replicas.append(old)
        self.check_replica(old)
        return done.stdout + done.stderr

    def check_replica(self, old: MySQLServer) -> None:
        assert not self.semi_sync(old)
        assert not self.write(old)
        assert self.write(self.source)
        self.check()
        assert old.gtid_executed() == self.source.gtid_executed()

    def decoded(self) -> str:
        """The saved files, as the server's own tool shows them."""
        find = installations.mariadb_tool if self.is_mariadb else installations.tool
        tool = find("mariadb-binlog" if self.is_mariadb else "mysqlbinlog")
        shown = [
            subprocess.run([*tool, "-v", "--verify-binlog-checksum", file], capture_output=True, check=False)
            for file in self.saved.glob("*.binlog")
        ]
        assert not any(each.returncode or each.stderr for each in shown), shown
        return "".join(each.stdout.decode(errors="replace") for each in shown)

    def rebuild(self, server: MySQLServer, printed: str) -> str:
        """Run the command of a refusal as it is, with a copying command in place of COMMAND."""
        words = shlex.split(printed.rpartition("kingbus instance seed ")[2])
        assert words[0] == address(server), printed
        done = seeds.seed(server, *words[1:], environment=self.environment())
        assert done.returncode == 0, done
        return done.stdout
