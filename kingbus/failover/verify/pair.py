"""For `kingbus instance verify`, runs queries on the two compared servers at the same time, after both have caught up
with the source.
"""

import re
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from typing import Any, Final, TypeAlias

from kingbus.base.errors import KingbusError
from kingbus.base.progress import ProgressBarUpdate
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.locks import is_applier_waiting_for_lock
from kingbus.mysql.servers.server import AdminServerConnection

REPLICA_STALL_SECONDS_MAX: Final = 60.0
"""`kingbus instance verify` gives up if a lagging replica applies no transaction for this many seconds, unless the
replica is working on a long transaction.
"""
CATCH_UP_SECONDS_MAX: Final = 3600.0
REPLICA_DELAY_SECONDS_MAX: Final = 5
ROW_LOCK_SECONDS_MAX: Final = 0.3
STATEMENT_SECONDS_MAX: Final = 3600.0
_REPLICA_STOPPED_SECONDS_MAX: Final = 3.0
_SHORT_LAG_SECONDS: Final = 0.05
_CATCH_UP_INTERVAL_SECONDS: Final = 1.0
"""The number of seconds for which table rows are compared without a pause before a lagging replica is given time to
catch up.
"""
_BLOCKED_SESSION_POLL_SECONDS: Final = 0.2
_UNMONITORED_QUERY_SECONDS_MAX: Final = 0.7
"""The number of seconds that a checksum query may run if the user lacks the PROCESS privilege, and so cannot see
whether the query blocks another session.
"""
_SESSION_SETTINGS_SQL: Final = (
    "SET SESSION sql_mode = 'ALLOW_INVALID_DATES', lock_wait_timeout = 2"
    # Disable MySQL 8's cache of table statistics, because reading information_schema would otherwise write to that
    # cache.
    " /*!80003 , information_schema_stats_expiry = 0 */"
)
_LOCKING_SESSION_SQL: Final = (
    "SET SESSION sql_mode = 'ALLOW_INVALID_DATES', lock_wait_timeout = 1,"
    " innodb_lock_wait_timeout = 1, wait_timeout = 1"
)
"""The SQL that configures the session which briefly locks rows on the source during a comparison.
Its short `wait_timeout` makes the source release the locks even if this process is suspended.
"""
_WAITING_SESSIONS_SQL: Final = (
    "SELECT id FROM information_schema.processlist WHERE time <= %s AND id <> %s AND state IN ('Waiting for table"
    " metadata lock', 'Waiting for table level lock', 'Waiting for table flush')"
)

QueryResultRows: TypeAlias = list[tuple[Any, ...]]


class ReplicaLagError(KingbusError):
    """Raised when one of the compared servers does not catch up with the source, so that `kingbus instance verify`
    cannot continue.
    """


