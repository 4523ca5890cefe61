"""Keeps a reader refused that was ahead of the relay, once the source has used its GTIDs or positions again.

`relay.state.ahead_readers` has the records. This module finds out whether the transactions that arrived after the
refusal are those that the reader has. The contents cannot be compared. But a transaction that was written after the
refusal cannot be one of the reader's.
"""

from contextlib import suppress
from enum import Enum, auto
from typing import Final, NamedTuple, Protocol

import numpy as np
import trio

from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import AheadReader
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.base.texts import add_channel_option_to_commands, format_shell_arguments, format_source_reseeded_command
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition, is_mariadb_domain_server_key, make_domain_server_key
from kingbus.mysql.protocol import errors
from kingbus.mysql.protocol.packet import PACKET_HEADER_BYTES
from kingbus.mysql.protocol.programs import ClientProgram
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.log.served_batch import DecodedEventBatch
from kingbus.relay.log.served_rows import (
    IndexedBatchMetadata,
    ReadableBinlog,
    ReadOnlyChannelState,
    decode_cached_gtid_set,
)
from kingbus.relay.replicas.dump.head_start import CLOCK_TOLERANCE_SECONDS
from kingbus.relay.replicas.dump.namesakes import find_namesakes
from kingbus.relay.replicas.dump.request import DumpRefusedError, DumpRequest, refused
from kingbus.relay.state.ahead_readers import (
    CONNECTOR_NAME_PREFIX,
    Return,
    classify_return,
    find_ahead_reader,
    find_refused_offset,
    is_news,
    is_still_ahead,
    select_arrived_gtids,
)
from kingbus.relay.state.instances import ROLE_SEEDING

LEADER_WAIT_SECONDS_MAX: Final = 2.0
"""How long a returning reader waits for the leader, before this node goes by its own copy of the record."""

_ROWS_PER_READ: Final = 256


class Arrival(Enum):
    """What the relay has received under the GTIDs or the position by which a reader was ahead."""

    AWAITED = auto()
    SAME = auto()
    OTHER = auto()


class Written(NamedTuple):
    """When a transaction of `file` was written, by the source's clock."""

    file: FileRow
    time: int
    is_empty: bool = False


def is_newer_than_reader(record: AheadReader, written: Written) -> bool:
    """Return whether a transaction was written too late to be the one that the reader has."""
    if written.is_empty:
        # An operator has committed it to account for the reader's GTID, as MySQL's error advises.
        return False
    if not record.is_lost:
        return written.time >= record.newer_from
    if written.file.epoch != record.epoch:
        return written.time > record.newer_from + CLOCK_TOLERANCE_SECONDS
    # A timestamp is that of a statement's start, which may precede the refusal. But the source began this file after
    # its crash, whereas a transaction that was fetched back from a replica keeps its earlier time.
    return written.time >= (min(record.newer_from, written.file.start.created) if record.lacking else record.newer_from)


def find_named_file(state: ReadOnlyChannelState, name: str) -> FileRow | None:
    """Find a file by its served name, or by the one that connectors see."""
    return state.find_file_by_name(state.monotonic_file_names.served_name(name))


def is_past_closed_file(state: ReadOnlyChannelState, name: str, position: int) -> bool:
    file = find_named_file(state, name)
    return file is not None and file.closed and file.end_position < position


async def judge_arrival(log: ReadableBinlog, record: AheadReader) -> Arrival:
    """Judge what the relay has received since the refusal. Raises KingbusError if the log cannot be read."""
    if record.is_diverged:
        return Arrival.OTHER
    state = log.state
    if record.lacking:
        arrived, is_partial = select_arrived_gtids(record, state.executed), is_still_ahead(record, state.executed)
        if not arrived:
            return Arrival.AWAITED
        written = await find_transaction(log, arrived)
    else:
        file = find_named_file(state, record.file)
        if file is None or file.end_position < record.position:
            return Arrival.OTHER if file is not None and file.closed else Arrival.AWAITED
        written, is_partial = await _find_event_before(log, file, record.position), False
    # What lies in a gap or is purged has no time. Then it counts whether the source is known to have lost it.
    if record.is_lost if written is None else is_newer_than_reader(record, written):
        return Arrival.OTHER
    return Arrival.AWAITED if is_partial else Arrival.SAME


