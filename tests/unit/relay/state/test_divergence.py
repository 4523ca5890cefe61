"""Differences between a source's history and what was stored from it."""

import pytest

from kingbus.base.pb.command_pb2 import Command, HistoryDiffers
from kingbus.relay.state.divergence import DIVERGENCE_REASON_CHARS_MAX, DivergedSources
from kingbus.relay.state.relay_state import RelayState
from tests.support.relay_logs import UUID_B, gtids, session_command
from tests.support.state.applied_commands import gap, held_whole

A, B = "aaaaaaaa-0000-0000-0000-000000000001", "bbbbbbbb-0000-0000-0000-000000000002"


def differs(uuid: str = A, **more: object) -> Command:
    told = HistoryDiffers(source_uuid=uuid, reason="lost", lost=gtids("a:3").encode())
    told.MergeFrom(HistoryDiffers(**more))  # type: ignore[arg-type]
    return Command(history_differs=told)


def test_events_from_a_diverged_source_are_ignored_until_the_divergence_is_resolved() -> None:
    """The session ends, and the next one of that source is ignored, but not of another source."""
    applied = held_whole()
    assert applied.apply(differs()).is_accepted
    state = applied.state
    assert state.session == 0
    assert state.executed == gtids("a:1-3") and len(state.files) == 1
    assert "differs from what is stored" in applied.apply(session_command()).reason
    assert "differs" in applied.apply(session_command(epoch=9)).reason
    applied.session(epoch=2, uuid=UUID_B)
    assert state.differing.get_divergence(A), "it is remembered while another one is pulled from"

    assert applied.apply(differs(settled=True)).is_accepted
    assert not state.differing
    applied.session(epoch=3)


def test_resolving_a_source_divergence_does_not_append_to_existing_binlogs() -> None:
    """The source has the transactions again, but probably at other positions."""
    applied = held_whole()
    applied.apply(differs())
    applied.apply(differs(settled=True))
    assert applied.state.epoch == 2 and not applied.state.is_newest_file_of_current_source


def test_source_divergence_survives_serialization() -> None:
    """The stored state contains the difference."""
    applied = held_whole()
    applied.apply(differs())
    record = applied.state.to_record()
    again = RelayState.from_record(record, applied.file_rows.values())
    assert again.digest() == applied.state.digest()
    told = again.differing.get_divergence(A.upper())
    assert told is not None and told.reason == "lost"


@pytest.mark.parametrize(
    ("wrong", "words"),
    [
        (differs(A.upper()), "without a server uuid"),
        (Command(history_differs=HistoryDiffers()), "without a server uuid"),
        (differs(reason="x" * (DIVERGENCE_REASON_CHARS_MAX + 1)), "too long"),
        (differs(lost=b"x"), "GTID"),
        (differs(B, settled=True), "no difference is known"),
        (differs(channel=3), "channel 3"),
    ],
)
def test_an_invalid_divergence_report_is_ignored(wrong: Command, words: str) -> None:
    """All nodes ignore it."""
    applied = held_whole()
    changes = applied.apply(wrong)
    assert not changes.is_accepted and words in changes.reason
    assert not applied.state.differing


def test_accepting_a_gap_clears_the_source_divergence_and_requires_a_new_binlog_epoch() -> None:
    """One command does both, so nothing is pulled before replicas with the old rows are cut off."""
    applied = held_whole()
    applied.apply(differs())
    assert applied.apply(gap("a:4-9")).is_accepted
    assert not applied.state.differing
    assert "needs an epoch above" in applied.apply(session_command()).reason
    applied.session(epoch=2)


def test_only_the_first_divergence_report_for_a_source_is_kept() -> None:
    """It names what was lost. A later report would name less, because the source has moved on."""
    sources = DivergedSources()
    first = HistoryDiffers(source_uuid=A, reason="first")
    assert not sources.take(first)
    assert sources.take(HistoryDiffers(source_uuid=A, reason="second")) == "already known"
    assert sources.records() == [first]
