"""Decides whether every commit that the source has reported to its clients is stored in the relay.
This module does no I/O.

The answer is kept in the Raft log, because at a failover the source is dead and the leader that polled it may be gone
too. The record is rewritten only when the answer changes.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from kingbus.base.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.base.problems import Problem, ProblemCode
from kingbus.mysql.servers.semi_sync import (
    ENABLE_SEMI_SYNC_COMMAND,
    SAFE_TIMEOUT_SECONDS_MIN,
    would_block_commits_for_seconds,
)
from kingbus.relay.state.failover_obstacles import FailoverObstacle, FailoverObstacleKind, unsafe_commits_obstacle
from kingbus.relay.state.promotion import PROMOTION_BEGUN, PROMOTION_CALLING_OFF

COMMIT_LOSS_LAG_SECONDS_MIN: Final = 5
"""Without semi-sync, a relay that lags this many seconds behind the source records that a failover would lose commits.
A smaller lag is normal, because some commits are always in transit.
"""
CRASH_DETECTION_SECONDS: Final = 5.0
"""The time within which the relay notices a crash of the source. If contact was lost for less than this, the source is
not assumed to have kept committing without the relay.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class FailoverCommitSafety:
    """Whether every commit that the source has completed is stored in the relay (`is_safe`), or else the reason why a
    failover could lose commits (`unsafe`).

    If neither field is set, there is no guarantee, but no loss is known either.
    """

    is_safe: bool = False
    unsafe: str = ""

    @classmethod
    def from_source_choice(cls, choice: SourceChoice) -> FailoverCommitSafety:
        return cls(is_safe=choice.is_safe, unsafe=choice.unsafe)


def does_problem_block_commits(breach: Problem | None) -> bool:
    """Return whether the semi-sync problem `breach` makes the source's commits hang, as opposed to letting the source
    confirm them without an acknowledgement.
    """
    return breach is not None and breach.code == ProblemCode.COMMITS_WAIT


def assess_semi_sync_commit_safety(
    before: FailoverCommitSafety, *, holds: bool | None, breach: Problem | None, has_caught_up: bool
) -> FailoverCommitSafety:
    """After a poll of a semi-sync source, return whether every commit that the source has confirmed is in the relay.
    `before` is the previous answer, and `breach` is the current semi-sync problem, if any.

    `holds` says whether commits now wait for the relay's acknowledgement, or is None if that is unknown.
    `has_caught_up` says whether the relay has everything that the source confirmed before commits began to wait.
    """
    # If the source's commits hang because acknowledgements do not arrive, no longer record them as safe. Record no loss
    # either, because a hanging commit has not been confirmed to its client.
    if does_problem_block_commits(breach):
        return FailoverCommitSafety(unsafe=before.unsafe)
    if breach is not None:
        return FailoverCommitSafety(unsafe=breach.cause)
    return FailoverCommitSafety(is_safe=True) if holds and has_caught_up else before


def assess_async_commit_safety(before: FailoverCommitSafety, *, seconds_behind: int | None) -> FailoverCommitSafety:
    """Return whether a failover is known to lose commits when the relay replicates without semi-sync, judging by its
    lag `seconds_behind`. A small or unknown lag keeps the reason from `before`.
    """
    if seconds_behind is None or 0 < seconds_behind < COMMIT_LOSS_LAG_SECONDS_MIN:
        return FailoverCommitSafety(unsafe=before.unsafe)
    lagging = f"the relay was {COMMIT_LOSS_LAG_SECONDS_MIN} s or more behind, without semi-sync"
    return FailoverCommitSafety(unsafe=lagging if seconds_behind else "")


def get_semi_sync_settings_if_lossless(choice: SourceChoice) -> Mapping[str, str]:
    """Return the source's recorded semi-sync settings if the Raft log says that its confirmed commits are safe in the
    relay, and otherwise an empty mapping.

    Until a new source has been polled, return the previous source's settings, because a promotion copies them to the
    new source before making it writable.
    """
    if not choice.is_safe:
        return {}
    return dict(choice.semi_sync) or next((dict(old.semi_sync) for old in choice.retired), {})


