"""Scheduled events, which run only at the source and so move with its role.

A replica marks every event that it applies as disabled there, whether or not it runs at the source.
So only the old source can tell which ones to enable. None of this is logged.
"""

from collections.abc import Collection, Iterator
from contextlib import closing
from typing import Final

from kingbus.procedures.shared import statements
from kingbus.procedures.shared.observations import Schedule
from kingbus.servers.client import Row
from kingbus.servers.dialect import quoted
from kingbus.servers.errors import ServerRefusedError
from kingbus.servers.facts import Facts
from kingbus.servers.server import Server
from kingbus.statements.statement import Table
from kingbus.texts import plain, sql_name

_ALL: Final = (
    "SELECT event_schema AS db, event_name AS name, status AS status, definer AS definer,"
    " character_set_client AS charset, collation_connection AS collation"
    " FROM information_schema.events ORDER BY 1, 2"
)
_ENABLED: Final = frozenset({"ENABLED"})
_REPLICATED: Final = frozenset({"SLAVESIDE_DISABLED", "REPLICA_SIDE_DISABLED"})


def schedule_at(server: Server, state: Facts) -> Schedule | None:
    """What runs at a source; None if the user may not see that."""
    if not state.grants.allow("EVENT"):
        return None
    return Schedule(is_on=state.runs_events, events=tuple(_events(server, _ENABLED)))


def enable(server: Server, state: Facts, schedule: Schedule) -> Iterator[str]:
    """Run a former source's events at this one; yields what has failed."""
    rows = _events(server, _REPLICATED)
    yield from _alter(
        server, [row for event, row in rows.items() if event in schedule.events], "ENABLE"
    )
    if schedule.is_on and not state.runs_events:
        try:
            server.ask(statements.scheduler("ON"))
        except ServerRefusedError as error:
            yield f"the event scheduler does not run: {error}"


def disable(server: Server, state: Facts) -> Iterator[str]:
    """Mark a former source's events as a replica does; yields what has failed."""
    dialect = state.dialect
    word = "REPLICA" if not dialect.is_mariadb and dialect.version >= (8, 2) else "SLAVE"
    return _alter(server, _events(server, _ENABLED).values(), f"DISABLE ON {word}")


def retire(server: Server, state: Facts, *, was_on: bool) -> Iterator[str]:
    """Keep events from writing at a former MariaDB source, whose `read_only` does not stop them.

    Its scheduler is stopped by now, and starts again if it `was_on`. Yields what has failed.
    """
    failures = [f"the user may not see the scheduled events of {state.address} (EVENT)"]
    if state.grants.allow("EVENT"):
        failures = list(disable(server, state))
    if failures and was_on:
        yield f"{failures[0]}, so its event scheduler stays off; a restart must not bring it back"
    elif was_on:
        server.ask(statements.scheduler("ON"))


def replicated(server: Server) -> list[Table]:
    """The events that are disabled because they were replicated."""
    return list(_events(server, _REPLICATED))


def named(events: Collection[Table]) -> str:
    return plain(", ".join(map(str, events)), 300)


def _events(server: Server, statuses: frozenset[str]) -> dict[Table, Row]:
    return {
        Table(row["db"], row["name"]): row for row in server.ask(_ALL) if row["status"] in statuses
    }


def _alter(server: Server, rows: Collection[Row], status: str) -> Iterator[str]:
    """Set the status of events, and yield what has failed.

    Each one's definer and character set are repeated, or ALTER EVENT would use the session's.
    """
    with closing(server.twin()) as session:
        for row in rows:
            user, _, host = str(row["definer"]).rpartition("@")
            definer = f"{sql_name(user)}@{sql_name(host)}" if host else sql_name(user)
            event = f"{sql_name(row['db'])}.{sql_name(row['name'])}"
            statement = f"ALTER DEFINER = {definer} EVENT {event} {status}"
            if not (statement.isascii() or str(row["charset"]).startswith("utf8")):
                yield f"run in {row['charset']} at {server.address}, unlogged: {statement}"
                continue
            try:
                session.ask("SET SESSION TRANSACTION READ WRITE")
                session.ask(
                    f"SET sql_log_bin = 0, character_set_client = {quoted(row['charset'])},"
                    f" collation_connection = {quoted(row['collation'])}"
                )
                session.ask(statement)
            except ServerRefusedError as error:
                yield f"{statement} has failed: {error}"
