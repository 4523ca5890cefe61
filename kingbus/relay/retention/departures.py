"""Describes a replica's disconnect: which binlog file it had reached, and whether it got an error that stops its
replication.
"""

from dataclasses import dataclass
from typing import Final

from kingbus.mysql.protocol.errors import DumpStopReason, MySQLError
from kingbus.relay.retention.connectors import Connector

REFUSAL_BINLOG_PURGED: Final = "purged"
REFUSAL_REPLICA_AHEAD: Final = "ahead"
REFUSAL_OTHER: Final = "other"
REFUSAL_BEFORE_START: Final = "early"
REPLICA_REFUSAL_REASONS: Final = ("", REFUSAL_BINLOG_PURGED, REFUSAL_REPLICA_AHEAD, REFUSAL_OTHER, REFUSAL_BEFORE_START)
"""The reasons for which a replica was stopped with error 1236, with "" for none. Relay nodes exchange indexes into this
tuple, so only append to it.
"""

_FATAL_BINLOG_ERROR_CODE: Final = 1236
_REFUSAL_BY_DUMP_STOP: Final = {
    DumpStopReason.PURGED: REFUSAL_BINLOG_PURGED,
    DumpStopReason.PURGED_MEANWHILE: REFUSAL_BINLOG_PURGED,
    DumpStopReason.BEFORE_START: REFUSAL_BEFORE_START,
    DumpStopReason.GAP_REACHED: REFUSAL_BINLOG_PURGED,
    DumpStopReason.REPLICA_AHEAD: REFUSAL_REPLICA_AHEAD,
    DumpStopReason.SHARED_NAME: REFUSAL_OTHER,
    DumpStopReason.READER_STOP: REFUSAL_OTHER,
    None: REFUSAL_OTHER,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaDisconnect:
    """Describes how a replica's last binlog stream from this node ended.

    `file` is empty if the replica was sent nothing, and `refusal` is empty unless it got error
    1236. `is_server` says that the replica is a MySQL or MariaDB server, and not another program. For a
    `connector`, the tracker may choose another name than `replica`.
    """

    replica: str
    host: str
    file: str
    disconnected_seconds_ago: float = 0.0
    refusal: str = ""
    is_server: bool = False
    connector: Connector | None = None


def classify_replica_refusal(error: MySQLError) -> str:
    """Return why a replica was stopped with error 1236, as one of `REPLICA_REFUSAL_REASONS`. Return "" for any other
    error, after which the replica reconnects by itself.
    """
    return _REFUSAL_BY_DUMP_STOP[error.stop] if error.code == _FATAL_BINLOG_ERROR_CODE else ""
