"""Decides whether a replica could be promoted to be the source now, and ranks the replicas that could. This module does
no I/O.

It combines three inputs: the comparison of the server's transactions with the relay's (from `decision`), the cluster's
stored record of the server, and the settings read with the operator's MySQL account.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final, Literal, NamedTuple, TypeAlias, get_args

from kingbus.base.api_types import CandidateData
from kingbus.base.errors import KingbusError
from kingbus.base.texts import (
    escape_and_truncate,
    format_instance_add_command,
    format_instance_seed_command,
    format_instance_verify_command,
    format_source_rejoin_command,
    format_source_reseeded_command,
)
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.versions import parse_server_version
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.privileges import INSTALL_PLUGIN, PROMOTION_PRIVILEGES
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.relay.state.instances import PROMOTION_PRIORITY_DEFAULT, ROLE_SEEDING, ROLE_SOURCE, DatabaseInstance
from kingbus.relay.state.suspects import POSSIBLE_CRASH_WARNING, SuspicionKind, classify_suspicion

CAUGHT_UP_LAG_SECONDS_MAX: Final = 2
"""The largest replication lag at which a replica still counts as caught up, and so as ready for promotion."""
_REMEMBERED_SERVERS_MAX: Final = 256
READY_BACKLOG_SECONDS_MAX: Final = 30
"""The largest backlog of its best candidate with which a guard reports that it is ready."""

PromotionVerdict: TypeAlias = Literal["source", "ready", "behind", "unchecked", "unfit", "unreachable"]
"""A server's fitness for promotion.

