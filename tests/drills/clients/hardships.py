"""Debezium and Flink CDC with the manual's settings, through pauses of their sinks and the death of their node.

Each hardship comes inside one large statement. The chosen connectors go through it together, which saves the waits.
"""

import contextlib
import functools
import itertools
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.drills.cdc.consumers import COMMANDS, Consumer
from tests.drills.cdc.copies import FIRST_ID, TABLES, Item
from tests.drills.clients import accounts
from tests.drills.clients.table import YES, describe_failure
from tests.drills.clients.toolchains import UnreachableError
from tests.support import servers
from tests.support.proxy import Proxy
from tests.support.waiting import wait_for
from tests.support.world import World

PAUSES, KILL, SILENCE = "its sink pauses for 1, 12 and 60 s", "its node is killed", "its node falls silent"
_TITLES = {"debezium": "Debezium embedded 3.7", "flink-cdc": "Flink CDC 3.6"}
_PAUSE_SECONDS = (1, 12, 60)
_ROWS_BETWEEN_PAUSES = 1000
_ROWS_WITH_PAUSES = 40_000
"""Twice as many as Flink's queues hold, so that the thread that reads the log has to wait."""
_ROWS_WITH_DEATH, _NOTE_BYTES = 10_000, 200
_BYTES_WITH_DEATH = _ROWS_WITH_DEATH * _NOTE_BYTES
_RECONNECTS = "Trying to restore lost connection"


@dataclass(slots=True)
class Trial:
    """One connector with or without GTIDs, and how each hardship went."""

    connector: str
    has_gtids: bool
    cells: dict[str, str] = field(default_factory=lambda: dict.fromkeys((PAUSES, KILL, SILENCE), "not reached"))

    @property
    def name(self) -> str:
        return f"{self.connector}-hardships-{'gtid' if self.has_gtids else 'position'}"

    @property
    def is_good(self) -> bool:
        return set(self.cells.values()) == {YES}


def list_trials() -> list[Trial]:
    return [Trial(connector, has_gtids) for has_gtids in (True, False) for connector in _TITLES]


def markdown(trials: Sequence[Trial]) -> str:
    """Return the section of the page, or nothing without trials."""
    lines = [
        "\n## Pauses and dead nodes\n",
        "With [the manual's settings](reference/connectors.md#pauses-and-dead-nodes), inside a large statement.",
        "`yes` means that every row arrives, and after a pause that none arrives twice.\n",
        f"| connector | GTIDs | {PAUSES} | {KILL} | {SILENCE} |\n|---|---|---|---|---|",
        *(
            f"| {' | '.join((_TITLES[each.connector], 'on' if each.has_gtids else 'off', *each.cells.values()))} |"
            for each in trials
        ),
    ]
    return "\n".join(lines) + "\n" if trials else ""


class _PausingConsumer(Consumer):
    """Its sink can pause. The connector then waits, as soon as the pipe and its own queues are full."""

    def __init__(self, name: str, door: Proxy, login: Mapping[str, str], directory: Path) -> None:
        super().__init__(name, door, login, directory)
        self._pauses: Iterator[float] = iter(())
        self._has_ended = threading.Event()

    def __exit__(self, *_: object) -> None:
        self._has_ended.set()
        super().__exit__()

    def plan_pauses(self) -> None:
        self._pauses = iter([each for seconds in _PAUSE_SECONDS for each in (*[0] * _ROWS_BETWEEN_PAUSES, seconds)])

    def count_reconnects(self) -> int:
        return self._log.read_text(errors="replace").count(_RECONNECTS)

    def _take(self, line: str) -> None:
        if seconds := next(self._pauses, 0):
            self._has_ended.wait(seconds)
        super()._take(line)


def play(world: World, trials: Sequence[Trial], say: Callable[[str], None]) -> None:
    """Fill in the cells of trials that agree about GTIDs."""
    ready = []
    for trial in trials:
        try:
            COMMANDS[trial.connector]()
            ready.append(trial)
        except UnreachableError as error:
            trial.cells[PAUSES] = f"not run: {error}"
    if not ready:
        return
    with contextlib.ExitStack() as stack:
        scene = _Scene(world, stack, [trial.connector for trial in ready], has_gtids=ready[0].has_gtids)
        for column, hardship in ((PAUSES, scene.pause_sinks), (KILL, scene.kill_node), (SILENCE, scene.silence_node)):
            say(f"{', '.join(trial.name for trial in ready)}: {column}")
            try:
                hardship()
            except AssertionError as error:
                say(str(error))
                for trial in ready:
                    trial.cells[column] = describe_failure(error)
                return
            for trial in ready:
                fault = scene.judge(trial.connector, may_repeat=column != PAUSES)
                trial.cells[column] = describe_failure(fault) if fault else YES


