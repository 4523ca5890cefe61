"""One fault of the relay beside a healthy source, judged by what the applications feel."""

import contextlib
import itertools
import os
import signal
import statistics
import time
from collections.abc import Callable

from tests.drills.estate.estates import ViolationError, linger
from tests.drills.guard import relay_faults as faults
from tests.drills.guard.pauses import Felt
from tests.drills.guard.relay_faults import RelayFault
from tests.drills.guard.rounds import expected_problems, judge_data
from tests.drills.guard.sites import NODES, PASSING, PROXY, CrowdedSite
from tests.support.cluster import KingbusNode
from tests.support.machines import slow_disk
from tests.support.waiting import wait_for

_PAUSE_SECONDS_MAX = 5.0
_FAULT_SECONDS = 6.0
_TEMPTING_SECONDS = 8.0
"""Longer than a guard takes to replace a source that is cut off."""
_REACTION_SECONDS = 3.0
"""Until the operator switches semi-sync off."""
_RECOVERY_SECONDS = 10.0
_SLOW_SYNC_SECONDS = 0.2
_LINGERING = frozenset({"disk-slow", "disk-small", "reserve-short"})
"""These problems come from earlier measurements, and so outlast a fault."""
_chore_numbers = itertools.count()


class RelayRound:
    """From a healthy site to the next. `felt` is known once the fault has begun and ended."""

    def __init__(self, site: CrowdedSite, fault: RelayFault) -> None:
        self.felt: Felt | None = None
        self._site = site
        self._applications = site.applications
        self._fault = fault
        self._source = site.source()
        self._began = time.monotonic()
        self._events: list[tuple[float, str]] = []

    def perform(self) -> None:
        """Raises ViolationError, and DeadlineError if the site does not recover by itself."""
        self._prepare()
        self._began = time.monotonic()
        try:
            for _ in range(2 if self._fault.role == faults.TWICE else 1):
                self._play()
        finally:
            self.felt = Felt.by(self._applications, since=self._began, until=time.monotonic())
            self._applications.pause()
            self._note_failures()
        self._judge(self.felt)

    def timeline(self) -> str:
        """The drill's steps, the longest pause, and the first error of each kind."""
        events = list(self._events)
        if self.felt is not None:
            events.append((self.felt.paused_at, str(self.felt)))
        return "timeline:" + "".join(f"\n  {at - self._began:6.1f} s  {text:.200}" for at, text in sorted(events))

    def _note(self, text: str) -> None:
        self._events.append((time.monotonic(), text))
        self._site.note(text)

    def _prepare(self) -> None:
        self._site.note(str(self._fault))
        if not self._site.has_played or self._site.is_guarded != self._fault.is_guarded:
            self._site.has_played = True
            self._site.set_guards(() if self._fault.is_guarded else None)
            self._wait_healthy()
        self._applications.commits.clear()
        self._applications.resume()
        if not self._fault.is_chore_in_gap:
            self._begin_chore()
        self._wait_writing()
        self._events.clear()

    def _play(self) -> None:
        site, kind = self._site, self._fault.kind
        with contextlib.ExitStack() as mending:
            self._strike(mending)
            if self._fault.is_chore_in_gap:
                self._begin_chore()
            self._endure()
        self._note("the fault ends")
        site.cluster.start()
        if kind == faults.ALL_DOWN:
            self._wait(lambda: site.status()["status"] == "running", "the receiver", seconds=30)
            site.switch_semi_sync("on")
        self._wait_writing()
        self._wait_healthy()

    def _strike(self, mending: contextlib.ExitStack) -> None:
        site, kind = self._site, self._fault.kind
        leader = site.cluster.leader()
        followers = [each for each in site.cluster if each is not leader]
        node = followers[0] if self._fault.role == faults.FOLLOWER else leader
        killed = {faults.KILL: [node], faults.MAJORITY: [leader, followers[0]], faults.ALL_DOWN: [leader, *followers]}
        cuts = {
            faults.NO_SOURCE: [self._source],
            faults.NO_PEERS: [name for name in NODES if name != node.name],
            faults.NO_PROXY: [PROXY],
        }
        syncs = {faults.SLOW: _SLOW_SYNC_SECONDS, faults.HANGING: 600}
        clock = time.strftime("%T", time.gmtime())
        self._note(f"{kind} at {node.name}, {clock} UTC; {leader.name} leads")
        if kind in killed:
            for each in killed[kind]:
                each.kill9()
        elif kind in cuts:
            site.cut(node.name, cuts[kind])
            mending.callback(site.mend_network)
        elif kind in syncs:
            mending.enter_context(slow_disk(node.pid, seconds=syncs[kind]))
        elif kind == faults.FREEZE:
            os.kill(node.pid, signal.SIGSTOP)
            mending.callback(os.kill, node.pid, signal.SIGCONT)
        elif kind == faults.FULL:
            mending.enter_context(site.disks[node.name].shrunk())
            self._use_up_segment(node)
        else:
            site.write_bulk(megabytes=200)

    def _use_up_segment(self, node: KingbusNode) -> None:
        def is_full() -> bool:
            if not self._applications.chores.unfinished_tasks:
                self._site.write_bulk(megabytes=2)
            return bool(node.metric("kingbus_storage_disk_full"))

        self._wait(is_full, f"{node.name} to run out of space", seconds=30)
        self._note(f"{node.name} reports a full disk")

    def _begin_chore(self) -> None:
        statement = faults.CHORES[self._fault.chore].format(number=next(_chore_numbers))
        self._applications.chores.put(statement)
        self._note(statement)

    def _endure(self) -> None:
        kind = self._fault.kind
        if kind == faults.LARGE:
            self._wait_writing(seconds=90)
        elif kind == faults.ALL_DOWN:
            linger(lambda: False, _REACTION_SECONDS)
            source = self._site.servers[self._source]
            self._note("source semi-sync off")
            self._site.switch_semi_sync("off", f"{source.host}:{source.port}")
            self._wait(lambda: source.value("SELECT 1"), "a new session for the drill itself")
            self._wait_writing()
        elif kind == faults.MAJORITY:
            linger(lambda: False, _FAULT_SECONDS)
        else:
            tempts = self._fault.is_guarded and kind == faults.NO_SOURCE
            linger(lambda: False, _TEMPTING_SECONDS if tempts else _FAULT_SECONDS)
            self._wait_writing()
            self._wait(self._are_commits_fast, "fast commits during the fault")

    def _are_commits_fast(self) -> bool:
        since = time.monotonic() - 1
        recent = [each for each in self._applications.commits if each.ended > since]
        times = [each.ended - each.began for each in recent]
        return bool(times) and statistics.median(times) < _SLOW_SYNC_SECONDS

    def _wait(self, condition: Callable[[], object], what: str, *, seconds: float = _RECOVERY_SECONDS) -> None:
        wait_for(condition, what=what, seconds=seconds, every=0.1, stretch=False, tolerate=PASSING)

    def _wait_writing(self, *, seconds: float = _RECOVERY_SECONDS) -> None:
        """Until the chores are done, no earlier commit waits, and pools and requests commit."""
        applications, now = self._applications, time.monotonic()

        def is_writing() -> bool:
            new = [each for each in applications.commits if each.is_routed and each.began > now]
            return (
                {each.is_pooled for each in new} == {True, False}
                and min(applications.waiting.copy().values(), default=now) >= now
                and not applications.chores.unfinished_tasks
            )

        self._wait(is_writing, "writes through HAProxy", seconds=seconds)

    def _wait_healthy(self) -> None:
        """Until the status gives an operator no reason to fear the next fault."""
        site, said = self._site, set[str]()
        ignored = _LINGERING | expected_problems(is_guarded=self._fault.is_guarded)

        def is_healthy() -> bool:
            problems = site.problems()
            found = {each["code"]: each["text"] for each in problems if each["code"] not in ignored}
            if self._fault.is_guarded and not (failover := site.status()["failover"])["candidate"]:
                found["no candidate"] = failover["obstacle"]
            for code in found.keys() - said:
                self._note(f"{code}: {found[code]}")
            said.update(found)
            return not found

        self._wait(is_healthy, "a healthy site", seconds=30)

    def _note_failures(self) -> None:
        failures = [each for each in self._applications.failures if each.at > self._began]
        firsts = {(each.had_session, each.text): each.at for each in reversed(failures)}
        for (had_session, text), at in firsts.items():
            self._events.append((at, f"{'session' if had_session else 'login'}: {text}"))

    def _judge(self, felt: Felt) -> None:
        if (new := self._site.source()) != self._source:
            raise ViolationError(f"{new} has replaced {self._source}, which was healthy")
        judge_data(self._site, self._source, new)
        if self._fault.kind in faults.OF_ONE_NODE and felt.pause > _PAUSE_SECONDS_MAX:
            raise ViolationError(f"commits paused for {felt.pause:.1f} s")
        # Switching semi-sync off ends the sessions whose commits wait, so as not to confirm them.
        if felt.ended_sessions and self._fault.kind != faults.ALL_DOWN:
            raise ViolationError(f"{felt.ended_sessions} sessions were ended")
