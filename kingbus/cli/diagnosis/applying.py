"""Findings about what replicas have applied, from their own replica status. Pure.

A relay only knows what it has sent.
"""

from collections.abc import Iterator, Sequence

from kingbus.admin.urgent import LAG_SECONDS, duration
from kingbus.cli.diagnosis.finding import BROKEN, WARNING, Facts, Finding
from kingbus.cli.glance import sources_of


def of_relay(rows: Sequence[Facts], facts: Facts) -> list[Facts]:
    """The rows of a replica's status whose source is this relay; all rows if that is unknown."""
    sources = sources_of(facts).values()
    uuids = {each["syncer_uuid"].lower() for each in sources}
    ids = {each["syncer_id"] for each in sources}
    found = [
        row
        for row in rows
        if str(row.get("Source_UUID") or "").lower() in uuids or row.get("Source_Server_Id") in ids
    ]
    return found or list(rows)


def applying(name: str, rows: Sequence[Facts]) -> Iterator[Finding]:
    """Whether a replica applies what it receives, and how late."""
    for row in rows:
        error, behind = row.get("Last_SQL_Error") or "", row.get("Seconds_Behind_Source") or 0
        behind -= row.get("SQL_Delay") or 0
        if row["Replica_SQL_Running"] != "Yes":
            yield Finding(
                severity=BROKEN,
                code="replica-not-applying",
                subject=name,
                problem="it receives transactions but does not apply them",
                cause=" ".join(error.split()) or "its applier was stopped",
                action="on the replica: "
                + ("fix the cause, then `START REPLICA`" if error else "`START REPLICA`"),
            )
        elif behind > LAG_SECONDS:
            yield Finding(
                severity=WARNING,
                code="replica-applies-late",
                subject=name,
                problem=f"it is {duration(behind)} behind in applying transactions",
                cause="its disk is slow, a transaction is large, a table has no primary key, or "
                "too few workers apply in parallel",
                action="on the replica: `SHOW PROCESSLIST` shows what it applies; "
                "replica_parallel_workers is how many do",
            )
