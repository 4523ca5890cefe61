"""Follow the manual on machines with systemd, from the installation to the removal.

    scripts/drill site                    on MariaDB and on MySQL: all forms, with a first day on three and six machines
    scripts/drill site --flavor mariadb --machines 3      only that first day
    scripts/drill site --year --cool-down 20s             only the year, without ten minutes' wait after its failover
    scripts/drill site --emergencies      only the emergencies and patch day
    scripts/drill site --until apply      stop after that step
    scripts/drill site --hold             keep the machines after the last or a failed step, to swap code and go on

The drill needs root, debootstrap, micromamba and systemd-nspawn (Debian's package systemd-container). The machines are
containers in namespaces of the drill's own, and reach no other network. Their root directory is Debian with its MariaDB
and HAProxy, and with Python from conda-forge. The first run builds it, and keeps it in the cache. MySQL 8.4 comes from
the cache too. kingbus is installed from the wheel of this tree.

The commands are taken from the pages in docs/operating, with the site's addresses and passwords. The site begins with a
source and two direct replicas, which have default settings. The drill runs `setup prepare`, changes the servers as that
asks, runs `setup install` and `setup apply`, and starts HAProxy on a further machine, which is the application's. It
then cuts the source's power. With three machines, that takes the leader and a guard too. The drill boots that machine
again, reboots the new source as planned, replaces the leader, rebuilds a replica, verifies the replicas, and takes
kingbus out. At last it restarts every server, to show that none still needs kingbus.

Each machine's own name is 127.0.1.1, as on Debian. The operator pastes the
printed commands, and types the password. `doctor` must have nothing to add after the set-up, and after the rejoin.

The year begins with the same set-up by the last release, and its operator has only ssh and sudo. The site is
upgraded, with installations that are refused, killed and run at the same time. The primary's machine dies and is
replaced by a blank one with a new IP address, which is the primary for a while. A machine is added, the secrets are
changed, the folder is lost, and all of the first machines are retired. At last the new primary dies. The operator
pastes the commands that `setup update` prints. After each task the status must be OK and a failover ready. Outside a
promotion, an error or a stall above 2 s is a violation. A table at the end counts the operator's work.

The operator reloads HAProxy only for new secrets, when the status warns of the proxy, or when `apply` would wait for
it. Such a request is a violation if it names a server, or if fewer than two of the file's nodes have left. A
reload may cut each session once.

The emergencies begin with this tree's set-up, and their operator has only ssh and sudo too. A wrong DELETE is undone.
The primary's machine dies and is replaced, and then two machines with the primary. A damaged log is repaired. All
nodes lose their data and are restored from the archive. After a patch day, the primary dies once more. The year's
limits apply, except while the relay has no majority.

An application writes during every step. Its pool keeps a session for 30 minutes, even at a read-only server.
After each step, the whole pool must be at the primary, every server that is in use must have every row that was
confirmed to the application, and the checksums of the tables must be equal. The step's line gives the application's
longest stall and its errors. During the set-up, an error or a stall above 2 s is a violation, except while the source
restarts as `prepare` has asked. The drill goes on after such a violation. It ends when a command fails, or does not
print what the manual says. After a violation the logs are kept: `drill.log` has each command with its output, and each
machine has its journal.

A power cut disconnects a machine and kills its processes. It does not lose writes that were not synced, because all
machines share one kernel. At the source, it may stall writes for up to 25 s.
"""

import argparse
import itertools
import os
import shutil
import signal
import tempfile
import time
import traceback
from collections.abc import Sequence
from dataclasses import astuple, fields
from pathlib import Path

from scripts.fetching.steps import FetchError
from scripts.runner import environment
from scripts.runner.summary import conclude
from tests.drills.site import drills, machines, software, year
from tests.drills.site.databases import FLAVORS
from tests.drills.site.holding import hold, say
from tests.drills.site.sites import SIZES, Effort, Form, Site
from tests.support import installations


