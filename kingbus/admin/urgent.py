"""What an operator has to see at once, a sentence each: for `kingbus status` and the page. Pure.

The facts are the data of `GET /cluster/status`, `GET /archive` and `GET /binlog/syncer/status`.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, Final, Self

from kingbus.units import parse_time

Facts = Mapping[str, Any]

SOON_SECONDS: Final = 3600
LAG_SECONDS: Final = 60
ARCHIVE_SECONDS: Final = 600
"""The open file is archived every 30 s, if the store keeps up."""
NOT_ARCHIVED: Final = "the archive is not written"
"""So begins the warning of the member that archives."""
DISK_FULL: Final = "the disk is full"
DISK_STALLS: Final = "the disk stalls"
NO_LOGIN: Final = "replicas cannot log in"
NO_REDUNDANCY: Final = "the cluster has had no redundancy since its recovery"
"""So begin other warnings of members."""
ENDED: Final = "it has ended"
"""So begins the problem of a member that told why."""
REFUSED: Final = "refused with error 1236"
_REFUSALS: Final = {
    "purged": "it needs transactions that are purged",
    "ahead": "it has transactions that the relay lacks",
}
_UNITS: Final = ((86400, "d"), (3600, "h"), (60, "min"))


def duration(seconds: float | None) -> str | None:
    """A duration in its largest unit, rounded down: `3 h`."""
    if seconds is None:
        return None
    for size, unit in _UNITS:
        if seconds >= 2 * size:
            return f"{int(seconds // size)} {unit}"
    return f"{int(seconds)} s"


def warnings_by_members(members: Iterable[Facts]) -> dict[str, list[str]]:
    """What the members warn of, each once, and the names of those that do."""
    found: dict[str, list[str]] = {}
    for member in members:
        for warning in member["warnings"]:
            found.setdefault(warning, []).append(member["name"])
    return found


def urgent(told: Facts) -> list[str]:
    """What all members warn of, who says nothing, and replicas in danger."""
    found = warnings_by_members(told["members"])
    for member in told["members"]:
        if member["problem"] is not None:
            found.setdefault(f"does not answer: {member['problem']}", []).append(member["name"])
        if left_out := member["replicas_left_out"]:
            found.setdefault(f"{left_out} more replicas", []).append(member["name"])
    return [
        *(f"{', '.join(names)}: {warning}" for warning, names in found.items()),
        *_refused(told),
        *_soon_cut_off(told),
    ]


def refused(told: Facts) -> list[Facts]:
    """The replicas that got error 1236 and have not come back. Older nodes do not tell that."""
    return [each for each in told["away"] if each.get("refusal")]


def why_refused(replica: Facts) -> str:
    """The reason of one of them."""
    return _REFUSALS.get(replica["refusal"], "its Last_IO_Error has the reason")


def _refused(told: Facts) -> list[str]:
    names = ReplicaNames.in_cluster(told)
    return [f"replica {names.of(each)} is {REFUSED}: {why_refused(each)}" for each in refused(told)]


def lacks_listener(told: Facts) -> bool:
    """Whether replicas are away and have no member to return to.

    Members report only the listener of the default channel.
    """
    listens = any(each["isUp"] and each["listener"] for each in told["members"])
    return not listens and any(not each["channel"] for each in told["away"])


class ReplicaNames:
    """Names that tell these replicas apart: the host, with the uuid if others have that host."""

    def __init__(self, replicas: Iterable[Facts]) -> None:
        distinct = {(each["host"], _identity(each)) for each in replicas}
        self._on_host = Counter(host for host, _ in distinct)

    @classmethod
    def in_cluster(cls, told: Facts) -> Self:
        """For all replicas, attached or away."""
        return cls((*told["replicas"], *told["away"]))

    def of(self, replica: Facts) -> str:
        """The name of one of them."""
        host, channel = replica["host"], replica.get("channel")
        name: str = host or _identity(replica)
        if host and self._on_host[host] > 1:
            name += f" ({_identity(replica)})"
        return f"{name} of channel {channel}" if channel else name


def _identity(replica: Facts) -> str:
    """Attached MariaDB replicas have no uuid."""
    return str(replica["uuid"] or f"server id {replica['server_id']}")


def urgency(replica: Facts) -> tuple[float, str]:
    """The sort key: who is cut off first comes first. Older nodes do not tell when that is."""
    seconds = replica.get("seconds_until_cut_off")
    return (float("inf") if seconds is None else seconds), replica["uuid"]


def cut_off_in(seconds: float) -> str:
    """What happens to a replica, and when."""
    return f"is cut off in {duration(seconds)}" if seconds >= 1 else "can be cut off at any moment"


def _soon_cut_off(told: Facts) -> list[str]:
    """Replicas that have to be helped within the hour. One that only just lags has time."""
    slow = [each for each in told["replicas"] if (each["lag_seconds"] or 0) > LAG_SECONDS]
    away = [each for each in told["away"] if not each["is_cut_off"] and not each.get("refusal")]
    names = ReplicaNames.in_cluster(told)
    return [
        f"replica {names.of(each)} {what}, and {cut_off_in(each['seconds_until_cut_off'])}"
        for what, replicas in (("lags", slow), ("is away", away))
        for each in replicas
        if each["seconds_until_cut_off"] is not None
        and each["seconds_until_cut_off"] < SOON_SECONDS
    ]


def archive_lateness(
    archive: Facts | None, source: Facts, warnings: Iterable[str], now: float
) -> str:
    """How much the archive lacks; empty if it keeps up, or if something else says why it does not.

    `warnings` are those of the members, `now` is in seconds since 1970.
    """
    if archive is None or not archive["files_behind"] or not archive["recoverable_until"]:
        return ""
    if source.get("status") != "running":
        return ""  # then nothing new is archived either
    if any(NOT_ARCHIVED in warning for warning in warnings):
        return ""
    late = now - parse_time(archive["recoverable_until"])
    if late <= ARCHIVE_SECONDS:
        return ""
    return f"it ends {duration(late)} ago: so much would be lost with all members"
