"""What the drill requires of the built image. Each check has its own volumes and containers."""

import os
import re
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import yaml

from tests.drills.image.building import Image
from tests.drills.image.containers import ADDRESS, Container, run_container
from tests.support.installations import REPOSITORY
from tests.support.manual import block, text_of
from tests.support.pod_volumes import apply_fs_group, write_secret_volume
from tests.support.waiting import wait_for

_CONFIG_FILE = "/etc/kingbus/kingbus.yaml"
_DATA = "/var/lib/kingbus"
_SECRETS = "/run/secrets/kingbus"
_TOKEN = "a-token-for-this-drill-and-no-other\n"


class Deployment:
    """The files of one node: the quickstart's configuration for a cluster of one, and volumes."""

    def __init__(self, image: Image, directory: Path) -> None:
        self.image, self.directory = image, directory
        self._starts = 0
        self.read_only = {"/etc/kingbus": directory / "etc"}
        self.volumes = {each: directory / Path(each).name for each in image.volumes}
        for inside, outside in (self.volumes | self.read_only).items():
            # Like Docker, give a new volume the owner and the mode of its mount point.
            mount_point = (image.root / inside.lstrip("/")).stat()
            outside.mkdir(parents=True)
            os.chown(outside, mount_point.st_uid, mount_point.st_gid)
            outside.chmod(mount_point.st_mode)
        token = directory / "etc/admin.token"
        token.touch(mode=0o600)
        token.write_text(_TOKEN)
        os.chown(token, image.user, image.group)
        self.settings = yaml.safe_load(block(text_of("quickstart"), "Three nodes", "yaml"))
        assert self.settings["admin-url"].startswith(f"https://{ADDRESS}:")
        del self.settings["cluster-key-file"]  # A cluster of one makes its own key.
        self.settings |= {
            "initial-cluster": self.settings["initial-cluster"].partition(",")[0],
            "metrics-addr": "0.0.0.0:2728",
            "reserve-data-size": "256MB",
            "segment-size": "16MB",
        }

    @contextmanager
    def start(self, *arguments: str) -> Iterator[Container]:
        (self.directory / "etc/kingbus.yaml").write_text(yaml.safe_dump(self.settings))
        self._starts += 1
        log = self.directory / f"container-{self._starts}.log"
        with run_container(
            self.image, log, volumes=self.volumes, read_only=self.read_only, arguments=arguments
        ) as container:
            yield container

    @contextmanager
    def start_healthy_node(self, *, logs_in: bool = True) -> Iterator[Container]:
        """Start a node that `kingbus status` and the health check call healthy, and stop it."""
        with self.start() as node:
            node.wait_for_output("ready")
            if logs_in:
                _wait_for_success(node, "kingbus", "login", "--config", _CONFIG_FILE)
            _wait_for_success(node, "kingbus", "status", "--check")
            checked = node.execute(*self.image.health_check)
            assert checked.returncode == 0, checked.stderr
            yield node
            node.stop()

    def mount_secret(self, *, mode: int) -> None:
        """Take the token and the cluster key from a Secret with this `defaultMode`."""
        volume = self.read_only[_SECRETS] = self.directory / "secret"
        files = {"token": _TOKEN, "key": os.urandom(32).hex()}
        write_secret_volume(volume, files, mode=mode, group=self.image.group)
        self.settings["auth"] = {"token-file": f"{_SECRETS}/token"}
        self.settings["cluster-key-file"] = f"{_SECRETS}/key"


def _wait_for_success(container: Container, *words: str) -> None:
    wait_for(
        lambda: container.execute(*words).returncode == 0,
        what=" ".join(words),
        explain=lambda: container.execute(*words),
    )


def node_with_https_is_healthy_unprivileged_and_read_only(deployment: Deployment) -> None:
    image = deployment.image
    with deployment.start_healthy_node() as node:
        status = Path(f"/proc/{node.find_pid()}/status").read_text()
        assert re.search(rf"^Uid:\t{image.user}\t{image.user}\t", status, re.MULTILINE), status
        assert re.search(rf"^Gid:\t{image.group}\t{image.group}\t", status, re.MULTILINE), status
        assert re.search(r"^CapEff:\t0+$", status, re.MULTILINE), status
        assert "Read-only file system" in node.execute("touch", "/var/tmp/file").stderr


