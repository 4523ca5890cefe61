"""Decides what a guard does next: `decide` covers the failover, and `tend` covers each server. This
module does no I/O.

The first rule that matches wins. Each procedure checks everything again, and the leader refuses a
guard's promotion unless the source is lost and its commits were safe.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from kingbus.api_types import GuardViewData
from kingbus.procedures.shared import read_only, relay_users
from kingbus.procedures.shared.sets import subtract_known_gtids
from kingbus.servers.facts import Facts
from kingbus.servers.replica_status import ReplicaStatus
from kingbus.servers.semi_sync import unsafe_settings
from kingbus.source.choice.fitness import Judgement, channel_connects_to, rank_for_failover
from kingbus.state.choice import count_gtids_of_other_servers
from kingbus.state.instances import ROLE_FORMER_SOURCE, ROLE_SEEDING, ROLE_SOURCE, Instance
from kingbus.state.promotion import (
    OPEN,
    PROMOTION_BEGUN,
    PROMOTION_CALLING_OFF,
    PROMOTION_SWITCHED,
    cool_down_text,
)

BACKLOG_SECONDS_MAX: Final = 30


class Do(Enum):
    WATCH = auto()
    PROMOTE = auto()
    CALL_OFF = auto()
    PROTECT = auto()
    OPEN = auto()
    FENCE = auto()
    REJOIN = auto()
    MOVE = auto()
    """Point a replica that cannot reach its node at another node."""
    NOTE_START = auto()
    """Record that the server has been in its intended role since its last restart. The guard then
    treats later changes of its settings as an operator's, and leaves them alone.
    """
    NOTE_WIPE = auto()


@dataclass(frozen=True, slots=True)
class Action:
    """A guard's decision about the failover. `target` is the candidate to promote, and `why` is the
    reason why a lost source is not replaced.
    """

    do: Do
    target: str = ""
    why: str = ""


def decide(
    view: GuardViewData,
    judgements: Sequence[Judgement],
    *,
    cool_down: float,
    is_patient: bool = False,
    failed: Collection[str] = (),
) -> Action:
    """Decide whether to promote a candidate, call off a promotion, or keep watching. `failed` lists
    the candidates whose promotion has just failed.
    """
    record = view["promotion"]
    state, begun = (record["state"], record["candidate"]) if record else ("", "")
    is_lost = view["reach"] == "lost"
    fit, obstacle = choose(view, judgements, cool_down=cool_down)
    ready = [address for address in fit if address not in failed]

    if view.get("maintenance_until"):
        return Action(Do.WATCH, why=obstacle if is_lost else "")
    if state == PROMOTION_SWITCHED and not is_lost and begun not in failed:
        return Action(Do.PROMOTE, begun)
    # Promote another replica if the relay has switched to a candidate that died or cannot be made
    # writable.
    if state == PROMOTION_SWITCHED and ready:
        return Action(Do.PROMOTE, ready[0])
    if state == PROMOTION_BEGUN and is_lost and begun in ready:
        return Action(Do.PROMOTE, begun)
    if state == PROMOTION_CALLING_OFF or (state == PROMOTION_BEGUN and view["reach"] != "unknown"):
        # Cancel the unfinished promotion. The attempt is refused if a command is still running that
        # promotion.
        return Action(Do.CALL_OFF)
    if not is_lost:
        return Action(Do.WATCH)
    if not ready:
        return Action(Do.WATCH, why=obstacle)
    if is_patient and not view.get("lost_commits"):
        return Action(Do.WATCH, why="the source may still return (--patience)")
    return Action(Do.PROMOTE, ready[0])


def choose(
    view: GuardViewData, judgements: Sequence[Judgement], *, cool_down: float
) -> tuple[list[str], str]:
    """Return the candidates that could replace the source now, the best first. If there are none,
    the second value says why.
    """
    since = view["seconds_since_failover"]
    if view["obstacle"]:
        return [], view["obstacle"]
    if since is not None and since < cool_down:
        return [], cool_down_text(cool_down)
    others = rank_for_failover([each for each in judgements if each.address != view["source"]])
    if fit := [each.address for each in others if each.is_promotable]:
        return fit, ""
    alone = "the only candidate is the source (`kingbus instance add HOST:PORT --as USER`)"
    return [], "; ".join(map(_reason, others)) or alone


def readiness(
    view: GuardViewData, judgements: Sequence[Judgement], *, cool_down: float
) -> tuple[str, str]:
    """Return the candidate that would take over at once, or else "" and the obstacle.

    A candidate with a long backlog is still promoted if the source dies, but it is not ready.
    """
    fit, why = choose(view, judgements, cool_down=cool_down)
    best = next((each for each in judgements if fit and each.address == fit[0]), None)
    if best is not None and (best.seconds_behind or 0) > BACKLOG_SECONDS_MAX:
        return "", f"{best.address} would first need over {BACKLOG_SECONDS_MAX} s for its backlog"
    return fit[0] if fit else "", why


def _reason(found: Judgement) -> str:
    reason = found.reason if found.address in found.reason else f"{found.address}: {found.reason}"
    return f"{reason} ({found.hint})" if found.hint else reason


def tend(
    view: GuardViewData,
    entry: Instance,
    facts: Facts,
    ours: frozenset[str],
    before: Facts | None = None,
) -> Do:
    """Decide which step keeps one server in its recorded role.

    `ours` contains the addresses and identities of the relay and its sources. `before` is the
    server's state at the previous poll.
    """
    record = view["promotion"]
    # Leave the server alone if its UUID shows that a different server now has this address.
    if entry.identity not in {"", facts.uuid}:
        return Do.WATCH
    if entry.role == ROLE_SEEDING or entry.is_wiped or facts.is_in_group:
        return Do.WATCH
    is_promoting = record is not None and record["state"] in OPEN
    if record and is_promoting and entry.address in {view["source"], record["candidate"]}:
        return Do.WATCH
    if entry.role == ROLE_SOURCE:
        do = _decide_for_source(view, entry, facts) if entry.address == view["source"] else Do.WATCH
    elif entry.awaits_rejoin and not entry.held:
        do = _decide_for_lost_source(entry, facts)
    elif before is not None and _were_gtids_reset(before, facts):
        do = Do.NOTE_WIPE
    elif facts.loading:
        do = Do.WATCH
    else:
        do = _decide_for_replica(entry, facts, ours)
        # Move a replica only while the source is healthy, so that the move cannot delay a failover.
        may_move = view["reach"] == "heard" and not (is_promoting or entry.held)
        links = [
            link for link in list_unreachable_channels(facts) if link.address != view["source"]
        ]
        if do is Do.WATCH and may_move and any(channel_connects_to(link, ours) for link in links):
            do = Do.MOVE
    if view.get("maintenance_until") and do not in {Do.NOTE_START, Do.NOTE_WIPE}:
        return Do.WATCH
    return do


def _decide_for_source(view: GuardViewData, entry: Instance, facts: Facts) -> Do:
    if view.get("lost_commits"):
        is_reloaded = facts.loading or facts.executed == facts.purged
        is_allowed = "read_only" in facts.set_by_hand or not view["semi_sync"]
        return Do.FENCE if facts.is_writable and not (is_reloaded or is_allowed) else Do.WATCH
    is_new_start = facts.started != entry.started
    if not (is_new_start or entry.awaits_opening) or _is_standby(view, facts):
        return Do.WATCH
    # A source that a guard sees for the first time keeps its settings if it is already in use.
    is_found_in_use = facts.is_writable and not entry.started
    if view.get("semi_sync") and not is_found_in_use and _needs_semi_sync(facts):
        return Do.PROTECT
    # Wait until the relay replicates from the source, which proves that the source has lost no
    # commits.
    if view["reach"] != "heard":
        return Do.WATCH
    if facts.is_writable or read_only.is_read_only_by_operator(entry, facts):
        return Do.NOTE_START if is_new_start else Do.WATCH
    # Keep the server read-only if it may have lost rows in a crash, even though it has all GTIDs.
    if entry.suspect:
        return Do.WATCH
    # Make the source writable only if the leader says whether semi-sync is required, which version
    # 0.3.0 does not.
    is_told = "semi_sync" in view
    return Do.OPEN if is_told and not facts.loading else Do.WATCH


def _is_standby(view: GuardViewData, facts: Facts) -> bool:
    """Tell whether a read-only source is a replica of another server, and must stay read-only."""
    evidence = view.get("primary_evidence", "")
    if facts.is_writable or evidence == "promoted":
        return False
    # The source has written transactions of its own, so ignore replication channels that are
    # stopped or cannot connect as leftovers.
    if evidence == "wrote":
        return any(link.receives != "No" and not link.receive_error for link in facts.links)
    return evidence == "standby" or bool(facts.links)


def _decide_for_lost_source(entry: Instance, facts: Facts) -> Do:
    if entry.started not in {0, facts.started}:
        # An empty GTID set after a restart means a wipe. A rewind also empties the set for a
        # moment, but records the start time first.
        return Do.REJOIN if facts.executed else Do.NOTE_WIPE
    # A rejoin waits until a data import has ended. But this session is an application that is still
    # writing to the old source, so fence the server.
    is_in_use = facts.loading and facts.is_writable and facts.executed != facts.purged
    return Do.FENCE if is_in_use else Do.REJOIN


def _decide_for_replica(entry: Instance, facts: Facts, ours: frozenset[str]) -> Do:
    """Choose the guard's next step for a replica, or for a former source that is not rejoined
    automatically.
    """
    links = [link for link in facts.links if channel_connects_to(link, ours)]
    is_former = entry.role == ROLE_FORMER_SOURCE
    has_restarted = entry.started not in {0, facts.started}
    if not links and not is_former:
        is_empty = not count_gtids_of_other_servers(facts.uuid, facts.executed)
        return Do.NOTE_WIPE if has_restarted and is_empty else Do.WATCH
    if has_restarted and facts.is_writable and "read_only" not in facts.set_by_hand:
        return Do.FENCE
    if links and not entry.held:
        # With semi-sync on, the applier waits for acknowledgements that nobody sends. The setting
        # comes from a source's option file, or from a call-off that could not reach the candidate.
        if facts.semi_sync and facts.semi_sync.lacks_semi_sync_replicas:
            return Do.REJOIN
        if has_restarted and all(link.is_stopped for link in links):
            return Do.REJOIN
        refused = [link.user for link in links if link.is_login_refused and link.applies]
        if any(relay_users.is_created(user, facts.server_id) for user in refused):
            return Do.REJOIN
    return Do.WATCH if facts.started == entry.started else Do.NOTE_START


def list_unreachable_channels(facts: Facts) -> list[ReplicaStatus]:
    """List the running channels that cannot reach their only source address, and can safely be
    moved to another node now.
    """
    dialect = facts.dialect
    if dialect.has_source_lists or facts.backup_lock or facts.is_applier_blocked:
        return []
    links = [each for each in facts.links if each.cannot_connect and each.is_by_gtid]
    # Skip a MariaDB channel with a backlog, because moving it discards its relay log, whose
    # transactions the relay may have purged.
    return [
        each for each in links if each.applies and not (dialect.is_mariadb and each.has_backlog)
    ]


def _were_gtids_reset(before: Facts, facts: Facts) -> bool:
    """Return whether a running server's GTIDs were reset or set by hand, as happens when a dump is
    loaded.
    """
    if (before.uuid, before.started) != (facts.uuid, facts.started):
        return False
    # GTIDs have disappeared. Count that as a reset only if other servers' GTIDs are gone too,
    # because a rewind removes only the server's own.
    if subtract_known_gtids(facts, before.executed, facts.executed):
        had, has = (
            count_gtids_of_other_servers(each.uuid, each.executed) for each in (before, facts)
        )
        return has < had or not facts.executed
    # Loading a dump resets and sets the GTIDs in quick succession, so no poll may have seen them
    # missing.
    is_stopped = bool(before.links) and not any(link.applies for link in facts.links)
    is_set = before.purged != facts.purged == facts.executed
    return is_stopped and is_set and "super_read_only" not in facts.guards


def _needs_semi_sync(facts: Facts) -> bool:
    if (semi_sync := facts.semi_sync) is None:
        return True
    if not semi_sync.is_enabled:
        is_off_by_hand = (
            semi_sync.variable("enabled") in facts.set_by_hand | facts.persisted_semi_sync
        )
        return not is_off_by_hand
    return any(unsafe_settings(semi_sync, is_in_group=False))
