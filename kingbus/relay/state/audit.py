"""Keeps the newest lines of the audit log, which records who changed the cluster's configuration, in the state that
Raft replicates to every node.
"""

from typing import TYPE_CHECKING, Final

from kingbus.base.pb.command_pb2 import AuditLines
from kingbus.relay.state.last_lines import LogSizeLimits, append_lines_dropping_oldest, has_oversized_line

if TYPE_CHECKING:
    from kingbus.relay.state.contents import RelayStateData

LINES_MAX: Final = 1000
AUDIT_LINE_BYTES_MAX: Final = 8 << 10
BYTES_MAX: Final = 256 << 10


def append_audit_lines(state: RelayStateData, added: AuditLines) -> str:
    """Append lines to the replicated audit log, and drop the oldest lines that exceed the log's size limits.

    Returns "" on success. If a line is too long, nothing is appended and the reason is returned.
    """
    limits = LogSizeLimits(lines_max=LINES_MAX, line_bytes_max=AUDIT_LINE_BYTES_MAX, bytes_max=BYTES_MAX)
    if has_oversized_line(added.lines, limits):
        return f"an audit line is longer than {AUDIT_LINE_BYTES_MAX} bytes"
    state.audit = append_lines_dropping_oldest(state.audit, added.lines, state.index, limits)
    return ""
