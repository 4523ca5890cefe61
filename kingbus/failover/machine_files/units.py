"""Reads systemd's services from their files, with their templates, drop-ins and aliases; see systemd.unit(5)."""

import re
import shlex
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kingbus.base.files import folder_exists

_FOLDERS: Final = (
    "etc/systemd/system",
    "run/systemd/system",
    "run/systemd/generator",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
)
"""The first folder that has a file of some name wins."""
_RUNNING: Final = "run/systemd/units"
"""Has a link `invocation:NAME` for each unit that runs."""
_VARIABLE: Final = re.compile(r"\$(?:\{(\w+)\}|(\w+))")


@dataclass(frozen=True, slots=True, kw_only=True)
class Service:
    """A service, with the values of each key in the order in which they were assigned."""

    name: str
    names: frozenset[str]
    """Its name and its aliases."""
    values: Mapping[str, Sequence[str]]

    def list_words(self, key: str) -> list[str]:
        return [word for value in self.values.get(key, ()) for word in value.split()]

    def outlasts(self, other: Service) -> bool:
        """Tell whether a shutdown stops `other` before this service."""
        return bool(other.names & {*self.list_words("Before")} or self.names & {*other.list_words("After")})

    def expand_command(self, root: Path) -> str:
        """Return `ExecStart` with the values of its variables. Raises OSError or ValueError if those are unknown."""
        assignments = [each for value in self.values.get("Environment", ()) for each in shlex.split(value)]
        for name in self.values.get("EnvironmentFile", ()):
            with suppress(FileNotFoundError):
                assignments += _read_lines(root / name.lstrip("-/"))
        variables = {name: value.strip("\"'") for name, _, value in (each.partition("=") for each in assignments)}
        return _VARIABLE.sub(
            lambda found: variables.get(found[1] or found[2], ""), " ".join(self.list_words("ExecStart"))
        )


class UnitFiles:
    """The unit files below `root`. The constructor and all methods raise OSError."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._paths: dict[str, list[Path]] = defaultdict(list)
        for folder in _FOLDERS:
            for path in _list_folder(root / folder):
                self._paths[path.name].append(path)
        links = (paths[0] for name, paths in self._paths.items() if name.endswith(".service"))
        self._aliases = {each.name: each.readlink().name for each in links if each.is_symlink()}

    def list_services_in_use(self) -> Iterator[Service]:
        """Yield the services that run or are enabled, and whose files can be read."""
        folders = [
            path for name, paths in self._paths.items() if name.endswith((".wants", ".requires")) for path in paths
        ]
        links = (each for folder in (*folders, self._root / _RUNNING) for each in _list_folder(folder))
        names = {each.name.removeprefix("invocation:") for each in links if each.suffix == ".service"}
        for name in sorted({self._aliases.get(each, each) if "@" not in each else each for each in names}):
            with suppress(OSError):
                if service := self.read_service(name):
                    yield service

    def read_service(self, name: str) -> Service | None:
        """Return None if the service has no file."""
        template, instance = re.sub(r"@.*\.", "@.", name), name.partition("@")[2].removesuffix(".service")
        if not (files := self._paths.get(name) or self._paths.get(template)):
            return None
        aliases = {alias for alias, target in self._aliases.items() if target in {name, template}}
        names = {name, *(each.replace("@.", f"@{instance}.") for each in aliases)}
        drop_ins: dict[str, Path] = {}
        for owner in (*sorted(names), template):
            for path in (each for folder in self._paths.get(f"{owner}.d", ()) for each in _list_folder(folder)):
                drop_ins.setdefault(path.name, path)
        values: dict[str, list[str]] = defaultdict(list)
        for path in (files[0], *(drop_ins[each] for each in sorted(drop_ins) if each.endswith(".conf"))):
            for line in _read_lines(path):
                key, _, value = (each.strip() for each in line.partition("="))
                if value:
                    values[key].append(re.sub("%[iI]", lambda _: instance, value))
                elif key not in {"Before", "After"}:  # An order cannot be taken back.
                    values[key].clear()
        return Service(name=name, names=frozenset(names), values=values)


def _list_folder(folder: Path) -> list[Path]:
    return sorted(folder.iterdir()) if folder_exists(folder) else []


def _read_lines(file: Path) -> list[str]:
    lines = (each.strip() for each in file.read_text(encoding="utf-8", errors="replace").splitlines())
    return "\n".join(each for each in lines if not each.startswith(("#", ";"))).replace("\\\n", " ").splitlines()
