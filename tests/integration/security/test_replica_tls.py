"""Replicas are attached with TLS, and the listeners demand it if the source does."""

import pymysql
import pytest

from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER
from tests.support.following import attach
from tests.support.installations import MARIADB, MYSQL_57, MYSQL_84, Installation
from tests.support.scenes.adoption import Scene
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql


@pytest.mark.thorough
@pytest.mark.parametrize("name", [MYSQL_57, MYSQL_84, MARIADB])
def test_printed_statements_and_instance_add_use_tls(world: World, name: str) -> None:
    scene = Scene(world, name)
    scene.start_relay()
    moved, printed, added = scene.replica_of(scene.source), scene.server(), scene.replica_of(scene.source)
    scene.await_balance(added)
    added.stop_replica()
    added.execute("RESET SLAVE ALL" if added.is_old else "RESET REPLICA ALL")
    scene.moves(moved)
    attach([printed], scene.cluster)
    done = scene.add(added)
    assert done.returncode == 0, done.stderr
    scene.deposit()
    for each in (moved, printed, added):
        scene.await_balance(each)
    assert [bool(each["tls"]) for each in scene.node.listener_status()["slaves"]] == [True] * 3


def test_the_listener_follows_the_sources_demand_for_tls(world: World, modern: Installation) -> None:
    source = world.server(modern, "source", server_id=1)
    source.execute("SET GLOBAL require_secure_transport = ON")
    cluster = world.cluster(count=1)
    cluster.start_receiver(source)
    cluster.start_listeners()
    login = {"port": cluster.nodes[0].listen_port, "user": LISTENER_USER, "password": LISTENER_PASSWORD}

    def find_refusal() -> int:
        try:
            pymysql.connect(host="127.0.0.1", ssl_disabled=True, **login).close()
        except pymysql.OperationalError as error:
            return error.args[0]
        return 0

    wait_for(lambda: find_refusal() == 3159, what="clear text to be refused")
    source.execute("SET GLOBAL require_secure_transport = OFF")
    wait_for(lambda: not find_refusal(), what="clear text to be admitted", seconds=60)
