"""Keeps a reader refused that was ahead of the relay, once the source has used its GTIDs or positions again.

`relay.state.ahead_readers` has the records, and `late_arrivals` judges them.
"""

from contextlib import suppress
from typing import Final, Protocol

import trio

from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import AheadReader
from kingbus.base.texts import add_channel_option_to_commands, format_shell_arguments, format_source_reseeded_command
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition, make_domain_server_key
from kingbus.mysql.protocol import errors
from kingbus.mysql.protocol.programs import ClientProgram
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.replicas.dump.late_arrivals import Arrival, find_named_file, is_past_closed_file, judge_arrival
from kingbus.relay.replicas.dump.namesakes import find_namesakes
from kingbus.relay.replicas.dump.request import DumpRefusedError, DumpRequest, refused
from kingbus.relay.state.ahead_readers import (
    CONNECTOR_NAME_PREFIX,
    Return,
    classify_return,
    find_ahead_reader,
    find_refused_offset,
    is_news,
)
from kingbus.relay.state.instances import ROLE_SEEDING

LEADER_WAIT_SECONDS_MAX: Final = 2.0
"""How long a returning reader waits for the leader, before this node goes by its own copy of the record."""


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
