"""Models the relay around its real record: what it shows to guards and to promotions."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import cache
from typing import Any, Final, NamedTuple

from kingbus.admin.channels.models import describe_promotion
from kingbus.base.pb.command_pb2 import Promotion, SourceChoice, SourceConfig
from kingbus.failover.shared.observations import PromotionRecord, RelayState
from kingbus.failover.shared.relay import parse_promotion_record, relay_state
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.relay.source.choice.ranking import PromotionAssessment, PromotionVerdict
from kingbus.relay.source.monitor import safety
from kingbus.relay.source.reach.monitor import SOURCE_LACKS_TRANSACTIONS_REASON
from kingbus.relay.state import instances
from kingbus.relay.state.choice import primary_evidence, update_source_for_new_config
from kingbus.relay.state.failover_obstacles import PAUSE_OBSTACLE, describe_obstacle
from kingbus.relay.state.instances import DatabaseInstance
from kingbus.relay.state.promotion import OPEN, PROMOTION_DONE, get_last_failover_time
from tests.failover_search import mysql
from tests.failover_search.world import (
    ADDRESSES,
    FORGOTTEN,
    LEAVING,
    NOW,
    RELAY,
    RELAY_ADDRESS,
    REMOVED,
    Rules,
    Step,
    World,
)

CONFIGS: Final = {asks: SourceConfig(addresses=ADDRESSES, started=True, semi_sync=asks) for asks in (False, True)}
CLOSED: Final = "closed"
"""The relay pulls from the source, which has restarted read-only and is suspect."""
HUNG: Final = "hung"
"""The source answers and sends heartbeats, but its commits hang at its disk."""
LOST: Final = frozenset({"lost", CLOSED, HUNG})
"""The states in which guards are told that the source is lost."""
_NUMBER: Final = 10
_FORGOTTEN_ID: Final = 3


@cache
def parsed(record: bytes) -> SourceChoice:
    """Parse a record. The result is shared, so only `amend` may change it."""
    return SourceChoice.FromString(record)


@cache
def entries(record: bytes) -> tuple[DatabaseInstance, ...]:
    return tuple(instances.list_instances(parsed(record), None))


@cache
def _source_in(record: bytes) -> int:
    return ADDRESSES.index(parsed(record).address)


def source_of(world: World) -> int:
    return _source_in(world.record)


@cache
def promotion_in(record: bytes) -> PromotionRecord | None:
    last = parsed(record).promotion
    data: Any = describe_promotion(last).model_dump()
    return parse_promotion_record(data) if last.id else None


def appearance(world: World, server: int) -> mysql.Appearance:
    return mysql.appearance(world, server, source=source_of(world))


def facts(world: World, server: int) -> DatabaseServerFacts:
    return mysql.facts_of(appearance(world, server))


# -- changes of the record --------------------------------------------------------------------


def amend(world: World, change: Callable[[SourceChoice], object]) -> World:
    choice = SourceChoice.FromString(world.record)
    change(choice)
    return store(world, choice)


def store(world: World, choice: SourceChoice) -> World:
    """Store a record without its counters and its past, so that equal situations are equal."""
    choice.number = _NUMBER
    if choice.address != parsed(world.record).address:
        world = world._replace(is_checked=True)
    for old in choice.retired:
        old.of_others = 0
    last, ids = choice.promotion, {}
    for number, each in enumerate((last, last.unfinished), start=1):
        if each.id:
            ids[each.id], each.id = number, number
    if last.id and last.state not in OPEN:
        ended = Promotion(id=last.id, state=last.state)
        ended.candidate = last.candidate if last.state == PROMOTION_DONE else ""
        ended.failed_over_at = get_last_failover_time(choice) if world.scenario.cool_down else 0
        last.CopyFrom(ended)
    elif last.id and not world.scenario.cool_down:
        last.failed_over_at = 0
    for index, agent in enumerate(world.agents):
        if agent.run and (held := agent.run.record) and ids.get(held.id) != held.id:
            renumbered = replace(held, id=ids.get(held.id, _FORGOTTEN_ID))
            world = world.with_agent(index, run=agent.run._replace(record=renumbered))
    return world._replace(record=choice.SerializeToString(deterministic=True))


def edit(world: World, server: int, **changes: Any) -> World:
    return world._replace(record=_edited(world.record, server, **changes))


@cache
def _edited(record: bytes, server: int, **changes: Any) -> bytes:
    choice = SourceChoice.FromString(record)
    instances.edit(choice, entries(record)[server], changes)
    return choice.SerializeToString(deterministic=True)


def ask_for_semi_sync(world: World, *, asks: bool) -> World:
    before = CONFIGS[world.asks_for_semi_sync]
    nothing = mysql.gtid_set((), is_mariadb=False)
    choice = update_source_for_new_config(SourceChoice.FromString(world.record), nothing, before, CONFIGS[asks])
    return store(world, choice)._replace(asks_for_semi_sync=asks)


# -- the source -------------------------------------------------------------------------------


def has_lost_commits(world: World) -> bool:
    source = source_of(world)
    is_same = world.servers[source].damage != "stranger"
    return is_same and world.relay_reaches(source) and bool(world.only_at(RELAY, source))


@cache
def _stays_closed(rules: Rules, record: bytes) -> bool:
    return rules.stays_closed(parsed(record))


def reach(world: World) -> str:
    """Follow `admin.failover.reach`."""
    source = source_of(world)
    if world.is_pulling and world.servers[source].damage == "hung":
        return HUNG
    if world.is_pulling:
        may_be_closed = world.scenario.has_sightings and not mysql.is_writable(world.servers[source])
        is_closed = may_be_closed and _stays_closed(world.scenario.rules, world.record)
        return CLOSED if is_closed else "heard"
    return "reached" if world.relay_reaches(source) and not world.only_at(RELAY, source) else "lost"


def steps(world: World) -> Iterator[Step]:
    if reach(world) == "reached":
        yield Step("the relay", "the relay pulls from the source", world._replace(is_pulling=True))


# -- what the relay shows ---------------------------------------------------------------------

ViewKey = tuple[bytes, bool, str, bool]


def view_key(world: World) -> ViewKey:
    return world.record, world.asks_for_semi_sync, reach(world), has_lost_commits(world)


@cache
def without_guards_notes(key: ViewKey) -> ViewKey:
    """Drop what a promotion does not read in the status, so that more decisions are cached."""
    choice = SourceChoice.FromString(key[0])
    choice.ClearField("instances")
    choice.ClearField("servers")
    choice.ClearField("maintenance_until")
    return choice.SerializeToString(deterministic=True), *key[1:]


@cache
def view_of(key: ViewKey) -> Mapping[str, Any]:
    """Build the answer to a guard's report, as `admin.failover.guards` does."""
    record, asks, state, is_rolled_back = key
    choice = parsed(record)
    is_paused = instances.is_maintenance_in_effect(choice, NOW)
    return {
        "source": choice.address,
        "reach": "lost" if state in LOST else state,
        **describe_obstacle(
            PAUSE_OBSTACLE if is_paused else safety.explain_no_automatic_failover(choice, CONFIGS[asks])
        ),
        "promotion": describe_promotion(choice.promotion).model_dump() if choice.promotion.id else None,
        "seconds_since_failover": 0 if get_last_failover_time(choice) else None,
        "semi_sync": asks,
        "lost_commits": SOURCE_LACKS_TRANSACTIONS_REASON if is_rolled_back else "",
        "maintenance_until": "later" if is_paused else None,
        "primary_evidence": primary_evidence(choice, ""),
        "leaving_listeners": [LEAVING],
        "removed_listeners": [REMOVED, FORGOTTEN],
    }


