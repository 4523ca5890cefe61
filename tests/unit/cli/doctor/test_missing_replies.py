"""What `status` and `doctor` say when a request fails or a member does not answer."""

import json
from typing import Any

import pytest

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.cli.main import run_cli_command
from tests.support.admin.running_api import RunningApi

Captured = pytest.CaptureFixture[str]
SOURCE = "/binlog/syncer/status"
NAMED = f"{SOURCE}?channel=two"


def fail(monkeypatch: pytest.MonkeyPatch, failing: str, status: int) -> None:
    """Let one request fail, in a cluster that also has the channel `two`."""
    ask = AdminClient.ask

    def asked(client: AdminClient, method: str, path: str, **_: object) -> Any:
        if path == failing:
            raise AdminApiError("it broke", status=status)
        found = ask(client, method, SOURCE if path == NAMED else path)
        return [*found, found[0] | {"name": "two"}] if path == "/channels" else found

    monkeypatch.setattr(AdminClient, "ask", asked)


def checked(capsys: Captured) -> tuple[int, str]:
    code = run_cli_command(["status", "--check"])
    return code, capsys.readouterr().out.partition("\n")[0]


def findings(capsys: Captured) -> list[str]:
    run_cli_command(["doctor", "--json"])
    return [each["code"] for each in json.loads(capsys.readouterr().out)["findings"]]


@pytest.mark.usefixtures("api")
@pytest.mark.parametrize("status", [0, 500, 503])
@pytest.mark.parametrize(
    ("path", "reason", "finding"),
    [
        (SOURCE, "source unknown", "source-unknown"),
        (NAMED, "channel two: source unknown", "source-unknown"),
        ("/channels", "GET /channels failed", "request-failed"),
        ("/cluster/status", "GET /cluster/status failed", "request-failed"),
    ],
)
def test_failed_api_request_makes_the_health_check_report_degraded(
    monkeypatch: pytest.MonkeyPatch, capsys: Captured, path: str, status: int, reason: str, finding: str
) -> None:
    """What it would have shown may be a fault."""
    fail(monkeypatch, path, status)
    assert checked(capsys) == (1, f"DEGRADED {reason}: it broke")
    assert findings(capsys) == [finding, "no-redundancy"]


@pytest.mark.usefixtures("api")
@pytest.mark.parametrize(
    ("path", "status"),
    [
        (SOURCE, 403),
        (NAMED, 403),
        (NAMED, 404),
        ("/channels", 403),
        ("/channels", 404),
        ("/cluster/status", 403),
    ],
)
def test_removed_channels_and_missing_privileges_are_not_reported_as_faults(
    monkeypatch: pytest.MonkeyPatch, capsys: Captured, path: str, status: int
) -> None:
    fail(monkeypatch, path, status)
    assert checked(capsys)[0] == 0
    assert findings(capsys) == ["no-redundancy"]  # of the two voters here


def test_a_connected_member_that_does_not_answer_is_reported_as_degraded(api: RunningApi, capsys: Captured) -> None:
    del api.pair.transport.status[api.pair.n1.node.id]
    assert checked(capsys) == (1, "DEGRADED no answer from n1")


def test_doctor_reports_a_missing_leader_without_blaming_the_source(api: RunningApi, capsys: Captured) -> None:
    """The cause is named once."""
    api.pair.shared.leader_id = 0
    assert findings(capsys) == ["no-leader"]


@pytest.mark.usefixtures("api")
@pytest.mark.parametrize("status", [0, 401, 403, 500])
def test_status_check_prints_a_down_verdict_when_the_status_request_fails(
    monkeypatch: pytest.MonkeyPatch, capsys: Captured, status: int
) -> None:
    """Also if the node gives no facts at all. Without --check that is an ordinary error."""
    fail(monkeypatch, "/status", status)
    assert checked(capsys) == (2, "DOWN it broke")
    assert run_cli_command(["status", "--check", "--json"]) == 2
    verdict = {"status": "DOWN", "reason": "it broke"}
    told = json.loads(capsys.readouterr().out)
    assert told["verdict"] == verdict
    assert [(each["code"], each["severity"]) for each in told["problems"]] == [("node-silent", "down")]
    assert run_cli_command(["status"]) == 1
    assert capsys.readouterr().out == ""
