"""When a node packs its segments."""

from types import SimpleNamespace

import trio

from kingbus.daemon.packer import PACKING_POLL_SECONDS, PackingTask
from tests.support.storage.logs import Logs, append, commit, entry
from tests.support.waiting import wait_for


async def test_log_segments_are_packed_once_they_are_applied(autojump_clock):
    autojump_clock.autojump_threshold = 0.02  # a turn in the thread would end meanwhile
    store = Logs().open()
    append(store, *(entry(index, bytes(100)) for index in range(1, 51)), hard_state=commit(50))
    view = SimpleNamespace(applied=lambda: 0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(PackingTask(store, view).run)
        await trio.sleep(2.5 * PACKING_POLL_SECONDS)
        assert not store.saved_bytes
        assert "packing.segment" not in store.files.names(store.directory)

        view.applied = lambda: 50
        await trio.sleep(PACKING_POLL_SECONDS)
        await trio.to_thread.run_sync(lambda: wait_for(lambda: store.saved_bytes, what="packing"))
        nursery.cancel_scope.cancel()
