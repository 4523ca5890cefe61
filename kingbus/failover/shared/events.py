"""Moves scheduled events (CREATE EVENT) to the new source, because events run only at the source.

A replica marks every replicated event as disabled, whether or not the event is enabled at the source. So only the old
source knows which events to enable. The statements of this module are not written to the binary log.
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Final

from kingbus.base.texts import escape_and_truncate, quote_sql_identifier
from kingbus.failover.shared import statements
from kingbus.failover.shared.observations import EventSchedulerState
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.mysql.statements.statement import QualifiedTableName

_SCHEDULED_EVENTS_QUERY: Final = (
    "SELECT event_schema AS db, event_name AS name, status AS status, definer AS definer,"
    " character_set_client AS charset, collation_connection AS collation"
    " FROM information_schema.events ORDER BY 1, 2"
)
_ENABLED_EVENT_STATUSES: Final = frozenset({"ENABLED"})
_REPLICATED_EVENT_STATUSES: Final = frozenset({"SLAVESIDE_DISABLED", "REPLICA_SIDE_DISABLED"})
_ADVISED_EVENTS_MAX: Final = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class EventDefinition:
    """A scheduled event, with the attributes that ALTER EVENT would replace with the values of the session that runs
    it.
    """

    name: QualifiedTableName
    definer: str
    charset: str
    collation: str

    @property
    def character_set_assignments(self) -> str:
        """The assignments for SET that give a session the event's character set."""
        return f"character_set_client = {quoted(self.charset)}, collation_connection = {quoted(self.collation)}"

    def alter_statement(self, status: str) -> str:
        """Build the ALTER EVENT that sets the event's status, and keeps its definer."""
        user, _, host = self.definer.rpartition("@")
        definer = f"{quote_sql_identifier(user)}@{quote_sql_identifier(host)}" if host else quote_sql_identifier(user)
        return f"ALTER DEFINER = {definer} EVENT {self.name.sql} {status}"


def read_scheduled_events(server: AdminServerConnection, state: DatabaseServerFacts) -> EventSchedulerState | None:
    """Read a source's enabled events and the state of its event scheduler. Return None if the user lacks the EVENT
    privilege.
    """
    if not state.grants.has_privilege("EVENT"):
        return None
    return EventSchedulerState(
        is_scheduler_on=state.runs_events, events=tuple(each.name for each in list_enabled_events(server))
    )


def enable_scheduled_events(
    server: AdminServerConnection, state: DatabaseServerFacts, schedule: EventSchedulerState
) -> Iterator[str]:
    """Enable the former source's scheduled events at the new source, and yield a message for each failure."""
    moved = [each for each in list_replicated_events(server) if each.name in schedule.events]
    yield from _set_event_status(server, moved, "ENABLE")
    if schedule.is_scheduler_on and not state.runs_events:
        try:
            server.ask(statements.set_event_scheduler_statement("ON"))
        except ServerRefusedError as error:
            yield f"the event scheduler does not run: {error}"


def resume_after_restart(
    server: AdminServerConnection, state: DatabaseServerFacts, saved: EventSchedulerState | None
) -> Iterator[str]:
    """Make a restarted source run its events again, and yield a message if they stay off.

    The server may have events that were created after a guard recorded `saved`.
    """
    idle: list[EventDefinition] = []
    # A server that was started with `event_scheduler=DISABLED` may refuse to list events.
    with suppress(ServerRefusedError):
        idle = [] if state.runs_events else list_enabled_events(server)
    if saved is not None and (saved.events or idle):
        yield from enable_scheduled_events(server, state, saved)
    elif idle:
        yield (
            "no guard has seen whether the event scheduler was on before the restart, so these "
            f"events do not run: {format_event_names([each.name for each in idle])}. To start it, "
            f"run at {state.address}: {statements.set_event_scheduler_statement('ON')}"
        )


