"""Models a database server: executes kingbus's statements, and shows the result as `DatabaseServerFacts`."""

import re
from collections.abc import Iterable
from dataclasses import replace
from functools import cache
from typing import Any, Final, NamedTuple

from kingbus.failover.shared import relay_users, statements
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.privileges import Grants
from kingbus.mysql.servers.replica_status import NO_THREAD_ERROR, ReplicaStatus, ReplicationThreadError
from kingbus.mysql.servers.semi_sync import LOSSLESS_SEMI_SYNC_SETTINGS, SemiSyncState
from tests.failover_search.world import (
    ADDRESSES,
    EARLIER_START,
    RELAY,
    RELAY_ADDRESS,
    RELAY_UUID,
    REMOVED,
    THIS_START,
    Server,
    Transaction,
    World,
)

SEMI_SYNC: Final = "enabled"
SHORT_TIMEOUT: Final = "short timeout"
NO_PLUGIN: Final = "no plugin"
READ_ONLY: Final = frozenset({"read_only", "super_read_only"})
LAG_SECONDS: Final = 900
_STRANGER: Final = 8
_LOST_TRANSACTION: Final = 99
_VERSIONS: Final = {False: "8.4.0", True: "10.11.6-MariaDB"}
_SET: Final = re.compile(r"SET (GLOBAL|PERSIST) (?:rpl_semi_sync_[a-z]+_)?(\w+) = (\S+)")
_RESET: Final = re.compile(r"RESET PERSIST (?:IF EXISTS )?(?:rpl_semi_sync_[a-z]+_)?(\w+)")
_CHANNELS: Final = {
    "running": ("Yes", NO_THREAD_ERROR),
    "stopped": ("No", NO_THREAD_ERROR),
    "stuck": ("Connecting", ReplicationThreadError(2003, "cannot connect")),
    "ended": ("No", ReplicationThreadError(2003, "cannot connect")),
    "refused": ("Connecting", ReplicationThreadError(1045, "access denied")),
}

Gtids = tuple[tuple[int, int], ...]
"""Pairs of a writer and the number of a transaction."""


class _AllGrants(Grants):
    """Allows everything at once. Checking the real privileges would take a tenth of the search."""

    def require_privileges(self, *_args: Any, **_options: Any) -> None:
        pass


class Appearance(NamedTuple):
    """Everything from which a server's `DatabaseServerFacts` follow. Unlike those, it can be a cache's key."""

    is_mariadb: bool
    number: int
    server: Server
    executed: Gtids
    received: Gtids
    is_pulled_from: bool
    has_waiting_commit: bool
    reaches_relay: bool


def identity(number: int, *, is_mariadb: bool) -> str:
    uuid = f"00000000-0000-0000-0000-{number + 1:012}"
    return derive_server_identity("", number + 1) if is_mariadb else uuid


@cache
def held_by(transactions: frozenset[Transaction], holder: int) -> Gtids:
    """Number the transactions, and list those that a holder has executed.

    Each writer's first transaction stands for the history that everybody has.
    """
    ordered = sorted(transactions, key=lambda t: (-len(t.holders), sorted(t.holders), t.outcome))
    found = []
    for writer in range(RELAY):
        own = [each for each in ordered if each.writer == writer]
        found.append((writer, 1))
        found += [
            (writer, number)
            for number, each in enumerate(own, start=2)
            if holder in each.holders and each.outcome != "waiting"
        ]
    return tuple(found)


@cache
def gtid_set(gtids: Gtids, *, is_mariadb: bool) -> GtidSet:
    """Convert to a GTID set. Each MariaDB server writes in a replication domain of its own."""
    if is_mariadb:
        return GtidSet.parse(",".join(f"{w}-{w + 1}-{last}" for w, last in dict(gtids).items()))
    return GtidSet.parse(",".join(f"{identity(w, is_mariadb=False)}:{n}" for w, n in gtids))


