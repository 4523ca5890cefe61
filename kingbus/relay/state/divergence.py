"""Records the source servers that have diverged, meaning that their transactions conflict with those that the relay has
stored.

A record stays until an operator resolves the conflict. The records are part of the replicated relay state, so all nodes
agree on them. `relay.source.choice` detects the conflicts.
"""

from collections.abc import Iterable
from typing import Final

from kingbus.base.pb.command_pb2 import HistoryDiffers
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError

DIVERGED_SOURCES_MAX: Final = 256
"""The maximum number of source servers that can be recorded as diverged, meaning that their transactions conflict with
those stored in the relay.
"""
DIVERGENCE_REASON_CHARS_MAX: Final = 1000


class DivergedSources:
    """The source servers whose transactions conflict with those that the relay has stored, with one immutable record
    for each server UUID.
    """

    def __init__(self, records: Iterable[HistoryDiffers] = ()) -> None:
        self._records = {each.source_uuid: each for each in records}

    def __bool__(self) -> bool:
        return bool(self._records)

    def get_divergence(self, source_uuid: str) -> HistoryDiffers | None:
        """Return the record of how this source server's transactions conflict with those stored in the relay, or None
        if no conflict is known.
        """
        return self._records.get(source_uuid.lower())

    def records(self) -> list[HistoryDiffers]:
        return [self._records[uuid] for uuid in sorted(self._records)]

    def take(self, record: HistoryDiffers) -> str:
        """Record that a source's transactions conflict with those stored in the relay, or remove that record if
        `record.settled` is set.

        Returns "" on success, and otherwise the reason why nothing was changed.
        """
        uuid = record.source_uuid
        if not uuid or uuid != uuid.lower():
            return "a source without a server uuid"
        if record.settled:
            return (
                ""
                if self._records.pop(uuid, None) is not None
                else "no difference is known between this source's history and the relay's binlog"
            )
        if uuid in self._records:
            # Keep the first report of this source's divergence, because that report names the lost GTIDs.
            return "already known"
        if len(self._records) >= DIVERGED_SOURCES_MAX:
            return f"{DIVERGED_SOURCES_MAX} sources already differ"
        if len(record.reason) > DIVERGENCE_REASON_CHARS_MAX:
            return "the reason given for the source's divergence is too long"
        try:
            if record.lost:
                GtidSet.decode(record.lost)
        except MalformedGtidSetError as error:
            return str(error)
        kept = HistoryDiffers()
        kept.CopyFrom(record)
        self._records[uuid] = kept
        return ""

    def remove_divergence_record(self, source_uuid: str) -> None:
        """Remove the record that this source server's transactions conflict with those stored in the relay, so that the
        relay may replicate from the server again.
        """
        self._records.pop(source_uuid, None)
