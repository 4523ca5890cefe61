"""All that the scenes are played on: the network, the engine, the cluster and the image of this tree."""

import functools
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.drills.kubernetes import hosts
from tests.drills.kubernetes.clusters import Cluster
from tests.drills.kubernetes.engine import Engine
from tests.drills.kubernetes.shell import Shell
from tests.drills.upgrade.releases import RELEASES

EARLIER = RELEASES[-1]
"""The commit whose manifest is upgraded."""
_HOLDER = "holder"
"""The file that names the process whose hosts are up."""


class Ground:
    """It `is_borrowed` if another run of the drill keeps its hosts up."""

    def __init__(self, directory: Path, *, is_borrowed: bool) -> None:
        self.shell = Shell(directory)
        self.is_borrowed = is_borrowed
        self.engine = Engine(self.shell)
        self.cluster = Cluster(self.shell, is_borrowed=is_borrowed)

    @functools.cached_property
    def tree(self) -> Path:
        """A copy of this tree's Dockerfile, package and conf/."""
        return self.engine.copy_tree()

    @functools.cached_property
    def image(self) -> str:
        """The name of that tree's image in Docker."""
        built = self.shell.directory / "image"
        if self.is_borrowed:
            return self.engine.lay_over(built.read_text(), self.tree)
        built.write_text(self.engine.build(self.tree))
        return built.read_text()

    @functools.cached_property
    def earlier(self) -> tuple[Path, str]:
        """The tree and the image of the earlier commit."""
        tree = self.engine.copy_tree(EARLIER)
        return tree, self.engine.build(tree)


@contextmanager
def own_ground(directory: Path, *, has_cluster: bool, has_earlier: bool, name_seconds: int) -> Iterator[Ground]:
    """Move this process into a new network, and boot the hosts there. Their logs stay in `directory`."""
    ground = Ground(directory, is_borrowed=False)
    ground.shell.link_programs()
    hosts.create_lan(ground.shell)
    try:
        ground.engine.start()
        if has_cluster:
            ground.cluster.start_control_plane(name_seconds)
            ground.cluster.start_hosts(ground.image, *ground.earlier[1:] if has_earlier else ())
        (directory / _HOLDER).write_text(str(os.getpid()))
        yield ground
    finally:
        (directory / _HOLDER).unlink(missing_ok=True)
        for host in (ground.engine.host, *ground.cluster.hosts.values()):
            host.cut_power()


def find_holder(directory: Path) -> int | None:
    """Return the id of the process that keeps the hosts of this directory up."""
    try:
        pid = int((directory / _HOLDER).read_text())
        return pid if f"upperdir={directory}/lan/etc," in Path(f"/proc/{pid}/mounts").read_text() else None
    except OSError:
        return None


@contextmanager
def borrowed_ground(directory: Path, holder: int) -> Iterator[Ground]:
    """Move this process to the hosts that another run of the drill keeps up."""
    hosts.enter_lan(holder)
    yield Ground(directory, is_borrowed=True)