def appearance(world: World, number: int, *, source: int) -> Appearance:
    server = world.servers[number]
    is_empty = server.damage in {"wiped", "stranger", "reset"}
    executed = () if is_empty else held_by(world.transactions, number)
    is_applier_waiting = bool(SEMI_SYNC in server.on and server.channel == "running" and world.only_at(RELAY, number))
    return Appearance(
        world.scenario.is_mariadb,
        number,
        server,
        executed,
        held_by(world.transactions, RELAY) if server.lags else executed,
        is_pulled_from=world.is_pulling and world.asks_for_semi_sync and number == source,
        has_waiting_commit=is_applier_waiting or has_waiting_commit(world, number),
        reaches_relay=world.relay_reaches(number),
    )


def has_waiting_commit(world: World, number: int) -> bool:
    return any(t.writer == number and t.outcome == "waiting" for t in world.transactions)


def semi_sync_settings(server: Server) -> dict[str, str]:
    timeout = {"timeout": "10000"} if SHORT_TIMEOUT in server.on else {}
    return LOSSLESS_SEMI_SYNC_SETTINGS | timeout | {SEMI_SYNC: "ON" if SEMI_SYNC in server.on else "OFF"}


@cache
def facts_of(seen: Appearance) -> DatabaseServerFacts:
    server, persisted = seen.server, dict(seen.server.persisted)
    semi_sync = SemiSyncState(
        word="master" if seen.is_mariadb else "source",
        settings=semi_sync_settings(server),
        is_waiting=SEMI_SYNC in server.on,
        clients=int(seen.is_pulled_from),
        waiting=int(seen.has_waiting_commit),
    )
    switch = semi_sync.variable_name_for(SEMI_SYNC)
    number = _STRANGER if server.damage == "stranger" else seen.number
    executed = gtid_set(seen.executed, is_mariadb=seen.is_mariadb)
    return DatabaseServerFacts(
        address=ADDRESSES[seen.number],
        dialect=ReplicationSqlDialect.from_version_string(_VERSIONS[seen.is_mariadb]),
        version=_VERSIONS[seen.is_mariadb],
        uuid=identity(number, is_mariadb=seen.is_mariadb),
        server_id=number + 1,
        executed=executed,
        purged=executed if server.damage == "dumped" else GtidSet(),
        loading="a dump is being loaded" if server.damage == "loading" else "",
        backup_lock="a backup holds its lock" if server.damage == "backup" else "",
        guards=server.on & READ_ONLY,
        persisted=frozenset(name for name in READ_ONLY if persisted.get(name)),
        persisted_guard={None: "", True: "ON", False: "OFF"}[persisted.get("super_read_only")],
        semi_sync=None if NO_PLUGIN in server.on else semi_sync,
        persisted_semi_sync=frozenset([switch] if SEMI_SYNC in persisted else []),
        links=tuple(_channels(seen)),
        net_timeout=60 if server.has_long_timeout else 0,
        grants=_AllGrants(),
        binlog_filters={},
        lax_flushing=("innodb_flush_log_at_trx_commit=0",) if server.is_lax else (),
        started=THIS_START,
        set_by_hand=frozenset(switch if each == SEMI_SYNC else each for each in server.set_by_hand),
    )


def facts_before(seen: Appearance) -> DatabaseServerFacts | None:
    """Return a guard's last look at a replica before its GTIDs changed; None if they have not."""
    if seen.server.damage not in {"reset", "dumped", "unsynced"}:
        return None
    healthy = seen.server._replace(damage="", channel="running")
    executed = (*(seen.executed or held_by(frozenset(), seen.number)), (0, _LOST_TRANSACTION))
    if seen.server.damage == "dumped":
        executed = seen.executed
    facts = facts_of(seen._replace(server=healthy, executed=executed, received=executed))
    return replace(facts, started=EARLIER_START) if seen.server.damage == "unsynced" else facts