class _Scene:
    """A source, three nodes, and connectors that read at a follower."""

    def __init__(self, world: World, stack: contextlib.ExitStack, names: Sequence[str], *, has_gtids: bool) -> None:
        self._source = source = world.server(servers.modern(), "source", server_id=1, gtid=has_gtids)
        source.execute("CREATE DATABASE shop")
        for table in TABLES:
            source.execute(f"CREATE TABLE {table} (id INT PRIMARY KEY, version INT, note VARCHAR({_NOTE_BYTES}))")
            source.execute(f"INSERT INTO {table} VALUES ({FIRST_ID}, 0, 'first')")
        accounts.create_at_source(source)
        self._cluster = world.cluster(election_timeout="3s")
        self._cluster.start_receiver(source, mode="gtid" if has_gtids else "position")
        self._cluster.start_listeners()
        login = accounts.create_at_relay(self._cluster)
        self._node = self._cluster.followers()[0]
        self._ids = itertools.count(FIRST_ID + 1)
        self._consumers = {}
        for name in names:
            door = stack.enter_context(Proxy(self._node.host, self._node.listen_port))
            self._consumers[name] = stack.enter_context(_PausingConsumer(name, door, login, world.directory))

    def pause_sinks(self) -> None:
        # The first mark may be part of the snapshot.
        self._catch_up()
        self._catch_up()
        for consumer in self._consumers.values():
            consumer.plan_pauses()
        self._insert(_ROWS_WITH_PAUSES, "short")
        self._catch_up()

    def kill_node(self) -> None:
        """The connections end at once, as when only the node's process has died."""
        self._die_inside_statement()
        for consumer in self._consumers.values():
            consumer.door.cut()
            consumer.door.release()
        self._recover()

    def silence_node(self) -> None:
        """Nothing more arrives, as when the node's machine has lost power. Only the keep-alive notices that."""
        before = {each: each.count_reconnects() for each in self._consumers.values()}
        self._die_inside_statement()
        for consumer, count in before.items():
            self._wait(lambda each=consumer, count=count: each.count_reconnects() > count, f"{consumer.name} to leave")
            consumer.door.release()
        self._recover()

    def judge(self, name: str, *, may_repeat: bool) -> str:
        """Return what is wrong with the connector's rows, or ""."""
        copy = self._consumers[name].copy()
        for table in TABLES:
            wanted = {Item(*row) for row in self._source.execute(f"SELECT * FROM {table}")}
            if wrong := wanted ^ set(copy.tables.get(table, {}).values()):
                return f"{len(wrong)} rows of {table} differ, from id {min(wrong).id}"
        return "" if may_repeat or not copy.repeated else f"{copy.repeated} rows came twice"

    def _die_inside_statement(self) -> None:
        """Kill the node, and leave the doors held in the middle of a statement."""
        flowing = {each.door: each.door.passed for each in self._consumers.values()}
        for door in flowing:
            door.rate = _BYTES_WITH_DEATH / 4
        self._insert(_ROWS_WITH_DEATH, "x" * _NOTE_BYTES)

        def are_held() -> bool:
            for door, start in list(flowing.items()):
                if door.passed - start > _BYTES_WITH_DEATH / 4:
                    door.hold()
                    assert door.passed - start < _BYTES_WITH_DEATH * 0.9, "the statement was over before the death"
                    del flowing[door]
            return not flowing

        wait_for(are_held, what="a quarter of the statement", seconds=120, every=0.05)
        dead, self._node = self._node, next(each for each in self._cluster.followers() if each is not self._node)
        for consumer in self._consumers.values():
            consumer.door.rate = None
            consumer.door.aim(self._node.host, self._node.listen_port)
        dead.kill9()

    def _recover(self) -> None:
        self._catch_up()
        self._cluster.start()

    def _insert(self, count: int, note: str) -> None:
        rows = (f"({next(self._ids)}, 0, '{note}')" for _ in range(count))
        self._source.execute(f"INSERT INTO shop.items VALUES {','.join(rows)}")

    def _catch_up(self) -> None:
        number = next(self._ids)
        mark = f"mark-{number}."
        self._source.execute("INSERT INTO shop.marks VALUES (%s, 0, %s)", number, mark)
        for consumer in self._consumers.values():
            self._wait(functools.partial(consumer.has, mark), f"{consumer.name} to report {mark}")

    def _wait(self, condition: Callable[[], bool], what: str) -> None:
        def supervised() -> bool:
            for consumer in self._consumers.values():
                consumer.supervise()
            return condition()

        wait_for(supervised, what=what, seconds=240, every=0.5, stretch=False)
