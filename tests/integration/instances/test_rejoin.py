"""`source rejoin`: a former source becomes an exact copy of the new one, or nothing changes."""

import itertools
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pymysql
import pytest

from tests.support import seeds
from tests.support.cluster import run_kingbus
from tests.support.installations import MARIADB, MYSQL_9, MYSQL_57, MYSQL_80, REPOSITORY
from tests.support.journal import wait_for_story
from tests.support.rejoins import REJOINER, Pair, address, ask, held, write
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql

thorough = pytest.mark.thorough
OTHERS = [pytest.param(each, marks=thorough) for each in (MYSQL_80, MYSQL_57)]

SCHEMA = (
    (
        "CREATE TABLE parent (id INT AUTO_INCREMENT PRIMARY KEY, code INT UNIQUE, stock INT, price FLOAT, name"
        " VARCHAR(9) CHARSET utf8mb4, twice INT AS (stock * 2), changed TIMESTAMP(6) DEFAULT NOW(6) ON UPDATE NOW(6))"
    ),
    "CREATE TABLE child (id INT PRIMARY KEY, p INT, FOREIGN KEY (p) REFERENCES parent (id))",
    "CREATE TABLE owner (id INT PRIMARY KEY)",
    (
        "CREATE TABLE owned (id INT PRIMARY KEY, p INT,"
        " FOREIGN KEY (p) REFERENCES owner (id) ON DELETE CASCADE ON UPDATE CASCADE)"
    ),
    "CREATE TABLE keyless (a INT, b TEXT)",
    "CREATE TABLE audited (id INT PRIMARY KEY, a INT)",
    "CREATE TABLE audit (id INT AUTO_INCREMENT PRIMARY KEY, a INT)",
    "CREATE TRIGGER added AFTER INSERT ON audited FOR EACH ROW INSERT audit (a) VALUES (NEW.a)",
    "CREATE TRIGGER moved AFTER UPDATE ON audited FOR EACH ROW INSERT audit (a) VALUES (NEW.a)",
    "CREATE TABLE ledger (id INT PRIMARY KEY)",
    "CREATE TRIGGER kept BEFORE DELETE ON ledger FOR EACH ROW SIGNAL SQLSTATE '45000'",
    (
        "INSERT parent (code, stock, price, name) VALUES (1, 5, 0.1, 'é'), (2, 5, 1e-7, '🙂'),"
        " (3, 5, NULL, ''), (4, 5, 3.3, 'd')"
    ),
    "INSERT child VALUES (1, 1), (2, 3)",
    "INSERT owner VALUES (1), (2), (3)",
    "INSERT owned VALUES (1, 1), (2, 2)",
    "INSERT keyless VALUES (1, 'a'), (2, NULL), (7, 'twin'), (7, 'twin')",
    "INSERT audited VALUES (1, 1)",
)
EXACT = (
    "BEGIN",
    "INSERT parent (code, stock) VALUES (9, 1)",
    "INSERT child VALUES (9, LAST_INSERT_ID())",
    "SAVEPOINT half",
    "DELETE FROM child",
    "ROLLBACK TO half",
    "COMMIT",
    "UPDATE parent SET code = -code WHERE id < 3",
    "UPDATE parent SET code = 3 + code, price = 7, name = 'x' WHERE id < 3",
    "UPDATE parent SET stock = stock + 1 WHERE id = 4",
    "FLUSH LOCAL BINARY LOGS",
    "UPDATE parent SET stock = stock - 1 WHERE id = 4",
    "DELETE FROM child WHERE p = 3",
    "DELETE FROM parent WHERE id = 3",
    "UPDATE owner SET id = 20 WHERE id = 2",
    "INSERT owner VALUES (4)",
    "INSERT keyless VALUES (3, 'c'), (3, 'c')",
    "UPDATE keyless SET b = 'z' WHERE a = 2",
    "DELETE FROM keyless WHERE a = 1",
    "INSERT audited VALUES (2, 2)",
)
INEXACT = {
    "is DDL": ("INSERT child VALUES (8, 1)", "CREATE DATABASE own", "ALTER TABLE child ADD b INT"),
    "statement format": ("SET binlog_format = STATEMENT", "UPDATE parent SET stock = 0"),
    "binlog_row_image": ("SET binlog_row_image = MINIMAL", "UPDATE parent SET stock = 0"),
    "not in the log": ("DELETE FROM owner WHERE id = 1",),
    "trigger moved": ("UPDATE audited SET a = 5",),
    "trigger kept|does not take": ("INSERT ledger VALUES (1)",),
    "equal others": ("UPDATE keyless SET a = 8 WHERE a = 7 LIMIT 1", "DELETE FROM keyless WHERE a = 8"),
    "XA": ("XA START 'a'", "DELETE FROM child", "XA END 'a'", "XA PREPARE 'a'"),
}
"""By what the refusal says."""


