"""`kingbus source candidates`, and `failover --wait` with its progress and exit codes."""

import shlex
from dataclasses import replace
from typing import Any

import pytest

from kingbus.admin.api.client import AdminApiError, AdminClient
from kingbus.base.pb.command_pb2 import Command, SourceConfig
from kingbus.base.security.secrets import Secret
from kingbus.cli.main import run_cli_command
from kingbus.failover.commands.failover import _carry_options_into_advice
from kingbus.failover.promotion import relay_only
from kingbus.failover.promotion.runner import PromotionOptions
from kingbus.failover.shared.next_source import FailoverRequest
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.server import OperatorAccount
from kingbus.relay.source.choice.ranking import PromotionAssessment
from tests.support.admin.running_api import RunningApi

Captured = pytest.CaptureFixture[str]
A = "50b5308f-e4f4-11f1-a9f2-02fc00000001"
READY = PromotionAssessment(address="h:2", verdict="ready", version="9.7.4", seconds_behind=0)


def behind(seconds: int) -> PromotionAssessment:
    return PromotionAssessment(
        address="h:2",
        verdict="behind",
        reason="it replicates from the relay",
        version="9.7.4",
        missing=seconds * 100,
        missing_set=GtidSet.parse(f"{A}:1-{seconds * 100}"),
        seconds_behind=seconds,
    )


@pytest.fixture(autouse=True)
def _pulls(api: RunningApi, monkeypatch: pytest.MonkeyPatch) -> None:
    """From h:1; h:2 is the next candidate. Each look at it follows the last at once."""
    monkeypatch.setattr(relay_only, "POLL_SECONDS", 0.0)
    answer_status(monkeypatch, "running")
    config = SourceConfig(addresses=["h:1", "h:2"], user="repl", started=True)
    api.pair.shared.state.apply(11, Command(source_config=config))
    api.pair.n1.receiver.now.address = "h:1"


def answer_status(monkeypatch: pytest.MonkeyPatch, status: str) -> None:
    """The receiver has this status at h:2."""
    ask = AdminClient.ask

    def asked(self: AdminClient, method: str, path: str, *more: Any, **options: Any) -> Any:
        data = ask(self, method, path, *more, **options)
        is_status = path == "/binlog/syncer/status"
        return data | {"status": status, "current_addr": "h:2"} if is_status else data

    monkeypatch.setattr(AdminClient, "ask", asked)


def first(api: RunningApi) -> str:
    config = api.pair.shared.state.source_config
    assert config is not None
    return str(config.addresses[0])


def test_source_candidates_lists_the_missing_gtids_of_each_candidate(api: RunningApi, capsys: Captured) -> None:
    present = PromotionAssessment(address="h:1", verdict="source", version="9.7.4", seconds_behind=0)
    api.pair.n1.receiver.comparison.known = [present, behind(60)]
    assert run_cli_command(["source", "candidates"]) == 0
    shown = capsys.readouterr().out.splitlines()
    assert shown[0].split() == ["address", "verdict", "behind", "missing", "extra", "version"]
    assert shown[2].split() == ["h:2", "behind", "60", "s", "6000", "0", "9.7.4"]
    assert f"h:2: lacks {A}:1-6000" in shown
    assert "h:2: it replicates from the relay" in shown


@pytest.mark.parametrize("named", [["--to", "h:2"], []])
def test_failover_waits_for_a_lagging_candidate(api: RunningApi, capsys: Captured, named: list[str]) -> None:
    """It tells how far the candidate is, and takes it as soon as it has everything."""
    comparison = api.pair.n1.receiver.comparison
    comparison.known = [behind(60)]
    comparison.later = [[behind(60)], [behind(30)], [READY]]
    assert run_cli_command(["source", "failover", "--wait", "1m", *named]) == 0
    told = capsys.readouterr()
    assert "h:2 lacks 6,000 transactions, 60 s behind the relay" in told.err
    assert told.out == "pulling from h:2\n"
    assert first(api) == "h:2"
    assert comparison.later == []


