"""One situation at one machine, from a healthy site to the next. Only the guards repair anything."""

import itertools
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import pymysql

from tests.drills.estate.estates import ViolationError, linger
from tests.drills.guard import machine_faults as faults
from tests.drills.guard import machine_loads
from tests.drills.guard.applications import Commit
from tests.drills.guard.machine_faults import MachineFault
from tests.drills.guard.machine_sites import WRITE_EVERY, MachineSite
from tests.drills.guard.machine_situations import situation
from tests.support.promotions import reconnect
from tests.support.scenes.machine_setups import Machine
from tests.support.waiting import wait_for

_HANG_SECONDS = 30
"""Commits that hang at the disk for so long cost a primary its role."""
_HARMLESS_SECONDS = _HANG_SECONDS + 10
_RECOVERY_SECONDS = 40
_TEMPTING_SECONDS = 12
"""Longer than the guards take to replace a silent primary."""
_AFTERMATH_SECONDS = 3
"""A wrong failover can also begin just as the situation ends."""
_LOADED_SECONDS = 15
"""How long a load lasts before the fault: long enough for a starved guard to fall behind."""
_QUIET_SECONDS = 5
_MEASURED_WRITE_EVERY = 0.05
"""The usual rest between commits would hide a slow commit in the rate."""
_PAUSE_SECONDS_MAX = 2.5
_RATE_SHARE_MIN = 0.5


@dataclass(frozen=True, slots=True, kw_only=True)
class _Pace:
    """The commits through HAProxy during some time."""

    rate: float
    pause: float
    """The longest commit, or the longest time without one."""


class MachineRound:
    """`perform` raises ViolationError, and DeadlineError if the site does not recover by itself."""

    def __init__(self, site: MachineSite, fault: MachineFault, *, hits_primary: bool, is_timed: bool) -> None:
        self.needs_failover = hits_primary and fault.kind in faults.FATAL
        self._site = site
        self._fault = fault
        self._applications = site.applications
        self._old = site.primary
        self._machine = site.machine_of(site.primary if hits_primary else site.candidate)
        self._is_timed = is_timed
        self._busy = self._busy_machines()
        self._began = self._ended = 0.0
        self._quiet: _Pace | None = None
        self._loaded: _Pace | None = None
        self._cores_used = 0.0
        """By the busy machines. Far less than 1 under CPU load means that other work has taken their core."""

    def perform(self) -> None:
        site = self._site
        self._prepare()
        site.note(f"{self._old.host} is the primary; at {self._machine.host}: {self._fault}")
        with self._under_load():
            if self._fault.kind != faults.LOAD_ALONE:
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
        if self._fault.kind == faults.LOAD_ALONE:
            self._judge_sessions()
        self._applications.pause()
        self._judge_data()
        self._judge_commits()
        if self._fault.kind in faults.BLOCKING:
            assert self._pause() > _HANG_SECONDS, "the situation has not held the commits for long enough"
        site.note("the data is right")
        site.wait_until_ok()
        site.pids()  # fails if a node or a guard has ended
        if self._is_timed:
            self._judge_pace()

    def __str__(self) -> str:
        if not self._began:
            return "not begun"
        errors = Counter(f"{each.text:.80}" for each in self._applications.failures if each.at > self._began)
        listed = ", ".join(f"{count} x {text}" for text, count in errors.most_common(3))
        outcome = "failover" if self._commits_elsewhere() else "no failover"
        if self._quiet and self._loaded:
            rates = f"{self._loaded.rate:.1f} commits a second against {self._quiet.rate:.1f}"
            outcome += f", {rates}, longest wait under the load {self._loaded.pause:.2f} s"
        if self._loaded:
            outcome += f", the busy machines used {self._cores_used:.0%} of a core"
        return f"{outcome}, pause of {self._pause():.1f} s, {f'errors: {listed}' if errors else 'no errors'}"

    def _busy_machines(self) -> list[Machine]:
        site, load = self._site, self._fault.load
        places = {faults.PRIMARY: [site.primary], faults.CANDIDATE: [site.candidate], faults.REPLICAS: site.servers[1:]}
        return [site.machine_of(each) for each in places[load.place]] if load else []

    def _prepare(self) -> None:
        site, machine = self._site, self._machine
        allowed = [each for each in site.machines if (each is machine) == self._fault.has_leader]
        site.move_leader([each for each in allowed if each in self._busy] or allowed)
        for volume in machine.volumes:
            volume.sync()  # the drill has copied the server's files without a sync
        self._applications.resume()
        for _ in range(5):
            self._written(time.monotonic())
        site.wait_until_ready()
        self._busy = self._busy_machines()  # the guards may have chosen another candidate

    @contextmanager
    def _under_load(self) -> Iterator[None]:
        """Begin the fault's load, if it has one, and check that the site bears it before the block begins."""
        if (load := self._fault.load) is None:
            yield
            return
        is_alone = self._fault.kind == faults.LOAD_ALONE
        if is_alone:
            self._applications.write_every = _MEASURED_WRITE_EVERY
            began = self._written(time.monotonic()).ended
            time.sleep(_QUIET_SECONDS)
            self._quiet = self._pace_since(began)
        self._site.note(f"the load begins at {' and '.join(each.host for each in self._busy)}")
        self._began = time.monotonic()
        with machine_loads.load(load.resource, self._busy, self._site.busy_core) as check_load:
            began, used = time.monotonic(), machine_loads.cpu_seconds(self._busy)
            linger(self._commits_elsewhere, _HARMLESS_SECONDS if is_alone else _LOADED_SECONDS)
            self._loaded = self._pace_since(began)
            self._cores_used = (machine_loads.cpu_seconds(self._busy) - used) / (time.monotonic() - began)
            self._applications.write_every = WRITE_EVERY
            if self._commits_elsewhere():
                raise ViolationError(f"the healthy primary {self._old.host} was replaced under the load")
            self._judge_sessions()
            check_load()
            self._site.note("the site has borne the load")
            yield
            self._site.note("the load ends")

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

    def _pace_since(self, began: float) -> _Pace:
        commits = [each for each in self._applications.commits if each.is_routed and each.ended > began]
        now, waiting = time.monotonic(), list(self._applications.waiting.values())
        times = sorted([began, *(each.ended for each in commits), now])
        spans = [*itertools.pairwise(times), *((each.began, each.ended) for each in commits)]
        spans += [(since, now) for since in waiting if since > began]
        return _Pace(rate=len(commits) / (now - began), pause=max(end - start for start, end in spans))

    def _judge_pace(self) -> None:
        load, quiet, loaded = self._fault.load, self._quiet, self._loaded
        if not (load and load.resource == faults.CPU and quiet and loaded):
            return
        if load.place == faults.PRIMARY and loaded.pause >= _PAUSE_SECONDS_MAX:
            raise ViolationError(f"a commit at the busy primary paused for {loaded.pause:.2f} s")
        if load.place != faults.PRIMARY and loaded.rate < quiet.rate * _RATE_SHARE_MIN:
            raise ViolationError(f"busy replicas left {loaded.rate / quiet.rate:.0%} of the commit rate")

    def _judge_sessions(self) -> None:
        if failures := [each for each in self._applications.failures if each.at > self._began]:
            raise ViolationError(f"load alone caused {len(failures)} errors behind HAProxy, such as {failures[0]}")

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
