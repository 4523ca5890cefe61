"""A selection is all that a search lists, in the order of the log, or an error."""

import json

import pytest

from kingbus.admin.api.client import AdminClient
from kingbus.base.errors import KingbusError
from kingbus.cli.main import run_cli_command
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.recover.mistakes import selection
from kingbus.recover.mistakes.finding import SelectionSummary
from kingbus.recover.mistakes.selection import TransactionSelection, find_selected_transactions
from tests.support.admin.api_client import SOURCE
from tests.support.admin.running_api import RunningApi
from tests.support.changes import START, begin, change, query
from tests.support.relay_logs import QUERY, UUID_A, UUID_B, XID, BinlogFile, gtids
from tests.support.relay_node import RelayNode

Captured = pytest.CaptureFixture[str]
ORDER = [("update", "shop.orders", 2)]


def hold(api: RunningApi, *, before: str = "", restarts: bool = False, size: int = 100) -> None:
    """Connection 7 makes b:11-14 in one file, and a:15-16 in the next; 8 makes a:17."""
    node = RelayNode()
    node.session(start_set=gtids(before))
    first = BinlogFile("binlog.000001", UUID_B, gtids(before), time=START)
    for number in range(11, 15):
        change(first, number, ORDER if number != 12 else [("insert", "shop.items", 1)])
    first.rotate("binlog.000002")
    previous = gtids(before).union(gtids("b:11-14"))
    second = BinlogFile("binlog.000002", UUID_A, previous, time=START, created=START * restarts)
    change(second, 15, ORDER)
    change(second, 16, ORDER)
    begin(second, 17)
    second._add(QUERY, query("BEGIN", thread=8), in_transaction=True)
    second._add(XID, bytes(8), in_transaction=True, ends=True)
    node.hold(first, size=size)
    node.hold(second, size=size)
    api.pair.n2.channel.relay = node.relay


def selected(api: RunningApi, named: GtidSet | None = None, **given: str) -> list[int]:
    with AdminClient(api.url) as client:
        found = find_selected_transactions(
            client, "", TransactionSelection(gtids=named, search_conditions=given), SelectionSummary()
        )
    return [int(each["gtid"].rpartition(":")[2]) for each in found]


@pytest.mark.parametrize("size", [1, 100])
def test_transactions_are_selected_by_connection_table_and_large_gtid_sets(
    api: RunningApi, monkeypatch: pytest.MonkeyPatch, capsys: Captured, size: int
) -> None:
    hold(api, size=size)
    assert selected(api, connection="7", table="shop.orders") == [11, 13, 14, 15, 16]
    assert selected(api, gtids("a:16-17"), connection="8") == [17]
    assert run_cli_command(["binlog", "find", "--connection", "8", "--json"]) == 0
    assert [each["connection"] for each in json.loads(capsys.readouterr().out)] == [8]
    monkeypatch.setattr(selection, "_GROUP_CHARS", selection._REQUEST_GTID_SET_CHARS_MAX)  # one part for each
    assert selected(api, gtids("a:15:17,b:11:13")) == [11, 13, 15, 17]
    with pytest.raises(KingbusError, match=":18 is not in the log"):
        selected(api, gtids("a:15:18"))
    with pytest.raises(KingbusError, match="no transaction matches"):
        selected(api, connection="9")


def test_undo_rejects_a_transaction_selection_that_may_be_incomplete_or_ambiguous(
    api: RunningApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    hold(api, before="b:1-10", restarts=True)
    since = {"from": f"@{START + 11}"}
    with pytest.raises(KingbusError, match="only begin at"):
        selected(api, table="shop.orders")
    with pytest.raises(KingbusError, match=r"restarted or replaced at .*binlog\.000002"):
        selected(api, connection="7", **since)
    assert selected(api, connection="7", to=f"@{START + 13}", **since) == [11, 12]
    monkeypatch.setattr(selection, "SELECTED_TRANSACTIONS_MAX", 6)
    with pytest.raises(KingbusError, match="more than 6 transactions"):
        selected(api, **since)
    with AdminClient(api.url) as client:
        client.ask("PUT", "/binlog/syncer/start", SOURCE)
    api.pair.n1.receiver.now.status = "stopped"
    with pytest.raises(KingbusError, match="may be behind"):
        selected(api, table="shop.items", **since)


@pytest.mark.parametrize(
    ("words", "why"),
    [
        ([], "name the transactions"),
        (["--table", "", "--connection", "7"], "--table is empty"),
        (["--connection", "0"], "--connection"),
        (["--table", "orders"], "--table: 'orders' has no schema"),
        (["0-1-1..200001"], "at most 200,000"),
    ],
)
def test_undo_with_an_invalid_transaction_selection_is_a_usage_error(
    words: list[str], why: str, capsys: Captured
) -> None:
    assert run_cli_command(["recover", "undo", *words, "--target", "mysql://dba@source:3306"]) == 2
    assert why in capsys.readouterr().err