`source`: the relay pulls from the server. `ready`: the server could be promoted now. `behind`: it could be promoted
once it has caught up. `unchecked`: too little is known. `unfit`: it cannot be promoted in its present state.
`unreachable`: it does not answer.
"""
PROMOTION_VERDICTS: Final[Sequence[PromotionVerdict]] = get_args(PromotionVerdict)


class PromotionObstacleKind(StrEnum):
    """A reason why a server cannot be promoted, such as a replication filter, although its transaction history matches
    the relay's.
    """

    UNSEEN = "unseen"
    STRANGER = "stranger"
    INCOMPLETE = "incomplete"
    SUSPECT = "suspect"
    RESTORED = "restored"
    NO_REPLICA = "no-replica"
    NOT_PERMITTED = "not-permitted"
    UNSUPPORTED = "unsupported"
    PRIVILEGES = "privileges"
    PLUGIN = "plugin"
    UNLOGGED = "unlogged"
    FILTERS = "filters"
    LOG_FILTERS = "log-filters"
    SKIPS = "skips"
    DELAYED = "delayed"
    LOCKED = "locked"
    BLOCKED = "blocked"
    DISK = "disk"
    STOPPED = "stopped"


_UNCERTAIN_DATA_OBSTACLE_KINDS: Final = frozenset({PromotionObstacleKind.SUSPECT, PromotionObstacleKind.RESTORED})


class PromotionObstacle(NamedTuple):
    obstacle_kind: PromotionObstacleKind
    reason: str
    hint: str = ""
    hint_erases: bool = False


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


def assess_promotion_fitness(
    entry: DatabaseInstance | None,
    facts: DatabaseServerFacts | None,
    decision: PromotionAssessment | None,
    *,
    ours: frozenset[str],
    waived: Collection[PromotionObstacleKind] = (),
) -> PromotionAssessment:
    """Decide whether a database server could be promoted to be the source, and if not, why.

    `entry` is the cluster's record of the server. `facts` is its observed state, or None if that is unknown or stale.
    `decision` is the result of comparing its transactions with the relay's. `ours` are the addresses and identities of
    the relay and its sources; replication channels from other servers are ignored. `waived` are the obstacles that a
    running promotion repairs itself.
    """
    address = next(each.address for each in (entry, facts, decision) if each is not None)
    found = replace(decision or PromotionAssessment(verdict="unchecked"), address=address)
    if entry is not None:
        found = replace(found, priority=entry.priority)
    links: list[ReplicaStatus] = []
    identity = facts.uuid if facts else found.server_uuid.lower()
    obstacles = [] if entry is None else list(list_recorded_promotion_obstacles(entry, identity))
    if facts is not None:
        found = replace(found, version=facts.version)
        links = [link for link in facts.links if channel_connects_to(link, ours)]
        obstacles += [
            *_list_server_setup_obstacles(facts),
            *_list_missing_data_obstacles(facts, links),
            *_list_replication_obstacles(facts, links),
        ]
    if entry is not None and entry.role == ROLE_SOURCE:
        return replace(found, verdict="source")
    if facts is not None:
        found = replace(found, trouble="it has reached max_connections" if facts.is_full else "")
        if facts.is_applier_waiting or any(link.applies and link.has_backlog for link in links):
            lags = facts.applier_wait_seconds, *(link.seconds_behind for link in links)
            found = replace(found, seconds_behind=max(lags))
    # Sort "may have lost rows" after the other reasons against promotion, because its cause, such as a replication
    # filter, must be fixed first.
    obstacles.sort(key=lambda each: each.obstacle_kind in _UNCERTAIN_DATA_OBSTACLE_KINDS)
    is_refused = decision is not None and decision.verdict in {"unfit", "unreachable"}
    for flaw, reason, hint, erases in obstacles:
        if flaw not in waived and not (is_refused and flaw in _UNCERTAIN_DATA_OBSTACLE_KINDS):
            return replace(found, verdict="unfit", code=flaw.value, reason=reason, hint=hint, hint_erases=erases)
    if decision is not None and not decision.is_promotable:
        return found
    if facts is None or decision is None or decision.server_uuid.lower() not in {"", facts.uuid}:
        reason = f"{address} has not been checked yet"
        return replace(found, verdict="unchecked", code=PromotionObstacleKind.UNSEEN.value, reason=reason, hint="")
    # Take the replication lag from the server's replica status, because the comparison of its GTIDs with the relay's
    # may be minutes old.
    is_fed = any(link.receives == "Yes" for link in links)
    lag = min((link.seconds_behind for link in links if link.applies), default=None)
    if not is_fed:
        # Treat a lag of 0 as unknown, because a disconnected replica reports 0 however far behind it is.
        lag = lag or None
    if facts.is_applier_waiting:
        lag = max(lag or 0, facts.applier_wait_seconds)
    is_close = is_fed and not facts.is_applier_waiting and lag is not None and lag <= CAUGHT_UP_LAG_SECONDS_MAX
    if found.verdict == "behind":
        found = replace(found, reason="", hint="")
    if facts.is_writable and links:
        found = replace(found, reason=f"{address} is writable", hint=format_instance_add_command(address))
    if not is_fed and (stuck := [link.address for link in links if link.cannot_connect]):
        found = replace(found, reason=f"{address} cannot connect to {stuck[0]}")
    if facts.is_applier_waiting:
        blocked = _blocked_applier_obstacle(facts)
        found = replace(found, reason=blocked.reason, hint=blocked.hint, trouble=blocked.reason)
    return replace(found, verdict="ready" if is_close else "behind", seconds_behind=lag)


class FitnessMemory:
    """Repeats `assess_promotion_fitness` for a server only if something has changed. Any thread may use it."""

    def __init__(self) -> None:
        self._last: dict[str, tuple[object, PromotionAssessment]] = {}

    def assess(
        self,
        entry: DatabaseInstance,
        facts: DatabaseServerFacts | None,
        decision: PromotionAssessment | None,
        *,
        ours: frozenset[str],
        waived: Collection[PromotionObstacleKind] = (),
    ) -> PromotionAssessment:
        given, last = (entry, facts, decision, ours, waived), self._last.get(entry.address)
        if last is not None and last[0] == given:
            return last[1]
        found = assess_promotion_fitness(entry, facts, decision, ours=ours, waived=waived)
        if len(self._last) >= _REMEMBERED_SERVERS_MAX:
            self._last = {}
        self._last[entry.address] = given, found
        return found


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


def channel_connects_to(link: ReplicaStatus, names: frozenset[str]) -> bool:
    """Return whether a replication channel's source has one of the addresses or identities in `names`."""
    return not names.isdisjoint((link.address, link.source_uuid, derive_server_identity("", link.source_id)))


def named(filters: Mapping[str, str]) -> str:
    """Format binary log filters as they appear in a configuration file."""
    return escape_and_truncate(", ".join(f"{name}={value}" for name, value in filters.items()), 300)


# The following functions list the reasons why a server cannot be promoted, with permanent reasons before temporary
# ones.


