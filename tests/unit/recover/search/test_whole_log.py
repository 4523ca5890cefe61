"""A search waits for a store that is away, but not forever."""

import math
import threading

import pytest
import trio

from kingbus.archive.errors import ArchiveStorageError
from kingbus.recover.search.criteria import SearchCriteria
from kingbus.recover.search.transaction_search import TransactionSearch
from kingbus.recover.search.whole_log import ARCHIVE_RETRY_TOTAL_SECONDS, open_log_with_archive
from tests.support.archive.files import archived
from tests.support.archived_node import ArchivedNode


async def ready() -> ArchivedNode:
    node, _ = archived(count=4)
    await node.archive_all()
    node.purge(3)
    return node


async def search_of(node: ArchivedNode, answer_seconds: float = math.inf) -> TransactionSearch:
    """By default without a limit, to which the clock would jump while a thread reads."""
    log = await open_log_with_archive(node.node.relay, node.archiver, answer_seconds=answer_seconds)
    return TransactionSearch(log, SearchCriteria(), limit=1000)


async def test_search_raises_when_the_archive_store_hangs(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, ended = await ready(), threading.Event()
    search = await search_of(node, 10)
    monkeypatch.setattr(node.store, "get", lambda *_: ended.wait())
    try:
        with pytest.raises(ArchiveStorageError, match="has not answered for 10 s"):
            await search.step()
    finally:
        ended.set()


async def test_search_retries_and_completes_after_a_brief_archive_store_outage(autojump_clock: object) -> None:
    node = await ready()
    search = await search_of(node)
    node.store.calls_left = 0
    found = 0
    async with trio.open_nursery() as nursery:

        async def come_back() -> None:
            await trio.sleep(ARCHIVE_RETRY_TOTAL_SECONDS / 2)
            node.store.calls_left = 1 << 30

        nursery.start_soon(come_back)
        while (part := await search.step()) is not None:
            found += len(part)
    assert found == node.node.relay.state.executed.count()


async def test_search_raises_when_the_archive_store_stays_unreachable(autojump_clock: object) -> None:
    node = await ready()
    search = await search_of(node)
    node.store.calls_left = 0
    with pytest.raises(ArchiveStorageError, match="away"):
        await search.step()
