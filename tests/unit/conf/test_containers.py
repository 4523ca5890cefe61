"""Image, Compose file and Kubernetes manifest: they fit each other and the product."""

import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import pytest
import yaml
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from kingbus.cluster.storage.directory import DataDirectory
from kingbus.cluster.storage.layout import GUARD_DIRECTORY, TEMPORARY_DIRECTORY
from kingbus.daemon import config
from kingbus.daemon.config.exposure import find_exposure_problems
from kingbus.daemon.startup.replacement import rejoin_instructions
from kingbus.version import RELEASE, version_from_file_digest
from tests.support import skips

ROOT = Path(__file__).resolve().parents[3]
CONF = ROOT / "conf"
IMAGE = f"kingbus:{RELEASE}"
DOCKERFILE = (ROOT / "Dockerfile").read_text()
COMPOSE = yaml.safe_load((CONF / "compose.yaml").read_text())
KUBERNETES = {
    (each["kind"], each["metadata"]["name"]): each
    for each in yaml.safe_load_all((CONF / "kubernetes.yaml").read_text())
}
PODS = KUBERNETES["StatefulSet", "kingbus"]["spec"]
POD = PODS["template"]["spec"]
CONTAINER = POD["containers"][0]


def test_the_image_runs_as_a_numeric_user_and_writes_only_to_its_volumes() -> None:
    """Kubernetes cannot tell from a name that a user is not root."""
    (user,) = re.findall(r"^USER (\d+):\d+$", DOCKERFILE, re.MULTILINE)
    assert f"--uid {user} " in DOCKERFILE
    assert POD["securityContext"]["runAsUser"] == int(user)
    assert POD["securityContext"]["fsGroup"] == int(user)
    assert CONTAINER["securityContext"]["readOnlyRootFilesystem"] is True
    (volume,) = re.findall(r"^VOLUME (/\S+)$", DOCKERFILE, re.MULTILINE)
    assert CONTAINER["volumeMounts"][0] == {"name": "data", "mountPath": volume}
    assert 'VOLUME ["/tmp"]' in DOCKERFILE.splitlines(), "an undo needs a temporary directory"
    assert "/tmp" in [each["mountPath"] for each in CONTAINER["volumeMounts"]]


def test_the_nodes_of_the_compose_file_form_a_cluster() -> None:
    """Each service has its own configuration, and publishes the ports that it names."""
    services = COMPOSE["services"]
    assert len(services) == 3
    published: list[str] = []
    for name, service in services.items():
        file, data = service["volumes"]
        node = config.load(CONF / file.partition(":")[0])
        assert service["image"] == IMAGE
        assert node.name == service["hostname"] == node.peer_url.address.host == name
        assert [member for member, _ in node.initial_cluster] == list(services)
        assert service["environment"]["KINGBUS_ADMIN"] == str(node.admin_url)
        assert data == f"{name}:{node.data_dir}"
        assert node.server is not None
        assert node.server.addr is not None
        inside = [int(port.rpartition(":")[2]) for port in service["ports"]]
        assert inside == [node.server.addr.port, node.admin_url.address.port]
        assert not (node.auth.insecure or node.auth.allows_anonymous_access)
        assert list(find_exposure_problems(node)) == []
        assert service["ports"][1].startswith("127.0.0.1:")
        published += [port.rpartition(":")[0].rpartition(":")[2] for port in service["ports"]]
    assert len(set(published)) == len(published)


@pytest.mark.process
@pytest.mark.parametrize("host", ["192.0.2.7", "relay.example.com", "[2001:db8::7]"])
def test_compose_nodes_advertise_the_ports_that_the_host_publishes(tmp_path: Path, host: str) -> None:
    """A replica outside the Compose network cannot resolve the services' names."""
    for service in COMPOSE["services"].values():
        assert service["environment"]["KINGBUS_HOST"].startswith("${KINGBUS_HOST:?")
        file, mounted_at, _ = service["volumes"][0].split(":")
        copy = tmp_path / "kingbus.yaml"
        command = [
            word.replace("$$", "$")
            .replace("/tmp/", f"{tmp_path}/")
            .replace(mounted_at, str(CONF / file))
            .replace("exec kingbus", "exec echo")
            for word in service["entrypoint"] + service["command"]
        ]
        environment = {
            "PATH": "/usr/bin:/bin",
            "KINGBUS_HOST": host,
            "KINGBUS_ADMIN_TOKEN": "t",
            "KINGBUS_CLUSTER_KEY": "k",
        }
        arguments = subprocess.check_output(command, env=environment, text=True)
        assert arguments == f"run --config {copy}\n"
        node = config.load(copy)
        for path, text in ((node.auth.token_file, "t\n"), (node.cluster_key_file, "k\n")):
            written = tmp_path / path.relative_to("/tmp")
            assert (written.read_text(), written.stat().st_mode & 0o777) == (text, 0o600)
        server = node.server
        assert server is not None
        assert str(server.advertise) == f"{host}:{service['ports'][0].partition(':')[0]}"


