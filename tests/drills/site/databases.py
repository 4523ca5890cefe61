"""Set up and query the database server of a machine, which is MariaDB or MySQL."""

import re
import shlex
from collections.abc import Iterable

import pymysql

from tests.drills.site.machines import CommandError, Machine
from tests.support.waiting import wait_for

MYSQL_DIRECTORY = "/opt/mysql"
"""Where the machines see MySQL, of which Debian has no package."""
_MYSQL_UNIT = f"""\
[Unit]
After=network-online.target
Wants=network-online.target

[Service]
User=mysql
ExecStart={MYSQL_DIRECTORY}/bin/mysqld --defaults-file=/etc/mysqld.cnf
RuntimeDirectory=mysqld
TimeoutSec=0
# As in MySQL's own unit: after a CLONE, the server exits with 16 in order to be restarted.
Environment=MYSQLD_PARENT_PID=1
Restart=on-failure
RestartForceExitStatus=16

[Install]
WantedBy=multi-user.target
"""


class Database:
    """A server whose `server_id` is its machine's number, which a replacement keeps."""

    unit: str
    _client: str
    _settings_file: str
    _flavor_settings: tuple[str, ...]

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.address = f"{machine.name}:3306"

    def install(self, *, is_source: bool) -> None:
        """Set only what replication needs, and start the server now and at every boot."""
        self.machine.write(self._settings_file, "[mysqld]\n")
        self.add_settings([*self._flavor_settings, f"server_id = {self.machine.number}"])
        if is_source:
            self.add_settings(["log_bin = binlog"])
        self._initialize()
        self.machine.run(f"systemctl enable --now {self.unit}")
        self.wait_for_login()

    def restart(self) -> None:
        self.machine.run(f"systemctl restart {self.unit}")
        self.wait_for_login()

    def add_settings(self, lines: Iterable[str]) -> None:
        with self.machine.path(self._settings_file).open("a") as file:
            file.writelines(f"{line}\n" for line in lines)

    def remove_settings(self, *beginnings: str) -> None:
        self.machine.run("rm -f /etc/mysql/*/zz-kingbus-after.cnf")
        file = self.machine.path(self._settings_file)
        lines = file.read_text().splitlines(keepends=True)
        kept = [line for line in lines if not re.sub("^loose.", "", line).startswith(beginnings)]
        file.write_text("".join(kept))

    def wait_for_login(self) -> None:
        wait_for(
            lambda: self.query("SELECT 1"),
            what=f"a login at {self.address}",
            seconds=60,
            every=0.5,
            tolerate=(CommandError,),
        )

    def execute(self, statements: str) -> str:
        """Run statements as the server's root, and record them in the drill's log."""
        return self.machine.run(f"{self._client} --execute {shlex.quote(statements)}")

    def query(self, statement: str) -> list[str]:
        """Return the rows of a query, each with tabs between its values."""
        command = f"{self._client} --skip-column-names --execute {shlex.quote(statement)}"
        return self.machine.run(command, is_logged=False).splitlines()

    def accepts(self, user: str, password: str) -> bool:
        try:
            pymysql.connect(host=self.machine.host, user=user, password=password).close()
        except pymysql.OperationalError as error:
            if error.args[0] != pymysql.constants.ER.ACCESS_DENIED_ERROR:
                raise
            return False
        return True

    def replicate_from(self, source: Database, password: str) -> None:
        """Make the empty server an ordinary replica, as a site has them before it gets kingbus."""
        raise NotImplementedError

    def _initialize(self) -> None:
        """Do what the installation of the server's package does."""
        raise NotImplementedError


class MariaDB(Database):
    """Debian's package, with its own unit and option files."""

    unit = "mariadb"
    _client = "mariadb"
    _settings_file = "/etc/mysql/mariadb.conf.d/90-site.cnf"
    _flavor_settings = ("bind_address = 0.0.0.0",)

    def replicate_from(self, source: Database, password: str) -> None:
        self.execute(
            f"CHANGE MASTER TO MASTER_HOST='{source.machine.name}', MASTER_USER='repl',"
            f" MASTER_PASSWORD='{password}', MASTER_USE_GTID=slave_pos; START SLAVE"
        )

    def _initialize(self) -> None:
        # As the package does. While the socket listens, any connection starts the server.
        self.machine.run("systemctl enable --now mariadb.socket")


class MySQL(Database):
    """MySQL 8.4 from the cache, with a unit like that of MySQL's own packages."""

    unit = "mysql"
    _client = f"{MYSQL_DIRECTORY}/bin/mysql --no-defaults --socket=/run/mysqld/mysqld.sock -u root"
    _settings_file = "/etc/mysqld.cnf"
    _flavor_settings = (
        f"basedir = {MYSQL_DIRECTORY}",
        "datadir = /var/lib/mysqld",
        "socket = /run/mysqld/mysqld.sock",
        "mysqlx = OFF",
    )

    def replicate_from(self, source: Database, password: str) -> None:
        self.execute(
            f"CHANGE REPLICATION SOURCE TO SOURCE_HOST='{source.machine.name}', SOURCE_USER='repl',"
            f" SOURCE_PASSWORD='{password}', SOURCE_SSL=1; START REPLICA"
        )

    def _initialize(self) -> None:
        self.machine.write(f"/etc/systemd/system/{self.unit}.service", _MYSQL_UNIT)
        server = f"{MYSQL_DIRECTORY}/bin/mysqld --defaults-file={self._settings_file}"
        self.machine.run(f"{server} --initialize-insecure --user=mysql")


FLAVORS = {"mariadb": MariaDB, "mysql": MySQL}
