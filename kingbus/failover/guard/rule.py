"""The decision rules of the guard (`kingbus source guard`). This module does no I/O.

`decide_failover` determines whether to promote a replica, and `decide_server_action` determines how to keep each
database server in its recorded role. The first rule that matches wins. The procedure that carries out a decision checks
everything again, and the cluster's leader refuses an automatic promotion unless the source is unreachable and the relay
has all its confirmed commits.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from kingbus.base.api_types import GuardViewData
from kingbus.failover.fitness import PromotionObstacleKind, channel_connects_to
from kingbus.failover.shared import observations, relay_users
from kingbus.mysql.servers.attachment import KEPT_NET_TIMEOUT_SECONDS_MAX
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.semi_sync import iter_unsafe_semi_sync_settings
from kingbus.relay.source.choice.ranking import PromotionAssessment, rank_for_failover
from kingbus.relay.state.choice import count_gtids_of_other_servers
from kingbus.relay.state.failover_obstacles import (
    FailoverObstacle,
    FailoverObstacleKind,
    cool_down_obstacle,
    read_obstacle,
)
from kingbus.relay.state.instances import ROLE_FORMER_SOURCE, ROLE_SEEDING, ROLE_SOURCE, DatabaseInstance
from kingbus.relay.state.promotion import OPEN, PROMOTION_BEGUN, PROMOTION_CALLING_OFF, PROMOTION_SOURCE_SWITCHED

_CONNECTION_ERRORS: Final = frozenset((2003, 2005, 2013))
"""The client library's errors for no connection, an unknown host and a lost connection."""


class GuardAction(Enum):
    WATCH = auto()
    PROMOTE = auto()
    CALL_OFF = auto()
    PROTECT = auto()
    OPEN = auto()
    FENCE = auto()
    REJOIN = auto()
    MOVE = auto()
    """Point a replica that cannot reach its node, or whose node is leaving, at another node."""
    SHORTEN_TIMEOUT = auto()
    """Make a replica give up on a silent node within seconds, since a failover waits for that."""
    NOTE_START = auto()
    """Record the database server's latest start time, which confirms that the server has been in its intended role
    since that restart. The guard then assumes that an operator made any later change of settings, and does not revert
    it.
    """
    NOTE_WIPE = auto()


@dataclass(frozen=True, slots=True)
class Action:
    """The guard's decision on whether to replace the source. `candidate_address` is the address of the replica to
    promote, and `obstacle` explains why an unreachable source is not being replaced.
    """

    action: GuardAction
    candidate_address: str = ""
    obstacle: FailoverObstacle | None = None


def decide_failover(
    view: GuardViewData,
    judgements: Sequence[PromotionAssessment],
    *,
    cool_down: float,
    is_patient: bool = False,
    failed: Collection[str] = (),
) -> Action:
    """Decide whether the guard promotes a replica to source, calls off an unfinished promotion, or keeps watching.
    `failed` lists the replicas whose promotion has just failed.
    """
    record = view["promotion"]
    state, begun = (record["state"], record["candidate"]) if record else ("", "")
    is_lost = view["reach"] == "lost"
    fit, obstacle = rank_promotable_replicas(view, judgements, cool_down=cool_down)
    ready = [address for address in fit if address not in failed]

    if view.get("maintenance_until"):
        return Action(GuardAction.WATCH, obstacle=obstacle if is_lost else None)
    if state == PROMOTION_SOURCE_SWITCHED and not is_lost and begun not in failed:
        return Action(GuardAction.PROMOTE, begun)
    # The relay has already switched to a new source, but that server has died or cannot be made writable. Promote the
    # next best replica instead.
    if state == PROMOTION_SOURCE_SWITCHED and ready:
        return Action(GuardAction.PROMOTE, ready[0])
    if state == PROMOTION_BEGUN and is_lost and begun in ready:
        return Action(GuardAction.PROMOTE, begun)
    if state == PROMOTION_CALLING_OFF or (state == PROMOTION_BEGUN and view["reach"] != "unknown"):
        # Call off the promotion that somebody began and did not finish. The call-off is refused if another process is
        # still running that promotion.
        return Action(GuardAction.CALL_OFF)
    if not is_lost:
        return Action(GuardAction.WATCH)
    if not ready:
        return Action(GuardAction.WATCH, obstacle=obstacle)
    if is_patient and not view.get("lost_commits"):
        text = "waiting for the time given with --patience, because the unreachable source may still return"
        return Action(GuardAction.WATCH, obstacle=FailoverObstacle(FailoverObstacleKind.PATIENCE, text))
    return Action(GuardAction.PROMOTE, ready[0])


