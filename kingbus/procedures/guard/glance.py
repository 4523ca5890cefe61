"""Makes the guard's polls of a healthy server cheap.

Most of what `look` reads rarely changes. A glance reads only the variables, the GTID sets and the state of replication,
and takes the rest from the last look. The guard never changes a server because of a glance.
"""

import time
from dataclasses import dataclass, replace
from typing import Final

from kingbus.servers.blocked_applier import add_applier_wait
from kingbus.servers.errors import ServerRefusedError
from kingbus.servers.facts import DatabaseServerFacts
from kingbus.servers.read_facts import SERVER_STATE_VARIABLES, look, read_executed_and_purged_gtids
from kingbus.servers.semi_sync import SEMI_SYNC_VARIABLE_PREFIX
from kingbus.servers.server import AdminServerConnection

LOOK_SECONDS: Final = 4.5
"""The age at which a look is repeated, for what a glance misses, such as a backup's lock."""


@dataclass(frozen=True, slots=True)
class _Look:
    facts: DatabaseServerFacts
    settings: object
    """The settings just before the look, so that a change during the look is noticed too."""
    until: float


class Glancer:
    """Reads one server's facts, by a glance where that is enough."""

    def __init__(self, server: AdminServerConnection) -> None:
        self._server = server
        self._last: _Look | None = None
        self._query = ""
        self._query_for: object = None
        self._status_prefix = ""
        self.has_glanced = False
        """Whether the latest facts came from a glance."""

    def forget(self) -> None:
        """Make the next `read` a whole look."""
        self._last = None

    def read(self, *, is_brief: bool = False) -> DatabaseServerFacts:
        """Return the server's facts. Takes and raises the same as `look`."""
        last = self._last if self._server.is_connected else None
        self._last, self.has_glanced = None, False
        began, settings = time.monotonic(), self._read_settings()
        if last and settings and settings == last.settings and began < last.until:
            facts = self._glance(last.facts)
            self._last, self.has_glanced = last, True
            return facts
        facts = look(self._server, is_brief=is_brief)
        self._prepare_query(facts)
        self._last = _Look(facts, settings, began + LOOK_SECONDS)
        return facts

    def _glance(self, facts: DatabaseServerFacts) -> DatabaseServerFacts:
        executed, purged = read_executed_and_purged_gtids(self._server, facts.dialect)
        links = tuple(self._server.replica_status()) if facts.links else ()
        return add_applier_wait(self._server, replace(facts, executed=executed, purged=purged, links=links))

    def _prepare_query(self, facts: DatabaseServerFacts) -> None:
        """Build a SELECT of the variables that exist. It costs far less than SHOW VARIABLES."""
        semi_sync = facts.semi_sync
        prefix = f"{SEMI_SYNC_VARIABLE_PREFIX}{semi_sync.word}_" if semi_sync else ""
        self._status_prefix = prefix if semi_sync and semi_sync.is_enabled else ""
        if (key := (facts.started, prefix)) == self._query_for:
            return
        names = [*self._server.variables(SERVER_STATE_VARIABLES)]
        if semi_sync:
            names += map(semi_sync.variable_name_for, semi_sync.settings)
        values = ", ".join(f"@@GLOBAL.{name}" for name in names if name.isidentifier())
        self._query, self._query_for = f"SELECT CONCAT_WS('|', CONNECTION_ID(), {values})", key

    def _read_settings(self) -> object:
        """Return what changes with the login, a variable or semi-sync's effect; None if unknown."""
        if not self._query:
            return None
        prefix = self._status_prefix
        try:
            values = self._server.rows(self._query)
        except ServerRefusedError:
            if not self._server.is_connected:
                raise  # A second refused login would count towards locking the account.
            self._query_for = None
            return None
        status = self._server.show_global_values(f"STATUS LIKE '{prefix}%s'") if prefix else {}
        return values, status.get(f"{prefix}status"), status.get(f"{prefix}clients")
