"""The Helm chart renders what the product loads, refuses wrong values, and agrees with conf/kubernetes.yaml."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from pydantic import BaseModel

from kingbus.cli.chart_hook.__main__ import parse_release
from kingbus.cli.chart_hook.release import (
    ADMIN_TOKEN,
    CLUSTER_KEY,
    KEYS_FOLDER,
    ChangeRefusedError,
    Release,
    StatefulSet,
    check_node_file,
    check_storage,
)
from kingbus.cli.common.machine_login import NODE_CONFIG_ENV_VARIABLE
from kingbus.daemon.config import model
from kingbus.version import RELEASE
from tests.support.chart import CHART, Objects, helm, load_configurations, parse_objects, render
from tests.support.installations import REPOSITORY
from tests.support.manual import text_of

SOURCE = {"addr": "db.example.com:3306", "user": "repl"}
CDC = {"name": "cdc", "role": "replication", "queries-as": "snapshots"}
GUARD = {"enabled": True, "existingSecret": "guard"}
EVERYTHING = {
    "replicas": 5,
    "image": {"repository": "registry.example.com/kingbus", "tag": "1.0", "pullPolicy": "Always"},
    "imagePullSecrets": [{"name": "registry"}],
    "source": SOURCE | {"server-id": 4000000000, "mode": "position", "tls": {"mode": "verify-identity"}},
    "sourceClientCertificate": True,
    "users": [CDC | {"tables": ["shop.*", "!shop.secret"]}, {"name": "007", "role": "admin"}],
    "storage": {"size": "1.5Ti", "className": "fast"},
    "server": {"advertise": "{pod}.example.com:3390"},
    "tls": {"server": {"mode": "required", "existingSecret": "certificate"}},
    "archive": {"to": "s3://backups/relay", "login": "secret", "encrypt": True, "privateCa": True, "keep": "35d"},
    "config": {"retain": {"for": "7d"}, "at-rest": {"compress": "zstd", "encrypt": "cluster-key"}},
    "guard": GUARD | {"args": ["--patience=5s"]},
    "networkPolicy": {"enabled": True},
    "monitoring": {"serviceMonitor": True, "alerts": True, "labels": {"release": "prometheus"}},
    "shareHosts": True,
    "requireZones": True,
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "relay", "operator": "Exists"}],
}
VARIANTS: dict[str, dict[str, Any]] = {
    "needed": {},
    "everything": EVERYTHING,
    "one-node": {"replicas": 1, "storage": {"size": "1Gi"}, "archive": {"to": "/archive", "existingClaim": "archive"}},
    "cloud-identity": {
        "source": {"addrs": ["blue.example.com", "[2001:db8::7]:3306"], "login": "aws-iam", "aws-region": "eu-west-1"},
        "users": [CDC | {"queries-login": "aws-iam"}],
        "archive": {"to": "gs://backups/relay", "open-every": False},
        "serviceAccount": {"annotations": {"eks.amazonaws.com/role-arn": "arn:aws:iam::1:role/relay"}},
    },
}


def pod_of(objects: Objects, release: str = "relay") -> Any:
    return objects["StatefulSet", release]["spec"]["template"]


def release_of(objects: Objects) -> Release:
    return parse_release(objects["Job", "relay-hook"]["spec"]["template"]["spec"]["containers"][0]["args"])


def paths_in(value: object) -> Iterator[Path]:
    """Yield the files and directories that a configuration names."""
    if isinstance(value, Path):
        yield value
    elif isinstance(value, BaseModel):
        yield from paths_in(tuple(vars(value).values()))
    elif isinstance(value, tuple):
        for each in value:
            yield from paths_in(each)


@pytest.mark.parametrize("variant", VARIANTS)
def test_chart_passes_lint_and_every_pod_loads_its_configuration(variant: str) -> None:
    linted = helm("lint", "--strict", str(CHART), values=VARIANTS[variant])
    assert linted.returncode == 0, linted.stdout
    objects = render(VARIANTS[variant], "--namespace=data")
    pods = [f"relay-{number}" for number in range(objects["StatefulSet", "relay"]["spec"]["replicas"])]
    nodes, pod = load_configurations(objects), pod_of(objects)["spec"]
    mounts = {Path(each["mountPath"]) for each in pod["containers"][0]["volumeMounts"]}
    assert list(nodes) == pods
    check_node_file(release_of(objects))
    for name, node in nodes.items():
        assert list(node.warnings()) == []
        assert (node.name, [member for member, _ in node.initial_cluster]) == (name, pods)
        assert str(node.admin_url) == f"https://{name}.relay-nodes.data.svc.cluster.local:9595"
        assert (node.auth.accounts, node.peer_tls.mode, node.apply_changes) == (True, "required", True)
        assert {each.parent for each in paths_in(node) if each != node.data_dir} <= mounts
    mounted = {each["name"] for container in pod["containers"] for each in container["volumeMounts"]}
    assert mounted == {"data", *(each["name"] for each in pod["volumes"])}
    assert not any("emptyDir" in each for each in pod["volumes"]), "`kubectl drain` would refuse"


def test_values_of_the_manual_are_a_whole_installation() -> None:
    values = yaml.safe_load(re.findall(r"```yaml\n(.*?)```", text_of("chart"), re.DOTALL)[0])
    objects = render(values)
    node = load_configurations(objects)["relay-0"]
    assert node.source is not None
    assert node.source.mode == "auto"
    named = {each.name for each in paths_in(node) if each.parent.name == "kingbus"}
    assert named == set(re.findall(r"--from-file=([\w-]+)=", text_of("chart").partition("helm install")[0]))
    assert objects["Service", "relay"]["spec"]["ports"] == [{"name": "mysql", "port": 3390}]


def test_chart_has_the_version_of_the_product() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == RELEASE


def test_schema_has_every_key_of_source_and_users_that_names_no_file() -> None:
    values = json.loads((CHART / "values.schema.json").read_text())["properties"]
    for schema, section in ((values["source"], model.SourceSection), (values["users"]["items"], model.UserSection)):
        keys = {each.alias for each in section.model_fields.values()}
        assert set(schema["properties"]) == {key for key in keys if key and not key.endswith("-file")}


def test_rendering_depends_neither_on_chance_nor_on_the_cluster() -> None:
    assert render(EVERYTHING) == render(EVERYTHING, "--is-upgrade")
    for file in (CHART / "templates").iterdir():
        assert not re.search(r"\{\{[^}]*\b(lookup|Revision)\b", file.read_text())


def test_only_what_a_node_reads_at_its_start_restarts_the_pods() -> None:
    before = pod_of(render({}))
    assert pod_of(render({"replicas": 5, "users": [CDC], "source": {"addr": "green", "user": "new"}})) == before
    assert pod_of(render({"config": {"log-level": "debug"}})) != before
    assert pod_of(render({"archive": {"to": "s3://backups/relay"}})) != before


@pytest.mark.parametrize(("size", "megabytes"), [("100Gi", 81920), ("100G", 76293), ("4Gi", 3072), ("1024Mi", 512)])
def test_reserve_follows_from_the_volume(size: str, megabytes: int) -> None:
    assert load_configurations(render({"storage": {"size": size}}))["relay-0"].reserve_data_size == megabytes << 20


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"existingSecret": ""}, "existingSecret is needed"),
        ({"source": {}}, "source.addr is needed"),
        ({"source": {"addr": "db:99999"}}, "/source/addr"),
        ({"source": SOURCE | {"password": "secret"}}, "'password' not allowed"),
        ({"source": SOURCE | {"mode": "gtids"}}, "must be one of 'auto', 'gtid', 'position'"),
        ({"replicas": 2}, "must be one of 1, 3, 5, 7"),
        ({"replica": 3}, "'replica' not allowed"),
        ({"storage": {"size": "100GB"}}, "/storage/size"),
        ({"storage": {"size": "100Mi"}}, "storage.size must be at least 1Gi"),
        ({"users": [{"name": "cdc"}]}, "missing property 'role'"),
        ({"users": [CDC, CDC]}, "cdc needs another name"),
        ({"users": [CDC | {"name": "source"}]}, "source-password is that of the source"),
        ({"archive": {"to": "/archive"}}, "archive.existingClaim is needed"),
        ({"guard": {"enabled": True}}, "guard.existingSecret is needed"),
        ({"guard": GUARD, "source": SOURCE | {"semi-sync": False}}, "a guard needs semi-sync"),
    ],
)
def test_wrong_value_is_refused_by_its_name(values: dict[str, Any], message: str) -> None:
    done = helm("template", "relay", str(CHART), values=values)
    assert done.returncode == 1
    assert message in done.stderr


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"users": [CDC | {"tables": ["shop"]}]}, "users.0.tables: has 'shop'"),
        ({"source": SOURCE | {"semi-sync": True, "compression": "zstd"}}, "semi-sync over a compressed connection"),
    ],
)
def test_hook_refuses_values_with_which_no_pod_would_start_again(values: dict[str, Any], message: str) -> None:
    with pytest.raises(ChangeRefusedError, match=message):
        check_node_file(release_of(render(values)))


def test_hook_and_commands_find_what_the_pods_have() -> None:
    objects = render(EVERYTHING)
    job, pod = objects["Job", "relay-hook"]["spec"]["template"], pod_of(objects)
    release = release_of(objects)
    check_storage(release, StatefulSet.parse(objects["StatefulSet", "relay"]))
    nodes = load_configurations(objects)
    assert release.pods(release.replicas) == list(nodes)
    for name, node in nodes.items():
        assert release.admin_url(name) == str(node.admin_url)
        assert node.cluster_key_file == Path(KEYS_FOLDER, CLUSTER_KEY)
        assert node.auth.token_file == Path(KEYS_FOLDER, ADMIN_TOKEN)
    assert release.keys_secret in [each["secret"]["secretName"] for each in pod["spec"]["volumes"] if "secret" in each]
    for container in pod["spec"]["containers"]:
        assert {"name": NODE_CONFIG_ENV_VARIABLE, "value": "/etc/kingbus/$(POD_NAME).yaml"} in container["env"]
    (endpoint,) = objects["ServiceMonitor", "relay"]["spec"]["endpoints"]
    assert endpoint["tlsConfig"]["ca"]["configMap"]["name"] == release.ca_config_map
    assert endpoint["tlsConfig"]["serverName"] in nodes["relay-0"].admin_tls.names
    # The hook passes the policy, but neither gets readers nor counts for the budget.
    labels = job["metadata"]["labels"].items()
    own = objects["NetworkPolicy", "relay"]["spec"]["ingress"][0]["from"][0]["podSelector"]["matchLabels"]
    assert own.items() <= labels
    assert not objects["Service", "relay"]["spec"]["selector"].items() <= labels


def test_empty_list_of_a_network_policy_admits_nobody() -> None:
    objects = render({"networkPolicy": {"enabled": True, "readers": []}})
    _, *rules = objects["NetworkPolicy", "relay"]["spec"]["ingress"]
    assert rules == [{"ports": [{"port": 2728}], "from": [{"namespaceSelector": {}}]}]


def test_rule_has_the_alerts_of_the_product() -> None:
    rule = render({"monitoring": {"alerts": True}})["PrometheusRule", "relay"]
    assert rule["spec"] == yaml.safe_load((REPOSITORY / "conf/alerts.yaml").read_text())


def flatten(value: Any, path: str = "") -> dict[str, Any]:
    """Return the leaves by their paths. An item of a list goes by its mount path, name or number."""
    if isinstance(value, list) and value and isinstance(value[0], dict):
        value = {each.get("mountPath") or each.get("name", number): each for number, each in enumerate(value)}
    if not isinstance(value, dict) or not value:
        return {path: value}
    return {leaf: found for key in value for leaf, found in flatten(value[key], f"{path} {key}").items()}


CHART_ONLY = (
    # Kubernetes lets these not change in place.
    r"(matchLabels|selector|metadata labels) app.kubernetes.io/(instance|component)",
    r"serviceName|volumeClaimTemplates 0 (kind|apiVersion)",
    # Accounts and generated keys, which need the hook.
    r"(volumes keys|/run/secrets/keys|ports admin|env KINGBUS_NODE_CONFIG) ",
    r"containers guard (env POD_NAME|volumeMounts /etc/kingbus) ",
    r"^ files \S+ (admin-url|auth|tls|cluster-key-file)",
    # The manifest's token, which the chart has among its keys.
    r"(env KINGBUS_TOKEN_FILE|volumes guard-token|/run/secrets/admin) ",
    # Files that describe the relay. The manifest's apply at the first start, and have one user.
    r"^ files \S+ (apply-changes|users|source mode|source semi-sync|server user|server password-file)",
    r"checksum/settings|imagePullPolicy|serviceAccountName|enableServiceLinks|^ readers type",
)
"""The paths at which the chart and the manifest differ on purpose."""


def describe(objects: Objects, *, nodes: str, readers: str) -> dict[str, Any]:
    texts = objects["ConfigMap", "kingbus"]["data"]
    files = {name: yaml.safe_load(text.replace(f".{nodes}.", ".nodes.")) for name, text in texts.items()}
    for name, node in load_configurations(objects, "kingbus").items():
        members = [member for member, _ in node.initial_cluster]
        files[f"{name}.yaml"] |= {"initial-cluster": members, "reserve-data-size": node.reserve_data_size}
    specs = {
        "nodes": objects["Service", nodes]["spec"],
        "readers": objects["Service", readers]["spec"],
        "budget": objects["PodDisruptionBudget", "kingbus"]["spec"],
        "pods": objects["StatefulSet", "kingbus"]["spec"],
    }
    found = flatten(specs | {"files": files})
    return {path: value for path, value in found.items() if not re.search("|".join(CHART_ONLY), path)}


def test_manifest_with_its_guard_has_not_drifted_from_the_chart() -> None:
    manifest = parse_objects((REPOSITORY / "conf/kubernetes.yaml").read_text())
    patch = yaml.safe_load((REPOSITORY / "conf/kubernetes-guard.yaml").read_text())["spec"]["template"]
    pod = pod_of(manifest, "kingbus")
    pod["metadata"] |= patch["metadata"]
    for key, items in patch["spec"].items():
        pod["spec"][key] += [each for each in items if "$patch" not in each]
    values = {
        "existingSecret": "kingbus",
        "source": {"addr": "mysql.default.svc.cluster.local:3306"},
        "guard": GUARD,
        "priorityClassName": "kingbus",
    }
    chart = render(values, "--namespace=kingbus", release="kingbus")
    expected = describe(chart, nodes="kingbus-nodes", readers="kingbus")
    assert describe(manifest, nodes="nodes", readers="replicas") == expected
