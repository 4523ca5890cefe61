"""Root directories of their own, where a test can install things as on a new machine.

Each begins as this machine's, with the system's first users alone and nothing in /opt but the tests' Python. What is
written there stays there. They are mounted for one process, and vanish with it.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support import processes, skips
from tests.support.waiting import wait_for

SETPRIV = ("setpriv", "--pdeathsig=keep")
"""Changes the user of a process, which would otherwise outlive the one that has started it."""
PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_FOR_PIP = re.compile(r"PIP_|SSL_|.*_proxy$", re.IGNORECASE)
"""How it finds packages on this machine."""
_MAKE = """
set -e
mkdir -p "$1/upper" "$1/work" "$1/root"
chmod 755 "$1/upper"
mount -t overlay overlay -o "lowerdir=/,upperdir=$1/upper,workdir=$1/work" "$1/root"
mount --bind /dev "$1/root/dev"
mount -t proc proc "$1/root/proc"
"""


def _entered(pid: int, *words: str | Path) -> list[str]:
    """A command that sees the mounts of a process."""
    return ["nsenter", f"--target={pid}", "--mount", "--", *map(str, words)]


@dataclass(frozen=True, slots=True)
class Root:
    """One of them, at a path that only the holder of the mounts sees."""

    holder: int
    place: Path
    started: ExitStack

    def path(self, inside: str) -> Path:
        """A file there, as this process reaches it."""
        return Path(f"/proc/{self.holder}/root{self.place}/{inside}")

    def run(self, script: str, *, directory: str = "/", environment: Mapping[str, str] | None = None) -> str:
        """What a shell prints there, as root; it must succeed."""
        found = {name: value for name, value in os.environ.items() if _FOR_PIP.match(name)}
        words = ["chroot", self.place, "/bin/sh", "-e", "-c", f"cd {directory}\n{script}"]
        done = subprocess.run(
            _entered(self.holder, *words),
            env=found | {"PATH": PATH, "HOME": "/root", **(environment or {})},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=500,
        )
        assert done.returncode == 0, f"{script}\n{done.stdout[-2000:]}\n{done.stderr[-4000:]}"
        return done.stdout

    def start(self, command: Sequence[str], *, log: Path, network: int = 0, before: str = "") -> Inside:
        """Start a process that has no neighbours, with the network of another process or one of its own. `before` is
        done first.
        """
        script = f"""
            set -e
            ip link set lo up
            mount -t proc proc {self.place}/proc
            {before}
            exec chroot {self.place} {shlex.join(command)}
        """
        own = ["nsenter", f"--target={network}", "--net", "unshare"]
        alone = [*(own if network else ["unshare", "--net"]), "--mount", "--pid", "--fork"]
        words = _entered(self.holder, *alone, "--kill-child", "sh", "-c", script)
        process = processes.start(words, log=log)
        self.started.callback(processes.kill, process)
        return Inside(process, log)


class Inside:
    """A node that runs there."""

    def __init__(self, process: processes.Process, log: Path) -> None:
        self.log = log
        self._process = process

    @property
    def pid(self) -> int:
        """As this machine counts; there it is 1."""
        own = self._process.pid
        (child,) = Path(f"/proc/{own}/task/{own}/children").read_text().split()
        return int(child)

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        """A command beside it."""
        enter = ["nsenter", f"--target={self.pid}", "--mount", "--net", "--pid", "--root", "--wd"]
        return subprocess.run([*enter, *words], capture_output=True, text=True, timeout=60)

    def wait_ready(self) -> None:
        def is_ready() -> bool:
            assert self._process.poll() is None, processes.tail(self.log)
            return "\nready " in f"\n{self.log.read_text()}"

        wait_for(is_ready, what="the node", explain=lambda: processes.tail(self.log))

    def stop(self, signal: int) -> int:
        """The exit status after this signal."""
        os.kill(self.pid, signal)
        return self._process.wait(30)


class Roots:
    """Makes them, below a directory that only the holder of the mounts sees filled."""

    def __init__(self, holder: int, directory: Path, started: ExitStack) -> None:
        self.holder = holder
        self.directory = directory
        self.started = started

    def make(self, name: str) -> Root:
        place = self.directory / name
        words = _entered(self.holder, "sh", "-c", _MAKE, "sh", place)
        done = subprocess.run(words, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        root = Root(self.holder, place / "root", self.started)
        for file in ("passwd", "group"):
            lines = root.path(f"etc/{file}").read_text().splitlines(keepends=True)
            kept = [line for line in lines if int(line.split(":")[2]) < 100]
            root.path(f"etc/{file}").write_text("".join(kept))
        python = Path(sys.executable).resolve()
        others = [str(each) for each in Path("/opt").glob("*") if each not in python.parents]
        root.run(shlex.join(["rm", "-rf", *others]) + " && mkdir -p /opt")
        for link in ("python", python.name):
            if python != Path("/usr/local/bin", link):
                root.run(shlex.join(["ln", "-sf", str(python), f"/usr/local/bin/{link}"]))
        return root


@contextmanager
def own_roots(directory: Path) -> Iterator[Roots]:
    """The test is skipped where only this machine's root directory can be used."""
    if os.geteuid() != 0 or shutil.which("unshare") is None:
        skips.lacks("only root can have another root directory")
    directory.mkdir()
    log = directory.with_suffix(".log")
    script = f"mount -t tmpfs -o mode=755 tmpfs {directory} && echo mounted && exec sleep infinity"
    with ExitStack() as started:
        holder = processes.start(["unshare", "--mount", "sh", "-c", script], log=log)
        started.callback(processes.kill, holder)
        wait_for(lambda: log.read_text() or holder.poll() is not None, what="a place for them")
        if "mounted" not in log.read_text():
            skips.lacks(f"nothing can be mounted here: {log.read_text().strip()}")
        yield Roots(holder.pid, directory, started)
