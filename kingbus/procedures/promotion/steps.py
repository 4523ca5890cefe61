"""Decides the next step of a promotion. Pure, so a repeated command continues at any point.

The order keeps every confirmed commit: the old source stops committing, the candidate gets all that
exists, semi-sync is on at the candidate, the relay changes, and only then can anybody write there.
Whatever may fail or take long comes before the old source is made read-only.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import MARIADB, Position
from kingbus.procedures.promotion import rights
from kingbus.procedures.promotion.observations import (
    Old,
    PromotionError,
    Reach,
    Readiness,
    RelayState,
    ServerState,
    is_temporary,
)
from kingbus.servers.privileges import SEE_REPLICATION
from kingbus.servers.replica_status import ReplicaStatus
from kingbus.servers.server_info import mariadb_uuid
from kingbus.texts import plain, shell_word

CLOSE_SECONDS: Final = 2
"""The old source takes writes until the candidate lags no more than this."""
_NAMED_MAX: Final = 500


class Kind(Enum):
    INSTALL = auto()
    APPLY = auto()
    START = auto()
    ATTACH = auto()
    RELEASE = auto()
    FENCE = auto()
    EXPEL = auto()
    CUT = auto()
    SEMI_SYNC = auto()
    CHANGE = auto()
    DETACH = auto()
    OPEN = auto()
    WAIT = auto()
    DONE = auto()


@dataclass(frozen=True, slots=True)
class Step:
    """`why` is what a WAIT waits for; `links` and `old` are what a step concerns."""

    kind: Kind
    why: str = ""
    links: tuple[ReplicaStatus, ...] = ()
    old: Old | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Scene:
    """Everything that decides.

    `done` has the steps of this run, each with its channel, its server or "". `is_starved`: the
    candidate has neither received nor applied anything for some time. `is_late`: half of the time
    is over. `old` is the relay's source before the change, `upstreams` are the servers of
    `upstream_links`, as they were when the run began.
    """

    relay: RelayState
    verdict: Readiness
    old: Old
    new: ServerState
    upstreams: tuple[Old, ...] = ()
    accepts_loss: bool = False
    done: frozenset[tuple[Kind, str]] = frozenset()
    is_starved: bool = False
    is_late: bool = False


def next_step(scene: Scene) -> Step:
    """Raises PromotionError if waiting would not help."""
    _check(scene)
    # After the change the receiver shows that, and may have the account's only connection.
    if scene.verdict.verdict == "unreachable" and not _is_pulled_from(scene):
        return Step(Kind.WAIT, f"the relay cannot ask the candidate: {scene.verdict.reason}")
    if required_semi_sync(scene) is not None and scene.new.semi_sync is None:
        # A dump only uses semi-sync if the plugin was there when it began.
        return Step(Kind.INSTALL)
    return _after_change(scene) if scene.relay.is_changed else _before_change(scene)


def _is_pulled_from(scene: Scene) -> bool:
    return scene.relay.is_changed and scene.relay.status == "running"


def _check(scene: Scene) -> None:
    new, old = scene.new, scene.old
    _check_logging(scene)
    if scene.verdict.verdict == "unfit":
        raise PromotionError(scene.verdict.reason, hint=scene.verdict.hint)
    if new.is_in_group or not new.dialect.has_channels:
        what = "belongs to a group, which chooses its own primary"
        raise PromotionError(
            f"{new.address} {what if new.is_in_group else 'is older than MySQL 5.7'}",
            hint="repeat the command without --promote",
        )
    installs = new.semi_sync is None and required_semi_sync(scene) is not None
    rights.check(new, rights.TAKE_OVER + (rights.INSTALL if installs else ()))
    for replaced in (old, *scene.upstreams):
        if replaced.state is not None:
            rights.check(
                replaced.state, SEE_REPLICATION if _is_fenced(scene, replaced) else rights.FENCE
            )
    if old.reach is Reach.HIDDEN and not (scene.relay.is_changed or scene.accepts_loss):
        raise PromotionError(
            f"the old source is alive, but cannot be made read-only from here: {old.why}",
            hint="make the login work there, or shut it down; --accept-loss leaves it as it is",
        )
    if not scene.accepts_loss:
        _check_upstreams(scene)


def _check_logging(scene: Scene) -> None:
    """The relay gets only what the candidate logs, and knows of MariaDB only what it has logged."""
    new = scene.new
    is_unknown = new.dialect.is_mariadb and (scene.verdict.missing or not scene.relay.is_changed)
    if new.unlogged and (is_unknown or scene.upstreams) and not _is_in_use(scene):
        raise PromotionError(
            f"{new.address} has {new.unlogged}=OFF, so its binary log lacks what it has applied",
            hint=f"promote another server, or restart it with {new.unlogged}=ON and let it "
            "replicate a new transaction",
        )


def _check_upstreams(scene: Scene) -> None:
    """Refuse if a primary from which the candidate gets its data would stay writable."""
    new, relay = scene.new, scene.relay
    for old in scene.upstreams:
        is_heard = any(link.receives == "Yes" for link in _links_to(scene, old))
        if old.reach is Reach.HIDDEN or (old.reach is Reach.LOST and is_heard):
            raise PromotionError(
                f"{new.address} replicates from {old.address}, which is alive, but cannot be "
                f"made read-only from here: {old.why}",
                hint="make the login work there, or shut it down; --accept-loss leaves it as it is",
            )
    known = {new.address, new.uuid, *relay.own, *_former(relay)}
    known |= {old.address for old in scene.upstreams}
    further = [(new.address, link) for link in _doubtful_links(scene)]
    states = [old.state for old in scene.upstreams if old.state]
    further += [(state.address, link) for state in states for link in state.links]
    for address, link in further:
        if link.receives == "Yes" and not _leads_to(link, frozenset(known)):
            raise PromotionError(
                f"{address} replicates from {link.address}, which is alive and would go on taking "
                "writes, but is not the relay's source",
                hint="if it has other data, --accept-loss leaves it as it is. Otherwise pull from "
                f"it first, and repeat: kingbus source failover --to {shell_word(link.address)}",
            )


def upstream_links(relay: RelayState, new: ServerState) -> tuple[ReplicaStatus, ...]:
    """The channels to servers that the candidate replaces beside the relay's source.

    Beside a channel to the relay or its sources, others lead to other data. Those are also all
    that an earlier run leaves, so at the relay's source only the default channel counts, and not
    once it has replaced another and is writable.
    """
    links = [link for link in new.links if not _is_relayed(relay, link)]
    if listed := [link for link in links if _leads_to(link, relay.upstream)]:
        return tuple(link for link in listed if not _leads_to(link, _former(relay)))
    if len(new.links) != 1 or not links:
        return ()
    may_be_left = relay.is_changed and (links[0].name or (relay.former and not new.guards))
    return () if may_be_left else (links[0],)


def _doubtful_links(scene: Scene) -> tuple[ReplicaStatus, ...]:
    """The channels that may lead to the candidate's primary as well as to other data."""
    if _ours(scene) or any(kind is Kind.DETACH for kind, _ in scene.done):
        return ()
    is_promoted = _is_in_use(scene) and bool(scene.relay.former)
    return tuple(link for link in scene.new.links if not (is_promoted and link.name))


