"""Moves the scheduled events at the end of a promotion. Each function returns notes for the operator."""

from collections.abc import Callable, Mapping

from kingbus.failover.promotion.observations import PromotionObservations
from kingbus.failover.shared import events, statements
from kingbus.failover.shared.observations import EventSchedulerState, PromotionRecord
from kingbus.failover.shared.old_source import OldSourceController
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.server import AdminServerConnection


def start_at_new_source(
    server: AdminServerConnection,
    new: DatabaseServerFacts,
    schedule: EventSchedulerState,
    report: Callable[[str], None],
) -> list[str]:
    """Enable the events that ran at the old source."""
    found = list(events.enable_scheduled_events(server, new, schedule))
    if not (schedule.is_scheduler_on or new.runs_events):
        found.append(
            "no scheduled event runs, because the event scheduler is off, as it was at the old source. To "
            f"start it, run at {new.address}: {statements.set_event_scheduler_statement('ON')}"
        )
    elif not found:
        report(f"scheduled events run at {new.address}: {events.format_event_names(schedule.events)}")
    return found


def warn_of_unmoved_events(server: AdminServerConnection, new: DatabaseServerFacts) -> list[str]:
    """Name the events that stay disabled, because nobody has recorded which ones ran."""
    if not new.grants.has_privilege("EVENT"):
        return [
            (
                "scheduled events, if there are any, were not moved to the new source: the MySQL user lacks EVENT, "
                "the privilege to see them"
            )
        ]
    if not (found := events.list_replicated_events(server)):
        return []
    unknown = (
        "only the old source knows which scheduled events "
        f"ran, so these stay disabled: {events.format_event_names([e.name for e in found])}"
    )
    return [f"{unknown}. To enable them, {events.advise_on_enabling_events(found, new)}"]


def list_events_meant_to_run(
    server: AdminServerConnection, new: DatabaseServerFacts, schedule: EventSchedulerState | None
) -> list[str]:
    """Name the events that ran at the old source, or all replicated ones if that is unknown."""
    if schedule is not None:
        return list(map(str, schedule.events)) if schedule.is_scheduler_on else []
    return (
        [str(each.name) for each in events.list_replicated_events(server)] if new.grants.has_privilege("EVENT") else []
    )


def stop_at_old_sources(
    olds: Mapping[str, OldSourceController], record: PromotionRecord, observed: PromotionObservations
) -> list[str]:
    """Stop the events at each MariaDB that the promotion has made read-only."""
    found: list[str] = []
    before = {each.address: each.were_on for each in record.fenced}
    for old in (observed.old, *observed.upstreams):
        if old.state is not None and old.state.dialect.is_mariadb and old.address in before:
            source, was_on = olds[old.address], "event_scheduler" in before[old.address]
            source.release_global_read_lock()
            found += events.stop_events_at_old_source(source.server, old.state, was_on=was_on)
    return found
