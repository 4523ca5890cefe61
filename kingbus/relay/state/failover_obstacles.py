"""Defines what can keep a guard from replacing the source. Rules read an obstacle's kind, and people its text."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final, TypedDict

from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT, describe_need_for_gtids

END_MAINTENANCE_COMMAND: Final = "kingbus source maintenance off"


class FailoverObstacleKind(StrEnum):
    """The values are sent between guards, nodes and commands."""

    NO_GUARD = "no-guard"
    GUARDS_UNKNOWN = "guards-unknown"
    PAUSED = "paused"
    UNSUPPORTED = "unsupported"
    """There is no source that a guard could replace."""
    RECEIVER_STOPPED = "receiver-stopped"
    NO_CONTACT = "no-contact"
    """The nodes could not tell whether the source is dead."""
    PROMOTION_OPEN = "promotion-open"
    UNAPPROVED = "unapproved"
    SEMI_SYNC_OFF = "semi-sync-off"
    """Semi-sync is not configured, or would time out."""
    COMMITS_UNSAFE = "commits-unsafe"
    SAFETY_UNPROVEN = "safety-unproven"
    """The relay has yet to see that commits wait for it."""
    SAFETY_UNKNOWN = "safety-unknown"
    """The emergency exit may have been taken during an outage of the relay."""
    NOT_REOPENED = "not-reopened"
    COOL_DOWN = "cool-down"
    PATIENCE = "patience"
    CANDIDATES_UNCHECKED = "candidates-unchecked"
    NO_CANDIDATE = "no-candidate"
    OTHER = "other"
    """Another release has named an obstacle that this one does not know."""


class ObstacleFields(TypedDict):
    obstacle: str
    obstacle_kind: str


@dataclass(frozen=True, slots=True)
class FailoverObstacle:
    """One reason against an automatic failover."""

    kind: FailoverObstacleKind
    text: str
    seconds: int = 0
    """The length of the cool-down, or of the time for which a guard has lost sight of the source."""
    cause: str = ""
    """What keeps a guard from making a restarted source writable."""
    paused_text: str = ""
    """During a pause of the guards: `text` without the command that ends it, which only the next step may show."""
    is_from_guard: bool = False

    @property
    def shown(self) -> str:
        return self.paused_text or self.text


_KINDS_BY_NAME: Final = {each.value: each for each in FailoverObstacleKind}
_PAUSE_TEXT: Final = "maintenance is on"
NO_GTIDS_OBSTACLE: Final = FailoverObstacle(
    FailoverObstacleKind.UNSUPPORTED, f"{describe_need_for_gtids('a guard')} ({SWITCH_GTIDS_ON_HINT})"
)
RELAY_ONLY_OBSTACLE: Final = FailoverObstacle(
    FailoverObstacleKind.UNSUPPORTED, "this site is only a relay, and leaves that to whoever runs the primary"
)
PAUSE_OBSTACLE: Final = FailoverObstacle(
    FailoverObstacleKind.PAUSED, f"{_PAUSE_TEXT} (`{END_MAINTENANCE_COMMAND}`)", paused_text=_PAUSE_TEXT
)


def cool_down_obstacle(seconds: float) -> FailoverObstacle:
    text = f"the guard pauses for {seconds:.0f} s after a failover (--cool-down)"
    return FailoverObstacle(FailoverObstacleKind.COOL_DOWN, text, seconds=round(seconds))


def not_reopened_obstacle(cause: str) -> FailoverObstacle:
    text = f"a restarted source would not be made writable: {cause}"
    return FailoverObstacle(FailoverObstacleKind.NOT_REOPENED, text, cause=cause)


def unsafe_commits_obstacle(reason: str) -> FailoverObstacle:
    return FailoverObstacle(FailoverObstacleKind.COMMITS_UNSAFE, f"confirmed commits are not safe: {reason}")


def unknown_safety_obstacle(reason: str) -> FailoverObstacle:
    text = f"it is unknown whether confirmed commits are safe: {reason}"
    return FailoverObstacle(FailoverObstacleKind.SAFETY_UNKNOWN, text)


def describe_obstacle(obstacle: FailoverObstacle | None) -> ObstacleFields:
    """Return the two fields that name an obstacle in the admin API. `read_obstacle` reads them."""
    return {"obstacle": obstacle.text if obstacle else "", "obstacle_kind": obstacle.kind.value if obstacle else ""}


def read_obstacle(message: Mapping[str, Any]) -> FailoverObstacle | None:
    """Return the obstacle in a guard's report, in the answer to that, or in the `failover` of a source's status."""
    if not (text := message.get("obstacle")):
        return None
    kind = _KINDS_BY_NAME.get(message.get("obstacle_kind", ""), FailoverObstacleKind.OTHER)
    usual = PAUSE_OBSTACLE.paused_text if kind is FailoverObstacleKind.PAUSED else ""
    return FailoverObstacle(
        kind,
        text,
        seconds=message.get("obstacle_seconds", 0),
        cause=message.get("obstacle_cause", ""),
        paused_text=message.get("obstacle_paused_text", usual),
    )