def rank_promotable_replicas(
    view: GuardViewData, judgements: Sequence[PromotionAssessment], *, cool_down: float
) -> tuple[list[str], FailoverObstacle | None]:
    """Return the addresses of the replicas that could be promoted now, the best first, or else the obstacle."""
    since = view["seconds_since_failover"]
    if view["obstacle"]:
        return [], read_obstacle(view)
    if since is not None and since < cool_down:
        return [], cool_down_obstacle(cool_down)
    others = rank_for_failover([each for each in judgements if each.address != view["source"]])
    if fit := [each.address for each in others if each.is_promotable]:
        return fit, None
    alone = "the only candidate is the source (`kingbus instance add HOST:PORT --as USER`)"
    text = "; ".join(map(_describe_unfit_candidate, others)) or alone
    return [], FailoverObstacle(FailoverObstacleKind.NO_CANDIDATE, text)


def _describe_unfit_candidate(found: PromotionAssessment) -> str:
    reason = found.reason if found.address in found.reason else f"{found.address}: {found.reason}"
    if found.code == PromotionObstacleKind.SUSPECT:
        # The right step depends on the other servers, so the leader's status names it.
        return reason
    return f"{reason} ({found.hint})" if found.hint else reason


def decide_server_action(
    view: GuardViewData,
    entry: DatabaseInstance,
    facts: DatabaseServerFacts,
    ours: frozenset[str],
    before: DatabaseServerFacts | None = None,
) -> GuardAction:
    """Decide what the guard must do to keep one database server in its recorded role, such as making a restarted
    replica read-only again.

    `ours` contains the addresses and identities of the relay and its sources. `before` is the server's state at the
    previous poll.
    """
    record = view["promotion"]
    # Take no action if the server's UUID differs from the recorded UUID, because a different database server now
    # answers at this address.
    if entry.identity not in {"", facts.uuid}:
        return GuardAction.WATCH
    if entry.role == ROLE_SEEDING or entry.is_wiped or facts.is_in_group:
        return GuardAction.WATCH
    is_promoting = record is not None and record["state"] in OPEN
    if record and is_promoting and entry.address in {view["source"], record["candidate"]}:
        return GuardAction.WATCH
    if entry.role == ROLE_SOURCE:
        do = _decide_action_at_source(view, entry, facts) if entry.address == view["source"] else GuardAction.WATCH
    elif entry.awaits_rejoin and not entry.held:
        do = _decide_for_replaced_source(entry, facts)
    elif before is not None and _were_gtids_reset(before, facts):
        do = GuardAction.NOTE_WIPE
    elif facts.loading:
        do = GuardAction.WATCH
    else:
        do = _choose_action_for_replica(entry, facts, ours)
        # Point a replica at another relay node only while the source is healthy, so that this work cannot delay a
        # failover.
        may_move = view["reach"] == "heard" and not (is_promoting or entry.held)
        if do is GuardAction.WATCH and may_move:
            do = _decide_for_channels(view, facts, ours)
    if view.get("maintenance_until") and do not in {GuardAction.NOTE_START, GuardAction.NOTE_WIPE}:
        return GuardAction.WATCH
    return do


def _decide_for_channels(view: GuardViewData, facts: DatabaseServerFacts, ours: frozenset[str]) -> GuardAction:
    def leads_to_relay(link: ReplicaStatus) -> bool:
        return link.address != view["source"] and channel_connects_to(link, ours)

    if list_channels_to_move(view, facts, ours):
        return GuardAction.MOVE
    link = find_channel_needing_short_timeout(facts)
    return GuardAction.SHORTEN_TIMEOUT if link and leads_to_relay(link) else GuardAction.WATCH


