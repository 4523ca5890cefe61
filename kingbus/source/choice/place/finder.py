"""Reads a server's binary log for the relay's place, in tasks of the leader that outlast any one request.

A search remembers how far it has read, so asking again costs only what the server has written since. It changes nothing
and stores nothing: a new leader begins it again.
"""

import math
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from typing import Final, TypeAlias

import trio

from kingbus import log
from kingbus.binlog.errors import (
    BinlogFileNameReusedError,
    BinlogFileNotOnSourceError,
    ReplicationStreamEndedError,
    SourceErrorPacket,
    SourceLostStoredEventsError,
    SourceStreamError,
)
from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.header import FIRST_EVENT_POSITION
from kingbus.binlog.ingest import BinlogStreamParser, IngestedBatch, ResumePoint
from kingbus.errors import KingbusError
from kingbus.inputs.places import Place
from kingbus.inputs.units import format_size
from kingbus.mysql.constants import DumpFlag
from kingbus.pb.command_pb2 import FileStart
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.channel_log import ChannelBinlogReader
from kingbus.relay.served_batch import DecodedEventBatch
from kingbus.servers.connection import SourceConnection
from kingbus.servers.errors import ReplicationImpossibleError, SourceUnreachableError
from kingbus.servers.server_info import SourceInfo
from kingbus.servers.wire.commands import by_position
from kingbus.source.choice.place.matching import LogMatcher
from kingbus.source.choice.place.served_dml import ServedDmlReader
from kingbus.source.choice.place.transactions import Transactions, TransactionSplitter
from kingbus.source.choice.place.verdict import Outcome, PlaceRequest, PlaceVerdict, ServerFacts, decide_place
from kingbus.source.choice.place.window import Window, read_window
from kingbus.source.choice.weighing import is_harmless
from kingbus.statements.summary import summarize_transaction

_log = log.get_logger("receiver")

SEARCHES_MAX: Final = 3
UNASKED_SECONDS_MAX: Final = 30.0
"""A search that nobody has waited for this long stops reading."""
KEPT_SECONDS: Final = 120.0
"""After this long without a question, a search is forgotten. The receiver asks again sooner."""
LOST_FILE_ERRORS: Final = (BinlogFileNameReusedError, BinlogFileNotOnSourceError, SourceLostStoredEventsError)
"""The errors of a dump by position which say that the server's file is not the one that was read before."""
_POSITION_MAX: Final = 0xFFFF_FFFF


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerAccess:
    """One server, and a way to open connections that lead to it."""

    info: SourceInfo
    reach: Callable[[], Awaitable[tuple[SourceConnection, SourceInfo]]]
    dump_server_id: int
    is_compressed: bool


_SearchKey: TypeAlias = tuple[tuple[str, str], Place | None]


@dataclass(slots=True, kw_only=True)
class _Search:
    access: ServerAccess
    at: Place | None
    served: ServedDmlReader
    matcher: LogMatcher | None = None
    oldest_file: str = ""
    obstacle: SourceStreamError | None = None
    has_passed_obstacle: bool = False
    read_bytes: int = 0
    failure: KingbusError | None = None
    waiting: int = 0
    asked: trio.Event = field(default_factory=trio.Event)
    done: trio.Event | None = None
    """Set at the end of the round that is wanted or running."""
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)

    @property
    def is_reading(self) -> bool:
        """Whether a round is unfinished. A search that was cancelled in one stays so."""
        return self.done is not None

    def describe_progress(self) -> str:
        files = self.matcher.files if self.matcher is not None else []
        where = f", up to {files[-1].name}:{files[-1].size}" if files else ""
        return (
            f"the relay is looking for its place in the binary log of {self.access.info.address}, "
            f"and has read {format_size(self.read_bytes)}{where}"
        )


