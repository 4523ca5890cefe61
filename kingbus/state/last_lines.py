"""Keeps only the newest lines of the audit log and of the journal.

Each list is the longest run of newest lines that fits its limits. So a node whose log starts later,
and which got the earlier lines from a snapshot, ends up with the same lines as the other nodes.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TypeVar

from kingbus.pb.command_pb2 import AuditLine, JournalLine

L = TypeVar("L", AuditLine, JournalLine)


@dataclass(frozen=True, slots=True, kw_only=True)
class LineSizeLimits:
    """The size limits of the audit log or the journal. `bytes_max` is for all lines, which every
    checkpoint contains.
    """

    lines_max: int
    line_bytes_max: int
    bytes_max: int


def has_oversized_line(lines: Iterable[L], limits: LineSizeLimits) -> bool:
    """Return whether any line is longer than `limits.line_bytes_max`."""
    return any(line.ByteSize() > limits.line_bytes_max for line in lines)


def append_within_limits(
    held: Sequence[L], added: Iterable[L], index: int, limits: LineSizeLimits
) -> Sequence[L]:
    """Append the lines of the log entry `index` to `held`, and return the newest lines that fit the
    limits.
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


def until(lines: Iterable[L], index: int) -> list[L]:
    """Return the lines that were added by log entries up to and including `index`."""
    return [line for line in lines if line.index <= index]
