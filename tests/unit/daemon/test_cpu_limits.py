"""Which CPU limits a node sees, and which it reports."""

from pathlib import Path

import pytest

from kingbus.daemon.cpu import CpuLimit, find_harmful_limit, read_cpu_limits

UNIFIED = "30 25 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw"


def first_version(top: str) -> str:
    return (
        f"{UNIFIED}\n31 25 0:27 / /set rw - cgroup cgroup rw,cpuset\n32 25 0:28 {top} /cpu rw - cgroup c rw,cpu,cpuacct"
    )


def quota(folder: str, microseconds: int) -> dict[str, str]:
    return {f"{folder}/cpu.cfs_quota_us": f"{microseconds}\n", f"{folder}/cpu.cfs_period_us": "100000\n"}


@pytest.mark.parametrize(
    ("groups", "mounts", "files", "cores"),
    [
        ("0::/a/b", UNIFIED, {"cg/a/b/cpu.max": "200000 100000", "cg/a/cpu.max": "5000 10000"}, [0.5, 2]),
        ("0::/a/b", UNIFIED, {"cg/a/cpu.max": "max 100000", "cg/other/cpu.max": "1000 100000"}, []),
        ("0::/", UNIFIED, {"cg/cpu.max": "25000 100000"}, [0.25]),
        ("0::/../away", UNIFIED, {"cg/cpu.max": "25000 100000"}, []),
        ("0::/", UNIFIED, {"cg/cpu.max": "nonsense"}, []),
        ("2:cpu,cpuacct:/a/b\n0::/", first_version("/"), quota("cpu/a/b", -1) | quota("cpu/a", 30000), [0.3]),
        ("2:cpu,cpuacct:/docker/1\n0::/", first_version("/docker/1"), quota("cpu", 50000), [0.5]),
        ("", "", {}, []),
    ],
)
def test_limits_of_the_own_control_group_and_its_ancestors_are_found(
    tmp_path: Path, groups: str, mounts: str, files: dict[str, str], cores: list[float]
) -> None:
    for name, text in (files | {"proc/self/cgroup": groups, "proc/self/mountinfo": mounts}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert [each.cores for each in read_cpu_limits(tmp_path)] == cores


@pytest.mark.parametrize(
    ("cores", "throttled", "is_starved", "is_named"),
    [(0.5, 0, False, True), (1, 9, False, False), (4, 0, True, False), (4, 9, True, True)],
)
def test_a_generous_limit_is_named_only_if_it_starves_the_node(
    cores: float, throttled: int, is_starved: bool, is_named: bool
) -> None:
    before, now = ([CpuLimit(file=Path("cpu.max"), cores=cores, throttled_periods=5 + n)] for n in (0, throttled))
    assert (find_harmful_limit(before, now, is_starved=is_starved) is not None) == is_named
