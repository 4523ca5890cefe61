"""The cache of recent entries against a dictionary."""

from hypothesis import given
from hypothesis import strategies as st

from kingbus.cluster.storage.cache import (
    CACHED_APPLIED_ENTRY_BYTES_MAX,
    CACHED_ENTRIES_MAX,
    CACHED_ENTRY_OVERHEAD_BYTES,
    EntryCache,
)
from kingbus.raft.types import Entry, EntryType, entry_size, limit_size
from tests.support.storage.logs import entry


@given(
    bytes_max=st.integers(0, 20_000),
    steps=st.lists(st.tuples(st.integers(0, 6), st.integers(1, 5), st.integers(0, 900))),
    asked=st.tuples(st.integers(1, 60), st.integers(0, 30), st.integers(0, 5000)),
)
def test_entry_cache_returns_the_latest_entries_and_stays_within_its_byte_limit(bytes_max, steps, asked):
    """Always those last added for each index, never more bytes than allowed."""
    cache, model, last = EntryCache(bytes_max), {}, 0
    for back, count, size in steps:
        first = max(1, last + 1 - back)
        added = [entry(first + n, bytes(size)) for n in range(count)]
        cache.add(added)
        model = {index: held for index, held in model.items() if index < first}
        model |= {new.index: new for new in added}
        last = first + count - 1
    held = cache.bytes
    assert held <= bytes_max
    assert held == sum(len(kept.data) + CACHED_ENTRY_OVERHEAD_BYTES for kept in cache._entries.values())
    lo, length, max_size = asked
    hi = min(lo + length, last + 1)

    found = cache.get(lo, hi, max_size)

    if found is not None:
        assert found == limit_size([model[index] for index in range(lo, hi)], max_size)
        assert all(mine is model[mine.index] for mine in found)
        assert entry_size(found[0]) <= max_size or len(found) == 1
    if last and cache.get(last, last + 1, 0) is None:
        assert len(model[last].data) + CACHED_ENTRY_OVERHEAD_BYTES > bytes_max
    cache.clear()
    assert held == 0 or cache.bytes == 0


def test_entry_cache_is_limited_by_entry_count():
    cache = EntryCache(1 << 30)
    cache.add([Entry(1, index) for index in range(1, CACHED_ENTRIES_MAX + 2)])
    assert [cache.get(index, index + 1, 1) for index in (1, 2)] == [None, [Entry(1, 2)]]
    cache.add_next_entry(Entry(1, CACHED_ENTRIES_MAX + 2))
    assert [cache.get(index, index + 1, 1) for index in (2, 3)] == [None, [Entry(1, 3)]]


def test_entry_cache_trims_only_applied_entries() -> None:
    cache, data = (EntryCache(1 << 30), bytes(CACHED_APPLIED_ENTRY_BYTES_MAX // 8 - CACHED_ENTRY_OVERHEAD_BYTES))
    cache.add([Entry(1, index, EntryType.NORMAL, data) for index in range(5, 21)])
    for applied, first in ((0, 5), (12, 5), (13, 6), (20, 13)):
        cache.evict_applied_entries(applied)
        assert cache.get(first, 21, 0)
        assert cache.get(first - 1, 21, 0) is None
