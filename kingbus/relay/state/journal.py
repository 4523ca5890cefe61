"""Keeps the newest lines of the cluster's event journal, its history of notable events, in the state that Raft
replicates to every node.
"""

from typing import TYPE_CHECKING, Final

from kingbus.base.pb.command_pb2 import JournalLines
from kingbus.relay.state.last_lines import LogSizeLimits, append_lines_dropping_oldest, has_oversized_line

if TYPE_CHECKING:
    from kingbus.relay.state.contents import RelayStateData

JOURNAL_LINES_MAX: Final = 1000
JOURNAL_SIZE_LIMITS: Final = LogSizeLimits(lines_max=JOURNAL_LINES_MAX, line_bytes_max=2 << 10, bytes_max=128 << 10)


def append_journal_lines(state: RelayStateData, added: JournalLines) -> str:
    """Append lines to the cluster's event journal, and drop the oldest lines that exceed the journal's size limits.

    Returns "" on success. If a line is too long, nothing is appended and the reason is returned.
    """
    if has_oversized_line(added.lines, JOURNAL_SIZE_LIMITS):
        return f"a line for the cluster's event journal is longer than {JOURNAL_SIZE_LIMITS.line_bytes_max} bytes"
    state.journal = append_lines_dropping_oldest(state.journal, added.lines, state.index, JOURNAL_SIZE_LIMITS)
    return ""