def _before_change(scene: Scene) -> Step:
    relay, direct = scene.relay, _direct(scene)
    is_fed = any(link.receives == "Yes" for link in direct)
    if relay.status in {"stopped", "error"} and not is_fed and _undrained(scene):
        raise PromotionError(
            f"the relay lacks transactions of {scene.old.address}, and does not pull from it: "
            + (relay.error or "the receiver is stopped"),
            hint="add --accept-loss to go on without them, or: kingbus source start",
        )
    step = _applying_own_log(scene) or _supplying(scene) or _fencing(scene) or _draining(scene)
    if step := step or _draining_upstreams(scene):
        return step
    # An old source that wakes up could still have a commit acknowledged by the candidate.
    receiving = tuple(link for link in direct if link.receives != "No")
    if receiving and not (scene.verdict.missing and _is_supplied(scene)):
        return Step(Kind.CUT, links=receiving)
    if scene.verdict.missing or any(_has_unique(scene, link) for link in direct):
        return _lagging(scene)
    if scene.verdict.verdict == "behind":
        return Step(Kind.WAIT, scene.verdict.reason)
    # Not earlier, because the candidate's applier would wait for an acknowledgement.
    return _switching_on(scene) or Step(Kind.CHANGE)


def _after_change(scene: Scene) -> Step:
    new, relay = scene.new, scene.relay
    direct = _direct(scene)
    if step := _stopping_old_source(scene) or _applying_own_log(scene) or _supplying(scene):
        return step
    if step := _draining_upstreams(scene):
        return step
    if not _is_in_use(scene) and (step := _draining_after_change(scene)):
        return step
    if receiving := tuple(link for link in direct if link.receives != "No"):
        return Step(Kind.CUT, links=receiving)
    if scene.verdict.missing or any(_has_unique(scene, link) for link in direct):
        return _lagging(scene)
    if step := _switching_on(scene):
        return step
    if links := (*_to_relay(scene), *direct):
        return Step(Kind.DETACH, links=links)
    if relay.status != "running":
        why = f": {relay.error}" if relay.error else ""
        return Step(Kind.WAIT, f"the relay does not pull from {new.address} yet{why}")
    is_active = relay.is_semi_sync_active and new.semi_sync is not None and new.semi_sync.is_waiting
    if required_semi_sync(scene) is not None and not is_active:
        return Step(Kind.WAIT, f"semi-sync between {new.address} and the relay is not active yet")
    return Step(Kind.OPEN if new.guards or new.persisted else Kind.DONE)


