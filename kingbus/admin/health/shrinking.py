"""Plans the removal of all members but some, for `member keep`."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus.base.api_types import ClusterStatusData, MemberStatusData
from kingbus.base.errors import KingbusError
from kingbus.base.texts import format_shell_arguments

BEHIND_SECONDS_MAX: Final = 5


class ShrinkRefusedError(KingbusError):
    """The members cannot be removed. With `may_pass`, the obstacle can end without an operator."""

    def __init__(self, reason: str, *, hint: str, may_pass: bool = False) -> None:
        super().__init__(f"cannot remove the other members, because {reason}", hint=hint)
        self.may_pass = may_pass


@dataclass(frozen=True, slots=True, kw_only=True)
class ShrinkPlan:
    """The members to remove, in their order, and the member that takes the leadership first, if one must."""

    removals: Sequence[MemberStatusData] = ()
    new_leader: str = ""


def plan_shrinking(status: ClusterStatusData, names: Collection[str], *, asked: str) -> ShrinkPlan:
    """Plan to keep only the members with these names or ids. `asked` is the name of the node that gets the requests.

    Raises ShrinkRefusedError unless every step keeps a majority, and the readers have a node to go to.
    """
    members = status["members"]
    kept = [each for each in members if each["name"] in names or each["Id"] in names]
    leaving = [each for each in members if each not in kept]
    if not leaving:
        return ShrinkPlan()
    if unknown := sorted(set(names) - {each[key] for each in kept for key in ("name", "Id")}):
        raise ShrinkRefusedError(
            f"the cluster has no member {', '.join(unknown)}",
            hint=f"its members are {_list(members)}; correct the name, or let that node join first",
        )
    leader = next((each for each in members if each["role"] == "leader"), None)
    if leader is None:
        raise ShrinkRefusedError(
            "the cluster has no leader",
            hint="start the members that are down, and repeat this. If most are lost for good, follow "
            "'A lost majority' in the manual",
            may_pass=True,
        )
    # Without a voter that is down, the cluster only gets stronger. Each running one costs it a reserve.
    if any(_votes(each) and each["isUp"] for each in leaving):
        _require_fit_voters(kept)
    _require_listener(status, kept, leaving)
    return ShrinkPlan(
        removals=sorted(leaving, key=lambda each: (each["name"] == asked, each["isUp"], _is_fit(each), each["name"])),
        new_leader=next(each["name"] for each in kept if _votes(each)) if leader in leaving else "",
    )


def _require_fit_voters(kept: Sequence[MemberStatusData]) -> None:
    voters = [each for each in kept if _votes(each) or each.get("awaits_promotion")]
    if not voters:
        raise ShrinkRefusedError(
            f"no voter would be left among {_list(kept)}",
            hint=f"keep a voter, or first run `kingbus member promote {format_shell_arguments(kept[0]['name'])}`",
        )
    faults, steps = [], []
    for member in voters:
        name = member["name"]
        replacing = f"`kingbus member replace {format_shell_arguments(name)}`"
        if member.get("is_empty"):
            faults.append(f"{name} has an empty data directory")
            steps.append(f"mount the volume of {name}, or run {replacing} if its data is lost")
        elif member["problem"]:
            faults.append(f"{name} does not answer")
            steps.append(f"start {name}, or run {replacing} if its data is lost")
        elif not _is_fit(member):
            faults.append(f"{name} has not caught up yet")
    if faults:
        steps.append("wait until `kingbus status` shows the remaining members as voters that are up and not behind")
        raise ShrinkRefusedError(", and ".join(faults), hint=f"{'; '.join(steps)}; then repeat this", may_pass=True)


def _require_listener(
    status: ClusterStatusData, kept: Sequence[MemberStatusData], leaving: Sequence[MemberStatusData]
) -> None:
    serving = [each for each in leaving if any(one["node"] == each["name"] for one in status["replicas"])]
    if any(each["listener"] for each in serving) and not any(each["listener"] and each["isUp"] for each in kept):
        raise ShrinkRefusedError(
            f"the replicas of {_list(serving)} would find no listener at {_list(kept)}",
            hint="start one with `kingbus server start --admin ITS_ADMIN_URL --addr HOST:PORT --user USER`, and repeat "
            "this",
        )


def _votes(member: MemberStatusData) -> bool:
    return member["role"] != "learner"


def _is_fit(member: MemberStatusData) -> bool:
    behind = member.get("behind_seconds")
    return _votes(member) and not member.get("copying") and behind is not None and behind <= BEHIND_SECONDS_MAX


def _list(members: Sequence[MemberStatusData]) -> str:
    return ", ".join(each["name"] for each in members)