def kubernetes_probes_pass_with_https(deployment: Deployment) -> None:
    *_, pods = yaml.safe_load_all((REPOSITORY / "conf/kubernetes.yaml").read_text())
    (container,) = pods["spec"]["template"]["spec"]["containers"]
    ports = {each["name"]: each["containerPort"] for each in container["ports"]}
    with deployment.start_healthy_node() as node:
        for kind in ("startup", "liveness", "readiness"):
            probe = container[f"{kind}Probe"]["httpGet"]
            url = f"{probe.get('scheme', 'http')}://{ADDRESS}:{ports[probe['port']]}{probe['path']}"
            _wait_for_success(node, "python", "-c", f"import urllib.request as u; u.urlopen({url!r})")


def health_check_follows_metrics_addr_and_fails_while_the_node_hangs(deployment: Deployment) -> None:
    deployment.settings["metrics-addr"] = f"{ADDRESS}:9100"
    with deployment.start_healthy_node() as node:
        node.send(signal.SIGSTOP)
        checked = node.execute(*deployment.image.health_check)
        assert (checked.returncode, "timed out" in checked.stderr) == (1, True), checked
        node.send(signal.SIGCONT)
        _wait_for_success(node, *deployment.image.health_check)


def node_and_login_work_after_fs_group_has_changed_the_volume(deployment: Deployment) -> None:
    with deployment.start_healthy_node():
        pass
    apply_fs_group(deployment.volumes[_DATA], deployment.image.group)
    assert (deployment.volumes[_DATA] / "cluster.key").stat().st_mode & 0o777 == 0o660
    with deployment.start_healthy_node(logs_in=False):
        pass


def node_starts_on_a_new_pod_volume_with_its_key_in_a_secret(deployment: Deployment) -> None:
    volume = deployment.volumes[_DATA]
    for name in ("lost+found", "guard"):
        (volume / name).mkdir()
    os.chown(volume, 0, 0)
    apply_fs_group(volume, deployment.image.group)
    deployment.mount_secret(mode=0o440)
    with deployment.start_healthy_node():
        pass


def key_that_all_users_can_read_is_refused(deployment: Deployment) -> None:
    deployment.mount_secret(mode=0o644)
    with deployment.start() as node:
        assert node.wait_for_exit() != 0
        assert "defaultMode: 0440" in node.output(), node.output()


def guard_of_the_pod_waits_for_its_node_and_the_health_check_fails_without_one(deployment: Deployment) -> None:
    patch = yaml.safe_load((REPOSITORY / "conf/kubernetes-guard.yaml").read_text())
    (container,) = patch["spec"]["template"]["spec"]["containers"]
    group, secret = deployment.image.group, deployment.directory / "secret"
    write_secret_volume(secret, {"password": "of-the-guard"}, mode=0o440, group=group)
    deployment.read_only = {"/run/secrets/guard": secret}
    os.chown(deployment.volumes[_DATA], 0, 0)  # The kubelet creates a `subPath` as root.
    apply_fs_group(deployment.volumes[_DATA], group)
    with deployment.start(*container["args"]) as guard:
        guard.wait_for_output("waiting for the relay")
        checked = guard.execute(*deployment.image.health_check)
        assert (checked.returncode, "refused" in checked.stderr) == (1, True), checked


CHECKS: tuple[Callable[[Deployment], None], ...] = (
    node_with_https_is_healthy_unprivileged_and_read_only,
    kubernetes_probes_pass_with_https,
    health_check_follows_metrics_addr_and_fails_while_the_node_hangs,
    node_and_login_work_after_fs_group_has_changed_the_volume,
    node_starts_on_a_new_pod_volume_with_its_key_in_a_secret,
    key_that_all_users_can_read_is_refused,
    guard_of_the_pod_waits_for_its_node_and_the_health_check_fails_without_one,
)
