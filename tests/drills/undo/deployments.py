"""A mistake during a deployment: migrations before, within and after it, some of them online.

Rows are divided by `id`, and columns by their origin, so the application's statements have the same effect with and
without the mistake. The reference runs every migration as a plain statement.
"""

import contextlib
import itertools
import random
from collections.abc import Callable, Iterable
from typing import Any

import pymysql

from kingbus.cli.common.outcomes import ExitCode
from tests.drills.undo.drills import REFUSED, UNDONE, Course, Stage, WrongResultError, run
from tests.support.migrations import KINDS, Column, Definition, Migration, Migrator
from tests.support.online_changes import GHOST, PERCONA, TOOLS

_SHARED = range(2, 30, 3)
"""The mistake updates some of their columns, and the application the others."""
_HURT = range(3, 30, 3)
_DISPUTED = 1
_OWN = 100
"""From here on the rows are the application's alone."""
_STEPS = "before", "mistake", "after", "undo"

Rows = set[tuple[Any, ...]]
"""Each begins with its table's first name and its id."""


class DeploymentDrill(Course):
    """One seed. `tools` are those that it may draw for an online schema change."""

    def __init__(self, stage: Stage, seed: int, tools: Iterable[str] = TOOLS) -> None:
        super().__init__(stage, seed)
        chance = self._chance
        self._migrator = Migrator(random.Random(f"migrations {seed}"))
        self._numbers, self._wrong_ids = itertools.count(_OWN + 1), itertools.count(40)
        self._tables = {
            name: Definition.of(name, {each: chance.choice(KINDS) for each in "abcd"})
            for name in ("customers", "orders")
        }
        self._hit = chance.choice(["orders", "orders", "customers"])
        self._kinds = chance.choices(["update", "delete", "insert"], (3, 3, 1), k=chance.choice([1, 1, 3]))
        self.tool = chance.choice([*tools, "", ""])
        first = chance.randrange(len(_STEPS))
        self._online_steps = _STEPS[first : chance.randint(first + 1, len(_STEPS))]
        self._has_foreign_key = self.tool != GHOST and chance.random() < 0.5
        self._is_disputed = chance.random() < 0.2
        self._online = contextlib.ExitStack()
        self._pending: Migration | None = None
        self._catch_up: Callable[[], None] = lambda: None

    def perform(self) -> str:
        stage = self._stage
        self._configure()
        if self.tool == PERCONA:  # it cannot read definitions under ANSI
            stage.source.execute("SET GLOBAL sql_mode = DEFAULT")
        with stage.source.connect() as source, stage.reference.connect() as reference, self._online:
            self._source, self._reference = source, reference
            self._create()
            steps = self._deploy, self._make_mistake, self._deploy_again, self._undo
            for name, step in zip(_STEPS, steps, strict=True):
                if self.tool and name == self._online_steps[0]:
                    self._begin_online()
                step()
                if name == self._online_steps[-1]:
                    self._swap()
            if not self.refusal:
                self._compare("differs from the reference in the end")
                self._apply()
                self._compare("changed by the second undo")
            self._on_both([f"DROP DATABASE {self._schema}"])
        return REFUSED if self.refusal else UNDONE

    def _tell(self, event: str) -> None:
        self.case = f"{self.case} {event}".lstrip()

    # -- the application --------------------------------------------------------------------

    def _create(self) -> None:
        is_logged = self._chance.randrange(2)
        self._tell("new tables:" if is_logged else "tables older than the log:")
        self._on_both([f"SET sql_mode = '', sql_log_bin = {is_logged}"])
        self._on_both([f"CREATE DATABASE {self._schema}", f"USE {self._schema}"])
        for name, table in self._tables.items():
            parts = ["id INT PRIMARY KEY", "amount INT", *map(str, table.columns), "customer INT"]
            if name == "orders" and self._has_foreign_key:
                parts += ["FOREIGN KEY (customer) REFERENCES customers (id)"]
            self._on_both([f"CREATE TABLE {name} ({', '.join(parts)})"])
            self._on_both([_insert(table, [*range(1, 30), _OWN])])
        self._on_both(["SET sql_log_bin = 1"])

    def _update(self, table: Definition, columns: Iterable[Column], amount: str) -> str:
        number = next(self._numbers)
        changes = (f"{each.name} = {each.kind.value(number)}" for each in columns)
        return f"UPDATE {table.name} SET {', '.join([f'amount = {amount}', *changes])}"

    def _write_own(self) -> None:
        table = self._tables[self._hit]
        update = f"{self._update(table, table.columns, 'amount + 1')} WHERE id = {_OWN}"
        self._on_both([_insert(table, [next(self._numbers)]), update])

    def _work(self) -> None:
        self._write_own()
        for table in self._tables.values():
            columns = (each for each in table.columns if not _is_mistaken(each))
            row = self._chance.choice(_SHARED)
            self._on_both([f"{self._update(table, columns, 'amount')} WHERE id = {row}"])
        self._catch_up()

    def _set_disputed(self, amount: int) -> str:
        return f"UPDATE {self._tables[self._hit].name} SET amount = {amount} WHERE id = {_DISPUTED}"

    def _make_mistake(self) -> None:
        for number, kind in enumerate(self._kinds):
            if number and self._chance.random() < 0.5:
                self._migrate()
            table = self._tables[self._hit]
            update = self._update(table, filter(_is_mistaken, table.columns), "amount + 1000")
            hurt = tuple(self._chance.sample(_HURT, 5))
            wrong = {
                "update": f"{update} WHERE id IN {(*_SHARED, *hurt)}",
                "delete": f"DELETE FROM {table.name} WHERE id IN {hurt}",
                "insert": _insert(table, itertools.islice(self._wrong_ids, 3)),
            }[kind]
            self._tell(kind.upper())
            self._commit_wrongly([wrong, self._set_disputed(0)] if self._is_disputed else [wrong])
            self._work()

    # -- migrations -------------------------------------------------------------------------

    def _deploy(self) -> None:
        for _ in range(self._chance.randrange(3)):
            self._migrate()

    def _deploy_again(self) -> None:
        self._migrate()
        if self._is_disputed:  # only the log shows that this value is no longer the mistake's
            self._on_both([self._set_disputed(7), self._set_disputed(0)])
        self._deploy()

    def _migrate(self) -> None:
        (other,) = self._tables.keys() - {self._hit}
        name = other if self._pending or self._chance.random() < 0.2 else self._hit
        # The tool has noted the names of its table's children.
        harmless = self._migrator.alteration if self._pending else self._migrator.harmless
        draw = self._migrator.doubtful if self._chance.random() < 0.1 else harmless
        migration = draw(self._tables[name])
        self._tell(migration.what if name == self._hit else f"({migration.what})")
        self._on_source([migration.statement])
        self._note_done(name, migration)

    def _note_done(self, name: str, migration: Migration) -> None:
        run(self._reference, migration.statement)
        self._tables[name] = migration.after
        if migration.doubted and self._gtids and name == self._hit:
            self.is_well_defined = False
        self._work()

    def _begin_online(self) -> None:
        is_doubtful = self.tool == GHOST and self._chance.random() < 0.15
        draw = self._migrator.doubtful if is_doubtful else self._migrator.alteration
        self._pending = migration = draw(self._tables[self._hit])
        self._tell(f"[{migration.what} by {self.tool}:")
        self.script.append(f"-- {self.tool} begins: {migration.statement}")
        change = TOOLS[self.tool](self._stage.source, self._schema, migration)
        self._catch_up = self._online.enter_context(change)
        self._work()

    def _swap(self) -> None:
        if migration := self._pending:
            self._online.close()
            self._pending, self._catch_up = None, lambda: None
            self._tell("swap]")
            self.script.append(f"-- {self.tool} ends")
            self._note_done(self._hit, migration)

    # -- the undo ---------------------------------------------------------------------------

    def _rows(self, connection: pymysql.Connection[Any], where: str = "TRUE") -> Rows:
        return {
            (name, *row)
            for name, table in self._tables.items()
            for row in run(connection, f"SELECT id, t.* FROM {table.name} t WHERE {where}")
        }

    def _compare(self, violation: str) -> None:
        found, wanted = self._rows(self._source), self._rows(self._reference)
        if found != wanted:
            rows = f"{sorted(found - wanted)[:2]}, not {sorted(wanted - found)[:2]}"
            raise WrongResultError(f"{violation}: {rows}; {self._said}")

    def _succeeds(self, *options: str) -> bool:
        return self._command(*self._gtids, *self.advice, *options).returncode != ExitCode.FAILED

    def _apply(self) -> bool:
        self._stage.wait_for_relay()
        return self._while_writing(lambda: self._succeeds("--apply"), self._write_own)

    def _undo(self) -> None:
        self._tell("UNDO")
        self._stage.wait_for_relay()
        others = f"id < {_OWN}"
        damaged = self._rows(self._source, others)
        names = [each.name for each in self._tables.values()]
        is_promised = self._dry_run(self._succeeds, names, self._write_own)
        assert self._rows(self._source, others) == damaged, f"changed by a dry run; {self._said}"
        consents = {"--run-triggers": self.tool == PERCONA, "--skip-changed": self._is_disputed}
        for option, has_cause in consents.items():
            if not is_promised and has_cause and option in self._said and option not in self.advice:
                self.advice.append(option)
                self._undo()
                return
        is_undone = self._apply()
        assert is_undone == is_promised, f"the dry run disagrees; {self._said}"
        if is_undone:
            self._compare("differs from the reference")
        else:
            assert self._rows(self._source, others) == damaged, f"refused, changed; {self._said}"
            self.refusal = self._said


def _is_mistaken(column: Column) -> bool:
    return column.origin in {"a", "c", "c1", "c3"}


def _insert(table: Definition, ids: Iterable[int]) -> str:
    def row(number: int) -> str:
        values = (each.kind.value(number + at) for at, each in enumerate(table.columns))
        return f"({number}, {number}, {_SHARED[number % len(_SHARED)]}, {', '.join(values)})"

    names = ", ".join(["id", "amount", "customer", *(each.name for each in table.columns)])
    return f"INSERT INTO {table.name} ({names}) VALUES {', '.join(map(row, ids))}"
