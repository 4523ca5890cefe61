"""Health checks that read a replica's SHOW REPLICA STATUS to detect a stopped or lagging SQL thread. This module does
no I/O.

The replica itself must be asked, because kingbus knows only which events it has sent, and not which were applied.
"""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from kingbus.admin.health.checks.finding import Finding, build_finding
from kingbus.admin.health.report import ClusterHealthReport
from kingbus.admin.health.status_rows import receiver_status_by_channel
from kingbus.admin.health.subjects import Subject
from kingbus.admin.health.summary import REPLICA_LAG_WARNING_SECONDS, format_duration_rounded_down
from kingbus.base.problems import ProblemCode

if TYPE_CHECKING:
    from kingbus.mysql.servers.replica_status import ReplicaStatus


def select_channels_from_relay(rows: Sequence[ReplicaStatus], report: ClusterHealthReport) -> list[ReplicaStatus]:
    """Return the rows of SHOW REPLICA STATUS whose source UUID or server id is that of this kingbus cluster. Return all
    rows if none matches.
    """
    sources = receiver_status_by_channel(report).values()
    uuids = {source["syncer_uuid"].lower() for source in sources}
    ids = {source["syncer_id"] for source in sources}
    found = [row for row in rows if row.source_uuid in uuids or row.source_id in ids]
    return found or list(rows)


def check_replica_appliers(name: Subject, rows: Sequence[ReplicaStatus]) -> Iterator[Finding]:
    """Report a replica that does not apply the transactions that it receives, or applies them late."""
    for row in rows:
        error, behind = str(row.apply_error), row.seconds_behind - row.delay
        if not row.applies:
            yield build_finding(
                ProblemCode.REPLICA_NOT_APPLYING,
                name,
                "the replica receives transactions but does not apply them",
                cause=" ".join(error.split()),
                plural="receive transactions but do not apply them",
                advice="on the replica: fix the cause of the applier's error, then `START REPLICA`" if error else "",
            )
        elif behind > REPLICA_LAG_WARNING_SECONDS:
            yield build_finding(
                ProblemCode.REPLICA_APPLIES_LATE,
                name,
                f"the replica is {format_duration_rounded_down(behind)} behind in applying transactions",
                plural="are more than a minute behind in applying transactions",
            )