def list_recorded_promotion_obstacles(entry: DatabaseInstance, identity: str = "") -> Iterator[PromotionObstacle]:
    """Yield the reasons against promoting a server that follow from the cluster's stored record `entry`, such as an
    unfinished copy of its data.

    `identity` is the UUID of the server that now answers at the recorded address, or "" if unknown.
    """
    address = entry.address
    adopt = f"if it has all data: {format_instance_add_command(address)}; otherwise: {format_reseed_command(entry)}"
    if entry.role == ROLE_SEEDING:
        hint = f"if that was interrupted: {format_reseed_command(entry)}"
        yield PromotionObstacle(PromotionObstacleKind.INCOMPLETE, f"{address} is being seeded", hint, hint_erases=True)
    if identity and entry.identity not in {"", identity}:
        reason = f"{address} is another server now: {identity}, not {entry.identity}"
        yield PromotionObstacle(PromotionObstacleKind.STRANGER, reason, adopt, hint_erases=True)
    if entry.is_wiped:
        yield PromotionObstacle(
            PromotionObstacleKind.INCOMPLETE,
            f"{address} has been wiped since it was recorded in the cluster, and may lack data",
            adopt,
            hint_erases=True,
        )
    if entry.data_risk_reason:
        yield build_possible_row_loss_obstacle(entry)
    if entry.held or entry.awaits_rejoin:
        reason = entry.held or f"{address} is no replica yet"
        hint = format_source_rejoin_command(address)
        yield PromotionObstacle(PromotionObstacleKind.NO_REPLICA, reason, hint)
    if not entry.may_promote:
        reason = f"{address} is not recorded as a candidate, or was added with --no-promote"
        yield PromotionObstacle(
            PromotionObstacleKind.NOT_PERMITTED, reason, f"to allow it: {format_instance_add_command(address)}"
        )


def format_reseed_command(entry: DatabaseInstance, version: str = "") -> str:
    """Return the command that rebuilds a recorded server, whose `version` may be unknown."""
    can_clone = not entry.identity.startswith("mariadb") and (
        not version or ReplicationSqlDialect.from_version_string(version).has_clone_plugin
    )
    return format_instance_seed_command(entry.address, can_clone=can_clone)


def build_possible_row_loss_obstacle(entry: DatabaseInstance) -> PromotionObstacle:
    """Build the reason why a replica that may have lost rows must not be promoted. Its hint lists the commands to
    verify the rows, rebuild the server, or accept its data.
    """
    address = entry.address
    hint = (
        f"compare its rows: {format_instance_verify_command(address)}; "
        f"or, if that comparison finds a difference, rebuild it: {format_reseed_command(entry)}"
    )
    kind = classify_suspicion(entry.data_risk_reason)
    if kind is SuspicionKind.APPLIER_FAILED:
        hint = f"once it replicates, {hint}"
    if entry.identity:
        hint += (
            "; or, once it has all transactions of the relay, accept its rows as they are: "
            f"{format_source_reseeded_command(entry.identity)}"
        )
    if kind is SuspicionKind.POSSIBLE_CRASH:
        return PromotionObstacle(
            PromotionObstacleKind.SUSPECT, f"{address} may be suspect: {POSSIBLE_CRASH_WARNING}", hint, hint_erases=True
        )
    flaw = (
        PromotionObstacleKind.RESTORED if kind is SuspicionKind.TRANSACTIONS_LEFT_OUT else PromotionObstacleKind.SUSPECT
    )
    return PromotionObstacle(flaw, f"{address} is suspect: {entry.suspect}", hint, hint_erases=True)


def _list_server_setup_obstacles(facts: DatabaseServerFacts) -> Iterator[PromotionObstacle]:
    address, by_hand = facts.address, "fail over to it without --as"
    if facts.is_in_group:
        reason = f"{address} belongs to a group, which chooses its own primary"
        yield PromotionObstacle(PromotionObstacleKind.UNSUPPORTED, reason, by_hand)
    if not facts.dialect.supports_multiple_channels:
        yield PromotionObstacle(PromotionObstacleKind.UNSUPPORTED, f"{address} is older than MySQL 5.7", by_hand)
    # If the semi-sync plugin must be installed, check the promotion privileges together with those for INSTALL PLUGIN
    # first, so that the suggested GRANT covers both.
    with_plugin = (
        [(PromotionObstacleKind.PLUGIN, PROMOTION_PRIVILEGES + INSTALL_PLUGIN)] if facts.semi_sync is None else []
    )
    for flaw, needs in (*with_plugin, (PromotionObstacleKind.PRIVILEGES, PROMOTION_PRIVILEGES)):
        try:
            facts.require_privileges(needs)
        except KingbusError as error:
            yield PromotionObstacle(flaw, str(error), error.hint)
    if facts.unlogged and facts.dialect.is_mariadb:
        yield log_updates_off_obstacle(facts)


def log_updates_off_obstacle(facts: DatabaseServerFacts) -> PromotionObstacle:
    """Build the reason why a server with `log_replica_updates=OFF` cannot be promoted.

    The relay receives only what a server writes to its binary log, and on MariaDB it also sees only the logged GTIDs.
    """
    return PromotionObstacle(
        PromotionObstacleKind.UNLOGGED,
        f"{facts.address} has {facts.unlogged}=OFF, so its binary log lacks what it has applied",
        f"promote another server, or restart this server with {facts.unlogged}=ON and let it "
        "replicate a new transaction",
    )


