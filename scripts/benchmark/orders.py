"""An application that inserts orders, and the checks of its data."""

import contextlib
import socket
import time
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import pymysql
from pymysql.constants import ER

from tests.support.promotions import APPLICATION
from tests.support.servers import MySQLServer
from tests.support.workload import WritingThread

_INSERT = "INSERT INTO shop.orders (id) VALUES (%s)"
_INTERVAL_SECONDS = 0.02
_WAIT_SECONDS = 300


class Commit(NamedTuple):
    """A confirmed row, with the port of the server that confirmed it."""

    at: float
    port: int
    row_id: int


class Writer(WritingThread):
    """Keeps trying to insert. One for each server acts like an ideal router."""

    def __init__(self, server: MySQLServer, ids: Iterator[int], *, proxy_port: int = 0) -> None:
        super().__init__()
        self.server = server
        self.commits: list[Commit] = []
        self._ids = ids
        self._proxy_port = proxy_port
        self._socket: socket.socket | None = None

    def abandon(self) -> None:
        """Stop writing, and stop waiting for the answer of a machine that has no power.

        A commit at its successor is awaited, or it would end while the servers are compared.
        """
        self._stop.set()
        has_moved = self.commits and self.commits[-1].port != self.server.port
        if self._socket is not None and not has_moved:
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)

    def _write(self) -> None:
        proxy = {"host": "127.0.0.1", "port": self._proxy_port} if self._proxy_port else {}
        while not self._stop.wait(_INTERVAL_SECONDS):
            with (
                contextlib.suppress(pymysql.err.Error, OSError),
                self.server.connect(**APPLICATION, **proxy, read_timeout=_WAIT_SECONDS) as connection,
            ):
                self._insert(connection.cursor())

    def _insert(self, cursor: Any) -> None:
        self._socket = cursor.connection._sock  # noqa: SLF001
        cursor.execute("SELECT @@port")
        (port,) = cursor.fetchone()
        while not self._stop.is_set():
            row_id = next(self._ids)
            try:
                cursor.execute(_INSERT, row_id)
            except pymysql.err.OperationalError as error:
                # Stay at a read-only server, because logins cost CPU time. Only a proxy can lead a new connection
                # elsewhere.
                if self._proxy_port or error.args[0] != ER.OPTION_PREVENTS_STATEMENT:
                    raise
            else:
                self.commits.append(Commit(time.monotonic(), port, row_id))
            self._stop.wait(_INTERVAL_SECONDS)


def commit_rate(primary: MySQLServer, ids: Iterator[int], *, seconds: float) -> float:
    """Insert with one client as fast as it can, and return the commits a second."""
    with primary.connect(**APPLICATION, read_timeout=_WAIT_SECONDS) as connection, connection.cursor() as cursor:
        began, count = time.monotonic(), 0
        while (elapsed := time.monotonic() - began) < seconds:
            cursor.execute(_INSERT, (next(ids),))
            count += 1
    return count / elapsed


def check_confirmed(primary: MySQLServer, commits: Iterable[Commit]) -> None:
    held = {row_id for (row_id,) in primary.execute("SELECT id FROM shop.orders")}
    lost = {each.row_id for each in commits} - held
    assert not lost, f"{primary.directory} lacks confirmed rows: {sorted(lost)}"


def check_replicas(primary: MySQLServer, replicas: Iterable[MySQLServer]) -> None:
    for replica in replicas:
        replica.wait_for_gtids(primary.gtid_executed(), seconds=_WAIT_SECONDS)
        assert replica.checksums() == primary.checksums(), f"{replica.directory} has other data"
