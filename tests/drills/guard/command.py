"""Let the source or the relay fail behind HAProxy, and judge by tables and applications.

    scripts/drill guard --seeds 100 --jobs 2
    scripts/drill guard --seed 17                   one of them again
    scripts/drill guard --only kill --seeds 10      the times of one plain fault
    scripts/drill guard --instances --seeds 40      five faults of servers in a row
    scripts/drill guard --relay --seeds 60          faults of the nodes
    scripts/drill guard --relay --only slow-disk --flavor mariadb --seeds 1
    scripts/drill guard --interruptions --seeds 30  restarts of the source, and reset connections
    scripts/drill guard --machines --seeds 20       the site of `setup`, and faults of whole machines
    scripts/drill guard --machines --only load --load cpu-at-replicas --seeds 1
    scripts/drill guard --only kill --compare HEAD~9 --seeds 5
    scripts/drill guard --names first-silent        host names, and a name server that fails

It needs root: three servers, three nodes, two guards and HAProxy with `conf/haproxy.cfg` each get a network namespace.
Four applications write through HAProxy, and one straight at each server. A seed means one fault at the source:

* kill, freeze, kill-with-leader: the last one kills the relay's leader in the same moment
* cut-from-one-node, cut-from-majority, cut-from-applications: packets vanish, perhaps also those
  of the guards

The source may be back in the middle of the failover, and guards may be killed after any step of a promotion or a
rejoin. Only the guards repair anything, except at a lax server (see below). These are violations:

* a confirmed commit is lost, or two servers confirm commits;
* the source is replaced while a majority of the nodes reaches it;
* applications cannot write again, a server's checksums differ, or `status --check` is not OK.

In seeds 6 to 10, 16 to 20 and so on, also with --instances, two or all servers are lax: they do not flush each commit,
so a kill costs them rows while their GTIDs stay complete. A lax replica is often killed and started just before the
source's fault, and a lax source that is back at once starts read-only. Each lax server that was killed must become
suspect, and must not be the source. All other servers must have every confirmed row and equal checksums. The drill then
does what the status advises: `instance verify`, and `instance seed` if that fails or the server cannot replicate.

With --names the servers and the nodes have host names, and there are two name servers:

* healthy: both answer
* first-silent: the first one fails with the source, and returns when all servers replicate again
* all-silent: both fail with the source, and the second one returns with the source. At most one
  guard is killed, because a guard that starts needs a name server.

With --instances the replicas are made by `instance seed`, and a seed means five faults in a row, at the source or the
preferred candidate. A source restarts with a source's or a replica's settings.

* crash, two-crashes (the next source too), restart, maintenance (an announced restart)
* power-cut: the server loses its last commits, and the nodes may be killed with it; then the drill promotes
* backup: the source crashes while the candidate holds a backup's lock
* wipe, stranger: an empty server, or somebody else's, answers at the address

The drill seeds a wiped server, and one that the guards give up after a power cut, a shutdown, or writes in the middle
of its failover. It is also a violation if 30 s pass without a writable, protected primary, or a stranger is changed.

With --relay the source stays healthy, and a seed means a fault of the leader, of a follower, or of two leaders in a
row, with or without guards. There are also 25 requests a second with a connection each, of 40 that the source allows,
and CREATE USER, GRANT or DDL, often right after the fault.

* kill, freeze, full-disk, slow-disk (syncs of 0.2 s), hanging-disk, cut-from-source,
  cut-from-peers, cut-from-proxy: commits must not pause for more than 5 s, or stay slow
* lost-majority (for 6 s), all-down (semi-sync is switched off after 3 s), large-transaction
  (200 MB): the pause is only measured

An ended session is a violation too, except after all-down. A table of the pauses ends the run. They include the node's
return, and mean little on a busy machine. The nodes' disks are in memory.

With --interruptions the source loses all its connections, and must go on as the source. There is no guard, or the
guards have --patience, or maintenance is on. The source allows 30 connections, and gets up to 110 requests a second
with a connection each, most of them not through HAProxy.

* restart, kill-and-restart: with guards, the source may start read-only
* reset-connections: a firewall resets every connection for 2 s; this needs `nft` and `ss`

Commits must resume within 5 s after the source answers again, or the firewall is gone. For a source that starts
read-only during maintenance, the time counts from `maintenance off`. Each seed prints its pauses and the applications'
errors.

With --machines, `kingbus setup` builds the site in three network namespaces, without systemd: three machines with a
durable server, a node and a guard each, with TLS, accounts and its haproxy.cfg. Each server and node has an ext4 on a
loop device, so this also needs `mkfs.ext4`, `fsfreeze` and control groups. A seed means one situation at the primary's
machine, with or without the leader there. Any 20 seeds in a row have all ten on MySQL and on MariaDB.

After these three, another server must commit within 40 s, or 70 s for the disk. Then the machine returns.

* hang: all processes are stopped, and the kernel still accepts connections
* power-cut: the network vanishes, the processes die, and the file systems lose what was not synced
* hanging-disk: the database's file system is frozen, and perhaps the node's. Reads still work

In these there must be no failover. Each but the first lasts 40 s.

* stall: the machine hangs for 5 or 5.8 s, and may lose its packets
* idle: nobody writes
* semi-sync-wait: the other two nodes hang, or MySQL waits for a second acknowledger
* backup-lock, operator-lock: a lock blocks the applications
* huge-transaction: 32 MB reach the binary log slowly, because `strace` delays each write
* slow-disk: each of the server's syncs takes 0.5, 2 or 4 s

Some seeds repeat one of the first four at the candidate's machine, which must cause no failover. A seed passes if no
confirmed row is lost, a replaced primary confirms no later commit and rejoins, all table checksums are equal, and the
status is OK again. It prints the longest pause and the errors of the applications behind HAProxy. A job keeps its site
until the flavor changes.

The first three situations happen under a load, which begins 15 s earlier and lasts until another server commits. A load
is named RESOURCE-at-PLACE. The place is primary, candidate or replicas, and the resource one of these:

* cpu: 32 queries only compute. A job's busy machines share one core, and each job takes another core
* writeback: a process rewrites and syncs 128 MB on the database's volume and on the node's, at most every 2 s
* memory: the machine gets a limit, of which a process leaves 64 MB free. That process keeps filling the page cache

Four of the harmless situations are followed by one of these:

* load: a load alone, for 40 s. There must be no failover, and no error behind HAProxy. It prints the commit rate
  against that of the 5 s before, and the longest wait. Unless --untimed is given, cpu at replicas must leave half of
  the commit rate, and cpu at the primary must pause no commit for 2.5 s
* runaway: a session takes memory until the kernel kills the primary. Node and guard must survive, and another server
  commit

Any 20 seeds in a row have each resource, and cpu at each place, both alone and with a dying primary. --load replaces
the drawn loads, and `--load none` leaves them out. With --only, a situation has no load unless --load names one. A seed
also prints how much of a core the busy machines used. If that is far below 100 percent under cpu, other work has spoilt
the times.

Linux gives each session a share of the CPU, and the tests start each process in its own session. That would protect a
node whatever its unit says. So each machine gets a control group below the drill's own, with children for the database,
the node and the guard. The drill removes them at its end, and those of a killed drill at its start. With cgroup v2, the
drill must be alone in its group, or in the top one: start it with `systemd-run --scope -p Delegate=yes`. The groups
follow the installed units:

* CPUWeight= is the group's weight, against 100 for the database. Without it, the service runs in the database's group
  and competes thread by thread
* MemoryMin= and MemoryLow= are set with cgroup v2; v1 has no counterpart
* OOMScoreAdjust= has the same differences, with all values raised until none is negative
* MemorySwapMax= is not read: no machine swaps
* IOWeight= is not imitated, because it does nothing on a loop device. All volumes are on one real disk

In the other modes the seed also draws the servers from tests/support/catalogue.py, among the entries with which one can
be a source and a candidate. --catalogue replaces that draw. With --compare the servers are tidy, the seeds run first
with the kingbus of that commit and then with this tree, and the times until the first write are printed side by side.

Five seeds in a row have the same servers, and a job keeps their site until a violation. MySQL and MariaDB take turns
every 25 seeds, every 20 with --instances, every 5 with --interruptions, or every 30 with --relay, where any 60 in a row
have every fault on both.
"""

