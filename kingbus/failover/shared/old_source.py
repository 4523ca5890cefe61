"""Queries the source that is being replaced, without blocking if that server hangs, and stops its writes."""

import contextlib
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future, wait
from dataclasses import dataclass, replace
from typing import Final

from kingbus.base.background import run_in_daemon_thread
from kingbus.base.errors import KingbusError
from kingbus.base.texts import escape_and_truncate
from kingbus.failover.shared import rights, statements
from kingbus.failover.shared.observations import (
    OldSourceReachability,
    OldSourceState,
    PromotionError,
    SettingsBeforeFence,
)
from kingbus.mysql.servers.client import RowByColumnName
from kingbus.mysql.servers.errors import (
    ER_LOCK_WAIT_TIMEOUT,
    ER_NO_SUCH_THREAD,
    ServerConnectionLostError,
    ServerRefusedError,
)
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.locks import MARIADB_LOCK_PROBE
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection

LOGIN_TIMEOUT_SECONDS: Final = 1.0
"""The timeout in seconds for logging in at the source that is being replaced. It is short because a hung server delays
the failover by this long.
"""
QUICK_RESPONSE_SECONDS: Final = 0.2
QUERY_TIMEOUT_SECONDS: Final = 3.0
READ_ONLY_LOCK_WAIT_SECONDS: Final = 1.0
"""How many seconds SET read_only may wait for running statements before giving up. The limit is short because all other
writes are blocked during the wait.
"""
FENCE_SECONDS_MAX: Final = 10
READ_ONLY_RETRY_SECONDS: Final = 10.0
"""The pause between attempts to make the server read-only while the same sessions are in the way.
Each attempt blocks all writes.
"""

_UNHEARD_VALID_SECONDS: Final = 0.5
"""How long the relay is not asked again about a server that it could not reach."""
_READ_ONLY_ATTEMPTS: Final = 2
_ACCESS_DENIED_ERROR_CODES: Final = frozenset((1045, 1130, 1698))
_READING_THREAD_STATES: Final = frozenset(
    ("executing", "Sending data", "Sending to client", "Writing to net", "User sleep")
)
_INTERNAL_THREAD_USERS: Final = frozenset(("system user", "event_scheduler"))
_GLOBAL_LOCK_WAIT_STATES: Final = frozenset(
    ("Waiting for backup lock", "Waiting for global read lock", "Waiting for commit lock")
)


