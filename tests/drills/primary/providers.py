"""The provider of a managed primary, who moves one address from server to server."""

import itertools
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple, Protocol

from tests.drills.primary import databases, tables
from tests.drills.primary.databases import Dump
from tests.drills.primary.judges import Gap
from tests.drills.primary.lives import Event, Kind, Settings, Trait
from tests.drills.primary.offsets import Offset
from tests.drills.primary.tables import FIRST_ID, ORDERS, TOKENS
from tests.drills.primary.writers import COUNTERS, Writers
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

_FIRST_TABLE_NUMBER = 280
"""A server that has just started has not given this number out yet."""
_BEAT_EVERY_SECONDS = 1.0
_ORDERS_BEFORE_A_FAILBACK = 3


class Takeover(NamedTuple):
    """What is known once a new server has taken over."""

    published: str
    """The place at which it has, or nothing."""
    gap: Gap | None


class Relay(Protocol):
    """What the provider waits for, so that an event finds the relay in the drawn state."""

    def relay_mark(self) -> int:
        """Write a mark, wait until the readers have it, and return its id."""

    def wait_for_relay(self) -> None:
        """Wait until the relay has read the primary to its end."""

    def watch_detour(self) -> None:
        """Wait until the relay has tried the server that the address has just been led to, and read the status."""

    def change_to_gtids(self) -> None:
        """Let the replicas and the relay follow a primary that has just got `gtid_mode=ON`."""


