"""Finds problems with the machines of the cluster's nodes: disks, reserved disk space and open
files. This module does no I/O.
"""

from collections.abc import Iterator
from typing import Final

from kingbus.health.checks.finding import Finding, finding, measures_of
from kingbus.health.report import Report
from kingbus.health.status_rows import sources_of
from kingbus.health.summary import LAG_SECONDS, duration
from kingbus.inputs.units import format_size

SLOW_WRITE_SECONDS: Final = 0.5
"""The write time above which a disk counts as slow, because the member's Raft heartbeats may then
be late. etcd warns at the same value.
"""
RESERVE_MARGIN: Final = 1.25
"""The safety factor on the source's write rate when a larger `reserve-data-size` is advised."""
OPEN_FILES_SHARE: Final = 0.75
"""The share of the open-file limit at which a member's ports begin to refuse connections."""


def _smallest_reserve(report: Report) -> tuple[int, str]:
    """Return the smallest `reserve-data-size`, which limits all members, and a text that says which
    members have it.
    """
    reserves = {name: each["reserve_bytes"] for name, each in measures_of(report)}
    smallest = min(reserves.values(), default=0)
    names = [name for name, each in reserves.items() if each == smallest]
    if len(names) == len(reserves):
        return smallest, f"reserve-data-size is {format_size(smallest)}"
    whose = ", ".join(names)
    return smallest, f"the smallest reserve-data-size is {format_size(smallest)} (on {whose})"


def check_disk_space(report: Report) -> Iterator[Finding]:
    """Report disks that will be full before the log reaches `reserve-data-size`, and so before old
    files are purged.
    """
    reserve, described = _smallest_reserve(report)
    for name, measures in measures_of(report):
        free = measures["free_bytes"]
        if free is not None and measures["held_bytes"] + free < reserve:
            yield finding(
                "disk-small",
                name,
                f"its disk has {format_size(free)} free, and will be full before the "
                "oldest files are purged",
                cause=f"{described}, of which log and index have "
                f"{format_size(measures['held_bytes'])} so far",
            )


def reach(report: Report) -> Iterator[Finding]:
    """Report a `reserve-data-size` that holds less history than the time for which replicas may be
    disconnected.

    The check is skipped while the relay catches up or receives nothing, because the measured rate
    is not the source's then.
    """
    archive = report["archive"]
    if archive is not None and archive["serving"]:
        return
    sources = sources_of(report).values()
    if any(
        each["status"] != "running" or (each.get("seconds_behind_source") or 0) > LAG_SECONDS
        for each in sources
    ):
        return
    spans = [
        (each["reserve_seconds"], each["replicas_for_seconds"])
        for _, each in measures_of(report)
        if each["reserve_seconds"] is not None
    ]
    available, needed = min(spans, key=lambda span: span[0], default=(0, 0))
    if available >= needed:
        return
    configured, lasts = duration(needed), duration(available)
    reserve, described = _smallest_reserve(report)
    enough = format_size(reserve * RESERVE_MARGIN * needed / max(available, 1))
    yield finding(
        "reserve-short",
        "cluster",
        f"a replica that is disconnected for longer than {lasts} is cut off",
        cause=f"{described}, which the source writes in {lasts} at the rate of "
        f"the last ten minutes; files should be kept for replicas for {configured} "
        "(retain.replicas-for)",
        action=f"set reserve-data-size to {enough} on every member and restart one at a time, or "
        "let an archive serve older files",
    )


def slow_disks(report: Report) -> Iterator[Finding]:
    """Report members whose disks sync slowly."""
    for name, measures in measures_of(report):
        seconds = measures["write_seconds"]
        if seconds is not None and seconds > SLOW_WRITE_SECONDS:
            yield finding(
                "disk-slow",
                name,
                f"one in a hundred writes to its log takes about {seconds:g} s or more",
            )


def open_files(report: Report) -> Iterator[Finding]:
    """Report members that are near their limit of open files, and so are about to refuse
    connections.
    """
    for name, measures in measures_of(report):
        count, most = measures["open_files"], measures["open_files_max"]
        if count is not None and count >= OPEN_FILES_SHARE * most:
            yield finding(
                "open-files",
                name,
                f"it has {count} of at most {most} files open, and will soon refuse connections",
            )
