"""Defines the answers to a reader's offset: where its dump starts, or why it must wait. The refusal of a reader that
stands before the relay's start tells it to catch up at the source. This module does no I/O.
"""

from dataclasses import dataclass

from kingbus.base.pb.record_pb2 import FileRow
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol import errors
from kingbus.mysql.protocol.errors import MySQLError
from kingbus.relay.log.served_rows import ReadOnlyChannelState
from kingbus.relay.replicas.dump.namesakes import Announcement, RivalOffset
from kingbus.relay.replicas.dump.request import DumpRefusedError


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitForFirstFile:
    """The result for a connecting replica that must wait, because the relay has not received any binlog file yet, or
    only the head of its first.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaAheadOfRelay:
    """The result for a connecting replica that has transactions which this relay node lacks. The caller sends the error
    `refusal` only after checking that the node is not merely lagging.
    """

    refusal: DumpRefusedError
    extra: GtidSet | None = None
    """The GTIDs that the connecting replica has and this relay node lacks, or None if the replica uses file and
    position.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class DumpStartPosition:
    """The binlog file and position from which events are sent to a connecting replica."""

    file: FileRow
    position: int
    gap_corrected_position: int = 0
    """An alternative start position, or 0, which is used if no event starts at `position`. A replica that computes its
    position from event lengths reports too low a position after a part of the file that the relay never received; see
    `position_start`.
    """
    unknown_domains: frozenset[int] = frozenset()
    """The replication domains in a MariaDB replica's GTID position for which the relay has no transactions yet."""
    domains_after_gap: frozenset[int] = frozenset()
    """The domains in which a MariaDB replica's GTID is the last one of a gap, and nothing is to be skipped."""
    replaces_announced_file: bool = False
    """Whether the replica asked for the start of a file that never came, in whose place `file` continues the log."""
    refusal: DumpRefusedError | None = None
    """An error to send right after the opening ROTATE and FORMAT_DESCRIPTION events; see `refuse_start`."""
    completed_gtids: GtidSet | None = None
    """All that a connector has, if that is more than the GTID set in its request."""
    rivals: tuple[RivalOffset, ...] = ()
    """Other files that the reader may mean."""
    announcement: Announcement | None = None
    """A former source's file that the reader may mean, although it never came."""


def explain_early_offset(error: MySQLError, state: ReadOnlyChannelState) -> MySQLError:
    """Extend `error`, which refuses an offset before the oldest file, if the relay has left older files at its source.

    A relay that began at `earliest` has not: the source had purged them.
    """
    config, first = state.source_config, state.files[0] if state.files else None
    if config is None or config.start_from in {"", "earliest"}:
        return error
    if first is not None and (first.ordinal != 1 or first.cut_position):
        return error
    return errors.before_start_error(error)


def explain_early_file(error: MySQLError, name: str, state: ReadOnlyChannelState) -> MySQLError:
    """Do the same for `error`, which refuses the unknown file `name`, if that precedes the oldest file."""
    stem, _, number = name.rpartition(".")
    first_stem, _, first_number = (state.files[0].name if state.files else "").rpartition(".")
    is_numbered = number.isascii() and number.isdigit()
    if stem == first_stem and is_numbered and (len(number), number) < (len(first_number), first_number):
        return explain_early_offset(error, state)
    return error
