"""Nodes notice that they see different archives, but not that one has read the same archive earlier."""

from typing import NamedTuple

import trio

from kingbus.archive.node.keep_policy import RetentionLimits
from kingbus.archive.node.sharing import SharingCheck
from tests.support.archive.files import archived
from tests.support.archived_node import ArchivedNode


class Reply(NamedTuple):
    status: int
    body: bytes


class Pair:
    """A leader with five closed files to archive, and a follower that asks it."""

    def __init__(self, *, is_shared: bool) -> None:
        self.leader, _ = archived(6)
        self.follower = ArchivedNode(self.leader.node, store=self.leader.store if is_shared else None)
        self.is_old = False
        self._answering, self._asking = map(self._build_check, (self.leader, self.follower))

    def _build_check(self, node: ArchivedNode) -> SharingCheck:
        return SharingCheck(
            archiver=node.archiver, keep=RetentionLimits(), transport=self, others=lambda: [1], connected=lambda: [1]
        )

    async def call(self, _target: int | str, _method: str, body: bytes = b"", **_: object) -> Reply:
        return Reply(404, b"") if self.is_old else Reply(200, await self._answering.answer(2, body))

    async def read(self) -> None:
        await trio.sleep(30)
        await self.follower.archiver.reload_catalogue()

    async def is_reported(self) -> bool:
        await self._asking.step()
        return bool(self._asking.lacking)


async def test_a_follower_that_is_a_reading_behind_reports_nothing_and_asks_the_store_nothing(
    autojump_clock: object,
) -> None:
    pair = Pair(is_shared=True)
    for number in range(5):
        await pair.read()
        await pair.leader.archiver.step()
        before = pair.leader.store.calls_left
        assert not await pair.is_reported()
        assert not number or pair.leader.store.calls_left == before


async def test_a_file_that_has_expired_since_the_other_members_reading_is_no_difference(autojump_clock: object) -> None:
    pair = Pair(is_shared=True)
    await pair.leader.archive_all()
    pair.leader.store.delete(pair.leader.catalogue.entries()[0].catalogue_entry_key)
    for _ in range(3):
        await pair.read()
        assert not await pair.is_reported()


async def test_another_archive_is_reported_at_once_and_until_it_is_the_same(autojump_clock: object) -> None:
    pair = Pair(is_shared=False)
    await pair.leader.archive_all()
    for _ in range(2):
        await pair.read()
        assert await pair.is_reported()
    pair.follower.store.objects = pair.leader.store.objects
    await pair.read()
    assert not await pair.is_reported()


async def test_a_copy_of_the_archive_is_reported_once_it_stays_behind(autojump_clock: object) -> None:
    pair = Pair(is_shared=False)
    await pair.leader.archiver.step()
    pair.follower.store.objects = dict(pair.leader.store.objects)
    await pair.leader.archiver.step()
    await pair.read()
    assert not await pair.is_reported()
    await pair.read()
    assert await pair.is_reported()


async def test_a_member_of_an_earlier_release_is_not_judged(autojump_clock: object) -> None:
    pair = Pair(is_shared=False)
    pair.is_old = True
    await pair.leader.archive_all()
    await pair.read()
    assert not await pair.is_reported()
