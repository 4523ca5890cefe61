"""One situation at one machine, from a healthy site to the next. Only the guards repair anything."""

import itertools
import time
from collections import Counter

import pymysql

from tests.drills.estate.estates import ViolationError, linger
from tests.drills.guard import machine_faults as faults
from tests.drills.guard.applications import Commit
from tests.drills.guard.machine_faults import MachineFault
from tests.drills.guard.machine_sites import MachineSite
from tests.drills.guard.machine_situations import situation
from tests.support.promotions import reconnect
from tests.support.waiting import wait_for

_HANG_SECONDS = 30
"""Commits that hang at the disk for so long cost a primary its role."""
_HARMLESS_SECONDS = _HANG_SECONDS + 10
_RECOVERY_SECONDS = 40
_TEMPTING_SECONDS = 12
"""Longer than the guards take to replace a silent primary."""
_AFTERMATH_SECONDS = 3
"""A wrong failover can also begin just as the situation ends."""


class MachineRound:
    """`perform` raises ViolationError, and DeadlineError if the site does not recover by itself."""

    def __init__(self, site: MachineSite, fault: MachineFault, *, hits_primary: bool) -> None:
        self.needs_failover = hits_primary and fault.kind in faults.FATAL
        self._site = site
        self._fault = fault
        self._applications = site.applications
        self._old = site.primary
        self._machine = site.machine_of(site.primary if hits_primary else site.candidate)
        self._began = self._ended = 0.0

    def perform(self) -> None:
        site = self._site
        self._prepare()
        site.note(f"{self._old.host} is the primary; at {self._machine.host}: {self._fault}")
        self._began = time.monotonic()
        with situation(site, self._machine, self._fault):
            self._endure()
            site.note("the situation ends")
        if not self.needs_failover:
            linger(self._commits_elsewhere, _AFTERMATH_SECONDS)
        last = self._written(time.monotonic())
        site.servers.sort(key=lambda each: each.server_id != last.server_id)
        self._judge_commits()
        site.wait_until_ready()
        self._ended = self._written(time.monotonic()).ended
        self._applications.pause()
        self._judge_data()
        self._judge_commits()
        if self._fault.kind in faults.BLOCKING:
            assert self._pause() > _HANG_SECONDS, "the situation has not held the commits for long enough"
        site.note("the data is right")
        site.wait_until_ok()
        site.pids()  # fails if a node or a guard has ended

    def __str__(self) -> str:
        if not self._began:
            return "not begun"
        errors = Counter(f"{each.text:.80}" for each in self._applications.failures if each.at > self._began)
        listed = ", ".join(f"{count} x {text}" for text, count in errors.most_common(3))
        outcome = "failover" if self._commits_elsewhere() else "no failover"
        return f"{outcome}, pause of {self._pause():.1f} s, {f'errors: {listed}' if errors else 'no errors'}"

    def _prepare(self) -> None:
        site, machine = self._site, self._machine
        site.move_leader([each for each in site.machines if (each is machine) == self._fault.has_leader])
        for volume in machine.volumes:
            volume.sync()  # the drill has copied the server's files without a sync
        self._applications.resume()
        for _ in range(5):
            self._written(time.monotonic())
        site.wait_until_ready()

    def _endure(self) -> None:
        kind = self._fault.kind
        if self.needs_failover:
            seconds = _RECOVERY_SECONDS + _HANG_SECONDS * (kind == faults.HANGING_DISK)
            wait_for(self._commits_elsewhere, what="a new primary", seconds=seconds, stretch=False)
            self._written(time.monotonic())
        elif kind == faults.STALL:
            time.sleep(max(0, self._began + self._fault.seconds - time.monotonic()))
        elif kind in faults.FATAL:
            linger(self._commits_elsewhere, _TEMPTING_SECONDS)
            self._written(time.monotonic())
        else:
            linger(self._commits_elsewhere, _HARMLESS_SECONDS)

    def _written(self, after: float) -> Commit:
        return wait_for(
            lambda: self._applications.first_routed(after),
            what="a write through HAProxy",
            seconds=_RECOVERY_SECONDS,
            stretch=False,
        )

    def _commits(self) -> list[Commit]:
        return [each for each in self._applications.commits if each.ended > self._began]

    def _commits_elsewhere(self) -> list[Commit]:
        return [each for each in self._commits() if each.server_id != self._old.server_id]

    def _pause(self) -> float:
        """Return the longest time without a commit through HAProxy."""
        ends = [each.ended for each in self._commits() if each.is_routed]
        times = sorted([self._began, *ends, self._ended or time.monotonic()])
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def _judge_commits(self) -> None:
        """Check who has confirmed commits. A late answer to an earlier commit is right if its row is kept."""
        elsewhere, new = self._commits_elsewhere(), self._site.primary
        if not elsewhere:
            return
        if not self.needs_failover:
            raise ViolationError(f"the healthy primary {self._old.host} was replaced")
        taken_over = min(each.ended for each in elsewhere)
        for each in self._commits():
            is_in_turn = each.server_id == self._old.server_id and each.began < taken_over
            if each.server_id != new.server_id and not is_in_turn:
                raise ViolationError(f"beside {new.host}, another server confirmed {each}")

    def _judge_data(self) -> None:
        primary, *replicas = servers = self._site.servers
        reconnect(primary)
        wait_for(
            lambda: all(each.checksums() == primary.checksums() for each in replicas),
            what="equal checksums",
            seconds=60,
            every=0.5,
            tolerate=(pymysql.err.OperationalError,),
            explain=lambda: {each.host: each.checksums() for each in servers},
        )
        commits = list(self._applications.commits)
        entries = {entry for (entry,) in primary.execute("SELECT id FROM shop.ledger")}
        if lost := [each for each in commits if each.entry not in entries]:
            raise ViolationError(f"{len(lost)} confirmed commits are lost, such as {lost[0]}")
        for replica in replicas:
            if not replica.value("SELECT @@GLOBAL.read_only"):
                raise ViolationError(f"{replica.host} is a writable replica")
