"""Asks and changes this machine's operating system for `setup install`: users and systemd."""

import grp
import os
import pwd
import re
import subprocess
import sys
import sysconfig
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from kingbus.base.files import folder_exists, regular_file_exists
from kingbus.setup.folder.site import SetupError
from kingbus.setup.install.services import NODE, NODE_DATA

DISABLE_COMMAND: Final = "systemctl disable --now kingbus-guard kingbus"
DISABLE_GUARD_COMMAND: Final = "systemctl disable --now kingbus-guard"
DISABLE_NODE_COMMAND: Final = f"systemctl disable --now {NODE}"
USER: Final = "kingbus"
USUAL_ID: Final = 595
"""The id of the user and its group, if free. A shared archive needs the same on each machine."""

_PACKAGE: Final = Path(__file__).resolve().parents[2]
_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_COMMAND_SECONDS_MAX: Final = 120
_SETTLE_SECONDS: Final = 3
_POLL_SECONDS: Final = 0.2
READY_STATUS: Final = "ready"
"""The status that a node gives systemd once it accepts connections."""
_GUARD_SYSTEMD_MIN: Final = 247  # for LoadCredential


@dataclass(frozen=True, slots=True)
class User:
    """The node's user. Its access can be tried before it is created."""

    uid: int
    gid: int
    groups: tuple[int, ...] = ()

    @classmethod
    def find_or_choose(cls) -> Self:
        with suppress(KeyError):
            found = pwd.getpwnam(USER)
            gid = _group_id() or _free_id()
            return cls(found.pw_uid, gid, tuple(os.getgrouplist(USER, gid)))
        return cls(_free_id(), _group_id() or _free_id())

    def create(self) -> None:
        """Create the group and the user, unless they exist."""
        if _group_id() is None:
            _run(["groupadd", "--system", f"--gid={self.gid}", USER])
        try:
            pwd.getpwnam(USER)
        except KeyError:
            ids = [f"--uid={self.uid}", f"--gid={self.gid}"]
            login = [f"--home-dir=/{NODE_DATA}", "--shell=/usr/sbin/nologin"]
            _run(["useradd", "--system", *ids, *login, USER])


def _group_id() -> int | None:
    try:
        return grp.getgrnam(USER).gr_gid
    except KeyError:
        return None


def _free_id() -> int:
    used = {each.pw_uid for each in pwd.getpwall()}
    used |= {each.gr_gid for each in grp.getgrall() if each.gr_name != USER}
    return min(set(range(USUAL_ID, USUAL_ID + len(used) + 1)) - used)


def find_program() -> list[str]:
    """Return the words that run this very kingbus from any directory and environment."""
    script = Path(sysconfig.get_path("scripts"), "kingbus")
    where = _try([sys.executable, "-I", "-c", "import kingbus; print(kingbus.__path__[0])"])
    if regular_file_exists(script) and where.stdout and Path(where.stdout.strip()).resolve() == _PACKAGE:
        return [str(script)]
    return ["/usr/bin/env", f"PYTHONPATH={_PACKAGE.parent}", sys.executable, "-P", "-m", "kingbus"]


def program_folders() -> list[Path]:
    """List the folders with this kingbus, its libraries and its Python."""
    folders = {Path(sys.prefix), Path(sys.base_prefix), _PACKAGE.parent}
    folders |= {each.resolve() for each in folders}
    return sorted(each for each in folders if folders.isdisjoint(each.parents))


def require_systemd(*, with_guard: bool) -> None:
    """Raise SetupError unless this process can install the services."""
    otherwise = "`--root DIR` only writes the files, and prints the commands that start them"
    if os.geteuid() != 0:
        raise SetupError("only root can install the services", hint=f"use sudo; {otherwise}")
    if not folder_exists(Path("/run/systemd/system")):
        raise SetupError("systemd does not run on this machine", hint=otherwise)
    version = re.match(r"systemd (\d+)", _run(["systemctl", "--version"]))
    if with_guard and version and int(version[1]) < _GUARD_SYSTEMD_MIN:
        raise SetupError(
            f"a guard needs systemd {_GUARD_SYSTEMD_MIN}, and this machine has {version[1]}",
            hint="use --no-guard, and run the guards on other machines",
        )


