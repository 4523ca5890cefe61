"""Chooses where a new relay begins, so that the primary's readers can move to it with their offsets. No I/O."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import reduce
from itertools import islice

from kingbus.base.inputs.units import format_size
from kingbus.mysql.binlog.gtid import GtidSet, abbreviate_gtid_set
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.log_heads import (
    CATCH_UP_TEXT,
    FILES_MAX,
    RESERVE_SHARE,
    Head,
    PrimaryLog,
    format_start,
    reach_back,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Start:
    value: str = "now"
    """As `source set --start-from` takes it."""
    text: str = ""
    """What the plan says of it."""


def choose_start(wanted: str, log: PrimaryLog, reserve: int, behind: Sequence[GtidSet] = ()) -> Start:
    """Choose the start for `wanted`, the value of --start-from or "". `behind` has what lagging replicas have."""
    room, seen = reserve * RESERVE_SHARE, list[Head]()
    if wanted:
        value, why = wanted, f"That is the site's --start-from. {'' if wanted == 'earliest' else CATCH_UP_TEXT}"
    else:
        value, why = reach_back(log, reserve, seen)
    if log.by_gtid and (earlier := _include_replicas(value, log.facts, behind)) != value:
        value, why = earlier, f"A replica of the site needs that. {CATCH_UP_TEXT}"
    place, size = _locate(value, log, seen)
    amount = "what follows" if size is None else f"up to {format_size(size)}" if size else "nothing older"
    if size and size > room:
        why += f" That may not fit the reserve of {format_size(reserve)}, and then the relay purges the oldest files."
    return Start(value=value, text=f"The relay begins {place}, and copies {amount}. {why}".strip())


def _include_replicas(value: str, facts: DatabaseServerFacts, behind: Sequence[GtidSet]) -> str:
    """Move the start back as far as a replica needs."""
    if value == "earliest" or not behind or not facts.executed:
        return value
    start = facts.executed if value == "now" else GtidSet.parse(value)
    if not any(facts.missing_gtids(start, had=each) for each in behind):
        return format_start(start, facts)
    if not facts.dialect.is_mariadb:
        return str(reduce(GtidSet.intersect, behind, start).union(facts.purged)) or "earliest"
    ends = [MariadbGtidPosition.from_gtid_set(each).last for each in (start, *behind)]
    oldest = {
        domain: min((each[domain] for each in ends), key=lambda end: end[1])
        for domain in ends[0]
        if all(domain in each for each in ends)
    }
    return str(MariadbGtidPosition(oldest)) or "earliest"


def _locate(value: str, log: PrimaryLog, seen: Sequence[Head]) -> tuple[str, int | None]:
    """Return the start in words, and the size of the files from there on if that is known."""
    names = list(log.files)
    if value == "now" and log.by_gtid:
        return "at the end of the primary's log", 0
    if value in {"earliest", "now"} and not names:
        return f"with the primary's {'open' if value == 'now' else 'oldest'} file", None
    if value == "earliest" or not log.by_gtid:
        name = names[0] if value == "earliest" else names[-1] if value == "now" else value
        return f"with {name}", count_bytes_after(log.files, name, 0)
    start = GtidSet.parse(value)
    place = f"after {abbreviate_gtid_set(start)}"
    for heads in (seen, islice(log.heads, FILES_MAX)):
        for head in heads:
            if not log.facts.missing_gtids(head.previous, had=start):
                return f"in {head.name}, {place}", count_bytes_after(log.files, head.name, 0)
    return place, None


def count_bytes_after(files: Mapping[str, int], name: str, position: int) -> int | None:
    """Count the bytes of `files` after a position, or return None if its file is not among them."""
    if name not in files:
        return None
    sizes = list(files.values())[list(files).index(name) :]
    return max(sizes[0] - position, 0) + sum(sizes[1:])