def _is_in_use(scene: Scene) -> bool:
    """Whether the candidate is promoted already, so that applications may write there."""
    return scene.relay.is_changed and not scene.new.guards and not _ours(scene)


# -- the old source -------------------------------------------------------------------------


def _former(relay: RelayState) -> frozenset[str]:
    return frozenset((relay.former, relay.former_uuid)) - {""}


def _is_supplied(scene: Scene) -> bool:
    """Whether a direct channel may bring the candidate more."""
    return any(old.reach is Reach.ANSWERS for old in (scene.old, *scene.upstreams))


def _is_fenced(scene: Scene, old: Old) -> bool:
    if old.state is None:
        return False
    if not old.state.dialect.is_mariadb:
        return "super_read_only" in old.state.guards
    # The lock would only hold up the applier of one that is a replica.
    is_replica = (scene.relay.is_changed or old is not scene.old) and bool(old.state.links)
    return "read_only" in old.state.guards and (old.is_locked or is_replica)


def _stopping(scene: Scene, old: Old) -> Step | None:
    if old.state is None:
        return None
    if not _is_fenced(scene, old):
        return Step(Kind.FENCE, old=old)
    return Step(Kind.EXPEL, old=old) if old.has_writers else None


def _stopping_old_source(scene: Scene) -> Step | None:
    return _stopping(scene, scene.old)


def _draining_upstreams(scene: Scene) -> Step | None:
    """The relay does not pull from them, so the candidate's own channel must get all they have."""
    had = scene.relay.executed.union(scene.new.executed)
    for old in scene.upstreams:
        if old.state is None:
            continue
        stopping = _stopping(scene, old)
        left = GtidSet() if scene.accepts_loss else beyond(old.state, old.state.executed, had)
        if not left:
            if stopping is not None:
                return stopping
            continue
        why = f"{old.address} has transactions that {scene.new.address} lacks: {short(left)}"
        link = next(iter(_links_to(scene, old)), None)
        if link is None or (link.receives == "No" and (Kind.START, link.name) in scene.done):
            raise PromotionError(
                f"{why}; {(link and link.receive_error) or 'it does not receive them'}",
                hint="let it replicate them and repeat; --accept-loss goes on without them",
            )
        if not link.applies or link.receives == "No":
            return _once(scene, Kind.START, link)
        is_close = link.seconds_behind <= CLOSE_SECONDS or (scene.is_late and not scene.is_starved)
        if stopping is not None and link.receives == "Yes" and is_close:
            return stopping
        why += f"; {link.receive_error}" if link.receive_error else ""
        return Step(Kind.WAIT, f"{why} (--accept-loss goes on without them)")
    return None


