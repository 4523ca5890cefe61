"""Findings about the replicas: refused, cut off or soon to be, disconnected, or lagging. Pure."""

from collections.abc import Iterator
from typing import Final

from kingbus.admin import urgent
from kingbus.admin.urgent import (
    LAG_SECONDS,
    SOON_SECONDS,
    cut_off_in,
    duration,
    urgency,
)
from kingbus.cli.diagnosis.finding import BROKEN, WARNING, Facts, Finding
from kingbus.cli.glance import replica_names

_AFTER_REFUSAL: Final = {
    "purged": "rebuild it from a backup or another replica",
    "ahead": "compare its gtid_executed with that of the source. If the relay only lacked them for "
    "a while: `START REPLICA`; if the source has lost them, rebuild the replica",
}
_AFTER_ANY: Final = "on the replica: `SHOW REPLICA STATUS`; remove the cause, then `START REPLICA`"


def refused(facts: Facts) -> Iterator[Finding]:
    """Replicas that got error 1236, after which they do not try again."""
    told, names = facts["cluster_status"], replica_names(facts)
    for replica in urgent.refused(told) if told else ():
        yield Finding(
            severity=BROKEN,
            code="replica-cut-off" if replica["refusal"] == "purged" else "replica-does-not-fit",
            subject=f"replica {names.of(replica)}",
            problem=f"it was {urgent.REFUSED} at {replica['last_seen']}, and has stopped",
            cause=urgent.why_refused(replica),
            action=f"{_AFTER_REFUSAL.get(replica['refusal'], _AFTER_ANY)}. {_if_gone(replica)}",
        )


def lost(facts: Facts) -> Iterator[Finding]:
    """Disconnected replicas that were reading files which are purged, and not archived."""
    names = replica_names(facts)
    for replica in _away(facts):
        if _is_lost(facts, replica):
            yield Finding(
                severity=BROKEN,
                code="replica-cut-off",
                subject=f"replica {names.of(replica)}",
                problem="it is cut off: the file that it was reading is purged",
                cause=f"it was last attached at {replica['last_seen']}, and the relay's files no "
                "longer reach back that far",
                action="on the replica: `START REPLICA`. If that fails with error 1236, it lacks "
                "purged transactions: rebuild it from a backup or another replica. "
                + _if_gone(replica),
            )


def away(facts: Facts) -> Iterator[Finding]:
    """Other disconnected replicas."""
    names = replica_names(facts)
    for replica in _away(facts):
        if _is_lost(facts, replica):
            continue
        left = replica["seconds_until_cut_off"]
        is_urgent = left is not None and left < SOON_SECONDS and not replica["is_cut_off"]
        yield Finding(
            severity=WARNING,
            code="replica-cut-off-soon" if is_urgent else "replica-away",
            subject=f"replica {names.of(replica)}",
            problem="it is attached to no member"
            + (f", and {cut_off_in(left)}" if is_urgent else ""),
            cause=f"it was last attached at {replica['last_seen']}: it was stopped, got an error, "
            "or cannot reach the members",
            action="on the replica: `SHOW REPLICA STATUS` has Last_IO_Error; then `START REPLICA`. "
            + _if_gone(replica),
        )


def _if_gone(replica: Facts) -> str:
    channel = f" --channel {replica['channel']}" if replica["channel"] else ""
    return f"If it is gone for good: `kingbus replica forget {replica['uuid']}{channel}`"


def _away(facts: Facts) -> list[Facts]:
    """Those that were not refused, with the least time left first."""
    told = facts["cluster_status"]
    found = told["away"] if told else ()
    return sorted((each for each in found if not each.get("refusal")), key=urgency)


def slow(facts: Facts) -> Iterator[Finding]:
    """Attached replicas that have not received everything available."""
    told = facts["cluster_status"]
    attached = told["replicas"] if told else facts["server"]["slaves"]
    names = replica_names(facts)
    for replica in sorted(attached, key=urgency):
        behind, left = replica["lag_seconds"] or 0, replica.get("seconds_until_cut_off")
        if behind <= LAG_SECONDS:
            continue
        is_urgent = left is not None and left < SOON_SECONDS
        yield Finding(
            severity=WARNING,
            code="replica-cut-off-soon" if is_urgent else "replica-slow",
            subject=f"replica {names.of(replica)}",
            problem=f"it is {duration(behind)} behind in receiving transactions"
            + (f", and {cut_off_in(left)}" if is_urgent else ""),
            cause="it is catching up after a pause, the network is slow, or its relay logs are "
            "full because it applies transactions too slowly or not at all",
            action="on the replica: `SHOW REPLICA STATUS` has Replica_SQL_Running, Last_SQL_Error "
            "and Relay_Log_Space",
        )


def _is_lost(facts: Facts, replica: Facts) -> bool:
    """Whether the purged files are nowhere. The archive only has those of the default channel."""
    archive = facts["archive"]
    serves = archive is not None and archive["serving"] and not archive["files_missing"]
    return replica["is_cut_off"] and not (serves and not replica["channel"])