def _channels(seen: Appearance) -> Iterable[ReplicaStatus]:
    server = seen.server
    if server.channel:
        is_waiting = server.channel == "running" and not seen.reaches_relay
        receives, error = _CHANNELS["stuck" if is_waiting else server.channel]
        yield ReplicaStatus(
            address=server.node or RELAY_ADDRESS,
            source_uuid=RELAY_UUID if server.node == REMOVED else "",
            user=f"{relay_users.REPLICA_USER_PREFIX}{seen.number + 1}",
            receives=receives,
            receive_error=error,
            applies=server.channel != "stopped",
            is_by_gtid=True,
            filters=("Replicate_Ignore_DB=shop",) if server.has_filter else (),
            received=gtid_set(seen.received, is_mariadb=seen.is_mariadb),
            has_backlog=seen.received != seen.executed,
            seconds_behind=LAG_SECONDS if server.lags else 0,
        )
    if server.other_channel:
        runs = server.other_channel == "running"
        yield ReplicaStatus(name="other", address="other:3306", receives="Yes" if runs else "No", applies=runs)


def execute(world: World, number: int, sql: Iterable[str]) -> World:
    """Run statements that set variables. Switching semi-sync off confirms the waiting commits."""
    for statement in sql:
        world = world.with_server(number, _after(world.servers[number], statement))
        if SEMI_SYNC not in world.servers[number].on:
            world = end_waiting_commits(world, number, "confirmed")
    return world


@cache
def _after(server: Server, statement: str) -> Server:
    first, _, rest = statement.partition(", ")
    if rest:
        return _after(_after(server, first), f"SET {rest}")
    persisted = dict(server.persisted)
    if reset := _RESET.fullmatch(statement):
        persisted.pop(reset[1], None)
        return server._replace(persisted=frozenset(persisted.items()))
    found = _SET.fullmatch(statement)
    assert found, f"the model does not know the statement {statement}"
    scope, name, value = found.groups()
    if name == "timeout":
        is_short = value != LOSSLESS_SEMI_SYNC_SETTINGS["timeout"]
        return server._replace(on=server.on | {SHORT_TIMEOUT} if is_short else server.on - {SHORT_TIMEOUT})
    if name in LOSSLESS_SEMI_SYNC_SETTINGS:
        assert value.strip("'") == LOSSLESS_SEMI_SYNC_SETTINGS[name], statement
        return server
    if scope == "PERSIST":
        persisted[name] = value == "ON"
    return server._replace(
        on=_switched(server.on, name, is_on=value == "ON"),
        persisted=frozenset(persisted.items()),
        set_by_hand=server.set_by_hand | {name},
    )


def _switched(on: frozenset[str], name: str, *, is_on: bool) -> frozenset[str]:
    """Switch a setting. As in MySQL, `super_read_only` is never on without `read_only`."""
    if is_on:
        return on | (READ_ONLY if name == "super_read_only" else {name})
    return on - (READ_ONLY if name == "read_only" else {name})


def end_waiting_commits(world: World, number: int, outcome: str) -> World:
    if not has_waiting_commit(world, number):
        return world
    return world._replace(
        transactions=frozenset(
            t._replace(outcome=outcome) if (t.writer, t.outcome) == (number, "waiting") else t
            for t in world.transactions
        )
    )


def fence(world: World, number: int) -> World:
    """Disconnect the clients whose commits wait, and make the server read-only."""
    dialect = ReplicationSqlDialect.from_version_string(_VERSIONS[world.scenario.is_mariadb])
    world = end_waiting_commits(world, number, "unknown")
    return execute(world, number, [statements.fence(dialect)])


def started(server: Server, option_file: frozenset[str]) -> Server:
    """Start a server with the settings of its option file, and then the persisted ones."""
    on = option_file
    for name, is_on in sorted(server.persisted):
        on = _switched(on, name, is_on=is_on)
    return server._replace(is_up=True, on=on)


def is_writable(server: Server) -> bool:
    return server.is_up and "read_only" not in server.on


def holds_commits(server: Server) -> bool:
    return SEMI_SYNC in server.on and SHORT_TIMEOUT not in server.on
