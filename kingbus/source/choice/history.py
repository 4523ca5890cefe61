"""Builds the record of a server whose history differs from the relay's, and the advice for the
operator. This module does no I/O.
"""

from enum import StrEnum
from typing import Final

from kingbus.binlog.gtid import GtidSet
from kingbus.health.released_texts import derive_divergence_kind
from kingbus.pb.command_pb2 import HistoryDiffers, ReceiverSession
from kingbus.problems import Problem
from kingbus.servers.errors import MissingTransactionsError
from kingbus.servers.server_info import SourceInfo, is_current_source
from kingbus.source.choice.flavors.server_sets import COMPARED_TRANSACTIONS_MAX, Gtid
from kingbus.state.choice import select_gtids_written_by
from kingbus.state.divergence import REASON_CHARS_MAX
from kingbus.texts import without_backticks

HISTORY_DIFFERS_PROBLEM_CODE: Final = "history-differs"
"""The problem code in `health.table` for a server whose history differs from the relay's."""


class Difference(StrEnum):
    """How a server's history differs. The values are stored, as `HistoryDiffers.kind`."""

    LOST = "lost"
    PASSED = "passed"
    REPLACED = "replaced"
    EMPTIED = "emptied"
    WITHOUT_GTIDS = "without-gtids"


_DIVERGENCE_MESSAGES: Final = {
    Difference.LOST: "no longer has transactions that the relay received from it: {}",
    Difference.PASSED: "has written other transactions in place of some that the relay has: {}",
    Difference.REPLACED: "has other transactions than the relay received under the GTIDs {}",
    Difference.EMPTIED: "has empty transactions in place of some that the relay has: {}",
    Difference.WITHOUT_GTIDS: "has written transactions without GTIDs, which replicas cannot get",
}
"""The message for each kind of difference. The wording must stay, because a leader of log version
11 or before tells the kinds apart by it.
"""


class HistoryDiffersError(MissingTransactionsError):
    """The source's history differs from what the relay stored of it; an operator has to decide."""

    def __init__(self, differs: HistoryDiffers) -> None:
        super().__init__(
            differs.reason, hint=without_backticks(describe_divergence_remedies(differs))
        )
        self.differs = differs


def get_divergence_kind(differs: HistoryDiffers) -> str:
    """Return the record's kind: a `Difference`, or a kind from a later version. For older records
    without a kind, derive it from the reason.
    """
    return differs.kind or derive_divergence_kind(differs.reason)


def describe_divergence_remedies(differs: HistoryDiffers) -> str:
    """Return the operator's options for a server whose history differs, with the commands in
    backticks.
    """
    if get_divergence_kind(differs) == Difference.WITHOUT_GTIDS:
        return (
            "Its gtid_mode was not ON. Nothing is pulled from it until you decide. To go on, set "
            "gtid_mode=ON there, purge its binary logs from before, rebuild every replica from it, "
            "and: `kingbus source start`"
        )
    lost = decode_lost_gtids(differs) or "SET"
    other = (
        "Nothing is pulled from it until you decide. Go on with a server that has what the relay "
        "has, such as a replica of the relay: `kingbus source failover --to HOST:PORT`."
    )
    keep = (
        "Or keep what the source has now, once it has written more than the relay has, and rebuild "
        f"every replica from it: `kingbus source accept-gap {lost}`"
    )
    if only_lacks_transactions(differs):
        return (
            f"It took over without having received everything. {other} Or see what they changed, "
            f"and leave that on the replicas: `kingbus source give-up {lost}`. {keep}"
        )
    return (
        "An older copy of the source was put back, its binary log was reset, its end was lost, or "
        f"it took over from another source without having received everything. {other} Or, once "
        f"the source has restored all of it unchanged: `kingbus source start`. {keep}"
    )


def divergence_to_problem(differs: HistoryDiffers) -> Problem:
    """Convert a recorded difference of histories to the problem that `kingbus status` shows."""
    return Problem(
        code=HISTORY_DIFFERS_PROBLEM_CODE,
        subject=differs.source_address,
        text=differs.reason,
        action=describe_divergence_remedies(differs),
    )


def only_lacks_transactions(differs: HistoryDiffers) -> bool:
    """Return whether the server merely lacks the recorded transactions, and has no other
    transactions under their GTIDs.
    """
    lacks = get_divergence_kind(differs) in {Difference.PASSED, Difference.EMPTIED}
    return lacks and not select_gtids_written_by(differs.source_uuid, decode_lost_gtids(differs))


def decode_lost_gtids(differs: HistoryDiffers) -> GtidSet:
    """Return the GTIDs of the transactions that the record says were lost. The set is empty if they
    had no GTIDs.
    """
    return GtidSet.decode(differs.lost) if differs.lost else GtidSet()


def differing(info: SourceInfo, kind: Difference, lost: GtidSet) -> HistoryDiffers:
    """Build the Raft log record which says that a server and the relay disagree about the
    transactions with the GTIDs in `lost`.
    """
    return HistoryDiffers(
        source_uuid=info.server_uuid.lower(),
        source_address=info.address,
        kind=kind.value,
        reason=f"{info.address} {_DIVERGENCE_MESSAGES[kind].format(lost)}"[:REASON_CHARS_MAX],
        lost=lost.encode() if lost else b"",
    )


def build_lost_gtids_record(
    info: SourceInfo, lost: GtidSet, known: ReceiverSession | None
) -> HistoryDiffers:
    """Build the log record which says that a server lacks the transactions `lost` and can never get
    them.
    """
    return differing(
        info, Difference.LOST if is_current_source(info, known) else Difference.PASSED, lost
    )


def boundary_gtids(lost: GtidSet) -> list[Gtid]:
    """Select the transactions to compare for a lost set: the first and last of each range, and the
    transaction before each range.
    """
    found = []
    for uuid, tag, first, last in lost.runs():
        found += [(uuid, tag, number) for number in sorted({first - 1, first, last}) if number]
    return found[:COMPARED_TRANSACTIONS_MAX]