def should_keep_semi_sync_settings(choice: SourceChoice, *, is_read_only: bool, is_enabled: bool) -> bool:
    """Return whether to keep the source's semi-sync settings as stored in the Raft log, instead of overwriting them
    with the settings that the source shows now.

    A source that restarted read-only with semi-sync off has committed nothing since. Storing "off" would prevent an
    automatic failover, and a later promotion would treat "off" as the operator's choice.
    """
    was_enabled = choice.semi_sync.get("enabled") == "ON"
    return is_read_only and was_enabled and (choice.is_safe or not is_enabled)


def assess_commit_safety_after_error(choice: SourceChoice) -> FailoverCommitSafety:
    """Return whether a failover could lose commits after replication from a running source has stopped with an error.
    It could, unless semi-sync blocks the source's commits in the meantime.
    """
    if choice.unsafe or would_block_commits_for_seconds(
        get_semi_sync_settings_if_lossless(choice), SAFE_TIMEOUT_SECONDS_MIN
    ):
        return FailoverCommitSafety.from_source_choice(choice)
    return FailoverCommitSafety(
        unsafe="the receiver had stopped with an error, and the source's commits did not wait for the relay"
    )


def note_unsafe(choice: SourceChoice, reason: str) -> None:
    """Mark in `choice` that the source may have completed commits which the relay lacks, as reported by the guard or an
    operator's command.

    A running promotion that assumed no loss is called off. The mark is cleared once the relay has seen semi-sync
    working and has caught up.
    """
    choice.is_safe, choice.unsafe = False, choice.unsafe or reason
    if choice.promotion.state == PROMOTION_BEGUN and choice.promotion.is_cut_off:
        choice.promotion.state = PROMOTION_CALLING_OFF


def known_loss(choice: SourceChoice, config: SourceConfig, *, unseen_seconds: float) -> str:
    """Return why a failover could lose commits that the source has completed but the relay lacks, or "" if no reason is
    known.

    `unseen_seconds` is how long the source may have run without contact with the relay. A silent source may still be
    running behind a network partition.
    """
    if choice.unsafe or would_block_commits_for_seconds(get_semi_sync_settings_if_lossless(choice), unseen_seconds):
        return choice.unsafe
    if not config.started:
        return "the receiver was stopped, and the source's commits did not wait for the relay"
    if get_semi_sync_settings_if_lossless(choice) and unseen_seconds > CRASH_DETECTION_SECONDS:
        return "the source may have run without the relay for longer than its semi-sync timeout"
    return ""


def explain_no_automatic_failover(choice: SourceChoice, config: SourceConfig | None) -> FailoverObstacle | None:
    """Return why a guard may not replace the source, or None if a failover would lose no commits.

    A source behind a network partition keeps running, so its commits must wait for semi-sync without timing out.
    """
    if config is None or not config.started:
        return FailoverObstacle(
            FailoverObstacleKind.RECEIVER_STOPPED,
            "the receiver is stopped, so the relay does not replicate from the source",
        )
    if not config.semi_sync:
        return FailoverObstacle(
            FailoverObstacleKind.SEMI_SYNC_OFF,
            f"without semi-sync a failover may lose commits (`{ENABLE_SEMI_SYNC_COMMAND}`)",
        )
    if choice.unsafe:
        return unsafe_commits_obstacle(choice.unsafe)
    if not choice.is_safe:
        return FailoverObstacle(
            FailoverObstacleKind.SAFETY_UNPROVEN, "the relay has not seen yet that confirmed commits are safe"
        )
    if not would_block_commits_for_seconds(get_semi_sync_settings_if_lossless(choice), SAFE_TIMEOUT_SECONDS_MIN):
        return FailoverObstacle(
            FailoverObstacleKind.SEMI_SYNC_OFF,
            "after its semi-sync timeout, a source that is cut off from the relay would go on "
            f"confirming commits (`{ENABLE_SEMI_SYNC_COMMAND}`)",
        )
    return None
