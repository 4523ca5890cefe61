"""The Helm chart, rendered without a cluster."""

import json
import subprocess
from collections.abc import Mapping
from typing import Any

import yaml

from kingbus.daemon import config
from tests.support import installations

CHART = installations.REPOSITORY / "conf/helm/kingbus"
NEEDED = {"existingSecret": "passwords", "source": {"addr": "db.example.com:3306"}}

Objects = dict[tuple[str, str], Any]
"""Objects of Kubernetes by their kind and name."""


def helm(*words: str, values: Mapping[str, object]) -> subprocess.CompletedProcess[str]:
    """Run a command of Helm with these values, in addition to those that are needed."""
    command = [installations.helm(), *words, "--kubeconfig=/dev/null", "--values=-"]
    return subprocess.run(command, input=json.dumps({**NEEDED, **values}), capture_output=True, text=True, timeout=120)


def parse_objects(text: str) -> Objects:
    return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(text) if each}


def render(values: Mapping[str, object], *options: str, release: str = "relay") -> Objects:
    done = helm("template", release, str(CHART), *options, values=values)
    assert done.returncode == 0, done.stderr
    return parse_objects(done.stdout)


def load_configurations(objects: Objects, release: str = "relay") -> dict[str, config.Config]:
    """Load each pod's file as its node would."""
    files = objects["ConfigMap", release]["data"]
    return {name.removesuffix(".yaml"): config.parse_text(text) for name, text in files.items()}
