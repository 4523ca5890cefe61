"""Carries a failover's comparison of transactions over to the first session with the new source.

A comparison uses up its connection, so the session logs in anew, reads the server's state and decides again. It only
saves the comparison's dump. This module does no I/O.
"""

from typing import Final

from kingbus.mysql.servers.server_info import SourceInfo, is_current_source
from kingbus.relay.source.choice.differences import find_possibly_errant_gtids
from kingbus.relay.source.choice.inputs import CandidateServerReport, HistoryComparison, RelaySourceState
from kingbus.relay.state.choice import get_gtids_skipped_by_recovery

HANDOVER_SECONDS_MAX: Final = 2.0
"""A session that logs in later than this after the comparison compares again."""


class HandedComparison:
    """The comparison that decided a failover, with everything on which its result depends."""

    def __init__(self, known: RelaySourceState, report: CandidateServerReport, now: float) -> None:
        assert report.info is not None
        self._inputs = _list_inputs(known, report.info)
        self._proof = report.proof
        self._until = now + HANDOVER_SECONDS_MAX

    def proof_for(self, known: RelaySourceState, info: SourceInfo, now: float) -> HistoryComparison | None:
        """Return the result if neither the server nor the relay has changed since, or None."""
        is_valid = now < self._until and _list_inputs(known, info) == self._inputs
        return self._proof if is_valid else None


def _list_inputs(known: RelaySourceState, info: SourceInfo) -> tuple[object, ...]:
    return (
        info.server_instance_key,
        info.gtid_executed,
        info.gtid_purged,
        info.position,
        known.executed,
        known.required_gtids,
        known.accepted_errant_gtids,
        dict(known.differing),
        list(known.choice.abandoned),
        is_current_source(info, known.source),
        find_possibly_errant_gtids(known, info),
        get_gtids_skipped_by_recovery(known.choice, info.server_uuid),
    )
