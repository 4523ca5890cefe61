"""Decides which members the cluster can spare, for `cluster upgrade-check` and `setup install`."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from kingbus.base.api_types import ClusterMemberData, MemberStatusData
from kingbus.base.problems import NEXT_LOGIN_FAILS_WARNING_PREFIX
from kingbus.version import FULL_STOP_UPGRADE_ADVICE, OLDEST_PEER_RELEASE, is_release_before

_STOP_ORDER_BY_ROLE = {"learner": 0, "voter": 1, "leader": 2}


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberUpgradeState:
    """The state of one cluster member as `kingbus cluster upgrade-check` sees it. `applied_index` is the last Raft
    index that the member has applied, or None if the member does not answer. `is_lagging` means that the member takes
    too long to catch up with the others.
    """

    name: str
    role: str
    version: str | None
    raft_log_format_version: int | None
    applied_index: int | None
    is_lagging: bool = False
    behind_bytes: int | None = None
    behind_seconds: int | None = None


def describe_member(member: ClusterMemberData, status: MemberStatusData | None) -> MemberUpgradeState:
    role = "learner" if member["isLearner"] else "voter"
    return MemberUpgradeState(
        name=member["name"],
        role="leader" if member["isLeader"] else role,
        # Prefer the kingbus version that the member reports itself. After an upgrade, the version in the
        # replicated member list is updated only a moment later.
        version=(status.get("version") if status else None) or member["version"],
        raft_log_format_version=status.get("log_version") if status else None,
        applied_index=status.get("applied_index") if status else None,
        behind_bytes=status.get("behind_bytes") if status else None,
        behind_seconds=status.get("behind_seconds") if status else None,
    )


def mark_lagging_members(
    before: Sequence[MemberUpgradeState], now: Sequence[MemberUpgradeState]
) -> list[MemberUpgradeState]:
    """Return the members in the second sample `now`, with `is_lagging` set for each member that has still not applied
    the highest Raft index of the earlier sample `before`.
    """
    newest = max((each.applied_index or 0 for each in before), default=0)
    return [replace(each, is_lagging=each.applied_index is not None and each.applied_index < newest) for each in now]


def _explain_old_members(members: Sequence[MemberUpgradeState], member: MemberUpgradeState) -> str:
    """Say why members of an old release forbid upgrading `member` now, or return "".

    An upgraded member refuses them. So they go first, and that works only if the other voters are a majority.
    """
    old = [each.name for each in members if is_release_before(each.version or "", OLDEST_PEER_RELEASE)]
    if not old:
        return ""
    who = f"{', '.join(old)} {'is' if len(old) == 1 else 'are'} older than {OLDEST_PEER_RELEASE}"
    voters = [each.name for each in members if each.role != "learner"]
    if 2 * sum(name not in old for name in voters) <= len(voters):
        return f"{who}: {FULL_STOP_UPGRADE_ADVICE}"
    return "" if member.name in old else f"{who}, and must be upgraded or removed first"


def build_upgrade_table_rows(
    members: Sequence[MemberUpgradeState], *, can_reconnect: bool = True
) -> list[dict[str, Any]]:
    """Build the table of `kingbus cluster upgrade-check`: one row per member, in the recommended stopping order
    (learners, voters, leader). A member that cannot be stopped now, for example because the cluster would lose its
    quorum, gets a reason.
    """
    newest = max((each.applied_index or 0 for each in members), default=0)
    behind = {each.name: newest - each.applied_index if each.applied_index is not None else None for each in members}
    voters = [each.name for each in members if each.role != "learner"]
    lagging = {each.name for each in members if each.is_lagging}
    needed = len(voters) // 2 + 1
    has_leader = any(each.role == "leader" for each in members)
    rows = []
    for member in sorted(members, key=lambda each: (_STOP_ORDER_BY_ROLE[each.role], each.name)):
        left = [name for name in voters if name != member.name]
        missing = [name for name in left if behind[name] is None]
        late = [name for name in left if name in lagging]
        staying = len(left) - len(missing) - len(late)
        reason = ""
        if too_old := _explain_old_members(members, member):
            reason = too_old
        elif not has_leader:
            reason = "there is no leader"
        elif member.role != "learner" and staying < needed:
            faults = [
                *(f"{name} does not answer" for name in missing),
                *(f"{name} has not caught up yet" for name in late),
            ]
            reason = ", ".join(faults) or "the cluster has too few voters to do without one"
        elif member.role == "leader" and not can_reconnect:
            reason = NEXT_LOGIN_FAILS_WARNING_PREFIX
        rows.append(
            {
                "name": member.name,
                "role": member.role,
                "version": member.version,
                "log_version": member.raft_log_format_version,
                "behind": behind[member.name],
                "behind_bytes": member.behind_bytes,
                "behind_seconds": member.behind_seconds,
                "can_stop": not reason,
                "reason": reason,
            }
        )
    return rows
