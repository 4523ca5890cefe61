"""Decides what the Raft log records about the safety of the source's confirmed commits. This module
does no I/O.

A dead source cannot be queried, and the leader that watched it may be gone too. So a failover reads
in the log whether it would lose commits. The record changes only when that answer changes.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from kingbus.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.problems import Problem
from kingbus.servers.semi_sync import (
    ENABLE_SEMI_SYNC_COMMAND,
    SAFE_TIMEOUT_SECONDS_MIN,
    blocks_commits_at_least,
)
from kingbus.state.promotion import PROMOTION_BEGUN, PROMOTION_CALLING_OFF

UNSAFE_LAG_SECONDS: Final = 5
"""The lag that counts as a known loss of commits without semi-sync. A smaller lag is normal, since
some commits are always in transit.
"""
CRASH_DETECTION_SECONDS: Final = 5.0
"""The time within which a crash of the source is noticed. A shorter gap in contact is no evidence
that the source ran without the relay.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitSafety:
    """Whether confirmed commits are safe in the relay, or else why they are not, as stored in
    `SourceChoice`.

    If neither field is set, nothing is promised and nothing is known to be lost.
    """

    is_safe: bool = False
    unsafe: str = ""

    @classmethod
    def from_source_choice(cls, choice: SourceChoice) -> "CommitSafety":
        return cls(is_safe=choice.is_safe, unsafe=choice.unsafe)


def are_commits_held_back(breach: Problem | None) -> bool:
    """Return whether the semi-sync problem `breach` makes the source's commits hang, as opposed to
    letting the source confirm them without an acknowledgement.
    """
    return breach is not None and breach.code == "commits-wait"


def assess_safety_with_semi_sync(
    before: CommitSafety, *, holds: bool | None, breach: Problem | None, has_caught_up: bool
) -> CommitSafety:
    """After a poll of a semi-sync source, return whether every commit that the source has confirmed
    is in the relay. `before` is the previous answer, and `breach` is the current semi-sync problem,
    if any.

    `holds` says whether commits now wait for the relay's acknowledgement, or is None if that is
    unknown. `has_caught_up` says whether the relay has everything that the source confirmed before
    commits began to wait.
    """
    # If the source's commits hang because acknowledgements do not arrive, no longer record them as
    # safe. Record no loss either, because a hanging commit has not been confirmed to its client.
    if are_commits_held_back(breach):
        return CommitSafety(unsafe=before.unsafe)
    if breach is not None:
        return CommitSafety(unsafe=breach.cause)
    return CommitSafety(is_safe=True) if holds and has_caught_up else before


def assess_safety_when_async(before: CommitSafety, *, seconds_behind: int | None) -> CommitSafety:
    """Return the safety record that follows from a poll of a source whose commits the relay does
    not acknowledge.
    """
    if seconds_behind is None or 0 < seconds_behind < UNSAFE_LAG_SECONDS:
        return CommitSafety(unsafe=before.unsafe)
    lagging = f"the relay was {UNSAFE_LAG_SECONDS} s or more behind, without semi-sync"
    return CommitSafety(unsafe=lagging if seconds_behind else "")


def safe_semi_sync_settings(choice: SourceChoice) -> Mapping[str, str]:
    """Return the source's recorded semi-sync settings if the Raft log says that its confirmed
    commits are safe in the relay, and otherwise an empty mapping.

    Until a new source has been polled, return the previous source's settings, because a promotion
    copies them to the new source before making it writable.
    """
    if not choice.is_safe:
        return {}
    return dict(choice.semi_sync) or next((dict(old.semi_sync) for old in choice.retired), {})


def should_keep_semi_sync_settings(
    choice: SourceChoice, *, is_read_only: bool, is_enabled: bool
) -> bool:
    """Return whether the stored semi-sync settings should be kept, regardless of what the source
    shows now.

    A source that has restarted read-only and without semi-sync has confirmed nothing since. Storing
    its new settings would keep guards from replacing it if it dies again. A promotion or a call-off
    would also take them for the operator's choice, and make a source writable without semi-sync.
    """
    was_enabled = choice.semi_sync.get("enabled") == "ON"
    return is_read_only and was_enabled and (choice.is_safe or not is_enabled)


def assess_safety_after_error(choice: SourceChoice) -> CommitSafety:
    """Return the safety record that applies after the receiver has stopped pulling from a source
    that is still running.
    """
    if choice.unsafe or blocks_commits_at_least(
        safe_semi_sync_settings(choice), SAFE_TIMEOUT_SECONDS_MIN
    ):
        return CommitSafety.from_source_choice(choice)
    return CommitSafety(
        unsafe="the receiver had stopped with an error, and the source's commits did not "
        "wait for the relay"
    )


def note_unsafe(choice: SourceChoice, reason: str) -> None:
    """Record a report, from a guard or command, that the source may confirm commits which the relay
    lacks.

    A promotion that relies on safe commits is called off. The receiver records that commits are
    safe again once it has seen semi-sync working and has caught up.
    """
    choice.is_safe, choice.unsafe = False, choice.unsafe or reason
    if choice.promotion.state == PROMOTION_BEGUN and choice.promotion.is_cut_off:
        choice.promotion.state = PROMOTION_CALLING_OFF


def known_loss(choice: SourceChoice, config: SourceConfig, *, unseen_seconds: float) -> str:
    """Return why the source may have confirmed commits that the relay lacks, or "" if no reason is
    known.

    `unseen_seconds` is how long the source may have run without the relay. A silent source may
    still be running behind a network partition.
    """
    if choice.unsafe or blocks_commits_at_least(safe_semi_sync_settings(choice), unseen_seconds):
        return choice.unsafe
    if not config.started:
        return "the receiver was stopped, and the source's commits did not wait for the relay"
    if safe_semi_sync_settings(choice) and unseen_seconds > CRASH_DETECTION_SECONDS:
        return "the source may have run without the relay for longer than its semi-sync timeout"
    return ""


def explain_no_automatic_failover(choice: SourceChoice, config: SourceConfig | None) -> str:
    """Return why a guard may not replace the source without an operator, or "" if a failover would
    lose nothing.

    A source behind a network partition goes on running, so its commits must wait without timing
    out.
    """
    if config is None or not config.started:
        return "the receiver is stopped, so the relay does not replicate from the source"
    if not config.semi_sync:
        return f"without semi-sync a failover may lose commits (`{ENABLE_SEMI_SYNC_COMMAND}`)"
    if choice.unsafe:
        return f"confirmed commits are not safe: {choice.unsafe}"
    if not choice.is_safe:
        return "the relay has not seen yet that confirmed commits are safe"
    if not blocks_commits_at_least(safe_semi_sync_settings(choice), SAFE_TIMEOUT_SECONDS_MIN):
        return (
            "after its semi-sync timeout, a source that is cut off from the relay would go on "
            f"confirming commits (`{ENABLE_SEMI_SYNC_COMMAND}`)"
        )
    return ""
