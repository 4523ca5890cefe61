"""A connector that takes a snapshot and follows the log, and is restarted whenever it ends."""

import functools
import shlex
from collections.abc import Callable, Mapping
from pathlib import Path

from tests.drills.cdc.copies import TABLES, Copy
from tests.drills.clients import settings, toolchains
from tests.drills.clients.attached import Attached
from tests.support import installations, servers
from tests.support.proxy import Proxy

COMMANDS: dict[str, Callable[[], list[str]]] = {
    "pymysqlreplication": toolchains.python_reader,
    "go-mysql-canal": toolchains.go_reader,
    "debezium": functools.partial(toolchains.java_program, "debezium", "DebeziumReader"),
    # The connector replaces classes of Debezium, and has stand-ins for some of Flink's.
    "flink-cdc": functools.partial(
        toolchains.java_program, "flink", "FlinkReader", "flink-connector-*", "flink-*-2.2.0.jar"
    ),
    "maxwell-gtid": functools.partial(toolchains.java_program, "maxwell", "MaxwellReader"),
    "maxwell-position": functools.partial(toolchains.java_program, "maxwell", "MaxwellReader"),
}
EXACTLY_ONCE = frozenset({"flink-cdc"})
RESTARTS_MAX = 15


class Consumer(Attached):
    """It knows one address, its door, which leads to a node."""

    def __init__(self, name: str, door: Proxy, given: Mapping[str, object], directory: Path) -> None:
        """Nothing is started before the context is entered. `given` has at least the login."""
        mysqldump = directory / f"{name}-mysqldump"
        mysqldump.write_text(f'#!/bin/sh\nexec {shlex.join(installations.tool("mysqldump"))} "$@"\n')
        mysqldump.chmod(0o755)
        options = {"host": door.host, "port": door.port, "server-id": door.port, **settings.read_options(name), **given}
        options |= {"mode": "snapshot", "client": "canal", "mysqldump": mysqldump}
        options["flink.scan.incremental.snapshot.chunk.size"] = 1000
        super().__init__(name, COMMANDS[name](), options, directory)
        self.name = name
        self.door = door
        self.restarts = 0

    def supervise(self) -> None:
        """If it has ended, start it at its last position, or anew if it has none."""
        assert self._process is not None
        if self._process.poll() is None:
            return
        self.restarts += 1
        assert self.restarts <= RESTARTS_MAX, f"{self.name} keeps ending: {self._last_words()}"
        self._end()
        if places := self.places():
            self.restart(mode="position", file=places[-1][0], position=places[-1][1])
        else:
            self.restart()

    def kill(self) -> None:
        """SIGKILL; `supervise` starts it again."""
        assert self._process is not None
        self._process.kill()
        self._process.wait()

    def has(self, mark: str) -> bool:
        """Whether it has reported the row with this text."""
        with self._lock:
            assert not self._fault, self._fault
            return self._reading.has(mark)

    def count_changes(self) -> int:
        """How many rows it has reported."""
        with self._lock:
            return self._reading.counts.total()

    def has_logged(self, text: str) -> bool:
        """Whether its log has this text."""
        return text in self._log.read_text(errors="replace")

    def places(self) -> list[tuple[str, int]]:
        """Its checkpoints; none if it stores its own."""
        with self._lock:
            return [each.place for each in self._reading.transactions if each.place[0]]

    def copy(self) -> Copy:
        """Its tables now."""
        with self._lock:
            whole = [each for each in self._reading.transactions if each.is_whole]
            return Copy(change for each in whole for change in each.changes)


class Maxwell(Consumer):
    """It keeps its checkpoints in the server `state`, and takes a snapshot only on request."""

    def __init__(
        self, name: str, door: Proxy, given: Mapping[str, object], directory: Path, state: servers.MySQLServer
    ) -> None:
        """Nothing is started before the context is entered."""
        self._state = state
        self._database = f"maxwell_{door.port}"
        own = {
            "host": state.host,
            "port": state.port,
            "user": servers.ADMIN_USER,
            "password": servers.ADMIN_PASSWORD,
            "schema_database": self._database,
            "gtid_mode": str(name == "maxwell-gtid").lower(),
        }
        options = {f"maxwell.{key}": value for key, value in own.items()}
        super().__init__(name, door, {**given, **options}, directory)

    def is_streaming(self) -> bool:
        """Whether it has created its own tables and begun its dump."""
        return self.has_logged("Binlog connected")

    def bootstrap(self) -> None:
        """Request a snapshot of every table."""
        for table in TABLES:
            self._state.execute(
                f"INSERT INTO {self._database}.bootstrap (database_name, table_name) VALUES (%s, %s)", *table.split(".")
            )

    def is_bootstrapped(self) -> bool:
        """Whether those snapshots are complete."""
        return bool(self._state.value(f"SELECT MIN(is_complete) FROM {self._database}.bootstrap"))

    def stored_file(self) -> str:
        """The file of its checkpoint."""
        return str(self._state.value(f"SELECT binlog_file FROM {self._database}.positions"))
