"""Keeps a non-blocking dump from ending in the middle of a closed file.

Such a dump ends at the end of this node's log. But another member, or the source, may have listed the dump's first file
as closed already. A short copy is a valid binlog file, so the client could not tell. The dump therefore waits for the
rest of that file, or ends with an error. What it costs to find out depends on the client:

| the client | is | asks |
|---|---|---|
| has no server id, and names a file | mysqlbinlog | the leader, which asks the source |
| begins at a file's start | a script, or a connector's first poll | the leader |
| any other | a connector, which goes on from its offset at the next poll | nobody, and gets no error |
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from typing import Final, NamedTuple

import trio

from kingbus.base.errors import KingbusError
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.mysql.protocol import errors
from kingbus.relay.log.served_rows import ReadableBinlog, ReadOnlyChannelState
from kingbus.relay.replicas.dump.request import STATE_WAITING_FOR_SOURCE, DumpProgress, DumpRequest, refused
from kingbus.relay.replicas.dump.start_search import CATCH_UP_RETRY_SECONDS
from kingbus.relay.state.changes import VisibleEnd

LEADER_WAIT_SECONDS_MAX: Final = 5.0
"""How long a download waits for an election, or for the source's answer."""
_POLL_SECONDS: Final = 0.1


class SourceFile(NamedTuple):
    """A binlog file that the source has begun, by the source's own name."""

    epoch: int = 0
    name: str = ""

    def is_after(self, epoch: int, name: str) -> bool:
        """Return whether this file shows that the source has closed the file `name` of `epoch`."""
        (stem, _, number), (other_stem, _, other) = self.name.rpartition("."), name.rpartition(".")
        return (self.epoch, stem) == (epoch, other_stem) and (len(number), number) > (len(other), other)


class NewestSourceFile:
    """Remembers the newest of the source's files that this node has heard of. `run` passes it on to the leader.

    `exchange` tells the leader of a file, and returns the newest one that the leader knows. With True the leader asks
    the source first. It raises KingbusError.
    """

    def __init__(self, exchange: Callable[[SourceFile, bool], Awaitable[SourceFile]]) -> None:
        self.known = SourceFile()
        self._exchange = exchange
        self._has_news = trio.Event()

    def note(self, file: SourceFile) -> bool:
        """Remember `file`, and return whether it is newer than the known one."""
        is_newer = file.epoch > self.known.epoch or file.is_after(*self.known)
        if is_newer:
            self.known = file
        return is_newer

    def note_shown(self, state: ReadOnlyChannelState, file: SourceFile) -> None:
        """Remember a file whose name a client has been shown, if the relay has yet to get there."""
        is_ahead = not state.files or file.is_after(state.files[-1].epoch, state.files[-1].name)
        if is_ahead and self.note(file):
            self._has_news.set()

    async def refresh(self, *, asks_source: bool) -> None:
        with trio.move_on_after(LEADER_WAIT_SECONDS_MAX if asks_source else CATCH_UP_RETRY_SECONDS):
            with suppress(KingbusError):
                self.note(await self._exchange(self.known, asks_source))

    async def run(self) -> None:
        while True:
            await self._has_news.wait()
            self._has_news = trio.Event()
            await self.refresh(asks_source=False)