class PlaceFinder:
    """Runs one channel's searches while `run` does."""

    def __init__(self, relay: ChannelBinlogReader) -> None:
        self._relay = relay
        self._nursery: trio.Nursery | None = None
        self._searches: dict[_SearchKey, _Search] = {}
        self._window: Window | None = None

    async def run(self) -> None:
        try:
            async with trio.open_nursery() as self._nursery:
                await trio.sleep_forever()
        finally:
            self._nursery = None

    async def find(
        self, access: ServerAccess, server: ServerFacts, request: PlaceRequest, *, seconds: float
    ) -> PlaceVerdict:
        """Read the server's log up to its present end, and decide. After `seconds`, only say how far that has got.

        Raises KingbusError if the server cannot be asked.
        """
        search = self._get_search(access, request.at)
        search.access, search.scope.deadline = access, math.inf
        if search.done is None:
            search.done = trio.Event()
        done = search.done
        search.asked.set()
        search.waiting += 1
        try:
            with trio.move_on_after(seconds):
                await done.wait()
        finally:
            search.waiting -= 1
            if not (search.waiting or done.is_set()):
                search.scope.deadline = trio.current_time() + UNASKED_SECONDS_MAX
        if search.failure is not None and done.is_set():
            raise search.failure
        if search.is_reading or search.matcher is None:
            return PlaceVerdict(outcome=Outcome.SEARCHING, text=search.describe_progress())
        server = replace(
            server,
            oldest_file=search.oldest_file,
            obstacle=search.obstacle,
            has_passed_obstacle=search.has_passed_obstacle,
        )
        return decide_place(search.matcher, server, request)

    def get_latest_commit_time(self, info: SourceInfo, at: Place | None, origin: int) -> int | None:
        """Return the latest commit time of an origin in a log that `find` has just read to its end, or else None."""
        search = self._searches.get((info.server_instance_key, at))
        if search is None or search.matcher is None or search.matcher.has_seen_enough:
            return None
        return search.matcher.latest_by_origin.get(origin, 0)

    def _get_search(self, access: ServerAccess, at: Place | None) -> _Search:
        key = access.info.server_instance_key, at
        if self._nursery is None:
            raise SourceUnreachableError("only the leader looks for the relay's place, and this node does not lead")
        if key not in self._searches:
            if len(self._searches) == SEARCHES_MAX:
                oldest = min(self._searches, key=lambda each: self._searches[each].waiting)
                self._searches.pop(oldest).scope.cancel()
            self._searches[key] = _Search(access=access, at=at, served=ServedDmlReader(self._relay))
            self._nursery.start_soon(self._serve, key, self._searches[key])
        return self._searches[key]

    async def _serve(self, key: _SearchKey, search: _Search) -> None:
        """Read on whenever somebody asks, until nobody has for a while."""
        try:
            with search.scope:
                while True:
                    await search.asked.wait()
                    await self._run_round(search)
                    done, search.done, search.asked = search.done, None, trio.Event()
                    assert done is not None
                    done.set()
                    search.scope.deadline = trio.current_time() + KEPT_SECONDS
        finally:
            if self._searches.get(key) is search:
                del self._searches[key]
            if not self._searches:
                self._window = None
            if search.done is not None:
                search.done.set()

    async def _run_round(self, search: _Search) -> None:
        search.failure = None
        try:
            visible = self._relay.state.visible
            if self._window is None or self._window.end != (visible.file, visible.position):
                self._window = await read_window(self._relay)
            try:
                await _read_on(search, self._window)
            except LOST_FILE_ERRORS:
                search.matcher = None
                await _read_on(search, self._window)
            await _note_served_dml(search)
        except KingbusError as error:
            search.failure = error
        except Exception:  # noqa: BLE001 - the node must go on serving its log
            _log.exception("cannot search a binary log", source=search.access.info.address)
            search.matcher = None
            search.failure = ReplicationImpossibleError("the search for the relay's place failed; see the leader's log")


async def _note_served_dml(search: _Search) -> None:
    matcher = search.matcher
    if matcher is None or matcher.served_since is None or matcher.later_ddl or not matcher.changes:
        return
    if text := await search.served.find(matcher.served_since):
        matcher.later_ddl = matcher.changes[0].start, text


async def _read_on(search: _Search, window: Window) -> None:
    """Feed the matcher what it has not seen. Raises one of LOST_FILE_ERRORS if what it has seen is outdated."""
    access, matcher = search.access, search.matcher
    if matcher is not None and matcher.window is not window and search.at is None:
        matcher.move_window(window)
    # The obstacle that a search has jumped over may be gone by now.
    is_outdated = search.has_passed_obstacle
    is_outdated |= matcher is not None and (matcher.window is not window or not matcher.files)
    if matcher is None or is_outdated or matcher.cursor.position > _POSITION_MAX:
        _log.info("looking for the relay's place", source=access.info.address)
        matcher = search.matcher = LogMatcher(
            window, server_id=access.info.server_id, provider=access.info.provider, at=search.at
        )
        search.has_passed_obstacle = False
    else:
        search.oldest_file = await _ask_oldest_file(access)
    follower, at = _Follower(search, matcher), search.at
    # Even a search that has seen enough asks for its last file, to learn whether the server still has that log.
    obstacle = await _read_up_to_obstacle(access, follower.resume_point, follower.take)
    if not search.has_passed_obstacle:
        search.obstacle = obstacle
    if obstacle is not None and at is not None and all(each.name != at.file for each in matcher.files):
        search.has_passed_obstacle = True
        with suppress(*LOST_FILE_ERRORS):
            await _read_up_to_obstacle(access, build_resume_point(), follower.take, first_file=at.file)


async def _read_up_to_obstacle(
    access: ServerAccess, point: ResumePoint, take: Callable[[IngestedBatch], bool], first_file: str = ""
) -> SourceStreamError | None:
    """Read like `read_log`, and return the error if the server cannot or will not deliver the rest."""
    try:
        await read_log(access, point, take, first_file)
    except SourceStreamError as error:
        if isinstance(error, LOST_FILE_ERRORS) or (isinstance(error, SourceErrorPacket) and not error.fatal):
            raise
        # The traceback would keep the dump's buffers.
        return error.with_traceback(None)
    return None


