"""Records the readers that were refused for being ahead of the relay.

A source that has lost its last transactions in a crash uses their GTIDs and positions again. A reader that has the lost
ones then no longer looks ahead, and would skip the new ones. So the cluster keeps the offset with which it was refused.
The record ends when the relay receives those very transactions, or when the reader comes with another offset, as it
does after a rebuild. The functions here edit a copy of `SourceChoice`, which the caller then proposes through Raft.
"""

from enum import Enum, auto
from typing import Final

from kingbus.base.pb.command_pb2 import AheadReader, SourceChoice
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import GTID_SEQUENCE_NUMBER_MAX, is_mariadb_domain_server_key
from kingbus.relay.state.choice import decode_optional_gtid_set, remove_matching_entries

AHEAD_READERS_MAX: Final = 1000
_RECORDS_BYTES_MAX: Final = 512 << 10
"""Every change of `SourceChoice` writes all records to the Raft log."""
CONNECTOR_NAME_PREFIX: Final = "server id "


class Return(Enum):
    """What the offset of a returning reader says about the transactions by which it was ahead."""

    UNCHANGED = auto()
    """It still has them."""
    WITHOUT_THEM = auto()
    """It was rebuilt or rewound, or its position was corrected."""
    WITH_SOME_GTIDS = auto()
    """It has applied only some of them, or is a copy from the time when the source was using their GTIDs again."""
    BY_POSITION = auto()
    """It was refused by GTID, and its position says nothing."""


def find_ahead_reader(choice: SourceChoice | None, name: str) -> AheadReader | None:
    return next((each for each in choice.ahead if each.name == name), None) if choice is not None else None


def find_refused_offset(
    choice: SourceChoice, offset: GtidSet | tuple[str, int], executed: GtidSet
) -> AheadReader | None:
    """Return the record of any connector that was refused with `offset`. That of a diverged one goes first."""
    connectors = (each for each in choice.ahead if each.name.startswith(CONNECTOR_NAME_PREFIX))
    found = (each for each in connectors if classify_return(each, offset, executed) is Return.UNCHANGED)
    return max(found, key=lambda each: each.is_diverged, default=None)


def has_diverged(choice: SourceChoice, name: str) -> bool:
    """Return whether the relay has received other transactions in place of some that this reader has."""
    record = find_ahead_reader(choice, name)
    return record is not None and record.is_diverged


def classify_return(record: AheadReader, offset: GtidSet | tuple[str, int], executed: GtidSet) -> Return:
    """Compare a reader's `offset` with the one that was refused. `executed` is the relay's GTID set."""
    if not isinstance(offset, GtidSet):
        if record.lacking:
            return Return.BY_POSITION
        return Return.UNCHANGED if offset == (record.file, record.position) else Return.WITHOUT_THEM
    lacking = decode_optional_gtid_set(record.lacking)
    # A reader that stays refused gets nothing more from the source. Its own transactions do not count.
    gained = offset.filter_by_uuids(executed.uuids() | lacking.uuids()).subtract(decode_optional_gtid_set(record.had))
    if gained or not offset.overlaps(lacking):
        return Return.WITHOUT_THEM
    return Return.UNCHANGED if offset.contains(lacking) else Return.WITH_SOME_GTIDS


def select_arrived_gtids(record: AheadReader, executed: GtidSet) -> GtidSet:
    """Return the relay's GTIDs that are the lacking ones or, for MariaDB, later ones of the same server."""
    wanted = decode_optional_gtid_set(record.lacking)
    for key, tag, first, _ in list(wanted.runs()):
        if is_mariadb_domain_server_key(key):
            wanted.add(key, tag, first, GTID_SEQUENCE_NUMBER_MAX)
    return wanted.intersect(executed)


def is_still_ahead(record: AheadReader, executed: GtidSet) -> bool:
    """Return whether the relay has yet to get to some of the reader's GTIDs."""
    arrived = select_arrived_gtids(record, executed)
    if any(map(is_mariadb_domain_server_key, arrived.uuids())):
        return False
    return not arrived.contains(decode_optional_gtid_set(record.lacking))


def is_news(known: AheadReader | None, refusal: AheadReader) -> bool:
    """Return whether `refusal` should replace the reader's record. A reader that only retries adds nothing."""
    if known is None:
        return True
    if known.lacking and not refusal.lacking:
        return False
    if (known.had, known.file, known.position) != (refusal.had, refusal.file, refusal.position):
        return True
    return (refusal.is_diverged, refusal.is_lost) > (known.is_diverged, known.is_lost)


def record_ahead_reader(choice: SourceChoice, refusal: AheadReader) -> None:
    """Record a refusal. If there is no room, drop the oldest records, and those of diverged readers last."""
    if not is_news(find_ahead_reader(choice, refusal.name), refusal):
        return
    forget_ahead_reader(choice, refusal.name)
    room = _RECORDS_BYTES_MAX - refusal.ByteSize()
    while choice.ahead and (len(choice.ahead) >= AHEAD_READERS_MAX or sum(e.ByteSize() for e in choice.ahead) > room):
        choice.ahead.remove(min(choice.ahead, key=lambda each: (each.is_diverged, each.is_lost)))
    choice.ahead.append(refusal)


def forget_ahead_reader(choice: SourceChoice, name: str) -> None:
    remove_matching_entries(choice.ahead, "name", name)
