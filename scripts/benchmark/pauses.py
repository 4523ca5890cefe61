"""Measures the pauses of failovers, the idle site and the cost of proxies, for versions of kingbus side by side.

`scripts/bench peers --help` describes the method.
"""

import os
import random
import signal
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from scripts.benchmark import idle, proxy_costs
from scripts.benchmark.guarded_site import GuardedSite
from scripts.benchmark.orders import Commit, Writer
from scripts.benchmark.peer_table import PeerTable
from scripts.benchmark.runs import in_turn, say, settle
from tests.support.processes import Program
from tests.support.scenes.machine_setups import MachineScene
from tests.support.scenes.setups import SetupScene, address_of
from tests.support.servers import ADMIN_USER, MySQLServer
from tests.support.waiting import wait_for

SCENES = ("idle", "kill", "freeze", "power-cut", "hang", "switchover", "large")
"""In the order in which they run: large files would slow down the other scenes."""
IDLE, KILL, FREEZE, POWER_CUT, HANG, SWITCHOVER, LARGE = SCENES
MACHINE_SCENES = (POWER_CUT, HANG)
"""They hit the machine that has the primary, the leader and a guard."""
_MACHINE_GOAL = 1.3
_PAUSE = "s without commits"
_COMMITS_BEFORE_FAULT = 20


class Comparison:
    """Has a site for each version, which serves all rounds unless one fails.

    The sites are built and repaired at the same time, but each fails over while the others rest.
    """

    def __init__(
        self,
        table: PeerTable,
        programs: Mapping[str, Program],
        flavor: str,
        directory: Path,
        *,
        on_machines: bool = False,
    ) -> None:
        self.failures: list[str] = []
        self._make_scene = MachineScene if on_machines else SetupScene
        self._table = table
        self._programs = programs
        self._flavor = flavor
        self._directory = directory
        self._sites: dict[str, GuardedSite] = {}
        self._step = ""

    def close(self) -> None:
        for site in self._sites.values():
            site.end()

    def measure_idle(self, seconds: int) -> None:
        """Measure the CPU time of the sites, first without HAProxy and then with it."""
        self._begin(IDLE)
        self._at_each(lambda site: site.run_proxies(0))
        self._add_idle("idle", seconds)
        self._at_each(lambda site: site.run_proxies(1))
        self._add_idle("idle with HAProxy", seconds)

    def measure_proxies(self, number: int, *, most: int, idle_seconds: int, seconds: int) -> None:
        """Measure one round with no HAProxy, with one, and with `most`."""
        self._begin(f"proxies, round {number + 1}")
        sites = list(self._sites.values())
        with self._noting_failure(*sites):
            proxy_costs.measure_round(self._table, sites, number, most=most, idle_seconds=idle_seconds, seconds=seconds)

    def measure_round(self, scene: str, number: int, *, binlog_bytes: int) -> None:
        """Fail over each site once, and repair it."""
        self._begin(f"{scene}, round {number + 1}")
        self._at_each(lambda site: site.run_proxies(1))
        if scene == LARGE:
            self._at_each(lambda site: site.fill_binlog(binlog_bytes))
        if scene in MACHINE_SCENES:
            self._at_each(lambda site: site.move_leader([site.machine_of(site.primary)]))
        settle()
        # The fault must not always fall on the same moment of the polls, which come each second.
        delay = random.random()
        for name in in_turn(list(self._programs), number):
            if site := self._sites.get(name):
                with self._noting_failure(site):
                    figures = _fail_over(site, scene, delay)
                    if scene in MACHINE_SCENES and (frozen := self._table.median(name, f"{FREEZE}: {_PAUSE}")):
                        figures[f"pause / that of a freeze (goal: {_MACHINE_GOAL})"] = figures[_PAUSE] / frozen
                    for row, value in figures.items():
                        self._table.add(name, f"{scene}: {row}", value, turn=number)
        self._at_each(GuardedSite.repair)

    def _begin(self, step: str) -> None:
        """Start the sites that are missing."""
        self._step = f"{self._flavor}: {step}"
        say(f"peers: {time.strftime('%T')} {self._step}")
        missing = [name for name in self._programs if name not in self._sites]
        for name in missing:
            directory = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=self._directory))
            self._sites[name] = GuardedSite(name, self._programs[name], self._flavor, directory, self._make_scene)
        self._at_each(lambda site: site.start() if site.name in missing else None)

    def _add_idle(self, title: str, seconds: int) -> None:
        pids = {name: site.pids() for name, site in self._sites.items()}
        idle.measure_sites(self._table, title, pids, seconds=seconds)

    def _at_each(self, work: Callable[[GuardedSite], None]) -> None:
        with ThreadPoolExecutor() as pool:
            for site, job in [(site, pool.submit(work, site)) for site in self._sites.values()]:
                with self._noting_failure(site):
                    job.result()

    @contextmanager
    def _noting_failure(self, *sites: GuardedSite) -> Iterator[None]:
        """Report an error and end the sites, so that the next round starts new ones."""
        try:
            yield
        except Exception as error:  # noqa: BLE001
            self.failures.append(f"{self._step}: {' or '.join(site.name for site in sites)}: {error}")
            say(f"peers: FAILED: {self.failures[-1]}\n{traceback.format_exc()}")
            for site in sites:
                say(site.logs())
                self._sites.pop(site.name).end()


