"""The leader knows what is read on any member, and does not guess where one is silent."""

import json
from collections.abc import Callable
from dataclasses import dataclass

import trio

from kingbus.archive.node.cleanup import (
    READ_FILE_PROTECTION_SECONDS,
    SILENT_MEMBER_TIMEOUT_SECONDS,
    ArchiveReaderTracker,
    ReadTrackingStore,
)
from kingbus.archive.stores.hangs import HangWatch
from kingbus.transport.errors import PeerUnreachableError
from tests.support.memory_store import MemoryStore


@dataclass
class Reply:
    body: bytes
    status: int = 200


class Members:
    """Calls that are answered by objects in this process; one that is missing is unreachable."""

    def __init__(self) -> None:
        self.handlers: dict[int, ArchiveReaderTracker] = {}
        self.answer: Callable[[], Reply] | None = None
        self.are_down = False

    async def call(self, target: int | str, _method: str, body: bytes = b"", **_: float) -> Reply:
        if self.answer is not None:
            return self.answer()
        if target not in self.handlers:
            raise PeerUnreachableError("no answer", is_down=self.are_down)
        return Reply(await self.handlers[int(target)].report_files_being_read(0, body))


def test_archive_tracks_recent_binlog_reads_but_not_catalogue_reads() -> None:
    """Only files: entries are read by everybody."""
    memory, now = MemoryStore(), [0.0]
    memory.objects = {"files/one": b"one", "catalogue/1": b"1"}
    store = ReadTrackingStore(memory, HangWatch("memory"), clock=lambda: now[0])
    assert store.get("files/one", 1, 1) == b"n"
    store.get("catalogue/1", 0, 1)
    assert store.read() == ["files/one"]
    now[0] = READ_FILE_PROTECTION_SECONDS + 1
    assert store.read() == []


async def test_archived_binlogs_being_read_are_collected_from_all_members(autojump_clock: object) -> None:
    """A silent one may be reading, for a while; an old version that does not know the question is silent, too."""
    members = Members()

    def reads(*dumped: str) -> ArchiveReaderTracker:
        return ArchiveReaderTracker(
            store=ReadTrackingStore(MemoryStore(), HangWatch("memory")),
            dumped=lambda: dumped,
            transport=members,
            others=lambda: [2, 3],
        )

    asking = reads("binlog.000009")
    members.handlers = {2: reads("binlog.000003"), 3: reads()}
    assert await asking.fetch_files_read_in_cluster() == {"binlog.000003", "binlog.000009"}
    del members.handlers[3]
    assert await asking.fetch_files_read_in_cluster() is None
    members.are_down = True
    assert await asking.fetch_files_read_in_cluster() == {"binlog.000003", "binlog.000009"}
    members.are_down = False
    await trio.sleep(SILENT_MEMBER_TIMEOUT_SECONDS / 2)
    assert await asking.fetch_files_read_in_cluster() is None
    await trio.sleep(SILENT_MEMBER_TIMEOUT_SECONDS / 2 + 1)
    assert await asking.fetch_files_read_in_cluster() == {"binlog.000003", "binlog.000009"}


async def test_malformed_list_of_files_in_use_from_a_peer_counts_as_no_reply(autojump_clock: object) -> None:
    members = Members()
    asking = ArchiveReaderTracker(
        store=ReadTrackingStore(MemoryStore(), HangWatch("memory")), dumped=tuple, transport=members, others=lambda: [2]
    )
    for reply in (Reply(b"{}"), Reply(b"nonsense"), Reply(b"", status=404), Reply(b"[]")):
        members.answer = lambda reply=reply: reply  # type: ignore[misc]
        assert await asking.fetch_files_read_in_cluster() is None
    members.answer = lambda: Reply(json.dumps({"read": ["x"]}).encode())
    assert await asking.fetch_files_read_in_cluster() == {"x"}
