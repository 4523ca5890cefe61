"""Decides whether a replica could be promoted to be the source now. This module does no I/O.

It combines three inputs: the comparison of the server's transactions with the relay's (from `choice.decision`), the
cluster's stored record of the server, and the settings read with the operator's MySQL account.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from enum import StrEnum
from typing import Final, NamedTuple

from kingbus.base.errors import KingbusError
from kingbus.base.texts import (
    escape_and_truncate,
    format_instance_add_command,
    format_instance_seed_command,
    format_instance_verify_command,
    format_source_rejoin_command,
    format_source_reseeded_command,
)
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.privileges import INSTALL_PLUGIN, PROMOTION_PRIVILEGES
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.relay.source.choice.ranking import CAUGHT_UP_LAG_SECONDS_MAX, PromotionAssessment
from kingbus.relay.state.instances import ROLE_SEEDING, ROLE_SOURCE, DatabaseInstance
from kingbus.relay.state.suspects import POSSIBLE_CRASH_WARNING, SuspicionKind, classify_suspicion

_REMEMBERED_SERVERS_MAX: Final = 256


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