def _fail_over(site: GuardedSite, scene: str, delay: float) -> dict[str, float]:
    """Replace the primary under writes, check the data, and return the figures by their rows."""
    old = site.primary
    direct = [Writer(server, site.row_ids) for server in site.servers]
    proxied = Writer(old, site.row_ids, proxy_port=site.proxies.ports[0])
    with ExitStack() as stack:
        for writer in (*direct, proxied):
            stack.enter_context(writer)
        wait_for(
            lambda: min(len(direct[0].commits), len(proxied.commits)) >= _COMMITS_BEFORE_FAULT,
            what="commits at the primary and through HAProxy",
        )
        site.wait_until_ready()
        time.sleep(delay)
        sizes = {each: each.binlog_position()[1] for each in site.servers[1:]}
        read = {each: _bytes_read(each) for each in sizes}
        began = time.monotonic()
        if scene == SWITCHOVER:
            site.run("source", "failover", "--to", address_of(site.candidate), "--as", ADMIN_USER)
        elif scene in MACHINE_SCENES:
            machine = site.machine_of(old)
            stack.callback(direct[0].abandon)
            stack.callback(proxied.abandon)
            if scene == POWER_CUT:
                machine.cut_power()
            else:
                stack.callback(machine.cut_power)
                machine.hang()
        else:
            stack.callback(old.kill9)  # a frozen server would hold its writer for ever
            os.kill(old.pid, signal.SIGSTOP if scene == FREEZE else signal.SIGKILL)
        wait_for(lambda: any(each.commits for each in direct[1:]), what="a new primary", seconds=120)
        read = {each: _bytes_read(each) - before for each, before in read.items()}
        wait_for(lambda: proxied.commits[-1].port != old.port, what="HAProxy to follow")

    commits = [commit for writer in (*direct, proxied) for commit in writer.commits]
    promoted = {each.port for each in commits} - {old.port}
    assert len(promoted) == 1, "both replicas accepted writes"
    site.commits += commits
    site.note_promotion(*promoted)
    if scene == SWITCHOVER:
        began = max(each.at for each in commits if each.port == old.port)
    figures = {
        _PAUSE: _first_elsewhere(commits, old) - began,
        "s through HAProxy": _first_elsewhere(proxied.commits, old) - began,
    }
    if scene == LARGE:
        figures["the candidate's file, MB"] = sizes[site.primary] / 1e6
        figures["the candidate read, MB"] = read[site.primary] / 1e6
    return figures


def _first_elsewhere(commits: Sequence[Commit], old: MySQLServer) -> float:
    return min(each.at for each in commits if each.port != old.port)


def _bytes_read(server: MySQLServer) -> int:
    """Return what the server has read from files so far, whether they were cached or not."""
    lines = Path(f"/proc/{server.pid}/io").read_text().splitlines()
    return int(dict(line.split(": ") for line in lines)["rchar"])
