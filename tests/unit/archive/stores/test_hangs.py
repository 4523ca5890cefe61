"""An archive that hangs is reported, and one that works off old files is not."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import trio

from kingbus.archive.node.archiver import Archiver
from kingbus.archive.stores.directory import DirectoryStore
from kingbus.archive.stores.hangs import LOOKUP_SECONDS_MAX, HangWatch, WatchedStore
from tests.support.archive.files import archived
from tests.support.waiting import wait_for


def test_a_lookup_is_reported_sooner_than_a_transfer() -> None:
    now = 0
    watch = HangWatch("/mnt", lambda: now)
    with watch.request():
        with watch.request(LOOKUP_SECONDS_MAX):
            now = 50
            assert watch.describe() == "/mnt has not answered a request for 50 s"
        assert not watch.describe()
        now = 301
        assert watch.describe() == "/mnt has not answered a request for 5 min"
    assert not watch.describe()


def test_a_backlog_is_reported_only_while_no_file_is_archived() -> None:
    now = 0
    watch = HangWatch("/mnt", lambda: now)
    for now in range(0, 5001, 500):
        watch.note_waiting("binlog.000001", now - 1)
        assert not watch.describe()
    now += 600
    watch.note_waiting("binlog.000002", 4999)  # a purge took the file before
    assert watch.describe() == "no file has reached /mnt for 10 min, although binlog.000002 waits"
    watch.note_waiting(None, 4999)
    watch.note_waiting("binlog.000003", 4999)
    assert not watch.describe()


def test_a_read_that_blocks_is_reported_until_it_ends(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    watch = HangWatch("/mnt", lambda: time.monotonic() * 10_000)
    store = WatchedStore(DirectoryStore(tmp_path, owner="n1"), watch)
    with ThreadPoolExecutor() as threads:
        threads.submit(store.get, "pipe", 0, 1)
        try:
            wait_for(watch.describe, what="the report", seconds=30)
        finally:
            writer = os.open(tmp_path / "pipe", os.O_RDWR)
    os.close(writer)
    assert not watch.describe()


async def test_the_leader_reports_a_hang_before_the_first_file(autojump_clock: object) -> None:
    async def hang(*_: object) -> None:
        await trio.sleep_forever()

    node, _ = archived()
    archiver = Archiver(
        log=node.node.relay,
        catalogue=node.catalogue,
        runner=hang,
        leads=lambda: node.leads,
        hangs=HangWatch("/mnt", trio.current_time),
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(archiver.run)
        await trio.sleep(599)
        assert not archiver.status().error
        await trio.sleep(2)
        assert "binlog.000001 waits" in archiver.status().error
        node.leads = False
        await trio.sleep(2)
        assert not archiver.status().error
        nursery.cancel_scope.cancel()