def test_failover_waits_while_the_old_source_has_unfetched_transactions(api: RunningApi, capfd: Captured) -> None:
    """The candidate lacks nothing of the relay, so attaching it would not help."""
    undrained = replace(READY, verdict="behind", code="undrained", reason="h:1 has more")
    api.pair.n1.receiver.comparison.known = [undrained]
    commands = ["--attach", "echo attached", "--hook", "echo promoted"]
    assert run_cli_command(["source", "failover", "--wait", "10ms", *commands]) == 3
    told = capfd.readouterr().err
    assert "h:1 has more" in told
    assert "attached" not in told
    assert "promoted" not in told
    assert first(api) == "h:1"


def test_failover_command_passes_the_accept_unproven_and_accept_errant_options(api: RunningApi) -> None:
    api.pair.n1.receiver.comparison.known = [READY]
    receiver, has = api.pair.n1.receiver, GtidSet.parse(f"{A}:1-5")
    api.pair.shared.state.executed = has
    receiver.info = replace(receiver.info, gtid_executed=has)
    accepted = ["--accept-errant", f"{A}:7", "--accept-loss", "--accept-unproven"]
    assert run_cli_command(["source", "failover", "--wait", "1m", *accepted]) == 0
    choice = api.pair.shared.state.choice
    assert choice is not None
    assert choice.unproven_at == has.count()
    assert run_cli_command(["source", "failover", "--to", "h:1", "--accept-errant", "nonsense"]) == 1


def test_unreachable_candidate_is_listed_with_the_reason(api: RunningApi, capsys: Captured) -> None:
    denied = PromotionAssessment(address="h:2", verdict="unfit", reason="h:2: Access denied")
    api.pair.n1.receiver.comparison.known = [denied]
    assert run_cli_command(["source", "candidates"]) == 0
    shown = capsys.readouterr().out.splitlines()
    assert shown[1].split() == ["h:2", "unfit", "-", "-", "-", "-"]
    assert shown[2] == "h:2: Access denied"


def test_source_candidates_with_the_to_option_checks_only_that_server(api: RunningApi) -> None:
    """Only one that is named can be trusted with the password."""
    assert run_cli_command(["source", "candidates", "--to", "h:3", "--send-password"]) == 0
    assert api.pair.n1.receiver.comparison.asked == [["h:3"]]
    assert run_cli_command(["source", "candidates", "--send-password"]) == 2


def test_a_failover_whose_wait_times_out_exits_with_3_and_changes_nothing(api: RunningApi, capsys: Captured) -> None:
    """An exit code of its own: a script may go on waiting, or take another candidate."""
    api.pair.n1.receiver.comparison.known = [behind(60)]
    assert run_cli_command(["source", "failover", "--wait", "10ms"]) == 3
    assert "nothing has changed" in capsys.readouterr().err
    assert first(api) == "h:1"


@pytest.mark.parametrize(("candidate", "status", "code"), [(READY, 0, 0), (READY, 7, 4), (behind(60), 0, 3)])
@pytest.mark.process
def test_failover_hook_runs_only_after_the_source_has_changed(
    api: RunningApi, capfd: Captured, candidate: PromotionAssessment, status: int, code: int
) -> None:
    api.pair.n1.receiver.comparison.known = [candidate]
    hook = f"echo promote $NEW_SOURCE_HOST $NEW_SOURCE_PORT; exit {status}"
    assert run_cli_command(["source", "failover", "--wait", "10ms", "--hook", hook]) == code
    assert ("promote h 2\n" in capfd.readouterr().err) == (code != 3)