def find_channel_needing_short_timeout(facts: DatabaseServerFacts) -> ReplicaStatus | None:
    """Return the channel that would wait long for a silent node, if it can safely reconnect now.

    The timeout applies to all channels, so a server with several running ones is left alone.
    """
    dialect, running = facts.dialect, [each for each in facts.links if not each.is_stopped]
    if facts.net_timeout <= KEPT_NET_TIMEOUT_SECONDS_MAX or len(running) != 1:
        return None
    if facts.backup_lock or facts.is_applier_blocked or not dialect.supports_multiple_channels:
        return None
    (link,) = running
    is_well = link.applies and link.receives == "Yes" and not link.cannot_write
    loses_relay_log = dialect.is_mariadb and link.has_backlog
    return link if is_well and link.is_by_gtid and not loses_relay_log else None


def is_server_action_outdated(decided: GuardViewData, latest: GuardViewData, address: str) -> bool:
    """Return whether an action at the server `address`, which was chosen from the cluster state `decided`, must be
    chosen anew because of the state `latest`. That is the case if the source, the promotion, the maintenance period or
    the cluster's record of that server has changed.
    """
    keys = "source", "promotion", "maintenance_until"
    before, now = (
        [DatabaseInstance.from_api_row(row) for row in view["instances"] if row["address"] == address]
        for view in (decided, latest)
    )
    return before != now or any(decided.get(key) != latest.get(key) for key in keys)


def _decide_action_at_source(view: GuardViewData, entry: DatabaseInstance, facts: DatabaseServerFacts) -> GuardAction:
    if view.get("lost_commits"):
        is_reloaded = facts.loading or facts.executed == facts.purged
        is_allowed = "read_only" in facts.set_by_hand or not view["semi_sync"]
        return GuardAction.FENCE if facts.is_writable and not (is_reloaded or is_allowed) else GuardAction.WATCH
    is_new_start = facts.started != entry.started
    if not (is_new_start or entry.awaits_opening) or is_source_a_read_only_replica(view, facts):
        return GuardAction.WATCH
    # Do not change the semi-sync settings of a source that is already writable when the guard first sees it, because
    # applications are using that server.
    is_found_in_use = facts.is_writable and not entry.started
    if view.get("semi_sync") and not is_found_in_use and _should_enable_semi_sync(facts):
        return GuardAction.PROTECT
    # Keep a restarted source read-only until the relay replicates from it again. Only then has the relay verified that
    # the source lost no commits in the restart.
    if view["reach"] != "heard":
        return GuardAction.WATCH
    if facts.is_writable or observations.is_read_only_by_operator(entry, facts):
        return GuardAction.NOTE_START if is_new_start else GuardAction.WATCH
    # Keep the source read-only if it may have lost rows in a crash, which can happen even though its GTID set is
    # complete.
    if entry.suspect:
        return GuardAction.WATCH
    return GuardAction.WATCH if facts.loading else GuardAction.OPEN


def is_source_a_read_only_replica(view: GuardViewData, facts: DatabaseServerFacts) -> bool:
    """Tell whether the server that the relay reads from is itself a read-only replica of another server. The guard must
    not make such a server writable.
    """
    evidence = view["primary_evidence"]
    if facts.is_writable or evidence == "promoted":
        return False
    # The server has written its own transactions, so it has been a primary. Treat it as a replica only if one of its
    # replication channels is running without errors; other channels are leftovers.
    if evidence == "wrote":
        return any(link.receives != "No" and not link.receive_error for link in facts.links)
    return evidence == "standby" or bool(facts.links)


def _decide_for_replaced_source(entry: DatabaseInstance, facts: DatabaseServerFacts) -> GuardAction:
    if entry.started not in {0, facts.started}:
        # If the former source has restarted with an empty GTID set, its data was wiped. Undoing its unreplicated
        # transactions (a rewind) also empties the set briefly, but a rewind records the server's start time first, and
        # so never gets here.
        return GuardAction.REJOIN if facts.executed else GuardAction.NOTE_WIPE
    # A session that writes to a former source normally counts as a data import, and delays reattaching the server as a
    # replica. If the server is writable and still has its binary log, the writer is probably an application, so make
    # the server read-only at once.
    is_in_use = facts.loading and facts.is_writable and facts.executed != facts.purged
    return GuardAction.FENCE if is_in_use else GuardAction.REJOIN


