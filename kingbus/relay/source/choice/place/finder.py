"""Reads a server's binary log for the relay's place, in tasks of the leader that outlast any one request.

A search remembers how far it has read, so asking again costs only what the server has written since. It changes nothing
and stores nothing: a new leader begins it again.
"""

import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final, TypeAlias

import trio

from kingbus.base import log
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.places import Place
from kingbus.base.inputs.units import format_size
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.errors import (
    BinlogFileNameReusedError,
    BinlogFileNotOnSourceError,
    SourceErrorPacket,
    SourceLostStoredEventsError,
    SourceStreamError,
)
from kingbus.mysql.binlog.ingest import IngestedBatch
from kingbus.mysql.servers.errors import ReplicationImpossibleError, SourceUnreachableError
from kingbus.mysql.servers.server_info import SourceInfo
from kingbus.mysql.statements.summary import summarize_transaction
from kingbus.relay.log.channel_log import ChannelBinlogReader
from kingbus.relay.source.choice.dumps import ServerAccess, read_log, read_oldest_file_start
from kingbus.relay.source.choice.own_transactions import LogPlace
from kingbus.relay.source.choice.place.matching import LogMatcher
from kingbus.relay.source.choice.place.served_dml import ServedDmlReader
from kingbus.relay.source.choice.place.verdict import Outcome, PlaceRequest, PlaceVerdict, ServerFacts, decide_place
from kingbus.relay.source.choice.place.window import Window, read_window
from kingbus.relay.source.choice.transactions import Transactions
from kingbus.relay.source.choice.weighing import is_harmless

_log = log.get_logger("receiver")

SEARCHES_MAX: Final = 3
UNASKED_SECONDS_MAX: Final = 30.0
"""A search that nobody has waited for this long stops reading."""
KEPT_SECONDS: Final = 120.0
"""After this long without a question, a search is forgotten. The receiver asks again sooner."""
LOST_FILE_ERRORS: Final = (BinlogFileNameReusedError, BinlogFileNotOnSourceError, SourceLostStoredEventsError)
"""The errors of a dump by position which say that the server's file is not the one that was read before."""
_POSITION_MAX: Final = 0xFFFF_FFFF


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

    def take(self, batch: IngestedBatch, parts: list[Transactions]) -> bool:
        """Hand a batch to the matcher."""
        meta, matcher = batch.meta, self.matcher
        assert matcher is not None
        if meta.HasField("file_start"):
            if not matcher.files:
                self.oldest_file = meta.file_name
            matcher.begin_file(meta.file_name, meta.file_start)
        for found in parts:
            matcher.add(found)
        if meta.visible_packets:
            matcher.pass_to(meta.visible_position)
        self.read_bytes += len(batch.packets)
        return not matcher.has_seen_enough

    def describe_progress(self) -> str:
        files = self.matcher.files if self.matcher is not None else []
        where = f", up to {files[-1].name}:{files[-1].size}" if files else ""
        return (
            f"the relay is looking for its place in the binary log of {self.access.info.address}, "
            f"and has read {format_size(self.read_bytes)}{where}"
        )


@dataclass(eq=False, repr=False)
class PlaceFinder:
    """Runs one channel's searches while `run` does."""

    relay: ChannelBinlogReader
    _nursery: trio.Nursery | None = field(default=None, init=False)
    _searches: dict[_SearchKey, _Search] = field(default_factory=dict, init=False)
    _window: Window | None = field(default=None, init=False)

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
            self._searches[key] = _Search(access=access, at=at, served=ServedDmlReader(self.relay))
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
            if self._window is None or self._window.end != self.relay.state.visible.place:
                self._window = await read_window(self.relay)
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
        search.oldest_file = (await read_oldest_file_start(access)).file_name
    at, file = search.at, matcher.files[-1] if matcher.files else None
    # Even a search that has seen enough asks for its last file, to learn whether the server still has that log.
    obstacle = await _read_up_to_obstacle(search, LogPlace(file.name, file.size, file.start) if file else None)
    if not search.has_passed_obstacle:
        search.obstacle = obstacle
    if obstacle is not None and at is not None and all(each.name != at.file for each in matcher.files):
        search.has_passed_obstacle = True
        with suppress(*LOST_FILE_ERRORS):
            await _read_up_to_obstacle(search, first_file=at.file)


async def _read_up_to_obstacle(
    search: _Search, since: LogPlace | None = None, first_file: str = ""
) -> SourceStreamError | None:
    """Read like `read_log`, and return the error if the server cannot or will not deliver the rest."""
    try:
        await read_log(search.access, search.take, since, first_file)
    except SourceStreamError as error:
        if isinstance(error, LOST_FILE_ERRORS) or (isinstance(error, SourceErrorPacket) and not error.fatal):
            raise
        # The traceback would keep the dump's buffers.
        return error.with_traceback(None)
    return None


async def find_last_unread_change(access: ServerAccess, file: FileRow, note: Callable[[tuple[int, int]], None]) -> None:
    """Read what the relay's source has after the stored `file`, and note origin and commit time of its last change.

    `note` may be called several times, so that a caller who stops waiting has the last one so far.
    """

    def take(_: IngestedBatch, parts: list[Transactions]) -> bool:
        for found in parts:
            for number in reversed(range(len(found))):
                if not is_harmless(summarize_transaction(found.read_events(number)), [access.info.provider]):
                    note((int(found.origins[number]), int(found.stamps[number])))
                    break
        return True

    if file.end_position <= _POSITION_MAX:
        await read_log(access, take, LogPlace(file.name, file.end_position, file.start))
