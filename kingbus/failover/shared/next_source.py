"""Sends the two admin API requests of a failover: one compares the prospective new source's transactions with the
relay's binlog, and the other makes the relay replicate from that server.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from kingbus.admin.api.codes import ALREADY_SOURCE
from kingbus.base.api_types import CandidateData, Failover, FailoverData

if TYPE_CHECKING:
    from kingbus.admin.api.client import AdminClient

API_REQUEST_SECONDS_MAX = 30.0
SOURCE_REFUSED_HTTP_STATUS = 502


@dataclass(frozen=True, slots=True, kw_only=True)
class FailoverRequest:
    """The parameters for making the server at `candidate_address` the relay's new source. If the address is empty, the
    relay chooses the next of its configured servers. The methods raise AdminApiError.
    """

    candidate_address: str
    channel: str = ""
    place: str = ""
    """Where a relay without GTIDs goes on at that server, if the operator names it."""
    accepted_errant_gtids: str = ""
    left_out_gtids: str = ""
    accept_loss: bool = False
    accept_unproven_history: bool = False
    promotion_id: int = 0
    """The ID under which the cluster has recorded the replica promotion that sends this request, or 0 if the request is
    not part of a promotion.
    """

    def _build_request_body(self) -> Failover:
        """Build the JSON body of the failover request. Fields with default values are omitted."""
        body: Failover = {"to": self.candidate_address} if self.candidate_address else {}
        if self.place:
            body["at"] = self.place
        if self.accepted_errant_gtids:
            body["accept_errant"] = self.accepted_errant_gtids
        if self.left_out_gtids:
            body["leave_out"] = self.left_out_gtids
        if self.accept_loss:
            body["accept_loss"] = True
        if self.accept_unproven_history:
            body["accept_unproven"] = True
        if self.promotion_id:
            body["promotion"] = self.promotion_id
        return body

    def compare_candidate_with_relay(
        self, api: AdminClient, *, ignores_old_source: bool = False, is_planned: bool = False, reads_ddl: bool = False
    ) -> CandidateData:
        """Ask the relay to compare the transactions of the prospective new source with its own binlog, and return its
        verdict on whether that server can become the source.
        """
        (found,) = api.get_binlog_syncer_candidates(
            to=self.candidate_address or None,
            accept_errant=self.accepted_errant_gtids or None,
            leave_out=self.left_out_gtids or None,
            accept_loss=self.accept_loss or ignores_old_source or None,
            accept_unproven=self.accept_unproven_history or None,
            # Allow the relay to log in to this server with the password of its replication account, because the
            # operator has chosen the server as the next source.
            send_password=True,
            planned=is_planned or None,
            read_ddl=reads_ddl or None,
            channel=self.channel,
            seconds=API_REQUEST_SECONDS_MAX,
        )
        return found

    def switch_relay_to_candidate(self, api: AdminClient, *, is_repeatable: bool = False) -> FailoverData:
        """Ask the relay to replicate from the candidate server instead of its current source. With `is_repeatable`, the
        call also succeeds if the candidate is already the source.
        """
        from kingbus.admin.api.client import AdminApiError

        try:
            return api.put_binlog_syncer_failover(self._build_request_body(), channel=self.channel)
        except AdminApiError as error:
            if not (is_repeatable and error.code == ALREADY_SOURCE):
                raise
            return {"mysql_addr": self.candidate_address, "notes": []}
