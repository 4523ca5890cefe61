"""Checks and runs the shell command with which `kingbus instance seed --with COMMAND` copies data to a server.

An ordinary command starts copying as soon as it runs, so only its syntax and the existence of its program can be
checked in advance. A script that has `SEED_CHECK_MARKER_LINE` among its first lines supports a dry run, and is run with
`SEED_CHECK=1` before anything is changed.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.files import regular_file_exists
from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.servers.server import OperatorAccount

SEED_CHECK_MARKER_LINE: Final = b"# kingbus: supports SEED_CHECK"
_SCRIPT_HEADER_BYTES: Final = 4096
_SHELL_SECONDS_MAX: Final = 30.0
_SHELL_ASSIGNMENT_PATTERN: Final = re.compile(r"[A-Za-z_]\w*=")
_SHELL_OPERATOR_PATTERN: Final = re.compile(r"[;&|()`\n]")
_PLAIN_PROGRAM_NAME_PATTERN: Final = re.compile(r"[\w/.][\w/.+@ -]*")
_NOTHING_CHANGED_HINT: Final = "nothing was changed; fix the cause, and run the command again"


@dataclass(frozen=True, slots=True, kw_only=True)
class ShellCommandProgram:
    """The program that a command begins with, and the PATH in which the shell searches for it."""

    name: str
    search_path: str
    is_shell_argument: bool = False
    """Whether the program is a script passed to `sh` or `bash`, and so need not be executable."""

    def file(self) -> str | None:
        if self.is_shell_argument and regular_file_exists(Path(self.name)):
            return self.name
        return shutil.which(self.name, path=self.search_path)


def find_first_program(command: str) -> ShellCommandProgram | None:
    """Find the program that a shell command runs first, skipping variable assignments, `env`, and a leading `sh` or
    `bash`.

    Return None if the program cannot be determined without running the command.
    """
    try:
        words = [os.path.expandvars(word) for word in shlex.split(command)]
    except ValueError:
        return None
    search_path = os.environ.get("PATH", os.defpath)
    while words and (words[0] == "env" or _SHELL_ASSIGNMENT_PATTERN.match(words[0])):
        word = words.pop(0)
        if _SHELL_OPERATOR_PATTERN.search(word) or (word.startswith("PATH=") and re.search("[$~]", word)):
            return None
        if word.startswith("PATH="):
            search_path = word.removeprefix("PATH=")
    is_shell_argument = len(words) > 1 and words[0] in {"sh", "bash"} and words[1][:1] != "-"
    name = os.path.expanduser(words[is_shell_argument]) if words else ""  # noqa: PTH111
    # Return None if the program's name contains shell syntax, or if the command defines a shell function, because the
    # program cannot then be looked up in PATH.
    if not _PLAIN_PROGRAM_NAME_PATTERN.fullmatch(name) or re.match(r"\s*\w+\s*\(", command):
        return None
    return ShellCommandProgram(name=name, search_path=search_path, is_shell_argument=is_shell_argument)


def supports_seed_check(command: str) -> bool:
    """Return whether the copy command supports a dry run with `SEED_CHECK=1`: it must be a single script that contains
    `SEED_CHECK_MARKER_LINE`.

    In a compound command, the variable might not reach the script, or another program might start copying.
    """
    program = None if _SHELL_OPERATOR_PATTERN.search(command) else find_first_program(command)
    if program is not None and (file := program.file()):
        with suppress(OSError), Path(file).open("rb") as script:
            return SEED_CHECK_MARKER_LINE in script.read(_SCRIPT_HEADER_BYTES).splitlines()
    return False


def check_command_can_start(command: str) -> None:
    """Raise KingbusError if the copy command given with `--with` has a shell syntax error, or if its program does not
    exist. The command is not run.
    """
    if (parsed := _run_shell("-n", "-c", command)).returncode:
        why = escape_and_truncate(parsed.stderr.strip(), 300)
        raise KingbusError(f"the command of --with is malformed: {why}", hint=_NOTHING_CHANGED_HINT)
    program = find_first_program(command)
    if program is None or program.file():
        return
    is_built_in = _run_shell("-c", 'PATH=/dev/null; command -v "$0"', program.name).returncode == 0
    if "/" in program.name or not is_built_in:
        raise KingbusError(
            f"the copy command given with --with does not exist, or is not executable: {program.name}",
            hint=_NOTHING_CHANGED_HINT,
        )


def build_command_environment(account: OperatorAccount, *, donor: str, target: str) -> dict[str, str]:
    """Build the environment variables for the copy command of `kingbus instance seed --with`. They give the command the
    addresses of the servers to copy from and to, and the operator's database user and password.
    """
    origin, destination = Address.parse(donor), Address.parse(target)
    return {name: value for name, value in os.environ.items() if name != "SEED_CHECK"} | {
        "DONOR_HOST": origin.host,
        "DONOR_PORT": str(origin.port),
        "SEED_HOST": destination.host,
        "SEED_PORT": str(destination.port),
        "SEED_USER": account.user,
        "KINGBUS_TARGET_PASSWORD": account.password.reveal(),
    }


def run_script_preflight_checks(command: str, environment: Mapping[str, str]) -> None:
    """Run the operator's copy script in its dry-run mode (`SEED_CHECK=1`), if it has one, before any data is erased.
    Raises KingbusError if the script exits with an error.
    """
    if supports_seed_check(command) and (code := run_copy_command(command, {**environment, "SEED_CHECK": "1"})):
        raise KingbusError(
            f"the copy script failed its preliminary checks (SEED_CHECK=1), with exit status {code}",
            hint=_NOTHING_CHANGED_HINT,
        )


def run_copy_command(command: str, environment: Mapping[str, str]) -> int:
    """Run the operator's copy command in a shell, with this process's stdin, stdout and stderr, and return its exit
    status.
    """
    sys.stdout.flush()
    return subprocess.call(command, shell=True, env=environment)  # noqa: S602


def _run_shell(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["/bin/sh", *words], capture_output=True, text=True, errors="replace", timeout=_SHELL_SECONDS_MAX, check=False
    )
