"""Chooses a recent place in a primary's log for a new relay, so that readers can move with their offsets. No I/O."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Final

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.log_heads import Head

READER_LAG_SECONDS: Final = 3600
FILES_MAX: Final = 10_000
RESERVE_SHARE: Final = 2 / 3
"""The rest is for the index, and for what the primary writes until the readers have moved."""
CATCH_UP_TEXT: Final = "A reader that stands before that must first catch up at the primary."


@dataclass(frozen=True, slots=True, kw_only=True)
class PrimaryLog:
    facts: DatabaseServerFacts
    files: Mapping[str, int]
    """The size of each file, oldest first."""
    heads: Iterable[Head]
    """Newest first. They can be passed only once."""
    clock: int
    by_gtid: bool


def reach_back(log: PrimaryLog, reserve: int, seen: list[Head]) -> tuple[str, str]:
    """Go back to the last transaction that is an hour old, because an offset stays there until the next one.

    Return the value for `start-from`, and the reason. The heads that were read are added to `seen`.
    """
    taken, size = list[Head](), 0
    why = "kingbus cannot read the primary's older files"
    for head in islice(log.heads, FILES_MAX):
        seen.append(head)
        size += head.size
        if log.by_gtid and head.is_anonymous:
            why = "The older files have transactions without GTIDs"
            break
        # The open file is taken whatever its size, because a reader may stand at its start.
        if taken and size > reserve * RESERVE_SHARE:
            why = "The reserve has no room for more"
            break
        taken.append(head)
        if len(taken) == len(log.files):
            return "earliest", "The primary has nothing older."
        if head.first_time is not None and head.first_time <= log.clock - READER_LAG_SECONDS:
            return _name_start(head, log), "That serves a reader that is an hour behind."
    if taken:
        value = _name_start(next((e for e in reversed(taken) if e.first_time or not log.by_gtid), taken[-1]), log)
    else:
        # Unlike `now`, this lies before the relay's account, which a stopped reader has not read.
        value = (log.by_gtid and format_start(log.facts.executed, log.facts)) or "now"
    return value, f"{why}. {CATCH_UP_TEXT}"


def _name_start(head: Head, log: PrimaryLog) -> str:
    if not log.by_gtid:
        return head.name
    if log.facts.dialect.is_mariadb:
        return format_start(head.previous, log.facts) or "earliest"
    # An empty set would mean the oldest file, which may be from before the primary had GTIDs.
    return str(head.previous.union(log.facts.purged) or head.first_gtid) or "now"


def format_start(gtids: GtidSet, facts: DatabaseServerFacts) -> str:
    return str(MariadbGtidPosition.from_gtid_set(gtids) if facts.dialect.is_mariadb else gtids)
