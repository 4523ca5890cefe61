"""Keeps the newest lines of two lists in the state that Raft replicates to every node: the audit log, which records who
changed the cluster's configuration, and the event journal, the cluster's history of notable events.

Each list keeps as many of its newest lines as fit its size limits. A node that joined later, and got the earlier lines
from a Raft snapshot, therefore ends up with the same lines as the other nodes.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from kingbus.base.pb.command_pb2 import AuditLine, AuditLines, JournalLine, JournalLines

if TYPE_CHECKING:
    from kingbus.relay.state.contents import RelayStateData


LINES_MAX: Final = 1000
AUDIT_LINE_BYTES_MAX: Final = 8 << 10
BYTES_MAX: Final = 256 << 10

JOURNAL_LINES_MAX: Final = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class LogSizeLimits:
    """The size limits of the audit log or of the cluster's event journal. `bytes_max` limits the total size of all
    lines, because every saved copy of the relay state contains all lines.
    """

    lines_max: int
    line_bytes_max: int
    bytes_max: int


JOURNAL_SIZE_LIMITS: Final = LogSizeLimits(lines_max=JOURNAL_LINES_MAX, line_bytes_max=2 << 10, bytes_max=128 << 10)


def has_oversized_line[LogLineT: (AuditLine, JournalLine)](lines: Iterable[LogLineT], limits: LogSizeLimits) -> bool:
    """Return whether any line is longer than `limits.line_bytes_max`."""
    return any(line.ByteSize() > limits.line_bytes_max for line in lines)


def append_lines_dropping_oldest[LogLineT: (AuditLine, JournalLine)](
    held: Sequence[LogLineT], added: Iterable[LogLineT], index: int, limits: LogSizeLimits
) -> Sequence[LogLineT]:
    """Append the audit or journal lines `added` to the existing lines `held`, and return the newest lines that fit
    `limits`. Each added line is stamped with the Raft log index `index`.
    """
    lines = list(held)
    for line in added:
        kept = type(line)()
        kept.CopyFrom(line)
        kept.index = index
        lines.append(kept)
    room = limits.bytes_max
    count = 0
    for line in reversed(lines[-limits.lines_max :]):
        room -= line.ByteSize()
        if room < 0:
            break
        count += 1
    return tuple(lines[len(lines) - count :])


def select_lines_up_to_index[LogLineT: (AuditLine, JournalLine)](
    lines: Iterable[LogLineT], index: int
) -> list[LogLineT]:
    """Return the audit or journal lines that were added by Raft log entries up to and including entry `index`."""
    return [line for line in lines if line.index <= index]


def append_audit_lines(state: RelayStateData, added: AuditLines) -> str:
    """Append lines to the replicated audit log, and drop the oldest lines that exceed the log's size limits.

    Returns "" on success. If a line is too long, nothing is appended and the reason is returned.
    """
    limits = LogSizeLimits(lines_max=LINES_MAX, line_bytes_max=AUDIT_LINE_BYTES_MAX, bytes_max=BYTES_MAX)
    if has_oversized_line(added.lines, limits):
        return f"an audit line is longer than {AUDIT_LINE_BYTES_MAX} bytes"
    state.audit = append_lines_dropping_oldest(state.audit, added.lines, state.index, limits)
    return ""


def append_journal_lines(state: RelayStateData, added: JournalLines) -> str:
    """Append lines to the cluster's event journal, and drop the oldest lines that exceed the journal's size limits.

    Returns "" on success. If a line is too long, nothing is appended and the reason is returned.
    """
    if has_oversized_line(added.lines, JOURNAL_SIZE_LIMITS):
        return f"a line for the cluster's event journal is longer than {JOURNAL_SIZE_LIMITS.line_bytes_max} bytes"
    state.journal = append_lines_dropping_oldest(state.journal, added.lines, state.index, JOURNAL_SIZE_LIMITS)
    return ""
