"""`POST /recovery/plan`, and the command that shows its answer."""

import json
import os
import re
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import trio

from kingbus.admin.http.app import create_app
from kingbus.base.pb.command_pb2 import Command
from kingbus.cli.main import run_cli_command
from kingbus.recover.node import recoveries
from kingbus.relay.state.choice import copy_with_next_revision, record_gtids_skipped_in_restore
from tests.support.admin.api_client import Browser
from tests.support.admin.fakes import FakeReceiverStatus, Pair
from tests.support.admin.held_log import SOURCE, hold
from tests.support.admin.http_server import serving
from tests.support.admin.running_api import RunningApi
from tests.support.archive.restore import Restored, planned
from tests.support.archive.stray_transactions import file_with, with_stray
from tests.support.archived_node import ArchivedNode
from tests.support.relay_logs import Cutter, gtids, session_command
from tests.support.relay_node import RelayNode


async def asked(body: dict[str, Any]) -> tuple[int, Any]:
    pair = Pair()
    hold(pair.n2)
    reply = await Browser(pair.n2).ask("POST", "/recovery/plan", json=body)
    found = reply.json()
    return reply.status_code, found.get("data", found["message"])


async def test_recovery_plan_contains_gtid_range_skipped_gtids_addresses_and_sql() -> None:
    status, plan = await asked({"backup_gtids": f"{SOURCE}:1-4", "before": f"{SOURCE}:9", "without": [f"{SOURCE}:6"]})
    assert status == 200
    assert plan["complete"] is True
    assert plan["missing"] == ""
    assert (plan["from"], plan["end"]) == (f"{SOURCE}:1-4", f"{SOURCE}:1-8")
    assert plan["transactions"] == 3
    assert 0 < plan["bytes"] < plan["position"]
    assert plan["stops"] == [{"gtid": f"{SOURCE}:6", "before": f"{SOURCE}:1-5", "later": []}]
    assert sorted(plan["addresses"]) == ["10.0.0.2:3390", "127.0.0.1:3390"]
    assert plan["statements"][0] == f"SET GTID_NEXT='{SOURCE}:6'"
    assert plan["statements"][5] == f"START REPLICA UNTIL SQL_BEFORE_GTIDS='{SOURCE}:9'"


async def test_recovery_planning_is_cancelled_when_the_client_disconnects(monkeypatch: pytest.MonkeyPatch) -> None:
    """It may read the whole archive, and whoever gave up may ask again."""
    member, begun, ended = Pair().n2, trio.Event(), trio.Event()

    async def endless(*_arguments: object, **_options: object) -> None:
        begun.set()
        try:
            await trio.sleep_forever()
        finally:
            ended.set()

    monkeypatch.setattr(recoveries, "build_recovery_plan", endless)
    body = json.dumps({"backup_gtids": "", "until": "2026-01-01"}).encode()
    head = b"POST /recovery/plan HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % len(body)
    with trio.fail_after(20):
        async with serving(app=create_app(member.operations, version="1.2.3")) as address:
            async with await trio.open_tcp_stream(address.host, address.port) as client:
                await client.send_all(head + body)
                await begun.wait()
            await ended.wait()


async def test_recovery_plan_can_skip_the_first_transaction_in_the_log() -> None:
    body = {"backup_gtids": "", "after": f"{SOURCE}:9", "without": [f"{SOURCE}:1"]}
    status, plan = await asked(body)
    assert status == 200, plan
    assert plan["stops"] == [{"gtid": f"{SOURCE}:1", "before": "", "later": []}]
    assert plan["transactions"] == 8


async def test_recovery_plan_accepts_a_backup_given_by_binlog_file_and_position() -> None:
    body = {"backup_file": "binlog.000001", "backup_position": 4, "after": f"{SOURCE}:2"}
    plan = (await asked(body))[1]
    assert plan["transactions"] == 2
    assert plan["statements"][1] == f"START REPLICA UNTIL SQL_AFTER_GTIDS='{SOURCE}:1-2'"
    assert plan["backup_file_time"]


