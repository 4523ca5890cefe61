"""After a failover nobody writes, and the new source's file has only what the relay had before."""

from typing import Any

import pymysql
import pytest

from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER
from tests.support.raw_reader import RawReader
from tests.support.scenes.pass_through import Scene, make_scene, rows
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer, mariadb, modern
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]


def fail_over(scene: Scene, new: MySQLServer) -> tuple[str, int]:
    """Returns the position that a session is then told."""
    (file := scene.node.directory / "admin").touch(mode=0o600)
    file.write_text(ADMIN_PASSWORD)
    promote = "--as", ADMIN_USER, "--target-password-file", str(file)
    scene.command("source", "failover", "--to", f"{new.host}:{new.port}", *promote)

    def told() -> Any:
        with scene.connect() as client:
            return rows(client, "SHOW MASTER STATUS")[0][:2]

    name, position = wait_for(told, what="a position", tolerate=(pymysql.MySQLError,))
    assert position == new.binlog_position()[1]
    return name, position


def read_to_end(scene: Scene, place: tuple[str, int]) -> list[str]:
    file, position = place
    start = {"gtid_set": None, "file": file, "position": position}
    with RawReader(**scene.login("some"), **start, non_blocking=True) as reader:
        seen = reader.join()
    assert seen.end == "eof" and (seen.file, seen.position) >= place
    return seen.transactions


def place_of(replica: MySQLServer) -> tuple[str, int]:
    status = replica.replica_status()
    return status["Source_Log_File"], int(status["Read_Source_Log_Pos"])


@pytest.mark.parametrize("server", [modern, mariadb])
def test_replicas_of_an_idle_source_reach_the_relays_reported_binlog_position(world: World, server: Any) -> None:
    scene = make_scene(world, server(), count=3)
    scene.create_user("some", "--tables", "shop.*")
    plain = scene.login(LISTENER_USER) | {"password": LISTENER_PASSWORD}
    second, third, seeded = replicas = [
        world.server(server(), f"server{number}", server_id=number, extra=["read_only=ON"]) for number in (2, 3, 4)
    ]
    for replica, login in zip(replicas, (plain, scene.login(), scene.login("some")), strict=True):
        replica.change_source(**login)
        replica.start_replica()
        replica.wait_for_gtids(scene.source.gtid_executed())
    seeded.stop_replica()

    told = fail_over(scene, second)
    assert read_to_end(scene, told) == []
    seeded.change_source(**scene.login("some"), auto_position=False, file=told[0], position=told[1])
    seeded.start_replica()

    def has_reached() -> bool:
        assert place_of(seeded) == told
        lags = [each["lag_bytes"] for each in scene.node.get("/binlog/server/status")["slaves"]]
        return place_of(third) == told and lags == [0, 0]

    wait_for(has_reached, what="both replicas at the position, without lag")

    # The next leader continues a file that ends in a gap, and the next source closes it.
    leader = scene.cluster.leader()
    leader.kill9()
    leader.start()
    wait_for(lambda: scene.node.command("status", "--check").returncode == 0, what="the verdict OK")
    again = fail_over(scene, third)
    wait_for(lambda: place_of(seeded) == again, what="the replica at the next source's end")
    third.execute("INSERT INTO shop.t VALUES (3, 'new')")
    wait_for(lambda: seeded.checksums() == third.checksums(), what="the replica is equal")
    assert seeded.replica_errors() == []
    assert read_to_end(scene, told) == read_to_end(scene, again)
