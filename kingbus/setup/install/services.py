"""Fits a bundle's units to a machine, and builds the commands that stand in for them.

A *program* is the list of words that runs kingbus there. Nothing here touches the machine.
"""

import hashlib
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kingbus.base.texts import quote_shell_words
from kingbus.setup.folder.bundle import GUARD_PASSWORD, GUARD_TOKEN, NODE_CONFIG
from kingbus.setup.folder.site import SetupError

NODE: Final = "kingbus"
GUARD: Final = "kingbus-guard"
NODE_DATA: Final = "var/lib/kingbus"
GUARD_DATA: Final = "var/lib/kingbus-guard"

_STAMP: Final = "SETUP_STAMP"
_HOMES: Final = ("/home", "/root", "/run/user")
_TEMPORARY: Final = ("/tmp", "/var/tmp")  # noqa: S108 - what PrivateTmp hides


def fit_unit(
    unit: str, program: Sequence[str], *, reads: Sequence[Path], writes: Sequence[Path] = (), needs: Sequence[Path] = ()
) -> str:
    """Make a unit run `program`, and open its sandbox for the folders that it reads and writes.

    The unit waits for the mounts of the folders that it `needs`. An archive is not among them.
    """
    start = "ExecStart=" + " ".join(map(_quote, program))
    unit, count = re.subn(r"(?m)^ExecStart=\S+", lambda _: start, unit)
    if count != 1 or "\n[Install]" not in unit:
        raise SetupError("each unit of a bundle needs one ExecStart, and a section [Install]")
    if any(_is_below(path, _HOMES) for path in (*reads, *writes)):
        unit = unit.replace("ProtectHome=yes", "ProtectHome=read-only")
    lines = [f"BindReadOnlyPaths={_quote(str(path))}" for path in reads if _is_below(path, _TEMPORARY)]
    for path in writes:
        key = "BindPaths" if _is_below(path, _TEMPORARY) else "ReadWritePaths"
        # With the dash, a node starts although its archive is gone. Commits may wait for it.
        lines.append(f"{key}={_quote(f'-{path}')}")
    if writes:
        # The nodes that share an archive may have only their group in common.
        unit = unit.replace("UMask=0077", "UMask=0007")
        unit = unit.replace("\nAfter=", "\nAfter=remote-fs.target ", 1)
    mounts = "".join(f"RequiresMountsFor={_quote(str(path))}\n" for path in needs)
    unit = unit.replace("\n[Service]", f"{mounts}\n[Service]", 1)
    if not lines:
        return unit
    added = "\n".join(["", "# The exceptions on this machine.", *lines, "", "[Install]"])
    return unit.replace("\n[Install]", added)


def stamp_unit(unit: str, *uses: object) -> str:
    """Give a unit's processes a digest of the unit, and of what else they read only at their start.

    A process then shows by its environment whether it is outdated. All users can see the digest, so `uses` must hold no
    password.
    """
    digest = hashlib.sha256(repr((unit, *uses)).encode()).hexdigest()[:16]
    lines = f"# Tells `kingbus setup install` whether the running process is outdated.\nEnvironment={_STAMP}={digest}"
    return unit.replace("\n[Install]", f"\n{lines}\n\n[Install]")


def find_stamp(unit_or_environment: bytes) -> bytes:
    found = re.search(rf"\b{_STAMP}=(\w+)".encode(), unit_or_environment)
    return found[1] if found else b""


def node_command(program: Sequence[str], root: Path) -> str:
    return quote_shell_words([*program, "run", "--config", str(root / NODE_CONFIG)])


def guard_command(program: Sequence[str], root: Path, environment: str) -> str:
    """Build the shell's form of what the guard's unit does with this environment file."""
    found = re.findall(r"""(?m)^(\w+)=(["']?)(.*)\2$""", environment)
    variables = {name: value for name, _, value in found}
    options = variables.pop("GUARD_OPTIONS", "").split()
    return quote_shell_words(
        [
            *("env", *(f"{name}={value}" for name, value in variables.items())),
            *(*program, "source", "guard", *options),
            *("--target-password-file", str(root / GUARD_PASSWORD)),
            *("--token-file", str(root / GUARD_TOKEN)),
            *("--save-to", str(root / GUARD_DATA)),
        ]
    )


def _is_below(path: Path, folders: Sequence[str]) -> bool:
    return any(path.is_relative_to(folder) for folder in folders)


def _quote(word: str) -> str:
    """Quote a word as systemd.syntax(7) says."""
    if not word.isprintable():
        raise SetupError(f"a unit cannot name {word!r}, which has a control character")
    if re.fullmatch(r"[\w/.=+@-]+", word):
        return word
    return '"' + re.sub(r'["\\]', r"\\\g<0>", word).replace("%", "%%") + '"'
