"""A connector that takes a snapshot and follows the log, and is restarted whenever it ends."""

import functools
import shlex
from collections.abc import Callable, Mapping
from pathlib import Path

from tests.clients import toolchains
from tests.clients.attached import Attached
from tests.clients.copies import Copy
from tests.support import installations
from tests.support.proxy import Proxy

COMMANDS: dict[str, Callable[[], list[str]]] = {
    "pymysqlreplication": toolchains.python_reader,
    "go-mysql-canal": toolchains.go_reader,
    "debezium": functools.partial(toolchains.java_program, "debezium", "DebeziumReader"),
}
RESTARTS_MAX = 15


class Consumer(Attached):
    """It knows one address, its door, which leads to a node."""

    def __init__(
        self, name: str, door: Proxy, login: Mapping[str, object], directory: Path
    ) -> None:
        """Nothing is started before the context is entered."""
        mysqldump = directory / f"{name}-mysqldump"
        mysqldump.write_text(
            f'#!/bin/sh\nexec {shlex.join(installations.tool("mysqldump"))} "$@"\n'
        )
        mysqldump.chmod(0o755)
        options = {"host": door.host, "port": door.port, "server-id": door.port, **login}
        options |= {"mode": "snapshot", "client": "canal", "mysqldump": mysqldump}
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

    def places(self) -> list[tuple[str, int]]:
        """Its checkpoints; none of Debezium, which stores its own."""
        with self._lock:
            return [each.place for each in self._reading.transactions if each.place[0]]

    def copy(self) -> Copy:
        """Its tables now."""
        with self._lock:
            whole = [each for each in self._reading.transactions if each.is_whole]
            return Copy(change for each in whole for change in each.changes)
