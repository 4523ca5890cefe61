"""One seed of the drill of `instance verify`: build, change, compare under writes, and judge."""

import contextlib
import json
import random
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from kingbus.cli.common.outcomes import ExitCode
from tests.drills.verify import applications, truth
from tests.drills.verify.applications import TEMPORARY_TABLES, Writer
from tests.drills.verify.changes import CHANGES, Change, Target
from tests.drills.verify.sites import VERSIONS, Site, Versions, connect, run
from tests.drills.verify.tables import Tables
from tests.support.servers import ADMIN_USER
from tests.support.waiting import wait_for

_CHANGE_ATTEMPTS = 20


@dataclass(frozen=True, slots=True)
class Outcome:
    """What happened in a seed without a violation."""

    description: str
    tables: int
    statements: int
    migration_statements: int
    longest_write_seconds: float


def versions_of(seed: int) -> Versions:
    return VERSIONS[seed // 2 % len(VERSIONS)]


def change_of(seed: int) -> Change | None:
    """Give odd seeds the changes in turn, so that 200 seeds try each change on all versions."""
    return CHANGES[seed // 2 % len(CHANGES)] if seed % 2 else None


def perform(site: Site, seed: int, change: Change | None, *, untimed: bool = False) -> Outcome:
    """Run one seed, and leave the site ready for the next. A violation raises AssertionError."""
    chance, schema = random.Random(seed), f"shop{seed}"
    tables = Tables.draw(chance, site, needs_duplicates=bool(change and change.needs_duplicates))
    description = f"{tables.orders.rows} rows with {tables.orders.key.name}"
    with _database(site, schema):
        with connect(site.source, database=schema) as session:
            tables.create(session, site, chance)
        site.catch_up()
        if change:
            _change_replica(site, schema, change, Target(tables, chance))
        scripts = (
            applications.hot_rows(random.Random(f"hot {seed}")),
            applications.scattered_writes(random.Random(f"scattered {seed}"), tables),
            applications.migrations(random.Random(f"migrations {seed}"), tables),
        )
        hot, scattered, migrator = (Writer(site.source, schema, each, untimed=untimed) for each in scripts)
        with site.untidy_defaults(chance), hot, scattered, migrator:
            wait_for(lambda: hot.statements > 10 or hot.failure, what="writes", every=0.01)
            done = site.command("instance", "verify", site.replica_address, "--as", ADMIN_USER, "--json")
        site.catch_up()
        right = truth.verdicts(site, schema)

    differing = [name for name, verdict in right.items() if verdict != "equal"]
    assert len(differing) == bool(change), f"the drill itself made {differing} differ"
    assert done.stdout, f"exit status {done.returncode} without a report: {done.stderr[-1500:]}"
    report = json.loads(done.stdout)
    violations = list(_wrong_verdicts(report, right, schema))
    assert not violations, f"{description}: {'; '.join(violations)}"
    code = ExitCode.FAILED if change else ExitCode.NOT_EXACT if report["objects"] else ExitCode.EXACT
    assert (report["equal"], done.returncode) == (not change, code), done
    _check_record(site, is_different=bool(change))
    return Outcome(
        description=description,
        tables=len(right),
        statements=hot.statements + scattered.statements,
        migration_statements=migrator.statements,
        longest_write_seconds=max(hot.longest_seconds, scattered.longest_seconds),
    )


@contextlib.contextmanager
def _database(site: Site, schema: str) -> Iterator[None]:
    site.source.execute(f"CREATE DATABASE {schema}")
    try:
        yield
    finally:
        site.source.execute(f"DROP DATABASE {schema}")


def _change_replica(site: Site, schema: str, change: Change, target: Target) -> None:
    """Make the change. A drawn value can equal the present one, and is then drawn again."""
    with site.unlogged_session() as session:
        session.select_db(schema)
        for _ in range(_CHANGE_ATTEMPTS):
            statement = change.statement(target)
            run(session, statement)
            if session.affected_rows() or not statement.startswith("UPDATE"):
                return
    raise AssertionError(f"the drill could not make the change: {change.name}")


def _wrong_verdicts(report: Mapping, right: Mapping[str, str], schema: str) -> Iterator[str]:
    entries = {each["table"].removeprefix(f"{schema}."): each for each in report["tables"]}
    for name in sorted(right.keys() | entries.keys()):
        entry, wanted = entries.get(name), right.get(name, "equal")
        if entry is None:
            if name not in TEMPORARY_TABLES:
                yield f"no verdict for {name}"
        elif entry["verdict"] == "not-compared":
            yield f"no verdict: {entry}"
        elif entry["verdict"] != wanted:
            kind = "invented" if wanted == "equal" else "missed"
            yield f"{kind} a difference, the table is {wanted}: {entry}"


def _check_record(site: Site, *, is_different: bool) -> None:
    """Check that a difference has made the replica suspect, and that equal tables clear it."""
    listed = json.loads(site.command("instance", "list", "--json").stdout)
    (replica,) = (each for each in listed if each["address"] == site.replica_address)
    assert bool(replica["suspect"]) == is_different, f"the record is wrong: {replica}"
    assert is_different or replica["verified_at"], f"the record has no time: {replica}"
