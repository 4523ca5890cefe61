"""Run the chart and the manifest on real kubelets, and Compose on a real engine; a line for each scene.

    scripts/drill kubernetes                        all scenes
    scripts/drill kubernetes --only drain           that one, after the installation that it needs
    scripts/drill kubernetes --hold                 boot the hosts, print their directory, and wait for Ctrl-C
    scripts/drill kubernetes --on DIR --only drain  use those hosts, with the tree's package laid over their image

The drill needs root, debootstrap, Java with Maven, and control groups of version 1. Where the kernel refuses, it prints
"skipped" with the reason, and its exit status is 77. Docker comes from Debian, and Python, Kubernetes and Helm from
conda-forge. Five hosts in three zones, and one with Docker, are namespaces in a network without a route out. They
change no file or setting of this machine, and pull no image: a minimal Debian stands in for the Dockerfile's base.
Volumes are local, and no network plugin enforces a NetworkPolicy. The kubelets update mounted files every 2 s.

In the scenes of the chart, an application writes to a stand-in for a managed primary without GTIDs. Debezium,
python-mysql-replication and a MySQL replica take a snapshot through the relay's Service, and follow it. After each
scene they must have the primary's rows, with each change once, and the status must be OK. A scene's line gives the
longest time for which a reader lacked a row and got none. That may be over 10 s only at a dead host, in a disaster,
and while Helm and the kubelets bring a new address of the primary to the pods.

The installation is a Secret and one `helm install`. The scenes add a user, make blue/green switches, rotate passwords,
roll out with a member down and with a bad image, scale, drain a host and lose one. The commands for a lost majority and
for a restore are taken from docs/operating/kubernetes-repairs.md.

The scenes of the manifest have the same readers, and a primary with GTIDs. A cluster of the last release's
manifest is upgraded in place. In `guard` and `compose`, a primary with semi-sync is killed. A guard in the chart's pods
or under Compose must replace it without losing a confirmed row, in Compose while its own node is stopped.

After a violation, the next scene gets a new installation, and the logs are kept: `drill.log` has each command with its
output, and each installation's folder has the logs of its pods, servers and readers.
"""

import argparse
import os
import shutil
import signal
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from scripts.fetching.steps import FetchError
from scripts.runner import environment
from scripts.runner.summary import conclude
from tests.drills.cdc.consumers import COMMANDS
from tests.drills.clients.toolchains import UnreachableError
from tests.drills.kubernetes import grounds, hosts, plays
from tests.drills.site.debian import base_root
from tests.drills.site.holding import say
from tests.drills.site.software import dependency_wheels, pinned_wheels
from tests.drills.upgrade.releases import released_file
from tests.support.installations import MYSQL_84

SKIPPED = 77


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    parser.add_argument("--only", action="append", choices=plays.NAMES, metavar="SCENE", help="one of %(choices)s")
    parser.add_argument("--name-seconds", type=int, default=5, metavar="N", help="cache names so long; kubeadm has 30")
    how = parser.add_mutually_exclusive_group()
    how.add_argument("--hold", action="store_true", help="play no scene, and keep the hosts up")
    how.add_argument("--on", type=Path, metavar="DIR", help="use the hosts of a run with --hold")
    how.add_argument("--probe", action="store_true", help="only say whether the drill would be skipped")
    given = parser.parse_args(words)
    if given.catalogue:
        parser.error("this drill configures its servers as a provider would, without --catalogue")
    if refusal := hosts.find_refusal():
        say(f"skipped: {refusal}")
        return SKIPPED
    if given.probe:
        return 0
    names = [each for each in plays.NAMES if each in (given.only or plays.NAMES)]
    environment.fetch(MYSQL_84, "docker", "kubernetes", "helm", "rclone")
    try:
        base_root()
        dependency_wheels()
        if _needs_earlier_image(names):  # Later, no registry can be reached.
            pinned_wheels(released_file(grounds.EARLIER, "conf/constraints.txt"))
        COMMANDS["debezium"]()
    except (FetchError, UnreachableError) as error:
        parser.exit(2, f"{error}\n")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the control groups are removed
    os.umask(0o022)  # The image's user must be able to read the files that the drill copies.
    if given.on is None:
        return _play_on_new_hosts(names, is_held=given.hold, name_seconds=given.name_seconds)
    directory = given.on.resolve()
    holder = grounds.find_holder(directory)
    if holder is None:
        parser.error(f"no run with --hold keeps hosts in {directory}")
    with grounds.borrowed_ground(directory, holder) as ground:
        return conclude(len(names), "scene", plays.play(ground, names))


def _needs_earlier_image(names: Sequence[str]) -> bool:
    return any("manifest" in each for each in names)


def _play_on_new_hosts(names: Sequence[str], *, is_held: bool, name_seconds: int) -> int:
    directory, began = Path(tempfile.mkdtemp(prefix="kingbus-kubernetes-")), time.monotonic()
    needed = {"has_cluster": is_held or names != ["compose"], "has_earlier": _needs_earlier_image(names)}
    violations = None
    try:
        with grounds.own_ground(directory, **needed, name_seconds=name_seconds) as ground:
            say(f"the hosts are up in {directory}: {time.monotonic() - began:.0f} s")
            if is_held:
                with suppress(KeyboardInterrupt):
                    signal.pause()
            violations = 0 if is_held else plays.play(ground, names)
    finally:
        # Images and volumes take gigabytes.
        for disk in [directory] if violations == 0 else [*directory.glob("*/lib"), directory / "blank"]:
            shutil.rmtree(disk, ignore_errors=True)
        if violations != 0:
            say(f"logs are in {directory}")
    return 0 if is_held else conclude(len(names), "scene", violations)
