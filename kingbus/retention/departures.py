"""How the dump of a replica ended: where it was, and whether it was refused for good."""

from dataclasses import dataclass
from typing import Final

from kingbus.mysql.errors import DumpStop, MySQLError

PURGED: Final = "purged"
AHEAD: Final = "ahead"
OTHER: Final = "other"
REFUSALS: Final = ("", PURGED, AHEAD, OTHER)
"""Members exchange the positions in this list, so it may only grow at its end."""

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
    """The end of a replica's last dump on this node.

    `file` is empty if it was sent nothing, `refusal` unless it got error 1236. One that `is_server`
    is a MySQL or MariaDB server, and no other program.
    """

    replica: str
    host: str
    file: str
    seconds_ago: float = 0.0
    refusal: str = ""
    is_server: bool = False


def refusal_of(error: MySQLError) -> str:
    """Why this error stops a replica for good; empty if it does not."""
    return _REFUSAL_OF[error.stop] if error.code == _FATAL else ""
