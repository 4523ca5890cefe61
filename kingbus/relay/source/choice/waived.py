"""Recognizes a MySQL server that would use waived GTIDs again, or has done so.

MySQL gives a new transaction the lowest free number of its UUID. So a server that was restored without its own waived
transactions uses their GTIDs first, and the relay, which counts them as executed, would never ask for the new ones.

The relay has no copy of a waived transaction to compare. It records a time before which all of them were written, in
`SourceChoice.waiver_time`. A later transaction under such a GTID is another one.
"""

from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias

from kingbus.base.pb.command_pb2 import WaiverTime
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.events import GTID_BYTES_MIN, GTID_NUMBER_OFFSET, GTID_UUID_OFFSET
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.server_info import SourceInfo, is_current_source
from kingbus.relay.source.choice.content import ComparableTransactionPrefix
from kingbus.relay.source.choice.flavors.server_sets import Gtid, filter_gtids_originating_on_server
from kingbus.relay.source.choice.inputs import RelaySourceState
from kingbus.relay.state.choice import decode_optional_gtid_set, select_gtids_written_by

Fetch: TypeAlias = Callable[[ComparableTransactionPrefix], Awaitable[ComparableTransactionPrefix | None]]
"""Fetches the server's transaction that has the GTID of the given one."""

_CLOCK_MARGIN_SECONDS: Final = 1.0
_READ_TRANSACTIONS_MAX: Final = 8


def find_lost_waived_gtids(known: RelaySourceState, info: SourceInfo) -> GtidSet:
    """Return the waived GTIDs that the server would give to its next transactions."""
    lacking = known.waived_gtids.subtract(info.gtid_executed).subtract(info.gtid_owned)
    if info.read_only:
        # A secondary of a group may only lag.
        return select_gtids_written_by(info.server_uuid, lacking)
    return filter_gtids_originating_on_server(info, lacking)


def derive_waiver_time(present: WaiverTime, waived: GtidSet, info: SourceInfo, *, is_accepted: bool) -> WaiverTime:
    """Return the record for a source that has passed its checks.

    `is_accepted` says that an operator has just accepted the source's history, with any GTIDs that it has used again.
    """
    if not (waived and info.clock) or (decode_optional_gtid_set(present.gtids).contains(waived) and not is_accepted):
        return present
    return WaiverTime(gtids=waived.encode(), before=max(present.before, info.clock + _CLOCK_MARGIN_SECONDS))


def select_waived_to_check(known: RelaySourceState, info: SourceInfo, matching: Gtid | None) -> GtidSet:
    """Return the waived GTIDs that the server may have used again, and still has in its binary log.

    `matching` is a transaction that was found equal. If the source wrote it, the source was not restored to before it.
    """
    if info.waived_gtids is not None:
        # A relay has none of them, and checks its own source.
        return GtidSet()
    logged = decode_optional_gtid_set(known.choice.waiver_time.gtids).intersect(info.gtid_executed)
    logged = logged.subtract(info.gtid_purged)
    own = filter_gtids_originating_on_server(info, logged)
    # The restored source may have got a new UUID too late, or this may be its replica.
    of_source = select_gtids_written_by(known.source.source_uuid, logged) if known.source is not None else GtidSet()
    found = own.union(of_source)
    proven = found.filter_by_uuids({matching[0]} if matching else set())
    return found.subtract(proven) if is_current_source(info, known.source) else found.subtract(proven).union(own)


async def find_reused_waived_gtids(gtids: GtidSet, before: float, fetch: Fetch) -> GtidSet:
    """Return those of the waived `gtids` that the server wrote after the time `before`, unless they change no data."""
    found = GtidSet()
    for uuid, (first, last) in {uuid: (first, last) for uuid, tag, first, last in gtids.runs() if not tag}.items():
        if start := await _find_first_reused_number(uuid, first, last, before, fetch):
            found.add(uuid, "", start, last)
    return found


async def _find_first_reused_number(uuid: bytes, first: int, last: int, before: float, fetch: Fetch) -> int:
    async def fetch_if_new(number: int) -> ComparableTransactionPrefix | None:
        theirs = await fetch(_build_sample(uuid, number))
        is_new = theirs is not None and (theirs.original_commit_microseconds / 1e6 or theirs.event_timestamp) > before
        return theirs if is_new else None

    if (newest := await fetch_if_new(last)) is None:
        return 0
    old, new = first - 1, last
    while new - old > 1:
        middle = (old + new) // 2
        old, new = (old, middle) if await fetch_if_new(middle) else (middle, new)
    if last - new >= _READ_TRANSACTIONS_MAX and not newest.is_empty:
        return new
    # Empty transactions are a remedy, but applications may have written before it.
    for number in range(new, min(new + _READ_TRANSACTIONS_MAX, last + 1)):
        if (theirs := await fetch_if_new(number)) and not theirs.is_maintenance_or_heartbeat:
            return new
    return 0


def _build_sample(uuid: bytes, number: int) -> ComparableTransactionPrefix:
    """Build a sample that has nothing but its GTID."""
    event = bytearray(GTID_BYTES_MIN)
    event[4] = EventType.GTID
    event[GTID_UUID_OFFSET : GTID_UUID_OFFSET + len(uuid)] = uuid
    event[GTID_NUMBER_OFFSET : GTID_NUMBER_OFFSET + 8] = number.to_bytes(8, "little")
    return ComparableTransactionPrefix(event=bytes(event))
