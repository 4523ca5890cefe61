"""A position between two transactions that a point-in-time recovery treats as the end of the
log.
"""

from dataclasses import dataclass

from kingbus.binlog.gtid import GtidSet
from kingbus.pb import command_pb2
from kingbus.pb.record_pb2 import FileRow
from kingbus.relay.served_rows import decode_cached_gtid_set


def last_commit_second(file: FileRow) -> int:
    """Return the time of a binlog file's last transaction according to its row, or 0 if it has
    none.

    As in `recovery.commit_times`, a commit time is capped at the time at which the transaction was
    received.
    """
    return min(file.last_time, file.last_received or file.last_time)


@dataclass(frozen=True, slots=True, kw_only=True)
class LogEnd:
    """The end of the log right after a transaction.

    `ordinal` and `file` (the served name) are those of the file with that transaction, `position`
    is the end of the transaction, and `executed` is the GTID set executed up to there. `time` is
    the transaction's time in seconds; 0 if unknown. `fallen` is as in the relay state; it is not
    stored, because no recovery has such an end.
    """

    ordinal: int
    file: str
    position: int
    executed: GtidSet
    time: int = 0
    fallen: str = ""

    def to_record(self) -> command_pb2.LogEnd:
        """Convert this end to the protobuf message that is stored in the log."""
        return command_pb2.LogEnd(
            file=self.ordinal,
            file_name=self.file,
            position=self.position,
            executed=self.executed.encode(),
            time=self.time,
        )

    @classmethod
    def from_record(cls, record: command_pb2.LogEnd) -> "LogEnd":
        return cls(
            ordinal=record.file,
            file=record.file_name,
            position=record.position,
            executed=decode_cached_gtid_set(record.executed),
            time=record.time,
        )
