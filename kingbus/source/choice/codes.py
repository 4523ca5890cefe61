"""The codes of the decision on a server. The API shows their values, so these cannot change."""

from enum import StrEnum

from kingbus.state import choice


class Code(StrEnum):
    """One for each row of `decision.ROWS`, which says what it means.

    The code of a change is stored as the reason of the choice.
    """

    UNREACHABLE = "unreachable"
    REFUSED = "refused"
    UNFIT = "unfit"
    CUT_OFF = "cut-off"
    OTHER_SERVER = "other-server"
    LOOP = "loop"
    SECOND_WRITER = "second-writer"
    STRANDED = "stranded"
    FILTERED = "filtered"
    AHEAD = "ahead"
    RETIRED = "retired"
    STANDBY = "standby"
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
    ABANDONED = "abandoned"
    UNPROVEN = "unproven"
    PEER = choice.PEER
    MOVED = choice.MOVED
    PROMOTED = choice.PROMOTED
    FAILOVER = choice.FAILOVER
    SOURCE = "source"
