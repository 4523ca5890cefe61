"""What Docker Compose and Kubernetes themselves say of the files for them."""

import json
import re
import shlex
import ssl
import subprocess
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from kingbus.cli.chart_hook.__main__ import parse_release
from kingbus.cli.chart_hook.kubernetes import Namespace
from kingbus.cli.chart_hook.release import ChangeRefusedError
from kingbus.cli.chart_hook.steps import prepare
from tests.support import chart, installations, skips
from tests.support.installations import REPOSITORY
from tests.support.kubernetes import api_server
from tests.support.manual import text_of, typed_parts

pytestmark = pytest.mark.thorough


@pytest.fixture(autouse=True)
def programs() -> None:
    """The tests are skipped without them."""
    try:
        for name in ("docker-compose", "kube-apiserver", "etcd", "kubectl"):
            installations.of_containers(name)
    except installations.MissingServerError as error:
        skips.lacks(str(error))


def test_docker_compose_config_accepts_the_compose_file_and_requires_its_variables() -> None:
    """Compose needs the host and the secrets, and names a variable that is missing."""
    command = [installations.of_containers("docker-compose"), "-f", "conf/compose.yaml", "config"]

    def told(**passwords: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*command, "--format=json"],
            cwd=REPOSITORY,
            env={"PATH": "/usr/bin:/bin", "HOME": "/nonexistent", **passwords},
            capture_output=True,
            text=True,
        )

    needed = {
        "KINGBUS_HOST": "the address at which replicas reach this host",
        "KINGBUS_SOURCE_PASSWORD": "the password of the source's user",
        "KINGBUS_SERVER_PASSWORD": "the password that replicas will use",
        "KINGBUS_ADMIN_TOKEN": "the token that the admin API will require",
        "KINGBUS_CLUSTER_KEY": "the cluster key",
    }
    whole = told(**dict.fromkeys(needed, "a"))
    assert whole.returncode == 0, whole.stderr
    assert set(json.loads(whole.stdout)["services"]) == {"node1", "node2", "node3"}
    for name, explanation in needed.items():
        assert explanation in told(**dict.fromkeys(needed.keys() - {name}, "a")).stderr


def test_kubernetes_api_server_accepts_the_manifest(tmp_path: Path) -> None:
    """By the commands of the manual, also where pods are restricted, and again."""
    page = typed_parts(text_of("kubernetes"))[0][1].replace("\\\n", " ")
    for name in ("source.password", "replica.password", "admin.token", "cluster.key"):
        (tmp_path / name).write_text("secret")
        page = page.replace(f"={name}", f"={tmp_path}/{name}")
    # There is no machine here that would run a pod: what follows would wait for one.
    namespace, secret, apply = (shlex.split(line)[1:] for line in page.splitlines()[:3])
    with api_server(tmp_path) as kubectl:
        restricted = "pod-security.kubernetes.io/warn=restricted"
        for words in (namespace, ["label", "namespace", "kingbus", restricted], secret):
            done = kubectl(*words)
            assert done.returncode == 0, done.stderr
        strictly = [*apply, "--validate=strict", "--warnings-as-errors"]
        first, again = kubectl(*strictly), kubectl(*strictly)
        assert first.returncode == 0, first.stderr
        assert "statefulset.apps/kingbus created" in first.stdout
        assert again.returncode == 0, again.stderr
        assert "created" not in again.stdout
        patch = (REPOSITORY / "conf/kubernetes-guard.yaml").read_text()
        (command,) = re.findall(r"kubectl (.* patch .*)", patch)
        guarded = kubectl(*command.split(), "--warnings-as-errors")
        assert guarded.returncode == 0, guarded.stderr


def test_kubernetes_takes_the_chart_and_its_hook_keeps_the_keys(tmp_path: Path) -> None:
    values = {"guard": {"enabled": True, "existingSecret": "guard"}, "networkPolicy": {"enabled": True}}
    objects = chart.render(values | {"requireZones": True, "storage": {"size": "1.5Ti"}})
    rendered = tmp_path / "chart.json"
    rendered.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": list(objects.values())}))
    release = parse_release(objects["Job", "relay-hook"]["spec"]["template"]["spec"]["containers"][0]["args"])
    with api_server(tmp_path) as kubectl:
        tls = ssl.create_default_context(cafile=tmp_path / "apiserver.crt")
        with closing(Namespace("default", url=kubectl.server, token=kubectl.token, tls=tls)) as namespace:
            assert (
                kubectl("label", "namespace", "default", "pod-security.kubernetes.io/warn=restricted").returncode == 0
            )
            prepare(release, namespace)
            keys = namespace.read("secrets", "relay-keys")
            applied = kubectl("apply", "-f", str(rendered), "--validate=strict", "--warnings-as-errors")
            assert applied.returncode == 0, applied.stderr

            # No pod runs here, which must not keep an upgrade from mending them.
            prepare(replace(release, replicas=5), namespace)
            assert keys is not None
            assert namespace.read("secrets", "relay-keys") == keys
            assert "BEGIN CERTIFICATE" in kubectl("get", "configmap", "relay-ca", "-o", "yaml").stdout

            with pytest.raises(ChangeRefusedError, match="from 1536Gi to 2Ti"):
                prepare(replace(release, storage_size="2Ti"), namespace)
            assert (
                kubectl("create", "secret", "generic", "own-keys", "--from-literal=cluster-key=short").returncode == 0
            )
            with pytest.raises(ChangeRefusedError, match="own-keys is unusable: cluster key file cluster-key is not"):
                prepare(replace(release, name="own"), namespace)