async def find_transaction(log: ReadableBinlog, gtids: GtidSet) -> Written | None:
    """Find the last stored transaction of `gtids`, or for MariaDB the first, because a replica there names only one."""
    state, wants_first = log.state, any(map(is_mariadb_domain_server_key, gtids.uuids()))

    def is_past(file: FileRow) -> bool:
        before = GtidSet.decode(state.previous_gtids(file))
        return before.overlaps(gtids) if wants_first else before.contains(gtids)

    file = next((each for each in reversed(state.files) if not is_past(each)), None)
    if file is None:
        return None
    found: IndexedBatchMetadata | None = None
    after, end, left = file.first_index - 1, min(file.last_index, state.visible.index), gtids
    while left and after < end and (rows := await log.read_rows(after, _ROWS_PER_READ, join_after=after)):
        for row in rows:
            if left.overlaps(own := decode_cached_gtid_set(row.batch_row.gtids)):
                found, left = row, GtidSet() if wants_first else left.subtract(own)
        after = rows[-1].index
    if found is None:
        return None
    batch = await log.read_outline(found)
    for packet in map(int, batch.transaction_packets if wants_first else batch.transaction_packets[::-1]):
        gtid = batch.last_gtid_before_packet(packet + 1)
        if gtid is not None and gtids.contains_gtid(*gtid):
            return Written(file, _read_timestamp(batch, packet), _is_empty_transaction(batch, packet))
    return None


async def _find_event_before(log: ReadableBinlog, file: FileRow, position: int) -> Written | None:
    row = await log.find_row(file, position - 1)
    if row is None:
        return None
    batch = await log.read_outline(row)
    starts = np.flatnonzero(batch.event_start_mask[: batch.find_packet_at_position(position) or row.batch_row.packets])
    return Written(file, _read_timestamp(batch, int(starts[-1])) if len(starts) else row.batch_row.last_time)


def _read_timestamp(batch: DecodedEventBatch, packet: int) -> int:
    # The timestamp opens the event, after the packet's header and OK byte.
    return int(batch.read_integers_at(batch.packet_offsets[packet : packet + 1] + PACKET_HEADER_BYTES + 1, 4)[0])


def _is_empty_transaction(batch: DecodedEventBatch, packet: int) -> bool:
    """Return whether only BEGIN and COMMIT follow the GTID event in `packet`."""
    following = [int(each) for each in batch.transaction_packets if each > packet]
    types = batch.event_types[packet + 1 : following[0] if following else None].tolist()
    return bool(types[:2] == [EventType.QUERY] * 2 and types[2:] in ([], [EventType.ROTATE], [EventType.STOP]))


class AheadReaderStore(Protocol):
    """Changes the records through the leader. The methods raise KingbusError if it cannot be reached."""

    async def record(self, refusal: AheadReader) -> None: ...
    async def release(self, name: str, *, is_doubtful: bool) -> None: ...
    async def catch_up(self) -> None: ...


def name_reader(request: DumpRequest) -> str:
    """Return the name of the reader's record, or "" for a client that keeps no offset."""
    if request.end is not None or not request.server_id:
        return ""
    if request.is_server:
        return derive_server_identity(request.replica_uuid, request.server_id)
    if request.non_blocking and request.program is ClientProgram.KINGBUS:
        return ""
    return f"{CONNECTOR_NAME_PREFIX}{request.server_id}"


def _get_offset(request: DumpRequest) -> GtidSet | tuple[str, int]:
    if not isinstance(request.gtid_set, MariadbGtidPosition):
        return request.gtid_set if isinstance(request.gtid_set, GtidSet) else (request.file_name, request.position)
    gtids = GtidSet()
    for domain, (server, sequence) in request.gtid_set.last.items():
        gtids.add(make_domain_server_key(domain, server), "", sequence, sequence)
    return gtids


