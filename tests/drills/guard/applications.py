"""Applications that write through HAProxy or straight at a server, and what each was told."""

import contextlib
import itertools
import queue
import ssl
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass

import pymysql

from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER

USER = "shop"
_WORKERS = 60
"""They serve the requests, and outnumber the connections of a crowded server."""
SCHEMA = (
    "CREATE DATABASE shop",
    "CREATE TABLE shop.accounts (id INT PRIMARY KEY, balance BIGINT NOT NULL)",
    """CREATE TABLE shop.ledger (id INT PRIMARY KEY, account INT NOT NULL, amount INT NOT NULL,
        FOREIGN KEY (account) REFERENCES shop.accounts (id))""",
    """CREATE TRIGGER shop.book AFTER INSERT ON shop.ledger FOR EACH ROW
        UPDATE shop.accounts SET balance = balance + NEW.amount WHERE id = NEW.account""",
    f"INSERT INTO shop.accounts VALUES {', '.join(f'({number}, 0)' for number in range(200))}",
    f"CREATE USER {USER} IDENTIFIED BY '{USER}'",
    f"GRANT INSERT ON shop.* TO {USER}",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Commit:
    """One that its client was told of. The times are those of `time.monotonic`."""

    entry: int
    server_id: int
    began: float
    ended: float
    is_routed: bool
    is_pooled: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """An error that a client of HAProxy or a request got, in a session or at its login."""

    at: float
    text: str
    had_session: bool


class Applications:
    """They never time out, so a commit that is confirmed late is recorded too."""

    def __init__(self, pause: float = 0.05) -> None:
        self.write_every = pause
        """The seconds for which a session rests between two commits."""
        self.commits: list[Commit] = []
        self.failures: list[Failure] = []
        self.waiting: dict[int, float] = {}
        """The entries that are being written through HAProxy, and since when."""
        self.chores = queue.Queue[str]()
        """Statements for the administrator's session."""
        self.tls: ssl.SSLContext | None = None
        """Set for servers that require TLS."""
        self._entries = itertools.count(1)
        self._accounts = itertools.count()
        self._may_write = threading.Event()
        self._ended = threading.Event()

    def add(self, host: str, port: int, *, is_routed: bool) -> None:
        arguments = host, port, next(self._accounts), is_routed
        threading.Thread(target=self._run, args=arguments, daemon=True).start()

    def add_requests(self, host: str, port: int, per_second: int, *, is_routed: bool = True) -> None:
        """Requests with a connection each. They keep coming while earlier ones wait."""
        arguments = host, port, per_second, is_routed
        threading.Thread(target=self._dispatch, args=arguments, daemon=True).start()

    def add_administrator(self, host: str, port: int, setup: str) -> None:
        """Open a session that runs the statement `setup`, and then the chores."""
        threading.Thread(target=self._administer, args=(host, port, setup), daemon=True).start()

    def resume(self) -> None:
        self._may_write.set()

    def pause(self) -> None:
        self._may_write.clear()

    def end(self) -> None:
        self._ended.set()
        self._may_write.set()

    def first_routed(self, after: float) -> Commit | None:
        """The first commit through HAProxy that began after that time."""
        return next((each for each in self.commits if each.is_routed and each.began > after), None)

    def _is_due(self, pause: float | None = None) -> bool:
        return self._may_write.wait() and not self._ended.wait(pause or self.write_every)

    def _connect(self, host: str, port: int, user: str = USER, password: str = USER):
        login = {"host": host, "port": port, "user": user, "password": password}
        return pymysql.connect(
            **login,
            ssl=self.tls,
            ssl_disabled=self.tls is None,
            autocommit=True,
            # The server's init_connect can switch autocommit off after the greeting has shown it.
            init_command="SET autocommit = 1",
            connect_timeout=2,
        )

    @contextlib.contextmanager
    def _noting_failure(self, *, had_session: bool, is_noted: bool = True) -> Iterator[None]:
        try:
            yield
        except (pymysql.err.Error, OSError) as error:
            if is_noted:
                failure = Failure(at=time.monotonic(), text=str(error), had_session=had_session)
                self.failures.append(failure)

    def _run(self, host: str, port: int, account: int, is_routed: bool) -> None:
        while self._is_due():
            self._use_session(host, port, account, is_routed=is_routed, is_pooled=True)

    def _dispatch(self, host: str, port: int, per_second: int, is_routed: bool) -> None:
        # An account each, since two writers of one account can deadlock.
        idle = list(itertools.islice(self._accounts, _WORKERS))

        def serve(account: int) -> None:
            self._use_session(host, port, account, is_routed=is_routed, is_pooled=False)
            idle.append(account)

        while self._is_due(1 / per_second):
            if idle:
                threading.Thread(target=serve, args=(idle.pop(),), daemon=True).start()

    def _administer(self, host: str, port: int, setup: str) -> None:
        while self._is_due():
            with (
                self._noting_failure(had_session=False),
                self._connect(host, port, ADMIN_USER, ADMIN_PASSWORD) as connection,
                self._noting_failure(had_session=True),
            ):
                connection.query(setup)
                while not self._ended.is_set():
                    try:
                        statement = self.chores.get(timeout=0.5)
                    except queue.Empty:
                        connection.ping(reconnect=False)
                        continue
                    try:
                        connection.query(statement)
                    finally:
                        self.chores.task_done()

    def _use_session(self, host: str, port: int, account: int, *, is_routed: bool, is_pooled: bool) -> None:
        is_noted = is_routed or not is_pooled
        with (
            self._noting_failure(had_session=False, is_noted=is_noted),
            self._connect(host, port) as connection,
            self._noting_failure(had_session=True, is_noted=is_noted),
            connection.cursor() as cursor,
        ):
            cursor.execute("SELECT @@GLOBAL.server_id")
            server_id = cursor.fetchall()[0][0]
            if not is_pooled:
                self._write(cursor, server_id, account, is_routed, is_pooled)
            while is_pooled and self._is_due():
                self._write(cursor, server_id, account, is_routed, is_pooled)

    def _write(self, cursor, server_id: int, account: int, is_routed: bool, is_pooled: bool) -> None:
        entry, began = next(self._entries), time.monotonic()
        if is_routed:
            self.waiting[entry] = began
        try:
            cursor.execute("INSERT INTO shop.ledger VALUES (%s, %s, %s)", (entry, account, entry))
        except pymysql.err.OperationalError as error:
            if not is_pooled or error.args[0] != pymysql.constants.ER.OPTION_PREVENTS_STATEMENT:
                raise
            return  # a pool keeps its connection to a server that is read-only
        finally:
            self.waiting.pop(entry, None)
        self.commits.append(
            Commit(
                entry=entry,
                server_id=server_id,
                began=began,
                ended=time.monotonic(),
                is_routed=is_routed,
                is_pooled=is_pooled,
            )
        )
