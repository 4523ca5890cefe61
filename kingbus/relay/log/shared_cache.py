"""A cache with a size limit, through which concurrent readers load each item only once."""

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass, field

import trio


@dataclass(slots=True)
class _Load[T]:
    ended: trio.Event = field(default_factory=trio.Event)
    item: T | None = None


class SharedCache[T]:
    """Keeps up to `bytes_max` of items for all readers of a node, and drops the least recently used ones."""

    def __init__(self, bytes_max: int, size_of: Callable[[T], int]) -> None:
        self._bytes_max = bytes_max
        self._size_of = size_of
        self._bytes = 0
        self._items: OrderedDict[Hashable, T] = OrderedDict()
        self._loads: dict[Hashable, _Load[T]] = {}

    async def read(self, key: Hashable, load: Callable[[], Awaitable[T]]) -> T:
        """Return an item from the cache, or else load and cache it.

        Other tasks that want the same item get the result of that load, even if it is too large for the cache. They
        load the item themselves only if the load has failed.
        """
        while (item := self.get(key)) is None and (running := self._loads.get(key)) is not None:
            await running.ended.wait()
            if running.item is not None:
                return running.item
        if item is not None:
            await trio.lowlevel.checkpoint()
            return item
        own = self._loads[key] = _Load()
        try:
            item = own.item = await load()
        finally:
            del self._loads[key]
            own.ended.set()
        self.put(key, item)
        return item

    def get(self, key: Hashable) -> T | None:
        item = self._items.get(key)
        if item is not None:
            self._items.move_to_end(key)
        return item

    def put(self, key: Hashable, item: T) -> None:
        """Cache an item, unless it exceeds a quarter of the cache and would evict too many others."""
        size = self._size_of(item)
        if key in self._items or size > self._bytes_max // 4:
            return
        self._items[key] = item
        self._bytes += size
        while self._bytes > self._bytes_max:
            self._bytes -= self._size_of(self._items.popitem(last=False)[1])
