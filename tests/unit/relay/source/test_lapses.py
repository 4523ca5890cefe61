"""Commits without an acknowledgement, from polls of the source's counter."""

import pytest

from kingbus.relay.source.monitor.commits import AsyncCommitTracker


@pytest.mark.parametrize(
    ("counters", "reported"),
    [
        ([0, 0, 0], []),
        ([0, 19, 19, 19], [(19, 19)]),
        ([0, 5, 19, 19, 20, 20], [(19, 19), (1, 20)]),
        ([7, 7], [(None, 7)]),
        ([7, 0, 2, 2], [(None, 7), (2, 2)]),
        ([7, 3], [(None, 7), (3, 3)]),
        (list(range(25)), [(10, 10), (10, 20)]),
    ],
)
def test_each_commit_confirmed_without_semi_sync_is_reported_once(
    counters: list[int], reported: list[tuple[int | None, int]]
) -> None:
    lapses = AsyncCommitTracker()
    found = [lapses.record_counter_reading("db:1", "a", counter, second) for second, counter in enumerate(counters)]
    assert [(each.new_commit_count, each.total_commit_count) for each in found if each] == reported


def test_async_commit_counter_restarts_when_the_server_uuid_changes() -> None:
    lapses = AsyncCommitTracker()
    lapses.record_counter_reading("db:1", "a", 3, 0)
    assert str(lapses.record_counter_reading("db:1", "b", 5, 1)).startswith(
        "source db:1 has confirmed at least 5 commits"
    )