def test_the_pods_of_the_manifest_form_a_cluster() -> None:
    """Every pod finds its configuration, whose names are those that Kubernetes gives it."""
    namespace = KUBERNETES["Namespace", "kingbus"]["metadata"]["name"]
    assert {each["metadata"].get("namespace", namespace) for each in KUBERNETES.values()} == {namespace}
    files = KUBERNETES["ConfigMap", "kingbus"]["data"]
    pods = [f"kingbus-{number}" for number in range(PODS["replicas"])]
    assert list(files) == [f"{pod}.yaml" for pod in pods]
    assert CONTAINER["image"] == IMAGE
    assert CONTAINER["args"] == ["run", "--config", "/etc/kingbus/$(POD_NAME).yaml"]
    ports = {port["name"]: port["containerPort"] for port in CONTAINER["ports"]}
    for pod in pods:
        node = config.parse_text(files[f"{pod}.yaml"])
        host = f"{pod}.{PODS['serviceName']}.{namespace}.svc.cluster.local"
        assert node.name == pod
        assert [name for name, _ in node.initial_cluster] == pods
        assert node.peer_url.address.host == host
        assert node.server is not None
        assert node.server.addr is not None
        assert node.server.advertise is not None
        assert node.server.advertise.host == host
        assert ports == {
            "peers": node.peer_url.address.port,
            "metrics": node.metrics_addr.port,
            "mysql": node.server.addr.port,
        }
        assert node.metrics_addr.is_wildcard
        assert str(node.data_dir) == CONTAINER["volumeMounts"][0]["mountPath"]
        assert list(node.warnings()) == list(find_exposure_problems(node)) == []
        assert {"name": "KINGBUS_TOKEN_FILE", "value": str(node.auth.token_file)} in CONTAINER["env"]


def test_selectors_ports_and_volumes_in_the_kubernetes_manifest_are_consistent() -> None:
    """Services and the budget select the pods; ports, volumes and probes have names that exist."""
    labels: dict[str, Any] = PODS["template"]["metadata"]["labels"]
    budget = KUBERNETES["PodDisruptionBudget", "kingbus"]["spec"]
    assert PODS["selector"]["matchLabels"] == budget["selector"]["matchLabels"] == labels
    assert budget["minAvailable"] == PODS["replicas"] - 1
    ports = {port["name"]: port["containerPort"] for port in CONTAINER["ports"]}
    for name in ("nodes", "replicas"):
        service = KUBERNETES["Service", name]["spec"]
        assert service["selector"] == labels
        assert all(ports[port["name"]] == port["port"] for port in service["ports"])
    assert KUBERNETES["Service", PODS["serviceName"]]["spec"]["publishNotReadyAddresses"] is True
    probes = {name: CONTAINER[f"{name}Probe"]["httpGet"] for name in ("startup", "liveness", "readiness")}
    health = {"path": "/health", "port": "metrics"}
    ready = {"path": "/ready", "port": "metrics"}
    assert probes == {"startup": health, "liveness": health, "readiness": ready}
    volumes = [each["name"] for each in POD["volumes"]]
    volumes += [each["metadata"]["name"] for each in PODS["volumeClaimTemplates"]]
    assert set(volumes) == {each["name"] for each in CONTAINER["volumeMounts"]}