@dataclass(eq=False, repr=False)
class OldSourceController:
    """Queries the source server that a failover is replacing, and makes it read-only.

    The callback `is_heard` tells, within about a second, whether the relay can still reach that server.
    """

    server: AdminServerConnection
    """The connection to the source that is being replaced. Do not use the connection between
    `start_background_state_query` and the next `fetch_server_state`, because a background thread is using it then.
    """
    report: Callable[[str], None]
    uuid: str = ""
    is_heard: Callable[[], bool] = lambda: False

    def __post_init__(self) -> None:
        self.address = self.server.address
        self.is_hung = False
        """Set while the server's disk hangs. It counts as lost then, because it cannot even be made read-only."""
        self._is_locked = False
        self._silent: OldSourceState | None = None
        self._asked: Future[OldSourceState] | None = None
        self._holders: dict[int, RowByColumnName] = {}
        """The sessions that may have blocked the last attempt to make the server read-only, by session id."""
        self._retry_at = self._unheard_until = 0.0

    def note_silence(self) -> None:
        """Record that a login has just hung, so that nobody waits for the next one."""
        self._silent = OldSourceState(
            reach=OldSourceReachability.LOST,
            address=self.address,
            unreachable_reason=f"{self.address}: the login has timed out",
        )
        self._unheard_until = time.monotonic() + _UNHEARD_VALID_SECONDS

    def start_background_state_query(self) -> Future[OldSourceState]:
        """Start querying the server in the background. The next call of `fetch_server_state` returns the result."""
        if self._asked is None:
            self._asked = run_in_daemon_thread(self._probe_server)
        return self._asked

    def fetch_server_state(self, *, candidate: str) -> OldSourceState:
        """Return the state of the source that is being replaced. After the server has once failed to answer, later
        calls return at once instead of waiting for another timeout.

        `candidate` is the UUID of the replica being promoted, to detect that the old source's address now leads there.
        """
        if self.is_hung:
            return self._describe_hang()
        asked = self.start_background_state_query()
        if self._silent is not None and not asked.done():
            return self._silent
        found, self._asked = asked.result(), None
        self._silent = found if found.reach is OldSourceReachability.LOST else None
        if found.state is not None:
            uuid = found.state.uuid
            if uuid == candidate or uuid != (self.uuid or uuid):
                why = f"{self.address} leads to another server now"
                return OldSourceState(reach=OldSourceReachability.GONE, address=self.address, unreachable_reason=why)
        return found

    def close(self) -> None:
        """Disconnect from the old source. On MariaDB this releases the global read lock that was taken to
        block writes.
        """
        self._is_locked = False
        if self._asked is None:
            self.server.close()

    def _describe_hang(self) -> OldSourceState:
        why = f"the disk of {self.address} hangs"
        return OldSourceState(reach=OldSourceReachability.LOST, address=self.address, unreachable_reason=why)

    def _probe_server(self) -> OldSourceState:
        if self.is_hung:
            return self._describe_hang()
        answer = run_in_daemon_thread(lambda: self._read_server_state(otherwise=OldSourceReachability.LOST))
        # If the server is slow, ask the relay in parallel whether it reaches the server, so that a frozen server costs
        # one timeout instead of two.
        is_heard = (
            None if wait([answer], timeout=QUICK_RESPONSE_SECONDS).done else run_in_daemon_thread(self._ask_relay)
        )
        found = answer.result()
        if found.reach is OldSourceReachability.LOST and (is_heard or run_in_daemon_thread(self._ask_relay)).result():
            # This command's query failed, but the relay still reaches the server, so the server is alive. Try once more
            # on a new connection with a longer timeout.
            self.server = self.server.create_second_connection()
            return self._read_server_state(otherwise=OldSourceReachability.HIDDEN)
        return found

    def _ask_relay(self) -> bool:
        if self._silent is not None and time.monotonic() < self._unheard_until:
            return False
        if not (is_heard := self.is_heard()):
            self._unheard_until = time.monotonic() + _UNHEARD_VALID_SECONDS
        return is_heard

    def _read_server_state(self, *, otherwise: OldSourceReachability) -> OldSourceState:
        self._is_locked &= self.server.is_connected
        found = OldSourceState(
            reach=OldSourceReachability.ANSWERS, address=self.address, holds_global_read_lock=self._is_locked
        )
        try:
            return replace(found, state=look(self.server), has_writers=bool(self._list_global_lock_waiters()))
        except KingbusError as error:
            reach = otherwise if isinstance(error, ServerConnectionLostError) else OldSourceReachability.HIDDEN
            if isinstance(error, ServerRefusedError) and error.is_full:
                reach = OldSourceReachability.FULL
            lacks = isinstance(error, ServerRefusedError) and error.code in _ACCESS_DENIED_ERROR_CODES
            return OldSourceState(
                reach=reach, address=self.address, unreachable_reason=str(error), is_login_denied=lacks
            )

    # The following methods stop writes on the source that is being replaced.

    def try_make_read_only(self, state: DatabaseServerFacts, *, kills: bool) -> str:
        """Make the server read-only. Return "" on success, or a description of what blocks the change.

        Blocking sessions are killed only if `kills` is set. MariaDB lets administrators write despite `read_only`, so
        there a global read lock blocks them until `release_global_read_lock`, and the event scheduler is stopped.
        """
        if not kills and self._has_same_blockers():
            return self._describe_blockers()
        seconds = FENCE_SECONDS_MAX if kills else int(READ_ONLY_LOCK_WAIT_SECONDS)
        fencing = [f"SET SESSION lock_wait_timeout = {seconds}", statements.fence(state.dialect)]
        if state.dialect.is_mariadb:
            if state.runs_events:
                fencing.append(statements.set_event_scheduler_statement("OFF"))
            fencing.append("FLUSH TABLES WITH READ LOCK")
        try:
            if kills:
                self._set_read_only_killing_blockers(fencing, state)
            else:
                self.server.execute_statements(fencing, seconds=FENCE_SECONDS_MAX)
        except ServerRefusedError as error:
            if error.code != ER_LOCK_WAIT_TIMEOUT:
                raise
            # Making the server read-only timed out part way. Restore the previous settings, so that applications can
            # keep writing until the next attempt.
            if not kills:
                self.server.execute_statements(
                    statements.restore_read_only_settings_sql(
                        look(self.server), SettingsBeforeFence.from_server_facts(state)
                    )
                )
            self._holders = {int(row["Id"]): row for row in _list_long_running_sessions(self.server)}
            self._retry_at = time.monotonic() + READ_ONLY_RETRY_SECONDS
            return self._describe_blockers()
        self._is_locked = state.dialect.is_mariadb
        return ""

    def force_read_only(self) -> DatabaseServerFacts:
        """Make a server that is no longer the source read-only, killing any sessions that are in the way. Return the
        server's new state.
        """
        for _ in range(_READ_ONLY_ATTEMPTS):
            state = look(self.server)
            if "super_read_only" in state.guards:
                return state
            rights.check(state, rights.SET_READ_ONLY_PRIVILEGES)
            if not (why := self.try_make_read_only(state, kills=True)):
                if self._list_global_lock_waiters():
                    self.kill_blocked_writers()
                if "read_only" not in state.guards:
                    self.report(f"{self.address} is read-only")
                return look(self.server)
        rights.check(state, rights.KILL_SESSIONS_PRIVILEGES)
        raise PromotionError(why, hint="run SHOW PROCESSLIST on that server to find the sessions that block read_only")

    def release_global_read_lock(self) -> None:
        """Release the global read lock that `try_make_read_only` took on a MariaDB server, so that administrators and
        the replication applier can write again.
        """
        if self._is_locked:
            self._is_locked = False
            self.server.ask("UNLOCK TABLES")

    def _has_same_blockers(self) -> bool:
        if time.monotonic() >= self._retry_at:
            return False
        return self._holders.keys() <= {int(row["Id"]) for row in _list_long_running_sessions(self.server)}

    def _describe_blockers(self) -> str:
        rows = list(self._holders.values())
        if any(map(_is_waiting_for_semi_sync_ack, rows)):
            return f"commits at {self.address} wait for semi-sync, and hold up read_only"
        named = [f"{row['Id']} of {escape_and_truncate(str(row['User']))} ({row['Time']} s)" for row in rows[:5]]
        who = f"session {', '.join(named)}" if named else "a session that has locked tables"
        return f"read_only is held up at {self.address}: it cannot be switched on while it is blocked by {who}"

    def _set_read_only_killing_blockers(self, fencing: list[str], state: DatabaseServerFacts) -> None:
        server = self.server
        own = int(server.ask("SELECT CONNECTION_ID() AS id")[0]["id"])
        with contextlib.closing(self._open_second_connection()) as other:
            fenced = run_in_daemon_thread(lambda: server.execute_statements(fencing, seconds=2 * FENCE_SECONDS_MAX + 1))
            try:
                if not _finishes_within_grace_period(fenced):
                    self._kill_blocking_sessions(other, state, fenced, own)
                fenced.result()
            finally:
                # The background thread is still waiting for SET read_only on the current connection, so later
                # statements need a new connection.
                if not fenced.done():
                    self.server = server.create_second_connection()

    def _open_second_connection(self) -> AdminServerConnection:
        """Open a second connection, raising `max_connections` for a moment if necessary.

        A full server reserves only one connection for administrators, and the first connection has taken it.
        """
        other = self.server.create_second_connection()
        try:
            other.get_sql_dialect()
        except ServerRefusedError as error:
            if not error.is_full:
                raise
            limit = int(self.server.rows("SELECT @@GLOBAL.max_connections")[0][0])
            self.server.ask(f"SET GLOBAL max_connections = {limit + 1}")
            try:
                other.get_sql_dialect()
            finally:
                self.server.ask(f"SET GLOBAL max_connections = {limit}")
        return other

    def kill_blocked_writers(self) -> None:
        """Kill the sessions that are blocked by the global read lock on a former MariaDB source.

        If administrators are writing, whom read_only does not stop, also set `tx_read_only`, so that new sessions can
        only read. It is not set otherwise, because it also stops the replication SQL thread.
        """
        blocked = self._list_global_lock_waiters()
        # read_only already rejects ordinary users' writes, so only their COMMIT can be waiting for the global read
        # lock. Any other waiting statement comes from an administrator.
        if any(not str(row["Info"]).upper().startswith("COMMIT") for row in blocked):
            self.server.ask("SET GLOBAL tx_read_only = ON")
        _kill_sessions(self.server, [int(row["Id"]) for row in blocked])

    def kill_other_sessions(self) -> None:
        """Kill all other client sessions. Call this only after `force_read_only`, when no session waits for
        semi-sync.
        """
        _kill_sessions(self.server, [int(row["Id"]) for row in _list_client_sessions(self.server)])

    def _kill_blocking_sessions(
        self, other: AdminServerConnection, state: DatabaseServerFacts, fenced: Future[None], own: int
    ) -> None:
        """Kill the sessions that block SET read_only, which is running in the background as `fenced`, using the second
        connection `other`. No new write can begin while that statement waits.
        """
        pending_until = time.monotonic() + FENCE_SECONDS_MAX / 2
        ended: set[int] = set()

        def sessions() -> list[RowByColumnName]:
            return [row for row in _list_client_sessions(other) if row["Id"] != own and row["Id"] not in ended]

        # Kill active sessions first, and idle ones in a second round, since an idle session may hold LOCK TABLES or
        # commit later.
        for spares_idle in (True, False):
            rows = sessions()
            ended |= self._kill_and_report_sessions(
                other,
                [
                    row
                    for row in rows
                    if not _is_waiting_for_semi_sync_ack(row) and not (spares_idle and row["Command"] == "Sleep")
                ],
            )
            if not any(map(_is_waiting_for_semi_sync_ack, rows)) and _finishes_within_grace_period(fenced):
                return
        # In a group commit, one session waits for the semi-sync acknowledgement on behalf of all. Kill that session
        # last, or the other clients would be told that their commits succeeded although no replica has them.
        rows = sessions()
        waiting = [row for row in rows if _is_waiting_for_semi_sync_ack(row)]
        is_hidden = not rights.sees_all_sessions(state)
        if is_hidden or any(_may_session_be_committing(row) for row in rows if row not in waiting):
            # Do not kill the sessions that wait for semi-sync, because that could confirm the commit of another session
            # in their group commit, which this user cannot see or kill.
            return
        if len(self._kill_and_report_sessions(other, waiting)) < len(waiting) or state.semi_sync is None:
            return
        # After KILL, MySQL keeps waiting for the semi-sync acknowledgement, so release the wait by switching semi-sync
        # off briefly. The clients are already disconnected, so none is told that its commit succeeded.
        now = other.semi_sync()
        if now is None or not now.waiting:
            return
        # The switch writes to the error log. If that disk hangs, it would take effect when the fence has given up.
        other.run_first_accepted_statement("FLUSH NO_WRITE_TO_BINLOG ERROR LOGS")
        if time.monotonic() < pending_until:
            try:
                other.ask(statements.set_semi_sync_statement(state.semi_sync, "OFF"))
                wait([fenced], timeout=READ_ONLY_LOCK_WAIT_SECONDS)
            finally:
                other.ask(statements.set_semi_sync_statement(state.semi_sync, "ON"))
                other.execute_statements(statements.persist_semi_sync_marker_sql(state))

    def _kill_and_report_sessions(self, other: AdminServerConnection, rows: Iterable[RowByColumnName]) -> set[int]:
        if ended := _kill_sessions(other, [int(row["Id"]) for row in rows]):
            self.report(
                f"other sessions block switching on read_only at {self.address}; sessions ended with KILL: {len(ended)}"
            )
        return ended

    def _list_global_lock_waiters(self) -> list[RowByColumnName]:
        """List the writers behind the lock. The guards' probes wait too, but write nothing."""
        rows = _list_client_sessions(self.server) if self._is_locked else []
        return [row for row in rows if row["State"] in _GLOBAL_LOCK_WAIT_STATES and row["Info"] != MARIADB_LOCK_PROBE]


