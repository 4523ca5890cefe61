"""Run a built image under systemd-nspawn, with a read-only root and a network of its own."""

import os
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.drills.image.building import Image
from tests.support import processes
from tests.support.waiting import wait_for

ADDRESS = "10.0.0.1"
"""The container's address besides loopback. Nothing outside the container can be reached."""

_PREPARE = f"""
for group in $CONTROL_GROUPS; do echo $$ > $group/cgroup.procs; done
mount -t tmpfs tmpfs /run
ip link set lo up
ip address add {ADDRESS}/32 dev lo
exec "$@"
"""


class Container:
    """A container whose first process is the image's entry point."""

    def __init__(self, image: Image, nspawn: processes.Process, log: Path) -> None:
        self._image, self._nspawn, self._log = image, nspawn, log

    def output(self) -> str:
        return self._log.read_text()

    def find_pid(self) -> int | None:
        """Return the id of the container's first process outside the container, if it runs."""
        with suppress(OSError):
            children = Path(f"/proc/{self._nspawn.pid}/task/{self._nspawn.pid}/children")
            for child in children.read_text().split():
                if Path(f"/proc/{child}/comm").read_text().strip() == self._image.entry_point[0]:
                    return int(child)
        return None

    def wait_for_output(self, words: str) -> None:
        def has_ended_or_printed() -> bool:
            return self._nspawn.poll() is not None or words in self.output()

        wait_for(has_ended_or_printed, what=f"the words {words!r}", seconds=60, explain=self.output)
        assert words in self.output(), self.output()

    def execute(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a command in the container with the image's user and environment."""
        enter = ["nsenter", "--all", "--root", "--wd", f"--target={self.find_pid()}"]
        user = [f"--setuid={self._image.user}", f"--setgid={self._image.group}"]
        accounts = (self._image.root / "etc/passwd").read_text().splitlines()
        home = next(each.split(":")[5] for each in accounts if f":x:{self._image.user}:" in each)
        environment = ["env", "--ignore-environment", f"HOME={home}", *self._image.environment]
        command = [*enter, *user, *environment, *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=60)

    def send(self, number: signal.Signals) -> None:
        pid = self.find_pid()
        assert pid is not None, self.output()
        os.kill(pid, number)

    def wait_for_exit(self) -> int:
        wait_for(lambda: self._nspawn.poll() is not None, what="the end of the container", explain=self.output)
        return self._nspawn.wait()

    def stop(self) -> None:
        """Send the image's stop signal, and require the exit status 0."""
        self.send(signal.Signals[self._image.stop_signal])
        assert self.wait_for_exit() == 0, self.output()


@contextmanager
def run_container(
    image: Image,
    log: Path,
    *,
    volumes: Mapping[str, Path],
    read_only: Mapping[str, Path],
    arguments: Sequence[str] = (),
) -> Iterator[Container]:
    """Start the image with these mounts, and with its own command unless there are `arguments`."""
    assert set(volumes) == set(image.volumes), image.volumes
    for inside in read_only:  # A container engine also creates the mount points that are missing.
        (image.root / inside.lstrip("/")).mkdir(parents=True, exist_ok=True)
    options = [
        *("--quiet", "--register=no", "--keep-unit", "--console=pipe", "--link-journal=no"),
        *("--read-only", "--resolv-conf=off", "--timezone=off", "--no-new-privileges=yes"),
        *("--machine=kingbus", f"--directory={image.root}", f"--user={image.user}"),
        *(f"--setenv={each}" for each in image.environment),
        *(f"--bind={outside}:{inside}" for inside, outside in volumes.items()),
        *(f"--bind-ro={outside}:{inside}" for inside, outside in read_only.items()),
    ]
    with _own_control_groups() as groups:
        command = [
            *("env", f"CONTROL_GROUPS={' '.join(map(str, groups))}"),
            # The empty /run keeps the files of systemd-nspawn away from this machine's /run.
            *("unshare", "--mount", "--net", "sh", "-ec", _PREPARE, "sh"),
            *("systemd-nspawn", *options, "--", *image.entry_point, *(arguments or image.command)),
        ]
        nspawn = processes.start(command, log=log)
        container = Container(image, nspawn, log)
        try:
            yield container
        finally:
            if container.find_pid() is not None:
                container.send(signal.SIGKILL)
                container.wait_for_exit()
            processes.kill(nspawn)


@contextmanager
def _own_control_groups() -> Iterator[list[Path]]:
    """Create children of this process's control groups, in which systemd-nspawn creates its own."""
    lines = Path("/proc/self/cgroup").read_text().splitlines()
    own = {line.split(":")[1]: line.split(":", 2)[2] for line in lines}
    hierarchies = {"name=systemd": "systemd", "": "unified"} if "name=systemd" in own else {"": ""}
    groups = [
        Path(f"/sys/fs/cgroup/{folder}{own[name]}/kingbus-image-{os.getpid()}")
        for name, folder in hierarchies.items()
        if name in own
    ]
    for group in groups:
        group.mkdir()
    try:
        yield groups
    finally:
        for group in groups:
            wait_for(lambda group=group: _remove_tree(group), what=f"the removal of {group}", tolerate=(OSError,))


def _remove_tree(group: Path) -> bool:
    for folder, _, _ in os.walk(group, topdown=False):
        Path(folder).rmdir()
    return True
