"""conf/compose.yaml with its guard: the first node stops, the primary dies, and the guard still replaces it."""

import functools
import json
import re
import resource
import secrets
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import yaml

from tests.drills.kubernetes import guarded
from tests.drills.kubernetes.grounds import Ground
from tests.drills.kubernetes.shell import CommandError
from tests.support import servers
from tests.support.waiting import wait_for

_CAP_SYS_RESOURCE = 24


class _Compose:
    def __init__(self, ground: Ground, directory: Path) -> None:
        self._shell = ground.shell
        files = [ground.tree / "conf/compose.yaml", ground.tree / "conf/compose-guard.yaml", directory / "limits.json"]
        services = [name for file in files[:-1] for name in yaml.safe_load(file.read_text())["services"]]
        files[-1].write_text(json.dumps({"services": dict.fromkeys(services, _fit_limits())}))
        self._options = [f"--file={each}" for each in files]
        self._variables = {
            "KINGBUS_SOURCE_PASSWORD": servers.REPLICATION_PASSWORD,
            "KINGBUS_SERVER_PASSWORD": "first-of-replica",
            "KINGBUS_TARGET_PASSWORD": guarded.PASSWORD,
            "KINGBUS_ADMIN_TOKEN": secrets.token_hex(16),
            "KINGBUS_CLUSTER_KEY": secrets.token_hex(32),
            "KINGBUS_HOST": ground.engine.host.address,
            "DOCKER_BUILDKIT": "0",  # Debian's Docker has no buildx.
        }

    def __call__(self, *words: str, **options: Any) -> str:
        return self._shell.run("docker", "compose", *self._options, *words, variables=self._variables, **options)

    def kingbus(self, node: str, *words: str, **options: Any) -> str:
        return self(
            "exec", "-T", f"--env=KINGBUS_TARGET_PASSWORD={guarded.PASSWORD}", node, "kingbus", *words, **options
        )


def _fit_limits() -> dict[str, Any]:
    """Return the settings without which containers cannot start where not even root may raise a limit."""
    capabilities = re.findall(r"CapEff:\s*(\w+)", Path("/proc/self/status").read_text())[0]
    if int(capabilities, 16) >> _CAP_SYS_RESOURCE & 1:
        return {}
    own = int(Path("/proc/self/oom_score_adj").read_text())
    return {"oom_score_adj": max(own, 1), "ulimits": {"nofile": resource.getrlimit(resource.RLIMIT_NOFILE)[1]}}


def play(ground: Ground, directory: Path, stack: ExitStack) -> str:
    """Return what the scene's line says."""
    databases = guarded.Servers(directory, stack)
    compose = _Compose(ground, directory)
    stack.callback(compose, "down", "--volumes", "--timeout=1")
    stack.callback(lambda: (directory / "compose.log").write_text(compose("logs", is_logged=False)))
    if ground.is_borrowed:
        ground.shell.run("docker", "tag", ground.image, compose("config", "--images").split()[0])
    compose("up", "--no-build" if ground.is_borrowed else "--build", "--detach", seconds=600)
    source = ("source", "set", f"--addr={databases.address}", f"--user={servers.REPLICATION_USER}")
    wait_for(lambda: compose.kingbus("node1", *source), what="the nodes", seconds=60, every=2, tolerate=(CommandError,))
    compose.kingbus("node1", "source", "start")
    kingbus = functools.partial(compose.kingbus, "node2")
    databases.prepare(kingbus)
    databases.wait_for_guards(kingbus)
    compose("stop", "guard2", "guard3")  # The one that is left knows only node1 from its settings.
    compose("stop", "node1")
    seconds = databases.kill_primary(kingbus)
    return (
        f"the replica has the new primary's {databases.judge()} rows; the failover without node1 took {seconds:.1f} s"
    )
