"""`kingbus source give-up` shows what is given up before it asks the cluster."""

from functools import partial
from typing import Any

import pytest

from kingbus.admin.api.client import AdminClient
from kingbus.cli.main import run_cli_command
from kingbus.failover.commands import give_up
from kingbus.relay.log.file_content import read_chunk
from tests.support.admin.running_api import RunningApi
from tests.support.relay_logs import gtids
from tests.support.relay_node import RelayNode
from tests.support.sql.sessions import read_binlog_events

Captured = pytest.CaptureFixture[str]


@pytest.fixture
def given_up(api: RunningApi, log: RelayNode, monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """The bodies of the requests that would give something up."""
    channel = api.pair.n2.channel
    channel.list_binlog_events = partial(read_binlog_events, log.relay)
    channel.read_binlog_bytes = partial(read_chunk, log.relay)
    bodies: list[Any] = []
    ask = AdminClient.ask

    def noting(client: AdminClient, method: str, path: str, *more: Any, **options: Any) -> Any:
        if (method, path) == ("PUT", "/binlog/syncer/give-up"):
            return bodies.append(*more)
        return ask(client, method, path, *more, **options)

    monkeypatch.setattr(AdminClient, "ask", noting)
    return bodies


def test_give_up_command_prints_the_row_changes_of_the_discarded_transactions(
    given_up: list[Any], capsys: Captured
) -> None:
    stray = str(gtids("a:8-9"))
    assert run_cli_command(["source", "give-up", stray, "--yes"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert f"{gtids('a:8')}  insert  shop.orders  rows: 8" in lines[0]
    assert lines[1].startswith("    insert shop.orders")
    assert lines[-2].startswith("    DROP TABLE `orders`")
    assert "keep their changes" in lines[-1]
    assert given_up == [{"gtid_set": stray}]


def test_give_up_dry_run_limits_its_output_and_changes_nothing(
    given_up: list[Any], capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(give_up, "TRANSACTIONS_MAX", 1)
    monkeypatch.setattr(give_up, "ROWS_MAX", 2)
    assert run_cli_command(["source", "give-up", str(gtids("a:7-10")), "--dry-run"]) == 0
    _, _, _, rows, transactions, absent, last = capsys.readouterr().out.splitlines()
    assert "more rows: kingbus binlog events binlog.000001 --rows --from" in rows
    assert "kingbus binlog find --gtid" in transactions
    assert absent.startswith("some transactions are not shown") and str(gtids("a:10")) in absent
    assert "nothing was given up" in last and not given_up


def test_give_up_needs_yes_without_a_terminal_and_refuses_an_invalid_gtid_set(
    given_up: list[Any], capsys: Captured
) -> None:
    assert run_cli_command(["source", "give-up", str(gtids("a:9"))]) == 1
    assert "add --yes" in capsys.readouterr().err
    assert [run_cli_command(["source", "give-up", text]) for text in ("", "yesterday")] == [2, 2]
    assert not given_up
