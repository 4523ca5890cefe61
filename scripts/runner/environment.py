"""The virtual environment that the scripts run in, and the servers that they need."""

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
_ENVIRONMENT = ROOT / ".venv"
_ENTERED_BY = "KINGBUS_SCRIPT_PID"


def enter() -> None:
    """Start the script again with the interpreter of `.venv`, which is created or updated first."""
    if Path(sys.prefix).resolve() != _ENVIRONMENT.resolve():
        if not _succeeds("install"):
            sys.exit(2)
        os.environ[_ENTERED_BY] = str(os.getpid())
        python = str(_ENVIRONMENT / "bin/python")
        os.execv(python, [python, str(Path(sys.argv[0]).resolve()), *sys.argv[1:]])
    # Nodes run from bytecode, as installed ones do: compiling takes half of a start.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)


def leave_old_python() -> None:
    """Start the script again with a supported Python, if `python3` is an older one."""
    if sys.version_info < (3, 14):
        command = [str(ROOT / "scripts/install"), "--print-python"]
        found = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
        if found.returncode != 0:
            sys.exit(1)
        python = found.stdout.strip()
        os.execvp(python, [python, *sys.argv])


def check_servers() -> None:
    """Exit before anything is installed if this machine has no way to a database server."""
    if not _was_entered() and not _succeeds("servers", "--check"):
        sys.exit(1)


def fetch(*servers: str) -> None:
    """Fetch servers by their names in `scripts/servers --only`, or exit."""
    if not try_fetch(*servers):
        sys.exit(2)


def try_fetch(*servers: str) -> bool:
    """Fetch servers, and return whether that worked.

    Nothing is fetched for a caller that was in the environment already, such as a test.
    """
    return not (servers and _was_entered()) or _succeeds("servers", "--only", *servers)


def _was_entered() -> bool:
    return os.environ.get(_ENTERED_BY) == str(os.getpid())


def _succeeds(script: str, *options: str) -> bool:
    return subprocess.run([ROOT / "scripts" / script, *options], check=False).returncode == 0