def _fencing(scene: Scene) -> Step | None:
    step = _stopping_old_source(scene)
    if step is None or step.kind is not Kind.FENCE:
        return step
    if first := _draining_upstreams(scene):
        return first  # the relay's source may be their replica, and the lock would hold it up
    verdict = scene.verdict
    if verdict.missing:
        flows = any(link.applies and link.receives == "Yes" for link in _ours(scene))
        is_close = verdict.seconds_behind is not None and verdict.seconds_behind <= CLOSE_SECONDS
        # A candidate that is slower than the source only catches up once the writes have stopped.
        if not flows or not (is_close or (scene.is_late and not scene.is_starved)):
            return _lagging(scene)
    return step


def _undrained(scene: Scene) -> GtidSet:
    """What only the old source has. The relay checks that too, but may not reach it."""
    old = scene.old.state
    if old is None or scene.accepts_loss:
        return GtidSet()
    return beyond(old, old.executed, scene.relay.executed.union(scene.new.executed))


def _draining(scene: Scene) -> Step | None:
    left = _undrained(scene)
    if not left:
        return None
    why = f"{scene.old.address} has transactions that the relay lacks: {short(left)}"
    if scene.relay.status != "running":
        why += f"; the receiver: {scene.relay.error or scene.relay.status}"
    return Step(Kind.WAIT, f"{why} (--accept-loss goes on without them)")


def _draining_after_change(scene: Scene) -> Step | None:
    """The relay has left the old source, so only the candidate's own channel can get the rest."""
    waiting = _draining(scene)
    if waiting is None:
        return None
    for link in _direct(scene):
        is_on = link.applies and link.receives != "No"
        return waiting if is_on else _once(scene, Kind.START, link)
    raise PromotionError(
        f"{scene.old.address} has transactions that {scene.new.address} and the relay lack: "
        + short(_undrained(scene)),
        hint="add --accept-loss to go on without them, or get them first: "
        f"kingbus source failover --to {shell_word(scene.old.address)}",
    )


# -- the candidate's channels ---------------------------------------------------------------


def _leads_to(link: ReplicaStatus, names: frozenset[str]) -> bool:
    return not names.isdisjoint((link.address, link.source_uuid, mariadb_uuid(link.source_id)))


def _is_relayed(relay: RelayState, link: ReplicaStatus) -> bool:
    return is_temporary(link) or _leads_to(link, relay.own)


def _to_relay(scene: Scene) -> tuple[ReplicaStatus, ...]:
    return tuple(link for link in scene.new.links if _is_relayed(scene.relay, link))


def _links_to(scene: Scene, old: Old) -> tuple[ReplicaStatus, ...]:
    return tuple(link for link in scene.new.links if link.address == old.address)


def _direct(scene: Scene) -> tuple[ReplicaStatus, ...]:
    relayed = _to_relay(scene)
    upstream = scene.relay.upstream | {old.address for old in scene.upstreams}
    return tuple(
        link for link in scene.new.links if link not in relayed and _leads_to(link, upstream)
    )


def _ours(scene: Scene) -> tuple[ReplicaStatus, ...]:
    return (*_to_relay(scene), *_direct(scene))


def other_links(scene: Scene) -> tuple[ReplicaStatus, ...]:
    """The channels that lead neither to the relay nor to one of its sources; they stay."""
    ours = _ours(scene)
    return tuple(link for link in scene.new.links if link not in ours)


def _has_backlog(scene: Scene, link: ReplicaStatus) -> bool:
    if link.received is None:
        return link.has_backlog
    return bool(beyond(scene.new, link.received, scene.new.executed))


def _has_unique(scene: Scene, link: ReplicaStatus) -> bool:
    """Whether its relay log may have transactions that nobody else has, perhaps confirmed ones."""
    if link.received is None:
        return link.has_backlog
    return bool(beyond(scene.new, link.received, scene.relay.executed.union(scene.new.executed)))


def _applying_own_log(scene: Scene) -> Step | None:
    for link in _direct(scene):
        if not link.applies and _has_unique(scene, link):
            return _once(scene, Kind.APPLY, link)
    return None


