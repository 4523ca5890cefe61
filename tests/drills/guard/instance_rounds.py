"""One fault of a database server, from a healthy site to the next.

The drill starts servers, seeds those that lost data, verifies those that are suspect, and replaces a source that died
with the relay. The guards do everything else.
"""

import re
import shlex
import time
from collections import Counter

from tests.drills.estate.estates import ViolationError, linger
from tests.drills.guard import instance_faults as faults
from tests.drills.guard import rounds, suspects
from tests.drills.guard.instance_faults import InstanceFault
from tests.drills.guard.instance_sites import InstanceSite
from tests.drills.guard.sites import PASSING
from tests.support.servers import MySQLServer
from tests.support.waiting import wait_for

PRIMARY_SECONDS = 30.0
_TEMPTING_SECONDS = 3.0
"""Long enough for each guard to look at a server and act."""


class InstanceRound:
    def __init__(self, site: InstanceSite, fault: InstanceFault) -> None:
        self.counts = Counter(rounds=1)
        self.outage = 0.0
        """The longest wait for a writable, protected primary, in seconds."""
        self._site = site
        self._fault = fault
        self._struck = 0.0

    def perform(self) -> None:
        """Raises ViolationError, and DeadlineError if the site does not recover."""
        site, fault = self._site, self._fault
        self._wait_healthy()
        self._write()
        old = site.source()
        name = old if fault.hits_source else site.candidate()
        site.note(f"{old} is the source; at {name}: {fault}")
        {
            faults.CRASH: self._crash,
            faults.TWO_CRASHES: self._two_crashes,
            faults.RESTART: self._restart,
            faults.MAINTENANCE: self._maintenance,
            faults.POWER_CUT: self._power_cut,
            faults.BACKUP: self._backup,
            faults.WIPE: self._wipe,
            faults.STRANGER: self._stranger,
        }[fault.kind](name)
        self.counts += suspects.resolve(site)
        self._wait_healthy(may_seed=name if fault.may_need_operator else "")
        self._write()
        self._judge_data()
        if site.source() != old:
            self.counts["failovers"] += 1
            if fault.kind == faults.MAINTENANCE or not fault.hits_source:
                raise ViolationError(f"{old} was replaced without a reason")
        if ended := site.ended_guards():
            raise ViolationError(f"{ended[0]} has ended")

    # The faults.

    def _crash(self, name: str) -> None:
        self._kill(name)
        self._return(name)

    def _two_crashes(self, name: str) -> None:
        self._kill(name)
        self._wait_primary()
        second = self._site.source()
        self._kill(second)
        self._start(name)
        self._return(second)

    def _restart(self, name: str) -> None:
        self._site.servers[name].stop()
        self._struck = time.monotonic()
        self._return(name)

    def _maintenance(self, name: str) -> None:
        self._site.must("source", "maintenance", "on")
        self._site.servers[name].stop()
        self._start(name)
        self._site.must("source", "maintenance", "off")
        self._struck = time.monotonic()
        self._wait_primary()

    def _power_cut(self, name: str) -> None:
        site, with_relay = self._site, faults.WITH_RELAY in self._fault.variants
        with site.losing_writes(name):
            self._write()
            if with_relay:
                for node in site.cluster:
                    node.kill9()
            self._kill(name)
        if with_relay:
            if faults.AT_ONCE in self._fault.variants:
                self._start(name)
            site.cluster.start()
            if self._fault.hits_source:
                self._promote_as_advised()
            self._struck = time.monotonic()
        self._return(name)
        if with_relay and self._fault.hits_source and faults.AT_ONCE in self._fault.variants:
            self._seed(name, "--erase")  # No guard rejoins a source that answered during a promotion by hand.

    def _promote_as_advised(self) -> None:
        """Run the command with which the guards leave the source to an operator."""
        site = self._site
        (command,) = wait_for(
            lambda: re.findall(r"`kingbus (source failover .*)`", site.status()["failover"]["obstacle"]),
            what="the guards' advice",
            every=0.5,
            tolerate=PASSING,
        )
        site.must(*shlex.split(command))
        if faults.AT_ONCE not in self._fault.variants:
            site.must("source", "review", "--accept", "commits")  # The drill compares the confirmed commits itself.

    def _backup(self, name: str) -> None:
        site = self._site
        if faults.BLOCKS_COMMITS in self._fault.variants:
            locks = ["FLUSH TABLES WITH READ LOCK"]
        elif site.flavor == "mariadb":
            locks = ["BACKUP STAGE START", "BACKUP STAGE BLOCK_DDL"]
        else:
            locks = ["LOCK INSTANCE FOR BACKUP"]
        with site.servers[site.candidate()].connect() as backup:
            for lock in locks:
                backup.query(lock)
            self._write()
            self._crash(name)

    def _wipe(self, name: str) -> None:
        site = self._site
        self._kill(name)
        self._stay_away()
        site.wipe(name, keeps_identity=faults.SAME_IDENTITY in self._fault.variants)
        self._wait_primary()
        self._expect_unused(name, site.servers[name])
        self._seed(name)

    def _stranger(self, name: str) -> None:
        self._kill(name)
        self._stay_away()
        with self._site.stranger_at(name) as stranger:
            before = _traces(stranger)
            self._wait_primary()
            self._expect_unused(name, stranger)
            if (after := _traces(stranger)) != before or stranger.value("SELECT @@read_only"):
                raise ViolationError(f"the stranger was changed from {before} to {after}")
        self._start(name)

    def _kill(self, name: str) -> None:
        self._site.kill(name)
        self._struck = time.monotonic()

    def _stay_away(self) -> None:
        if faults.AT_ONCE not in self._fault.variants:
            self._wait_primary()

    def _start(self, name: str) -> None:
        site, variants = self._site, self._fault.variants
        if not site.servers[name].is_running:
            # Only read_only in its file keeps a lax source from going on without its last rows.
            is_replaced = not {faults.AT_ONCE, faults.WITH_RELAY}.intersection(variants)
            may_go_on = name in site.lax_crashes and not is_replaced
            site.start(name, as_source=faults.WRITABLE in variants and not may_go_on)

    def _return(self, name: str) -> None:
        self._stay_away()
        self._start(name)
        self._wait_primary()

    def _seed(self, name: str, *options: str) -> None:
        self._judge_data()
        self._site.seed(name, *options)
        self.counts[f"seeded after {self._fault.kind}"] += 1

    # The judgement.

    def _write(self) -> None:
        commits = self._site.applications.commits
        wanted = len(commits) + 4
        self._site.applications.resume()
        wait_for(lambda: len(commits) >= wanted, what="writes", stretch=False)

    def _wait_primary(self) -> None:
        """Wait for exactly one primary that confirms writes through HAProxy and is protected."""
        site = self._site
        if not self._struck:
            return

        def is_there() -> bool:
            commit = site.applications.first_routed(self._struck)
            if commit is None or not site.status()["commits_are_safe"]:
                return False
            named = [site.servers[each] for each in site.primaries()]
            return len(named) == 1 and _waits_for_relay(named[0])

        wait_for(
            is_there,
            what="one writable, protected primary",
            seconds=self._struck + PRIMARY_SECONDS - time.monotonic(),
            stretch=False,
            every=0.2,
            tolerate=PASSING,
            explain=self._unhealthiness,
        )
        self.outage, self._struck = max(self.outage, time.monotonic() - self._struck), 0.0
        site.note(f"{site.source()} is the primary")

    def _expect_unused(self, name: str, server: MySQLServer) -> None:
        """A server without our data must be reported, and be neither ready nor attached."""
        site = self._site
        linger(lambda: False, _TEMPTING_SECONDS)
        if site.instances()[name]["promotable"] or name in site.primaries():
            raise ViolationError(f"the server at {name} lacks the data, and is called fit")
        if server.replica_status():
            raise ViolationError(f"the server at {name} lacks the data, and was attached")
        wait_for(
            lambda: any(server.host in each["text"] for each in site.status()["problems"]),
            what=f"a problem that names {name}",
            every=0.5,
        )

    def _wait_healthy(self, *, may_seed: str = "") -> None:
        """Wait until both replicas are fit. Seed `may_seed` if the guards give it up."""
        site, said = self._site, set[str]()

        def is_given_up() -> bool:
            entry = site.instances(compare=False)[may_seed] if may_seed else {}
            return bool(entry.get("held") or entry.get("is_wiped"))

        def is_settled() -> bool:
            if (why := self._unhealthiness()) and why not in said:
                said.add(why)
                site.note(f"not healthy: {why}")
            return not why or is_given_up()

        wait_for(
            is_settled,
            what="a healthy site",
            seconds=60,
            stretch=False,
            every=0.5,
            tolerate=PASSING,
            explain=self._unhealthiness,
        )
        if is_given_up():
            self._seed(may_seed, "--erase")
            self._wait_healthy()

    def _unhealthiness(self) -> str:
        if why := rounds.unreadiness(self._site):
            return why
        for name, entry in self._site.instances().items():
            if entry["role"] == "source":
                continue
            if entry["role"] != "replica" or not entry["promotable"]:
                return f"{name} ({entry['role']}): {entry['reason']}"
            if not self._site.servers[name].value("SELECT @@GLOBAL.read_only"):
                return f"{name} is a writable replica"
        return ""

    def _judge_data(self) -> None:
        """The source has every commit since the site was built, and every fit server equals it."""
        site = self._site
        source = site.servers[site.source()]
        site.check_confirmed_commits(site.source())
        site.applications.pause()
        fit = [name for name, entry in site.instances().items() if entry["promotable"]]
        wait_for(
            lambda: all(site.servers[name].checksums() == source.checksums() for name in fit),
            what=f"equal checksums at {fit}",
            every=0.2,
            explain=lambda: {name: each.checksums() for name, each in site.servers.items()},
        )
        self.counts["checksums compared"] += len(fit)
        site.applications.resume()


def _waits_for_relay(server: MySQLServer) -> bool:
    status = dict(server.execute("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_%_status'"))
    return any(status.get(f"Rpl_semi_sync_{word}_status") == "ON" for word in ("master", "source"))


def _traces(server: MySQLServer) -> object:
    """What a fence, a rewind or a promotion would change. Asking fails if the session was ended."""
    return (
        server.execute("SELECT CONNECTION_ID(), @@read_only"),
        server.execute("SHOW GLOBAL VARIABLES LIKE 'rpl_semi_sync_%_enabled'"),
        server.gtid_executed(),
        server.checksums(),
    )
