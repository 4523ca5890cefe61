"""A site whose servers can lose their last writes, be wiped and seeded, or yield to a stranger."""

import contextlib
import shutil
import signal
import subprocess
from collections.abc import Iterator

from kingbus.failover.shared import rights
from tests.drills.guard.sites import OPERATOR, SERVERS, Site
from tests.support.privileges import create_user
from tests.support.servers import MySQLServer


class InstanceSite(Site):
    """Its replicas are seeded, and its guards take the candidates from the record."""

    _CANDIDATES = ()
    _ROUTED_WRITERS = 1
    _WRITE_EVERY = 0.15
    _RIGHTS = Site._RIGHTS + rights.REQUIRED_SEED_PRIVILEGES + rights.OPTIONAL_SEED_PRIVILEGES
    _SERVER_SETTINGS = (
        "innodb_buffer_pool_size=16M",
        "loose_innodb_redo_log_capacity=8M",
        "loose_innodb_log_file_size=8M",
    )

    def _make_replicas(self) -> None:
        for name in SERVERS[1:]:
            self._admit_operator(self.servers[name])
            self.seed(name)

    def _admit_operator(self, server: MySQLServer) -> None:
        """Create the login at an empty server, even if that has started with super_read_only."""
        is_locked = self.flavor != "mariadb" and server.value("SELECT @@GLOBAL.super_read_only")
        if is_locked:
            server.execute("SET GLOBAL super_read_only = OFF")
        create_user(server, OPERATOR, self._RIGHTS)
        if is_locked:
            server.execute("SET GLOBAL super_read_only = ON")

    def _proxy_file(self) -> str:
        """With fewer checks, which would be most of the nodes' work."""
        text = super()._proxy_file()
        return text.replace(" inter 300ms", " inter 1s").replace(" inter 2s", " inter 3s")

    def candidate(self) -> str:
        """The first replica of the record, which a guard prefers."""
        entries = self.instances(compare=False)
        return next(name for name, entry in entries.items() if entry["role"] == "replica")

    def primaries(self) -> list[str]:
        node = self.cluster.running[0]
        return [
            name
            for name, server in self.servers.items()
            if node.request("GET", f"/primary/{server.host}:{server.port}").status == 200
        ]

    def start(self, name: str, *, as_source: bool) -> None:
        """Start a server with the configuration file of a source, or that of a replica."""
        self.configure(name, is_writable=as_source, has_semi_sync=as_source)
        self.servers[name].start()
        self.note(f"started {name}")

    def seed(self, name: str, *options: str) -> None:
        self.seed_with(name, "--as", OPERATOR, *options)

    @contextlib.contextmanager
    def losing_writes(self, name: str) -> Iterator[None]:
        """What the server writes from now on never reaches its disk. The body must kill it."""
        server, disk = self.servers[name], self.directory / "disk"
        self.signal(name, signal.SIGSTOP)
        subprocess.run(["cp", "--archive", server.directory, disk], check=True)
        self.signal(name, signal.SIGCONT)
        yield
        server.log.replace(disk / server.log.name)
        shutil.rmtree(server.directory)
        disk.rename(server.directory)

    def wipe(self, name: str, *, keeps_identity: bool) -> None:
        """Start an empty server in place of a dead one."""
        old = self.servers[name]
        kept = [old.log, *old.data_dir.glob("auto.cnf")] if keeps_identity else [old.log]
        files = {path: path.read_bytes() for path in kept}
        shutil.rmtree(old.directory)
        server_id = old.server_id if keeps_identity else old.server_id + len(SERVERS)
        self.servers[name] = self._make_server(name, old.directory, server_id)
        for path, content in files.items():
            path.write_bytes(content)
        self.start(name, as_source=False)
        self._admit_operator(self.servers[name])

    @contextlib.contextmanager
    def stranger_at(self, name: str) -> Iterator[MySQLServer]:
        """A writable server with other data and the same logins, at the address of a dead one."""
        stranger = self._make_server(name, self.directory / "stranger", 99_999)
        stranger.set_extra(["bind_address=0.0.0.0", "skip_name_resolve", *self._SERVER_SETTINGS])
        with stranger:
            self.note(f"a stranger is at {name}")
            stranger.execute("CREATE DATABASE payroll")
            stranger.execute("CREATE TABLE payroll.staff (id INT PRIMARY KEY)")
            stranger.execute("INSERT INTO payroll.staff VALUES (1), (2)")
            create_user(stranger, OPERATOR, self._RIGHTS)
            yield stranger
        shutil.rmtree(stranger.directory)
