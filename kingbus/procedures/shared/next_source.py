"""The two API requests of a failover: comparing a candidate with the relay's log, and switching the
relay to that candidate.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from kingbus.admin.api.codes import ALREADY_SOURCE
from kingbus.api_types import CandidateData, Failover, FailoverData

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient

API_REQUEST_SECONDS_MAX = 30.0
CONFLICT = 409
SOURCE_REFUSED_HTTP_STATUS = 502


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """The parameters of a failover to the address `to`, or to the next candidate if `to` is empty.
    The methods raise AdminApiError.
    """

    to: str
    channel: str = ""
    accept_errant: str = ""
    accept_loss: bool = False
    accept_unproven: bool = False
    promotion: int = 0
    """The id of the promotion to which this failover belongs, or 0."""

    def _build_request_body(self) -> Failover:
        """Build the JSON body of the failover request. Fields with default values are omitted,
        because kingbus 0.2.0 rejects fields that it does not know.
        """
        body: Failover = {"to": self.to} if self.to else {}
        if self.accept_errant:
            body["accept_errant"] = self.accept_errant
        if self.accept_loss:
            body["accept_loss"] = True
        if self.accept_unproven:
            body["accept_unproven"] = True
        if self.promotion:
            body["promotion"] = self.promotion
        return body

    def compare(self, api: "AdminClient", *, ignores_old_source: bool = False) -> CandidateData:
        """Ask the relay to compare the candidate with the relay's log, and return the result."""
        (found,) = api.get_binlog_syncer_candidates(
            to=self.to or None,
            accept_errant=self.accept_errant or None,
            accept_loss=self.accept_loss or ignores_old_source or None,
            accept_unproven=self.accept_unproven or None,
            # Allow the relay to log in with the source's password, because this server is about to
            # become the source.
            send_password=True,
            channel=self.channel,
            seconds=API_REQUEST_SECONDS_MAX,
        )
        return found

    def change(self, api: "AdminClient", *, is_repeatable: bool = False) -> FailoverData:
        """Ask the relay to replicate from the candidate server instead of its current source. With
        `is_repeatable`, the call also succeeds if the candidate is already the source.
        """
        from kingbus.admin.api.client import AdminApiError

        try:
            return api.put_binlog_syncer_failover(self._build_request_body(), channel=self.channel)
        except AdminApiError as error:
            if not (is_repeatable and error.code == ALREADY_SOURCE):
                raise
            return {"mysql_addr": self.to, "notes": []}