def disable_scheduled_events(server: AdminServerConnection, state: DatabaseServerFacts) -> Iterator[str]:
    """Disable a former source's scheduled events with ALTER EVENT ... DISABLE ON REPLICA, the status that replicated
    events have. Yield a message for each failure.
    """
    dialect = state.dialect
    word = "REPLICA" if not dialect.is_mariadb and dialect.version >= (8, 2) else "SLAVE"
    return _set_event_status(server, list_enabled_events(server), f"DISABLE ON {word}")


def stop_events_at_old_source(
    server: AdminServerConnection, state: DatabaseServerFacts, *, was_on: bool
) -> Iterator[str]:
    """Stop scheduled events from writing at a former MariaDB source, where `read_only` does not stop them.

    The caller has stopped the event scheduler. Once the events are disabled, the scheduler is restarted if `was_on` is
    set. Yields a message on failure.
    """
    failures = [f"the user may not see the scheduled events of {state.address} (EVENT)"]
    if state.grants.has_privilege("EVENT"):
        failures = list(disable_scheduled_events(server, state))
    if failures and was_on:
        yield (
            f"{failures[0]}, so that server's event scheduler stays off; make sure that a restart "
            "does not switch the scheduler on again"
        )
    elif was_on:
        server.ask(statements.set_event_scheduler_statement("ON"))


def list_enabled_events(server: AdminServerConnection) -> list[EventDefinition]:
    """List the scheduled events that run whenever the event scheduler is on."""
    return _read_events_with_status(server, _ENABLED_EVENT_STATUSES)


def list_replicated_events(server: AdminServerConnection) -> list[EventDefinition]:
    """List the scheduled events that are disabled because they arrived through replication."""
    return _read_events_with_status(server, _REPLICATED_EVENT_STATUSES)


def advise_on_enabling_events(found: Sequence[EventDefinition], state: DatabaseServerFacts) -> str:
    """Tell the operator how to make replicated events run at the source that `state` describes.

    The operator has to choose among the events, because some may have been disabled on purpose.
    """
    steps = [] if state.runs_events else [statements.set_event_scheduler_statement("ON")]
    session = ""
    for each in found[:_ADVISED_EVENTS_MAX]:
        if each.character_set_assignments != session:
            session = each.character_set_assignments
            steps.append(f"SET {session}")
        steps.append(each.alter_statement("ENABLE"))
    rest = (
        f" (after these {_ADVISED_EVENTS_MAX} events, kingbus doctor --as USER shows the next ones)"
        if len(found) > _ADVISED_EVENTS_MAX
        else ""
    )
    return (
        f"run at {state.address} as an administrator, with DISABLE in place of ENABLE for an event "
        f"that should stay off{rest}: " + " ".join(f"{escape_and_truncate(each, 1000)};" for each in steps)
    )


def format_event_names(events: Collection[QualifiedTableName]) -> str:
    return escape_and_truncate(", ".join(map(str, events)), 300)


def _read_events_with_status(server: AdminServerConnection, statuses: frozenset[str]) -> list[EventDefinition]:
    return [
        EventDefinition(
            name=QualifiedTableName(row["db"], row["name"]),
            definer=str(row["definer"]),
            charset=str(row["charset"]),
            collation=str(row["collation"]),
        )
        for row in server.ask(_SCHEDULED_EVENTS_QUERY)
        if row["status"] in statuses
    ]


def _set_event_status(server: AdminServerConnection, found: Collection[EventDefinition], status: str) -> Iterator[str]:
    """Set the status of scheduled events, and yield a message for each failure.

    Each event's definer and character set are passed explicitly, because ALTER EVENT would replace them with the
    session's values.
    """
    with closing(server.create_second_connection()) as session:
        for event in found:
            statement = event.alter_statement(status)
            if not (statement.isascii() or event.charset.startswith("utf8")):
                yield f"run in {event.charset} at {server.address}, unlogged: {statement}"
                continue
            try:
                session.ask("SET SESSION TRANSACTION READ WRITE")
                session.ask(f"SET sql_log_bin = 0, {event.character_set_assignments}")
                session.ask(statement)
            except ServerRefusedError as error:
                yield f"{statement} has failed: {error}"
