"""An upgrade of members whose files change meanwhile; see `scripts/drill upgrade --help`."""

import contextlib
import functools
import itertools
import subprocess
from collections.abc import Callable, Iterable

import pymysql

from kingbus.base.security.secrets import ClusterKeyring
from tests.drills.upgrade.releases import Installed
from tests.drills.upgrade.rolling import upgrade_member
from tests.drills.upgrade.sites import Application, address, create_application_user, lead
from tests.support import installations, workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode
from tests.support.processes import THIS_TREE
from tests.support.scenes.replicas import assert_equal, attach
from tests.support.scenes.semi_sync import held
from tests.support.servers import REPLICATION_PASSWORD, REPLICATION_USER
from tests.support.waiting import wait_for
from tests.support.world import World

_USER = "cdc"


class FileUpgrade:
    """It raises the first violation."""

    def __init__(self, world: World, commit: str, say: Callable[[str], None]) -> None:
        self.violations: list[str] = []
        self._say = say
        installed = Installed(commit, world.directory / "installed")
        self._released = installed.version()
        say(
            f"{commit} is installed from git, as {self._released}, and takes its source, listeners and users from files"
        )
        self._passwords = (f"password-{number}" for number in itertools.count(1))
        self._source = source = world.server(installations.modern(), "source", server_id=1)
        workload.make_tables(source)
        create_application_user(source)
        ClusterKeyring.generate_random_key().store(key := world.directory / "cluster.key")
        settings = {"election-timeout": "3s", "cluster-key-file": str(key), "tls": {"peer": {"mode": "required"}}}
        self._cluster = KingbusCluster(world.directory / "nodes", settings=settings, program=installed.program)
        world.started.append(self._cluster)
        self._source_password, self._user_password = REPLICATION_PASSWORD, next(self._passwords)
        self._source_keys: dict[str, object] = {"addr": address(source), "user": REPLICATION_USER}
        self._server_ids = itertools.count(701)
        for node in self._cluster:
            self._configure(node)
        self._cluster.start()
        self._replica = attach(world, installations.modern(), self._cluster.nodes[2], server_id=2)
        self._application = Application(source)

    def run(self) -> None:
        first, second, third = self._cluster
        with self._application:
            self._wait_relayed()
            for node in (first, second):
                self._upgrade(node)
            for leader in (third, second):
                self._lead(leader)
                self._try_changes()
            self._upgrade(third)
            self._say("all upgraded:")
            self._try_changes()
        self._check_data()

    def _kingbus(self, *words: str) -> subprocess.CompletedProcess[str]:
        return self._cluster.nodes[0].command(*words, seconds=180)

    def _lead(self, node: KingbusNode) -> None:
        lead(self._cluster, node)
        self._say(f"one member runs the release, and the leader {node.status()['version']}:")

    # The files.

    def _configure(self, node: KingbusNode) -> None:
        source = self._source_keys | {"password-file": _write_password(node, "source", self._source_password)}
        server = {"addr": node.listen_address, "user": LISTENER_USER}
        server["password-file"] = _write_password(node, "server", LISTENER_PASSWORD)
        node.configure(source=source, server=server)
        file = _write_password(node, _USER, self._user_password)
        node.configure(apply_changes=True, users=[{"name": _USER, "role": "replication", "password-file": file}])
        node.write_config()

    def _configure_all(self) -> None:
        for node in self._cluster:
            self._configure(node)

    def _upgrade(self, node: KingbusNode) -> None:
        version = upgrade_member(self._cluster, node, THIS_TREE, run=self._kingbus, released=self._released)
        self._wait_relayed()
        self._say(f"{node.name} runs {version}")

    # The source.

    def _change_source_password(self, *, retains_old: bool) -> None:
        self._source_password = next(self._passwords)
        retain = " RETAIN CURRENT PASSWORD" if retains_old else ""
        self._alter_account(f"IDENTIFIED BY '{self._source_password}'{retain}")
        self._configure_all()

    def _alter_account(self, clause: str) -> None:
        for statement in ("SET sql_log_bin = 0", f"ALTER USER {REPLICATION_USER} {clause}", "SET sql_log_bin = 1"):
            self._source.execute(statement)

    def _make_relay_log_in(self) -> None:
        """End the relay's sessions, and wait until it pulls again, which it can only with the newest password."""
        self._alter_account("DISCARD OLD PASSWORD")
        query = "SELECT id FROM information_schema.processlist WHERE user = %s"
        sessions = self._source.execute(query, REPLICATION_USER)
        assert sessions, "the relay has no session at the source"
        for (session,) in sessions:
            with contextlib.suppress(pymysql.OperationalError):  # It may have ended meanwhile.
                self._source.execute(f"KILL {session}")
        self._wait_relayed()

    def _wait_relayed(self) -> None:
        self._application.wait_for_more()
        executed = self._source.gtid_executed()
        self._cluster.wait_for_gtids(executed, self._source, seconds=120)
        self._replica.wait_for_gtids(executed)
        assert self._cluster.running == self._cluster.nodes, self._cluster.logs()
        with self._application.pause:
            self._cluster.wait_equal()

    # The changes.

    def _try_changes(self) -> None:
        self._try_listener_password()
        self._try_reload()
        self._try_lockout()
        self._try_keys()
        self._try_joining()

    def _try_listener_password(self) -> None:
        node = self._cluster.nodes[0]
        for password in (next(self._passwords), LISTENER_PASSWORD):
            _write_password(node, "server", password)
            _wait_for_login([node], LISTENER_USER, password)
        self._wait_relayed()
        self._say("  works    a changed server.password-file")

    def _try_reload(self) -> None:
        self._change_source_password(retains_old=True)
        done = self._kingbus("config", "reload")
        assert done.returncode == 0, done.stdout + done.stderr
        self._make_relay_log_in()
        self._say("  works    a changed source.password-file, with `config reload`")

    def _try_lockout(self) -> None:
        self._change_source_password(retains_old=False)
        self._make_relay_log_in()
        self._say("  works    a changed source.password-file, once the source refuses the stored password")

    def _try_joining(self) -> None:
        """Start a fourth node that only its file lists, and remove it again."""
        cluster, names = self._cluster, [each.name for each in self._cluster]
        node = cluster.newcomer(f"extra{len(cluster.gone)}")
        node.use(THIS_TREE)
        node.configure(initial_cluster=",".join(f"{each.name}={each.peer_url}" for each in cluster))
        self._configure(node)
        node.launch()

        def is_listed() -> bool:
            return node.name in {each["name"] for each in cluster.nodes[0].get("/members")}

        wait_for(is_listed, what=f"the addition of {node.name}", seconds=120, explain=node.output)
        cluster.wait_voter(node.name, seconds=60)
        self._wait_relayed()
        done = self._kingbus("member", "keep", *names)
        assert done.returncode == 0, done.stdout + done.stderr
        cluster.wait_gone(node)
        self._say("  works    a listed node joins by itself, and `member keep` removes it")

    def _try_keys(self) -> None:
        wanted = next(self._server_ids)
        self._source_keys["server-id"], self._user_password = wanted, next(self._passwords)
        self._configure_all()
        wait_for(lambda: self._read_server_id() == wanted, what="the id", seconds=60, explain=self._cluster.logs)
        _wait_for_login(self._cluster, _USER, self._user_password)
        self._say("  works    a changed key of the source, and a user's changed password file")
        stored = self._cluster.logs(lines=10_000).count(text := "a changed password was stored in the log")
        self._change_source_password(retains_old=True)
        wait_for(lambda: self._cluster.logs(lines=10_000).count(text) > stored, what="the password", seconds=60)
        self._make_relay_log_in()
        self._say("  works    a changed source.password-file alone")

    def _read_server_id(self) -> int:
        return int(self._cluster.leader().receiver_status()["syncer_id"])

    def _check_data(self) -> None:
        confirmed = self._application.confirmed
        assert_equal(self._replica, self._source)
        assert confirmed <= held(self._replica), f"LOST: {sorted(confirmed - held(self._replica))}"
        scrubbed = self._kingbus("cluster", "scrub")
        assert scrubbed.returncode == 0, scrubbed

        def list_warnings() -> list[str]:
            return [text for node in self._cluster for text in node.status()["warnings"]]

        wait_for(lambda: not list_warnings(), what="the end of all warnings", seconds=60, explain=list_warnings)
        self._say(f"the replica has all {len(confirmed)} confirmed commits, and no member warns")


def _write_password(node: KingbusNode, name: str, password: str) -> str:
    """Write one of the node's password files if it differs, and return its path."""
    file = node.directory / f"{name}.password"
    if not file.exists() or file.read_text() != password:
        file.touch(mode=0o600)
        file.write_text(password)
    return str(file)


def _wait_for_login(nodes: Iterable[KingbusNode], user: str, password: str) -> None:
    def log_in(node: KingbusNode) -> bool:
        pymysql.connect(host=node.host, port=node.listen_port, user=user, password=password).close()
        return True

    for node in nodes:
        attempt, what = functools.partial(log_in, node), f"the login of {user} at {node.name}"
        wait_for(attempt, what=what, seconds=60, every=2, tolerate=(pymysql.OperationalError,), explain=node.output)
