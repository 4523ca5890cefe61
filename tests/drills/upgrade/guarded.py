"""An upgrade beside the release's guards and HAProxy file; see `scripts/drill upgrade --help`."""

import contextlib
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.drills.estate.estates import linger
from tests.drills.guarded import faults, rounds
from tests.drills.guarded.faults import Fault
from tests.drills.guarded.pauses import Felt
from tests.drills.guarded.sites import GUARDS, OPERATOR, Site
from tests.drills.upgrade.releases import Installed, released_file
from tests.drills.upgrade.rolling import wait_for_check
from tests.drills.upgrade.sites import lead
from tests.support import processes
from tests.support.cluster import KingbusNode
from tests.support.processes import THIS_TREE
from tests.support.scenes.member_tls import restart
from tests.support.servers import ADMIN_PASSWORD, MySQLServer
from tests.support.waiting import wait_for

_PAUSE_SECONDS_MAX = 5.0
_AFTERMATH_SECONDS = 6.0
"""Long enough for HAProxy to drop a server, and for the leader to forget a stopped guard."""


class ReleasedSite(Site):
    """A site that the release has built. Whatever is restarted later runs this tree."""

    _ROUTED_WRITERS = 1
    _WRITE_EVERY = 0.25

    def __init__(self, commit: str, flavor: str, directory: Path) -> None:
        super().__init__(flavor, directory / "site")
        self._commit = commit
        self._installed = Installed(commit, directory / "installed")
        self._program = self._installed.program

    def build(self) -> None:
        super().build()
        self._add_requests(per_second=4)
        self._program = THIS_TREE

    def must(self, *words: str) -> str:
        """Run a command of the release."""
        done = self._installed.run(*words, environment=self._environment())
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def upgrade_member(self, node: KingbusNode) -> None:
        wait_for_check(self.kingbus)
        restart(node, self._program_on(node.name))
        wait_for_check(self.kingbus)

    def upgrade_guard(self, name: str) -> None:
        processes.stop(self._guards[name])
        log = self.guard_log(name)
        known = len(log.read_text())
        self.start_guard(name)
        wait_for(lambda: "would promote" in log.read_text()[known:], what=name, seconds=60)

    def upgrade_proxy(self) -> None:
        """Reload HAProxy. The old process keeps its sessions."""
        self._start_proxy("-sf", str(self._proxy.pid))

    def _proxy_file(self) -> str:
        if self._program == THIS_TREE:
            return super()._proxy_file()
        return released_file(self._commit, "conf/haproxy.cfg")

    def _create_operator(self, source: MySQLServer) -> None:
        # Up to 0.4.0 the guard's login is in promotion.md.
        try:
            page = released_file(self._commit, "docs/operating/automatic-failover.md")
        except subprocess.CalledProcessError:
            page = released_file(self._commit, "docs/operating/promotion.md")
        grants = re.findall(r"^(GRANT [^;]*) TO guard;", page, re.MULTILINE)
        source.execute("CREATE USER %s IDENTIFIED BY %s", OPERATOR, ADMIN_PASSWORD)
        source.execute(f"{grants[-1] if self.flavor == 'mariadb' else grants[0]} TO {OPERATOR}")


class GuardedUpgrade:
    """The manual's steps, with a dead source after each."""

    def __init__(
        self, commit: str, flavor: str, directory: Path, say: Callable[[str], None]
    ) -> None:
        self._say = say
        self._site = ReleasedSite(commit, flavor, directory)
        self._confirmed: set[int] = set()
        self._violations = 0
        say(f"{commit} with its guards and haproxy.cfg, on {flavor}:")

    def run(self) -> int:
        """Return the number of violations. Raise one after which the drill cannot go on."""
        try:
            self._site.build()
            rounds.wait_ready(self._site)
            self._upgrade_members()
            self._upgrade_guards_and_proxy()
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
        with self._step("the last member leads, and is upgraded"):
            lead(site.cluster, leader)
            site.upgrade_member(leader)
        self._kill_source()

    def _upgrade_guards_and_proxy(self) -> None:
        site = self._site
        with self._step("one guard is upgraded"):
            site.upgrade_guard(GUARDS[0])
        self._kill_source()
        with self._step("the other guard and haproxy.cfg are upgraded"):
            site.upgrade_guard(GUARDS[1])
            site.upgrade_proxy()
        self._kill_source()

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

    def _kill_source(self) -> None:
        site = self._site
        leader = site.cluster.leader()
        outcome = rounds.perform(site, Fault(flavor=site.flavor, kind=faults.KILL))
        self._note_commits()
        version = leader.status()["version"]
        self._say(f"  the source is killed under a leader of {version}: {outcome}")

    def _note_commits(self) -> None:
        self._confirmed.update(each.entry for each in self._site.applications.commits)

    def _violated(self, text: str) -> None:
        self._violations += 1
        self._say(f"VIOLATION: {text}")

    def _check_data(self) -> None:
        site = self._site
        for name, server in site.servers.items():
            held = {entry for (entry,) in server.execute("SELECT id FROM shop.ledger")}
            assert self._confirmed <= held, f"LOST at {name}: {sorted(self._confirmed - held)}"
        site.cluster.wait_equal()
        site.must("status", "--check")
        listed = site.kingbus("instance", "list").stdout
        assert all(server.host in listed for server in site.servers.values()), listed
        self._say(f"{len(self._confirmed)} confirmed commits are on all three servers")