def test_kubernetes_manifest_never_schedules_two_voters_on_one_host() -> None:
    """A spread constraint would allow that wherever there are only two hosts."""
    (rule,) = POD["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert rule == {"topologyKey": "kubernetes.io/hostname", "labelSelector": PODS["selector"]}


def test_kubernetes_manifest_spreads_voters_over_zones_but_needs_none() -> None:
    """DoNotSchedule would leave the pods pending on hosts without a zone label."""
    (rule,) = POD["topologySpreadConstraints"]
    assert rule == {
        "topologyKey": "topology.kubernetes.io/zone",
        "maxSkew": 1,
        "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": PODS["selector"],
    }
    patch = yaml.safe_load((CONF / "kubernetes-guard.yaml").read_text())
    assert "topologySpreadConstraints" not in patch["spec"]["template"]["spec"]


def test_only_the_service_for_readers_prefers_their_own_zone() -> None:
    """A node must reach its peers in the other zones."""
    readers, peers = KUBERNETES["Service", "replicas"], KUBERNETES["Service", PODS["serviceName"]]
    assert readers["spec"]["trafficDistribution"] == "PreferClose"
    assert peers["spec"]["clusterIP"] == "None"
    assert "trafficDistribution" not in peers["spec"]
    for service in (readers, peers):
        # These would take precedence, and `Local` falls back to no other host.
        assert "internalTrafficPolicy" not in service["spec"]
        assert "service.kubernetes.io/topology-mode" not in service["metadata"].get("annotations", {})


def test_the_image_is_built_from_pinned_versions() -> None:
    """Every requirement has a pin that it allows; otherwise run scripts/gen constraints."""
    lines = (ROOT / "conf/constraints.txt").read_text().splitlines()[1:]
    assert [each for each in lines if not re.fullmatch(r"[a-z0-9-]+==[\w.]+", each)] == []
    pins = dict(each.split("==") for each in lines)
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    extras = [each for name in ("azure", "gcs") for each in project["project"]["optional-dependencies"][name]]
    assert ".[azure,gcs]" in DOCKERFILE
    for text in (*project["build-system"]["requires"], *project["project"]["dependencies"], *extras):
        wanted = Requirement(text)
        assert pins[canonicalize_name(wanted.name)] in wanted.specifier, text
    installs = re.findall(r"pip install .*", DOCKERFILE)
    assert installs
    assert all("--constraint constraints.txt" in each for each in installs)


def test_removed_member_in_kubernetes_gets_a_hint_to_delete_its_pvc_and_pod(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "set in every pod")
    node = config.parse_text(KUBERNETES["ConfigMap", "kingbus"]["data"]["kingbus-1.yaml"])
    claim = PODS["volumeClaimTemplates"][0]["metadata"]["name"]
    command = f"kubectl -n kingbus delete pvc/{claim}-kingbus-1 pod/kingbus-1"
    assert rejoin_instructions(node).endswith(command)


def test_hint_to_delete_a_pvc_first_says_to_copy_what_the_guard_has_saved(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "set in every pod")
    text = KUBERNETES["ConfigMap", "kingbus"]["data"]["kingbus-0.yaml"]
    node = config.parse_text(text.replace("/var/lib/kingbus", str(tmp_path)))
    (copy,) = re.findall(r"kubectl .* cp .*", (CONF / "kubernetes-guard.yaml").read_text())
    (tmp_path / GUARD_DIRECTORY).mkdir()
    assert copy not in rejoin_instructions(node)
    (tmp_path / GUARD_DIRECTORY / "saved").touch()
    assert copy in rejoin_instructions(node).partition("delete pvc")[0]


def test_restore_to_a_pods_volume_accepts_and_keeps_the_guards_files(tmp_path: Path) -> None:
    saved = tmp_path / GUARD_DIRECTORY / "saved"
    saved.parent.mkdir()
    saved.touch()
    (temporary,) = (each["subPath"] for each in CONTAINER["volumeMounts"] if each["mountPath"] == "/tmp")
    assert Path(temporary).parent.name == TEMPORARY_DIRECTORY
    (tmp_path / temporary).mkdir(parents=True)
    with DataDirectory.open_for_restore(tmp_path):
        assert saved.exists()


@pytest.mark.process
def test_dockerfile_copies_every_file_needed_to_build_the_wheel(tmp_path: Path) -> None:
    """The wheel of the files that the Dockerfile copies has every file of the package."""
    skips.require_commit("HEAD")
    (files,) = re.findall(r"^COPY (.*) \./$", DOCKERFILE, re.MULTILINE)
    (package,) = re.findall(r"^COPY (\w+) \./\1$", DOCKERFILE, re.MULTILINE)
    for name in files.split():
        shutil.copy(ROOT / name, tmp_path)
    shutil.copytree(ROOT / package, tmp_path / package)
    command = [sys.executable, "-m", "pip", "wheel", "--no-deps", "--no-build-isolation", "."]
    made = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert made.returncode == 0, made.stderr
    (wheel,) = tmp_path.glob("*.whl")
    assert wheel.name.startswith(f"kingbus-{version_from_file_digest()}-"), "without git, its files name it"
    held = {name for name in ZipFile(wheel).namelist() if name.startswith(package)}
    listed = ["git", "-C", str(ROOT), "ls-files", package]
    tracked = subprocess.run(listed, capture_output=True, text=True, check=True)
    assert set(tracked.stdout.split()) - held == set()