import argparse
import contextlib
import functools
import os
import shutil
import statistics
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from scripts.runner import environment, seeds, untimed_option
from tests.drills.guard import (
    faults,
    instance_faults,
    interruption_faults,
    machine_faults,
    pauses,
    relay_faults,
    rounds,
)
from tests.drills.guard.earlier_sites import EarlierSite, export
from tests.drills.guard.faults import Fault
from tests.drills.guard.instance_faults import Series
from tests.drills.guard.instance_rounds import InstanceRound
from tests.drills.guard.instance_sites import InstanceSite
from tests.drills.guard.interruption_faults import Interruption
from tests.drills.guard.interruption_rounds import InterruptionRound
from tests.drills.guard.interruption_sites import InterruptedSite
from tests.drills.guard.layouts import TIDY, Layout
from tests.drills.guard.machine_faults import MachineFault, faults_of
from tests.drills.guard.machine_rounds import MachineRound
from tests.drills.guard.machine_sites import MachineSite
from tests.drills.guard.named_sites import SILENT_SERVERS, NamedSite
from tests.drills.guard.relay_faults import RelayFault
from tests.drills.guard.relay_rounds import RelayRound
from tests.drills.guard.sites import SERVERS, CrowdedSite, Site
from tests.support import catalogue
from tests.support.control_groups import ControlGroups, NoControlGroupsError
from tests.support.scenes.machine_setups import can_make_networks, leave_network
from tests.support.small_disk import keep_mounts_private


