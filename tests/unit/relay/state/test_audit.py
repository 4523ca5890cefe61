"""The replicated audit: which lines are held, and by whom."""

import pytest

from kingbus.base.pb.command_pb2 import AuditLine, AuditLines, Command
from kingbus.relay.state import last_lines
from kingbus.relay.state.relay_state import RelayState


def added(state: RelayState, number: int, *, text: str = "") -> str:
    """Why a line was not added, or ""."""
    lines = AuditLines(lines=[AuditLine(time=number, who="ana", action=text)])
    return state.apply(state.index + 1, Command(audit=lines)).reason


def test_audit_log_keeps_the_newest_lines_within_count_and_byte_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """At most so many, of so many bytes together; one that is too long is refused."""
    monkeypatch.setattr(last_lines, "LINES_MAX", 5)
    monkeypatch.setattr(last_lines, "BYTES_MAX", 200)
    state = RelayState()
    for number in range(1, 9):
        assert not added(state, number)
    assert [line.time for line in state.audit] == [4, 5, 6, 7, 8]
    assert [line.index for line in state.audit] == [4, 5, 6, 7, 8]
    assert not added(state, 9, text="x" * 175)
    assert [line.time for line in state.audit] == [8, 9]
    assert "longer than" in added(state, 10, text="x" * last_lines.AUDIT_LINE_BYTES_MAX)
    again = RelayState.from_record(state.to_record())
    assert again.audit == state.audit


def test_audit_lines_do_not_affect_the_state_digest() -> None:
    """Who began later may have fewer lines for a while."""
    one, other = RelayState(), RelayState()
    added(one, 1)
    other.skip_log_entry(1)
    assert one.digest() == other.digest()
