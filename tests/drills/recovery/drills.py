"""Recovery drills: a real backup, a load, a mistake, and a restored server that must be right.

A seed decides the flavor, the kind of backup, what else happens, and which end is wanted. The tables are compared with
those that the source had at that end.
"""

import json
import random
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.recover.plan.roll_forward import find_missing_gtids
from kingbus.recover.run import rights
from tests.support import processes, servers, workload
from tests.support.backups import Backup, Moment, backed_up, cloned, copied, dumped, moment_of
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode, run_kingbus
from tests.support.installations import MYSQL_57, MYSQL_80, MYSQL_84, Installation
from tests.support.log_forms import receiver_away
from tests.support.privileges import create_user
from tests.support.servers import ADMIN_PASSWORD, MySQLServer
from tests.support.waiting import wait_for
from tests.support.workload import BurstWriter, Writer
from tests.support.world import World

RECOVER_SECONDS = 300.0
_COPY = "mysql", "copy"


@dataclass(frozen=True, slots=True, kw_only=True)
class Drill:
    """What happens. `end` is `after`, `before` or `without` the mistake."""

    flavor: str
    backup: str
    end: str
    purges: bool
    kills_leader: bool
    load: int
    fails_over: bool = False
    interrupted: str = ""
    """`command`: that is killed in the middle; `server`: the restored server, too."""
    release: str = ""
    """Another one than MySQL 9."""
    typed: bool = False
    """The plan's statements are typed, and the command is not run."""
    tls: bool = False
    """The relay lets nobody in without."""
    catches_up: bool = False
    """The load before the mistake is stored as large entries, and not as it is committed."""

    @classmethod
    def of(cls, seed: int) -> Drill:
        """Whatever the seed says."""
        draw = random.Random(seed)
        flavor = draw.choice(("mysql", "mysql", "mariadb"))
        kinds = ("dump", "copy", "backup") if flavor == "mariadb" else ("dump", "copy", "clone")
        backup = draw.choice(kinds)
        # The client programs are those of MySQL 9, which cannot dump all older servers.
        releases = ("", MYSQL_57, MYSQL_80, MYSQL_84) if (flavor, backup) == _COPY else ("",)
        return cls(
            flavor=flavor,
            backup=backup,
            end=draw.choice(("after", "before", "without")),
            purges=draw.random() < 0.5,
            kills_leader=draw.random() < 0.5,
            load=draw.randrange(200, 2000),
            fails_over=draw.random() < 0.3,
            interrupted=draw.choice(("", "", "command", "server")),
            release=draw.choice(releases),
            typed=draw.random() < 0.2,
            catches_up=draw.random() < 0.3,
        )

    def installation(self) -> Installation:
        """The server that it is about."""
        if self.flavor == "mariadb":
            return servers.mariadb()
        return servers.release(self.release) if self.release else servers.modern()


_BACKUPS: Mapping[str, Callable[[MySQLServer, Path], Backup]] = {
    "dump": dumped,
    "copy": copied,
    "backup": backed_up,
    "clone": cloned,
}


