"""One upgrade from a released main to this tree; `scripts/drill upgrade --help` has the method."""

import json
import subprocess
from collections.abc import Callable, Collection

from tests.drills.upgrade.answers import Answers
from tests.drills.upgrade.features import FEATURES
from tests.drills.upgrade.keys import lost
from tests.drills.upgrade.releases import Installed
from tests.drills.upgrade.sites import MARIA, Site, is_in_maintenance, lead
from tests.support.cluster import LISTENER_PASSWORD, LISTENER_USER, KingbusCluster, KingbusNode
from tests.support.processes import THIS_TREE, Program
from tests.support.raw_reader import RawReader
from tests.support.scenes.member_tls import restart
from tests.support.scenes.replicas import assert_equal
from tests.support.scenes.semi_sync import held
from tests.support.waiting import wait_for
from tests.support.world import World

_DROPPED_KEYS = {"GET /live": {".away", ".left_out", ".sources[].current_gtid", ".sources[].tls", ".warnings"}}
"""The keys whose removal the changelog names."""


def wait_for_check(run: Callable[..., subprocess.CompletedProcess[str]]) -> None:
    """Wait until `upgrade-check` says that any member can be stopped."""

    def check() -> bool:
        done = run("cluster", "upgrade-check")
        assert done.returncode == 0, done.stdout + done.stderr
        return True

    wait_for(check, what="upgrade-check", seconds=60, every=0.5, tolerate=(AssertionError,))


def upgrade_member(
    cluster: KingbusCluster,
    node: KingbusNode,
    program: Program,
    *,
    run: Callable[..., subprocess.CompletedProcess[str]],
    released: str,
) -> str:
    """Restart a member with the program, and return its new version once the leader knows it."""
    wait_for_check(run)
    restart(node, program)
    version = str(node.status()["version"])
    assert version != released, f"the upgraded member still shows {version}"
    wait_for(
        lambda: (cluster.member(node.name) or {}).get("version") == version,
        what=f"the leader to know the version of {node.name}",
    )
    return version


class Upgrade:
    """`violations` lists those after which it could go on; the others are raised."""

    def __init__(self, world: World, commit: str, features: Collection[str], say: Callable[[str], None]) -> None:
        self.violations: list[str] = []
        self._features = {name: each for name, each in FEATURES.items() if name in features}
        self._say = say
        self._installed = Installed(commit, world.directory / "installed")
        self._released = self._installed.version()
        say(f"{commit} is installed from git, as {self._released}")
        self._site = Site(world, self._installed.program)

    def run(self) -> None:
        site, installed = self._site, self._installed
        first, second, third = site.cluster
        commands = installed.json_commands()
        with site.application:
            before = Answers(
                site,
                installed.program,
                lambda *words: installed.run(*words, environment=site.environment()),
                commands,
                "before",
            )
            before.collect()
            self._begin_maintenance()
            self._upgrade(first, THIS_TREE)
            self._try_features(leader=third, when="one member upgraded, the leader not")
            self._upgrade(second, THIS_TREE)
            self._try_features(leader=second, when="the leader upgraded, one member not")
            self._go_back(second, leader=first)
            self._upgrade(second, THIS_TREE)
            self._upgrade(third, THIS_TREE)
            self._try_features(leader=second, when="all upgraded")
            after = Answers(site, THIS_TREE, site.run, commands, "after")
            after.collect()
            self._compare(before, after)
            self._install_over_it(third)
            self._check_maintenance()
        self._check_data()

    def _violated(self, text: str) -> None:
        self.violations.append(text)
        self._say(f"VIOLATION: {text}")

    def _begin_maintenance(self) -> None:
        """Let the release record a maintenance, in the channel where no feature needs a guard."""
        words = "source", "maintenance", "on", "--for=24h", f"--channel={MARIA}"
        self._installed.run(*words, environment=self._site.environment()).check_returncode()

    def _check_maintenance(self) -> None:
        if all(is_in_maintenance(node, MARIA) for node in self._site.cluster):
            self._say("the maintenance that the release has begun is still on")
        else:
            self._violated("the upgrade has ended the maintenance")

    def _upgrade(self, node: KingbusNode, program: Program) -> None:
        site = self._site
        version = upgrade_member(site.cluster, node, program, run=site.run, released=self._released)
        site.application.wait_for_more()
        site.wait_equal()
        self._say(f"{node.name} runs {version}")

    def _go_back(self, node: KingbusNode, *, leader: KingbusNode) -> None:
        """Start the release again on a directory that this tree has written."""
        site = self._site
        lead(site.cluster, leader)
        wait_for_check(site.run)
        restart(node, self._installed.program)
        lead(site.cluster, node)
        site.application.wait_for_more()
        site.wait_equal()
        self._say(f"{node.name} has gone back to {node.status()['version']}, and leads")

    def _try_features(self, *, leader: KingbusNode, when: str) -> None:
        site = self._site
        self._say(f"{when}:")
        for name, feature in self._features.items():
            lead(site.cluster, leader)
            site.settle()
            self._say(f"  works    {name}: {feature(site)}")
            site.wait_equal()

    def _compare(self, before: Answers, after: Answers) -> None:
        for failure in (*before.failures, *after.failures):
            self._violated(f"no answer to compare from {failure}")
        for name, paths in before.paths.items():
            gone, hidden = lost(paths, after.paths[name]) if name in after.paths else (["all"], [])
            if gone := [each for each in gone if each not in _DROPPED_KEYS.get(name, ())]:
                self._violated(f"{name} has lost {', '.join(gone)}")
            if hidden:
                self._say(f"  not compared, since null or empty now: {name} {', '.join(hidden)}")
        count = sum(not each.endswith((".", "[]", "=")) for p in before.paths.values() for each in p)
        self._say(f"{count} keys of {len(before.paths)} answers are compared with the release")

    def _install_over_it(self, node: KingbusNode) -> None:
        self._installed.install("HEAD")
        version = self._installed.version()
        assert version != self._released, "pip has installed nothing"
        self._say(f"pip install git+URL@HEAD replaces {self._released} by {version}")
        self._upgrade(node, self._installed.program)

    def _check_data(self) -> None:
        site = self._site
        site.settle()
        confirmed = site.application.confirmed
        assert confirmed <= held(site.source), f"LOST: {sorted(confirmed - held(site.source))}"
        for server in (site.standby, site.replica):
            assert_equal(server, site.source)
        site.wait_equal()
        scrubbed = site.run("cluster", "scrub")
        assert scrubbed.returncode == 0, scrubbed
        streams = set()
        for node in site.cluster:
            with RawReader(
                port=node.listen_port, user=LISTENER_USER, password=LISTENER_PASSWORD, non_blocking=True
            ) as reader:
                seen = reader.join()
            assert (seen.end, seen.faults) == ("eof", []), seen
            assert len(seen.transactions) == len(set(seen.transactions)), "one was sent twice"
            files = node.get("/binlog/files"), site.channel.files(node)
            streams.add((seen.digest, len(seen.transactions), json.dumps(files)))
        assert len(streams) == 1, f"the members' files differ: {streams}"
        self._say(
            f"{len(confirmed)} confirmed commits, none lost; both replicas equal the source;"
            " the members' states, files and streams are equal"
        )