def _choose_action_for_replica(
    entry: DatabaseInstance, facts: DatabaseServerFacts, ours: frozenset[str]
) -> GuardAction:
    """Choose the guard's next action for a replica, or for a former source that is not reattached as a replica
    automatically.
    """
    links = [link for link in facts.links if channel_connects_to(link, ours)]
    is_former = entry.role == ROLE_FORMER_SOURCE
    has_restarted = entry.started not in {0, facts.started}
    if not links and not is_former:
        is_empty = not count_gtids_of_other_servers(facts.uuid, facts.executed)
        return GuardAction.NOTE_WIPE if has_restarted and is_empty else GuardAction.WATCH
    if has_restarted and facts.is_writable and "read_only" not in facts.set_by_hand:
        return GuardAction.FENCE
    if links and not entry.held:
        # Reattach a replica that has source-side semi-sync enabled, because its applier waits for acknowledgements that
        # nobody sends. The setting comes from an option file written for a source, or from a called-off promotion that
        # could not reach this server.
        if facts.semi_sync and facts.semi_sync.lacks_semi_sync_replicas:
            return GuardAction.REJOIN
        if has_restarted and all(link.is_stopped for link in links):
            return GuardAction.REJOIN
        refused = [link.user for link in links if link.is_login_refused and link.applies]
        if any(relay_users.is_generated_replica_user(user, facts.server_id) for user in refused):
            return GuardAction.REJOIN
    return GuardAction.WATCH if facts.started == entry.started else GuardAction.NOTE_START


def list_channels_to_move(view: GuardViewData, facts: DatabaseServerFacts, ours: frozenset[str]) -> list[ReplicaStatus]:
    """List a replica's channels to the relay that the guard should point at another node now."""
    if facts.backup_lock or facts.is_applier_blocked:
        return []
    links = [each for each in facts.links if each.address != view["source"] and channel_connects_to(each, ours)]
    if not links:
        # A replica that has restarted knows only the address of its source.
        removed = view["removed_listeners"]
        links = [each for each in facts.links if each.address in removed and not (each.source_id or each.source_uuid)]
    return [each for each in links if each.is_by_gtid and _needs_other_node(view, facts, each)]


def _needs_other_node(view: GuardViewData, facts: DatabaseServerFacts, link: ReplicaStatus) -> bool:
    if link.address in view["removed_listeners"]:
        # MySQL's list of the nodes may have only removed ones.
        return link.cannot_connect or has_given_up_connecting(facts, link)
    if facts.dialect.supports_connection_failover:
        return False
    if link.address in view["leaving_listeners"]:
        return link.receives != "No"
    # The node may return, so let MariaDB apply its relay log first, which a move would discard.
    return link.cannot_connect and link.applies and not (facts.dialect.is_mariadb and link.has_backlog)


def has_given_up_connecting(facts: DatabaseServerFacts, link: ReplicaStatus) -> bool:
    """Return whether MySQL's receiver has ended after the few attempts that it makes at each listed node."""
    has_ended = link.receives == "No" and link.applies and link.receive_error.number in _CONNECTION_ERRORS
    return has_ended and facts.dialect.supports_connection_failover


def _were_gtids_reset(before: DatabaseServerFacts, facts: DatabaseServerFacts) -> bool:
    """Return whether a server's GTID set was reset or overwritten between the two polls `before` and `facts`, without a
    restart. That happens when somebody loads a dump into the server.
    """
    if (before.uuid, before.started) != (facts.uuid, facts.started):
        return False
    # Some GTIDs have disappeared since the last poll. Count that as a reset only if GTIDs from other servers are gone
    # too, because undoing a former source's unreplicated transactions removes only its own GTIDs.
    if facts.missing_gtids(before.executed):
        had, has = (count_gtids_of_other_servers(each.uuid, each.executed) for each in (before, facts))
        return has < had or not facts.executed
    # Also detect a reset that happened between two polls. Loading a dump clears the GTIDs and then sets gtid_purged at
    # once, so no poll may have seen an empty set.
    is_stopped = bool(before.links) and not any(link.applies for link in facts.links)
    is_set = before.purged != facts.purged == facts.executed
    return is_stopped and is_set and "super_read_only" not in facts.guards


def _should_enable_semi_sync(facts: DatabaseServerFacts) -> bool:
    if (semi_sync := facts.semi_sync) is None:
        return True
    if not semi_sync.is_enabled:
        is_off_by_hand = semi_sync.variable_name_for("enabled") in facts.set_by_hand | facts.persisted_semi_sync
        return not is_off_by_hand
    return any(iter_unsafe_semi_sync_settings(semi_sync, is_in_group=False))
