"""Decides what a new relay keeps: checks the place at which the operator wants it to begin, and chooses the nodes'
reserve. No I/O.

Unless the operator has named a place, `setup apply` lets the relay begin where the primary's readers can move to it
with their offsets.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import reduce
from itertools import islice
from typing import Final

from kingbus.base.inputs.units import format_size
from kingbus.base.pb.command_pb2 import SourceConfig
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
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE
from kingbus.relay.source.session_plan import describe_invalid_start
from kingbus.setup.folder.site import SetupError
from kingbus.setup.prepare.survey import Server

_GB: Final = 1 << 30
RESERVE_MIN: Final = 4 * _GB
_ABSENCE_SECONDS: Final = 3 * 86400
"""How long a replica may be away: a weekend."""


def require_start(wanted: str, primary: Server, mode: str, *, hint: str) -> None:
    """Raise SetupError unless `primary` can send its log from `wanted`, a value of --start-from."""
    if why := _find_obstacle(wanted, primary, mode):
        place = "the name of a file" if mode == FILE_POSITION_MODE else "a GTID set"
        raise SetupError(why, hint=f"{hint} earliest, now or {place} of {primary.address}")


def _find_obstacle(wanted: str, primary: Server, mode: str) -> str:
    if wanted in {"", "earliest", "now"}:
        return ""
    facts = primary.facts
    if why := describe_invalid_start(SourceConfig(start_from=wanted, mode=mode, flavor=facts.dialect.flavor)):
        return why
    if mode == FILE_POSITION_MODE:
        is_absent = primary.binlog_files and wanted not in primary.binlog_files
        return f"start-from: {primary.address} has no file {wanted}" if is_absent else ""
    start, purged = GtidSet.parse(wanted), primary.purged if facts.dialect.is_mariadb else facts.purged
    if lost := facts.missing_gtids(purged, had=start):
        return f"start-from: {primary.address} has purged {abbreviate_gtid_set(lost)}, which the relay would need"
    if unknown := facts.missing_gtids(start, had=primary.gtids):
        return f"start-from: {primary.address} has not executed {abbreviate_gtid_set(unknown)}"
    return ""


def choose_reserve(primary: Server, servers: Sequence[Server], wanted: int | None) -> int:
    """Check the reserve `wanted`, or estimate one for three days. Raises SetupError.

    The estimate is never based on more than the primary's binary logs take today, because a node may share its disk
    with a server.
    """
    file_size = max(int(each.variables.get("max_binlog_size", _GB)) for each in servers)
    if wanted is not None:
        if wanted < 3 * file_size:
            raise SetupError(
                f"--reserve must be at least {format_size(3 * file_size)}, three times the servers' max_binlog_size"
            )
        return wanted
    covered = min(primary.uptime, primary.retention_seconds or math.inf)
    written = primary.binlog_bytes * _ABSENCE_SECONDS / max(covered, _ABSENCE_SECONDS)
    return math.ceil(max(RESERVE_MIN, 3 * file_size + written * 4 / 3) / _GB) * _GB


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