def kill_committing_sessions(server: AdminServerConnection) -> None:
    """Disconnect the clients whose commits may be waiting for semi-sync.

    Idle sessions and readers stay connected. This function needs no second connection.
    """
    rows = [row for row in _list_client_sessions(server) if _may_session_be_writing(row)]
    # Kill last the session that waits for the semi-sync acknowledgement on behalf of a group commit. Otherwise the
    # group's other clients would be told that their commits succeeded.
    for row in sorted(rows, key=_is_waiting_for_semi_sync_ack):
        try:
            server.ask(f"KILL CONNECTION {row['Id']}")
        except ServerRefusedError as error:
            if error.code != ER_NO_SUCH_THREAD:
                raise


def kill_sessions_of_applications(server: AdminServerConnection, spared_users: set[str]) -> int:
    """End the sessions of all other users, as far as the account may, and count them."""
    rows = [row for row in _list_client_sessions(server) if row["User"] not in {*spared_users, "unauthenticated user"}]
    return len(_kill_sessions(server, [int(row["Id"]) for row in rows]))


def _may_session_be_writing(row: RowByColumnName) -> bool:
    if row["Command"] == "Sleep" or row["User"] == "unauthenticated user":
        return False
    # Treat a SELECT as harmless only if its process list state shows that it is reading, because a SELECT that calls a
    # function which writes also commits.
    is_query = str(row["Info"]).lstrip().upper().startswith("SELECT")
    return not (is_query and row["State"] in _READING_THREAD_STATES)