def _once(scene: Scene, kind: Kind, link: ReplicaStatus) -> Step:
    """Start the applier, unless it has stopped again since."""
    if (kind, link.name) not in scene.done:
        return Step(kind, links=(link,))
    raise PromotionError(
        f"{scene.new.address} does not apply what it has received: "
        + (str(link.apply_error) or "its applier was stopped"),
        hint="fix the cause there and repeat the command, or promote another server",
    )


def _supplying(scene: Scene) -> Step | None:
    """The step that gets a lagging candidate what it lacks; None if that is on its way."""
    if not scene.verdict.missing or _is_in_use(scene):
        return None
    own = scene.new.semi_sync
    if own is not None and own.is_enabled and own.waiting and not own.clients:
        return Step(Kind.RELEASE)
    if any(link.applies and _has_backlog(scene, link) for link in _ours(scene)):
        return None
    usable = [link for link in _to_relay(scene) if is_temporary(link)] or [*_to_relay(scene)]
    if not usable and _is_supplied(scene):
        usable = [*_direct(scene)]
    if not usable:
        return _attaching(scene)
    link = usable[0]
    if not link.applies or (link.receives == "No" and (Kind.START, link.name) not in scene.done):
        return _once(scene, Kind.START, link)
    if link.receives == "No" and is_temporary(link):
        raise PromotionError(
            f"{scene.new.address} cannot get what it lacks from the relay: {link.receive_error}",
            hint="promote another server (kingbus source candidates), or rebuild it from a replica",
        )
    if link.receives == "No" or scene.is_starved:
        return _attaching(scene)
    return None


def _attaching(scene: Scene) -> Step:
    new = scene.new
    has_all = not beyond(new, scene.relay.executed, new.executed)
    if new.dialect.is_mariadb and has_all and scene.is_starved:
        raise PromotionError(
            f"{new.address} has applied all that the relay has, but its binary log lacks the end",
            hint=scene.verdict.hint or "let it replicate a new transaction, or promote another",
        )
    return Step(Kind.ATTACH, links=_ours(scene))


def _lagging(scene: Scene) -> Step:
    verdict, address = scene.verdict, scene.new.address
    if not verdict.missing:
        return Step(Kind.WAIT, f"{address} applies what it has received from the old source")
    parts = [f"{address} lacks {verdict.missing:,} transactions"]
    if verdict.seconds_behind:
        parts[0] += f", {verdict.seconds_behind} s behind the relay"
    for link in _ours(scene):
        parts += [f"it applies with a delay of {link.delay} s"] if link.delay else []
        parts += [str(link.receive_error)] if link.receive_error else []
    return Step(Kind.WAIT, "; ".join(parts))


# -- semi-sync ------------------------------------------------------------------------------


def required_semi_sync(scene: Scene) -> Mapping[str, str] | None:
    """The old source's settings, as far as they are known; None if semi-sync is left alone.

    A source would wait in vain for a relay that does not ask for semi-sync.
    """
    if not scene.relay.asks_for_semi_sync:
        return None
    known = [] if scene.relay.former_semi_sync is None else [scene.relay.former_semi_sync]
    if (old := scene.old.state) is not None:
        known.insert(0, {} if old.semi_sync is None else old.semi_sync.settings)
    if not known:
        return {}
    return next((settings for settings in known if settings.get("enabled") == "ON"), None)


def _switching_on(scene: Scene) -> Step | None:
    new = scene.new
    if required_semi_sync(scene) is None or new.semi_sync is None:
        return None
    # The settings of a source that is in use may have been changed on purpose.
    is_set = _is_in_use(scene) or (Kind.SEMI_SYNC, "") in scene.done
    return None if is_set and new.semi_sync.is_enabled else Step(Kind.SEMI_SYNC)


# -- sets -----------------------------------------------------------------------------------


def beyond(server: ServerState, gtids: GtidSet, had: GtidSet) -> GtidSet:
    """The part of `gtids` that is not in `had`. Of a MariaDB domain only the end counts."""
    if server.dialect.flavor != MARIADB:
        return gtids.subtract(had)
    return GtidSet.parse(str(Position.of(gtids).beyond(Position.of(had))))


def short(gtids: GtidSet) -> str:
    return plain(str(gtids), _NAMED_MAX)
