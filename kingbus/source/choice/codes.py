"""The reason codes for why the relay does or does not replicate from a database server. The admin API exposes the
values, so they must not change.
"""

from enum import StrEnum
from typing import Final

from kingbus.state import choice

UNLISTED_CODE: Final = "unlisted"
"""The result code for a candidate whose transactions from before `gtid_mode=ON` have not all been listed yet."""


class SourceDecisionCode(StrEnum):
    """The reason why the relay does or does not replicate from a database server.
    `DECISION_TABLE_ROWS` in the module `decision` explains each code.

    When the relay switches to another source, the code is stored as the reason for the switch.
    """

    UNREACHABLE = "unreachable"
    REFUSED = "refused"
    UNFIT = "unfit"
    CUT_OFF = "cut-off"
    LOOP = "loop"
    SECOND_WRITER = "second-writer"
    STRANDED = "stranded"
    FILTERED = "filtered"
    AHEAD = "ahead"
    RETIRED = "retired"
    STANDBY = "standby"
    OTHER_SERVER = "other-server"
    NO_PLACE = "no-place"
    ON_RECORD = "on-record"
    GAP = "gap"
    ERRANT = "errant"
    ELSEWHERE = "elsewhere"
    UNDRAINED = "undrained"
    STRAY = "stray"
    LAGGING = "lagging"
    UNCOMPARED = "uncompared"
    LOST = "lost"
    DIFFERS = "differs"
    LACKS_WAIVED = "lacks-waived"
    ABANDONED = "abandoned"
    UNPROVEN = "unproven"
    PEER = choice.REASON_EQUIVALENT_PEER
    MOVED = choice.REASON_ADDRESS_REASSIGNED
    PROMOTED = choice.REASON_SERVER_PROMOTED
    FAILOVER = choice.REASON_FAILOVER
    SOURCE = "source"
