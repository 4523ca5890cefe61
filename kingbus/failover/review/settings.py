"""Decides in which settings the source differs from what the applications had. No I/O."""

from dataclasses import dataclass, replace

from kingbus.base.api_types import LeftoverData, ReviewData
from kingbus.mysql.servers.behaviour.differences import describe_remedy, find_differences, hide_secrets
from kingbus.mysql.servers.behaviour.handover import update_values
from kingbus.mysql.servers.behaviour.reading import Behaviour
from kingbus.relay.state.leftovers import SETTINGS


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