class _Sites[S: Site | MachineSite]:
    """A job's site, which is built again after a violation and for other servers."""

    def __init__(
        self,
        job: seeds.Job,
        make: Callable[[str, Path, Layout], S],
        *,
        draws: bool = True,
        are_clones: bool = False,
        draws_lax: bool = False,
    ) -> None:
        self._job = job
        self._make = make
        self._draws = draws and not os.environ.get(catalogue.VARIABLE)
        self._draw = functools.partial(Layout.of, are_clones=are_clones, draws_lax=draws_lax)
        self._site: S | None = None

    @contextlib.contextmanager
    def use(self, seed: int, fault: Fault | RelayFault | Series | Interruption | MachineFault) -> Iterator[S]:
        layout = TIDY
        if self._draws:
            layout = self._draw(seed, fault.flavor, SERVERS)
        try:
            if self._site is None or (self._site.flavor, self._site.layout) != (fault.flavor, layout):
                self._end()
                if self._draws:
                    print(f"a site for seed {seed}: {layout}", flush=True)
                self._site = self._make(fault.flavor, self._job.servers / "site", layout)
                self._site.build()
            yield self._site
        except Exception as error:
            self._end(keep_as=f"seed-{seed}")
            error.add_note(f"{fault}; {layout}; logs are in {self._job.logs / f'seed-{seed}'}")
            raise

    def _end(self, keep_as: str = "") -> None:
        site, self._site = self._site, None
        if site is not None:
            site.end()
            if keep_as:
                data = shutil.ignore_patterns("data")
                shutil.copytree(site.directory, self._job.logs / keep_as, ignore=data)
            shutil.rmtree(site.directory)


def _source_job(
    job: seeds.Job,
    given: argparse.Namespace,
    make: Callable[[str, Path, Layout], Site] = Site,
    times: Path | None = None,
) -> seeds.Perform:
    """Return the function that performs a seed. It appends each outage to the file `times`."""
    sites = _Sites(job, make, draws=not given.compare, draws_lax=True)

    def perform(seed: int) -> seeds.Result:
        fault = Fault.plain(seed, given.only) if given.only else Fault.of(seed)
        fault = replace(fault, flavor=given.flavor or fault.flavor)
        if given.names == "all-silent":
            fault = replace(fault, kills_both_guards=False)
        with sites.use(seed, fault) as site:
            outcome = rounds.perform(site, fault)
        if times is not None:
            with times.open("a") as file:
                file.write(f"{outcome.outage}\n")
        counts = Counter(
            failovers=int(outcome.has_failed_over),
            rewinds=int(outcome.was_rewound),
            guards_killed=int(bool(outcome.killed_after)),
        )
        counts.update(outcome.suspects)
        return seeds.Result(f"{fault}: {outcome}", is_violation=False, counts=counts)

    return perform


