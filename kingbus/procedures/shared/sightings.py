"""Reports sightings to the relay: a server's start time, flush settings and replication filters, as
a command or guard has observed them.

From a sighting, the relay decides whether the server's rows may differ from the source's; see
`state/suspects.py`. The relay cannot observe as much by itself, because its own account has few
privileges.
"""

import math
import time
from dataclasses import asdict
from http import HTTPStatus
from typing import Final, cast

from kingbus.admin.api.client import AdminApiError
from kingbus.admin.api.codes import NO_SUCH_OPERATION
from kingbus.api_types import ServerSighting, SightingData
from kingbus.procedures.member import ClusterConnection
from kingbus.servers.facts import DatabaseServerFacts
from kingbus.servers.server import Server
from kingbus.servers.sighting import RowLossSigns, add_binlog_evidence
from kingbus.source.choice.fitness import channel_connects_to
from kingbus.state.suspects import ServerObservation

API_REQUEST_SECONDS_MAX: Final = 5.0
_UNKNOWN_ROUTE_HTTP_STATUSES: Final = frozenset(
    {HTTPStatus.NOT_FOUND, HTTPStatus.METHOD_NOT_ALLOWED}
)
_NOT_STORED_RESPONSE: Final[SightingData] = {
    "suspect": "",
    "suspect_number": 0,
    "is_stored": False,
    "wants_binlog": False,
    "shutdown_since": None,
}
_RESEND_INTERVAL_SECONDS: Final = 10.0
"""How long to wait before sending an observation of a server again, if the relay did not store it
or could not fully examine it.
"""


def build_server_observation(facts: DatabaseServerFacts, ours: frozenset[str]) -> ServerObservation:
    """Extract a server's start time, flush settings and replication filters from its observed
    state.

    `ours` contains the addresses and identities of the relay and its sources, and selects the
    replication channels to include.
    """
    return RowLossSigns(
        address=facts.address,
        uuid=facts.uuid,
        started=facts.started,
        filters=facts.filters,
        skips=facts.skips,
        lax_flushing=facts.lax_flushing,
        links=[link for link in facts.links if channel_connects_to(link, ours)],
    ).to_server_observation()


def report_server_start(
    member: ClusterConnection, channel: str, server: Server, facts: DatabaseServerFacts
) -> str:
    """Report a server's start time and flush settings to the relay, but not its replication
    filters.

    Returns why the server's rows may differ from the source's, or "" if the server is not suspect.
    """
    return send_server_observation(
        member, channel, server, build_server_observation(facts, frozenset())
    )["suspect"]


def send_server_observation(
    member: ClusterConnection, channel: str, server: Server, sighting: ServerObservation
) -> SightingData:
    """Send an observation of a server to the relay, and return the relay's answer.

    If the relay asks for details of the server's binary log, the observation is sent again with
    them. Raises AdminApiError and ServerError.
    """

    def send(each: ServerObservation) -> SightingData:
        body = cast("ServerSighting", asdict(each))
        return member.api.put_instances_sighting(
            body, channel=channel, seconds=API_REQUEST_SECONDS_MAX
        )

    try:
        answer = send(sighting)
        if answer["wants_binlog"]:
            sighting = add_binlog_evidence(server, sighting, since=answer["shutdown_since"])
            answer = send(sighting)
    except AdminApiError as error:
        if error.status not in _UNKNOWN_ROUTE_HTTP_STATUSES and error.code != NO_SUCH_OPERATION:
            raise
        # Treat the observation as not stored, because a node of version 0.4.0 lacks this API route.
        return _NOT_STORED_RESPONSE
    return answer


class ServerObservationReporter:
    """Reports one database server's start time, flush settings and replication filters to the
    relay, which decides from them whether the server may have lost rows. A report that equals the
    previous report is normally not sent again.
    """

    def __init__(self, member: ClusterConnection, channel: str) -> None:
        self._member = member
        self._channel = channel
        self._last: ServerObservation | None = None
        self._suspect = ""
        self._repeat_at = math.inf

    def report_and_get_suspect_reason(
        self, server: Server, sighting: ServerObservation, *, recorded: str | None = None
    ) -> str:
        """Report an observation of the server to the relay, and return why the server's rows may
        differ from the source's, or "".

        The relay is asked again only if the observation has changed, if a repetition is due, or if
        the reason in `recorded` differs from the relay's last answer.
        """
        is_due = time.monotonic() >= self._repeat_at
        if is_due or sighting != self._last or recorded not in {None, self._suspect}:
            answer = send_server_observation(self._member, self._channel, server, sighting)
            is_settled = answer["is_stored"] and answer["shutdown_since"] is None
            self._repeat_at = (
                math.inf if is_settled else time.monotonic() + _RESEND_INTERVAL_SECONDS
            )
            self._last, self._suspect = sighting, answer["suspect"]
        return self._suspect
