"""A server logs in at the relay with a user of its own, and a rejoin never weakens its TLS."""

import subprocess

import pytest

from tests.support.certificates import certificate
from tests.support.cluster import run_kingbus
from tests.support.installations import MARIADB, MYSQL_9
from tests.support.scenes.adoption import Scene, channels
from tests.support.scenes.failover import address
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]

both = pytest.mark.parametrize("name", [MARIADB, MYSQL_9])


def run(scene: Scene, *words: str) -> subprocess.CompletedProcess[str]:
    environment = {"KINGBUS_ADMIN": scene.node.admin_url, "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}
    return run_kingbus(*words, "--as", ADMIN_USER, environment=environment, seconds=120)


def switch_over(scene: Scene, new: MySQLServer) -> MySQLServer:
    done = run(scene, "source", "failover", "--to", address(new))
    assert done.returncode == 0, done
    old, scene.source = scene.source, new
    return old


@both
def test_a_copy_gets_its_own_user_but_a_replica_keeps_the_operators(world: World, name: str) -> None:
    scene = Scene(world, name)
    scene.start_relay()
    donor, copy, other = (scene.replica_of(scene.source) for _ in range(3))
    for replica, user in ((donor, "replica_2"), (copy, "replica_2"), (other, "replica_1")):
        if replica is not copy:
            scene.node.ask("POST", "/users", {"name": user, "role": "replication", "password": "known"})
        replica.stop_replica()
        replica.change_source(host="127.0.0.1", port=scene.node.listen_port, user=user, password="known")
        replica.start_replica()
        scene.deposit()
        scene.await_balance(replica)
        scene.moves(replica)
    scene.deposit()
    for replica, user in ((donor, "replica_2"), (copy, "replica_3"), (other, "replica_1")):
        assert channels(replica)[0]["Source_User"] == user
        scene.await_balance(replica)


@both
@pytest.mark.parametrize("remedy", ["file", "option"])
def test_a_former_source_that_cannot_verify_the_relay_does_not_rejoin(world: World, name: str, remedy: str) -> None:
    authority, key = certificate(world.directory)
    scene = Scene(world, name, tls={"server": {"cert": str(authority), "key": str(key)}})
    scene.start_relay()
    new, copied = scene.replica_of(scene.source), world.directory / "copied.pem"
    listener = ("--listener", f"localhost:{scene.node.listen_port}")
    copied.write_bytes(authority.read_bytes())
    assert scene.add(new, "--relay-ca", str(copied), *listener).returncode == 0
    old = switch_over(scene, new)
    copied.unlink()

    rejoin = ("source", "rejoin", address(old), *listener)
    for _ in range(2):
        done = run(scene, *rejoin)
        assert (done.returncode, f"into {copied}" in done.stderr, "--relay-ca" in done.stderr) == (1, True, True), done
        assert channels(old)[0]["Replica_IO_Running"] != "Yes"
    if remedy == "file":
        copied.write_bytes(authority.read_bytes())
        done = run(scene, *rejoin)
    else:
        done = scene.add(old, "--relay-ca", str(authority), *listener)
    assert done.returncode == 0, done
    assert channels(old)[0]["Source_SSL_Verify_Server_Cert"] == "Yes"
    scene.deposit()
    scene.await_balance(old)


def test_a_former_source_rejoins_in_clear_text_if_the_listeners_have_no_tls(world: World) -> None:
    scene = Scene(world, MYSQL_9, tls={"server": {"mode": "disabled"}})
    scene.cluster.start_receiver(scene.source, tls={"mode": "required"})
    scene.cluster.start_listeners()
    wait_for(lambda: scene.node.receiver_status()["keeps_instances"], what="the relay to pull")
    new = scene.replica_of(scene.source)
    assert scene.add(new).returncode == 0
    old = switch_over(scene, new)
    done = run(scene, "source", "rejoin", address(old))
    assert done.returncode == 0, done
    scene.deposit()
    scene.await_balance(old)
