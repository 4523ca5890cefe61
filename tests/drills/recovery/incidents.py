"""What a seed stands for: a workload, a mistake, a backup, an end and a flavor. Pure.

Transactions go by their numbers, from 1. An online schema change counts as one.
"""

import random
from dataclasses import dataclass, replace

from tests.drills.recovery.workloads import MISTAKES, REACHES, Application, Transaction, clicks, traffic
from tests.support.log_forms import AS_THEY_COME, LARGE_ENTRIES, LONG_RUNS, RUN_TRANSACTIONS, form_of
from tests.support.migrations import Migrator
from tests.support.rollouts import TABLE, Rollout
from tests.support.spelling import Speller

_FLAVORS = (("mysql", "ROW"), ("mariadb", "ROW"), ("mariadb", "ROW"), ("mariadb", "MIXED"))
OF_REPLICA = "of a replica"
_BACKUPS = ("sound", "cut off", OF_REPLICA, "without GTIDs")
DEFAULT_DUMP, WRONG, SNAPSHOT = "by default options", "of another day", "a snapshot"
_INSTALLED = 7
"""The transactions that make the schema."""
_DURING_BACKUP = 120


@dataclass(frozen=True, slots=True, kw_only=True)
class Incident:
    """All that is decided before a server is touched."""

    seed: int
    flavor: str
    binlog_format: str
    transactions: tuple[Transaction, ...]
    rotations: frozenset[int]
    """The source begins a new file after each of these."""
    mistake: int
    kind: str
    """The verb of the mistake."""
    reach: str
    backup: str
    backed_up: int
    """The last transaction before the backup begins."""
    during: int = 0
    """So many of the next ones are committed while it is taken, or right after it."""
    replica_logs: bool = True
    """Whether the replica of the backup logs what it applies."""
    is_of_files: bool = False
    """Whether that backup is by CLONE or mariadb-backup, and no dump."""
    rows_of: int = 0
    """The last transaction whose changes the backup really has, if that may be another one."""
    has_gtids: bool
    """Whether the dump names its GTIDs, and not only a file and a position."""
    names_backup: bool
    """Whether the operator gives `--backup` without being told to."""
    end: str
    """`before`, `after` or `until`; empty for the newest transaction."""
    last: int
    """The last transaction up to that end."""
    leaves_out: bool
    only: str = ""
    """A name of the mistake's table, if no other one is recovered."""
    form: str
    """How the relay stores the transactions."""
    rollout: Rollout | None = None
    """The data migration or harmless change around the mistake, if the seed has one."""

    @classmethod
    def of(cls, seed: int) -> Incident:
        """Whatever the seed says."""
        return cls._with_rollout(seed) if seed % 2 == 0 else cls.quiet(seed)._while_busy()

    @classmethod
    def _with_rollout(cls, seed: int) -> Incident:
        """Draw a sound backup, and a mistake that is left out amid a change of its table."""
        draw, rollout = random.Random(seed), Rollout(seed, ("DELETE", "UPDATE"))
        setup = [["CREATE DATABASE shop", "USE shop"], *([each] for each in rollout.creation)]
        steps = [*setup, *([each] for each in (*rollout.before, rollout.mistake, *rollout.after))]
        return cls(
            seed=seed,
            flavor=draw.choice(("mysql", "mariadb")),
            binlog_format="ROW",
            # None needs a BEGIN, as with DDL.
            transactions=tuple(
                Transaction(statements=tuple(each), tables=frozenset({TABLE}), is_ddl=True) for each in steps
            ),
            rotations=frozenset(draw.sample(range(1, len(steps)), draw.randrange(3))),
            mistake=len(setup) + len(rollout.before) + 1,
            kind=rollout.verb,
            reach=str(rollout),
            backup="sound",
            backed_up=len(setup),
            has_gtids=True,
            names_backup=True,
            end="",
            last=len(steps),
            leaves_out=True,
            form=AS_THEY_COME,
            rollout=rollout,
        )

    @property
    def has_full_metadata(self) -> bool:
        """Whether the source has binlog_row_metadata=FULL."""
        return random.Random(f"metadata {self.seed}").random() < 0.5

    @classmethod
    def quiet(cls, seed: int) -> Incident:
        """The same, but nobody writes during the backup."""
        draw = random.Random(seed)
        flavor, binlog_format = draw.choice(_FLAVORS)
        speller = Speller(seed)
        if flavor == "mysql" and speller.chance.random() < 0.3:
            binlog_format = "MIXED"
        own = random.Random(f"migrations {seed}")
        early, late = (own.choice((0, 0, 1, 3)), own.randint(1, 3)) if seed % 5 != 3 else (0, 0)
        application, reach = Application(draw, speller, Migrator(own)), draw.choice(REACHES)
        written = application.install() + application.work(draw.randrange(10))
        backed_up = len(written)
        written += application.work(draw.randrange(12))
        kind, table = draw.choice(MISTAKES), draw.choice(application.tables)
        written += application.deploy(table, early)
        written.append(application.err(kind, table, reach))
        mistake = len(written)
        written += application.deploy(table, late)
        written += application.work(draw.randrange(2, 20))
        leaves_out = draw.random() < 0.55
        end = draw.choice(("before", "after", "until", *[""] * 3 * leaves_out))
        if not end:
            last = len(written)
        elif leaves_out or draw.random() < 0.4:
            last = draw.randrange(mistake, len(written))
        else:
            last = mistake - 1
        backup = draw.choices(_BACKUPS, weights=(5, 1, 2, 1))[0]
        form = form_of(seed)
        incident = cls(
            seed=seed,
            flavor=flavor,
            binlog_format=binlog_format,
            transactions=tuple(map(application.spelled, written)),
            rotations=frozenset(draw.sample(range(1, len(written) + 1), draw.randrange(3))),
            mistake=mistake,
            kind=kind,
            reach=reach,
            backup=backup,
            backed_up=backed_up,
            has_gtids=draw.random() < {OF_REPLICA: 0.7, "without GTIDs": 0}.get(backup, 1),
            # Only the file shows that it was cut off.
            names_backup=backup == "cut off" or draw.random() < 0.7,
            end=end,
            last=last,
            leaves_out=leaves_out,
            # The relay must see the time of the end pass.
            form=AS_THEY_COME if (form, end) == (LARGE_ENTRIES, "until") else form,
        )
        incident = incident._among_clicks() if form == LONG_RUNS else incident
        if late and binlog_format == "ROW" and own.random() < 0.4:
            return replace(incident, only=own.choice(incident.names))
        # A backup of another moment need not differ in any row if only migrations lie between.
        return incident._less_plain() if backup == "sound" and not early else incident

    def _while_busy(self) -> Incident:
        """The same, perhaps with a backup under writes, which may be any kind of a replica's."""
        draw = random.Random(f"replica {self.seed}")
        backup = self.backup
        if backup == "sound":
            backup = draw.choice((backup, OF_REPLICA, OF_REPLICA))
        if backup not in {OF_REPLICA, SNAPSHOT} and (backup != "sound" or draw.random() < 0.3):
            return self
        (setup, during), at = traffic(_DURING_BACKUP), self.backed_up
        added, has_choice = len(setup) + len(during), backup == OF_REPLICA and self.has_gtids
        is_of_files = has_choice and draw.random() < 0.45
        return replace(
            self,
            transactions=(*self.transactions[:at], *setup, *during, *self.transactions[at:]),
            rotations=frozenset(number + added * (number > at) for number in self.rotations),
            mistake=self.mistake + added,
            last=self.last + added,
            backup=backup,
            backed_up=at + len(setup),
            during=len(during),
            replica_logs=not has_choice or draw.random() < 0.45,
            is_of_files=is_of_files,
            # A clone has no file with its set.
            names_backup=self.names_backup and not (is_of_files and self.flavor == "mysql"),
        )

    @property
    def is_of_another_moment(self) -> bool:
        """Whether the backup's rows are not those of the set that it claims."""
        return self.rows_of not in {0, self.backed_up}

    @property
    def backup_kind(self) -> str:
        if self.backup != OF_REPLICA:
            return self.backup
        tool = "mariadb-backup" if self.flavor == "mariadb" else "CLONE"
        how = tool if self.is_of_files else "dump" if self.has_gtids else "dump without GTIDs"
        return f"of a {'logging' if self.replica_logs else 'non-logging'} replica by {how}"

    def _less_plain(self) -> Incident:
        """The same, perhaps with a backup that may not be where it says."""
        draw = random.Random(f"kind {self.seed}")
        kinds = (DEFAULT_DUMP, SNAPSHOT, WRONG) if self.flavor == "mysql" else (WRONG, WRONG, "")
        kind = draw.choice((*kinds, ""))
        if kind == SNAPSHOT:
            return self._with_hole()
        if not kind or self.binlog_format != "ROW":  # statements show no rows to compare
            return self
        if kind == DEFAULT_DUMP:
            return replace(self, backup=kind, rows_of=draw.randint(self.backed_up, self.mistake))
        others = [each for each in range(_INSTALLED, self.mistake + 1) if each != self.backed_up]
        return replace(self, backup=kind, rows_of=draw.choice(others), names_backup=True)

    def _with_hole(self) -> Incident:
        """A snapshot after a DROP that finds nothing, of which InnoDB keeps no GTID."""
        first, create, *rest = self.transactions
        (table,) = create.tables
        drop = Transaction(statements=(f"DROP TABLE IF EXISTS shop.`{table}`",), is_ddl=True)
        return replace(
            self,
            transactions=(first, drop, create, *rest),
            rotations=frozenset(number + 1 for number in self.rotations),
            mistake=self.mistake + 1,
            backed_up=self.backed_up + 1,
            last=self.last + 1,
            backup=SNAPSHOT,
            names_backup=False,
        )

    def _among_clicks(self) -> Incident:
        """The same, with a run of small transactions on each side of the mistake."""
        run, half, at = clicks(RUN_TRANSACTIONS), RUN_TRANSACTIONS // 2, self.mistake
        before, mistake, after = (self.transactions[: at - 1], self.transactions[at - 1], self.transactions[at:])

        def moved(number: int) -> int:
            """What was right before or after the mistake includes the run there."""
            return number + (0 if number < at - 1 else half if number < at else len(run))

        return replace(
            self,
            transactions=(*before, *run[:half], mistake, *run[half:], *after),
            rotations=frozenset(map(moved, self.rotations)),
            mistake=at + half,
            last=moved(self.last),
        )

    @property
    def table(self) -> str:
        """The one that the mistake hit."""
        (name,) = self.transactions[self.mistake - 1].tables
        return name

    @property
    def names(self) -> list[str]:
        """All that the mistake's table has up to the end."""
        return self.names_of(self.table)

    def names_of(self, table: str) -> list[str]:
        own = (each for each in self.transactions[: self.last] if table in each.tables)
        return [table, *(each.migration.after.name for each in own if each.migration)]

    @property
    def has_schema_change(self) -> bool:
        """Whether columns change or a table is copied near a mistake that is left out."""
        changes = (
            each.tool or each.migration.before.columns != each.migration.after.columns
            for number, each in enumerate(self.transactions[: self.last], start=1)
            if each.migration and (number > self.mistake or self.table in each.tables)
        )
        return self.leaves_out and (bool(self.rollout) or any(changes))

    @property
    def has_dependents(self) -> bool:
        """Whether a transaction up to the end builds on a mistake that is left out.

        Row events show their rows. Of a statement, a log only shows the tables. An online schema change copies the rows
        as the mistake has left them.
        """
        if self.rollout:
            return bool(self.rollout.cascade) or not self.rollout.is_harmless
        mistake = self.transactions[self.mistake - 1]
        later = self.transactions[self.mistake : self.last] if self.leaves_out else ()
        if self.kind not in {"DROP", "ALTER"}:
            later = tuple(each for each in later if not each.is_harmless)
        if any(each.migration and each.tables & mistake.tables for each in later):
            return True
        if mistake.is_ddl or self.binlog_format != "ROW":
            return any(each.tables & mistake.tables for each in later)
        return any(each.rows & mistake.rows for each in later)

    def __str__(self) -> str:
        if self.rollout:
            metadata = "full" if self.has_full_metadata else "minimal"
            return f"{self.flavor} with {metadata} metadata, {self.rollout}"
        busy = " under writes" if self.during else ""
        options = ["--without"] if self.leaves_out else []
        if self.end:
            options.append(f"--{self.end}")
        if self.only:
            options.append(f"--only {self.only}")
        steps = (
            f"{each.tool} {each.migration.what} {each.migration.before.name}".lstrip()
            if each.migration
            else f"{self.kind} {self.table}"
            for number, each in enumerate(self.transactions, start=1)
            if number == self.mistake or (each.migration and number <= self.last)
        )
        return (
            f"{self.flavor} {self.binlog_format}, {', '.join(steps)}, then {self.reach}, "
            f"backup {self.backup_kind}{busy}, {' '.join(options)}, {self.form}"
        )
