"""Reads from a machine's files how the site's database servers there are started and stopped, and finds what is wrong
with that, for `setup install` and the guard.

All paths are below a `root`. Files are used instead of processes, because the guard's sandbox hides other users'
processes. What cannot be read is unknown, and causes no warning.

systemd's services, with their commands and their order, are read with their templates, drop-ins and aliases; see
systemd.unit(5). The options with which MySQL or MariaDB would start come from its command line and its option files.
"""

import re
import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Final

from kingbus.base.files import folder_exists, path_exists
from kingbus.base.inputs.addresses import Address
from kingbus.base.net import own_machine, resolver
from kingbus.mysql.servers.start_faults import StartFaults

_NODE_UNIT: Final = "kingbus.service"
_SERVER_PROGRAM: Final = re.compile(r"(/\S*(?:bin|libexec)/(?:mysqld|mariadbd)(?:[_-]safe)?)(?![^\s\"';])")
_SERVER_CONTAINER: Final = re.compile(
    r"\b(?:docker|podman) (?:run|start)\b.*[ /](?:mysql|mysql-server|mariadb|percona|percona-server)(?:[:@]\S+)?(?: |$)"
)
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
_PACKAGE_FOLDERS: Final = frozenset({"/usr/sbin", "/usr/bin", "/usr/libexec"})
_PACKAGE_FILES: Final = ("/etc/my.cnf", "/etc/mysql/my.cnf")
"""What the packages' servers read. Other builds have places of their own."""
_SERVER_GROUP: Final = r"(?:mysqld|server|mariadbd?|client-server)(?:-[\d.]+)?"
_INCLUDE_DEPTH_MAX: Final = 10
_DEFAULT_PORT: Final = "3306"


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseUnit:
    """A service that runs MySQL or MariaDB. `options` is None if they are unknown."""

    name: str
    stops_late: bool
    """Whether this machine has a node that a shutdown may stop first."""
    options: StartOptions | None


def list_database_units(root: Path) -> list[DatabaseUnit]:
    """List the database services that run or are enabled."""
    try:
        files = UnitFiles(root)
        node = files.read_service(_NODE_UNIT)
        services = [each for each in files.list_services_in_use() if _runs_database(each)]
    except OSError:
        return []
    return [
        DatabaseUnit(
            name=each.name, stops_late=bool(node and not node.outlasts(each)), options=_find_options(root, each)
        )
        for each in services
    ]


def find_start_faults(root: Path, addresses: Iterable[str]) -> dict[str, StartFaults]:
    """Return the faults of those servers at `addresses` that are on this machine. This may wait for name servers."""
    units = list_database_units(root)
    found = {}
    for address in addresses:
        server = Address.parse(address)
        own = [each for each in units if each.options and each.options.port == str(server.port)]
        late = tuple(each.name for each in own or units if each.stops_late and (own or each.options is None))
        # If several units have this port, it is unknown which of them is the server's.
        options = own[0].options if len(own) == 1 else None
        faults = StartFaults(late_units=late)
        if options is not None and not options.is_read_only:
            faults = StartFaults(late_units=late, writable_file=options.file, group=options.group)
        if faults != StartFaults() and any(map(own_machine.has_address, resolver.list_ips(server.host))):
            found[address] = faults
    return found


def _runs_database(service: Service) -> bool:
    command = " ".join(service.list_words("ExecStart"))
    return bool(_SERVER_PROGRAM.search(command) or _SERVER_CONTAINER.search(command))


def _find_options(root: Path, service: Service) -> StartOptions | None:
    with suppress(OSError, ValueError):
        command = service.expand_command(root)
        # A container has files of its own, and may have another port inside.
        if not _SERVER_CONTAINER.search(command) and (programs := list(_SERVER_PROGRAM.finditer(command))):
            arguments = [each.strip("\"';") for each in command[programs[-1].end() :].split()]
            return read_start_options(root, programs[-1][1], arguments)
    return None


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
