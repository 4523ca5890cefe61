"""Examines the source for what a promotion has left undone, and stores the result. No server is changed.

That includes the settings in which the source differs from what the applications had.
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from typing import Final, cast

from kingbus.admin.api.client import AdminApiError
from kingbus.base.api_types import LeftoverData, ReviewData, StoreReview
from kingbus.base.errors import KingbusError
from kingbus.failover.app_accounts.survey import find_certain_gaps
from kingbus.failover.shared import events
from kingbus.failover.shared.handover import list_lapsed, update_values
from kingbus.failover.shared.member import ClusterConnection
from kingbus.mysql.servers.behaviour.differences import describe_remedy, find_differences, hide_secrets
from kingbus.mysql.servers.behaviour.reading import Behaviour, read_behaviour
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.relay.state.leftovers import ACCOUNTS, COMMITS, EVENTS, SETTINGS

_ATTEMPTS: Final = 3
_SECONDS_MAX: Final = 3.0
_NAMES_MAX: Final = 2000


@dataclass(frozen=True, slots=True, kw_only=True)
class FormerSource:
    """What a command or a guard has seen of a server while it was the source."""

    identity: str
    behaviour: Behaviour
    account_gaps: str = ""
    """What its successor lacked of its accounts."""


def find_leftover(record: ReviewData, kind: str) -> LeftoverData | None:
    return next((each for each in record["leftovers"] if each["kind"] == kind), None)


def is_unreviewed(record: ReviewData) -> bool:
    """Tell whether the source has not been compared with its predecessor yet."""
    return record["identity"] != record["source_identity"] or bool(record["unread"])


def choose_baseline(record: ReviewData, former: FormerSource | None) -> Behaviour | None:
    """Return the settings that the source must have, or None if none are known or due.

    While a difference is open, the stored reading has the last right values, even through further promotions. Otherwise
    a stored reading counts only while guards keep it up to date.
    """
    stored = Behaviour.decode(record["reading"])
    if stored is not None and find_leftover(record, SETTINGS):
        return stored
    if not is_unreviewed(record):
        return None
    if former is not None and former.identity != record["source_identity"]:
        return former.behaviour
    return stored if record["is_guarded"] and record["identity"] != record["source_identity"] else None


def choose_handed_values(record: ReviewData, seen: Behaviour | None, *, is_fresh: bool) -> Behaviour | None:
    """Return the settings that the source's successor gets, or None if none are known.

    `seen` is the caller's own reading. Unless it `is_fresh`, another guard may have stored a later one.
    """
    wrong = find_leftover(record, SETTINGS)
    stored = Behaviour.decode(record["reading"]) if wrong or record["is_guarded"] else None
    if stored is None:
        return seen
    stored = hide_secrets(stored)  # Whoever may store a reading must not have statements run by it.
    if seen is None:
        return stored
    if is_fresh:
        return update_values(stored, seen, kept=wrong["names"]) if wrong else seen
    if hide_secrets(seen).variables["init_connect"] != stored.variables["init_connect"]:
        return stored
    return replace(stored, variables={**stored.variables, "init_connect": seen.variables["init_connect"]})


def compare_with_baseline(record: ReviewData, baseline: Behaviour, present: Behaviour) -> LeftoverData | None:
    """Return the differences. After the first comparison, a further change at the source is the operator's own."""
    found = find_differences(replace(hide_secrets(baseline), successor=present.address), hide_secrets(present))
    if not is_unreviewed(record) and (before := find_leftover(record, SETTINGS)):
        found = [each for each in found if each.name in before["names"]]
    if not found:
        return None
    texts = "; ".join(each.text for each in found)
    return {
        "kind": SETTINGS,
        "former": baseline.address,
        "text": f"the new primary {present.address} does not behave as {baseline.address} did: {texts}",
        "remedy": describe_remedy(present.address, found),
        "names": [each.name for each in found],
        "is_former_erased": False,
    }


