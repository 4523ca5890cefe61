"""Upgrade a cluster of each released main, member by member, under writes.

    scripts/drill upgrade                                      from every release
    scripts/drill upgrade 0418f72cb                            from this commit
    scripts/drill upgrade --only features --only positions     without the part that needs root
    scripts/drill upgrade --only guarded --flavor mariadb

pip installs the release from this repository's history, so a shallow clone is not enough.

features: The source uses semi-sync. Every feature must work under an old leader, under an upgraded one, and afterwards.
A member also goes back to the release before the last one is upgraded. Then the keys of the routes' and the `--json`
answers are compared with the release's, and HEAD is installed over the release. In the end no confirmed commit may be
lost, the replicas must equal the source, and all members must have the same state and files.

positions: The release relays a source without GTIDs to three connectors, which store a file and a position. One keeps
running, and loses its node at each upgrade. Two stop before the upgrade. One of them resumes after it, and the other
after the source has then changed to a former replica. Each must have the source's rows, once and in order.

connectors (needs Java): Debezium and python-mysql-replication take snapshots through the release, once
with GTIDs and once without. Then the primary changes. Of each kind, one connector stops before that, one after it, and
one never. All go on with their own offsets after the upgrade, after a restart of all members and connectors, and after
a further change of primary. Each time, the changes that they have delivered must add up to the primary's tables.

files: The release takes its source, listeners and users from files, with `apply-changes`. Two members are upgraded.
Under a leader of each version, and after the last upgrade, keys and password files change, and a listed node joins.

guarded: The site of `scripts/drill guard` runs the release's nodes, guards and `haproxy.cfg`, with the privileges that
its manual grants. They are replaced in that order. No step may pause writes through HAProxy for more than 5 s, or cause
a failover. Between the steps the source is killed, and the guards must replace and rejoin it with no confirmed commit
lost. Then `events` and `status` are read with the old and the new command, at a member of each version. Before
`haproxy.cfg`, the drill runs the doctor's statements. The recorded roles, `--no-promote`, marks, maintenance,
priorities and approvals must last: no guard may log in at an unapproved address, and the suspect server must be passed
over until it is verified, and then be promoted for its priority.

`scripts/drill site` upgrades a site that was built from a folder, in the course of its year.
"""

import argparse
import functools
import shutil
import tempfile
import traceback
from collections.abc import Callable, Sequence
from pathlib import Path

from scripts.runner import environment
from scripts.runner.summary import conclude
from tests.drills.cdc.consumers import COMMANDS
from tests.drills.clients.toolchains import UnreachableError
from tests.drills.guard.relay_faults import FLAVORS
from tests.drills.primary.lives import DEBEZIUM
from tests.drills.upgrade.connectors import ConnectorUpgrade
from tests.drills.upgrade.features import FEATURES
from tests.drills.upgrade.files import FileUpgrade
from tests.drills.upgrade.guarded import GuardedUpgrade
from tests.drills.upgrade.positions import PositionUpgrade
from tests.drills.upgrade.releases import RELEASES
from tests.drills.upgrade.rolling import Upgrade
from tests.support import processes
from tests.support.installations import MYSQL_84
from tests.support.world import World

_PARTS = ("features", "positions", "connectors", "files", "guarded")
_say = functools.partial(print, flush=True)


def _in_own_world(make: Callable[[World], Upgrade | PositionUpgrade | ConnectorUpgrade | FileUpgrade]) -> int:
    """Run one upgrade, and return the number of violations."""
    with tempfile.TemporaryDirectory(prefix="kingbus-upgrade-") as directory:
        world = World(directory=Path(directory), started=[])
        try:
            upgrade = make(world)
            upgrade.run()
        except Exception:  # noqa: BLE001 - the other releases are still tried
            traceback.print_exc()
            world.show_logs()
            return 1
        finally:
            world.end()
    return len(upgrade.violations)


def _features(commit: str, names: Sequence[str]) -> int:
    return _in_own_world(lambda world: Upgrade(world, commit, names, _say))


def _positions(commit: str) -> int:
    return _in_own_world(lambda world: PositionUpgrade(world, commit, _say))


def _connectors(commit: str, *, has_gtids: bool) -> int:
    return _in_own_world(lambda world: ConnectorUpgrade(world, commit, _say, has_gtids=has_gtids))


def _files(commit: str) -> int:
    return _in_own_world(lambda world: FileUpgrade(world, commit, _say))


def _guarded(commit: str, flavor: str) -> int:
    """Return the number of violations. If there are any, the logs are kept."""
    environment.fetch("haproxy")
    directory = Path(tempfile.mkdtemp(prefix="kingbus-upgrade-"))
    try:
        violations = GuardedUpgrade(commit, flavor, directory, _say).run()
    except Exception:  # noqa: BLE001 - the other releases are still tried
        traceback.print_exc()
        violations = 1
    if violations:
        _say(f"logs are in {directory / 'site'}")
    for each in [*directory.glob("site/*/data")] if violations else [directory]:
        shutil.rmtree(each)
    return violations


def main(parser: argparse.ArgumentParser, words: Sequence[str]) -> int:
    """Run the drill once from each commit."""
    parser.add_argument("commits", nargs="*", metavar="COMMIT", default=RELEASES, help=", ".join(RELEASES))
    parser.add_argument("--only", choices=_PARTS, action="append", help="run only this part; can be repeated")
    parser.add_argument("--flavor", choices=FLAVORS, default="mysql", help="of the guarded servers")
    parser.add_argument(
        "--feature", choices=FEATURES, action="append", metavar="NAME", help="try only this feature; can be repeated"
    )
    given = parser.parse_args(words)
    asked = given.only or _PARTS
    commits = {part: given.commits if part in asked else [] for part in _PARTS}
    if commits["connectors"]:
        environment.fetch(MYSQL_84)
        try:
            COMMANDS[DEBEZIUM]()
        except UnreachableError as error:
            parser.error(f"Debezium cannot be built: {error}. Name the other parts with --only")
    environment.fetch("modern", "mariadb")
    processes.fork_kingbus()
    violations = [_features(each, given.feature or [*FEATURES]) for each in commits["features"]]
    violations += [_positions(each) for each in commits["positions"]]
    violations += [_connectors(each, has_gtids=gtids) for each in commits["connectors"] for gtids in (False, True)]
    violations += [_files(each) for each in commits["files"]]
    violations += [_guarded(each, given.flavor) for each in commits["guarded"]]
    return conclude(len(violations), "upgrade", sum(violations))