@pytest.mark.process
def test_failover_hook_waits_until_the_relay_replicates_from_the_new_source(
    api: RunningApi, capfd: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    api.pair.n1.receiver.comparison.known = [READY]
    answer_status(monkeypatch, "connecting")
    monkeypatch.setattr(relay_only, "PULL_SECONDS_MAX", 0.0)
    assert run_cli_command(["source", "failover", "--hook", "echo promoted"]) == 1
    told = capfd.readouterr().err
    assert "the relay does not pull from h:2 yet, so the hook has not run" in told
    assert "promoted" not in told


@pytest.mark.parametrize("words", [["--as", "ana"], ["--to", "h:2", "--as", ""], ["--to", "h:x", "--as", "ana"]])
def test_failover_with_incomplete_promotion_options_exits_with_a_usage_error(api: RunningApi, words: list[str]) -> None:
    assert run_cli_command(["source", "failover", *words]) == 2
    assert first(api) == "h:1"


@pytest.mark.parametrize(
    ("is_replica", "status", "runs", "code"), [(False, 0, 1, 0), (True, 0, 0, 0), (False, 7, 1, 1)]
)
@pytest.mark.process
def test_failover_runs_the_attach_hook_once_for_a_candidate_that_is_not_replicating(
    api: RunningApi, capfd: Captured, is_replica: bool, status: int, runs: int, code: int
) -> None:
    late = replace(behind(60), is_replica=is_replica)
    comparison = api.pair.n1.receiver.comparison
    comparison.known, comparison.later = [late], [[late], [late], [READY]]
    attach = ["--attach", f"echo attach $NEW_SOURCE_HOST $NEW_SOURCE_PORT; exit {status}"]
    assert run_cli_command(["source", "failover", *attach]) == 2
    assert run_cli_command(["source", "failover", "--to", "h:2", "--wait", "1m", *attach]) == code
    assert capfd.readouterr().err.count("attach h 2\n") == runs
    assert first(api) == ("h:1" if code else "h:2")


def test_failover_to_the_current_source_succeeds(api: RunningApi, capsys: Captured) -> None:
    """So a script that was interrupted before the promotion can be run again."""
    present = PromotionAssessment(address="h:1", verdict="source", version="9.7.4", seconds_behind=0)
    api.pair.n1.receiver.comparison.known = [present]
    assert run_cli_command(["source", "failover", "--wait", "1m", "--to", "h:1"]) == 0
    assert capsys.readouterr().out == "pulling from h:1\n"


def test_failover_does_not_wait_for_an_ineligible_candidate(api: RunningApi, capsys: Captured) -> None:
    """Nor is a wrong duration taken for no waiting."""
    refused = PromotionAssessment(address="h:2", verdict="unfit", reason="h:2: Access denied", hint="GRANT")
    api.pair.n1.receiver.comparison.known = [refused]
    assert run_cli_command(["source", "failover", "--wait", "1m", "--to", "h:2"]) == 1
    assert capsys.readouterr().err == "kingbus: h:2: Access denied (GRANT)\n"
    assert run_cli_command(["source", "failover", "--wait", "soon"]) == 2
    assert "--wait" in capsys.readouterr().err
    assert first(api) == "h:1"


@pytest.mark.parametrize(("seconds", "tries"), [([2, 1, 1], 1), ([2, 2], 0)])
def test_failover_is_attempted_to_a_candidate_that_has_almost_caught_up(
    api: RunningApi, seconds: list[int], tries: int
) -> None:
    """If it does not get the rest while the receiver stands still, the wait goes on. For one that makes no progress the
    receiver does not stand still.
    """
    receiver, refused = api.pair.n1.receiver, PromotionAssessment(address="h:2", verdict="unfit")
    first_look, *later = [behind(each) for each in seconds]
    receiver.comparison.known = [first_look]
    receiver.comparison.later = [[each] for each in (*later, refused)]
    receiver.refusal = "the relay has transactions that the source lacks"
    assert run_cli_command(["source", "failover", "--wait", "10m", "--to", "h:2"]) == 1
    assert sum(address == "h:2" for address, _ in receiver.checked) == tries
    assert first(api) == "h:1"


def lose_first_member(monkeypatch: pytest.MonkeyPatch, api: RunningApi, *, at: str, other_id: str = "") -> list[str]:
    """The options for a member that dies while it answers a request with this method. It has named the running one, or
    with `other_id` one whose URL leads to that from here.
    """
    lost, ask = api.url.replace("127.0.0.1", "localhost"), AdminClient.ask
    is_dead = False

    def asked(self: AdminClient, method: str, path: str, *more: Any, **options: Any) -> Any:
        nonlocal is_dead
        if path == "/cluster":
            return [{"Id": other_id or ask(self, "GET", "/status")["id"], "adminURLs": [api.url]}]
        if self.url == lost and is_dead:
            raise AdminApiError("Connection refused")
        data = ask(self, method, path, *more, **options)
        if self.url == lost and method == at:
            is_dead = True
            api.pair.n1.receiver.now.address = first(api)
            raise AdminApiError("the reply was interrupted")
        return data

    monkeypatch.setattr(AdminClient, "ask", asked)
    api.pair.n1.receiver.comparison.known = [READY]
    return ["--admin", lost, "--to", "h:2"]


@pytest.mark.parametrize("at", ["GET", "PUT"])
@pytest.mark.process
def test_failover_continues_on_another_member_when_the_first_dies(
    api: RunningApi, capfd: Captured, monkeypatch: pytest.MonkeyPatch, at: str
) -> None:
    """Before the change or after it; the hook runs once."""
    options = lose_first_member(monkeypatch, api, at=at)
    assert run_cli_command(["source", "failover", "--wait", "1m", "--hook", "echo promoted", *options]) == 0
    told = capfd.readouterr().err
    assert f"going on with {api.url}" in told
    assert told.count("promoted") == 1
    assert first(api) == "h:2"


def test_failover_does_not_fall_back_to_a_node_of_another_cluster(
    api: RunningApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = lose_first_member(monkeypatch, api, at="GET", other_id="feed")
    assert run_cli_command(["source", "failover", "--wait", "1m", *options]) == 1
    assert first(api) == "h:1"


def test_failover_without_a_reply_reports_that_its_outcome_is_unknown(
    api: RunningApi, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = lose_first_member(monkeypatch, api, at="PUT")
    assert run_cli_command(["source", "failover", "--wait", "1ms", *options]) == 1
    assert "it is unknown whether" in capsys.readouterr().err


@pytest.mark.parametrize(("accepted", "further"), [(f"{A}:1", f"{A}:2"), ("0-2-7..7", "0-2-9..9")])
def test_advice_to_accept_further_errant_transactions_keeps_the_accepted_ones(accepted: str, further: str) -> None:
    request = FailoverRequest(candidate_address="h:1", channel="", accepted_errant_gtids=accepted)
    options = PromotionOptions(failover_request=request, account=OperatorAccount("dba", Secret("")), timeout_seconds=1)

    *words, gtids = shlex.split(
        _carry_options_into_advice(f"--to h:1 --as USER --accept-errant {further}", options, [])
    )

    assert words == ["--to", "h:1", "--as", "dba", "--accept-errant"]
    assert GtidSet.parse(gtids) == GtidSet.parse(accepted).union(GtidSet.parse(further))


def test_advice_to_a_promotion_has_each_consent_once() -> None:
    request = FailoverRequest(candidate_address="h:1", channel="", accept_loss=True, accept_unproven_history=True)
    options = PromotionOptions(failover_request=request, account=OperatorAccount("dba", Secret("")), timeout_seconds=1)
    advice = _carry_options_into_advice(f"--to h:1 --as USER --accept-errant {A}:1 --accept-loss", options, [])
    assert advice == f"--to h:1 --as dba --accept-unproven --accept-errant {A}:1 --accept-loss"


def test_advice_after_a_refused_failover_keeps_its_hook(api: RunningApi, capsys: Captured) -> None:
    receiver, has, own = api.pair.n1.receiver, GtidSet.parse(f"{A}:1-5"), A.replace("50b", "60b")
    api.pair.shared.state.executed = has
    api.pair.shared.state.names_used.add("binlog.000001", 1)
    receiver.info = replace(
        receiver.info, server_uuid=own, gtid_executed=has.union(GtidSet.parse(f"{own}:1")), read_only=True
    )
    assert run_cli_command(["source", "failover", "--to", "h:2", "--hook", "echo moved"]) == 1
    assert f"--to h:2 --hook 'echo moved' --as USER --accept-errant {own}:1" in capsys.readouterr().err
