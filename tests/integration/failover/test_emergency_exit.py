"""`source semi-sync off` without the relay: no guard fails over afterwards, and writes go on."""

import os
import re
import shlex
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from kingbus.failover.guard.witness import SOURCE_LEFT_WAITING_REASON, STUCK_SECONDS
from tests.support import processes
from tests.support.cluster import run_kingbus
from tests.support.installations import MARIADB, MYSQL_9
from tests.support.rejoins import Pair, address
from tests.support.servers import ADMIN_USER
from tests.support.waiting import wait_for
from tests.support.world import World

pytestmark = pytest.mark.mysql


class Guarded:
    """A protected source, a candidate, one node, and a guard that can be restarted."""

    def __init__(self, world: World, name: str, stack: ExitStack) -> None:
        self.pair, self.log = Pair(world, name), world.directory / "guard.log"
        self.source, (self.candidate,) = self.pair.source, self.pair.replicas
        self.node, self._environment = self.pair.cluster.leader(), self.pair.environment()
        self._stack = stack
        self.start_guard()
        wait_for(lambda: self.readiness()["candidate"], what="the guard", explain=self.said)

    def start_guard(self, *more: str) -> None:
        words = ["source", "guard", "--as", ADMIN_USER, "--save-to", str(self.pair.saved), *more]
        words += ["--candidate", address(self.candidate)]
        self.guard = processes.start_kingbus(words, log=self.log, environment=self._environment)
        self._stack.callback(processes.kill, self.guard)

    def said(self) -> str:
        return self.log.read_text()

    def readiness(self) -> dict[str, object]:
        return self.node.receiver_status()["failover"]

    def find_advice(self) -> list[str]:
        status = self.node.receiver_status()
        return re.findall(r"`kingbus (.*)`", status["failover"]["obstacle"]) if status["has_guard_lost_sight"] else []

    def exit_at(self, server):
        words = ("source", "semi-sync", "off", address(server), "--as", ADMIN_USER)
        return run_kingbus(*words, environment=self._environment)


@pytest.mark.parametrize(("name", "restarts_guard"), [(MYSQL_9, False), (MARIADB, True)])
def test_guard_does_not_fail_over_after_semi_sync_was_disabled_in_an_emergency(
    world: World, name: str, restarts_guard: bool
) -> None:
    with ExitStack() as stack:
        site = Guarded(world, name, stack)
        site.node.kill9()
        assert site.exit_at(site.source).returncode == 0
        assert site.pair.write(site.source)
        site.source.kill9()
        if restarts_guard:
            wait_for(lambda: list(site.pair.saved.glob("guard-doubt*")), what="the guard's file")
            processes.kill(site.guard)
            site.start_guard()
        site.node.start()
        wait_for(lambda: "is lost, and is not replaced" in site.said(), what="the guard's refusal")
        wait_for(lambda: site.node.receiver_status()["known_loss"], what="the relay's record")
        assert site.node.receiver_status()["promotion"] is None
        assert not site.pair.write(site.candidate)


def test_a_source_that_died_in_an_outage_is_neither_replaced_nor_rewound_by_a_guard(world: World) -> None:
    with ExitStack() as stack:
        site = Guarded(world, MARIADB, stack)
        site.node.kill9()
        with ThreadPoolExecutor(1) as pool:
            pool.submit(site.pair.write, site.source)
            waiting = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master_wait_sessions'"
            wait_for(lambda: int(site.source.execute(waiting)[0][1]), what="a waiting commit")
            site.source.kill9()  # A kill during a shutdown leaves the same binary log.
        site.node.start()
        wait_for(lambda: "is lost, and is not replaced" in site.said(), what="the refusal", explain=site.said)
        assert not site.pair.write(site.candidate)

        words = shlex.split(wait_for(site.find_advice, what="the advice", explain=site.said)[0])
        assert words[-1] == "--accept-loss"
        done = run_kingbus(*words, environment=site.pair.environment())
        assert done.returncode == 0, done
        assert site.pair.write(site.candidate)
        site.source.set_extra(["read_only=ON"])
        site.source.start()
        wait_for(lambda: "the relay has no record that" in site.said(), what="the kept commit", explain=site.said)