@pytest.mark.parametrize("name", [MYSQL_9, pytest.param(MARIADB, marks=thorough), *OTHERS])
def test_former_sources_rejoin_after_a_crash_a_freeze_and_a_switchover(world: World, name: str) -> None:
    """After a crash, after a freeze with commits that still wait, and after a switchover."""
    pair = Pair(world, name)
    pair.check()
    refused = pair.rejoin(pair.source, "--rewind")
    assert refused.returncode == 1, refused
    assert "is the source" in refused.stderr

    with pair.writing():
        pass
    with ExitStack() as stack, pair.unacknowledged():
        pair.stuck_writers(stack)
        pair.source.kill9()
    pair.source.set_extra(["sync_binlog=0"])
    old = pair.replace().start()
    before = held(old)
    refused = pair.rejoin(old)
    assert refused.returncode == 1, refused
    assert "shop.orders: insert" in refused.stdout
    assert "### INSERT INTO `shop`.`orders`" in pair.decoded()
    assert held(old) == before
    assert not old.value("SELECT @@read_only")
    printed = pair.rejoins(old, "--rewind")
    assert "undid the stranded transactions" in printed
    steps = "lost", "chosen", "promoted", "resumed", "rewound", "rejoined"
    wait_for_story(pair.cluster.nodes[0], *steps)
    assert "is suspect: the server has crashed while it had sync_binlog=0" in printed
    reseeded = printed.partition("kingbus source reseeded ")[2].split()[0]
    done = run_kingbus("source", "reseeded", reseeded, environment=pair.environment())
    assert done.returncode == 0, done
    assert "was replaced" in pair.run("semi-sync", "off", f"{old.host}:{old.port}").stderr

    old = pair.source
    with ExitStack() as stack:
        with pair.unacknowledged():
            pair.stuck_writers(stack)
            stack.callback(lambda: old in pair.replicas or old.kill9())  # or they never end
            os.kill(old.pid, signal.SIGSTOP)
        try:
            pair.replace()
        finally:
            os.kill(old.pid, signal.SIGCONT)
        refused = pair.rejoin(old)
        assert refused.returncode == 1, refused
        assert "shop.orders: insert" in refused.stdout
        assert "undid the stranded transactions" in pair.rejoins(old, "--rewind")
    pair.check()

    with pair.writing():
        old = pair.replace()
    refused = pair.run("fence", f"localhost:{pair.source.port}")
    assert "is the source" in refused.stderr, refused
    pair.names_listener = False
    assert "undid the stranded transactions" not in pair.rejoins(old)
    steps = "chosen", "fenced", "promoted", "resumed"
    assert "from the fence of the old source" in wait_for_story(pair.cluster.nodes[0], *steps)[-1]
    again = pair.rejoin(old)
    assert again.returncode == 0, again
    if name not in {MARIADB, MYSQL_57}:  # these persist nothing
        old.kill9()
        old.start().start_replica()
    pair.check_replica(old)


def with_schema(world: World, name: str) -> Pair:
    """Its tables are older than the replica's log."""
    pair = Pair(world, name)
    write(pair.source, *SCHEMA)
    pair.check()
    pair.replicas[0].execute("FLUSH LOCAL BINARY LOGS")
    pair.replicas[0].purge_closed_files()
    return pair


def refuses(pair: Pair, old: MySQLServer, why: str) -> str:
    before = held(old)
    refused = pair.rejoin(old, "--rewind")
    assert refused.returncode == 1, refused
    assert re.search(f"has to be rebuilt: .*({why})", refused.stderr), refused
    assert held(old) == before
    assert pair.is_mariadb or ask(old, "SHOW VARIABLES LIKE 't%read_only'")[0][1] == "OFF"
    return refused.stderr


def rebuilds(pair: Pair, old: MySQLServer, printed: str) -> None:
    with pair.writing():
        pair.rebuild(old, printed)
    pair.replicas.append(old)
    pair.check_replica(old)
    assert ask(old, "SHOW DATABASES") == ask(pair.source, "SHOW DATABASES")


@pytest.mark.parametrize("name", [pytest.param(MYSQL_9, marks=thorough), MARIADB, *OTHERS])
def test_rejoin_rolls_back_errant_transactions_or_prints_rebuild_steps(world: World, name: str) -> None:
    pair = with_schema(world, name)
    old = pair.stray(*EXACT)
    with old.connect() as administrator:
        assert "undid the stranded transactions" in pair.rejoins(old, "--rewind")
        with pytest.raises(pymysql.err.OperationalError, match=r"Lost connection|gone away"):
            administrator.cursor().execute("SELECT 1")
    assert "### UPDATE `shop`.`keyless`" in pair.decoded()

    old = pair.stray(*INEXACT["is DDL"])
    refuses(pair, old, "is DDL")
    assert "ALTER TABLE child" in pair.decoded()
    idle = ("--as", REJOINER, "--erase", "--with", "true")
    assert "the copy lacks" in seeds.seed(old, *idle, environment=pair.environment()).stderr
    rebuilds(pair, old, refuses(pair, old, "has not finished"))


