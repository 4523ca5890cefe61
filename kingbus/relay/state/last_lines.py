"""Trims the audit log and the cluster's event journal to their newest lines.

Each list keeps as many of its newest lines as fit its size limits. A node that joined later, and got the earlier lines
from a Raft snapshot, therefore ends up with the same lines as the other nodes.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from kingbus.base.pb.command_pb2 import AuditLine, JournalLine


@dataclass(frozen=True, slots=True, kw_only=True)
class LogSizeLimits:
    """The size limits of the audit log or of the cluster's event journal. `bytes_max` limits the total size of all
    lines, because every saved copy of the relay state contains all lines.
    """

    lines_max: int
    line_bytes_max: int
    bytes_max: int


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
