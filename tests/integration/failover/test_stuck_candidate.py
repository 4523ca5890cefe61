"""A promotion goes on to another server, or back to the source, whenever its candidate gets stuck.

Guards and promotions run in the test's process, so that a line of their output can trigger a fault at an exact step.
"""

import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Any

import pymysql
import pytest

from kingbus.base.security.secrets import Secret
from kingbus.cli.common.any_member import ClusterConnection
from kingbus.failover.channel.locks import PROMOTION_LOCK_NAME
from kingbus.failover.guard.runner import Guard, GuardOptions
from kingbus.failover.guard.takeover import OtherPromoter
from kingbus.failover.promotion.runner import Promotion, PromotionOptions
from kingbus.failover.rejoin.options import RejoinOptions
from kingbus.failover.shared.loop import SourceSwitchTimeoutError
from kingbus.failover.shared.next_source import FailoverRequest
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import OperatorAccount
from tests.support import processes, servers
from tests.support.promotions import APPLICATION, Estate, reconnect
from tests.support.servers import ADMIN_PASSWORD, ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.mysql, pytest.mark.thorough]

ACCOUNT = OperatorAccount(ADMIN_USER, Secret(ADMIN_PASSWORD))
BOTH = pytest.mark.parametrize("find", [servers.mariadb, servers.modern], ids=["mariadb", "mysql"])


def address(server: MySQLServer) -> str:
    return f"{server.host}:{server.port}"