def _list_missing_data_obstacles(
    facts: DatabaseServerFacts, links: Sequence[ReplicaStatus]
) -> Iterator[PromotionObstacle]:
    address = facts.address
    rebuild = (
        "promote another server, or remove that setting and "
        f"run: {format_instance_seed_command(address, can_clone=facts.dialect.has_clone_plugin)}"
    )
    if filters := [each for link in links for each in link.filters] or facts.filters:
        listed = escape_and_truncate(", ".join(filters), 300)
        reason = f"{address} has every GTID, but not every row: it replicates with {listed}"
        yield PromotionObstacle(PromotionObstacleKind.FILTERS, reason, rebuild, hint_erases=True)
    if facts.loading:
        yield PromotionObstacle(
            PromotionObstacleKind.INCOMPLETE, f"at {address} {facts.loading}", "wait until the data import has finished"
        )
    if facts.skips:
        listed = escape_and_truncate(", ".join(facts.skips), 300)
        reason = f"{address} may have skipped changes: it replicates with {listed}"
        yield PromotionObstacle(PromotionObstacleKind.SKIPS, reason, rebuild, hint_erases=True)
    if facts.binlog_filters:
        yield PromotionObstacle(
            PromotionObstacleKind.LOG_FILTERS,
            f"{address} has {named(facts.binlog_filters)}, so replicas would never get some of its changes",
            "promote another server, or remove the binlog filter from this server's configuration and restart it",
        )


def advise_on_blocked_applier(facts: DatabaseServerFacts) -> str:
    """Name the sessions that may hold the lock for which the applier waits."""
    match [escape_and_truncate(each, 120) for each in facts.applier_blockers]:
        case []:
            return "run SHOW PROCESSLIST on that server to find the session that holds the lock"
        case [only]:
            return f"session {only} seems to hold the lock; let it finish, or run there: KILL {only.partition(' ')[0]}"
        case several:
            return (
                f"these are the likeliest to hold the lock, so check them there: session {', session '.join(several)}"
            )


def _blocked_applier_obstacle(facts: DatabaseServerFacts) -> PromotionObstacle:
    reason = f"the applier of {facts.address} waits for a lock of another session"
    return PromotionObstacle(PromotionObstacleKind.BLOCKED, reason, advise_on_blocked_applier(facts))


def _list_replication_obstacles(
    facts: DatabaseServerFacts, links: Sequence[ReplicaStatus]
) -> Iterator[PromotionObstacle]:
    address, dialect = facts.address, facts.dialect
    for link in links:
        if link.delay > CAUGHT_UP_LAG_SECONDS_MAX:
            lift = "; ".join(dialect.remove_delay_statements(link.name))
            hint = f"promote another server, or lift the delay there: {lift}"
            yield PromotionObstacle(
                PromotionObstacleKind.DELAYED, f"{address} applies with a delay of {link.delay} s", hint
            )
    if any(link.cannot_write for link in facts.links):
        yield PromotionObstacle(
            PromotionObstacleKind.DISK,
            f"{address} cannot write what it replicates: its disk is full or hangs",
            "free space on that server's disk; it tries again within a minute",
        )
    if facts.backup_lock:
        reason = f"a session at {address} holds a backup's lock: {facts.backup_lock}"
        hint = "promote another server, or end the backup that holds the lock"
        if facts.applier_blockers:
            hint += f"; {advise_on_blocked_applier(facts)}"
        yield PromotionObstacle(PromotionObstacleKind.LOCKED, reason, hint)
    if facts.is_applier_blocked:
        yield _blocked_applier_obstacle(facts)
    if not links:
        reason = f"{address} replicates neither from the relay nor from the source"
        yield PromotionObstacle(PromotionObstacleKind.STOPPED, reason, format_instance_add_command(address))
    is_running = any(link.is_running for link in links)
    for link in links:
        if is_running and not link.apply_error:
            continue
        hint = f"run there: {dialect.statement_for_channel(dialect.start, link.name)}"
        if error := link.apply_error or link.receive_error:
            seed = format_instance_seed_command(address, can_clone=dialect.has_clone_plugin)
            hint = f"fix the cause and {hint}; or rebuild it: {seed}"
        # Cut the failed statement from the error text, because it may contain a password.
        error = replace(error, text=error.text.partition(" Query:")[0])
        why = error or f"its {'receiver' if link.applies else 'applier'} is stopped"
        yield PromotionObstacle(
            PromotionObstacleKind.STOPPED, f"{address} does not replicate: {why}", hint, hint_erases=bool(error)
        )