def _follow_manual(site: Site, *, until: str | None, is_held: bool) -> bool:
    """Take the steps until one fails, and return whether there was no violation."""
    efforts: dict[str, Effort] = {}
    try:
        has_passed = _take_steps(site, "", until, efforts)
        while is_held and (first := hold(site)):
            has_passed &= _take_steps(site, first, until, efforts)
        return has_passed
    finally:
        site.end()


def _take_steps(site: Site, first: str, until: str | None, efforts: dict[str, Effort]) -> bool:
    has_passed, steps = True, drills.list_steps(site.form)
    for name in itertools.dropwhile(lambda each: first not in {"", each}, steps):
        title, began = f"{site.name}: {name}", time.monotonic()
        try:
            impact = drills.perform(site, steps[name])
        except Exception:  # noqa: BLE001 - the other sites are still tried
            say(f"{title}: VIOLATION\n{traceback.format_exc()}")
            return False
        say(f"{title}: {time.monotonic() - began:.0f} s, {impact}")
        if steps[name] in year.STEPS and site.effort.commands:
            efforts[name] = site.effort
        for violation in filter(None, (*site.violations, drills.find_disturbance(steps[name], impact))):
            say(f"{title}: VIOLATION: {violation}")
            has_passed = False
        if name == until:
            break
    say(f"{site.name}: all servers have the {len(site.writers.commits)} confirmed rows")
    if efforts:
        say(f"{'task':24}", *(f"{each.name.replace('my_', 'my.').replace('_', ' '):>16}" for each in fields(Effort)))
    for name, effort in efforts.items():
        say(f"{name:24}", *(f"{count:16}" for count in astuple(effort)))
    return has_passed


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    steps = dict.fromkeys(name for form in Form for name in drills.list_steps(form))
    parser.add_argument("--flavor", choices=FLAVORS, help="of the servers; by default both")
    parser.add_argument("--machines", type=int, choices=SIZES, action="append", help="play the first day on so many")
    parser.add_argument("--year", action="store_true", help="play the year")
    parser.add_argument("--emergencies", action="store_true", help="play the emergencies and patch day")
    parser.add_argument("--cool-down", default="", metavar="TIME", help="give the guards this, except on a first day")
    parser.add_argument("--until", choices=steps, metavar="STEP", help="one of %(choices)s")
    parser.add_argument("--hold", action="store_true", help="ask what to do before the machines end")
    given = parser.parse_args(words)
    if given.catalogue:
        parser.error("this drill configures its servers as the manual says, without --catalogue")
    if os.geteuid() != 0 or not shutil.which("systemd-nspawn"):
        parser.error("this drill needs root, and systemd-nspawn from the package systemd-container")
    flavors = [given.flavor] if given.flavor else list(FLAVORS)
    is_all = not (given.year or given.emergencies or given.machines)
    has_year = given.year or is_all
    stories = [(3, Form.YEAR)] * has_year + [(3, Form.EMERGENCIES)] * (given.emergencies or is_all)
    stories += [(size, Form.DAY) for size in (SIZES if is_all else given.machines or ())]
    sites = list(itertools.product(flavors, stories))
    if "mysql" in flavors:
        environment.fetch(installations.MYSQL_84)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machines are removed

    violations = 0
    with tempfile.TemporaryDirectory(prefix="kingbus-wheels-") as scratch:
        wheels = Path(scratch) / "wheels"
        try:
            root = software.machine_root()
            software.build_wheels(wheels)
            if has_year:
                software.add_released_wheel(wheels)
        except FetchError as error:
            parser.exit(2, f"{error}\n")
        machines.enter_own_namespaces()
        for flavor, (size, form) in sites:
            directory = Path(tempfile.mkdtemp(prefix=f"kingbus-site-{flavor}-{form}-{size}-"))
            cool_down = "" if form is Form.DAY else given.cool_down
            site = Site(flavor, size, root=root, wheels=wheels, directory=directory, form=form, cool_down=cool_down)
            if _follow_manual(site, until=given.until, is_held=given.hold):
                shutil.rmtree(directory)
            else:
                violations += 1
                say(f"logs are in {directory}")
    return conclude(len(sites), "site", violations)