@contextmanager
def frozen(server: MySQLServer) -> Iterator[None]:
    os.kill(server.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(server.pid, signal.SIGCONT)


class Output:
    """Collects lines, and calls each trigger at the first line that has its words."""

    def __init__(self, triggers: dict[str, Callable[[], object]]) -> None:
        self.text = ""
        self._triggers = triggers
        self._began = time.monotonic()

    def __call__(self, line: str) -> None:
        sys.stdout.write(f"{time.monotonic() - self._began:5.1f} {line}\n")
        self.text += f"{line}\n"
        for words in [each for each in self._triggers if each in line]:
            self._triggers.pop(words)()


def options_for(server: MySQLServer) -> PromotionOptions:
    request = FailoverRequest(candidate_address=address(server))
    return PromotionOptions(failover_request=request, account=ACCOUNT, timeout_seconds=600)


def connect(stack: ExitStack, estate: Estate) -> ClusterConnection:
    return ClusterConnection(stack, estate.cluster.leader().admin_url, None)


def stop() -> None:
    raise KeyboardInterrupt


def fail_over(estate: Estate, candidates: list[MySQLServer], triggers: dict[str, Callable[[], object]]) -> str:
    """Run a guard, kill the source once it is ready, and return its output once it has promoted a server."""
    directory = estate.cluster.leader().directory
    options = GuardOptions(
        name="guard",
        candidates=[address(each) for each in candidates],
        cool_down_seconds=600,
        promotion_options=replace(options_for(candidates[0]), by_guard=True),
        rejoin_options=RejoinOptions(address="", account=ACCOUNT, undone_changes_save_path=directory),
    )
    assert estate.write(estate.source)
    ready = f"would promote {address(candidates[0])}"
    output = Output({**triggers, ready: estate.source.kill9, "promoted 127.": stop})
    with ExitStack() as stack:
        guard = Guard(connect(stack, estate), options, output)
        thread = threading.Thread(target=guard.run, daemon=True)
        thread.start()
        wait_for(lambda: not thread.is_alive(), what="a promotion", seconds=90)
    return output.text


@pytest.mark.parametrize("words", ["; promoting", "semi-sync is on", "the relay's source is", "detached"])
def test_guard_leaves_a_frozen_candidate_which_confirms_nothing_later(world, words):
    estate = Estate(world, servers.mariadb(), nodes=1)
    first, second = estate.replicas
    with ExitStack() as stack:
        fail_over(estate, [first, second], {words: lambda: stack.enter_context(frozen(first))})
    estate.replicas.remove(first)
    estate.took_over(second)
    assert not estate.write(first)
    if words == "detached":
        # This is the statement that would have hung next.
        first.execute("SET GLOBAL read_only = OFF")
        with pytest.raises(pymysql.err.OperationalError, match="timed out"):
            first.connect(**APPLICATION, read_timeout=2).query("INSERT INTO shop.orders (id, item) VALUES (999, 'x')")


def test_guard_waits_for_its_only_candidate(world):
    estate = Estate(world, servers.mariadb(), nodes=1)
    only = estate.replicas[0]
    with ExitStack() as stack:

        def stall() -> None:
            stack.enter_context(frozen(only))
            threading.Timer(7, stack.close).start()

        assert "no progress" not in fail_over(estate, [only], {"the relay's source is": stall})
    estate.took_over(only)


@BOTH
def test_guard_keeps_a_candidate_that_works_on_one_long_transaction(world, find):
    estate = Estate(world, find(), nodes=1)
    first, second = estate.replicas
    estate.source.execute("CREATE TABLE shop.items (id INT PRIMARY KEY)")
    estate.check()
    rows = ", ".join(f"({n} + SLEEP(0.4 * (@@GLOBAL.port = {first.port})))" for n in range(30))
    estate.source.execute("SET SESSION binlog_format = STATEMENT")
    write = {f"promote {address(first)}": lambda: estate.source.execute(f"INSERT INTO shop.items VALUES {rows}")}
    text = fail_over(estate, [first, second], write)
    assert "is not promoted" not in text
    estate.took_over(first if f"promoting {address(first)}" in text else second)


def test_guard_takes_the_promotion_over_from_a_silent_guard(world):
    estate = Estate(world, servers.mariadb(), nodes=1)
    new, node = estate.replicas[0], estate.cluster.leader()
    log = node.directory / "guard.log"
    with ExitStack() as stack:

        def hang() -> None:
            words = ["source", "guard", "--as", ADMIN_USER, "--save-to", str(node.directory)]
            stack.callback(processes.kill, processes.start_kingbus(words, log=log, environment=estate.environment()))
            wait_for(lambda: estate.promotion_state() == "done", what="the takeover", seconds=60)
            stop()

        fail_over(estate, [new], {"the relay's source is": hang})
    assert "taking over" in log.read_text()
    estate.took_over(new)


def test_another_guards_statement_hangs_only_beyond_the_stall_limit(world):
    new = Estate(world, servers.mariadb(), nodes=1).replicas[0]
    record: Any = {"id": 1, "by_guard": True, "candidate": address(new)}
    other, session = OtherPromoter(ACCOUNT, Output({})), ACCOUNT.create_server_connection(address(new), seconds=90)
    assert session.acquire_named_lock(PROMOTION_LOCK_NAME)
    with ThreadPoolExecutor() as pool:
        pool.submit(session.ask, "DO SLEEP(60)")
        wait_for(lambda: other.check(record, stall_limit=5), what="the hang", every=0.5)
        assert not other.check(record, stall_limit=60)
        session.interrupt_running_statement()


@pytest.mark.parametrize("words", ["is read-only", "semi-sync is on"])
def test_switchover_is_called_off_while_a_request_hangs(world, words):
    estate = Estate(world, servers.mariadb(), nodes=1)
    old, new = estate.source, estate.replicas[0]
    estate.check()
    with ExitStack() as stack:
        output = Output({words: lambda: stack.enter_context(frozen(new))})
        with pytest.raises(SourceSwitchTimeoutError, match="writes have paused"):
            Promotion(connect(stack, estate), options_for(new), output).run()
        assert estate.write(old)
    assert not estate.write(new)
    reconnect(old)
    again = estate.promote(new)
    assert again.returncode == 0, again
    estate.took_over(new)


@BOTH
def test_blocked_applier_shows_its_lag_and_the_session(world, find):
    estate = Estate(world, find(), nodes=1)
    replica = estate.replicas[0]
    assert estate.write(estate.source)
    server = ACCOUNT.create_server_connection(address(replica))
    for lock, change in (
        ("LOCK TABLES shop.orders READ", "UPDATE shop.orders SET item = 'y'"),
        ("SELECT * FROM shop.orders LOCK IN SHARE MODE", "UPDATE shop.orders SET item = 'z'"),
        ("SELECT * FROM shop.orders", "ALTER TABLE shop.orders ADD remark INT"),
    ):
        estate.check()
        with replica.connect() as session:
            session.begin()
            session.cursor().execute(lock)
            estate.source.execute(change)
            # InnoDB refreshes its table of transactions only after 0.1 s without a reader.
            wait_for(lambda: look(server).applier_wait_seconds >= 3, what=f"the wait for {lock}", every=0.3)
            assert look(server).applier_blockers[0].startswith(f"{session.thread_id()} of ")
    estate.check()
    assert not look(server).is_applier_waiting
    server.close()


def test_promotion_by_hand_is_refused_if_safety_is_unknown(world):
    estate = Estate(world, servers.mariadb(), nodes=1)
    new, node = estate.replicas[0], estate.cluster.leader()
    estate.check()
    wait_for(lambda: not node.receiver_status()["safety_doubt"], what="safe commits")
    node.kill9()
    estate.source.kill9()
    node.launch()
    node.wait_ready()
    for refused in (estate.promote(new), node.command("source", "failover", "--to", f"{new.host}:{new.port}")):
        assert refused.returncode == 1 and "semi-sync may have been off" in refused.stderr, refused
        assert "--accept-loss" in refused.stderr
    assert node.receiver_status()["promotion"] is None
    assert (done := estate.promote(new, "--accept-loss")).returncode == 0, done
    assert estate.write(new)
