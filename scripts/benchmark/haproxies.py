"""Runs any number of HAProxies on one machine with a site's haproxy.cfg."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pymysql

from tests.support import installations, processes
from tests.support.promotions import APPLICATION
from tests.support.servers import MySQLServer


def with_own_ports(config: str, port: int) -> str:
    """Make a haproxy.cfg take applications at 127.0.0.1:`port`, and move its other listeners to free ports."""
    inner = set(re.findall(r"(?m)^\s*bind \S*:(\d+)", config)) - {"3306"}
    moved = {each: str(processes.free_port()) for each in inner}
    config = re.sub(r"(:|\bport )(\d+)\b", lambda found: found[1] + moved.get(found[2], found[2]), config)
    config, count = re.subn(r"(?m)^(\s*bind) \S*:3306\b", rf"\1 127.0.0.1:{port}", config)
    assert count == 1, f"haproxy.cfg binds port 3306 {count} times"
    return config


class HAProxies:
    """The proxies of one site. Their copies of `config`, and their log, go into `directory`."""

    def __init__(self, config: Path, directory: Path) -> None:
        self.log = directory / "haproxy.log"
        self._config = config
        self._directory = directory
        self._by_port: dict[int, processes.Process] = {}

    @property
    def ports(self) -> list[int]:
        return list(self._by_port)

    @property
    def pids(self) -> list[int]:
        return [each.pid for each in self._by_port.values()]

    def resize(self, count: int) -> None:
        """Start or kill proxies until there are `count`, without waiting for new ones to listen."""
        while len(self._by_port) > count:
            processes.kill(self._by_port.popitem()[1])
        while len(self._by_port) < count:
            port = processes.free_port()
            file = self._directory / f"haproxy-{port}.cfg"
            file.write_text(with_own_ports(self._config.read_text(), port))
            self._by_port[port] = processes.start([*installations.haproxy(), "-db", "-f", str(file)], log=self.log)

    def count_reaching(self, server: MySQLServer) -> int:
        """Count the proxies through which a new session gets to `server`."""
        assert all(each.poll() is None for each in self._by_port.values()), "an HAProxy has ended"
        with ThreadPoolExecutor(20) as pool:
            return sum(pool.map(lambda port: _reaches(port, server), self._by_port))


def _reaches(port: int, server: MySQLServer) -> bool:
    with (
        suppress(pymysql.err.Error, OSError),
        server.connect(**APPLICATION, host="127.0.0.1", port=port, read_timeout=5) as connection,
        connection.cursor() as cursor,
    ):
        cursor.execute("SELECT @@port")
        return bool(cursor.fetchone() == (server.port,))
    return False