class ComparedServerPair:
    """Runs queries on the two servers that `kingbus instance verify` compares: `servers` holds the server being
    verified, followed by the reference server. All methods block.

    `source` is the replication source, which may be one of the two or a third server. It is None if the source is down
    or has lost transactions. Both servers must then reach `relay_gtids`.
    """

    def __init__(
        self,
        servers: Sequence[AdminServerConnection],
        source: AdminServerConnection | None,
        bar: ProgressBarUpdate,
        relay_gtids: GtidSet,
    ) -> None:
        self._relay_gtids = relay_gtids
        self._bar = bar
        self._caught_up_at = 0.0
        self.run_seconds = 0.0
        """The number of seconds that the last pair of queries (`run`) took."""
        self.servers = servers
        self.source = source
        self.is_mariadb = servers[0].get_sql_dialect().is_mariadb
        self.logs_rows = source is not None and _read_global_variable(source, "binlog_format") == "ROW"
        self.packet_bytes = min(int(_read_global_variable(each, "max_allowed_packet")) for each in servers)
        self.sees_sessions = all(each.read_current_user_grants().has_privilege("PROCESS") for each in servers)
        self.lag_seconds = 0.0
        """The number of seconds that the two servers last needed to catch up with the source."""
        self._ids = [int(each.rows("SELECT CONNECTION_ID()")[0][0]) for each in servers]
        self._watchers = [each.create_second_connection() for each in servers]
        self._threads = ThreadPoolExecutor(len(servers))
        for server in servers:
            server.ask(_SESSION_SETTINGS_SQL)

    def close(self) -> None:
        self._threads.shutdown()
        for watcher in self._watchers:
            watcher.close()

    def run(self, queries: Sequence[str]) -> list[QueryResultRows]:
        """Run one query on each server at the same time, skipping any empty query.

        A slow query is cancelled if another session keeps waiting for a table, so that it blocks neither an ALTER TABLE
        nor the writes behind it. The cancellation raises ServerRefusedError.
        """

        def read(server: AdminServerConnection, query: str) -> QueryResultRows:
            return server.rows(query, seconds=STATEMENT_SECONDS_MAX) if query else []

        begun = time.monotonic()
        reads = [self._threads.submit(read, *it) for it in zip(self.servers, queries, strict=True)]
        try:
            pause, waiting = _BLOCKED_SESSION_POLL_SECONDS, [set[int]() for _ in reads]
            while running := wait(reads, pause).not_done:
                pause, seconds = _BLOCKED_SESSION_POLL_SECONDS / 2, time.monotonic() - begun
                for at in map(reads.index, running):
                    before, waiting[at] = waiting[at], self._find_blocked_sessions(at, seconds)
                    is_unwatched = not self.sees_sessions and seconds > _UNMONITORED_QUERY_SECONDS_MAX
                    if is_unwatched or before & waiting[at]:
                        self._watchers[at].ask(f"KILL QUERY {self._ids[at]}")
        except BaseException:
            for at, server in enumerate(self.servers):
                with suppress(ServerError):
                    self._watchers[at].ask(f"KILL QUERY {self._ids[at]}")
                server.interrupt_running_statement()
            wait(reads)
            raise
        self.run_seconds = time.monotonic() - begun
        return [each.result() for each in reads]

    def read_after_catch_up[T](
        self, read: Callable[[], T], meanwhile: Callable[[], None] | None = None
    ) -> tuple[T, bool]:
        """Wait until both compared servers have applied all of the source's transactions, and then call `read`. Return
        its result, and whether the source has committed nothing since the wait began.
        """
        position = self.catch_up(meanwhile)
        found = read()
        return found, self._read_source_gtids() == position

    def read_with_occasional_catch_up[T](self, read: Callable[[], T]) -> tuple[T, bool]:
        """Call `read` to query both compared servers, like `read_after_catch_up`, but wait for a lagging replica only
        about once a second, which is faster.

        Matching results prove that the rows are equal, but a mismatch may be due to lag.
        """
        is_due = time.monotonic() > self._caught_up_at + _CATCH_UP_INTERVAL_SECONDS
        if is_due or not self.logs_rows or self.lag_seconds < _SHORT_LAG_SECONDS:
            return self.read_after_catch_up(read)
        return read(), False

    def catch_up(self, meanwhile: Callable[[], None] | None = None) -> GtidSet:
        """Wait until both compared servers have applied the source's current GTID set, and return that set. `meanwhile`
        is called repeatedly during the wait.
        """
        begun, position = time.monotonic(), self._read_source_gtids()
        for server in self.servers:
            advanced_at = checked_at = time.monotonic()
            before = None
            while not self._contains_gtid_position(applied := self._read_applied_gtids(server), position):
                now = time.monotonic()
                if applied != before:
                    advanced_at, before = now, applied
                if now - checked_at > 1:
                    checked_at = now
                    self._bar(description=f"waiting for {server.address} to catch up")
                    _check_replica_progress(server, stalled=now - advanced_at, waited=now - begun)
                if meanwhile is not None:
                    meanwhile()
                time.sleep(min(0.001 + (now - begun) / 20, 0.005 if meanwhile else 0.1))
        self._caught_up_at = time.monotonic()
        self.lag_seconds = self._caught_up_at - begun
        return position

    def query_with_source_rows_locked(
        self, locking: Sequence[str], queries: Sequence[str]
    ) -> list[QueryResultRows] | None:
        """Compare frequently written rows by locking them on the source, waiting for both compared servers to catch up,
        and then running `queries`, one on each server.

        `locking` holds the statements that take the lock, the last of which is the source's version of the query.
        Return None if the lock is not granted, or if catching up takes longer than the lock may be held.
        """
        if self.source is None or self.lag_seconds > ROW_LOCK_SECONDS_MAX / 2:
            return None
        holder, begun = self.source.create_second_connection(), time.monotonic()
        timer = threading.Timer(ROW_LOCK_SECONDS_MAX, holder.interrupt_running_statement)
        try:
            try:
                holder.execute_statements([_LOCKING_SESSION_SQL, *locking[:-1]])
                held = holder.rows(locking[-1])
            except ServerError:
                return None
            timer.start()
            position = self._read_source_gtids()
            while not all(self._contains_gtid_position(self._read_applied_gtids(it), position) for it in self.servers):
                if not timer.is_alive():
                    return None
                time.sleep(0.001)
            is_source = [server is self.source for server in self.servers]
            found = self.run(["" if is_source[at] else it for at, it in enumerate(queries)])
            try:
                # Check that the locking session is still alive, which proves that it has held the row lock the whole
                # time.
                holder.ask("DO 0")
            except ServerError:
                return None
            return [held if is_source[at] else it for at, it in enumerate(found)]
        finally:
            timer.cancel()
            holder.close()
            # Pause for as long as the rows were locked, so that the application's writers get as much time as they were
            # blocked.
            time.sleep(min(time.monotonic() - begun, ROW_LOCK_SECONDS_MAX))

    def has_commit_awaiting_semi_sync(self) -> bool:
        """Return whether a commit is waiting for semi-sync on a MariaDB source. Replicas may already show that commit's
        rows while the source does not, which would look like a difference.
        """
        semi_sync = self.source.semi_sync() if self.source and self.is_mariadb else None
        return bool(semi_sync and semi_sync.waiting)

    def _find_blocked_sessions(self, at: int, seconds: float) -> set[int]:
        """Return the IDs of the sessions on `servers[at]` that began to wait for a table lock within the last
        `seconds`, and so may be blocked by the running checksum query.
        """
        rows = self._watchers[at].rows(_WAITING_SESSIONS_SQL, (int(seconds) + 1, self._ids[at]))
        return {session for (session,) in rows}

    def _read_source_gtids(self) -> GtidSet:
        """Read a GTID set that includes every transaction whose changes either of the two compared servers can show
        now.
        """
        if self.source is None:
            own, other = map(self._read_applied_gtids, self.servers)
            return self._relay_gtids.union(own).union(other)
        if self.is_mariadb:
            return self._read_applied_gtids(self.source)
        # Include gtid_owned, because MySQL makes a transaction's rows visible just before it moves the GTID from
        # gtid_owned to gtid_executed.
        owned = GtidSet.parse(re.sub(r"#\d+", "", _read_global_variable(self.source, "gtid_owned")))
        return owned.union(self._read_applied_gtids(self.source))

    def _read_applied_gtids(self, server: AdminServerConnection) -> GtidSet:
        of_mariadb = "gtid_binlog_pos" if server is self.source else "gtid_slave_pos"
        return GtidSet.parse(_read_global_variable(server, of_mariadb if self.is_mariadb else "gtid_executed"))

    def _contains_gtid_position(self, applied: GtidSet, position: GtidSet) -> bool:
        if self.is_mariadb:
            return MariadbGtidPosition.from_gtid_set(applied).is_at_or_past(MariadbGtidPosition.from_gtid_set(position))
        return applied.contains(position)


