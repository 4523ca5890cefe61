"""Builds the Raft log record and the operator's advice for a database server whose transactions have diverged from
those stored in the relay. This module does no I/O.
"""

from enum import StrEnum
from typing import Final

from kingbus.base.gtid_texts import split_into_arguments
from kingbus.base.pb.command_pb2 import HistoryDiffers, ReceiverSession
from kingbus.base.problems import Effect, Problem, ProblemCode
from kingbus.base.texts import remove_backticks
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import MissingTransactionsError
from kingbus.mysql.servers.server_info import SourceInfo, is_current_source
from kingbus.relay.source.choice.flavors.server_sets import COMPARED_TRANSACTIONS_MAX, Gtid
from kingbus.relay.state.choice import decode_optional_gtid_set, encode_optional_gtid_set, select_gtids_written_by
from kingbus.relay.state.divergence import DIVERGENCE_REASON_CHARS_MAX
from kingbus.relay.state.old_records import derive_divergence_kind


class DivergenceKind(StrEnum):
    """The way in which a database server's transactions differ from the relay's, for example lost or replaced. The
    values are stored in the Raft log as `HistoryDiffers.kind`.
    """

    LOST = "lost"
    PASSED = "passed"
    REPLACED = "replaced"
    EMPTIED = "emptied"
    WITHOUT_GTIDS = "without-gtids"


_DIVERGENCE_MESSAGES: Final = {
    DivergenceKind.LOST: "no longer has transactions that the relay received from it: {}",
    DivergenceKind.PASSED: "has written other transactions in place of some that the relay has: {}",
    DivergenceKind.REPLACED: "has other transactions than the relay received under the GTIDs {}",
    DivergenceKind.EMPTIED: "has empty transactions in place of some that the relay has: {}",
    DivergenceKind.WITHOUT_GTIDS: "has written transactions without GTIDs, which replicas cannot get",
}
"""The message for each way in which a server's transactions can differ from the relay's."""


class SourceHistoryDivergedError(MissingTransactionsError):
    """Raised when the source has lost or replaced transactions that the relay has already stored.
    Replication stays stopped until an operator decides how to continue.
    """

    def __init__(self, differs: HistoryDiffers, *, is_managed: bool = False) -> None:
        remedies = describe_divergence_remedies(differs, is_managed=is_managed)
        super().__init__(differs.reason, hint=remove_backticks(remedies))
        self.differs = differs


def get_divergence_kind(differs: HistoryDiffers) -> str:
    """Return the kind of a recorded divergence between a server and the relay: a `DivergenceKind` value, or an unknown
    value written by a newer kingbus. Old records have no kind, so it is derived from their message.
    """
    return differs.kind or derive_divergence_kind(differs.reason)


def get_remedies_effect(differs: HistoryDiffers) -> Effect:
    """Return the effect of the commands in `describe_divergence_remedies`."""
    return Effect.NONE if get_divergence_kind(differs) == DivergenceKind.WITHOUT_GTIDS else Effect.CHANGES_ROLE


def describe_divergence_remedies(differs: HistoryDiffers, *, is_managed: bool = False) -> str:
    """Return advice for the operator when a server has lost or replaced transactions that the relay has stored, such as
    failing over to another server. Commands are in backticks.
    """
    if get_divergence_kind(differs) == DivergenceKind.WITHOUT_GTIDS:
        way = (
            "in its provider's parameters, wait until the provider has removed the binary logs from before that"
            if is_managed
            else "there, purge its older binary logs"
        )
        return (
            "The source's gtid_mode was not ON. Nothing is pulled from it until you decide. To go on, set gtid_mode=ON "
            f"{way}, rebuild every replica from it, give every connector a new snapshot, "
            "and run: `kingbus source start`"
        )
    lost = decode_diverged_gtids(differs) or "SET"
    other = (
        "Nothing is pulled from it until you decide. Go on with a server that has what the relay "
        "has, such as a replica of the relay: `kingbus source failover --to HOST:PORT`."
    )
    keep = (
        "Only to give those transactions up for good, even confirmed ones, keep what the source has now, once it has "
        "written more than the relay has, and rebuild every replica from it: "
        f"`kingbus source accept-gap {split_into_arguments(lost)}`"
    )
    if only_lacks_other_servers_writes(differs):
        return (
            f"The server took over as the source without having received all transactions. {other} Or see what the "
            "missing transactions changed, and keep that only on the replicas: "
            f"`kingbus source give-up {split_into_arguments(lost)}`. {keep}"
        )
    return (
        "An older copy of the source was put back, its binary log was reset or lost its end, or it took over from "
        f"another source without having received all transactions. {other} Or, once the source has restored what it "
        f"lost, all of it unchanged: `kingbus source start`. {keep}"
    )


