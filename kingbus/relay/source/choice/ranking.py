"""Says how fit a server is to become the source, and ranks the servers that could. This module does no I/O."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Literal, TypeAlias, get_args

from kingbus.base.api_types import CandidateData
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.relay.state.instances import PROMOTION_PRIORITY_DEFAULT

CAUGHT_UP_LAG_SECONDS_MAX: Final = 2
"""The largest replication lag at which a replica still counts as caught up, and so as ready for promotion."""
READY_BACKLOG_SECONDS_MAX: Final = 30
"""The largest backlog of its best candidate with which a guard reports that it is ready."""

PromotionVerdict: TypeAlias = Literal["source", "ready", "behind", "unchecked", "unfit", "unreachable"]
"""A server's fitness for promotion.

`source`: the relay pulls from the server. `ready`: the server could be promoted now. `behind`: it could be promoted
once it has caught up. `unchecked`: too little is known. `unfit`: it cannot be promoted in its present state.
`unreachable`: it does not answer.
"""
PROMOTION_VERDICTS: Final[Sequence[PromotionVerdict]] = get_args(PromotionVerdict)


@dataclass(frozen=True, slots=True, kw_only=True)
class PromotionAssessment:
    """Whether a replica could be promoted to be the source, with the reason and a hint. `code` is a
    `PromotionObstacleKind` or `SourceDecisionCode` value.
    """

    verdict: PromotionVerdict
    address: str = ""
    code: str = ""
    reason: str = ""
    hint: str = ""
    hint_erases: bool = False
    """Whether `hint` offers to rebuild the server."""
    version: str = ""
    server_uuid: str = ""
    relay_account: str = ""
    is_replica: bool = False
    """Whether the server replicates from this relay."""
    missing: int = 0
    missing_set: GtidSet = field(default_factory=GtidSet)
    extra_gtids: GtidSet = field(default_factory=GtidSet)
    """The transactions that the server has and the relay lacks; `missing_set` is the reverse. Both sets are filled only
    on the Raft leader, which runs the comparison.
    """
    seconds_behind: int | None = None
    priority: int = PROMOTION_PRIORITY_DEFAULT
    unknown_to_proxies: int = 0
    """How many proxies do not list the server."""
    trouble: str = ""
    """A sign that the promotion would get stuck, which is too weak to make the server unfit."""
    differences: tuple[str, ...] = ()
    """The names of the settings in which the server differs from the source, and `accounts` if it lacks some."""
    redefined_columns: dict[str, list[str]] | None = None
    """The columns that the server's own logged statements redefine, by table, if they were asked for."""

    @property
    def is_promotable(self) -> bool:
        return self.verdict in {"ready", "behind"}

    @classmethod
    def from_candidate_data(cls, row: CandidateData) -> PromotionAssessment:
        return cls(
            verdict=row["verdict"],
            address=row["mysql_addr"],
            code=row.get("code", ""),
            reason=row["reason"],
            hint=row["hint"],
            version=row["version"] or "",
            server_uuid=row["server_uuid"] or "",
            is_replica=row["is_replica"],
            missing=row["missing_transactions"],
            seconds_behind=row["seconds_behind"],
        )


def rank_for_failover(judgements: Iterable[PromotionAssessment]) -> list[PromotionAssessment]:
    """Sort servers for a failover: the current source first, then the best successor. Equal servers keep their order.

    Among replicas that have caught up, the highest configured priority wins. Priority never outweighs lag, because
    writes wait until the new source has caught up. At equal priority a newer server version comes later, because
    replication to an older version is unsupported; such a server always gets a warning.

    Before all that comes a replica that more proxies list, but only if its lag is known to be short. Anybody can pose
    as a proxy, and must not be able to make a failover wait for a long backlog. Under the same condition, a replica
    without known trouble comes first of all.

    After priority and version comes the replica that differs less from the source, again only if its lag is short.
    """
    found = list(judgements)
    versions = {each.address: each.version for each in found}
    lowest_ready = min((each.priority for each in found if each.verdict == "ready"), default=0)
    most_unknown = max((each.unknown_to_proxies for each in found if _has_short_lag(each)), default=0)
    has_untroubled = any(_has_short_lag(each) and not each.trouble for each in found)

    def count_closer(each: PromotionAssessment) -> int:
        rivals = (other for other in found if _has_short_lag(other) and other.priority >= each.priority)
        return sum(len(other.differences) < len(each.differences) for other in rivals)

    most_closer = max((count_closer(each) for each in found if _has_short_lag(each)), default=0)

    def rank(each: PromotionAssessment) -> tuple[int, ...]:
        if not each.is_promotable:
            return (PROMOTION_VERDICTS.index(each.verdict),)
        group, older = (PROMOTION_VERDICTS.index("ready"), len(_list_older_version_servers(each.version, versions)))
        unknown = each.unknown_to_proxies if _has_short_lag(each) else most_unknown
        is_put_back = has_untroubled and bool(each.trouble)
        closer = count_closer(each) if _has_short_lag(each) else most_closer
        if each.verdict == "ready":
            return group, is_put_back, unknown, -each.priority, older, closer
        # An unknown lag ranks after every short one, and before a long one.
        seconds = each.seconds_behind
        if seconds is None:
            seconds = READY_BACKLOG_SECONDS_MAX + 1
        lag = max(seconds, CAUGHT_UP_LAG_SECONDS_MAX), each.unknown_to_proxies, -each.priority, seconds, each.missing
        return group, is_put_back, unknown, -lowest_ready, older, closer, *lag

    def add_version_warning(each: PromotionAssessment) -> PromotionAssessment:
        warning = newer_version_warning(versions, each.address, each.version)
        if not each.is_promotable or warning in each.reason:
            return each
        return replace(each, reason="; ".join(filter(None, (warning, each.reason))))

    return [add_version_warning(each) for each in sorted(found, key=rank)]


def _has_short_lag(found: PromotionAssessment) -> bool:
    if found.verdict == "behind" and found.seconds_behind is not None:
        return found.seconds_behind <= READY_BACKLOG_SECONDS_MAX
    return found.verdict == "ready"


def newer_version_warning(versions: Mapping[str, str], address: str, version: str) -> str:
    """Return a warning if the promotion candidate at `address` runs a newer MySQL release than some servers in
    `versions`, which might be unable to replicate from it. Otherwise return "".
    """
    if not (older := _list_older_version_servers(version, versions)):
        return ""
    others = ", ".join(f"{each} ({versions[each]})" for each in older)
    return f"{address} ({version}) is newer than {others}, which may fail to apply its changes"


def _list_older_version_servers(version: str, versions: Mapping[str, str]) -> list[str]:
    own = parse_server_version(version).series
    return [address for address, other in versions.items() if () < parse_server_version(other).series < own]
