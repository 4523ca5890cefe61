"""Defines the blocking queries for a database server's variables, semi-sync state and start time.
Both the operator's commands and the relay's replication from the source use them.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from typing import Any, Final

from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.mysql.servers.errors import ServerRefusedError, SourceBusyError
from kingbus.mysql.servers.semi_sync import SEMI_SYNC_VARIABLE_PREFIX, SemiSyncState, parse_semi_sync_state

VARIABLE_VALUE_CHARS_MAX: Final = 1024
"""The value of a server variable is truncated to this many characters, because the source's variables are stored in
every Raft snapshot.
"""
LOG_REPLICA_UPDATES_NAMES: Final = ("log_replica_updates", "log_slave_updates")
"""The option that makes a replica log what it applies, by its current name and by its old name."""
_UPTIME_READ_ATTEMPTS: Final = 5


def parse_uptime(value: object) -> int | None:
    """Return the seconds in the status variable `Uptime`, or None if it is no number.

    The result is negative if the server's clock was set back to before its start. The server prints that difference as
    an unsigned number.
    """
    try:
        seconds = int(str(value))
    except ValueError:
        return None
    for bits in (32, 64):
        if 1 << (bits - 1) <= seconds < 1 << bits:
            return seconds - (1 << bits)
    return seconds


class ServerQueries(ABC):
    """A base class with blocking queries for a MySQL server's variables, semi-sync state and start time. All methods
    raise ServerConnectionLostError and ServerRefusedError.
    """

    @abstractmethod
    def rows(self, query: str) -> list[tuple[Any, ...]]: ...

    @abstractmethod
    def ask(self, statement: str) -> list[dict[str, Any]]: ...

    def run_first_accepted_statement(self, *statements: str) -> list[dict[str, Any]] | None:
        """Run the statements until the server accepts one, and return its rows, or None if it refuses all."""
        for statement in statements:
            try:
                return self.ask(statement)
            except ServerRefusedError, SourceBusyError:
                continue
        return None

    def show_global_values(self, what: str) -> dict[str, str]:
        """Run `SHOW GLOBAL <what>`, where `what` is for example `STATUS LIKE 'Uptime'`, and return the values by
        lower-case name.
        """
        rows = self.rows(f"SHOW GLOBAL {what}")
        return {str(name).lower(): str(value)[:VARIABLE_VALUE_CHARS_MAX] for name, value in rows}

    def variables(self, names: Iterable[str]) -> dict[str, str]:
        """Return the values of the global variables `names`, by lower-case name. Variables that the server lacks are
        left out.
        """
        listed = ", ".join(f"'{name}'" for name in names)
        return self.show_global_values(f"VARIABLES WHERE Variable_name IN ({listed})")

    def semi_sync(self) -> SemiSyncState | None:
        """Read the settings and the state of semi-sync, or return None if the plugin is not installed."""
        return self.add_semi_sync_status(self.show_global_values(f"VARIABLES LIKE '{SEMI_SYNC_VARIABLE_PREFIX}%'"))

    def add_semi_sync_status(self, variables: Mapping[str, str]) -> SemiSyncState | None:
        status = self.show_global_values(f"STATUS LIKE '{SEMI_SYNC_VARIABLE_PREFIX}%'") if variables else {}
        return parse_semi_sync_state(variables, status)

    def list_binlog_files(self) -> dict[str, int]:
        """Return the size of each file, oldest first, or nothing if the account may not list them."""
        rows = self.run_first_accepted_statement("SHOW BINARY LOGS") or ()
        return {str(row["Log_name"]): int(row["File_size"]) for row in rows}

    def list_replicas(self, version: str) -> dict[int, tuple[str, int]] | None:
        """Return the host and port that each replica has reported, by its server id. Return None if the account may not
        list them, or if the statement can crash a server of this `version`.
        """
        if parse_server_version(version).keeps_dead_replica_entries:
            return None
        rows = self.run_first_accepted_statement("SHOW REPLICAS", "SHOW SLAVE HOSTS")
        if rows is None:
            return None
        named = ({name.lower(): value for name, value in row.items()} for row in rows)
        return {int(row["server_id"]): (row["host"], row["port"]) for row in named}

    def query_start_time(self) -> int:
        """Return the Unix time at which the server started, or 0 if that is unknown.

        It is the time that the server's clock showed then, so setting the clock does not change it.
        """
        for _ in range(_UPTIME_READ_ATTEMPTS):
            now = self.rows("SELECT UNIX_TIMESTAMP()")
            uptime = parse_uptime(self.show_global_values("STATUS LIKE 'Uptime'").get("uptime"))
            # Accept the uptime only if the server's clock still shows the same second, so that the computed start time
            # is exact.
            if self.rows("SELECT UNIX_TIMESTAMP()") == now:
                break
        started = 0 if uptime is None else int(now[0][0] or 0) - uptime
        return started if 0 < started < 1 << 63 else 0
