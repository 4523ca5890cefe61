"""The benchmark's site on machines with volumes, and with the drill's applications."""

import functools
import time
from pathlib import Path

from scripts.benchmark.guarded_site import GuardedSite
from tests.drills.guard import applications
from tests.drills.guard.layouts import TIDY, Layout
from tests.support.control_groups import ControlGroups
from tests.support.processes import THIS_TREE
from tests.support.scenes.machine_setups import MachineScene
from tests.support.waiting import wait_for

WRITE_EVERY = 0.25
_ROUTED_WRITERS = 2


class MachineSite(GuardedSite):
    def __init__(
        self, flavor: str, directory: Path, layout: Layout = TIDY, *, groups: ControlGroups, busy_core: int
    ) -> None:
        make_scene = functools.partial(MachineScene, has_volumes=True, groups=groups)
        super().__init__("drill", THIS_TREE, flavor, directory, make_scene)
        self.busy_core = busy_core
        """The only core of the machines that are under CPU load."""
        self.flavor = flavor
        self.directory = directory
        self.layout = layout
        self.applications = applications.Applications(WRITE_EVERY)

    def build(self) -> None:
        self.start()
        for statement in (*applications.SCHEMA[1:], "CREATE TABLE shop.bulk (body BLOB) ENGINE=BLACKHOLE"):
            self.primary.execute(statement)
        self.run_proxies(1)
        self._started.callback(self.applications.end)
        for _ in range(_ROUTED_WRITERS):
            self.applications.add("127.0.0.1", self.proxies.ports[0], is_routed=True)
        for server in self.servers:
            self.applications.add(server.host, server.port, is_routed=False)

    def note(self, text: str) -> None:
        """Add a line to the drill's own log."""
        with (self.directory / "drill.log").open("a") as log:
            log.write(f"{time.strftime('%T', time.gmtime())} {text}\n")

    def wait_until_ok(self) -> None:
        """Wait until `status --check` succeeds."""

        def is_ok() -> bool:
            self.run("status", "--check")
            return True

        wait_for(is_ok, what="the status OK", seconds=90, every=2, tolerate=(AssertionError,), stretch=False)
