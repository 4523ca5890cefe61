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
        _run("install")
        os.environ[_ENTERED_BY] = str(os.getpid())
        python = str(_ENVIRONMENT / "bin/python")
        os.execv(python, [python, str(Path(sys.argv[0]).resolve()), *sys.argv[1:]])
    # Nodes run from bytecode, as installed ones do: compiling takes half of a start.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)


def fetch(*servers: str) -> None:
    """Fetch servers by their names in `scripts/servers --only`.

    Nothing is fetched for a caller that was in the environment already, such as a test.
    """
    if servers and os.environ.get(_ENTERED_BY) == str(os.getpid()):
        _run("servers", "--only", *servers)


def _run(script: str, *options: str) -> None:
    if subprocess.run([ROOT / "scripts" / script, *options], check=False).returncode != 0:
        sys.exit(2)
