"""Drill: bugs in the tasks that commits do not need."""

import os
import signal

import pytest

from tests.support.installations import Installation
from tests.support.problem_drills import Operator, drills
from tests.support.processes import THIS_TREE, Program
from tests.support.scenes.dumps import follow
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.thorough

PLACES = {
    "span noter": "relay.log.noting:EntryGroupSummaryBuilder.step",
    "journal": "admin.journal.writer:JournalWriter._of_cluster",
    "packer": "daemon.packer:PackingTask._is_due",
    "archiver": "archive.node.archiver:Archiver._note_end",
    "recoveries": "recover.node.expiry:RecoveryExpiryManager.step",
    "reload": "daemon.configured.reload:PasswordReloader.reload",
    "shared sender": "relay.replicas.dump.shared_sender:CaughtUpReplicaSender._send_heartbeats",
}
BUGS = """
import os, pkgutil

def add_bug(place):
    owner, _, name = f"kingbus.{place}".rpartition(".")
    owner = pkgutil.resolve_name(owner)
    sound = getattr(owner, name)

    def method(*arguments, **named):
        if os.path.exists(os.path.join(os.path.dirname(__file__), "broken")):
            raise KeyError("a bug")
        return sound(*arguments, **named)

    setattr(owner, name, method)
"""


@drills("task-failed")
def test_crashing_background_tasks_appear_in_status_until_they_recover(world: World, modern: Installation) -> None:
    source = world.server(modern, "source", server_id=1)
    replica = world.server(modern, "replica", server_id=2)
    bugs, archive = world.directory / "bugs", world.directory / "archive"
    bugs.mkdir()
    archive.mkdir()
    calls = "".join(f"add_bug({place!r})\n" for place in PLACES.values())
    (bugs / "sitecustomize.py").write_text(BUGS + calls)
    cluster = world.cluster(count=1, archive={"to": str(archive)})
    (node,) = cluster.nodes
    node.stop()
    node._program = Program(prefix=("env", f"PYTHONPATH={bugs}:{THIS_TREE.tree}"))
    node.start()
    cluster.start_receiver(source)
    cluster.start_listeners()
    follow(replica, node)
    replica.execute("STOP REPLICA")
    replica.execute("CHANGE REPLICATION SOURCE TO SOURCE_HEARTBEAT_PERIOD = 1")
    replica.start_replica()
    operator, unseen = Operator(node), set(PLACES)

    def all_were_seen() -> bool:
        os.kill(node.pid, signal.SIGHUP)
        texts = " ".join(each["text"] for each in operator.problems())
        unseen.difference_update({name for name in unseen if f"'{name}'" in texts})
        return not unseen

    (bugs / "broken").touch()
    wait_for(all_were_seen, what="a problem for each task", seconds=60, explain=lambda: unseen)
    operator.sees("task-failed")
    source.execute("CREATE DATABASE meanwhile")
    cluster.wait_for_gtids(source.gtid_executed(), source)

    (bugs / "broken").unlink()
    operator.sees_no_more("task-failed", seconds=120)
    archived = len(list(archive.rglob("catalogue/*.json")))
    source.execute("FLUSH BINARY LOGS")
    source.execute("CREATE DATABASE afterwards")
    replica.wait_for_gtids(source.gtid_executed())
    wait_for(lambda: len(list(archive.rglob("catalogue/*.json"))) > archived, what="another file")
