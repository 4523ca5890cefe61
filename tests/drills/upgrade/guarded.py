"""An upgrade beside the release's guards and HAProxy file; see `scripts/drill upgrade --help`."""

import contextlib
import os
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from tests.drills.estate.estates import linger
from tests.drills.guard import faults, rounds
from tests.drills.guard.faults import Fault
from tests.drills.guard.pauses import Felt
from tests.drills.guard.sites import GUARDS
from tests.drills.upgrade import notes
from tests.drills.upgrade.records import (
    RecordedInstances,
    clear_suspect_mark,
    find_lost_approval,
    hand_over_in_maintenance,
)
from tests.drills.upgrade.released_site import FAVOURITE, ReleasedSite
from tests.drills.upgrade.reports import find_wrong_reports
from tests.drills.upgrade.sites import lead
from tests.support.waiting import wait_for

_PAUSE_SECONDS_MAX = 5.0
_AFTERMATH_SECONDS = 6.0
"""Long enough for HAProxy to drop a server, and for the leader to forget a stopped guard."""


class GuardedUpgrade:
    """The manual's steps, with a dead source after each."""

    def __init__(self, commit: str, flavor: str, directory: Path, say: Callable[[str], None]) -> None:
        self._say = say
        self._site = ReleasedSite(commit, flavor, directory)
        self._confirmed: set[int] = set()
        self._records: RecordedInstances | None = None
        self._failovers = 0
        self._violations = 0
        say(f"{commit} with its guards and haproxy.cfg, on {flavor}:")

    def run(self) -> int:
        """Return the number of violations. Raise one after which the drill cannot go on."""
        try:
            self._site.build()
            rounds.wait_ready(self._site)
            self._records = RecordedInstances(self._site)
            self._upgrade_members()
            self._upgrade_guards()
            self._follow_notes()
            self._check_data()
        finally:
            self._site.end()
        return self._violations

    def _upgrade_members(self) -> None:
        site = self._site
        leader, (first, second) = site.cluster.leader(), site.cluster.followers()
        with self._step("one member is upgraded, and an old one leads"):
            site.upgrade_member(first)
            lead(site.cluster, leader)
        self._kill_source()
        with self._step("a second member is upgraded, and leads"):
            site.upgrade_member(second)
            lead(site.cluster, second)
        self._kill_source()
        with self._step("an upgraded leader takes over during maintenance"):
            hand_over_in_maintenance(site, old=leader, new=second)
        with self._step("the last member leads, and is upgraded"):
            lead(site.cluster, leader)
            site.upgrade_member(leader)
        self._kill_source()

    def _upgrade_guards(self) -> None:
        site = self._site
        with self._step("one guard is upgraded"):
            site.upgrade_guard(GUARDS[0])
        self._kill_source()
        with self._step("the other guard is upgraded"):
            site.upgrade_guard(GUARDS[1])

    def _follow_notes(self) -> None:
        site = self._site
        self._records = None
        site.remove_wiped_server()
        self._report(find_lost_approval(site))
        self._say("the roles, --no-promote, the marks, the priorities and the approved addresses are compared")
        with self._step("the doctor's advice is followed"):
            clear_suspect_mark(site)
            self._report(notes.follow_doctor(site))
            notes.log_column_names(site)
        with self._step("haproxy.cfg is replaced"):
            site.upgrade_proxy()
        self._kill_source()
        if site.source() != FAVOURITE:
            self._violated(f"{site.source()} was promoted, although {FAVOURITE} has a higher priority")

    @contextlib.contextmanager
    def _step(self, text: str) -> Iterator[None]:
        """Judge the body by what applications feel meanwhile."""
        site, applications = self._site, self._site.applications
        source, resumed = site.source(), time.monotonic()
        applications.resume()
        wait_for(lambda: applications.first_routed(resumed + 1), what="writes")
        site.note(text)
        since = time.monotonic()
        yield
        linger(lambda: False, _AFTERMATH_SECONDS)
        rounds.wait_ready(site)
        felt = Felt.by(applications, since=since, until=time.monotonic())
        self._say(f"{text}: {felt} (load average {os.getloadavg()[0]:.0f})")
        if felt.pause > _PAUSE_SECONDS_MAX:
            self._violated(f"writes paused for {felt.pause:.1f} s")
        if site.source() != source:
            self._violated(f"{source} was healthy, and has been replaced")
        applications.pause()
        self._note_commits()
        self._check_records()

    def _kill_source(self) -> None:
        site = self._site
        leader = site.cluster.leader()
        outcome = rounds.perform(site, Fault(flavor=site.flavor, kind=faults.KILL))
        self._note_commits()
        version = leader.status()["version"]
        self._say(f"  the source is killed under a leader of {version}: {outcome}")
        self._failovers += outcome.has_failed_over
        self._report(find_wrong_reports(site, failovers=self._failovers))
        self._check_records()

    def _check_records(self) -> None:
        if self._records is not None:
            self._report(self._records.find_changes())

    def _note_commits(self) -> None:
        self._confirmed.update(each.entry for each in self._site.applications.commits)

    def _report(self, violations: Iterable[str]) -> None:
        for text in violations:
            self._violated(text)

    def _violated(self, text: str) -> None:
        self._violations += 1
        self._say(f"VIOLATION: {text}")

    def _check_data(self) -> None:
        site = self._site
        source, servers = site.servers[site.source()], site.servers_by_address()
        for server in site.further_replicas:
            server.wait_for_gtids(source.gtid_executed())
            assert server.checksums() == source.checksums(), f"{server.host} differs from the source"
        for name, server in servers.items():
            held = {entry for (entry,) in server.execute("SELECT id FROM shop.ledger")}
            assert self._confirmed <= held, f"LOST at {name}: {sorted(self._confirmed - held)}"
        site.cluster.wait_equal()
        site.must("status", "--check")
        site.released_kingbus("status", "--check").check_returncode()
        listed = site.kingbus("instance", "list").stdout
        assert all(server.host in listed for server in site.servers.values()), listed
        self._say(f"{len(self._confirmed)} confirmed commits are on all {len(servers)} servers")