def test_backup_given_by_binlog_position_warns_and_is_checked_against_binlog_times(
    api: RunningApi, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    """A replica has files of the same names. The source's here is of 1970."""
    hold(api.pair.n2)
    api.pair.n2.channel.relay.state.files[0].first_time = 1000
    info = tmp_path / "xtrabackup_binlog_info"
    info.write_text("binlog.000001\t4\n")
    words = ["recover", "plan", "--backup", str(info), "--after", f"{SOURCE}:7"]
    assert run_cli_command(words) == 0
    assert "holds only for a backup of the source itself" in capsys.readouterr().err
    os.utime(info, (900, 900))
    assert run_cli_command(words) == 1
    assert "began after the backup was written" in capsys.readouterr().err


@pytest.mark.parametrize("path", ["/recovery/plan", "/recoveries"])
async def test_recovery_target_time_is_final_only_once_the_relay_has_received_later_events(path: str) -> None:
    """The last transaction is of 00:17:15; there may have been more in that second."""
    pair = Pair()
    hold(pair.n2)
    backup = {"backup_gtids": f"{SOURCE}:1-4"} if path == "/recovery/plan" else {}

    async def certain(until: str) -> tuple[bool, str | None]:
        body = {**backup, "until": f"1970-01-01T{until}Z"}
        data = await Browser(pair.n2).data("POST", path, body)
        return data["certain"], data["received_until"]

    last = "1970-01-01T00:17:14Z"
    assert await certain("00:20:00") == (False, last)
    pair.n1.receiver.now.received_until_source_time = 1199.5
    assert await certain("00:20:00") == (False, "1970-01-01T00:19:59Z")
    assert await certain("00:19:59") == (True, None)


async def test_recovery_to_a_very_recent_time_waits_for_a_source_heartbeat(monkeypatch: pytest.MonkeyPatch) -> None:
    """An idle source says every few seconds that it has nothing more."""
    monkeypatch.setattr(recoveries, "QUIET_SECONDS_BETWEEN", 0)
    pair, until = Pair(), time.time() - 1
    hold(pair.n2)
    told = [
        FakeReceiverStatus(status=status, received_until_source_time=received)
        for status, received in (("running", None), ("running", until - 5), ("running", until + 2), ("stopped", None))
    ]
    monkeypatch.setattr(pair.n1.receiver, "status", lambda: told.pop(0))
    wanted = {"backup_gtids": "", "until": datetime.fromtimestamp(until, UTC).isoformat()}
    for certain in (True, False):
        plan = await Browser(pair.n2).data("POST", "/recovery/plan", wanted)
        assert plan["certain"] is certain
    assert not told


@pytest.mark.parametrize(
    ("body", "status", "why"),
    [
        ({"after": f"{SOURCE}:2"}, 400, "give either backup_gtids or backup_file"),
        ({"backup_gtids": ""}, 400, "give one of before, after and until"),
        ({"backup_gtids": "", "until": "teatime"}, 400, "until is not a time"),
        ({"backup_gtids": "", "until": "0001-01-01 00:00+14:00"}, 409, "0001-01-01 00:00:00"),
        ({"backup_gtids": "x:1", "after": f"{SOURCE}:2"}, 400, "backup_gtids: 'x' in a GTID set"),
        ({"backup_gtids": "", "after": f"{SOURCE}:2-3"}, 400, "after: .* of one transaction"),
        ({"backup_gtids": "", "after": f"{SOURCE}:10"}, 409, "10 is not in the log"),
        ({"backup_gtids": "", "until": "2999-01-01"}, 409, "the end is in the future"),
        ({"backup_gtids": f"{SOURCE}:1-11", "after": f"{SOURCE}:2"}, 409, "never sent"),
    ],
)
async def test_impossible_recovery_plan_is_refused_with_the_reason(body: dict[str, Any], status: int, why: str) -> None:
    found, message = await asked(body)
    assert found == status, message
    assert re.search(why, message), message


def test_recover_plan_reads_the_gtid_set_from_xtrabackup_binlog_info(
    api: RunningApi, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    """And its exit code tells whether the plan is complete."""
    hold(api.pair.n2)
    info = tmp_path / "xtrabackup_binlog_info"
    info.write_text(f"binlog.000001\t4\t{SOURCE}:1-4\n")
    assert run_cli_command(["recover", "plan", "--backup", str(tmp_path), "--after", f"{SOURCE}:7"]) == 0
    told = capsys.readouterr().out
    assert "complete      yes" in told
    assert "3 transactions" in told
    assert "  START REPLICA UNTIL" in told
    assert f"  SET GLOBAL gtid_purged=CONCAT('+', GTID_SUBTRACT('{SOURCE}:1-4', " in told
    for contained, count in ((f"{SOURCE}:1-4", 3), ("", 7)):
        options = ["--backup-gtids", contained, "--after", f"{SOURCE}:7", "--json"]
        assert run_cli_command(["recover", "plan", *options]) == 0
        plan = json.loads(capsys.readouterr().out)
        assert (plan["from"], plan["transactions"]) == (contained, count)


def test_recovery_plan_is_empty_if_the_backup_is_already_at_the_target(
    api: RunningApi, capsys: pytest.CaptureFixture[str]
) -> None:
    """Nor does one that lacks only what is left out need a source."""
    hold(api.pair.n2)
    options = ["recover", "plan", "--backup-gtids", f"{SOURCE}:1-4"]
    assert run_cli_command([*options, "--before", f"{SOURCE}:5"]) == 0
    told = capsys.readouterr().out
    assert "there is nothing to apply" in told
    assert "REPLICA" not in told
    left_out = ["--after", f"{SOURCE}:5", "--without", f"{SOURCE}:5", "--json"]
    assert run_cli_command([*options, *left_out]) == 0
    statements = json.loads(capsys.readouterr().out)["statements"]
    assert statements[1] == f"SET GTID_NEXT='{SOURCE}:5'"
    assert len(statements) == 5


def test_recovery_plan_with_missing_transactions_lists_them_and_prints_no_sql(
    api: RunningApi, capsys: pytest.CaptureFixture[str]
) -> None:
    """And there is no SQL, which could not bring the server there."""
    hold(api.pair.n2, first=5)
    options = ["recover", "plan", "--backup-gtids", f"{SOURCE}:1-2", "--after", f"{SOURCE}:7"]
    assert run_cli_command(options) == 1
    output = capsys.readouterr()
    assert f"missing       {SOURCE}:3-4" in output.out
    assert "REPLICA" not in output.out
    assert "restore a later backup" in output.err
    assert run_cli_command([*options, "--json"]) == 1
    plan = json.loads(capsys.readouterr().out)
    assert (plan["complete"], plan["missing"]) == (False, f"{SOURCE}:3-4")
    assert plan["statements"] == []


def test_recovery_plan_without_a_target_ends_at_the_newest_transaction(
    api: RunningApi, capsys: pytest.CaptureFixture[str]
) -> None:
    """The end is then the newest transaction of the node asked."""
    hold(api.pair.n2)
    options = ["--backup-gtids", f"{SOURCE}:1-4", "--without", f"{SOURCE}:7"]
    assert run_cli_command(["recover", "plan", *options, "--json"]) == 0
    plan = json.loads(capsys.readouterr().out)
    assert (plan["end"], plan["transactions"]) == (f"{SOURCE}:1-9", 4)
    assert [stop["gtid"] for stop in plan["stops"]] == [f"{SOURCE}:7"]
    api.pair.n1.receiver.now.status = "stopped"
    assert run_cli_command(["recover", "plan", *options, "--listener", "relay:1", "--accept-dependent"]) == 0
    output = capsys.readouterr()
    assert "what the relay has not received is missing" in output.err
    assert "SOURCE_HOST='relay', SOURCE_PORT=1," in output.out

    assert run_cli_command(["recover", "plan", *options[:2]]) == 2
    assert "give the end by one of --before GTID" in capsys.readouterr().err


def test_recover_begin_list_and_remove_manage_a_manual_recovery(
    api: RunningApi, capsys: pytest.CaptureFixture[str]
) -> None:
    hold(api.pair.n2)
    assert run_cli_command(["recover", "begin", "--after", f"{SOURCE}:7"]) == 0
    output = capsys.readouterr()
    attach, start = output.out.splitlines()
    assert re.match(r"CHANGE REPLICATION SOURCE TO .*SOURCE_PASSWORD='\S{20,}'", attach)
    assert start == "START REPLICA;"
    assert f"ends with {SOURCE}:1-7; when the server has that GTID set, run: STOP REPLICA; " in output.err
    assert run_cli_command(["recover", "list"]) == 0
    heading, told = capsys.readouterr().out.splitlines()
    assert heading.split()[:3] == ["NAME", "ENDS", "AT"]
    name = told.split()[0]
    assert f"SOURCE_USER='{name}'" in attach
    assert run_cli_command(["recover", "remove", name]) == 0
    assert name in capsys.readouterr().out
    assert run_cli_command(["recover", "list", "--json"]) == 0
    assert json.loads(capsys.readouterr().out) == []
    assert run_cli_command(["recover", "remove", name]) == 1
    assert "kingbus recover list" in capsys.readouterr().err


def test_recovery_to_the_newest_transaction_is_refused_on_an_empty_log(
    api: RunningApi, capsys: pytest.CaptureFixture[str]
) -> None:
    api.pair.n2.channel.relay = RelayNode().relay  # type: ignore[assignment]
    options = ["--backup-gtids", f"{SOURCE}:1-4", "--without", f"{SOURCE}:7"]
    assert run_cli_command(["recover", "plan", *options]) == 2
    assert "no transaction with a GTID" in capsys.readouterr().err


def test_recover_plan_prints_the_time_up_to_which_the_log_is_complete(
    api: RunningApi, capsys: pytest.CaptureFixture[str]
) -> None:
    hold(api.pair.n2)
    options = ["--backup-gtids", f"{SOURCE}:1-4", "--until", "1970-01-01T00:20:00Z"]
    assert run_cli_command(["recover", "plan", *options]) == 0
    told = capsys.readouterr().out
    assert "certainly has everything only up to 1970-01-01T00:17:14Z" in told
    assert "--last-received" in told
    api.pair.n1.receiver.now.received_until_source_time = 1200
    assert run_cli_command(["recover", "plan", *options]) == 0
    assert "surely" not in capsys.readouterr().out


@pytest.mark.parametrize(
    ("backup", "given_up", "end"),
    [("a:1-2", "a:4", "a:1-3,b:11-12"), ("a:1-3,b:11", "a:4", "a:1-3,b:11-12"), ("a:1-4", "", "a:1-4,b:11-12")],
)
async def test_recovery_target_includes_discarded_gtids_only_if_the_backup_has_them(
    backup: str, given_up: str, end: str
) -> None:
    pair = Pair()
    pair.n2.channel.relay = with_stray().relay
    body = {"backup_gtids": str(gtids(backup)), "after": str(gtids("b:12"))}
    plan = await Browser(pair.n2).data("POST", "/recovery/plan", body)
    assert plan["complete"]
    assert (plan["given_up"], plan["end"]) == (str(gtids(given_up)), str(gtids(end)))


def with_skipped(*, is_noted: bool) -> RelayNode:
    """The second source was recovered without a:4. The relay may have dropped its note of that."""
    node = with_stray()
    choice = node.relay.state.choice
    assert choice is not None
    choice = record_gtids_skipped_in_restore(choice, choice.server_uuid, gtids("a:4" if is_noted else ""))
    choice.given_up, choice.left_out = b"", gtids("a:4").encode()
    node.command(Command(source_choice=choice))
    return node


async def warned_of(node: RelayNode | Restored, backup: str, after: str) -> tuple[str, str]:
    """The skipped transactions that the backup may have, and those that the recovery applies."""
    pair = Pair()
    pair.n2.channel.relay = node.relay
    body = {"backup_gtids": str(gtids(backup)), "after": str(gtids(after))}
    plan = await Browser(pair.n2).data("POST", "/recovery/plan", body)
    return plan["left_out_in_backup"], plan["left_out_earlier"]


@pytest.mark.parametrize("note", ["kept", "dropped", "lost with the log"])
async def test_recovery_plan_warns_about_transactions_that_a_later_source_never_applied(
    note: str, tmp_path: Path
) -> None:
    node: RelayNode | Restored
    node = original = with_skipped(is_noted=note != "dropped")
    if note == "lost with the log":
        archive = ArchivedNode(original)
        await archive.archive_all()
        node = Restored(tmp_path / "data", planned(archive.store), archive.store)
    skipped = str(gtids("a:4"))
    try:
        assert await warned_of(node, "a:1-4", "b:11") == (skipped, "")
        assert await warned_of(node, "a:1-2", "a:4") == ("", skipped)
        assert await warned_of(node, "a:1-2", "b:11") == ("", "")
        assert await warned_of(node, "a:1-4,b:11", "b:11") == ("", "")
    finally:
        if isinstance(node, Restored):
            node.close()


async def test_recovery_plan_warns_of_skipped_gtids_in_old_backups_even_after_failback() -> None:
    node = with_skipped(is_noted=False)
    session = session_command(epoch=3).receiver_session
    session.source_address = "a:3306"
    assert node.relay.state.choice is not None
    choice = copy_with_next_revision(node.relay.state.choice)
    choice.address, choice.server_uuid = session.source_address, session.source_uuid
    node.command(Command(source_choice=choice))
    node.command(Command(receiver_session=session))
    node.cutter = Cutter(session=node.relay.state.session, epoch=3)
    node.hold(file_with(20, "a:1-4,b:11-12", 5))
    assert await warned_of(node, "a:1-4", "a:5") == (str(gtids("a:4")), "")
    assert await warned_of(node, "a:1-5,b:11-12", "a:5") == ("", "")