@dataclass(eq=False, repr=False)
class FirstFileGuard:
    """Decides whether a non-blocking dump that began in `file` may end. For a download, its last file counts too.

    `node` is None if this node had all of the leader's commits when the dump began. The dump waits `seconds` for each
    further part of the file.
    """

    relay: ReadableBinlog
    request: DumpRequest
    file: FileRow
    _: KW_ONLY
    node: RaftDriver | None
    newest: NewestSourceFile | None
    seconds: float

    def __post_init__(self) -> None:
        self._is_current = self.node is None
        self._is_download = bool(self.request.file_name) and not self.request.server_id
        self._needs_all = self._is_download or (
            self.request.kind == "position" and self.request.position == FIRST_EVENT_POSITION
        )
        self._leader_index: int | None = None
        self._has_asked = False

    async def wait_for_rest(self, sent: VisibleEnd, progress: DumpProgress) -> bool:
        """Return True when there is more to send than `sent`, or False if the dump may end there.

        Raises DumpRefusedError if the file is closed, or may be, and its rest does not come.
        """
        if sent.file > self.file.ordinal:
            # With --to-last-log, a download saves the later files too.
            last = self.relay.state.file(sent.file) if self._is_download else None
            if last is None:
                return False
            self.file = last
        if not self._is_current and await self._wait_for_leader_commits(sent):
            return True
        if self._needs_all and not self._has_asked and self.newest is not None and not self._is_closed_at_source:
            self._has_asked = True
            await self.newest.refresh(asks_source=self._is_download)
        if not self._is_closed_at_source:
            # The file may have been closed during the question.
            return self.relay.state.visible.file > self.file.ordinal
        progress.state = STATE_WAITING_FOR_SOURCE
        config = self.relay.state.source_config
        is_stopped = config is not None and not config.started
        if not await self._wait_for_events(sent, 0 if is_stopped else self._patience):
            return self._give_up("the source has closed it, but the relay does not receive its end")
        following = self.relay.state.file(self.file.ordinal + 1)
        if self._needs_all and following and (following.epoch != self.file.epoch or following.missing_before):
            text = f"The source has closed {self._shown_name}, but the relay never received its end"
            raise refused(errors.fatal_dump_error(text))
        return True

    @property
    def _shown_name(self) -> str:
        return self.request.get_shown_name(self.file)

    @property
    def _is_closed_at_source(self) -> bool:
        return self.newest is not None and self.newest.known.is_after(self.file.epoch, self.file.name)

    @property
    def _patience(self) -> float:
        return self.seconds if self._needs_all else CATCH_UP_RETRY_SECONDS

    def _give_up(self, reason: str) -> bool:
        if self._needs_all:
            text = f"{self._shown_name} may be incomplete: {reason}; see `kingbus status`, and try again later"
            raise refused(errors.internal_error(text))
        return False

    async def _wait_for_leader_commits(self, sent: VisibleEnd) -> bool:
        """Return True when there is more to send, or False when no more of the leader's commits can be expected."""
        assert self.node is not None
        if self._leader_index is None:
            self._leader_index = await self._ask_for_leader_index(self.node)
        if self._leader_index is None:
            # Connectors go on polling at a member that has lost its majority.
            return self._is_download and self._give_up("this member has no leader, and others may have more of it")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._apply_up_to, self.node, self._leader_index, nursery.cancel_scope)
            await self._wait_for_events(sent, self._patience)
            nursery.cancel_scope.cancel()
        if self.relay.state.visible != sent:
            return True
        return not self._is_current and self._give_up("this member does not catch up with the leader")

    async def _ask_for_leader_index(self, node: RaftDriver) -> int | None:
        with trio.move_on_after(LEADER_WAIT_SECONDS_MAX if self._is_download else CATCH_UP_RETRY_SECONDS):
            while True:
                with suppress(KingbusError):
                    return await node.read_index()
                if not self._is_download:
                    break
                await trio.sleep(_POLL_SECONDS)
        return None

    async def _apply_up_to(self, node: RaftDriver, index: int, waiting: trio.CancelScope) -> None:
        with suppress(KingbusError):
            await node.wait_until_index_applied(index)
            self._is_current = True
            waiting.cancel()

    async def _wait_for_events(self, sent: VisibleEnd, seconds: float) -> bool:
        """Wait for events after `sent`, until nothing has arrived for `seconds`. Return whether there are some."""
        received = None
        # The parts of a large transaction move `last_index`, but not the visible end.
        while self.relay.state.visible == sent and received != (received := self.relay.state.files[-1].last_index):
            with trio.move_on_after(seconds):
                await self.relay.wait_for_new_events(sent)
        return self.relay.state.visible != sent