def state_for(world: World, candidate: int) -> RelayState:
    gtids = mysql.held_by(world.transactions, RELAY)
    key = without_guards_notes(view_key(world))
    return state_of(key, candidate, gtids, is_mariadb=world.scenario.is_mariadb)


@cache
def state_of(key: ViewKey, candidate: int, gtids: mysql.Gtids, *, is_mariadb: bool) -> RelayState:
    record, asks, state, is_rolled_back = key
    choice = parsed(record)
    is_running = state in {"heard", CLOSED, HUNG}
    status: Any = {
        "status": "running" if is_running else "error" if is_rolled_back else "connecting",
        "error": "",
        "current_addr": choice.address,
        "mysql_addrs": ADDRESSES,
        "source_uuid": choice.server_uuid,
        "source_semi_sync": dict(choice.semi_sync),
        "retired": [
            {"mysql_addr": e.address, "server_uuid": e.server_uuid, "semi_sync": dict(e.semi_sync)}
            for e in choice.retired
        ],
        "executed_gtid_set": str(mysql.gtid_set(gtids, is_mariadb=is_mariadb)),
        "semi_sync": asks,
        "semi_sync_active": asks and is_running,
        "syncer_uuid": "",
        "syncer_id": 0,
        "hosting": "own",
        **dict.fromkeys(
            ("purged_gtid_set", "given_up_gtid_set", "harmless_gtid_set", "mysql_user", "safety_doubt"), ""
        ),
        "known_loss": safety.known_loss(choice, CONFIGS[asks], unseen_seconds=60),
        "differing": [choice.server_uuid] if is_rolled_back else [],
        "hung_source": choice.address if state == HUNG else "",
        "keeps_instances": True,
        "keeps_promotions": True,
        "promotion": view_of(key)["promotion"],
    }
    host, port = RELAY_ADDRESS.split(":")
    nodes: Any = [{"host": host, "port": int(port), "up": True}]
    return relay_state(status, nodes, to=ADDRESSES[candidate])


class Comparison(NamedTuple):
    """How a server's transactions compare with the relay's."""

    verdict: PromotionVerdict
    missing: int = 0
    seconds_behind: int = 0


@cache
def judgement_of(compared: Comparison) -> PromotionAssessment:
    return PromotionAssessment(**compared._asdict())


def comparison(world: World, server: int) -> Comparison:
    if not world.relay_reaches(server):
        return Comparison("unreachable")
    if server != source_of(world) and world.only_at(server, RELAY):
        return Comparison("unfit")
    missing, lags = len(world.only_at(RELAY, server)), world.servers[server].lags
    return Comparison("behind" if missing else "ready", missing, mysql.LAG_SECONDS * lags)