@pytest.mark.parametrize("name", [MYSQL_9, pytest.param(MARIADB, marks=pytest.mark.thorough)])
def test_a_source_that_is_shut_down_while_commits_wait_is_not_replaced(world: World, name: str) -> None:
    with ExitStack() as stack:
        site = Guarded(world, name, stack)
        assert site.node.command("source", "stop").returncode == 0
        with ThreadPoolExecutor(1) as pool:
            pool.submit(site.pair.write, site.source)
            waiting = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_%_wait_sessions'"
            wait_for(lambda: int(site.source.execute(waiting)[0][1]), what="a waiting commit")
            time.sleep(2 * STUCK_SECONDS)
            site.source.stop()
        wait_for(lambda: SOURCE_LEFT_WAITING_REASON in site.node.receiver_status()["known_loss"], what="the record")
        assert not site.pair.write(site.candidate)

        site.source.set_extra(["read_only=ON"])
        site.source.start()
        assert site.node.command("source", "start").returncode == 0
        wait_for(lambda: site.readiness()["candidate"], what="the end of the doubt", explain=site.said)


def test_a_guard_that_was_stalled_in_an_outage_leaves_the_failover_to_one_that_watched(world: World) -> None:
    with ExitStack() as stack:
        site = Guarded(world, MARIADB, stack)
        stalled, first_log, site.log = site.guard, site.log, world.directory / "witness.log"
        site.start_guard("--patience", "5s")
        wait_for(lambda: "would promote" in site.said(), what="the second guard", explain=site.said)
        stalled.send_signal(signal.SIGSTOP)
        wait_for(lambda: len(site.readiness()["guards"]) == 1, what="the leader to miss the first guard")
        site.source.kill9()
        wait_for(lambda: "is lost, and is not replaced" in site.said(), what="the loss", explain=site.said)
        site.node.kill9()
        stalled.send_signal(signal.SIGCONT)
        site.node.start()
        wait_for(lambda: site.pair.write(site.candidate), what="the failover", explain=site.said)
        assert "could not watch the source" in first_log.read_text()
        assert "; promoting" not in first_log.read_text()


def test_an_exit_that_no_guard_saw_lets_only_the_printed_command_promote(world: World) -> None:
    with ExitStack() as stack:
        site = Guarded(world, MARIADB, stack)
        site.guard.send_signal(signal.SIGSTOP)
        site.node.kill9()
        assert site.exit_at(site.source).returncode == 0
        assert site.pair.write(site.source)
        site.source.kill9()
        site.node.start()
        site.guard.send_signal(signal.SIGCONT)

        *words, acceptance = shlex.split(wait_for(site.find_advice, what="the advice", explain=site.said)[0])
        assert acceptance == "--accept-loss"
        refused = run_kingbus(*words, environment=site.pair.environment())
        assert (refused.returncode, "it is unknown whether" in refused.stderr) == (1, True), refused
        assert not site.pair.write(site.candidate)
        done = run_kingbus(*words, acceptance, environment=site.pair.environment())
        assert done.returncode == 0, done
        assert site.pair.write(site.candidate)


def test_an_exit_during_a_stall_of_node_and_guard_is_not_taken_for_an_election(world: World) -> None:
    with ExitStack() as stack:
        site = Guarded(world, MARIADB, stack)
        stalled = site.guard.pid, site.node.pid
        for pid in stalled:
            os.kill(pid, signal.SIGSTOP)
        words = ["source", "semi-sync", "off", address(site.source), "--as", ADMIN_USER]
        log = world.directory / "exit.log"
        stack.callback(processes.kill, processes.start_kingbus(words, log=log, environment=site.pair.environment()))
        wait_for(lambda: not site.source.value("SELECT @@rpl_semi_sync_master_enabled"), what="the exit")
        assert site.pair.write(site.source)
        site.source.kill9()
        for pid in stalled:
            os.kill(pid, signal.SIGCONT)
        wait_for(lambda: re.search("is not replaced|; promoting", site.said()), what="the guard's decision")
        assert "; promoting" not in site.said()
        assert not site.pair.write(site.candidate)


def test_emergency_semi_sync_off_refuses_to_run_on_a_replica_and_prints_a_hint(world: World) -> None:
    with ExitStack() as stack:
        site = Guarded(world, MARIADB, stack)
        site.node.kill9()
        site.source.set_extra(["read_only=ON"])
        site.source.restart()
        refused = site.exit_at(site.candidate)
        assert (refused.returncode, "may be a replica" in refused.stderr) == (1, True), refused
        done = site.exit_at(site.source)
        assert done.returncode == 0, done
        site.source.execute(re.findall(r"SET GLOBAL read_only = OFF", done.stderr)[0])
        assert site.pair.write(site.source)
        site.source.kill9()
        site.node.start()
        wait_for(lambda: "is lost, and is not replaced" in site.said(), what="the guard's refusal")
