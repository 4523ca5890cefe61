"""The reason codes for why the relay does or does not replicate from a database server. The admin API exposes the
values, so they must not change.
"""

from enum import StrEnum
from typing import Final, Literal, Self, TypeAlias

from kingbus.base.problems import ProblemCode
from kingbus.relay.state import choice

UNLISTED_CODE: Final = "unlisted"
"""The result code for a candidate whose transactions from before `gtid_mode=ON` have not all been listed yet."""

SourceDecisionAction: TypeAlias = Literal["continue", "change", "wait", "stop"]
"""What the relay does about a database server: `continue` replicating from it, `change` the source to it, `wait` for a
condition that may clear by itself, or `stop` until an operator acts.
"""


class SourceDecisionCode(StrEnum):
    """Every reason for which the relay does or does not replicate from a database server, in order of precedence. The
    table in docs/reference/source-decision.md is generated from these rows.

    When the relay switches to another source, the code is stored as the reason for the switch.
    """

    action: SourceDecisionAction
    description: str
    """Completes the sentence "The server ..."."""
    problem: str
    """If the code means that a server's transactions have diverged from the relay's, the problem code shown by
    `kingbus status` (see `ProblemCode`).

    `lost` and `differs` share the code of `on-record`, because they turn into `on-record` once the divergence is
    stored. `elsewhere` has none because it only makes a failover command fail.
    """

    def __new__(cls, value: str, action: SourceDecisionAction, description: str, problem: str = "") -> Self:
        code = str.__new__(cls, value)
        code._value_, code.action, code.description, code.problem = value, action, description, problem
        return code

    UNREACHABLE = "unreachable", "wait", "does not answer"
    REFUSED = (
        "refused",
        "stop",
        "refuses the login or the replication privilege, or cannot work with the relay's configuration",
    )
    UNFIT = (
        "unfit",
        "stop",
        "has the wrong flavor (MySQL or MariaDB), no binary log, no GTIDs, or the relay's own server id or UUID",
    )
    CUT_OFF = "cut-off", "wait", "is currently not an active member of its replication group or Galera cluster"
    LOOP = "loop", "wait", "is the source, but now replicates from the relay, which would form a loop"
    SECOND_WRITER = (
        "second-writer",
        "stop",
        "is not the source, but is writable and has committed transactions that the relay will not get",
        ProblemCode.SECOND_WRITER,
    )
    STRANDED = (
        "stranded",
        "stop",
        "is a read-only former source, and has transactions that the relay will not get",
        ProblemCode.STRANDED,
    )
    FILTERED = (
        "filtered",
        "stop",
        "has replicated only some tables (`--tables`), and `kingbus source reseeded UUID` has not been run for it",
    )
    AHEAD = (
        "ahead",
        "stop",
        "receives transactions that the relay's read-only source does not receive",
        ProblemCode.AHEAD,
    )
    RETIRED = "retired", "wait", "is a former source, and shows no sign of having been promoted again"
    STANDBY = "standby", "wait", "has no claim"
    OTHER_SERVER = (
        "other-server",
        "wait",
        "does not continue the log of a relay without GTIDs, which has not found its place there yet",
    )
    NO_PLACE = (
        "no-place",
        "stop",
        "has no proven place for a relay without GTIDs, or has earlier changes that need a decision",
    )
    ON_RECORD = (
        "on-record",
        "stop",
        "was found earlier to have transactions that diverge from the relay's",
        ProblemCode.HISTORY_DIFFERS,
    )
    GAP = "gap", "stop", "has purged binlog files with transactions that the relay lacks", ProblemCode.GAP
    ERRANT = (
        "errant",
        "stop",
        "would become the new source, but has errant transactions, purged or other than harmless",
        ProblemCode.ERRANT,
    )
    ELSEWHERE = (
        "elsewhere",
        "stop",
        "lacks transactions of the unreachable old source that another configured server has",
    )
    UNDRAINED = (
        "undrained",
        "wait",
        "would replace a running source that has unrelayed transactions or still takes writes",
    )
    STRAY = (
        "stray",
        "stop",
        "lacks transactions that the relay has, and will not get them because it is promoted or has skipped them",
        ProblemCode.STRAY,
    )
    LAGGING = "lagging", "wait", "lacks transactions that the relay has, but may still catch up"
    UNCOMPARED = "uncompared", "wait", "has not yet sent its last transactions for comparison with the relay's"
    LOST = (
        "lost",
        "stop",
        "has lost transactions that it wrote itself, or has reused the GTID numbers of missing ones",
        ProblemCode.HISTORY_DIFFERS,
    )
    DIFFERS = (
        "differs",
        "stop",
        "has other transactions, or empty ones, under GTIDs that the relay has stored or waived",
        ProblemCode.HISTORY_DIFFERS,
    )
    LACKS_WAIVED = (
        "lacks-waived",
        "stop",
        "lacks waived GTIDs of its own, so that it would use them again",
        ProblemCode.HISTORY_DIFFERS,
    )
    ABANDONED = (
        "abandoned",
        "stop",
        "still has a transaction that was accepted as lost, whose GTID the replicas have with other content",
        ProblemCode.ABANDONED,
    )
    UNPROVEN = (
        "unproven",
        "stop",
        (
            "refuses to send a transaction that must be compared with the relay's copy, has other columns in it, or "
            "has changes from before `gtid_mode=ON`"
        ),
        ProblemCode.UNPROVEN,
    )
    PEER = (
        choice.REASON_EQUIVALENT_PEER,
        "change",
        "is equivalent to the source, for example a member of the same replication group",
    )
    MOVED = (
        choice.REASON_ADDRESS_REASSIGNED,
        "change",
        "now answers at the source's address, in place of the previous server",
    )
    PROMOTED = choice.REASON_SERVER_PROMOTED, "change", "has been promoted to primary in place of the source"
    FAILOVER = choice.REASON_FAILOVER, "change", "is named by an operator as the failover target"
    SOURCE = "source", "continue", "is the source"
