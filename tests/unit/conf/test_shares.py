"""Every shipped way to run a node or a guard gives it a share of a machine that a database keeps busy."""

from pathlib import Path

import pytest
import yaml

CONF = Path(__file__).resolve().parents[3] / "conf"
DEFAULT_WEIGHT, DEFAULT_SHARES = 100, 1024
ADJUSTMENT_OF_DATABASES = -600
"""What MariaDB's unit suggests."""


def documents(name):
    return list(yaml.safe_load_all((CONF / name).read_text()))


@pytest.mark.parametrize("name", ["kingbus.service", "kingbus-guard.service"])
def test_unit_outweighs_a_database_and_has_no_limit_that_would_pause_it(name):
    lines = (CONF / name).read_text().splitlines()
    unit = dict(each.split("=", 1) for each in lines if "=" in each and not each.startswith("#"))
    assert min(int(unit["CPUWeight"]), int(unit["IOWeight"])) > DEFAULT_WEIGHT
    assert -1000 < int(unit["OOMScoreAdjust"]) < ADJUSTMENT_OF_DATABASES
    assert {"MemoryMin", "MemoryLow", "MemorySwapMax"} <= set(unit)
    assert unit["Slice"] == "-.slice", "any other slice would have to protect its memory too"
    assert not {"CPUQuota", "MemoryHigh"} & set(unit)


@pytest.mark.parametrize("name", ["compose.yaml", "compose-guard.yaml"])
def test_compose_service_outweighs_a_database(name):
    for service in documents(name)[0]["services"].values():
        assert service["cpu_shares"] > DEFAULT_SHARES
        assert service["oom_score_adj"] < ADJUSTMENT_OF_DATABASES
        assert service["mem_reservation"]
        assert not {"cpus", "cpu_quota"} & set(service)


def test_pods_request_cpu_without_a_limit_and_are_evicted_late():
    objects = {each["kind"]: each for each in documents("kubernetes.yaml")}
    pod = objects["StatefulSet"]["spec"]["template"]["spec"]
    (patch,) = documents("kubernetes-guard.yaml")
    for container in (*pod["containers"], *patch["spec"]["template"]["spec"]["containers"]):
        assert set(container["resources"]["requests"]) == {"cpu", "memory"}
        assert "cpu" not in container["resources"]["limits"]
    priority = objects["PriorityClass"]
    assert pod["priorityClassName"] == priority["metadata"]["name"]
    assert priority["value"] > 0
    assert priority["preemptionPolicy"] == "Never"
