"""Reads the beginnings of the primary's recent binlog files, and chooses from them a recent place for a new relay, so
that readers can move with their offsets. The functions that read block, and raise KingbusError.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Final

from kingbus.mysql.binlog.checksum import CRC_BYTES, has_valid_crc
from kingbus.mysql.binlog.event_types import GTID_EVENT_TYPES, TRANSACTION_START_TYPES, EventType
from kingbus.mysql.binlog.events import FormatDescription, GtidEvent, RotateEvent, decode_previous_gtids
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import EventHeader
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.server import AdminServerConnection

_HEAD_EVENTS_MAX: Final = 20
_SEARCHED_BYTES_MAX: Final = 64 << 20
"""A change of `gtid_mode` closes a file early. So a larger file is searched only if it has the server's first GTID."""
_ER_FATAL_BINLOG: Final = 1236

READER_LAG_SECONDS: Final = 3600
FILES_MAX: Final = 10_000
RESERVE_SHARE: Final = 2 / 3
"""The rest is for the index, and for what the primary writes until the readers have moved."""
CATCH_UP_TEXT: Final = "A reader that stands before that must first catch up at the primary."


@dataclass(frozen=True, slots=True, kw_only=True)
class Head:
    """The beginning of a file."""

    name: str
    size: int
    first_time: int | None = None
    """When its first transaction was written, by the server's clock; None if it has none."""
    previous: GtidSet = field(default_factory=GtidSet)
    """What the server had logged before it. On MariaDB, the last GTID of each domain."""
    first_gtid: GtidSet = field(default_factory=GtidSet)
    """Only on MySQL."""
    is_anonymous: bool = False
    """Whether it has a transaction that MySQL does not send to a reader with GTIDs."""


def read_heads(
    server: AdminServerConnection, files: Mapping[str, int], facts: DatabaseServerFacts, *, by_gtid: bool
) -> Iterator[Head]:
    """Yield the heads, newest first, until the server cannot send one. Each is read only when it is asked for."""
    empty = None
    for age, (name, size) in enumerate(reversed(list(files.items()))):
        # An idle managed server begins a file every few minutes, and each look takes a login.
        if empty is not None and empty.size == size:
            yield replace(empty, name=name)
            continue
        try:
            head = _read_head(server, name, size, is_mariadb=facts.dialect.is_mariadb)
        except ServerRefusedError:
            return
        if by_gtid and age and head.first_gtid and (size <= _SEARCHED_BYTES_MAX or not head.previous):
            head = replace(head, is_anonymous=_has_anonymous(server, facts.executed.subtract(head.first_gtid)))
        empty = head if age and head.first_time is None else None
        yield head


def read_newest_head(server: AdminServerConnection, facts: DatabaseServerFacts) -> Head:
    """Read the head of the open file with no privilege but that to replicate. A dump by GTID begins with its name."""
    with closing(server.stream_binlog_events(facts.executed)) as events:
        rotate = next(events)
    name = RotateEvent.decode(rotate, crc_bytes=CRC_BYTES if has_valid_crc(rotate) else 0).file_name
    return _read_head(server, name, 0, is_mariadb=facts.dialect.is_mariadb)


def _read_head(server: AdminServerConnection, name: str, size: int, *, is_mariadb: bool) -> Head:
    head, begun, crc_bytes = Head(name=name, size=size), None, 0
    if is_mariadb:
        position = server.rows("SELECT BINLOG_GTID_POS(%s, 4)", (name,))[0][0]
        head = replace(head, previous=GtidSet.parse(position or ""))
    with closing(server.stream_binlog_file(name)) as events:
        for event in islice(events, _HEAD_EVENTS_MAX):
            header = EventHeader.decode(event)
            if header.type == EventType.FORMAT_DESCRIPTION:
                if begun is not None:
                    break
                begun, crc_bytes = header.timestamp, FormatDescription.decode(event).crc_bytes
            elif header.type == EventType.PREVIOUS_GTIDS:
                head = replace(head, previous=decode_previous_gtids(event, crc_bytes=crc_bytes))
            elif header.type in TRANSACTION_START_TYPES or header.type == EventType.QUERY:
                # A transaction bears the time at which it began, which may be long before its file did.
                head = replace(head, first_time=max(begun or 0, header.timestamp))
                if is_mariadb or header.type not in GTID_EVENT_TYPES:
                    return replace(head, is_anonymous=not is_mariadb)
                gtid = GtidEvent.decode(event, crc_bytes=crc_bytes)
                head.first_gtid.add(gtid.uuid, gtid.tag, gtid.number, gtid.number)
                break
    return head


def _has_anonymous(server: AdminServerConnection, skipped: GtidSet) -> bool:
    """Let MySQL pass through the first file that has a transaction beyond `skipped`. It stops at an anonymous one."""
    try:
        with closing(server.stream_binlog_events(skipped)) as events:
            begins = (each for each in events if EventHeader.decode(each).type == EventType.FORMAT_DESCRIPTION)
            list(islice(begins, 2))
    except ServerRefusedError as error:
        if error.code != _ER_FATAL_BINLOG:
            raise
        return True
    return False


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