def _compare(given: argparse.Namespace) -> int:
    """Perform the seeds with another commit and with this tree, and print both sets of times."""
    statuses, lines = [], ["", "seconds from the fault to the first write through HAProxy:"]
    with tempfile.TemporaryDirectory() as directory:
        tree, times = export(given.compare, Path(directory)), Path(directory) / "times"
        makers = {given.compare: functools.partial(EarlierSite, tree=tree), "this tree": Site}
        for name, make in makers.items():
            print(f"{name}:", flush=True)
            times.write_text("")
            begin = functools.partial(_source_job, given=given, make=make, times=times)
            statuses.append(seeds.run(given, begin))
            if outages := sorted(map(float, times.read_text().split())):
                each = " ".join(f"{outage:.2f}" for outage in outages)
                lines.append(f"{name}: median {statistics.median(outages):.2f} of {each}")
    print("\n".join(lines))
    return max(statuses)


def _interruption_job(job: seeds.Job, given: argparse.Namespace) -> seeds.Perform:
    sites = _Sites(job, InterruptedSite)

    def perform(seed: int) -> seeds.Result:
        fault = Interruption.of(seed, kind=given.only, flavor=given.flavor)
        with sites.use(seed, fault) as site:
            played = InterruptionRound(site, fault)
            try:
                played.perform()
            except Exception as error:
                error.add_note(f"{played}\n")
                raise
        return seeds.Result(f"{fault}: {played}", is_violation=False, counts=Counter([fault.kind]))

    return perform


def _instance_job(job: seeds.Job, given: argparse.Namespace) -> seeds.Perform:
    sites = _Sites(job, InstanceSite, are_clones=True, draws_lax=True)

    def perform(seed: int) -> seeds.Result:
        series = Series.of(seed, kind=given.only, flavor=given.flavor)
        counts, outages = Counter[str](), []
        with sites.use(seed, series) as site:
            for number, fault in enumerate(series.faults, 1):
                played = InstanceRound(site, fault)
                try:
                    played.perform()
                except Exception as error:
                    error.add_note(f"in round {number}")
                    raise
                counts.update(played.counts)
                outages.append(f"{played.outage:.1f}")
        text = f"{series}: a primary after {', '.join(outages)} s"
        return seeds.Result(text, is_violation=False, counts=counts)

    return perform


def _relay_job(job: seeds.Job, given: argparse.Namespace, table: pauses.Table) -> seeds.Perform:
    keep_mounts_private()
    sites = _Sites(job, CrowdedSite)

    def perform(seed: int) -> seeds.Result:
        fault = RelayFault.of(seed, kind=given.only, role=given.role, flavor=given.flavor)
        played = None
        try:
            with sites.use(seed, fault) as site:
                played = RelayRound(site, fault)
                played.perform()
        except Exception as error:
            if played is not None:
                error.add_note(played.timeline())
            raise
        finally:
            if played is not None and played.felt is not None:
                table.add(fault, played.felt)
        return seeds.Result(f"{fault}: {played.felt}", is_violation=False)

    return perform


def _machine_job(job: seeds.Job, given: argparse.Namespace, groups: ControlGroups) -> seeds.Perform:
    keep_mounts_private()
    leave_network()
    cores = sorted(os.sched_getaffinity(0))
    make = functools.partial(MachineSite, groups=groups, busy_core=cores[job.number % len(cores)])
    sites = _Sites(job, make, draws=False)

    def play(site: MachineSite, fault: MachineFault, *, hits_primary: bool) -> str:
        played = MachineRound(site, fault, hits_primary=hits_primary, is_timed=not given.untimed)
        place = "" if hits_primary else "then at the candidate: "
        try:
            played.perform()
        except Exception as error:
            error.add_note(f"{place}{played}")
            raise
        return f"{place}{played}"

    def perform(seed: int) -> seeds.Result:
        texts, counts = [], Counter[str]()
        for fault in faults_of(seed, kind=given.only, flavor=given.flavor, load=given.load):
            with sites.use(seed, fault) as site:
                texts.append(f"{fault}: {play(site, fault, hits_primary=True)}")
                if fault.hits_candidate_too:
                    texts.append(play(site, replace(fault, load=None), hits_primary=False))
            counts.update([fault.kind, *([str(fault.load)] if fault.load else [])])
        return seeds.Result("; ".join(texts), is_violation=False, counts=counts)

    return perform


