"""Makes the guard's polls of a healthy server cheap.

Most of what `look` reads rarely changes. A glance reads only the variables, the GTID sets and the state of replication,
and takes the rest from the last look. The next look in turn takes the variables from the last one, if the glances show
that none has changed. The guard changes a server only after it has read everything anew.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.locks import add_applier_wait
from kingbus.mysql.servers.read_facts import (
    SERVER_STATE_VARIABLES,
    ServerVariables,
    format_gtid_columns,
    look,
    parse_gtid_columns,
    read_variables,
)
from kingbus.mysql.servers.semi_sync import SEMI_SYNC_VARIABLE_PREFIX
from kingbus.mysql.servers.server import AdminServerConnection

LOOK_SECONDS: Final = 4.5
"""The age at which a look is repeated, for what a glance misses, such as a backup's lock."""
VARIABLES_SECONDS: Final = 29.5
"""The age at which the variables are listed again, although none seems to have changed."""
DUMP_VARIABLES: Final = ("log_bin", "gtid_mode", "server_id", "require_secure_transport")
"""The variables that decide whether the relay could replicate from a server. They are not among its facts."""


class _Reading(NamedTuple):
    """The answer to a glance's SELECT."""

    session: object = None
    settings: object = None
    """What changes with a variable or with semi-sync's effect; None if unknown."""
    gtids: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class _Look:
    facts: DatabaseServerFacts
    before: _Reading
    """The reading just before the look, so that a change during the look is noticed too."""
    until: float
    variables: ServerVariables
    variables_until: float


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
        self.has_read_all = False
        """Whether nothing in the latest facts was taken from earlier ones."""

    def forget(self) -> None:
        """Make the next `read` read everything anew."""
        self._last = None

    def require_look(self) -> None:
        """Make the next `read` more than a glance."""
        self._last = self._last and replace(self._last, until=0.0)

    def read(self, *, is_brief: bool = False) -> DatabaseServerFacts:
        """Return the server's facts. Takes and raises the same as `look`."""
        last, began = self._last, time.monotonic()
        may_glance = last is not None and self._server.is_connected and began < last.until
        self._last, self.has_glanced, self.has_read_all = None, False, False
        now = self._select(format_gtid_columns(last.facts.dialect) if last and may_glance else "")
        if last and now.settings and now.settings == last.before.settings:
            if may_glance and now.session == last.before.session:
                facts = self._glance(last.facts, now.gtids)
                self._last, self.has_glanced = last, True
                return facts
            if began < last.variables_until:
                facts = look(self._server, is_brief=is_brief, variables=last.variables)
                if _identify_run(facts) == _identify_run(last.facts):
                    self._last = replace(last, facts=facts, before=now, until=began + LOOK_SECONDS)
                    return facts
        variables = read_variables(self._server)
        facts = look(self._server, is_brief=is_brief, variables=variables)
        self._prepare_query(facts, variables)
        variables = replace(variables, set_by_hand=None if is_brief else facts.set_by_hand)
        self._last = _Look(facts, now, began + LOOK_SECONDS, variables, began + VARIABLES_SECONDS)
        self.has_read_all = True
        return facts

    def _glance(self, facts: DatabaseServerFacts, gtids: Sequence[str]) -> DatabaseServerFacts:
        executed, purged = parse_gtid_columns(gtids, facts.dialect)
        links = tuple(self._server.replica_status()) if facts.links else ()
        if (executed, purged, links) != (facts.executed, facts.purged, facts.links):
            facts = replace(facts, executed=executed, purged=purged, links=links)
        return add_applier_wait(self._server, facts)

    def _prepare_query(self, facts: DatabaseServerFacts, variables: ServerVariables) -> None:
        """Build a SELECT of the variables that exist. It costs far less than SHOW VARIABLES."""
        semi_sync = facts.semi_sync
        prefix = f"{SEMI_SYNC_VARIABLE_PREFIX}{semi_sync.word}_" if semi_sync else ""
        self._status_prefix = prefix if semi_sync and semi_sync.is_enabled else ""
        if (key := (facts.started, prefix, variables.values.keys())) == self._query_for:
            return
        names = [*self._server.variables((*SERVER_STATE_VARIABLES, *DUMP_VARIABLES))]
        if semi_sync:
            names += map(semi_sync.variable_name_for, semi_sync.settings)
        values = ", ".join(f"@@GLOBAL.{name}" for name in names if name.isidentifier())
        self._query, self._query_for = f"SELECT CONNECTION_ID(), CONCAT_WS('|', {values}) AS settings", key

    def _select(self, gtid_columns: str) -> _Reading:
        if not self._query:
            return _Reading()
        prefix = self._status_prefix
        try:
            session, values, *gtids = self._server.rows(", ".join(filter(None, (self._query, gtid_columns))))[0]
        except ServerRefusedError:
            if not self._server.is_connected:
                raise  # A second refused login would count towards locking the account.
            self._query_for = None
            return _Reading()
        status = self._server.show_global_values(f"STATUS LIKE '{prefix}%s'") if prefix else {}
        return _Reading(session, (values, status.get(f"{prefix}status"), status.get(f"{prefix}clients")), gtids)


def _identify_run(facts: DatabaseServerFacts) -> object:
    """Return what changes if the server may have new variables. Group Replication comes with channels of its own."""
    return facts.started, facts.semi_sync is None, [link.name for link in facts.links]
