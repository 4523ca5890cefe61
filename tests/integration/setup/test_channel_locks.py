"""New secrets, `instance add` and `source rejoin` take turns at a server, and none that waits holds up a failover."""

import json
import sys
from typing import Self

import pytest

from kingbus.setup.folder.folder import Folder
from tests.support import processes, servers
from tests.support.installations import MYSQL_57
from tests.support.scenes.setups import SetupScene, address_of
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

ADD, REJOIN = ("instance", "add"), ("source", "rejoin")
AT_WORK = "another command or a guard is at work at"
ONCE_LOCKED = "^SET SESSION wait_timeout = 21600"
"""The first statement of `instance add` and `source rejoin` under their lock."""


def build_site_with_new_secrets(world: World, flavor: str) -> SetupScene:
    """Build a site whose new secrets are installed, but not applied."""
    scene = SetupScene(world, servers.release(MYSQL_57) if flavor == "5.7" else getattr(servers, flavor)())
    scene.install()
    scene.start(*scene.nodes)
    scene.apply("--yes")
    scene.update("--new-secrets")
    for host in scene.nodes:
        scene.run("setup", "install", str(scene.folder / f"{host}.bundle"), "--root", str(world.directory / host))
    return scene


def write_new_login(scene: SetupScene) -> list[str]:
    """Return the options with which a command logs in at the cluster once it has the new secrets."""
    folder, token, ca = Folder.load(scene.folder), scene.folder.parent / "token", scene.folder.parent / "ca.pem"
    token.write_text(folder.site.admin.token.reveal())
    ca.write_text(folder.ca)
    return ["--admin", folder.site.nodes[0].admin_url, "--token-file", str(token), "--ca", str(ca)]


def at(server: MySQLServer) -> list[str]:
    return [address_of(server), "--as", ADMIN_USER]


def apply_words(scene: SetupScene) -> list[str]:
    return ["setup", "apply", str(scene.folder), "--as", ADMIN_USER, "--yes"]


class HeldCommand:
    """A command that is held before the first statement that has `pattern`."""

    def __init__(self, scene: SetupScene, name: str, pattern: str, words: list[str]) -> None:
        self.log, self._file = scene.folder.parent / f"{name}.log", scene.folder.parent / f"{name}.held"
        variables = {"KINGBUS_LOGINS": str(scene.logins), "KINGBUS_TARGET_PASSWORD": ADMIN_PASSWORD}
        self._process = processes.start(
            [sys.executable, "-u", "-m", "tests.support.held_command", pattern, str(self._file), *words],
            log=self.log,
            environment=processes.THIS_TREE.environment() | variables,
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        processes.kill(self._process)

    def wait_until_held(self, *, or_says: str = "") -> bool:
        """Return True once the command is held, or False once it has said `or_says`."""

        def has_arrived() -> bool:
            assert self._process.poll() is None, self.log.read_text()
            return self._file.exists() or bool(or_says and or_says in self.log.read_text())

        wait_for(has_arrived, what=f"the command of {self.log.name}", seconds=120)
        return self._file.exists()

    def finish(self) -> None:
        def has_ended() -> bool:
            self._file.unlink(missing_ok=True)
            return self._process.poll() is not None

        wait_for(has_ended, what=f"the end of {self.log.name}", seconds=120)
        assert self._process.returncode == 0, self.log.read_text()


def check_replication(scene: SetupScene) -> None:
    """Check that the stored login works for a new connection, and that the replicas get the application's rows."""
    replica = scene.replicas[0]
    replica.stop_replica()
    replica.start_replica()
    with scene.application(scene.primary):
        scene.await_commits()
    scene.check(scene.primary, scene.replicas)
    assert replica.replica_status()["Source_User"] == "replica_2"
    assert "_temp" not in scene.run("user", "list")


@pytest.mark.parametrize(
    "flavor", ["mariadb", *(pytest.param(each, marks=pytest.mark.thorough) for each in ("modern", "5.7"))]
)
def test_add_and_rejoin_are_refused_while_new_secrets_swap_the_replicas_login(world: World, flavor: str) -> None:
    scene = build_site_with_new_secrets(world, flavor)
    words = [*at(scene.replicas[0]), *write_new_login(scene)]
    # The relay has the new password by then, and the replica is still logged in as the stand-in.
    with HeldCommand(scene, "apply", "_USER='replica_2',", apply_words(scene)) as renewal:
        renewal.wait_until_held()
        for command in (ADD, REJOIN):
            assert AT_WORK in scene.run(*command, *words, status=1)
        renewal.finish()
    for command in (ADD, REJOIN):
        scene.run(*command, *words)
    check_replication(scene)


@pytest.mark.thorough
@pytest.mark.parametrize(("flavor", "command"), [("modern", ADD), ("mariadb", REJOIN)], ids=["add", "rejoin"])
def test_new_secrets_wait_for_add_and_rejoin(world: World, flavor: str, command: tuple[str, str]) -> None:
    scene = build_site_with_new_secrets(world, flavor)
    scene.kill_apply(after="replaced the password of guard at")
    words = [*command, *at(scene.replicas[0]), *write_new_login(scene)]
    with HeldCommand(scene, "first", ONCE_LOCKED, words) as first:
        first.wait_until_held()
        with HeldCommand(scene, "apply", "_USER='replica_2_temp'", apply_words(scene)) as renewal:
            assert not renewal.wait_until_held(or_says=AT_WORK), "the login is swapped under the other command"
            first.finish()
            renewal.finish()
    check_replication(scene)


@pytest.mark.thorough
def test_guard_promotes_a_replica_at_which_a_slow_add_keeps_new_secrets_waiting(world: World) -> None:
    scene = build_site_with_new_secrets(world, "mariadb")
    replica, other = scene.replicas
    scene.kill_apply(after="replaced the password of guard at")
    login = write_new_login(scene)
    scene.run(*ADD, *at(other), "--no-promote", *login)
    with HeldCommand(scene, "add", ONCE_LOCKED, [*ADD, *at(replica), *login]) as add:
        add.wait_until_held()
        with HeldCommand(scene, "apply", "_USER='replica_2_temp'", apply_words(scene)) as renewal:
            assert not renewal.wait_until_held(or_says=AT_WORK)
            assert all(replica.value("SELECT IS_FREE_LOCK('kingbus_promotion')") for _ in range(100))
            wait_for(
                lambda: json.loads(scene.run("source", "status", "--json", *login))["failover"]["candidate"],
                what="automatic failover to be ready",
            )
            scene.primary.kill9()
            wait_for(lambda: not replica.value("SELECT @@read_only"), what="the promotion", seconds=90)
            assert not replica.value("SELECT IS_FREE_LOCK('kingbus_rejoin')")
    with scene.application(replica):
        scene.await_commits()
    scene.check(replica, [other])
