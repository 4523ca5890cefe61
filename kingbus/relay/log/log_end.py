"""Defines `BinlogStopPosition`, the binlog position between two transactions at which a point-in-time
recovery stops.
"""

from dataclasses import dataclass

from kingbus.base.pb import command_pb2
from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.log.served_rows import decode_cached_gtid_set


def get_last_commit_timestamp(file: FileRow) -> int:
    """Return the commit time in seconds of a binlog file's last transaction, from the file's metadata, or 0 if the file
    has no transaction.

    The time is capped at the moment when the relay received the transaction, in case the source's clock is ahead.
    """
    return min(file.last_time, file.last_received or file.last_time)


@dataclass(frozen=True, slots=True, kw_only=True)
class BinlogStopPosition:
    """A point in the binlog right after a transaction, such as the point at which a point-in-time recovery stops.

    `ordinal` is the number of the binlog file with that transaction, and `file` is the name under which the relay
    serves it. `position` is the end of the transaction, and `executed` is the GTID set up to there. `time` is the
    transaction's time in seconds, or 0 if unknown. `fallen` has the last GTIDs of MariaDB domains whose sequence
    numbers have gone backwards; it is not stored, because no recovery ends at such a point.
    """

    ordinal: int
    file: str
    position: int
    executed: GtidSet
    time: int = 0
    fallen: str = ""

    def to_record(self) -> command_pb2.LogEnd:
        """Convert this end point of a recovery to the protobuf message in which the Raft log stores it."""
        return command_pb2.LogEnd(
            file=self.ordinal,
            file_name=self.file,
            position=self.position,
            executed=self.executed.encode(),
            time=self.time,
        )

    @classmethod
    def from_protobuf(cls, record: command_pb2.LogEnd) -> BinlogStopPosition:
        return cls(
            ordinal=record.file,
            file=record.file_name,
            position=record.position,
            executed=decode_cached_gtid_set(record.executed),
            time=record.time,
        )
