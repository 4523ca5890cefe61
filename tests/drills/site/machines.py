"""Boot machines with systemd on a bridge that only this process and its children can see.

Each machine is a container of `systemd-nspawn` on an overlay of one root directory. The machines share this machine's
kernel, so a power cut keeps what a process has written but not yet synced.
"""

import ctypes
import os
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from tests.support import processes
from tests.support.waiting import wait_for

_CLONE_NEWNS, _CLONE_NEWNET = 0x20000, 0x40000000
_BRIDGE = "site"
_ENVIRONMENT = ("HOME=/root", "LANG=C.UTF-8", "PATH=/usr/local/bin:/usr/sbin:/usr/bin")
_COMMAND_SECONDS = 600
NUMBERS = {"node1": 1, "node2": 2, "node3": 3, **{f"db{each}": 10 + each for each in range(1, 7)}, "app": 20}
"""The names that every machine can resolve, and the last numbers of their first addresses."""
SHARED_DIRECTORY = "/mnt/archive"
"""All machines of a site see the same files here, as on a file server."""


class CommandError(AssertionError):
    """A command on a machine has ended with an exit status that was not expected."""


def enter_own_namespaces() -> None:
    """Give this process mounts and a network of its own, in which it has the address 10.0.0.254.

    Call this before any thread is started. The network has no route to any other.
    """
    if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNS | _CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "unshare")
    _run("mount --make-rprivate /")
    _run("mount -t tmpfs tmpfs /run")  # systemd-nspawn keeps files there
    _run("ip link set lo up")
    # Without an address of its own, a bridge takes one of its ports', and changes it with them.
    _run(f"ip link add {_BRIDGE} address 02:00:00:00:00:fe type bridge")
    _run(f"ip address add 10.0.0.254/24 dev {_BRIDGE}")
    _run(f"ip link set {_BRIDGE} up")


def home_of(user: str) -> str:
    return "/root" if user == "root" else f"/home/{user}"


def _run(command: str) -> None:
    subprocess.run(shlex.split(command), check=True)


def _own_cgroups() -> list[Path]:
    """Find this process's cgroup in each hierarchy in which systemd tracks its services."""
    top = Path("/sys/fs/cgroup")
    is_unified = (top / "cgroup.controllers").exists()
    mounts = {"": top} if is_unified else {"": top / "unified", "name=systemd": top / "systemd"}
    lines = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    found = [mounts[name] / path.lstrip("/") for _, name, path in lines if name in mounts]
    return [each for each in found if each.exists()]