def _read_global_variable(server: AdminServerConnection, name: str) -> str:
    return str(server.rows(f"SELECT @@GLOBAL.{name}")[0][0] or "")


def _check_replica_progress(server: AdminServerConnection, *, stalled: float, waited: float) -> None:
    """Raise ReplicaLagError if a replica is not going to catch up with the source: its replication is stopped or
    delayed, it has applied nothing for too long (`stalled` seconds), or the total wait (`waited`) is too long.
    """
    channels = server.replica_status()
    running = [each for each in channels if each.is_running]
    errors = [error for each in channels if (error := each.apply_error or each.receive_error)]
    if channels and len(running) < len(channels) and errors and stalled > _REPLICA_STOPPED_SECONDS_MAX:
        why = f"its replication has stopped: {errors[0]}"
    elif channels and not running and stalled > _REPLICA_STOPPED_SECONDS_MAX:
        why = "its replication is stopped"
    elif running and (delay := min(each.delay for each in running)) > REPLICA_DELAY_SECONDS_MAX:
        why = f"it applies with a delay of {delay} s"
    elif stalled > REPLICA_STALL_SECONDS_MAX and (
        not any(each.has_backlog for each in running) or is_applier_waiting_for_lock(server)
    ):
        why = f"it has applied nothing for {REPLICA_STALL_SECONDS_MAX:.0f} s"
    elif waited > CATCH_UP_SECONDS_MAX:
        why = f"it has not caught up in {CATCH_UP_SECONDS_MAX:.0f} s"
    else:
        return
    raise ReplicaLagError(f"{server.address} lacks transactions of the source, and {why}")
