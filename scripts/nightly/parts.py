"""The table of what `.ci/nightly` runs. Its commands run at the root of the repository."""

import shlex
from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import StrEnum
from fnmatch import fnmatchcase

from scripts.runner import environment, subcommands

Command = tuple[str, ...]


class Tier(StrEnum):
    NIGHTLY = "nightly"
    """Takes at most 8 hours on two cores."""
    RELEASE = "release"


@dataclass(frozen=True, slots=True)
class Need:
    """Something that cannot be fetched. The machine has it if the shell command `probe` succeeds."""

    what: str
    probe: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """One run of pytest, or one form of a drill."""

    name: str
    command: Command
    minutes: float
    """The time limit."""
    tier: Tier = Tier.NIGHTLY
    entries: tuple[str, ...] = ()
    """The Python files from which all its code is reached. Without them, the part depends on the whole tree."""
    is_pytest: bool = False
    may_skip_tests: bool = True
    files: tuple[str, ...] = ()
    """The test files, which follow the command."""
    fetches: tuple[Command, ...] = ()
    needs: tuple[Need, ...] = ()


def _programs(*names: str) -> tuple[Need, ...]:
    return tuple(Need(name, f"command -v {name}") for name in names)


def _servers(*optional: str) -> tuple[Command, ...]:
    return (("scripts/servers",), *(("scripts/servers", "--only", name) for name in optional))


_NETWORKS = Need("root with network namespaces and `ip`", "unshare --net ip link add probe type bridge")
_MOUNTS = Need("root with mount namespaces", "unshare --mount true")
_VOLUMES = (Need("loop devices", "losetup --find"), *_programs("mkfs.ext4", "fsfreeze"))
_GROUPS = Need(
    "control groups for cpu and memory: version 1, or the top group of version 2",
    "test -w /sys/fs/cgroup/cpu/tasks -a -w /sys/fs/cgroup/memory/tasks"
    " || { grep -qx 0::/ /proc/self/cgroup && grep -q 'cpu .*memory' /sys/fs/cgroup/cgroup.subtree_control; }",
)
_HISTORY = Need("a full git clone", 'test "$(git rev-parse --is-shallow-repository)" = false')
_DIALOGS = Need("the captured dialogs in ../shared/wire", "test -d ../shared/wire")
_RAFT_DATA = Need("etcd's data files in ../shared/etcd-raft-testdata", "test -d ../shared/etcd-raft-testdata")
_CONDA = Need("micromamba, mamba or conda", "command -v micromamba || command -v mamba || command -v conda")
_MACHINES = (_NETWORKS, _MOUNTS, _CONDA, *_programs("debootstrap", "systemd-nspawn"))
_KUBELETS = Need(
    "root, and a kernel that allows the drill's hosts (the log says why not)", "scripts/drill kubernetes --probe"
)
_JAVA = _programs("java", "javac", "mvn")

_USUAL = _servers()
_TOOLKIT = _servers("percona-toolkit")
_EMULATORS = _servers("azurite", "fake-gcs")
_MARIADBS = tuple(
    ("env", f"KINGBUS_MARIADB_SUITE={suite}", "scripts/servers", "--only", "mariadb")
    for suite in ("bullseye", "trixie")
)


@dataclass(frozen=True, slots=True)
class _Tests:
    """The test files that match a pattern, and that no earlier row has taken."""

    name: str
    patterns: str
    minutes: int
    options: str = "-m thorough"
    fetches: tuple[Command, ...] = _TOOLKIT

    def part(self, files: Iterable[str]) -> Part:
        ordered = tuple(sorted(files))
        return Part(
            name=f"tests-{self.name}",
            command=("scripts/test", *shlex.split(self.options)),
            minutes=self.minutes,
            entries=ordered,
            is_pytest=True,
            files=ordered,
            fetches=self.fetches,
        )


# Each folder of tests/integration that these leave gets a part of its own.
_TESTS = (
    # Other tests beside these would cause elections.
    _Tests("many-proxies", "integration/failover/test_many_proxies.py", 30, "-m thorough -n 0", _USUAL),
    _Tests("server-versions", "integration/versions/test_server_versions.py", 60, fetches=_USUAL + _MARIADBS),
    _Tests(
        "tools",
        "integration/manual/test_deployment.py integration/sql/test_mysqld_exporter.py"
        " integration/sql/test_percona_and_gh_ost.py",
        60,
        fetches=_servers("percona-toolkit", "containers", "mysqld-exporter"),
    ),
    _Tests("problems", "integration/problems/*", 60, "-m 'thorough and not drills'"),
)
_OTHER_TESTS = _Tests("other", "*", 60, fetches=_EMULATORS)


