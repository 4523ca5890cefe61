"""A site whose archive is in Azure Blob Storage or Google Cloud Storage, before their emulators."""

import shutil
from collections.abc import Iterator

import pytest

from kingbus.daemon import config
from kingbus.setup.folder.bundle import NODE_CONFIG
from tests.support import emulators, servers
from tests.support.scenes.setups import SetupScene
from tests.support.waiting import wait_for
from tests.support.world import World


@pytest.fixture(params=list(emulators.BY_NAME))
def store(world: World, request: pytest.FixtureRequest) -> Iterator[emulators.Emulator]:
    with emulators.BY_NAME[request.param](world.directory / "emulator") as running:
        yield running


def test_the_nodes_archive_without_the_operators_variables_and_a_second_site_is_refused(
    world: World, store: emulators.Emulator, monkeypatch: pytest.MonkeyPatch
) -> None:
    scene, url = SetupScene(world, servers.mariadb()), store.url("site")

    def install_and_start() -> str:
        with monkeypatch.context() as patch:
            for name, value in store.environment.items():
                patch.setenv(name, value)
            scene.install("--archive", url)
        file = world.directory / next(iter(scene.nodes)) / NODE_CONFIG
        archive = config.parse_text(file.read_text()).archive
        assert archive.credentials_file or archive.endpoint == store.endpoint
        assert emulators.ACCOUNT_KEY not in file.read_text()
        scene.start(*scene.nodes)
        return str(file)

    file = install_and_start()
    scene.apply("--yes", "--until", "relay")
    scene.primary.execute("FLUSH BINARY LOGS")
    wait_for(lambda: '"files": 0' not in scene.run("archive", "verify", "--config", file, "--json"), what="a file")
    said = scene.run("archive", "status") + scene.run("status", "--json") + scene.update()
    assert url in said and emulators.ACCOUNT_KEY not in said
    assert "Before you add or replace a machine" not in said

    imported = store.url("imported")
    logs = world.directory / "logs"
    logs.mkdir()
    first = scene.primary.execute("SHOW BINARY LOGS")[-2][0]
    shutil.copy(f"{scene.primary.value('SELECT @@log_bin_basename')}.{first.rpartition('.')[2]}", logs)
    scene.run("archive", "import", str(logs), "--to", imported, "--config", file)
    assert '"files": 1' in scene.run("archive", "verify", "--from", imported, "--config", file, "--json")

    for host in list(scene.nodes):
        scene.nodes.pop(host).kill()
        scene.guards.pop(host).kill()
    shutil.rmtree(scene.folder)
    scene.servers[1:] = []  # They still replicate from the first site.
    install_and_start()
    wait_for(lambda: all("an earlier cluster" in e.log.read_text() for e in scene.nodes.values()), what="the refusals")
