"""A search waits for a store that is away, but not forever."""

import pytest
import trio

from kingbus.archive.errors import StoreError
from kingbus.search.criteria import Criteria
from kingbus.search.search import Search
from kingbus.search.whole_log import RETRY_FOR_SECONDS, whole_log
from tests.support.archive.files import archived
from tests.support.archived_node import ArchivedNode


async def ready() -> ArchivedNode:
    node, _ = archived(count=4)
    await node.archive_all()
    node.purge(3)
    return node


async def test_a_store_that_comes_back_is_read(autojump_clock: object) -> None:
    node = await ready()
    search = Search(await whole_log(node.node.relay, node.archiver), Criteria(), limit=1000)
    node.store.calls_left = 0
    found = 0
    async with trio.open_nursery() as nursery:

        async def come_back() -> None:
            await trio.sleep(RETRY_FOR_SECONDS / 2)
            node.store.calls_left = 1 << 30

        nursery.start_soon(come_back)
        while (part := await search.step()) is not None:
            found += len(part)
    assert found == node.node.relay.state.executed.count()


async def test_a_store_that_stays_away_is_an_error(autojump_clock: object) -> None:
    node = await ready()
    search = Search(await whole_log(node.node.relay, node.archiver), Criteria(), limit=1000)
    node.store.calls_left = 0
    with pytest.raises(StoreError, match="away"):
        await search.step()
