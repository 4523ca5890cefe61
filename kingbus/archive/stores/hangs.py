"""Notices an archive that takes no files although no request to it fails.

A request to a network mount whose server is gone never returns, so there is no error to report. Waits are measured on
this node, and not from the times in the binlog files: a relay that catches up gives a healthy archive files that are
weeks old.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from kingbus.archive.store import Store, Upload

LOOKUP_SECONDS_MAX: Final = 45
"""How long a store may take to list its objects, or to tell the size of one."""
TRANSFER_SECONDS_MAX: Final = 300
"""How long any other request may take. It may carry megabytes, or sync a whole file."""
FILE_WAIT_SECONDS_MAX: Final = 600
"""How long closed files may wait while none of them reaches the archive."""


@dataclass(frozen=True, slots=True, eq=False)
class _Request:
    began: float
    seconds_max: int


class HangWatch:
    """Times the open requests to a store, and the wait of the oldest file that is not archived.

    Requests are made in threads. `clock` is the time of day, which goes on while a machine is suspended, as the source
    does.
    """

    def __init__(self, location: str, clock: Callable[[], float] = time.time) -> None:
        self._location = location
        self._clock = clock
        self._requests: set[_Request] = set()
        self._oldest: str | None = None
        self._waiting_since = 0.0

    @contextmanager
    def request(self, seconds_max: int = TRANSFER_SECONDS_MAX) -> Iterator[None]:
        """Time a request for as long as the context lasts."""
        request = _Request(self._clock(), seconds_max)
        self._requests.add(request)
        try:
            yield
        finally:
            self._requests.discard(request)

    def note_waiting(self, oldest: str | None, last_success: float | None) -> None:
        """Record the oldest file that this node has to upload, and when it last archived one.

        The wait goes on if a purge removes that file, and the next one takes its place.
        """
        if self._oldest is None:
            self._waiting_since = self._clock()
        self._waiting_since = max(self._waiting_since, last_success or 0.0)
        self._oldest = oldest

    def describe(self) -> str:
        """Return what has taken too long, or "" if nothing has."""
        now = self._clock()
        late = [each.began for each in self._requests.copy() if now - each.began > each.seconds_max]
        if late:
            return f"{self._location} has not answered a request for {_duration(now - min(late))}"
        waited = now - self._waiting_since
        if self._oldest is not None and waited > FILE_WAIT_SECONDS_MAX:
            return f"no file has reached {self._location} for {_duration(waited)}, although {self._oldest} waits"
        return ""


def _duration(seconds: float) -> str:
    minutes = int(seconds // 60)
    return f"{minutes} min" if minutes else f"{int(seconds)} s"


class WatchedStore:
    """Passes requests on to a store, and has a `HangWatch` time each of them."""

    def __init__(self, store: Store, watch: HangWatch) -> None:
        self._store = store
        self._watch = watch

    @property
    def display_location(self) -> str:
        return self._store.display_location

    def size(self, key: str) -> int | None:
        with self._watch.request(LOOKUP_SECONDS_MAX):
            return self._store.size(key)

    def names(self, prefix: str, after: str = "") -> list[str]:
        with self._watch.request(LOOKUP_SECONDS_MAX):
            return self._store.names(prefix, after)

    def get(self, key: str, start: int, size_max: int) -> bytes:
        with self._watch.request():
            return self._store.get(key, start, size_max)

    def put(self, key: str, data: bytes) -> None:
        with self._watch.request():
            self._store.put(key, data)

    def start_upload(self, key: str) -> Upload:
        with self._watch.request():
            return _WatchedUpload(self._store.start_upload(key), self._watch)

    def delete(self, key: str) -> None:
        with self._watch.request():
            self._store.delete(key)

    def abort_stale_uploads(self, prefix: str, older_than_seconds: float) -> int:
        with self._watch.request():
            return self._store.abort_stale_uploads(prefix, older_than_seconds)


class _WatchedUpload:
    def __init__(self, upload: Upload, watch: HangWatch) -> None:
        self._upload = upload
        self._watch = watch

    def put(self, data: bytes) -> bool:
        with self._watch.request():
            return self._upload.put(data)

    def finish(self) -> None:
        with self._watch.request():
            self._upload.finish()
