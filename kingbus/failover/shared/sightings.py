"""Reports a database server's start time, flush settings and replication filters to the kingbus cluster.

From these reports the cluster decides whether the server may have lost rows, for example in a crash (see
`relay/state/suspects.py`). Commands and guards must send them, because the relay's own MySQL account lacks the
privileges to read everything.
"""

import math
import time
from dataclasses import asdict, replace
from typing import Final, cast

from kingbus.base.api_types import ServerSighting, SightingData
from kingbus.failover.fitness import channel_connects_to
from kingbus.failover.shared.member import ClusterConnection
from kingbus.mysql.servers.facts import DatabaseServerFacts, ServerDurabilityReport
from kingbus.mysql.servers.server import AdminServerConnection
from kingbus.mysql.servers.sighting import RowLossRiskFactors, add_crash_evidence_from_binlogs

API_REQUEST_SECONDS_MAX: Final = 5.0
_OBSERVATION_RESEND_SECONDS: Final = 10.0
"""How long to wait before reporting a server's unchanged start time and settings to the cluster again, if the cluster
did not store the last report or could not yet tell whether the server had crashed.
"""


def build_server_observation(facts: DatabaseServerFacts, ours: frozenset[str]) -> ServerDurabilityReport:
    """Build the report from which the cluster decides whether a server may have lost rows: its start time, flush
    settings and replication filters.

    Only the replication channels that connect to an address or UUID in `ours` (the relay and its sources) are included.
    """
    return RowLossRiskFactors(
        address=facts.address,
        uuid=facts.uuid,
        started=facts.started,
        filters=facts.filters,
        skips=facts.skips,
        lax_flushing=facts.lax_flushing,
        links=[link for link in facts.links if channel_connects_to(link, ours)],
    ).to_server_observation()


def report_server_start(
    member: ClusterConnection, channel: str, server: AdminServerConnection, facts: DatabaseServerFacts
) -> str:
    """Report a server's start time and flush settings, but not its replication filters, to the cluster, which decides
    whether a crash may have cost the server rows.

    Return why the server's rows may differ from the source's, or "".
    """
    return send_server_observation(member, channel, server, build_server_observation(facts, frozenset()))["suspect"]


def send_server_observation(
    member: ClusterConnection, channel: str, server: AdminServerConnection, sighting: ServerDurabilityReport
) -> SightingData:
    """Send a server's start time, flush settings and replication filters to the cluster, and return the cluster's
    verdict on whether the server may have lost rows.

    If the cluster asks for binlog evidence of a clean shutdown, read it from the server and send the report again.
    Raises AdminApiError and ServerError.
    """

    def send(each: ServerDurabilityReport) -> SightingData:
        body = cast("ServerSighting", asdict(each))
        return member.api.put_instances_sighting(body, channel=channel, seconds=API_REQUEST_SECONDS_MAX)

    answer = send(sighting)
    if answer["wants_binlog"]:
        answer = send(add_crash_evidence_from_binlogs(server, sighting, since=answer["shutdown_since"]))
    return answer


class ServerObservationReporter:
    """Reports one database server's start time, flush settings and replication filters to the relay, which decides from
    them whether the server may have lost rows. A report that equals the previous report is normally not sent again.
    """

    def __init__(self, member: ClusterConnection, channel: str) -> None:
        self._member = member
        self._channel = channel
        self._last: ServerDurabilityReport | None = None
        self._suspect = ""
        self._repeat_at = math.inf

    def report_and_get_suspect_reason(
        self, server: AdminServerConnection, sighting: ServerDurabilityReport, *, recorded: str | None = None
    ) -> str:
        """Report a server's start time and settings to the cluster, and return why the server may have lost rows, or
        "".

        The previous answer is reused unless the report has changed, a retry is due, or the reason `recorded` in the
        cluster differs from that answer.
        """
        is_due = time.monotonic() >= self._repeat_at
        # A report without a channel says nothing about filters, so a detach is no news.
        known = () if self._last is None else (self._last, replace(self._last, omissions=None))
        if is_due or sighting not in known or recorded not in {None, self._suspect}:
            answer = send_server_observation(self._member, self._channel, server, sighting)
            is_settled = answer["is_stored"] and answer["shutdown_since"] is None
            self._repeat_at = math.inf if is_settled else time.monotonic() + _OBSERVATION_RESEND_SECONDS
            self._last, self._suspect = sighting, answer["suspect"]
        return self._suspect