def _run_machines(parser: argparse.ArgumentParser, given: argparse.Namespace) -> int:
    if not (can_make_networks() and shutil.which("mkfs.ext4") and shutil.which("fsfreeze")):
        parser.error("--machines needs root, `ip`, `mkfs.ext4` and `fsfreeze`")
    if (given.only, given.load) == (machine_faults.LOAD_ALONE, machine_faults.NO_LOAD):
        parser.error("--only load needs a load")
    try:
        groups = ControlGroups()
    except NoControlGroupsError as error:
        parser.error(f"--machines {error}")
    print(f"cgroup v{1 + groups.is_v2}; not imitated: {groups.not_imitated}", flush=True)
    environment.fetch("strace")
    given.chosen.sort(key=lambda seed: MachineFault.of(seed, flavor=given.flavor).flavor)  # fewer sites to build
    with groups:
        return seeds.run(given, lambda job: _machine_job(job, given, groups))


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--instances", action="store_true", help="five faults of servers in a row")
    mode.add_argument("--relay", action="store_true", help="faults of nodes, not of the source")
    mode.add_argument("--interruptions", action="store_true", help="the source must go on")
    mode.add_argument("--machines", action="store_true", help="faults of the machines of `setup`")
    mode.add_argument("--compare", metavar="COMMIT", help="also run the seeds with that kingbus")
    mode.add_argument("--names", choices=SILENT_SERVERS, help="host names, with such name servers")
    parser.add_argument("--only", metavar="FAULT", help="this fault, and no other beside it")
    parser.add_argument("--role", choices=relay_faults.ROLES, help="with --relay: whom it hits")
    parser.add_argument("--flavor", choices=relay_faults.FLAVORS, help="only these servers")
    loads = (*machine_faults.LOADS, machine_faults.NO_LOAD)
    parser.add_argument("--load", choices=loads, metavar="LOAD", help=f"with --machines: {', '.join(loads)}")
    untimed_option.add(parser)
    given = seeds.parse(parser, words, count=10)
    kinds = (relay_faults if given.relay else instance_faults if given.instances else faults).KINDS
    if given.machines:
        kinds = machine_faults.ALL_KINDS
    if given.interruptions:
        kinds = interruption_faults.KINDS
        if not (shutil.which("nft") and shutil.which("ss")):
            parser.error("--interruptions needs `nft` and `ss`: install nftables and iproute2")
    if given.only not in {None, *kinds}:
        parser.error(f"--only must be one of {', '.join(kinds)}")
    if given.role and not given.relay:
        parser.error("--role needs --relay")
    if (given.load or given.untimed) and not given.machines:
        parser.error("--load and --untimed need --machines")
    environment.fetch("modern", "mariadb", "haproxy")
    if given.machines:
        return _run_machines(parser, given)
    if given.compare:
        return _compare(given)
    if given.interruptions:
        return seeds.run(given, lambda job: _interruption_job(job, given))
    if given.instances:
        return seeds.run(given, lambda job: _instance_job(job, given))
    if given.names:
        make = functools.partial(NamedSite, names=given.names)
        return seeds.run(given, lambda job: _source_job(job, given, make))
    if not given.relay:
        return seeds.run(given, lambda job: _source_job(job, given))
    environment.fetch("strace")
    with tempfile.NamedTemporaryFile() as file:
        table = pauses.Table(Path(file.name))
        status = seeds.run(given, lambda job: _relay_job(job, given, table))
        print(f"\n{table}")
    return status
