"""A host with Docker, which builds the Dockerfile on a stand-in for its base image. No registry is asked."""

import os
import re
import shutil
import sys
from pathlib import Path

from tests.drills.kubernetes.hosts import LAN, Host
from tests.drills.kubernetes.shell import CommandError, Shell
from tests.drills.site.debian import base_root
from tests.drills.site.software import pinned_wheels
from tests.support import processes
from tests.support.installations import REPOSITORY
from tests.support.waiting import wait_for

PAUSE_IMAGE = "pause:drill"
"""It holds the namespaces of a pod."""
BAD_IMAGE = "kingbus:bad"
"""It has no kingbus."""
_DEBIAN = "debian:drill"
_STAND_IN = "python:drill"
_WHEELS_PORT = 8099
_BASE = f"""
FROM {_DEBIAN}
ENV PATH=/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8
RUN printf '%s\\n' [global] no-index=true \\
    find-links=http://{LAN}:{_WHEELS_PORT}/ trusted-host={LAN} > /etc/pip.conf
"""
_LAID_OVER = """
FROM {image}
USER 0
COPY kingbus /new
RUN cd /opt/kingbus/lib/*/site-packages && rm -r kingbus && mv /new kingbus && python -m compileall -q kingbus
USER 999:999
"""
_BUILT_FROM = ("Dockerfile", "pyproject.toml", "setup.py", "README.md", "LICENSE", "conf", "kingbus")


class Engine:
    """`docker` in the shell talks to it."""

    def __init__(self, shell: Shell) -> None:
        self.host = Host(shell, "docker", 5)
        self._shell = shell
        self._wheels = shell.directory / "wheels"

    def start(self) -> None:
        """Boot the host, and make the images that do not depend on the tree."""
        shell = self._shell
        self._wheels.mkdir(exist_ok=True)
        serve = [sys.executable, "-m", "http.server", "-b", LAN, "-d", str(self._wheels), str(_WHEELS_PORT)]
        processes.start(serve, log=shell.directory / "wheels.log")
        self.host.boot()
        options = ("--exec-opt=native.cgroupdriver=cgroupfs", "--storage-driver=overlay2", "--oom-score-adjust=0")
        self.host.start("dockerd", f"--host={shell.environment['DOCKER_HOST']}", *options)
        wait_for(
            lambda: shell.run("docker", "info", is_logged=False),
            what="Docker",
            every=0.5,
            seconds=60,
            tolerate=(CommandError,),
            explain=lambda: processes.tail(self.host.disk / "log/dockerd.log"),
        )
        shell.run("sh", "-ec", f'tar -C "$0" -c . | docker import - {_DEBIAN}', base_root())
        for tag, text in (
            (_STAND_IN, _BASE),
            (PAUSE_IMAGE, f'FROM {_STAND_IN}\nENTRYPOINT ["sleep", "infinity"]'),
            (BAD_IMAGE, f'FROM {_STAND_IN}\nUSER 999:999\nENTRYPOINT ["false"]'),
        ):
            shell.run("docker", "build", f"--tag={tag}", "-", text=text)

    def copy_tree(self, commit: str = "") -> Path:
        """Return a new directory with the image's files and conf/, of a commit or else of this tree, ready to build."""
        tree = self._shell.directory / "trees" / str(os.getpid()) / (commit or "this")
        shutil.rmtree(tree, ignore_errors=True)
        tree.mkdir(parents=True)
        git = 'git -c safe.directory="$PWD"'
        listed = f'{git} ls-files -z --cached --others --exclude-standard "$@"'
        pack = f'{git} archive {commit} "$@"' if commit else f"{listed} | tar --null --ignore-failed-read -T - -c"
        self._shell.run(
            "sh", "-ec", f'cd "$FROM"; {pack} | tar -C "$0" -x', tree, *_BUILT_FROM, variables={"FROM": str(REPOSITORY)}
        )
        (base,) = set(re.findall(r"^FROM (\S+)", (tree / "Dockerfile").read_text(), re.MULTILINE))
        self._shell.run("docker", "tag", _STAND_IN, base)
        shutil.copytree(pinned_wheels((tree / "conf/constraints.txt").read_text()), self._wheels, dirs_exist_ok=True)
        return tree

    def build(self, tree: Path) -> str:
        """Build the Dockerfile of a tree. Return the image's name, which differs if its contents do."""
        identity = self._shell.run("docker", "build", "--quiet", tree, seconds=600).strip()
        name = f"kingbus:drill-{identity.partition(':')[2][:12]}"
        self._shell.run("docker", "tag", identity, name)
        return name

    def lay_over(self, image: str, tree: Path) -> str:
        """Return an image that has the tree's package in place of its own. That is much quicker than a build."""
        context = tree.with_name("laid-over")
        shutil.rmtree(context, ignore_errors=True)
        shutil.copytree(tree / "kingbus", context / "kingbus")
        (context / "Dockerfile").write_text(_LAID_OVER.format(image=image))
        return self.build(context)