def _list_client_sessions(server: AdminServerConnection) -> list[RowByColumnName]:
    """List the other client sessions, leaving out binlog dumps and the server's own threads.

    A session shown as `Killed` is included: on MariaDB it may only have received KILL QUERY, and then its client can
    still get the confirmation of a commit.
    """
    own = server.ask("SELECT CONNECTION_ID() AS id")[0]["id"]
    return [
        row
        for row in server.ask("SHOW PROCESSLIST")
        if row["Id"] != own
        and row["User"] not in _INTERNAL_THREAD_USERS
        and not str(row["Command"]).startswith(("Binlog Dump", "Daemon"))
    ]


def _list_long_running_sessions(server: AdminServerConnection) -> list[RowByColumnName]:
    """List the sessions whose statement has run for a second or more, the oldest first."""
    rows = [row for row in _list_client_sessions(server) if row["Command"] != "Sleep" and row["Time"]]
    return sorted((row for row in rows if row["State"] not in _GLOBAL_LOCK_WAIT_STATES), key=lambda row: -row["Time"])


def _is_waiting_for_semi_sync_ack(row: RowByColumnName) -> bool:
    return "semi-sync ACK" in str(row["State"])


def _may_session_be_committing(row: RowByColumnName) -> bool:
    return row["Command"] != "Sleep" and row["State"] not in _GLOBAL_LOCK_WAIT_STATES


def _kill_sessions(server: AdminServerConnection, ids: Iterable[int]) -> set[int]:
    """Run KILL CONNECTION for each session ID, and return the IDs for which it succeeded."""
    ended = set()
    for session in ids:
        with contextlib.suppress(ServerRefusedError):
            server.ask(f"KILL CONNECTION {session}")
            ended.add(session)
    return ended


def _finishes_within_grace_period(future: Future[None]) -> bool:
    return bool(wait([future], timeout=READ_ONLY_LOCK_WAIT_SECONDS).done)