class _Follower:
    """Hands the batches of one dump to a matcher."""

    def __init__(self, search: _Search, matcher: LogMatcher) -> None:
        self._search, self._matcher = search, matcher
        file = matcher.files[-1] if matcher.files else None
        self._splitter = TransactionSplitter(file.start if file else FileStart())
        self.resume_point = build_resume_point(file.name, file.size, file.created) if file else build_resume_point()

    def take(self, batch: IngestedBatch) -> bool:
        meta, matcher = batch.meta, self._matcher
        if meta.HasField("file_start"):
            if not matcher.files:
                self._search.oldest_file = meta.file_name
            matcher.begin_file(meta.file_name, meta.file_start)
            self._splitter = TransactionSplitter(meta.file_start)
        for found in split_batch(self._splitter, batch):
            matcher.add(found)
        if meta.visible_packets:
            matcher.pass_to(meta.visible_position)
        self._search.read_bytes += len(batch.packets)
        return not matcher.has_seen_enough


def split_batch(splitter: TransactionSplitter, batch: IngestedBatch) -> list[Transactions]:
    decoded = DecodedEventBatch.from_decoded_entry(b"", batch.meta, memoryview(batch.packets))
    return list(splitter.add(decoded, decoded.count))


def build_resume_point(file: str = "", position: int = FIRST_EVENT_POSITION, created: int = 0) -> ResumePoint:
    """Describe a dump that is only read. It begins in a file that was read before, or else with the oldest one."""
    return ResumePoint(
        channel=0,
        epoch=0,
        session=0,
        by_position=bool(file),
        file_name=file,
        position=position,
        executed=GtidSet(),
        file_created=created,
        file_start=None,
        last_transaction=None,
        dump_position=position,
        gtid_mode=False,
        # Whatever GTIDs the log has, this dump does not know those before it.
        follows_place=True,
        may_repeat_gtids=True,
    )


async def find_last_unread_change(access: ServerAccess, file: FileRow, note: Callable[[tuple[int, int]], None]) -> None:
    """Read what the relay's source has after the stored `file`, and note origin and commit time of its last change.

    `note` may be called several times, so that a caller who stops waiting has the last one so far.
    """
    splitter = TransactionSplitter(file.start)

    def take(batch: IngestedBatch) -> bool:
        nonlocal splitter
        if batch.meta.HasField("file_start"):
            splitter = TransactionSplitter(batch.meta.file_start)
        for found in split_batch(splitter, batch):
            for number in reversed(range(len(found))):
                if not is_harmless(summarize_transaction(found.read_events(number)), [access.info.provider]):
                    note((int(found.origins[number]), int(found.stamps[number])))
                    break
        return True

    if file.end_position <= _POSITION_MAX:
        await read_log(access, build_resume_point(file.name, file.end_position, file.start.created), take)


async def _ask_oldest_file(access: ServerAccess) -> str:
    names: list[str] = []

    def take(batch: IngestedBatch) -> bool:
        names.append(batch.meta.file_name)
        return False

    await read_log(access, build_resume_point(), take)
    return names[0] if names else ""


async def read_log(
    access: ServerAccess, point: ResumePoint, take: Callable[[IngestedBatch], bool], first_file: str = ""
) -> None:
    """Dump a server's log from `point` to its end, or until `take` returns False. Raises KingbusError."""
    connection, info = await access.reach()
    with closing(connection):
        parser = BinlogStreamParser(
            point, first_rotate_has_crc=info.checksum != "NONE", is_numbered=not access.is_compressed
        )
        # At MariaDB, the second flag asks for ANNOTATE_ROWS, without which positions would jump.
        flags = DumpFlag.NON_BLOCK | DumpFlag.USE_HEARTBEAT_EVENT_V2
        await connection.start_dump(
            *by_position(
                point.file_name or first_file, point.dump_position, server_id=access.dump_server_id, flags=flags
            )
        )
        while True:
            count = _receive(connection, parser)
            try:
                while batches := parser.take(idle=not count):
                    if not all(map(take, batches)):
                        return
            except ReplicationStreamEndedError:
                return
            if count == 0:
                raise SourceUnreachableError(f"{info.address}: connection lost while its binary log was searched")
            if count is None:
                await connection.wait_readable()
            else:
                await trio.lowlevel.checkpoint()


def _receive(connection: SourceConnection, parser: BinlogStreamParser) -> int | None:
    """Fill the parser's buffer with what has arrived. Return the bytes, None if there are none, and 0 at the end."""
    room, filled, count = parser.get_write_buffer(), 0, None
    while filled < len(room) and (count := connection.read_without_waiting(room[filled:])):
        filled += count
    parser.commit_written_bytes(filled)
    return filled or count