@dataclass(frozen=True, slots=True, kw_only=True)
class Review:
    """The source's settings, and what is left undone there."""

    behaviour: Behaviour
    leftovers: list[LeftoverData] = field(default_factory=list)
    unread: str = ""
    """The former source, if its settings are still unknown."""

    @property
    def changed_settings(self) -> tuple[str, ...]:
        return tuple(name for each in self.leftovers if each["kind"] == SETTINGS for name in each["names"])

    @property
    def holder_of_accounts(self) -> str:
        return next((each["former"] for each in self.leftovers if each["kind"] == ACCOUNTS), "")

    def list_notes(self) -> list[str]:
        notes = [f"{each['text']}. Unless that is intended, {each['remedy']}" for each in self.leftovers]
        if self.unread:
            notes.append(
                f"the settings and accounts of {self.behaviour.address} were not compared with those of {self.unread}. "
                "The settings are compared when that server rejoins"
            )
        return notes


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceReview:
    """One examination of a channel's source."""

    member: ClusterConnection
    channel: str
    account: OperatorAccount
    former: FormerSource | None = None
    idle_events: Collection[str] = ()
    """The events that a promotion has just left off."""
    reachable: Collection[str] | None = None
    """The only former sources at which to log in, or None for any."""
    lent: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """What a promotion has just set until the source restarts; see `Behaviour.lent`."""

    def run(self, source: str) -> Review:
        """Examine the server at `source`. Raises KingbusError, also if it is not the source."""
        with closing(self.account.create_server_connection(source, seconds=_SECONDS_MAX)) as server:
            for _ in range(_ATTEMPTS - 1):
                try:
                    return self._review(server)
                except AdminApiError as error:
                    if error.status != HTTPStatus.CONFLICT:
                        raise
            return self._review(server)

    def _review(self, server: AdminServerConnection) -> Review:
        record = fetch_review_record(self.member, self.channel)
        if record["source"] != server.address or not record["source_identity"]:
            raise KingbusError(f"the relay does not pull from {server.address} yet", hint="kingbus source status")
        present, baseline = read_behaviour(server), choose_baseline(record, self.former)
        unread = ""
        if is_late := baseline is None:
            baseline, unread = self._read_former_source(record)
        settings = compare_with_baseline(record, baseline, present) if baseline else None
        if settings and is_late:
            settings["remedy"] = (
                f"check that {record['unread']} lost no setting when it restarted; then " + settings["remedy"]
            )
        found = (settings, self._check_accounts(record, server), self._check_events(record, server))
        leftovers = [each for each in found if each]
        right = update_values(baseline, present, kept=settings["names"]) if settings and baseline else None
        reading = self._choose_reading(record, present, right)
        stored = [each for each in record["leftovers"] if each["kind"] != COMMITS]
        is_same = (leftovers, reading, unread) == (stored, record["reading"], record["unread"])
        is_outdated = not is_same or (record["revision"] and record["identity"] != record["source_identity"])
        if is_outdated:
            body = {"revision": record["revision"], "identity": record["source_identity"], "leftovers": leftovers}
            self.member.api.put_binlog_syncer_review(
                cast("StoreReview", body | {"reading": reading, "unread": unread}),
                channel=self.channel,
                seconds=_SECONDS_MAX,
            )
        return Review(behaviour=present, leftovers=leftovers, unread=unread)

    def _choose_reading(self, record: ReviewData, present: Behaviour, right: Behaviour | None) -> str:
        """Return what to store for the next promotion. `right` has the values that the source has wrong, if any."""
        if not (right or record["is_guarded"]):
            return ""  # Only guards keep a reading up to date.
        stored = Behaviour.decode(record["reading"]) if record["identity"] == record["source_identity"] else None
        if stored and list_lapsed(stored, present) and present.variables["read_only"] != "OFF":
            return record["reading"]  # A guard gives the values again before it makes the source writable.
        reading = hide_secrets(present)
        lent = {**(stored.lent if stored else {}), **self.lent}
        lent = {name: values for name, values in lent.items() if reading.variables.get(name) == values[1]}
        is_unchanged = self.former is not None and self.former.behaviour == present
        if stored and is_unchanged and stored.variables == reading.variables and not find_leftover(record, SETTINGS):
            # Guards with other privileges see other things, and must not overwrite each other for ever.
            reading = stored
        return replace(hide_secrets(right) if right else reading, lent=lent).encode()

    def _may_log_in(self, address: str) -> bool:
        return bool(address) and (self.reachable is None or address in self.reachable)

    def _read_former_source(self, record: ReviewData) -> tuple[Behaviour | None, str]:
        """Return the settings of the unread former source, and its address if it may still be read later."""
        if self._may_log_in(address := record["unread"]):
            with (
                suppress(KingbusError),
                closing(self.account.create_server_connection(address, seconds=_SECONDS_MAX)) as server,
            ):
                # A machine that has replaced it never had the applications.
                is_same = record["unread_identity"] in {"", look(server).uuid}
                return read_behaviour(server) if is_same else None, ""
        return None, address

    def _check_accounts(self, record: ReviewData, server: AdminServerConnection) -> LeftoverData | None:
        """Return the accounts that the source lacks. Only the former source can prove that they are complete."""
        before, former = find_leftover(record, ACCOUNTS), self.former
        if before is not None:
            address, gaps = before["former"], "".join(before["names"])
            can_check = self._may_log_in(address) and not before["is_former_erased"]
        elif former is not None and former.identity != record["source_identity"]:
            address, gaps, can_check = former.behaviour.address, former.account_gaps, True
        else:
            return None
        if gaps and can_check:
            with (
                suppress(KingbusError),
                closing(self.account.create_server_connection(address, seconds=_SECONDS_MAX)) as holder,
            ):
                found = find_certain_gaps(holder, server, ignored_users=[self.account.user], seconds=0)
                gaps = gaps if found is None else found
        if not gaps or address == server.address:
            return None
        return {
            "kind": ACCOUNTS,
            "former": address,
            "text": f"the new primary {server.address} lacks accounts or grants of {address}: {gaps}",
            # A logged statement would stop the replicas that have the account.
            "remedy": f"at {server.address}, after SET sql_log_bin = 0, create what SHOW CREATE USER and SHOW GRANTS "
            f"show for them at {address}",
            "names": [gaps],
            "is_former_erased": before is not None and before["is_former_erased"],
        }

    def _check_events(self, record: ReviewData, server: AdminServerConnection) -> LeftoverData | None:
        """Return the events that still do not run, except those that an operator has disabled or dropped."""
        before = find_leftover(record, EVENTS)
        names = {*self.idle_events, *(before["names"] if before else ())}
        if not names:
            return None
        facts = look(server)
        if not facts.grants.has_privilege("EVENT"):
            return before
        disabled = [each for each in events.list_replicated_events(server) if str(each.name) in names]
        waiting = [] if facts.runs_events else [e for e in events.list_enabled_events(server) if str(e.name) in names]
        if not (idle := [each.name for each in (*disabled, *waiting)]):
            return None
        return {
            "kind": EVENTS,
            "former": "",
            "text": f"since a promotion, these scheduled events do not run at {server.address}: "
            + events.format_event_names(idle),
            "remedy": events.advise_on_enabling_events(disabled, facts),
            "names": list(map(str, idle[:_NAMES_MAX])),
            "is_former_erased": False,
        }


def fetch_review_record(member: ClusterConnection, channel: str) -> ReviewData:
    return member.api.post_binlog_syncer_review(channel=channel, seconds=_SECONDS_MAX)


def compare_with_former_source(
    member: ClusterConnection, channel: str, account: OperatorAccount, address: str
) -> list[str]:
    """Compare the source with `address` if that is a former one which could not be read yet, and return notes."""
    with suppress(KingbusError):
        record = fetch_review_record(member, channel)
        if record["unread"] == address:
            found = SourceReview(member=member, channel=channel, account=account).run(record["source"])
            return [] if found.unread else found.list_notes()
    return []
