"""Findings about the members' machines: their disks, the reserve and open files. Pure."""

from collections.abc import Iterator
from typing import Final

from kingbus.admin.urgent import LAG_SECONDS, duration
from kingbus.cli.diagnosis.finding import WARNING, Facts, Finding, measures_of
from kingbus.cli.glance import sources_of
from kingbus.units import format_size

SLOW_WRITE_SECONDS: Final = 0.5
"""From this time on, a member's heartbeats may be late; etcd warns at the same value."""
OPEN_FILES_SHARE: Final = 0.75
"""From this share on, ports refuse connections."""


def _smallest_reserve(facts: Facts) -> tuple[int, str]:
    """The reserve that counts for all members, also in words that say whose it is."""
    reserves = {name: each["reserve_bytes"] for name, each in measures_of(facts)}
    smallest = min(reserves.values(), default=0)
    names = [name for name, each in reserves.items() if each == smallest]
    if len(names) == len(reserves):
        return smallest, f"reserve-data-size is {format_size(smallest)}"
    whose = ", ".join(names)
    return smallest, f"the smallest reserve-data-size is {format_size(smallest)} (on {whose})"


def room(facts: Facts) -> Iterator[Finding]:
    """Disks that will be full before the reserve is, so before old files are purged."""
    reserve, described = _smallest_reserve(facts)
    for name, measures in measures_of(facts):
        free = measures["free_bytes"]
        if free is not None and measures["held_bytes"] + free < reserve:
            yield Finding(
                severity=WARNING,
                code="disk-small",
                subject=name,
                problem=f"its disk has {format_size(free)} free, and will be full before the "
                "oldest files are purged",
                cause=f"{described}, of which log and index have "
                f"{format_size(measures['held_bytes'])} so far",
                action="free space there, or set a smaller reserve-data-size and restart the "
                "member",
            )


def reach(facts: Facts) -> Iterator[Finding]:
    """A reserve that lasts for less time than replicas may be disconnected.

    While the relay catches up or receives nothing, the rate is not that of the source.
    """
    archive = facts["archive"]
    if archive is not None and archive["serving"]:
        return
    sources = sources_of(facts).values()
    if any(
        each["status"] != "running" or (each.get("seconds_behind_source") or 0) > LAG_SECONDS
        for each in sources
    ):
        return
    told = [each for _, each in measures_of(facts) if each["reserve_seconds"] is not None]
    least = min(told, key=lambda each: int(each["reserve_seconds"]), default=None)
    if least is None or least["reserve_seconds"] >= least["replicas_for_seconds"]:
        return
    wanted, lasts = duration(least["replicas_for_seconds"]), duration(least["reserve_seconds"])
    yield Finding(
        severity=WARNING,
        code="reserve-short",
        subject="cluster",
        problem=f"a replica that is disconnected for longer than {lasts} is cut off",
        cause=f"{_smallest_reserve(facts)[1]}, which the source writes in {lasts} at the rate of "
        f"the last ten minutes; files should be kept for replicas for {wanted} "
        "(retain.replicas-for)",
        action="a larger reserve-data-size on every member, or an archive that serves older files",
    )


def slow_disks(facts: Facts) -> Iterator[Finding]:
    """Disks with slow syncs."""
    for name, measures in measures_of(facts):
        seconds = measures["write_seconds"]
        if seconds is not None and seconds > SLOW_WRITE_SECONDS:
            yield Finding(
                severity=WARNING,
                code="disk-slow",
                subject=name,
                problem=f"one in a hundred writes to its log takes about {seconds:g} s or more",
                cause="the disk is slow to sync, or other programs use it too; commits and "
                "elections wait for it",
                action="give data-dir its own disk with a fast fdatasync; `iostat -x 1` shows the "
                "disk's load",
            )


def open_files(facts: Facts) -> Iterator[Finding]:
    """Members that are about to refuse connections."""
    for name, measures in measures_of(facts):
        count, most = measures["open_files"], measures["open_files_max"]
        if count is not None and count >= OPEN_FILES_SHARE * most:
            yield Finding(
                severity=WARNING,
                code="open-files",
                subject=name,
                problem=f"it has {count} of at most {most} files open, and will soon "
                "refuse connections",
                cause="each replica needs two",
                action="a higher limit (LimitNOFILE of systemd, ulimit -n) and a restart",
            )
