"""Records and unpacks the site folders of releases, and their machines' files; see tests/data/README.md."""

import lzma
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from kingbus.setup.folder.site import Site
from tests.support import processes, servers
from tests.support.installations import REPOSITORY, Installation
from tests.support.mariadb import MariaDBServer
from tests.support.processes import THIS_TREE, Program
from tests.support.scenes.setups import SetupScene
from tests.support.servers import MySQLServer
from tests.support.world import World

SITES = REPOSITORY / "tests" / "data" / "sites"
_ROOT = "@ROOT@"


@dataclass(frozen=True, slots=True)
class Stage:
    """A site's files at one time: `site`, and `HOST/etc` for each machine."""

    path: Path

    @classmethod
    def unpack_all(cls, archive: Path, directory: Path) -> list[Self]:
        directory.mkdir()
        subprocess.run(["tar", "-xo", "-C", directory], input=lzma.decompress(archive.read_bytes()), check=True)
        return [*map(cls, sorted(directory.iterdir()))]

    @property
    def folder(self) -> Path:
        return self.path / "site"

    @property
    def hosts(self) -> list[str]:
        return sorted(each.parent.name for each in self.path.glob("*/etc"))

    @property
    def is_relay_only(self) -> bool:
        """Whether its machines were installed without guards."""
        return not any(self.path.glob("*/etc/kingbus-guard/*"))

    def record(self, scene: SetupScene, program: Program) -> None:
        """Copy the scene's files, without the paths of this machine."""
        shutil.copytree(scene.folder, self.folder)
        software = dict.fromkeys((sys.prefix, str(program.tree), str(REPOSITORY)), "/opt/kingbus")
        for host in scene.nodes:
            root = scene.folder.with_name(host)
            _copy_etc(root, self.path / host, {str(root): _ROOT, **software})

    def restore_machine(self, host: str, root: Path) -> None:
        _copy_etc(self.path / host, root, {_ROOT: str(root)})


def _copy_etc(source: Path, target: Path, replacements: dict[str, str]) -> None:
    shutil.copytree(source / "etc", target / "etc")
    for file in filter(Path.is_file, target.glob("etc/**/*")):
        for old, new in replacements.items():
            file.write_text(file.read_text().replace(old, new))


class _FixedPortWorld(World):
    def server(self, installation: Installation, name: str, *, server_id: int, **options: Any) -> MySQLServer:
        server = MariaDBServer(installation, self.directory / name, server_id=server_id, **options)
        server.port = processes.STORED_PORTS[0]
        self.started.append(server)
        return server.start()


def start_servers(world: World, *, like: Site | None = None, program: Program = THIS_TREE) -> SetupScene:
    """Start three MariaDB servers at the addresses of a recorded site, or at new ones that can be recorded."""
    fixed = _FixedPortWorld(directory=world.directory, started=world.started, defaults=world.defaults)
    network = like.servers[0].host.rpartition(".")[0] if like else ""
    return SetupScene(fixed, servers.mariadb(), program=program, shares_machines=True, network=network)


def record_stages(world: World, directory: Path, program: Program, *, is_relay_only: bool) -> None:
    """Let a release build a site, and then begin to renew its secrets if it can."""
    scene = start_servers(world, program=program)
    if is_relay_only:
        has_start = any(program.tree.glob("kingbus/**/setup/prepare/start.py"))
        scene.install_relay_only(*(["--start-from=earliest"] if has_start else []))
    else:
        scene.install()
    Stage(directory / "1-prepared").record(scene, program)
    if any(program.tree.glob("kingbus/**/setup/**/update.py")):
        scene.start(*scene.nodes)
        scene.apply("--yes")
        scene.update("--new-secrets")
        install_again(scene)
        Stage(directory / "2-new-secrets").record(scene, program)


def install_again(scene: SetupScene) -> dict[str, str]:
    """Install the folder's bundles on their machines, and return what was printed on each."""
    folder = scene.folder
    return {
        host: scene.run("setup", "install", str(folder / f"{host}.bundle"), "--root", str(folder.with_name(host)))
        for host in scene.nodes
    }
