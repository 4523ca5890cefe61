"""Works out the options with which MySQL or MariaDB would start, from its command line and its option files."""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Final

from kingbus.base.files import path_exists

_PACKAGE_FOLDERS: Final = frozenset({"/usr/sbin", "/usr/bin", "/usr/libexec"})
_PACKAGE_FILES: Final = ("/etc/my.cnf", "/etc/mysql/my.cnf")
"""What the packages' servers read. Other builds have places of their own."""
_SERVER_GROUP: Final = r"(?:mysqld|server|mariadbd?|client-server)(?:-[\d.]+)?"
_INCLUDE_DEPTH_MAX: Final = 10
_DEFAULT_PORT: Final = "3306"


@dataclass(frozen=True, slots=True, kw_only=True)
class StartOptions:
    """A server's options, and the `file` and `group` in which a line at the end overrules all other files."""

    values: dict[str, str]
    file: str
    group: str

    @property
    def port(self) -> str:
        return self.values.get("port", _DEFAULT_PORT)

    @property
    def is_read_only(self) -> bool:
        values = (self.values.get(name, "OFF").upper() for name in ("read_only", "super_read_only"))
        return any(each not in {"OFF", "0", "FALSE"} for each in values)


def read_start_options(root: Path, program: str, arguments: Sequence[str]) -> StartOptions | None:
    """Return None if it is unknown which files the server reads. Raises OSError or ValueError for an unreadable one."""
    given = dict(_parse_option(each[2:]) for each in arguments if each.startswith("--"))
    if "defaults_file" in given:
        files = [given["defaults_file"]]
    elif str(PurePosixPath(program).parent) in _PACKAGE_FOLDERS and "no_defaults" not in given:
        files = [each for each in _PACKAGE_FILES if path_exists(root / each.lstrip("/"))]
        files += filter(None, [given.get("defaults_extra_file")])
    else:
        return None
    if not files:
        return None
    suffix = given.get("defaults_group_suffix", "")
    groups = re.compile(f"{_SERVER_GROUP}(?:{re.escape(suffix)})?", re.IGNORECASE)
    values = {name: value for file in files for name, value in _read_file(root, file, groups, depth=0)}
    return StartOptions(values=values | given, file=files[-1], group=f"mysqld{suffix}")


def _read_file(root: Path, file: str, groups: re.Pattern[str], *, depth: int) -> Iterator[tuple[str, str]]:
    if depth > _INCLUDE_DEPTH_MAX or not file.startswith("/"):
        raise ValueError(f"cannot follow the include of {file}")
    applies = False
    for line in map(str.strip, (root / file.lstrip("/")).read_text(encoding="utf-8", errors="replace").splitlines()):
        if include := re.fullmatch(r"!include(dir)?\s+(.+)", line):
            for each in _list_option_files(root, include[2]) if include[1] else [include[2]]:
                yield from _read_file(root, each, groups, depth=depth + 1)
        elif group := re.match(r"\[(.*?)\]", line):
            applies = bool(groups.fullmatch(group[1].strip()))
        elif applies and line and not line.startswith(("#", ";")):
            yield _parse_option(line.partition("#")[0])


def _list_option_files(root: Path, folder: str) -> Iterable[str]:
    names = (each.name for each in (root / folder.lstrip("/")).iterdir() if each.suffix == ".cnf")
    return [f"{folder}/{name}" for name in sorted(names)]


def _parse_option(text: str) -> tuple[str, str]:
    name, has_value, value = text.partition("=")
    name = name.strip().lower().replace("-", "_").removeprefix("loose_").removeprefix("enable_")
    if name.startswith(("skip_", "disable_")):
        return name.partition("_")[2], "OFF"
    return name, value.strip().strip("\"'") if has_value else "ON"