def divergence_to_problem(differs: HistoryDiffers, *, is_managed: bool = False) -> Problem:
    """Convert the stored record that a server's transactions have diverged from the relay's into a problem for
    `kingbus status`, with advice.
    """
    return Problem(
        code=ProblemCode.HISTORY_DIFFERS,
        subject=differs.source_address,
        text=differs.reason,
        action=describe_divergence_remedies(differs, is_managed=is_managed),
        effect=get_remedies_effect(differs),
    )


def only_lacks_other_servers_writes(differs: HistoryDiffers) -> bool:
    """Return whether a diverged server only missed transactions that another server wrote, so that an operator can give
    them up. The result is False if the server lost its own transactions or has different ones under the same GTIDs.
    """
    lacks = get_divergence_kind(differs) in {DivergenceKind.PASSED, DivergenceKind.EMPTIED}
    return lacks and not select_gtids_written_by(differs.source_uuid, decode_diverged_gtids(differs))


def decode_diverged_gtids(differs: HistoryDiffers) -> GtidSet:
    """Return the GTIDs about which a database server and the relay disagree, from the stored record of their
    divergence. The set is empty if the transactions had no GTIDs.
    """
    return decode_optional_gtid_set(differs.lost)


def differing(info: SourceInfo, kind: DivergenceKind, lost: GtidSet) -> HistoryDiffers:
    """Build the Raft log record which says that a server and the relay disagree about the transactions with the GTIDs
    in `lost`.
    """
    return HistoryDiffers(
        source_uuid=info.server_uuid.lower(),
        source_address=info.address,
        kind=kind.value,
        reason=f"{info.address} {_DIVERGENCE_MESSAGES[kind].format(lost)}"[:DIVERGENCE_REASON_CHARS_MAX],
        lost=encode_optional_gtid_set(lost),
    )


def build_reused_waived_record(info: SourceInfo, reused: GtidSet) -> HistoryDiffers:
    """Build the Raft log record which says that a server has written new transactions under waived GTIDs."""
    record = differing(info, DivergenceKind.REPLACED, reused)
    reason = f"{info.address} has written new transactions under waived GTIDs, so no reader would get them: {reused}"
    record.reason = reason[:DIVERGENCE_REASON_CHARS_MAX]
    return record


def build_lost_gtids_record(info: SourceInfo, lost: GtidSet, known: ReceiverSession | None) -> HistoryDiffers:
    """Build the Raft log record which says that a database server lacks the relay's transactions `lost`, and can never
    get them by replication.
    """
    return differing(info, DivergenceKind.LOST if is_current_source(info, known) else DivergenceKind.PASSED, lost)


def list_interval_boundary_gtids(lost: GtidSet) -> list[Gtid]:
    """Select the GTIDs whose content is compared to check whether a server has the transactions in `lost`: the first
    and last GTID of each interval, and the GTID just before each interval.
    """
    found = []
    for uuid, tag, first, last in lost.runs():
        found += [(uuid, tag, number) for number in sorted({first - 1, first, last}) if number]
    return found[:COMPARED_TRANSACTIONS_MAX]
