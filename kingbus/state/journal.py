"""The newest lines of the cluster's journal of events, which every member holds."""

from typing import TYPE_CHECKING, Final

from kingbus.pb.command_pb2 import JournalLines
from kingbus.state.last_lines import Limits, append_within_limits, is_too_long

if TYPE_CHECKING:
    from kingbus.state.contents import RelayContents

LINES_MAX: Final = 1000
LIMITS: Final = Limits(lines_max=LINES_MAX, line_bytes_max=2 << 10, bytes_max=128 << 10)


def apply_journal(state: "RelayContents", added: JournalLines) -> str:
    """Append lines to the journal and drop the oldest. Returns why the command is ignored, or
    "".
    """
    if is_too_long(added.lines, LIMITS):
        return f"a journal line is longer than {LIMITS.line_bytes_max} bytes"
    state.journal = append_within_limits(state.journal, added.lines, state.index, LIMITS)
    return ""