@thorough
@pytest.mark.parametrize("name", [MYSQL_9, MARIADB, MYSQL_80, MYSQL_57])
def test_rejoin_leaves_the_old_source_unchanged_if_it_cannot_roll_back_exactly(world: World, name: str) -> None:
    pair = with_schema(world, name)
    for why, statements in INEXACT.items():
        old = pair.stray(*statements)
        if why == "not in the log" and old.installation.version[:2] in {(9, 6), (9, 7)}:
            pair.rejoins(old, "--rewind")  # it logs what cascades
        else:
            rebuilds(pair, old, refuses(pair, old, why))

    write(pair.source, "XA START 'b'", "DELETE FROM child", "XA END 'b'", "XA PREPARE 'b'")
    old = pair.stray("XA COMMIT 'b'")
    write(pair.source, "XA ROLLBACK 'b'")
    rebuilds(pair, old, refuses(pair, old, "XA"))

    write(pair.source, "CREATE TABLE plain (id INT PRIMARY KEY) ENGINE = MyISAM")
    old = pair.stray("INSERT plain VALUES (1)")
    printed = refuses(pair, old, "has no transactions")
    if name in {MYSQL_9, MYSQL_80}:
        refused = seeds.seed(old, "--as", REJOINER, "--erase", environment=pair.environment())
        assert "would leave empty: shop.plain" in refused.stderr, refused
        write(pair.source, "ALTER TABLE plain ENGINE = InnoDB")
    rebuilds(pair, old, printed)


def dies(pair: Pair, old: MySQLServer, after: str) -> bool:
    """Whether `rejoin --rewind` got as far as this statement, and was killed."""
    words = ["source", *pair.rejoining(old, "--rewind", "--as", REJOINER)]
    done = subprocess.run(
        [sys.executable, "-m", "tests.support.dying_command", after, *words],
        env=os.environ | pair.environment(),
        cwd=REPOSITORY,
        capture_output=True,
        check=False,
    )
    assert done.returncode in {0, -signal.SIGKILL}, done
    wait_for(lambda: ask(old, "SELECT IS_FREE_LOCK('kingbus_rejoin')")[0][0], what="its lock")
    return bool(done.returncode)


@thorough
@pytest.mark.parametrize("name", [MYSQL_9, MARIADB])
def test_interrupted_rollback_of_the_old_source_can_be_rerun(world: World, name: str) -> None:
    pair = with_schema(world, name)
    own = ("UPDATE parent SET stock = stock + 1", "INSERT keyless VALUES (5, 'e')")
    for step in itertools.count(1):
        old = pair.stray(*own)
        was_killed = dies(pair, old, str(step))
        assert not (was_killed and pair.write(old))
        pair.rejoins(old, "--rewind")
        if not was_killed:
            break
    assert step > 10

    old = pair.stray(own[0])
    assert dies(pair, old, "SET GLOBAL gtid_")
    assert "was interrupted" in pair.rejoin(old).stderr
    write(old, own[1])  # with the GTID that was just removed
    rebuilds(pair, old, refuses(pair, old, "committed a new transaction"))


@contextmanager
def replaced_while_commits_wait(pair: Pair, *, is_admin: bool) -> Iterator[MySQLServer]:
    """Yield the former source, which has thawed. Its applications go on trying to write there."""
    pair.check()
    old = pair.source
    with ExitStack() as stack:
        with pair.unacknowledged():
            pair.stuck_writers(stack, is_admin=is_admin)
            stack.callback(lambda: old in pair.replicas or old.kill9())  # or they never end
            os.kill(old.pid, signal.SIGSTOP)
        try:
            pair.replace()
        finally:
            os.kill(old.pid, signal.SIGCONT)
        yield old


@thorough
@pytest.mark.parametrize("name", [MYSQL_9, MARIADB])
def test_fencing_the_source_does_not_report_waiting_admin_commits_as_successful(world: World, name: str) -> None:
    pair = Pair(world, name)
    with replaced_while_commits_wait(pair, is_admin=True) as old:
        done = pair.run("fence", address(old))
        assert done.returncode == 0, done
        assert not pair.write(old)
        pair.rejoins(old, "--rewind")
    pair.check()


@thorough
@pytest.mark.parametrize("name", [MYSQL_9, MYSQL_80, MYSQL_57])
def test_fence_that_is_killed_while_semi_sync_is_off_confirms_no_commit(world: World, name: str) -> None:
    """MySQL releases the killed sessions' commits only if the fence switches semi-sync off for a moment."""
    pair = Pair(world, name)
    with replaced_while_commits_wait(pair, is_admin=False) as old:
        assert dies(pair, old, f"SET GLOBAL {pair.prefix}_enabled")
        assert not pair.semi_sync(old)
        assert not pair.write(old)
        assert "undid the stranded transactions" in pair.rejoins(old, "--rewind")
    pair.check()
