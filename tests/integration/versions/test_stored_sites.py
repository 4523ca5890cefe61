"""The site folders of released versions open, install and apply. tests/data/README.md describes them."""

import fcntl
import json
import re
import shutil
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pymysql
import pytest

from kingbus.setup.folder import bundle
from kingbus.setup.folder.folder import Folder
from kingbus.setup.folder.site import GUARDED, RELAY_ONLY, Site
from kingbus.setup.update.recovery import recover
from tests.support.cluster import run_kingbus
from tests.support.scenes.setups import SetupScene, address_of
from tests.support.stored_sites import SITES, Stage, install_again, start_servers
from tests.support.waiting import wait_for
from tests.support.world import World

ARCHIVES = sorted(SITES.glob("*.tar.xz"))
assert ARCHIVES, f"{SITES} is empty"
NODE_SECRETS = (bundle.CLUSTER_KEY, bundle.ADMIN_PASSWORD)
GUARD_SECRETS = (bundle.GUARD_PASSWORD, bundle.GUARD_TOKEN)
READY, RELAY_READY = "Automatic failover: ready", "Relay: ready"


@pytest.fixture(params=ARCHIVES, ids=lambda path: path.name.partition(".")[0])
def stages(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[list[Stage]]:
    with request.param.open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)  # One test at a time can have the site's addresses.
        yield Stage.unpack_all(request.param, tmp_path / "recorded")


def read_files(root: Path, *names: str) -> dict[str, str]:
    return {name: (root / name).read_text() for name in names}


def test_a_folder_opens_and_a_machine_can_stand_in_for_it(stages: list[Stage], tmp_path: Path) -> None:
    for stage in stages:
        folder = Folder.load(stage.folder)
        assert sorted(folder.bundles) == sorted(folder.regenerated().bundles) == stage.hosts
        stage.restore_machine(stage.hosts[0], root := tmp_path / stage.path.name)
        with tarfile.open(root / "machine.tar", "w") as tar:
            tar.add(root / "etc", "etc")
        again = recover(root / "machine.tar", None)
        assert again.keys.key_ids == folder.keys.key_ids
        assert folder.site.kind == (RELAY_ONLY if stage.is_relay_only else GUARDED)
        assert folder.site.start_from == json.loads((stage.folder / "site.json").read_text()).get("start_from", "")
        of_guards = () if stage.is_relay_only else ("guard", "guard_admin")
        for name in ("cluster", "nodes", "admin", "secrets_revision", "kind", *of_guards):
            assert getattr(again.site, name) == getattr(folder.site, name), name


def test_a_bundle_installs_on_its_own_machine_and_on_a_blank_one(stages: list[Stage], tmp_path: Path) -> None:
    for stage in stages:
        host = stage.hosts[0]
        own, blank = tmp_path / stage.path.name / "own", tmp_path / stage.path.name / "blank"
        stage.restore_machine(host, own)
        secrets = read_files(own, *NODE_SECRETS, *(() if stage.is_relay_only else GUARD_SECRETS))
        kind = bundle.RELAY_ONLY if stage.is_relay_only else bundle.GUARD_ENVIRONMENT
        settings = read_files(own, bundle.NODE_CONFIG, kind)
        for root in (own, blank):
            done = run_kingbus("setup", "install", str(stage.folder / f"{host}.bundle"), "--root", str(root))
            assert done.returncode == 0, done.stderr
            assert read_files(root, *secrets) == secrets
            assert (root / bundle.GUARD_UNIT).exists() != stage.is_relay_only
            assert "mariadb.service" in (root / bundle.NODE_UNIT).read_text()
        assert read_files(own, *settings) == settings


def log_a_guard_password(scene: SetupScene, password: str) -> None:
    """Change it as the manual of 0.6.0 says."""
    scene.primary.execute("ALTER USER IF EXISTS kingbus_guard IDENTIFIED BY %s", password)
    for host, guard in scene.guards.items():
        (scene.folder.with_name(host) / bundle.GUARD_PASSWORD).write_text(password)
        guard.kill()
        guard.start()


def go_on_to_failover(scene: SetupScene) -> None:
    """Give a relay-only site the replicas and its guards."""
    scene.update("--until", "failover", *(f"--add={address_of(each)}" for each in scene.replicas))
    for host, said in install_again(scene).items():
        (command,) = re.findall(r"(?m)^.* source guard --as .*", said)
        scene.add_guard(host, command).start()
    assert READY in scene.apply("--yes")


@pytest.mark.mysql
@pytest.mark.thorough
def test_a_folder_is_applied_and_follows_the_upgrade_notes(stages: list[Stage], world: World) -> None:
    first, *later = stages
    scene = start_servers(world, like=Site.load(first.folder))
    shutil.copytree(first.folder, scene.folder)
    for host in first.hosts:
        first.restore_machine(host, world.directory / host)
        scene.install_machine(host)
    scene.start(*first.hosts)
    with scene.application(scene.primary):
        ready = RELAY_READY if first.is_relay_only else READY
        assert ready in scene.apply("--yes")
        for stage in later:
            shutil.copytree(stage.folder, scene.folder, dirs_exist_ok=True)
            install_again(scene)
            assert ready in scene.apply("--yes")
        if first.is_relay_only:
            go_on_to_failover(scene)
        log_a_guard_password(scene, "in-the-binlog")
        scene.update()
        install_again(scene)
        scene.update("--proxy-bind", "127.0.0.1:3306")
        scene.update("--new-secrets")
        install_again(scene)
        assert READY in scene.apply("--yes")
        scene.await_commits()
        for server in scene.servers:
            with pytest.raises(pymysql.OperationalError, match="Access denied"):
                server.connect(user="kingbus_guard", password="in-the-binlog")
        scene.primary.kill9()
    (new,) = wait_for(
        lambda: [each for each in scene.replicas if not each.value("SELECT @@read_only")], what="a failover", seconds=90
    )
    scene.check(new, scene.replicas)
    assert "  bind 127.0.0.1:3306\n" in (scene.folder / "haproxy.cfg").read_text()