@dataclass(slots=True)
class Scene:
    """The source, its relay, and the moments at which the source was looked at."""

    world: World
    source: MySQLServer
    cluster: KingbusCluster
    moments: dict[str, Moment] = field(default_factory=dict)

    def write(self, count: int) -> None:
        """So many transactions by two writers, among them large ones."""
        with BurstWriter(self.source, number=1) as one, BurstWriter(self.source, number=2) as two:
            workload.large_transactions(self.source, 2)
            one.wait_for_more(count // 2)
            two.wait_for_more(count // 2)

    def fail_over(self, to: MySQLServer) -> None:
        """Its replica becomes the source."""
        written = self.source.gtid_executed()
        wait_for(lambda: to.has_executed(written), what="the replica to have everything")
        to.stop_replica()
        to.execute("RESET SLAVE ALL" if to.is_old else "RESET REPLICA ALL")
        wanted = {"to": f"{to.host}:{to.port}"}
        self.cluster.leader().ask("PUT", "/binlog/syncer/failover", wanted)
        self.source = to

    def note(self, name: str) -> None:
        """What the source has now."""
        self.moments[name] = moment_of(self.source)


def perform(world: World, drill: Drill) -> None:
    """One drill; raises AssertionError if the restored server is not as it must be."""
    scene, restored, options = prepared(world, drill)
    if drill.typed and "--backup" not in options:
        type_by_hand(plan_of(scene.cluster, restored, options), restored)
        compare(drill, scene, restored)
        return
    if drill.interrupted:
        interrupt(scene.cluster, restored, options, kills_server=drill.interrupted == "server")
    recover(scene.cluster, restored, options, kills_leader=drill.kills_leader)
    compare(drill, scene, restored)


def prepared(world: World, drill: Drill) -> tuple[Scene, MySQLServer, list[str]]:
    """Everything up to the command: what happened, the restored server, and the options."""
    scene, backup, restored = happened(world, drill)
    restored = restored or backup.restore(world, "restored", 9)
    named = ["--backup", str(backup.path)] if backup.named else []
    return scene, restored, [*end_of(drill, scene), *named]


def happened(world: World, drill: Drill) -> tuple[Scene, Backup, MySQLServer | None]:
    """The load, the backup and the mistake; a clone is a server at once."""
    installation = drill.installation()
    source = world.server(installation, "source", server_id=1)
    (world.directory / "archive").mkdir()
    cluster = world.cluster(
        archive={"to": str(world.directory / "archive")},
        tls={"server": {"mode": "required" if drill.tls else "preferred"}},
    )
    workload.make_tables(source)
    source.execute("CREATE TABLE shop.invoices (id INT PRIMARY KEY, state VARCHAR(20))")
    source.execute("INSERT INTO shop.invoices VALUES (1, 'paid')")
    cluster.start_receiver(source, flavor=drill.flavor)
    cluster.start_listeners()
    scene = Scene(world=world, source=source, cluster=cluster)

    if drill.fails_over:
        second = world.server(installation, "second", server_id=2)
        second.change_source(host=source.host, port=source.port)
        second.start_replica()
    scene.write(drill.load // 4)
    with Writer(source, number=3, pause_seconds=0.01):
        backup = _BACKUPS[drill.backup](source, world.directory)
        restored = backup.restore(world, "restored", 9) if drill.backup == "clone" else None
    with receiver_away(cluster, source) if drill.catches_up else nullcontext():
        scene.write(drill.load)
    source.execute("FLUSH BINARY LOGS")
    source.execute("INSERT INTO shop.invoices VALUES (2, 'open')")
    scene.note("before")
    source.execute("DROP TABLE shop.invoices")
    scene.note("mistake")
    if drill.fails_over:
        scene.fail_over(second)
    scene.write(drill.load)
    scene.note("after")
    scene.source.execute("FLUSH BINARY LOGS")
    scene.write(drill.load // 4)
    written = GtidSet.parse(scene.source.gtid_executed())
    for node in cluster.running:
        wait_for(
            partial(_has, node, written),
            what=f"{node.name} to have what was written",
            seconds=60,
            explain=node.receiver_status,
        )
    if drill.purges:
        _purge(cluster)

    return scene, backup, restored


def _has(node: KingbusNode, gtids: GtidSet) -> bool:
    return not find_missing_gtids(GtidSet.parse(node.status()["executed_gtid_set"]), gtids)


def end_of(drill: Drill, scene: Scene) -> list[str]:
    """The end as options of the command."""
    mistake, after = scene.moments["mistake"].gtid, scene.moments["after"].gtid
    if drill.end == "before":
        return ["--before", mistake]
    return ["--after", after] + (["--without", mistake] if drill.end == "without" else [])


def _purge(cluster: KingbusCluster) -> None:
    """All closed files are in the archive, and only there."""
    leader = cluster.leader()
    files = [row["name"] for row in leader.get("/binlog/files")]
    wait_for(
        lambda: leader.get("/archive")["files"] >= len(files) - 1,
        what="the files to be archived",
        seconds=60,
        explain=lambda: leader.get("/archive"),
    )
    leader.ask("POST", "/binlog/purge", {"to": files[-1]})


def _begun(cluster: KingbusCluster, restored: MySQLServer, options: Sequence[str]) -> subprocess.Popen[bytes]:
    """The running command."""
    user = create_user(restored, "restorer", rights.REQUIRED_RECOVERY_PRIVILEGES + rights.OPTIONAL_RECOVERY_PRIVILEGES)
    target = f"mysql://{user}@127.0.0.1:{restored.port}"
    return processes.start_kingbus(
        ["recover", "run", "--target", target, *options],
        log=restored.directory / "recover.log",
        environment={"KINGBUS_ADMIN": cluster.followers()[0].admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD},
    )


def _wait_attached(restored: MySQLServer, process: subprocess.Popen[bytes]) -> None:
    wait_for(
        lambda: bool(restored.replica_status()) or process.poll() is not None,
        what="the restored server to be attached",
        seconds=60,
    )


def interrupt(
    cluster: KingbusCluster,
    restored: MySQLServer,
    options: Sequence[str],
    *,
    kills_server: bool = False,
    until: Callable[[], bool] = lambda: True,
) -> None:
    """Begin a recovery, and kill the command in the middle, and perhaps the server."""
    process = _begun(cluster, restored, options)
    _wait_attached(restored, process)
    wait_for(until, what="the middle of the recovery", seconds=60)
    processes.kill(process)
    if kills_server:
        restored.kill9()
        restored.start()


def recover(
    cluster: KingbusCluster, restored: MySQLServer, options: Sequence[str], *, kills_leader: bool = False
) -> str:
    """Run the command to its end; what it printed. The leader may be killed in the middle."""
    leader = cluster.leader()
    process = _begun(cluster, restored, options)
    if kills_leader:
        _wait_attached(restored, process)
        leader.kill9()
        leader.start()
    status = process.wait(RECOVER_SECONDS)
    told = processes.tail(restored.directory / "recover.log")
    assert status == 0, told
    return told


def plan_of(cluster: KingbusCluster, restored: MySQLServer, options: Sequence[str]) -> dict[str, Any]:
    """For what the restored server says to contain."""
    user = create_user(restored, "planner", rights.INSPECTION_PRIVILEGES)
    target = f"mysql://{user}@127.0.0.1:{restored.port}"
    done = run_kingbus(
        *("recover", "plan", "--target", target, "--json", *options),
        environment={"KINGBUS_ADMIN": cluster.followers()[0].admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD},
    )
    assert done.returncode == 0, done.stderr
    return dict(json.loads(done.stdout))


def type_by_hand(plan: Mapping[str, Any], restored: MySQLServer) -> None:
    """The plan's statements, with the user for replicas filled in."""
    for statement in plan["statements"]:
        filled = statement.replace("<user>", LISTENER_USER).replace("<password>", LISTENER_PASSWORD)
        restored.execute(filled)


def compare(drill: Drill, scene: Scene, restored: MySQLServer) -> None:
    """The restored server's tables with those of the source at that end."""
    wanted = dict(scene.moments["before" if drill.end == "before" else "after"].checksums)
    if drill.end == "without":
        wanted["shop.invoices"] = scene.moments["before"].checksums["shop.invoices"]
    found = restored.checksums()
    assert found == wanted, (found, wanted)
    assert not restored.replica_status(), "it is no longer a replica"
