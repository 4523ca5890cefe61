"""The guard's unit and containers fit the command and the nodes' files."""

import re
import shlex
from pathlib import Path

import pytest
import typer
import yaml

from kingbus.cluster.storage.layout import GUARD_DIRECTORY
from kingbus.failover.commands.guard import guard
from kingbus.version import RELEASE

ROOT = Path(__file__).resolve().parents[3]
CONF = ROOT / "conf"
IMAGE = f"kingbus:{RELEASE}"
(VOLUME,) = re.findall(r"^VOLUME (/\S+)$", (ROOT / "Dockerfile").read_text(), re.MULTILINE)


def options_of(words: list[str]) -> dict[str, str]:
    """As the command parses them; it raises for an unknown or a missing one."""
    assert words[:2] == ["source", "guard"]
    app = typer.Typer()
    app.command()(guard)
    parsed = typer.main.get_command(app).make_context("guard", words[2:]).params
    return {name: str(value) for name, value in parsed.items()}


def test_systemd_unit_provides_the_guards_secrets_and_directory() -> None:
    """With the options that the manual shows, and every limit that a node has."""
    unit = (CONF / "kingbus-guard.service").read_text().replace("\\\n", "")
    page = (ROOT / "docs/operating/by-hand.md").read_text()
    (shown,) = re.findall(r"GUARD_OPTIONS=(.*)", page)
    (command,) = re.findall(r"^ExecStart=\S+ (.*)", unit, re.MULTILINE)
    options = options_of(shlex.split(command.replace("$GUARD_OPTIONS", shown)))
    names = re.findall(r"^LoadCredential=(\w+):", unit, re.MULTILINE)
    secrets = [options["target_password_file"], options["token_file"]]
    assert secrets == [f"${{CREDENTIALS_DIRECTORY}}/{name}" for name in names]
    assert f"\nStateDirectory={options['save_to'].removeprefix('/var/lib/')}\n" in unit
    assert f" TMPDIR={options['save_to']}\n" in unit
    assert "\nRestart=always\n" in unit
    assert unit.endswith((CONF / "kingbus.service").read_text().partition("ProtectSystem")[2])


@pytest.mark.parametrize(("name", "node_name"), [("guard", "node1"), ("guard2", "node2"), ("guard3", "node3")])
def test_each_compose_node_has_a_guard_with_its_own_volume(name: str, node_name: str) -> None:
    added = yaml.safe_load((CONF / "compose-guard.yaml").read_text())
    service = added["services"][name]
    assert service["depends_on"] == [node_name]
    node = yaml.safe_load((CONF / "compose.yaml").read_text())["services"][node_name]
    assert service["environment"]["KINGBUS_ADMIN"] == node["environment"]["KINGBUS_ADMIN"]
    for key in ("image", "build", "restart", "read_only", "cap_drop", "security_opt"):
        assert service[key] == node[key]
    assert options_of(service["command"])["save_to"] == service["environment"]["TMPDIR"] == VOLUME
    assert service["volumes"] == [node["volumes"][0], f"{name}:{VOLUME}"]
    assert service["environment"]["KINGBUS_NODE_CONFIG"] == node["volumes"][0].split(":")[1]
    secrets = [line.strip() for line in node["entrypoint"][2].splitlines() if not line.startswith("sed ")]
    assert service["entrypoint"][2].splitlines() == secrets
    assert name in added["volumes"]
    assert "--listener" not in " ".join(service["command"]), "the nodes advertise their addresses"
    assert service["healthcheck"] == {"disable": True}


def test_guard_container_saves_to_a_persistent_volume_and_sees_no_file_of_the_node() -> None:
    pod = yaml.safe_load((CONF / "kubernetes-guard.yaml").read_text())["spec"]["template"]["spec"]
    *_, nodes = yaml.safe_load_all((CONF / "kubernetes.yaml").read_text())
    (container,), (node,) = pod["containers"], nodes["spec"]["template"]["spec"]["containers"]
    assert (container["image"], container["securityContext"]) == (IMAGE, node["securityContext"])
    options = options_of(container["args"])
    mounts = {each["mountPath"]: each for each in container["volumeMounts"]}
    (claim,) = nodes["spec"]["volumeClaimTemplates"]
    saved = mounts.pop(options["save_to"])
    assert (saved["name"], saved["subPath"]) == (claim["metadata"]["name"], GUARD_DIRECTORY)
    assert mounts.pop("/tmp")["subPath"] not in [each.get("subPath") for each in node["volumeMounts"]]
    own = [each["name"] for each in mounts.values()]
    assert own == [each["name"] for each in pod["volumes"] if "$patch" not in each]
    assert "terminationGracePeriodSeconds" not in pod, "the node's is long enough, and must stay so"
    assert set(own).isdisjoint(each["name"] for each in node["volumeMounts"])
    variables = {each["name"]: each["value"] for each in container["env"]}
    token = Path(variables.pop("KINGBUS_TOKEN_FILE"))
    assert list(mounts) == [str(Path(options["target_password_file"]).parent), str(token.parent)]
    assert pod["volumes"][-1]["secret"]["items"] == [{"key": "admin-token", "path": token.name}]
    assert variables == {"TMPDIR": "/tmp"}
