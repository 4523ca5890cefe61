"""The application: concurrent writers that follow the primary wherever it goes."""

import contextlib
import itertools
import re
import threading
from collections.abc import Iterator, Sequence
from typing import Any, Self

import pymysql

from tests.drills.primary.judges import TABLE
from tests.drills.primary.tables import FIRST_ID, FIRST_WIDE_ID, Table
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for

COUNTERS = tuple((number, 0, "counter") for number in range(FIRST_ID, FIRST_ID + 3))
"""The first rows among the orders, one for each writer."""
_PAUSE_SECONDS = 0.25
_BURST_PAUSE_SECONDS = 0.01


def note_of(mark: int) -> str:
    """Return the text by which an order is found in a reader's lines."""
    return f"mark-{mark}."


def find_orders(text: str) -> list[int]:
    """Return the ids of the orders whose notes are in this text."""
    return [int(number) for number in re.findall(r"mark-(\d+)\.", text)]


class Writers:
    """They write while the context lasts. A write that fails is not repeated."""

    def __init__(self, server: MySQLServer, others: Sequence[Table] = ()) -> None:
        """`server` must have the counters. Each transaction also changes one of the tables `others`."""
        self.server = server
        self.has_added_column = False
        self.commits = 0
        self._ids = itertools.count(FIRST_ID + len(COUNTERS))
        self._others = others
        self._steps = itertools.count()
        self._inserted: dict[Table, list[int]] = {table: [] for table in others}
        self._stop = threading.Event()
        self._drawing = threading.Lock()
        self._is_paused = False
        self._goal = 0
        self._busy = {row[0]: threading.Lock() for row in COUNTERS}
        self._threads = [threading.Thread(target=self._write, args=(each,), daemon=True) for each in self._busy]
        self._wakers = {counter: threading.Event() for counter in self._busy}
        self._last_error: Exception | None = None

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._wake()
        for thread in self._threads:
            thread.join(30)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Let the open transactions end, and begin no other meanwhile."""
        self._is_paused = True
        for lock in self._busy.values():
            with lock:
                pass
        try:
            yield
        finally:
            self._is_paused = False

    def take_id(self) -> int:
        """Return an id that is higher than all earlier ones."""
        return next(self._ids)

    def use_wide_ids(self) -> None:
        """Go on with ids that need a BIGINT. The writers must be paused."""
        self._ids = itertools.count(FIRST_WIDE_ID)

    def forget_rows(self, table: Table) -> None:
        """Never change the rows again that the table has now. The writers must be paused."""
        self._inserted[table].clear()

    def mark(self) -> int:
        """Commit a row that readers can be asked for, and return its id."""
        number = self.take_id()
        self.server.execute(f"INSERT INTO {TABLE} (id, version, note) VALUES (%s, 0, %s)", number, note_of(number))
        return number

    def wait_for_more(self, count: int = 12) -> None:
        """Let the writers hurry, and wait for so many further commits."""
        self._goal = self.commits + count
        self._wake()
        wait_for(lambda: self.commits >= self._goal, what=f"{count} commits", explain=lambda: self._last_error)

    def _write(self, counter: int) -> None:
        while not self._stop.wait(_PAUSE_SECONDS):
            server = self.server
            try:
                with server.connect(autocommit=False) as connection:
                    while server is self.server and self._rest(counter):
                        with self._busy[counter]:
                            if not self._is_paused and server is self.server:
                                self._commit(connection, counter)
            except pymysql.Error as error:
                self._last_error = error

    def _wake(self) -> None:
        for waker in self._wakers.values():
            waker.set()

    def _rest(self, counter: int) -> bool:
        """Wait until the next transaction is due, and return whether to go on."""
        self._wakers[counter].wait(_BURST_PAUSE_SECONDS if self.commits < self._goal else _PAUSE_SECONDS)
        self._wakers[counter].clear()
        return not self._stop.is_set()

    def _commit(self, connection: pymysql.Connection[Any], counter: int) -> None:
        number = self.take_id()
        added = f", {number % FIRST_WIDE_ID}" if self.has_added_column else ""
        with connection.cursor() as cursor:
            cursor.execute(f"INSERT INTO {TABLE} VALUES ({number}, 0, '{note_of(number)}'{added})")
            cursor.execute(f"UPDATE {TABLE} SET version = version + 1 WHERE id = {counter}")
            if self._others:
                step, turn = divmod(next(self._steps), len(self._others))
                table = self._others[turn]
                with self._drawing:
                    statement = table.change(step, number, self._inserted[table])
                cursor.execute(statement)
        connection.commit()
        self.commits += 1
