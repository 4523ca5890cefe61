"""The queries that commands and the receiver share, on either's blocking connection."""

from abc import ABC, abstractmethod
from collections.abc import Iterable
from typing import Any, Final

from kingbus.servers.errors import ServerRefusedError, SourceBusyError
from kingbus.servers.semi_sync import SEMI_SYNC_PREFIX, SemiSync, semi_sync_of

VARIABLE_CHARS_MAX: Final = 1024
"""Limits each value, since a source's variables are in every stored relay state."""
LOGS_APPLIED: Final = ("log_replica_updates", "log_slave_updates")
"""The option by its present name, and by that of older servers."""
_CLOCK_TRIES: Final = 5


class Reader(ABC):
    """Common queries to a server. All methods raise ServerLostError and ServerRefusedError."""

    @abstractmethod
    def rows(self, query: str) -> list[tuple[Any, ...]]: ...

    @abstractmethod
    def ask(self, statement: str) -> list[dict[str, Any]]: ...

    def first_allowed(self, *statements: str) -> list[dict[str, Any]] | None:
        """The rows of the first statement that the server does not refuse, if any."""
        for statement in statements:
            try:
                return self.ask(statement)
            except (ServerRefusedError, SourceBusyError):
                continue
        return None

    def named(self, what: str) -> dict[str, str]:
        """Run SHOW GLOBAL for variables or status values. The names are in lower case."""
        rows = self.rows(f"SHOW GLOBAL {what}")
        return {str(name).lower(): str(value)[:VARIABLE_CHARS_MAX] for name, value in rows}

    def variables(self, names: Iterable[str]) -> dict[str, str]:
        """Those of these global variables that the server has."""
        listed = ", ".join(f"'{name}'" for name in names)
        return self.named(f"VARIABLES WHERE Variable_name IN ({listed})")

    def semi_sync(self) -> SemiSync | None:
        """Settings and state of semi-sync; None without the plugin."""
        variables = self.named(f"VARIABLES LIKE '{SEMI_SYNC_PREFIX}%'")
        status = self.named(f"STATUS LIKE '{SEMI_SYNC_PREFIX}%'") if variables else {}
        return semi_sync_of(variables, status)

    def started(self) -> int:
        """When the server was started, by its own clock; 0 if it does not say."""
        for _ in range(_CLOCK_TRIES):
            now = self.rows("SELECT UNIX_TIMESTAMP()")
            uptime = self.named("STATUS LIKE 'Uptime'").get("uptime")
            if self.rows("SELECT UNIX_TIMESTAMP()") == now:  # `uptime` was read in the second `now`
                break
        return int(now[0][0]) - int(uptime) if uptime else 0