def _problem(files: Iterable[str]) -> Part:
    """Return the tests of `scripts/drill problem` that `.ci/run` leaves out. As in that drill, none may be skipped."""
    tests = _Tests("problem", "", 240, "-m 'thorough and drills'").part(files)
    return replace(tests, name="problem", may_skip_tests=False, needs=(_NETWORKS, _MOUNTS, _HISTORY))


def _entries(script: str, name: str) -> tuple[str, ...]:
    return f"scripts/{script}", str(subcommands.modules(script)[name].relative_to(environment.ROOT))


def _drill(name: str, words: str, minutes: int, *needs: Need, fetches: tuple[Command, ...] = _USUAL) -> Part:
    command = ("scripts/drill", *shlex.split(words))
    # These drills run tests, which they do not import.
    entries = () if command[1] in {"mutate", "problem"} else _entries("drill", command[1])
    return Part(name=name, command=command, minutes=minutes, entries=entries, needs=needs, fetches=fetches)


# The guards' ten minutes of cool-down do not depend on the flavor, so only one flavor waits for them.
_COOL_DOWNS = {"mariadb": "", "mysql": "--cool-down 20s"}

# Drills that judge a time get one job.
DRILLS = (
    _drill("wire", "wire", 10, _DIALOGS, fetches=()),
    _drill("simulate", "simulate --first 1000 --seeds 1000", 60, fetches=()),
    _drill("simulate-nodes", "simulate --layer nodes --first 1000 --seeds 200", 60, fetches=()),
    _drill("simulate-copies", "simulate --layer copies --first 1000 --seeds 100", 60, fetches=()),
    _drill("damage", "damage", 60, fetches=()),
    _drill("failovers", "failovers", 180, fetches=()),
    _drill("failovers-rules", "failovers --rules", 180, fetches=()),
    _drill("mutate", "mutate --jobs 2", 240, _RAFT_DATA),
    _drill("adopt", "adopt --jobs 2", 60),
    _drill("backlog", "backlog", 60),
    _drill("backlog-stalled", "backlog --form stalled --seeds 2", 30),
    _drill("backlog-semi-sync", "backlog --form semi-sync --seeds 2", 30),
    _drill("cdc", "cdc", 90, *_programs("go"), *_JAVA),
    _drill("cdc-tables", "cdc --tables --only debezium", 45, *_JAVA),
    _drill("cdc-flink-starts", "cdc --flink-starts", 45, *_JAVA),
    _drill("clients", "clients", 120, _CONDA, *_programs("go", "node", "npm"), *_JAVA, fetches=_servers("mydumper")),
    _drill("estate", "estate --jobs 2", 90),
    _drill("estate-catalogue", "estate --first 21 --seeds 6 --jobs 2 --catalogue 3", 45),
    _drill("filter", "filter --jobs 2", 60),
    _drill("filter-catalogue", "filter --first 6 --seeds 2 --catalogue 3", 30),
    # The flavors take turns after so many seeds that these ranges have both.
    _drill("guard", "guard --first 16 --seeds 20", 90, _NETWORKS),
    _drill("guard-instances", "guard --instances --first 16 --seeds 10", 120, _NETWORKS),
    _drill("guard-relay", "guard --relay --seeds 60", 180, _NETWORKS, _MOUNTS),
    _drill("guard-machines", "guard --machines --seeds 20", 120, _NETWORKS, _MOUNTS, _GROUPS, *_VOLUMES),
    _drill("guard-interruptions", "guard --interruptions", 60, _NETWORKS, *_programs("nft", "ss")),
    *(
        _drill(f"guard-names-{names}", f"guard --names {names} --seeds 5", 30, _NETWORKS, _MOUNTS)
        for names in ("healthy", "first-silent", "all-silent")
    ),
    _drill("leader-kills", "leader-kills", 45),
    _drill("lost-cluster", "lost-cluster", 45),
    _drill("lost-cluster-encrypted", "lost-cluster --encrypt --times 3", 30),
    *(
        _drill(f"lost-cluster-{store}", f"lost-cluster --store {store} --encrypt --times 3", 30, fetches=_servers(name))
        for store, name in (("azure", "azurite"), ("gcs", "fake-gcs"))
    ),
    _drill("members", "members", 45),
    _drill("members-kills", "members --kills", 45),
    _drill("primary", "primary --jobs 2", 120, *_JAVA),
    _drill("problem-managed", "problem --managed", 120, _NETWORKS, _MOUNTS, _HISTORY),
    _drill("recovery", "recovery --jobs 2", 60, fetches=_TOOLKIT),
    _drill("recovery-faults", "recovery --faults --seeds 10 --jobs 2", 60),
    _drill("rolling-restart", "rolling-restart", 30),
    _drill("undo", "undo", 60, fetches=_TOOLKIT),
    _drill("verify", "verify", 60),
    _drill("upgrade-features", "upgrade --only features", 60, _HISTORY),
    _drill("upgrade-positions", "upgrade --only positions", 60, _HISTORY),
    _drill("upgrade-connectors", "upgrade --only connectors", 60, _HISTORY, *_JAVA),
    _drill("upgrade-files", "upgrade --only files", 60, _HISTORY),
    *(
        _drill(f"upgrade-guarded-{flavor}", f"upgrade --only guarded --flavor {flavor}", 60, _HISTORY, _NETWORKS)
        for flavor in ("mariadb", "mysql")
    ),
    *(
        _drill(f"site-{flavor}", f"site --flavor {flavor} --machines 3 --machines 6", 120, *_MACHINES)
        for flavor in ("mariadb", "mysql")
    ),
    *(
        _drill(f"site-year-{flavor}", f"site --year --flavor {flavor} {more}", 120, _HISTORY, *_MACHINES)
        for flavor, more in _COOL_DOWNS.items()
    ),
    *(
        _drill(f"site-emergencies-{flavor}", f"site --emergencies --flavor {flavor} {more}", 120, *_MACHINES)
        for flavor, more in _COOL_DOWNS.items()
    ),
    _drill("image", "image", 60, *_MACHINES, *_programs("buildah", "nsenter"), fetches=()),
    _drill(
        "kubernetes",
        "kubernetes --name-seconds 30",
        120,
        *(_KUBELETS, _HISTORY, _CONDA, *_programs("debootstrap", "openssl"), *_JAVA),
        fetches=_servers("docker", "kubernetes"),
    ),
)