def require_runnable(program: Sequence[str], user: User) -> None:
    if (done := _try([*program, "--version"], user)).returncode:
        raise SetupError(
            f"the user {USER} cannot run the kingbus in {_PACKAGE.parent}: {_last_line(done)}",
            hint="install kingbus and its Python where all users can read them, as in /opt/kingbus",
        )


def can_write(folder: Path, user: User | None) -> bool:
    """Try to create a file in a folder, in a process that can be ended if the mount hangs."""
    script = 'file=$(mktemp "$1/install-XXXXXX.partial") && rm "$file"'
    return _try(["sh", "-c", script, "sh", str(folder)], user).returncode == 0


def find_process(name: str) -> int:
    """Return the id of a service's main process, or 0."""
    return int(_show(name, "MainPID") or 0)


def read_environment(process: int) -> bytes | None:
    """Return None if the process has ended, or a container hides its environment from root."""
    with suppress(OSError):
        return Path(f"/proc/{process}/environ").read_bytes()
    return None


def stop_service(name: str) -> None:
    if _show(name, "ActiveState") not in {"inactive", "failed"}:
        _run(["systemctl", "stop", name])


def start_services(names: Sequence[str], *, restart: bool = False) -> None:
    """Enable and start the services, and see that they stay up. Without `restart`, a running one is left alone.

    A new service that fails is disabled again. systemd would retry for ever, and two empty nodes that a member has
    refused would found a cluster of their own as soon as that member stops.
    """
    _run(["systemctl", "daemon-reload"])
    for name in names:
        is_stopped = bool(_try(["systemctl", "is-active", name]).returncode)
        is_new = is_stopped and bool(_try(["systemctl", "is-enabled", name]).returncode)
        try:
            if restart:
                # One job, which systemd finishes even if this command is killed.
                _run(["systemctl", "restart", name])
            _run(["systemctl", "enable", "--now", name])
            process = _show(name, "MainPID")
            if name == NODE:
                _wait_until_ready(name, process)
            time.sleep(_SETTLE_SECONDS)
            _require_running(name, process)
        except SetupError as error:
            is_disabled = is_new and not _try(["systemctl", "disable", "--now", name]).returncode
            raise SetupError(
                f"the service {name} is installed, but has not started{', and is disabled' if is_disabled else ''}: "
                f"{error}",
                hint=f"`journalctl -u {name}` says why; then repeat this command",
            ) from None


def _wait_until_ready(name: str, process: str) -> None:
    """Wait for a node's start. systemd does not, because the machine's database would wait too."""
    deadline = time.monotonic() + _COMMAND_SECONDS_MAX
    while _show(name, "StatusText") != READY_STATUS:
        _require_running(name, process)
        if time.monotonic() > deadline:
            raise SetupError(f"it is not ready after {_COMMAND_SECONDS_MAX} s")
        time.sleep(_POLL_SECONDS)


def _require_running(name: str, process: str) -> None:
    if process == "0" or _show(name, "MainPID") != process:
        raise SetupError("it has exited")


def _show(name: str, key: str) -> str:
    return _run(["systemctl", "show", f"--property={key}", "--value", name])


def _try(words: Sequence[str], user: User | None = None) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(
            words,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            cwd="/",
            env={"PATH": f"{os.environ.get('PATH') or _PATH}:{_PATH}"},
            user=user.uid if user else None,
            group=user.gid if user else None,
            extra_groups=user.groups if user else None,
            timeout=_COMMAND_SECONDS_MAX,
            check=False,
        )
    except OSError as error:
        return subprocess.CompletedProcess(words, 1, "", str(error.strerror))
    except subprocess.TimeoutExpired:
        raise SetupError(f"`{' '.join(words)}` took over {_COMMAND_SECONDS_MAX} s") from None


def _run(words: Sequence[str]) -> str:
    if (done := _try(words)).returncode:
        raise SetupError(f"`{' '.join(words)}` failed: {_last_line(done)}")
    return done.stdout.strip()


def _last_line(done: subprocess.CompletedProcess[str]) -> str:
    return done.stderr.strip().rpartition("\n")[2] or f"exit code {done.returncode}"