class Machine:
    """A machine at the address that `hosts` has for its name. Commands and their output are appended to `drill.log`."""

    def __init__(
        self, name: str, *, hosts: Mapping[str, str], base: Path, directory: Path, mounts: Mapping[str, Path]
    ) -> None:
        self.name = name
        self.number = NUMBERS[name]
        self.host = hosts[name]
        self._hosts = hosts
        self._base = base
        self._logs = directory
        self._disk = directory / name
        self._shared = directory / "shared"
        self._mounts = mounts
        self._cgroups = [each / f"kingbus-site-{os.getpid()}-{name}" for each in _own_cgroups()]
        self._container: subprocess.Popen[bytes] | None = None
        self._init_pid = 0

    @property
    def is_running(self) -> bool:
        return self._container is not None

    @property
    def shell_command(self) -> list[str]:
        """The command that opens root's shell on the running machine."""
        return ["nsenter", "--all", f"--target={self._init_pid}", "env", "-i", *_ENVIRONMENT, "bash"]

    def path(self, name: str) -> Path:
        """Return where this process sees a file of the machine's disk."""
        return self._disk / "root" / name.lstrip("/")

    def write(self, name: str, text: str) -> None:
        self.path(name).parent.mkdir(parents=True, exist_ok=True)
        self.path(name).write_text(text)

    def write_hosts(self) -> None:
        """Write /etc/hosts as Debian's installer does. The lines of the other machines stand in for DNS."""
        lines = [
            "127.0.0.1 localhost",
            f"127.0.1.1 {self.name}",
            "::1 localhost ip6-localhost ip6-loopback",
            *(f"{host} {name}" for name, host in self._hosts.items() if name != self.name),
        ]
        self.write("/etc/hosts.new", "\n".join([*lines, ""]))
        self.path("/etc/hosts.new").replace(self.path("/etc/hosts"))  # no program may read half a file

    def copy_from(self, origin: Machine, name: str) -> None:
        """Copy a file or directory of another machine, with its owners and modes."""
        subprocess.run(["cp", "--archive", origin.path(name), self.path(name).parent], check=True)

    def delete(self, *patterns: str) -> None:
        """Delete what matches these shell patterns from the disk, also while the power is off."""
        command = f"rm -r {' '.join(patterns)}"
        subprocess.run(["chroot", self.path("/"), "sh", "-c", command], check=True)

    def power_on(self) -> None:
        """Begin to boot, from a new disk if the machine has none."""
        if not self._disk.exists():
            self._make_disk()
        for each in self._cgroups:
            each.mkdir()
        moves = [f"echo $$ > {shlex.quote(str(each))}/cgroup.procs" for each in self._cgroups]
        command = [
            *("setpriv", "--pdeathsig=KILL", "systemd-nspawn", "--boot", "--register=no"),
            *("--keep-unit", "--console=read-only", "--resolv-conf=off", "--link-journal=no"),
            f"--directory={self.path('/')}",
            f"--machine={self.name}",
            f"--network-bridge={_BRIDGE}",
            f"--bind={self._shared}:{SHARED_DIRECTORY}",
            *(f"--bind-ro={outside}:{inside}" for inside, outside in self._mounts.items()),
        ]
        with (self._logs / f"{self.name}-console.log").open("ab") as console:
            self._container = subprocess.Popen(
                ["sh", "-ec", "\n".join([*moves, f"exec {shlex.join(command)}"])],
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                start_new_session=True,
            )

    def wait_until_booted(self) -> None:
        """Wait until systemd has started all units that are enabled, and the network is up."""
        console = self._logs / f"{self.name}-console.log"
        self._init_pid = wait_for(
            self._find_init, what=f"systemd on {self.name}", explain=lambda: processes.tail(console)
        )
        wait_for(
            lambda: self.run("systemctl is-system-running --wait", codes=(0, 1)).strip() in {"running", "degraded"},
            what=f"the boot of {self.name}",
            every=0.5,
        )
        self.run("systemctl start network-online.target")

    def boot(self) -> None:
        self.power_on()
        self.wait_until_booted()

    def run(self, script: str, *, codes: tuple[int, ...] = (0,), is_logged: bool = True, user: str = "root") -> str:
        """Run commands in a user's home directory, and return all that they print."""
        *enter, shell = self.shell_command
        limit = ["timeout", "--kill-after=5", str(_COMMAND_SECONDS)]
        login = ["setpriv", f"--reuid={user}", f"--regid={user}", "--init-groups", "env", f"HOME={home_of(user)}"]
        done = subprocess.run(
            [*enter, *login, *limit, shell, "-e", "-c", f"cd\n{script}"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            start_new_session=True,  # no command may ask at the drill's terminal
        )
        record = f"{self.name}{'#' if user == 'root' else '$'} {script.strip()}\n{done.stdout}[exit {done.returncode}]"
        if is_logged:
            with (self._logs / "drill.log").open("a") as log:
                log.write(f"{time.strftime('%T')} {record}\n\n")
        if done.returncode not in codes:
            raise CommandError(record)
        return done.stdout

    def shut_down(self) -> None:
        """Stop all services in an orderly way, and power off."""
        assert self._container is not None
        os.kill(self._init_pid, signal.SIGRTMIN + 4)  # as `systemctl poweroff`
        self._container.wait(timeout=120)
        self.cut_power()

    def finish_reboot(self) -> None:
        """Wait until `systemctl reboot` has ended the container, and boot again."""
        assert self._container is not None
        self._container.wait(timeout=120)
        self.cut_power()
        self.boot()

    def cut_power(self) -> None:
        """Kill all processes. The cable goes first, so that no peer sees a connection close."""
        if self._container is None:
            return
        subprocess.run(["ip", "link", "delete", f"vb-{self.name}"], capture_output=True)
        if init_pid := self._find_init():
            os.kill(init_pid, signal.SIGKILL)
        else:
            self._container.kill()
        self._container.wait(timeout=60)
        self._container = None
        wait_for(self._remove_cgroups, what=f"the end of {self.name}", tolerate=(OSError,))

    def discard(self) -> None:
        """Cut the power and delete the disk. The journal is kept among the logs."""
        if self.is_running:
            with suppress(CommandError), (self._logs / f"{self.name}-journal.log").open("a") as log:
                log.write(self.run("journalctl --output=short-precise", is_logged=False))
        self.cut_power()
        if self._disk.exists():
            subprocess.run(["umount", "--lazy", self.path("/")], check=True)
            shutil.rmtree(self._disk)

    def _make_disk(self) -> None:
        for name in ("root", "changes", "work"):
            (self._disk / name).mkdir(parents=True)
        self._shared.mkdir(exist_ok=True)
        layers = f"lowerdir={self._base},upperdir={self._disk}/changes,workdir={self._disk}/work"
        subprocess.run(["mount", "-t", "overlay", "-o", layers, "site", self.path("/")], check=True)
        self.write("/etc/hostname", f"{self.name}\n")
        self.write_hosts()
        self.write("/etc/resolv.conf", "")
        self.write(
            "/etc/systemd/network/10-site.network",
            f"[Match]\nName=host0\n[Network]\nAddress={self.host}/24\nLinkLocalAddressing=no\n",
        )
        enable = ["systemctl", "--quiet", "enable", "systemd-networkd"]
        subprocess.run(["chroot", self.path("/"), *enable], check=True)

    def _find_init(self) -> int:
        """Return the process id that the machine's systemd has here, or 0."""
        assert self._container is not None
        command = ["pgrep", "--parent", str(self._container.pid), "--exact", "systemd"]
        return int(subprocess.run(command, capture_output=True, text=True).stdout or 0)

    def _remove_cgroups(self) -> bool:
        for each in self._cgroups:
            for directory, _, _ in os.walk(each, topdown=False):
                Path(directory).rmdir()
        return True