class Provider:
    """The primary, its address and the application that writes to it."""

    def __init__(self, world: World, settings: Settings, *, has_predecessor: bool = False) -> None:
        """Start the first server, or two for a failback. The writers begin when their context is entered."""
        self._world = world
        self._server_ids = itertools.count(1)
        self._formers: list[MySQLServer] = []
        self._beaten = 0.0
        self.settings = settings
        self.offsets: list[Offset] = []
        """Some offsets that the primaries have given out."""
        self.primary = self._start(settings)
        first_rows = {table: [(FIRST_ID, 0, *[None] * len(table.values))] for table in tables.ALL}
        databases.load(self.primary, Dump({**first_rows, ORDERS: COUNTERS}))
        self.writers = Writers(self.primary, [table for table in tables.ALL if table is not ORDERS])
        self._predecessor = self._hand_over() if has_predecessor else None
        self.endpoint = world.proxy(self.primary)

    @property
    def addresses(self) -> list[str]:
        """The address that the provider gives out, and the one behind it."""
        return [f"{each.host}:{each.port}" for each in (self.endpoint, self.primary)]

    @property
    def former(self) -> MySQLServer:
        """The last former primary that is still up."""
        return self._formers[-1]

    def beat_at_formers(self) -> None:
        """Log a heartbeat at each former primary that is still up, if one is due."""
        if time.monotonic() - self._beaten >= _BEAT_EVERY_SECONDS:
            self._beaten = time.monotonic()
            for server in self._formers:
                # The setting does not outlast a reboot.
                server.execute("SET GLOBAL read_only = OFF")
                databases.beat(server, ["ROW"])

    def begin_file(self, when: str, server: MySQLServer | None = None) -> None:
        """Let the primary or `server` begin a file, and note the offsets around that. Nobody may write meanwhile."""
        server = server or self.primary
        origin, had = f"from {server.directory.name} {when}", databases.read_orders(server)
        end = server.binlog_position()
        server.execute("FLUSH BINARY LOGS")
        file, head = server.binlog_position()
        self.offsets += [Offset(origin, had, *place) for place in (end, (file, head), (file, 4))]
        if server.value("SELECT @@global.gtid_mode") == "ON":
            self.offsets.append(Offset(origin, had, gtids=server.gtid_executed()))

    def reboot(self, event: Event, relay: Relay, meanwhile: Callable[[], object]) -> None:
        """Shut the primary down or kill it, and start it again."""
        first = self._renumber_tables()
        self.writers.wait_for_more()
        relay.relay_mark()
        if event.kind is Kind.CRASH:
            self.primary.kill9()
        else:
            self.primary.stop()
        meanwhile()
        with self.writers.paused():
            self._start_again(event, first)

    def switch(self, event: Event, relay: Relay) -> Takeover:
        """Let a replica of the primary take over."""
        blue, traits = self.primary, event.traits
        green, dump = self._recall_predecessor(event) if Trait.FAILBACK in traits else self._copy_primary(event)
        if Trait.WIDE_KEYS in traits:
            green.execute(f"SET GLOBAL {'slave' if green.is_old else 'replica'}_type_conversions = ALL_NON_LOSSY")
        has_gtids, assigns = self.settings.has_gtids, Trait.ASSIGNED_GTIDS in traits
        databases.attach(green, dump, has_gtids=has_gtids, assigns_gtids=assigns, host=blue.host, port=blue.port)
        without_log = self._start(event.before, "skip_log_bin") if Trait.NO_LOG in traits else None
        self._live_as_green(green, traits)
        if Trait.BEHIND in traits:
            relay.relay_mark()
            self.endpoint.hold()
            self.writers.wait_for_more()
        with self.writers.paused():
            if Trait.EARLY_GTIDS in traits:
                last = self._switch_gtids_on_with(green, event, relay)
            else:
                last = self.writers.mark() if Trait.BEHIND in traits else relay.relay_mark()
            self._wait_for_row(green, last)
            if Trait.IDLE in traits:
                self._idle(green, relay)
            databases.detach(green)
            self._end_as_blue(traits, relay)
            if Trait.PURGED_OVERLAP in traits:
                _purge(green)
            if Trait.LATE_GTIDS in traits:
                databases.raise_gtid_mode([green], "ON")
            if Trait.WIDE_KEYS in traits:
                self.writers.use_wide_ids()
            self.writers.has_added_column |= Trait.COLUMN in traits
            if without_log:
                without_log.execute("SET GLOBAL read_only = ON")
                self._lead_to(without_log)
                relay.watch_detour()
            self._move_to(green, event)
            if without_log:
                without_log.kill9()
            return Takeover(self._publish_place(), Gap(last, self.writers.take_id()) if event.is_lossy else None)

    def lead_back_to_blue(self, relay: Relay) -> None:
        """Let the address lead to the last former primary for a moment. The application stays at the primary."""
        self._lead_to(self.former)
        relay.watch_detour()
        self._lead_to(self.primary)

    def replace_by_copy(self, event: Event, relay: Relay) -> Takeover:
        """Let a server take over that has got the primary's rows by logged statements."""
        new, first, is_behind = self._start(event.after), self._renumber_tables(), Trait.BEHIND in event.traits
        if is_behind:
            last = relay.relay_mark()
            self.endpoint.hold()
        self.writers.wait_for_more()
        with self.writers.paused():
            if not is_behind:
                last = relay.relay_mark()
            databases.fill(new, databases.take_dump(self.primary.connect()), is_logged=True)
            databases.number_tables(new, tables.shift(event.shift), first)
            self._move_to(new, event)
            place = self._publish_place()
            # A relay that is behind may not go on at that place.
            return Takeover("" if is_behind else place, Gap(last, self.writers.take_id()))

    def put_back(self, event: Event, relay: Relay) -> Gap:
        """Let the primary go on from an earlier state, which lacks transactions that readers have."""
        old, commits = self.primary, self.writers.commits
        if event.has_new_server:
            new, _ = self._copy_primary(event)
        else:
            first = self._renumber_tables()
            self._copy_disks()
        if event.kind is not Kind.LOST_END:
            old.execute("FLUSH BINARY LOGS")
        self.writers.wait_for_more()
        last = relay.relay_mark()
        with self.writers.paused():
            lost = self.writers.commits - commits
            if event.has_new_server:
                self._move_to(new, event)
            else:
                self._put_disks_back()
                self._start_again(event, first)
            gap = Gap(last, self.writers.take_id())
        # The old positions and GTIDs then stand for other transactions. With GTIDs, the advice asks for that.
        self.writers.wait_for_more(lost + 8)
        return gap

    def purge(self, last_relayed: int) -> Gap:
        """Purge transactions that the relay, which is down, has not read."""
        self.writers.wait_for_more()
        with self.writers.paused():
            _purge(self.primary)
            return Gap(last_relayed, self.writers.take_id())

    def switch_gtids_on(self, event: Event, relay: Relay, replicas: list[MySQLServer]) -> None:
        """Take the first step of the manual's "Switching GTIDs on"."""
        group = [*replicas, self.primary]
        databases.raise_gtid_mode(group, "ON_PERMISSIVE")
        ongoing = "SHOW GLOBAL STATUS LIKE 'Ongoing_anonymous_transaction_count'"
        wait_for(lambda: self.primary.execute(ongoing)[0][1] == "0", what="the anonymous transactions to end")
        relay.relay_mark()
        databases.raise_gtid_mode(group, "ON")
        self.settings = event.after
        self.primary.set_extra(databases.list_options(self._world, self.settings))
        relay.relay_mark()

    def _switch_gtids_on_with(self, green: MySQLServer, event: Event, relay: Relay) -> int:
        """Take MySQL's steps at green and at the primary, and let the relay follow. Return the last order.

        That order has a GTID, and follows an anonymous one in the same file of green.
        """
        group = [green, self.primary]
        databases.raise_gtid_mode(group, "OFF_PERMISSIVE")
        for server in group:
            databases.raise_gtid_mode([server], "ON_PERMISSIVE")
            last = relay.relay_mark()
            self._wait_for_row(green, last)
        databases.raise_gtid_mode(group, "ON")
        self.settings = replace(self.settings, gtid_mode="ON")
        green.set_extra(databases.list_options(self._world, event.after))
        relay.change_to_gtids()
        return last

    def _hand_over(self) -> tuple[MySQLServer, Dump]:
        """Write orders, and go on at a server whose log lacks them. Return the former one, and where to attach it."""
        former = self.primary
        for _ in range(_ORDERS_BEFORE_A_FAILBACK):
            self.writers.mark()
        self.primary = self.writers.server = self._start(self.settings)
        databases.load(self.primary, databases.take_dump(former.connect()))
        return former, databases.take_dump(self.primary.connect())

    def _recall_predecessor(self, event: Event) -> tuple[MySQLServer, Dump]:
        assert self._predecessor is not None
        databases.number_tables(self._predecessor[0], tables.shift(event.shift), self._renumber_tables())
        return self._predecessor

    def _start(self, settings: Settings, *extra: str) -> MySQLServer:
        number = next(self._server_ids)
        return databases.start(self._world, f"primary-{number}", settings, server_id=number, extra=extra)

    def _renumber_tables(self) -> int:
        """Give the primary's tables numbers that the next server can give to other tables. Return the first."""
        with self.writers.paused():
            return databases.number_tables(self.primary, tables.ALL, _FIRST_TABLE_NUMBER)

    def _copy_primary(self, event: Event) -> tuple[MySQLServer, Dump]:
        is_late = event.traits & {Trait.LATE_GTIDS, Trait.EARLY_GTIDS}
        new = self._start(replace(event.after, gtid_mode=event.before.gtid_mode) if is_late else event.after)
        # A dump closes all tables, so they are numbered afterwards.
        dump = databases.take_dump(self.primary.connect())
        first = self._renumber_tables()
        databases.load(new, dump)
        databases.number_tables(new, tables.shift(event.shift), first, dump)
        return new, dump

    def _start_again(self, event: Event, first: int) -> None:
        self.endpoint.is_refusing = True
        self.primary.start()
        databases.number_tables(self.primary, tables.shift(event.shift), first)
        self.endpoint.is_refusing = False

    def _live_as_green(self, green: MySQLServer, traits: frozenset[Trait]) -> None:
        if Trait.PURGED_HEARTBEATS in traits:
            databases.beat(green)
        if Trait.UNLOGGED in traits:
            databases.run_unlogged(green, *databases.WIDEN_KEYS)
        elif Trait.WIDE_KEYS in traits:
            databases.run(green, *databases.WIDEN_KEYS)
        if Trait.PURGED_HEARTBEATS in traits or (Trait.WIDE_KEYS in traits and Trait.UNLOGGED not in traits):
            _purge(green)
        self._wait_for_row(green, self.writers.mark())
        if Trait.MAINTENANCE in traits:
            databases.maintain(green)
        if Trait.HEARTBEATS in traits:
            databases.beat(green)
        if Trait.FUNCTION in traits:
            databases.beat_with_function(green)
        self._change_tables(green, traits)
        self.writers.wait_for_more()
        with self.writers.paused():
            self._wait_for_row(green, self.writers.mark())
            self.begin_file("as green", green)
        self.writers.wait_for_more()
        if Trait.HEARTBEATS in traits:
            databases.beat(green)

    def _change_tables(self, green: MySQLServer, traits: frozenset[Trait]) -> None:
        if Trait.INDEX in traits:
            databases.run(green, *databases.CREATE_INDEXES)
        if Trait.COLUMN in traits:
            green.execute(databases.ADD_COLUMN)
        if Trait.BACKFILL in traits:
            green.execute(databases.BACKFILL)
        if Trait.BOTH_ADD in traits:
            green.execute(f"ALTER TABLE {databases.LABELS} ADD of_green INT")
            self.primary.execute(f"ALTER TABLE {databases.LABELS} ADD of_blue INT")
        if Trait.LIKE in traits:
            green.execute(f"ALTER TABLE {databases.TEAMS} ADD of_green INT DEFAULT 1")
            self.primary.execute(f"CREATE TABLE shop.next_teams LIKE {databases.TEAMS}")
        if Trait.EARLY_ROW in traits:
            green.execute(f"INSERT INTO {databases.LABELS} VALUES (1)")
            self.primary.execute(f"TRUNCATE TABLE {databases.LABELS}")
        if Trait.OWN_TABLE in traits:
            databases.run_unlogged(green, "CREATE TABLE mysql.heartbeat (id INT PRIMARY KEY)")
            green.execute("INSERT INTO mysql.heartbeat VALUES (1)")
        if Trait.COUNTED in traits:
            green.execute(f"ALTER TABLE {databases.VISITS} ADD id INT AUTO_INCREMENT PRIMARY KEY")
            self.primary.execute(f"INSERT INTO {databases.VISITS} VALUES (1)")
        if Trait.DEFAULTS in traits:
            green.execute(f"ALTER TABLE {databases.FLAGS} ADD active BOOL NOT NULL DEFAULT 1")
            green.execute(f"ALTER TABLE {databases.FLAGS} ALTER active DROP DEFAULT")
            self.primary.execute(f"INSERT INTO {databases.FLAGS} VALUES (1)")
        if Trait.CASCADE in traits:
            key = f"FOREIGN KEY (id) REFERENCES {databases.TEAMS} (id) ON DELETE CASCADE"
            green.execute(f"ALTER TABLE {databases.PLAYERS} ADD {key}")
            self.primary.execute(f"INSERT INTO {databases.TEAMS} VALUES (1)")
            self.primary.execute(f"INSERT INTO {databases.PLAYERS} VALUES (1)")
            self.primary.execute(f"DELETE FROM {databases.TEAMS}")
        if traits & {Trait.TRUNCATE, Trait.SWAP}:
            # Green could not apply a change of a row that it lacks.
            with self.writers.paused():
                self._wait_for_row(green, self.writers.mark())
                if Trait.TRUNCATE in traits:
                    self.writers.forget_rows(TOKENS)
                    databases.run(green, *databases.TRUNCATE_TOKENS)
                if Trait.SWAP in traits:
                    databases.run(green, *databases.SWAP_TOKENS)

    def _idle(self, green: MySQLServer, relay: Relay) -> None:
        databases.beat(self.primary, ["ROW"] * 3)
        end = self.primary.binlog_position()
        wait_for(lambda: databases.has_applied(green, end), what="green to catch up", explain=green.replica_errors)
        relay.wait_for_relay()

    def _end_as_blue(self, traits: frozenset[Trait], relay: Relay) -> None:
        """Log what the relay still reads at blue, and green no longer gets."""
        if Trait.LAST_MAINTENANCE in traits:
            databases.maintain(self.primary)
        if Trait.LAST_HEARTBEAT in traits:
            databases.beat(self.primary, ["ROW"])
        if traits & {Trait.LAST_MAINTENANCE, Trait.LAST_HEARTBEAT}:
            relay.wait_for_relay()

    def _publish_place(self) -> str:
        file, position = self.primary.binlog_position()
        self.offsets.append(Offset("published at a switch", databases.read_orders(self.primary), file, position))
        return f"{file}:{position}"

    def _lead_to(self, server: MySQLServer) -> None:
        self.endpoint.aim(server.host, server.port)
        self.endpoint.cut()
        self.endpoint.release()

    def _wait_for_row(self, green: MySQLServer, number: int) -> None:
        wait_for(lambda: databases.has_row(green, number), what="green to catch up", explain=green.replica_errors)

    def _move_to(self, server: MySQLServer, event: Event) -> None:
        retired, self.primary, self.writers.server, self.settings = self.primary, server, server, event.after
        if Trait.NEW_ADDRESS in event.traits:
            self.endpoint = self._world.proxy(server)
        else:
            self._lead_to(server)
        if event.traits & {Trait.NEW_ADDRESS, Trait.LAST_HEARTBEAT, Trait.BACK_TO_BLUE}:
            retired.execute("SET GLOBAL read_only = ON")
            self._formers.append(retired)
        else:
            retired.kill9()

    def _list_disks(self) -> list[tuple[Path, Path]]:
        return [(folder, folder.with_suffix(".copy")) for folder in (self.primary.data_dir, self.primary.binlog_dir)]

    def _copy_disks(self) -> None:
        with self.writers.paused():
            os.kill(self.primary.pid, signal.SIGSTOP)
            os.waitid(os.P_PID, self.primary.pid, os.WSTOPPED)
            for folder, copy in self._list_disks():
                subprocess.run(["cp", "--archive", "--sparse=always", folder, copy], check=True)
            os.kill(self.primary.pid, signal.SIGCONT)

    def _put_disks_back(self) -> None:
        self.primary.kill9()
        for folder, copy in self._list_disks():
            shutil.rmtree(folder)
            copy.rename(folder)


def _purge(server: MySQLServer) -> None:
    server.execute("FLUSH BINARY LOGS")
    server.purge_closed_files()