class AheadReaderGate:
    """Records the refusals of one channel's readers that are ahead, and checks each reader when it returns."""

    def __init__(self, relay: ChannelBinlogReader, store: AheadReaderStore, channel_name: str = "") -> None:
        self._relay = relay
        self._store = store
        self._channel_name = channel_name

    async def remember(self, request: DumpRequest, refusal: AheadReader) -> None:
        """Store `refusal` with the reader's name and offset.

        Raises DumpRefusedError if that fails. The error makes the reader try again, so that no refusal is forgotten.
        """
        # A connector that draws a new server id at each start keeps one record.
        known = self._find_record(request) if request.is_library else None
        refusal.name = name_reader(request) if known is None else known.name
        if isinstance(offset := _get_offset(request), GtidSet):
            refusal.had = offset.encode()
        else:
            refusal.file, refusal.position = offset
        # A reader at a file's start may only know its name from a ROTATE event.
        has_events = bool(refusal.lacking) or (not refusal.had and refusal.position > FIRST_EVENT_POSITION)
        if refusal.name and has_events and is_news(find_ahead_reader(self._relay.state.choice, refusal.name), refusal):
            try:
                await self._store.record(refusal)
            except KingbusError:
                raise refused(errors.replica_ahead_retry_error()) from None

    async def admit(self, request: DumpRequest) -> None:
        """Raise DumpRefusedError if the reader has transactions that the source has replaced with others."""
        if request.gtid_set is None and is_past_closed_file(self._relay.state, request.file_name, request.position):
            # The dump refuses that by itself, and always will. The record keeps the server from being promoted.
            if request.is_server and not self._may_mean_later_source(request):
                await self.remember(request, AheadReader(is_diverged=True))
            return
        if (record := self._find_record(request)) is None:
            return
        with trio.move_on_after(LEADER_WAIT_SECONDS_MAX), suppress(KingbusError):
            await self._store.catch_up()
        if (record := self._find_record(request)) is None:
            return
        match self._classify(record, request):
            case Return.UNCHANGED if await self._has_diverged(record):
                raise self._build_refusal(request, record)
            case Return.WITH_SOME_GTIDS if await self._has_diverged(record):
                await self._release(record, is_doubtful=True)
            case Return.WITHOUT_THEM:
                await self._release(record, is_doubtful=False)

    def _classify(self, record: AheadReader, request: DumpRequest) -> Return:
        return classify_return(record, _get_offset(request), self._relay.state.executed)

    def _may_mean_later_source(self, request: DumpRequest) -> bool:
        file = find_named_file(self._relay.state, request.file_name)
        return file is not None and any(each.file for each in find_namesakes(request, file.epoch, self._relay.state))

    def _find_record(self, request: DumpRequest) -> AheadReader | None:
        choice = self._relay.state.choice
        if choice is None or not choice.ahead:
            return None
        name = name_reader(request)
        if not request.is_server:
            # Connectors may share a server id, or draw a new one at each start. So only the offset counts.
            return find_refused_offset(choice, _get_offset(request), self._relay.state.executed) if name else None
        # A fresh copy may happen to have the refused offset. The record ends with the seeding.
        is_seeding = any((each.identity, each.role) == (name, ROLE_SEEDING) for each in choice.instances)
        return None if is_seeding else find_ahead_reader(choice, name)

    async def _has_diverged(self, record: AheadReader) -> bool:
        try:
            with self._relay.guard_long_read():
                return await judge_arrival(self._relay, record) is Arrival.OTHER
        except KingbusError as error:
            raise refused(errors.internal_error(f"{error}; try again later")) from None

    async def _release(self, record: AheadReader, *, is_doubtful: bool) -> None:
        # Without a leader the record stays until the next connection, which is no reason to keep the reader waiting.
        with trio.move_on_after(LEADER_WAIT_SECONDS_MAX), suppress(KingbusError):
            await self._store.release(record.name, is_doubtful=is_doubtful)

    def _build_refusal(self, request: DumpRequest, record: AheadReader) -> DumpRefusedError:
        what = f"'{GtidSet.decode(record.lacking)}'" if record.lacking else f"{record.file}:{record.position}"
        if request.is_server:
            remedy, command = "Rebuild the replica", format_source_reseeded_command(record.name)
        else:
            remedy, command = "Take a new snapshot", f"kingbus replica forget {format_shell_arguments(record.name)}"
        command = add_channel_option_to_commands(command, self._channel_name)
        return refused(errors.replica_still_diverged_error(what, remedy, command))
