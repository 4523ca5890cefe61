"""What happens at once after every step: writes, replication, and polls of the source.

Making these separate steps would multiply the states, and a lag or a cut already delays them.
"""

from dataclasses import replace
from functools import cache
from typing import Final

from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.failover.guard.witness import STUCK_SECONDS, CommitSafety, SemiSyncEvidence
from kingbus.mysql.servers.semi_sync import SemiSyncState, find_unacknowledged_commits_problem
from kingbus.relay.source.monitor import safety
from kingbus.relay.state.instances import record_source_writable
from tests.failover_search import mysql, relay
from tests.failover_search.world import (
    EVERYBODY,
    NOW,
    RELAY,
    SERVERS,
    THIS_START,
    Rules,
    Server,
    Stall,
    Transaction,
    World,
)

_BEFORE_OUTAGE: Final = NOW - 300
_SECONDS_SINCE_OUTAGE: Final = 200
_AFTER_OUTAGE: Final = NOW - 100


def settle(world: World) -> World:
    source = relay.source_of(world)
    if world.is_pulling and not world.relay_reaches(source):
        world = world._replace(is_pulling=False)
    elif not world.scenario.is_relay_slow and relay.reach(world) == "reached":
        world = world._replace(is_pulling=True)
    pulled = source if world.is_pulling else None
    transactions = _flow(world.transactions, world.servers, pulled, is_relay_up=world.is_relay_up)
    if transactions != world.transactions:
        world = world._replace(transactions=transactions)
    if world.is_pulling:
        polled = _polled(world.record, world.servers[source], asks=world.asks_for_semi_sync)
        world = world if polled == world.record else world._replace(record=polled)
    is_right = world.is_pulling or not relay.parsed(world.record).is_safe
    if is_right and world.is_relay_up and not world.is_checked:
        world = world._replace(is_checked=True)
    if world.witnesses and not world.is_relay_up and mysql.is_writable(world.servers[source]):
        world = world._replace(witnesses=frozenset())
    for guard in world.guards:
        if world.agents[guard].is_running:
            world = witness(world, guard)
    return world


@cache
def _flow(
    before: frozenset[Transaction], servers: tuple[Server, ...], pulled: int | None, *, is_relay_up: bool
) -> frozenset[Transaction]:
    """Let the application write at each writable server that is no replica, and replicate."""
    written = [
        Transaction(n, frozenset({n}), "waiting" if mysql.holds_commits(server) else "confirmed")
        for n, server in enumerate(servers)
        if mysql.is_writable(server) and not (server.channel or server.is_stuck)
    ]
    appliers = {n for n in SERVERS if is_relay_up and _applies(servers[n])}
    after = set()
    for each in (*before, *written):
        if RELAY not in each.holders and pulled not in each.holders:
            after.add(each)
        elif (holders := each.holders | appliers | {RELAY}) != EVERYBODY:
            after.add(Transaction(each.writer, holders, "confirmed"))
    return frozenset(after)


def _applies(server: Server) -> bool:
    """Tell whether a replica keeps up. With semi-sync on, its applier would wait for ever."""
    is_held_up = server.is_stuck or server.is_cut or server.lags or mysql.SEMI_SYNC in server.on
    return server.is_up and server.channel == "running" and not is_held_up


@cache
def _polled(record: bytes, source: Server, *, asks: bool) -> bytes:
    """Record what the receiver's poll of the source shows, as `source.polling` does."""
    choice = SourceChoice.FromString(record)
    settings = mysql.semi_sync_settings(source)
    is_read_only, is_enabled = not mysql.is_writable(source), mysql.SEMI_SYNC in source.on
    if not safety.should_keep_semi_sync_settings(choice, is_read_only=is_read_only, is_enabled=is_enabled):
        choice.semi_sync.update(settings)
    if mysql.is_writable(source):
        record_source_writable(choice)
        found = safety.assess_async_commit_safety(
            safety.FailoverCommitSafety.from_source_choice(choice), seconds_behind=0
        )
        if asks:
            broken = find_unacknowledged_commits_problem(
                choice.address, SemiSyncState(word="", settings=settings), others=0
            )
            found = safety.assess_semi_sync_commit_safety(
                safety.FailoverCommitSafety.from_source_choice(choice),
                holds=not broken,
                breach=broken,
                has_caught_up=True,
            )
        choice.is_safe, choice.unsafe = found.is_safe, found.unsafe
    return choice.SerializeToString(deterministic=True)


