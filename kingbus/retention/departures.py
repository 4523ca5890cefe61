"""Describes how a replica's dump ended: in which file, and whether with an error that stops the
replica.
"""

from dataclasses import dataclass
from typing import Final

from kingbus.mysql.errors import DumpStop, MySQLError

PURGED: Final = "purged"
AHEAD: Final = "ahead"
OTHER: Final = "other"
REFUSALS: Final = ("", PURGED, AHEAD, OTHER)
"""The reasons for refusing a replica. Members exchange indexes into this tuple, so only append to
it.
"""

_FATAL: Final = 1236
_REFUSAL_OF: Final = {
    DumpStop.PURGED: PURGED,
    DumpStop.PURGED_MEANWHILE: PURGED,
    DumpStop.GAP_REACHED: PURGED,
    DumpStop.REPLICA_AHEAD: AHEAD,
    None: OTHER,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Departure:
    """Describes how a replica's last binlog stream from this node ended.

    `file` is empty if the replica was sent nothing, and `refusal` is empty unless it got error
    1236. `is_server` says that the replica is a MySQL or MariaDB server, and not another program.
    """

    replica: str
    host: str
    file: str
    seconds_ago: float = 0.0
    refusal: str = ""
    is_server: bool = False


def refusal_of(error: MySQLError) -> str:
    """Classify an error 1236, which stops a replica permanently, as one of REFUSALS. Other errors
    give "".
    """
    return _REFUSAL_OF[error.stop] if error.code == _FATAL else ""