_PACKAGES = tuple(
    Part(
        name=f"packages-{which}",
        command=("scripts/test", "--versions", which, "--numprocesses", "2", "tests/unit"),
        minutes=120,
        is_pytest=True,
        fetches=_EMULATORS,
    )
    for which in ("oldest", "newest")
)

_MEMORY = Part(
    name="reader-memory",
    command=("scripts/bench", "reader-memory"),
    minutes=40,
    entries=_entries("bench", "reader-memory"),
    fetches=_USUAL,
)

RELEASE_TIER = {
    "upgrades": "tests-versions tests-server-versions upgrade-*",
    "other versions of the packages": "packages-*",
    "systemd and containers": "site-* image kubernetes",
    "cloud stores": "lost-cluster-azure lost-cluster-gcs",
    "third-party clients": "tests-tools cdc cdc-* clients",
    "mutations and the guard's rules": "mutate failovers-rules",
    "long searches and measurements": "failovers reader-memory",
    "further forms of nightly drills": "guard-* backlog-* *-catalogue *-encrypted members-kills recovery-faults",
}
"""The patterns of the release tier's parts. All other parts are in the nightly tier."""


def _tier(part: Part) -> Tier:
    is_listed = any(fnmatchcase(part.name, pattern) for row in RELEASE_TIER.values() for pattern in row.split())
    return Tier.RELEASE if is_listed else Tier.NIGHTLY


def table(test_files: Iterable[str]) -> list[Part]:
    """Return all parts in the order in which they run. Each thorough test in the files goes to exactly one."""
    left, parts = set(test_files), []
    subjects = {file.split("/")[2] for file in left if fnmatchcase(file, "tests/integration/*/*")} - {"problems"}
    for row in (*_TESTS, *(_Tests(each, f"integration/{each}/*", 120) for each in sorted(subjects)), _OTHER_TESTS):
        files = {file for file in left for pattern in row.patterns.split() if fnmatchcase(file, f"tests/{pattern}")}
        left -= files
        parts.append(row.part(files))
        if row.name == "problems":
            parts.append(_problem(files))
    return [replace(part, tier=_tier(part)) for part in (*parts, *_PACKAGES, _MEMORY, *DRILLS)]
