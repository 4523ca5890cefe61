"""Plays one life: each event, the operator's answer, and the judgement of every reader."""

import contextlib
import itertools
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import pymysql

from tests.drills.clients import accounts
from tests.drills.primary import advice, databases, judges, tables
from tests.drills.primary.judges import Gap
from tests.drills.primary.lives import FILTERED, PYTHON, REPLICA, Event, Kill, Kind, Life, Need, Trait
from tests.drills.primary.offsets import Offset, Trial
from tests.drills.primary.operators import Operator
from tests.drills.primary.providers import Provider
from tests.drills.primary.readers import LISTS, Connector, Reader, Replica
from tests.support.cluster import KingbusNode
from tests.support.passwords import LISTENER_PASSWORD, LISTENER_USER
from tests.support.proxy import Proxy
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

STALLS, ERRORS, KILLS = "stalls that needed advice", "errors at gaps", "leader kills"
QUESTIONS = "refusals of a published place that named the next command"
RESTARTS, OFFSETS = "restarts of readers", "dumps from stored offsets"
_STUCK_SECONDS = 45.0
_REPLICA_ID = 100
_DUMPS_AT_ONCE = 10
_LOOKS_AT_A_DETOUR = 2


class Drill:
    """A primary, three nodes and the readers. Every violation is an AssertionError."""

    def __init__(self, world: World, stack: contextlib.ExitStack, life: Life, names: Sequence[str]) -> None:
        """Start everything. `stack` ends what `world` does not."""
        self.counts = Counter[str]()
        self._world, self._stack, self._life = world, stack, life
        first = life.events[0]
        self._provider = provider = Provider(world, first.before, has_predecessor=Trait.FAILBACK in first.traits)
        self._writers = stack.enter_context(provider.writers)
        with self._writers.paused():
            self._writers.mark()
            provider.begin_file("before the relay's start")
            self._writers.mark()
        self._in_shared_files: set[Offset] = set()
        """The ends of files that green closed as a replica, and whose names a former primary has used too."""
        self._shown_by_primary: set[Offset] = set()
        """Green's offsets, until another event may have replaced it, or has let it refuse its files without GTIDs."""
        self._cluster = world.cluster()
        options = {"mode": "gtid" if self._has_gtids else "position", "start_from": "now" if life.starts_now else ""}
        self._cluster.start_receiver(provider.primary, port=provider.endpoint.port, **options)
        self._cluster.start_listeners()
        self._operator = Operator(self._cluster, provider, world.directory / "operator.log", self._prepare_readers)
        self._login = accounts.create_at_relay(self._cluster)
        self._logins = dict.fromkeys(names, self._login)
        if FILTERED in names:
            patterns = ",".join(table.name for table in LISTS[FILTERED])
            only = "--tables", patterns, "--accept-missing-tables"
            self._logins[FILTERED] = accounts.create_at_relay(self._cluster, *only, name=FILTERED)
        leader = self._cluster.leader()
        self._doors = {name: stack.enter_context(Proxy(leader.host, leader.listen_port)) for name in names}
        self._numbers = itertools.count(1)
        self._readers: dict[str, Reader] = {}
        self._absent: Collection[str] = ()
        self._due_kill: Kill | None = None
        self._gap: Gap | None = None
        self._hidden_statements: Sequence[str] = ()
        self._first_after_advice = self._last_relayed = 0
        self._offset_faults: list[str] = []
        """They harm no other reader, so the life goes on."""
        for name in sorted(names):
            self._build(name)

    @property
    def _has_gtids(self) -> bool:
        return self._provider.settings.has_gtids

    def run(self) -> None:
        """Play all events."""
        self._settle()
        self._judge()
        for number, event in enumerate(self._life.events):
            self._operator.note(f"event: {event}")
            try:
                self._play(event, is_replaced=any(each.has_new_server for each in self._life.events[: number + 1]))
            except AssertionError as error:
                for note in (f"at: {event}", *self._offset_faults):
                    error.add_note(note)
                raise
        assert not self._offset_faults, "; ".join(self._offset_faults)

    def _play(self, event: Event, *, is_replaced: bool) -> None:
        # One reader stays, because it shows whether the relay goes on.
        self._stop(sorted(event.absent & self._readers.keys())[: len(self._readers) - 1], at_head=event.begins_file)
        self._operator.expect(event.needs)
        published = self._happen(event)
        self._operator.learn(event, published)
        if Trait.NEW_ADDRESS in event.traits:
            self.counts[QUESTIONS] += self._operator.name_new_address()
            self._first_after_advice = self._writers.take_id()
        self._due_kill = event.kill
        self._kill_leader_if(Kill.AT_EVENT)
        self._settle()
        if event.kind is Kind.SWITCH:
            self._finish_switch(event)
        replica = self._readers.get(REPLICA)
        if event.brings_gtids and isinstance(replica, Replica):
            replica.use_gtids()
        self._absent = ()
        self._kill_leader_if(self._due_kill)
        self._restart_twice(event.restarted & self._readers.keys())
        errors = self._judge(event, is_replaced=is_replaced)
        self._check_outcome(event, errors)
        if event.is_lossy:
            self._provider.offsets.clear()
        if errors:
            self._go_on_after(event, errors)
            self._judge(event, is_replaced=is_replaced)
        self._operator.expect_no_emergency()
        self.counts[STALLS] += bool(self._operator.followed)
        self.counts[ERRORS] += len(errors)
        self._gap = None

    def _check_outcome(self, event: Event, errors: Collection[str]) -> None:
        """Fail if a reader has gone on past changes of green that the judged tables may not show."""
        if event.has_unproven_changes:
            spared = sorted(self._readers.keys() - errors)
            assert not spared, f"{spared} got no error, although green's changes cannot be relayed in their order"

    def _happen(self, event: Event) -> str:
        """Let the provider act, and return any place that it publishes."""
        provider, self._shown_by_primary = self._provider, set()
        if event.kind is Kind.SWITCH:
            if event.brings_gtids:
                databases.raise_gtid_mode(self._list_replicas(), "ON_PERMISSIVE")
            listed, known = _list_files(self._cluster.leader()), len(provider.offsets)
            self._hidden_statements = (
                databases.WIDEN_KEYS if Trait.WIDE_KEYS in event.traits else [databases.ADD_COLUMN]
            )
            published, self._gap = provider.switch(event, self)
            self._note_shared_files(provider.offsets[known:], listed)
            self._shown_by_primary = set() if event.brings_gtids else set(provider.offsets[known:])
            return published
        if event.kind is Kind.COPY:
            published, self._gap = provider.replace_by_copy(event, self)
            return published
        if event.kind is Kind.GTIDS:
            self._switch_gtids_on(event)
        elif event.kind is Kind.PURGE:
            last = self.relay_mark()
            self._cluster.stop()
            self._gap = provider.purge(last)
            self._cluster.start()
        elif event.is_lossy:
            self._gap = provider.put_back(event, self)
        else:
            provider.reboot(event, self, self._operator.look)
        return ""

    def _note_shared_files(self, greens: Sequence[Offset], listed: Sequence[str]) -> None:
        """Note the offsets from before green took over that lie in a name among the older files, `listed`."""
        for start in (each for each in greens if each.position == 4):
            self._in_shared_files |= {each for each in greens if each.file in listed and each.file < start.file}

    def _finish_switch(self, event: Event) -> None:
        """Play what follows once the relay has gone on at green. None of it may need advice."""
        if event.is_lossy:
            return
        self._operator.expect(Need.NOTHING)
        if Trait.BACK_TO_BLUE in event.traits:
            self._provider.lead_back_to_blue(self)
            self._settle()
        if event.brings_gtids and not event.has_gtids_at_takeover:
            self._switch_gtids_on(event)
            self._settle()

    def _switch_gtids_on(self, event: Event) -> None:
        self._provider.switch_gtids_on(event, self, self._list_replicas())
        self.change_to_gtids()

    def change_to_gtids(self) -> None:
        """Let the replicas and the relay follow a primary that has just got `gtid_mode=ON`."""
        databases.raise_gtid_mode(self._list_replicas(), "ON")
        self._operator.change_to_gtids()
        # This is the manual's third step. The next mark then shows that the replica is ready for the fourth.
        door = next(iter(self._doors.values()))
        self._wait(lambda: _read_gtid_mode(door) == "ON", "the relay to change to GTIDs", [])

    def _list_replicas(self) -> list[MySQLServer]:
        return [self._replica] if REPLICA in self._readers else []

    def _prepare_readers(self) -> None:
        """Let all readers get to the relay's end, and prepare them. The next wait starts those that this stops."""
        last, readers, self._absent = self._last_relayed, list(self._readers.values()), ()
        self._wait(lambda: all(_is_done(each, last) for each in readers), f"a reader is stuck: row {last}", readers)
        for reader in readers:
            reader.prepare_for(self._hidden_statements, last)

    def _stop(self, names: Collection[str], *, at_head: bool = False) -> None:
        """Stop these readers until the next wait, between two transactions or at the beginning of a new file."""
        if not names and not at_head:
            return
        with self._writers.paused():
            # A connector that delivers the second mark has stored its offset after the first.
            marks = [self.relay_mark() for _ in range(2 if names else 0)]
            if at_head:
                self._provider.begin_file("before an event")
                waiting = [each for each in map(self._readers.get, names) if isinstance(each, Connector)]
                waiting = [each for each in waiting if not each.find_error()]
                self._wait(lambda: all(each.is_at_head() for each in waiting), "readers at the new file", waiting)
            for name in names:
                self._readers[name].stop(marks[-1])
        self._absent = names

    def _restart_twice(self, names: Collection[str]) -> None:
        """The second start is from an offset that the reader has built after the first."""
        for _ in range(2 if names else 0):
            self._stop(names)
            self._writers.wait_for_more(4)
            self._absent = ()
            self.counts[RESTARTS] += len(names)

    def _build(self, name: str) -> None:
        """Begin a reader anew, from a snapshot through the relay."""
        if name != REPLICA:
            self._readers[name] = self._start_connector(name)
            return
        if name not in self._readers:
            settings = replace(self._provider.settings, version=self._life.events[-1].after.version)
            self._replica = databases.start(self._world, name, settings, server_id=_REPLICA_ID)
        self._readers[name] = Replica(self._replica, self._doors[name], self._login, has_gtids=self._has_gtids)

    def _start_connector(self, name: str, place: tuple[str, int] | None = None) -> Connector:
        directory = self._world.directory / f"{name}-{next(self._numbers)}"
        wanted, by_gtid = LISTS.get(name, tables.ALL), self._has_gtids and name in self._life.by_gtid
        connector = Connector(
            name, self._doors[name], self._logins[name], directory, place, wanted=wanted, by_gtid=by_gtid
        )
        return self._stack.enter_context(connector)

    def _go_on_after(self, event: Event, errors: dict[str, str]) -> None:
        """Rebuild the readers that got an error. One more goes on without a snapshot, where an error says."""
        assert self._gap is not None
        # Nothing tells where a new server has taken over, so the advised place may be as late as the advice.
        first, self._gap = self._first_after_advice if event.has_new_server else self._gap.first_after, None
        place = advice.find_place_to_go_on(errors.get(PYTHON, ""))
        for name, error in errors.items():
            self._operator.note(f"{name}: {error}")
            self._operator.check(error)
            assert self._has_gtids or advice.find_place_to_go_on(error), f"{name} is not told where to go on: {error}"
            self._readers[name].stop()
        for name in sorted(errors):
            self._build(name)
        if place:
            resumed = self._start_connector(PYTHON, place)
            with self._writers.paused():
                mark = self._writers.mark()
                self._wait(lambda: _is_done(resumed, mark), f"a reader at {place}", [resumed])
                rows = databases.read_rows(self._provider.primary, tables.ALL)
            fault = judges.judge_resumed(resumed.read_holding(), rows, first)
            assert not fault, f"a reader that went on at {place}: {fault}"
            resumed.kill()
        self._settle()

    def _judge(self, event: Event | None = None, *, is_replaced: bool = False) -> dict[str, str]:
        """Compare every reader with the primary, and return the errors by reader."""
        tries_offsets = self._life.starts_now if event is None else event.tries_offsets
        if tries_offsets and self._gap is None:
            with self._writers.paused():
                self._provider.begin_file("after an event" if event else "after the relay's start")
        # A mark that a reader has from its snapshot shows nothing about its stream, so this is a second one.
        self._writers.wait_for_more()
        with self._writers.paused():
            self._settle()
            rows = databases.read_rows(self._provider.primary, tables.ALL)
            holdings = {name: reader.read_holding() for name, reader in self._readers.items()}
            if tries_offsets:
                self._try_offsets(is_replaced=is_replaced)
        faults = [
            f"{name}: {fault}"
            for name, held in holdings.items()
            if (fault := judges.judge(held, rows, self._gap, has_gtids=self._has_gtids))
        ]
        assert not faults, "; ".join(faults)
        self._operator.note(f"judged {len(rows)} rows")
        return {name: held.error for name, held in holdings.items() if held.error}

    def _try_offsets(self, *, is_replaced: bool) -> None:
        """Start a dump at each offset of the primaries, and at those that a connector has stored at files' edges."""
        provider, reader = self._provider, self._readers.get(PYTHON)
        own = Trial(self._cluster.leader(), self._login, databases.read_orders(provider.primary), self._gap)
        replicas = replace(own, login={"user": LISTENER_USER, "password": LISTENER_PASSWORD}, is_replica=True)
        # If green can no longer show the file, nothing tells that it had an event there too, as docs/limits.md says.
        shown = {each for each in self._shown_by_primary if each.file in provider.primary.binlog_files()}
        unseen = self._in_shared_files - shown
        alike = {each for each in unseen if each.position in _list_positions(own.node, each.file)}
        given = [each for each in provider.offsets if each not in alike]
        stored = reader.list_offsets() if isinstance(reader, Connector) else []
        # Before a node refuses an offset, it waits to see whether it is merely behind.
        with ThreadPoolExecutor(_DUMPS_AT_ONCE) as pool:
            pending = [pool.submit(trial.judge_primarys, each) for trial in (replicas, own) for each in given]
            pending += [pool.submit(own.judge_relays, offset, is_ambiguous=is_replaced) for offset in stored]
            verdicts = [each.result() for each in pending]
        self.counts[OFFSETS] += len(verdicts)
        if faults := list(filter(None, verdicts)):
            self._operator.note("\n".join(faults))
            self._offset_faults.append(f"{len(faults)} dumps went wrong, first {faults[0]}")

    def relay_mark(self) -> int:
        """Write a mark, wait until each reader that is present has it or an error, and return its id."""
        mark, readers = self._writers.mark(), self._list_present()
        self._wait(lambda: all(_is_done(each, mark) for each in readers), f"a reader is stuck: row {mark}", readers)
        self._last_relayed = mark
        return mark

    def watch_detour(self) -> None:
        """Wait until the relay has tried the server that the address has just been led to, and read the status."""
        endpoint, looks = self._provider.endpoint, list[str]()
        passed = endpoint.passed
        self._wait(lambda: endpoint.passed > passed, "the relay to connect", [])
        self._operator.note("the address leads to another server for a moment")
        self._operator.expect(Need.NOTHING)

        def has_looked_enough() -> bool:
            looks.extend(filter(None, [self._operator.look_if_due()]))
            return len(looks) == _LOOKS_AT_A_DETOUR

        self._wait(has_looked_enough, "the operator to look", self._list_present())

    def wait_for_relay(self) -> None:
        """Wait until the relay has read the primary to its end."""
        _, end = self._provider.primary.binlog_position()
        leader = self._cluster.leader()
        self._wait(lambda: leader.receiver_status()["last_file_position"] == end, f"the relay to reach {end}", [])

    def _settle(self) -> None:
        """Follow the advice until each reader has a new mark or an error."""
        mark, readers = self._writers.mark(), self._list_present()

        def is_settled() -> bool:
            if all(_is_done(reader, mark) for reader in readers):
                return True
            if not any(reader.has_mark(mark) for reader in readers):
                self._follow_advice()
            return False

        self._wait(is_settled, f"the relay is stuck, or a reader: row {mark}", readers)

    def _follow_advice(self) -> None:
        command = self._operator.find_advice()
        if command:
            self._kill_leader_if(Kill.BEFORE_ADVICE)
            self.counts[QUESTIONS] += self._operator.follow(command)
            self._first_after_advice = self._writers.take_id()
            self._kill_leader_if(Kill.AFTER_ADVICE)

    def _kill_leader_if(self, moment: Kill | None) -> None:
        if moment is None or moment is not self._due_kill:
            return
        self._due_kill = None
        leader = self._cluster.leader()
        self._operator.note(f"killing {leader.name}")
        other = next(node for node in self._cluster if node is not leader)
        for door in self._doors.values():
            door.aim(other.host, other.listen_port)
        leader.kill9()
        self._cluster.leader()
        self._cluster.start()
        self.counts[KILLS] += 1

    def _list_present(self) -> list[Reader]:
        return [reader for name, reader in self._readers.items() if name not in self._absent]

    def _wait(self, condition: Callable[[], bool], what: str, readers: Sequence[Reader]) -> None:
        def supervised() -> bool:
            for node in self._cluster:
                assert node.is_running, f"{node.name} has ended by itself: {node.output()[-500:]}"
            for reader in readers:
                reader.supervise()
            self._provider.beat_at_formers()
            return condition()

        def explain() -> str:
            held = {name: reader.read_holding().rows for name, reader in self._readers.items()}
            newest = {name: max((number for _, number in rows), default=0) for name, rows in held.items()}
            return f"newest rows: {newest}; followed: {self._operator.followed}; {self._operator.look()[:900]}"

        wait_for(supervised, what=what, seconds=_STUCK_SECONDS, every=0.1, explain=explain)


def _read_gtid_mode(door: Proxy) -> str:
    connection = pymysql.connect(
        host=door.host, port=door.port, user=LISTENER_USER, password=LISTENER_PASSWORD, ssl_disabled=True
    )
    with connection, connection.cursor() as cursor:
        cursor.execute("SELECT @@gtid_mode")
        return str(cursor.fetchall()[0][0])


def _list_files(node: KingbusNode) -> list[str]:
    return [row[0] for row in _query(node, "SHOW BINARY LOGS")]


def _list_positions(node: KingbusNode, file: str) -> set[int]:
    """Return the positions at which the events of the relay's file begin. An accepted gap may have purged the file."""
    if file not in _list_files(node):
        return set()
    return {row[1] for row in _query(node, "SHOW BINLOG EVENTS IN %s", file)}


def _query(node: KingbusNode, statement: str, *arguments: str) -> Sequence[Any]:
    connection = pymysql.connect(
        host=node.host, port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD, ssl_disabled=True
    )
    with connection, connection.cursor() as cursor:
        cursor.execute(statement, arguments)
        return cursor.fetchall()


def _is_done(reader: Reader, mark: int) -> bool:
    return reader.has_mark(mark) or bool(reader.find_error())