def witness(world: World, guard: int, *, has_notice: bool = False) -> World:
    """Let a guard watch the source, as `guard.watcher` does, and let some seconds pass."""
    agent, source = world.agents[guard], relay.source_of(world)
    if agent.stall:
        return _pass_by(world, guard, agent.stall)
    address = relay.parsed(world.record).address
    known = agent.testimony if agent.testimony.source == address else SemiSyncEvidence(source=address)
    if world.is_relay_up and knowledge(world, known)[0] is CommitSafety.SAFE:
        known = note_view(world.scenario.rules, known, NOW)
        known = _note_reach(known, "lost" if relay.reach(world) in relay.LOST else "reached")
    if world.is_pulling and not doubt(world, known):
        known = _settled(address, known.started if source in agent.unreachable else 0)
    elif world.reaches(guard, source):
        if world.servers[source].damage != "stranger":
            facts = relay.facts(world, source)
            known = known.updated_with_poll_result(facts, NOW, asked_at=NOW, has_notice=has_notice)
    elif not (source in agent.unreachable or world.servers[source].is_up):
        known = known.updated_with_refused_connection(NOW, asked_at=NOW)
    elif not world.is_relay_up and known.safe_until:
        known = replace(known, safe_until=_BEFORE_OUTAGE)
    if world.scenario.do_waits_last:
        known = _watch_waits(world, guard, known)
    if not world.is_relay_up and 0 < known.safe_until < NOW:
        known = replace(known, safe_until=_BEFORE_OUTAGE)
    return world if known == agent.testimony else world.with_agent(guard, testimony=known)


def _watch_waits(world: World, guard: int, known: SemiSyncEvidence) -> SemiSyncEvidence:
    """Poll twice, with a long pause. `guard.runner` looks for a source that the relay misses."""
    source = relay.source_of(world)
    if not world.reaches(guard, source):
        return known.updated_with_absence()
    for now in (NOW - STUCK_SECONDS, NOW):
        known = known.updated_with_waits(relay.facts(world, source), now, is_heard=world.is_pulling)
    return known


def _pass_by(world: World, guard: int, stall: Stall) -> World:
    """Move all that a stalled guard knows into the past."""
    since = min(stall.since, _AFTER_OUTAGE if world.is_relay_up else _BEFORE_OUTAGE)
    if since == stall.since:
        return world
    if not world.is_relay_up:
        world = world._replace(witnesses=world.witnesses - {guard})
    known = world.agents[guard].testimony
    known = replace(known, safe_until=min(known.safe_until, since))
    return world.with_agent(guard, stall=stall._replace(since=since), testimony=known)


@cache
def note_view(rules: Rules, known: SemiSyncEvidence, asked_at: int) -> SemiSyncEvidence:
    return rules.note_view(known, NOW, asked_at=asked_at)


@cache
def _note_reach(known: SemiSyncEvidence, reach: str) -> SemiSyncEvidence:
    return known.updated_with_reach(reach)


@cache
def _settled(address: str, started: int) -> SemiSyncEvidence:
    return SemiSyncEvidence(source=address, started=started or THIS_START).reset_as_safe(NOW)


def knowledge(world: World, testimony: SemiSyncEvidence) -> tuple[CommitSafety, str]:
    return _assess(world.scenario.rules, testimony, is_checked=world.is_checked)


@cache
def _assess(rules: Rules, testimony: SemiSyncEvidence, *, is_checked: bool) -> tuple[CommitSafety, str]:
    return rules.assess(testimony, NOW, _SECONDS_SINCE_OUTAGE, is_checked=is_checked)


def may_switch(world: World, guard: int) -> bool:
    """Check the commits once more before a guard's promotion changes the source, as `guard.runner` does."""
    known = world.agents[guard].testimony
    return _is_current(world.scenario.rules, known) or not knowledge(world, known)[1]


@cache
def _is_current(rules: Rules, testimony: SemiSyncEvidence) -> bool:
    return rules.is_current(testimony, NOW)


def doubt(world: World, testimony: SemiSyncEvidence) -> str:
    """Return what a guard has to tell the relay, if anything."""
    found, reason = knowledge(world, testimony)
    return reason if found is CommitSafety.DOUBTED else ""
