"""Hands the old source's settings and scheduled events over to the candidate.

It gets the settings with which the applications have stored their values before it takes writes. The events move at the
end of a promotion, and each function for them returns notes for the operator.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final

from kingbus.base.errors import KingbusError, UnacceptedRiskError
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.promotion.observations import PromotionObservations
from kingbus.failover.review.runner import choose_handed_values, fetch_review_record
from kingbus.failover.shared import events, statements
from kingbus.failover.shared.handover import describe_obstacles, list_lapsed, plan_handover
from kingbus.failover.shared.member import ClusterConnection
from kingbus.failover.shared.observations import EventSchedulerState, PromotionError, PromotionRecord
from kingbus.failover.shared.old_source import LOGIN_TIMEOUT_SECONDS, OldSourceController, kill_sessions_of_applications
from kingbus.mysql.servers.behaviour.differences import (
    HIDDEN_PREFIX,
    Difference,
    format_assignment,
    format_option_lines,
    hide_secrets,
)
from kingbus.mysql.servers.behaviour.reading import Behaviour, read_values
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.relay.state.promotion import PROMOTION_DONE, PROMOTION_SOURCE_SWITCHED

ACCEPT_OPTION: Final = "--accept-settings"


class SettingsHandover:
    """Finds out before a promotion what the candidate needs, and gives it that at the end.

    The values come last, so a call-off has nothing to undo, and an `init_connect` that writes ends no login.
    """

    def __init__(
        self, server: AdminServerConnection, account: OperatorAccount, report: Callable[[str], None], *, accepts: bool
    ) -> None:
        self.lent: dict[str, Sequence[str]] = {}
        """See `Behaviour.lent`."""
        self._server, self._account, self._report, self._accepts = server, account, report, accepts
        self._wanted: Behaviour | None = None
        self._before: Behaviour | None = None
        self._due: list[Difference] = []
        self._started: int | None = None

    def prepare(
        self, member: ClusterConnection, channel: str, observed: PromotionObservations, seen: Behaviour | None
    ) -> None:
        """Raise an error if the candidate cannot get a value. `seen` is what the caller has read of the source."""
        if self._started is None:
            record = fetch_review_record(member, channel)
            if not (observed.by_guard or observed.abandons):
                seen = self._read_primary(observed, seen, is_stored=bool(record["reading"]))
            self._wanted = choose_handed_values(record, seen, is_fresh=not observed.by_guard)
        if self._wanted is not None and self._started != observed.new.started:
            self._before = read_values(self._server)
            found = [self._try(each) for each in plan_handover(self._wanted, self._before)]
            # Whoever finishes an interrupted promotion does not decide again: the relay has left the old source.
            last = observed.relay.promotion
            is_decided = observed.relay.is_changed and last is not None and last.state == PROMOTION_SOURCE_SWITCHED
            if (blocked := [each for each in found if not each.statement]) and not (self._accepts or is_decided):
                text = describe_obstacles(self._wanted.address, self._server.address, blocked)
                instead = "; ".join(each.by_hand for each in blocked)
                if observed.by_guard:
                    raise PromotionError(text, hint=instead)
                raise UnacceptedRiskError(text, option=ACCEPT_OPTION, instead=instead)
            self._due = [each for each in found if each.statement]
        self._started = observed.new.started

    def _read_primary(
        self, observed: PromotionObservations, seen: Behaviour | None, *, is_stored: bool
    ) -> Behaviour | None:
        """Read the server that has the applications, if it answers and the caller has not read it."""
        upstream = next((each for each in observed.upstreams if each.state and each.state.is_writable), None)
        if upstream is None and _has_replaced_old_source(observed):
            return None
        primary = upstream or observed.old
        # A source that is read-only may have restarted, and lost what the guards have seen.
        if primary.state is None or (is_stored and not primary.state.is_writable):
            return None if primary.state else seen
        if seen is None or upstream:
            connection = self._account.create_server_connection(primary.address, seconds=LOGIN_TIMEOUT_SECONDS)
            with suppress(KingbusError), closing(connection):
                return read_values(connection)
        return seen

    def _try(self, found: Difference) -> Difference:
        """Take the statement away if the server lacks the value, or the account the privilege."""
        if not found.statement:
            return found
        with closing(self._server.create_second_connection()) as trial:
            try:
                if found.name != "init_connect":
                    trial.ask(format_assignment("SESSION", found.name, found.value))
                # Even the same character set would reset the collation, which takes the same privilege.
                name = "collation_server" if found.name == "character_set_server" else found.name
                trial.ask(f"SET GLOBAL {name} = @@GLOBAL.{name}")
            except ServerRefusedError as error:
                if not trial.is_connected:
                    raise
                return replace(found, statement="", by_hand=f"let {found.name} be set there: {error}")
        return found

    def give(self, relay_user: str) -> list[str]:
        """Set the values, and return notes for the operator. Raises ServerError."""
        if not (self._due and self._before):
            return []
        fleeting = [each for each in self._due if not self._set(each)]
        own, given = hide_secrets(self._before).variables, hide_secrets(read_values(self._server)).variables
        self.lent = {each.name: [own[each.name], given[each.name]] for each in fleeting}
        names, address = ", ".join(each.name for each in self._due), self._server.address
        ended = kill_sessions_of_applications(self._server, {self._account.user, relay_user})
        self._report(f"gave {address} the primary's {names}; sessions ended that had the former values: {ended}")
        self._due = []
        lines = [format_option_lines([each]) or f"the present `{each.name}`" for each in fleeting]
        advice = f"so that {address} keeps the primary's settings over a restart, add to its my.cnf: "
        return [advice + ", ".join(lines)] if lines else []

    def _set(self, found: Difference) -> bool:
        """Set one value, and return whether it outlasts a restart."""
        if found.lasts:
            with suppress(ServerRefusedError):  # Its file may be out of reach.
                self._server.ask(found.statement)
                return True
        self._server.ask(format_assignment("GLOBAL", found.name, found.value))
        return False


def _has_replaced_old_source(observed: PromotionObservations) -> bool:
    """Tell whether the candidate has had the applications since the old source, and is only made writable again."""
    relay, old = observed.relay, observed.old.state
    last = relay.promotion
    is_promoted = last is not None and last.state == PROMOTION_DONE and last.candidate == relay.source
    is_rejoined = old is not None and any(channel_connects_to(each, relay.own) for each in old.links)
    return relay.is_changed and (is_promoted or is_rejoined)


def restore_lent_settings(
    member: ClusterConnection, channel: str, server: AdminServerConnection, spared: set[str]
) -> list[str]:
    """Give a restarted source again what its promotion could not persist, and return the names."""
    record = fetch_review_record(member, channel)
    stored = Behaviour.decode(record["reading"])
    if stored is None or not stored.lent or record["identity"] != record["source_identity"]:
        return []
    lapsed = list_lapsed(stored, read_values(server))
    for name, value in lapsed.items():
        if value.startswith(HIDDEN_PREFIX):
            raise PromotionError(
                f"{server.address} has lost its {name} in the restart, and kingbus keeps no copy of that",
                hint=f"set {name} there as it was, and add it to its my.cnf",
            )
        server.ask(format_assignment("GLOBAL", name, value))
    if lapsed:
        kill_sessions_of_applications(server, spared)
    return list(lapsed)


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
