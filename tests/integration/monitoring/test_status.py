"""One look at the cluster, from any node: replicas that go away and members that die are seen."""

import json
from typing import Any

import pytest

from tests.support import workload
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusNode
from tests.support.doctor import found
from tests.support.installations import Installation
from tests.support.reserve import until_cut_off
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql


def told(node: KingbusNode) -> dict[str, Any]:
    return dict(node.get("/cluster/status"))


def wait_for_event(node: KingbusNode, kind: str, subject: str, state: str) -> None:
    def events() -> list[tuple[str, str, str]]:
        return [(each["kind"], each["subject"], each["state"]) for each in node.get("/events")]

    wait_for(lambda: (kind, subject, state) in events(), what=f"{kind}: {state}", explain=events)


def test_status_names_a_replica_cut_off_by_a_manual_purge(world: World, modern: Installation) -> None:
    """Seen on another node while attached and afterwards, named before the purge and after it."""
    source, cluster = world.relayed(modern)
    asked, (serving, dying) = cluster.leader(), cluster.followers()
    replica = world.server(modern, "replica", server_id=2)
    replica.change_source(host="127.0.0.1", port=serving.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD)
    replica.start_replica()
    replica.wait_for_gtids(source.gtid_executed())
    (attached,) = told(asked)["replicas"]
    uuid = replica.server_uuid()
    assert (attached["uuid"], attached["node"], attached["lag_bytes"]) == (uuid, serving.name, 0)
    wait_for(lambda: until_cut_off(asked, uuid), what="members to tell each other of the replica")
    labels = f'{{channel="",host="{attached["host"]}",replica="{uuid}"}}'
    assert serving.metrics()[f"kingbus_replica_lag_seconds{labels}"] == 0
    wait_for_event(serving, "replica", uuid, "attached")

    replica.stop_replica()
    for _ in range(2):
        source.execute("FLUSH BINARY LOGS")
        workload.small_transactions(source, 2)
    cluster.wait_for_gtids(source.gtid_executed(), source)
    newest = source.binlog_files()[-1]
    lost = wait_for(
        lambda: asked.get(f"/binlog/purge?to={newest}"),
        what="a replica that nobody waits for",
        explain=lambda: told(asked),
    )
    assert [(each["uuid"], each["is_cut_off"]) for each in lost] == [(uuid, False)]
    purged = asked.command("binlog", "purge", "--to", newest, "--json", "--yes")
    assert purged.returncode == 0
    assert f"{uuid}, last seen" in purged.stderr
    assert [file["name"] for file in json.loads(purged.stdout)] == [newest]
    wait_for_event(serving, "purge", "", newest)
    wait_for_event(serving, "replica", uuid, "cut off")

    dying.kill9()
    wait_for(
        lambda: not next(each for each in told(asked)["members"] if each["name"] == dying.name)["isUp"],
        what="a member that is down",
    )
    shown = asked.command("status")
    assert shown.returncode == 0
    lines = shown.stdout.splitlines()
    assert lines[0].startswith(f"DEGRADED 2 of 3 members up ({dying.name} down)")
    away = next(line for line in lines if line.endswith(uuid))
    assert " cut off " in away
    assert asked.metrics()[f"kingbus_replica_seconds_until_cut_off{labels}"] == 0
    assert {"member-down", "replica-cut-off"} <= found(asked).keys()
