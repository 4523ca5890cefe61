"""`kingbus binlog find` against a node's API: what it prints, and what it refuses."""

import json
import threading

import httpx
import pytest
import trio

from kingbus.archive.errors import ArchiveEncryptionKeyError
from kingbus.cli.common.outcomes import ExitCode
from kingbus.cli.main import run_cli_command
from kingbus.recover.node import find_routes
from kingbus.recover.search import question
from kingbus.recover.search import transaction_search as search
from kingbus.recover.search.limits import format_relay_lag_warning
from kingbus.relay.log import walk
from kingbus.relay.log.served_rows import PurgedWhileReadingError
from tests.support.admin.running_api import RunningApi
from tests.support.archived_node import ArchivedNode
from tests.support.changes import START, change, prepare, run
from tests.support.relay_logs import UUID_A, BinlogFile, gtids
from tests.support.relay_node import RelayNode
from tests.support.waiting import wait_for

Captured = pytest.CaptureFixture[str]


@pytest.mark.parametrize("tables", ["`shop`.`orders`", "`a.b`.`c``d`, shop.orders"])
def test_the_table_option_accepts_the_usual_table_pattern_syntax(log: RelayNode, capsys: Captured, tables: str) -> None:
    assert run_cli_command(["binlog", "find", "--table", tables, "--kind", "ddl"]) == 0
    assert "DROP TABLE `orders`" in capsys.readouterr().out


def test_find_shows_the_time_gtid_and_thread_of_a_drop_table(log: RelayNode, capsys: Captured) -> None:
    """One command; the same facts as JSON."""
    assert run_cli_command(["binlog", "find", "--table", "shop.orders", "--kind", "ddl"]) == 0
    heading, made, dropped = capsys.readouterr().out.splitlines()
    assert heading.startswith("TIME")
    assert "CREATE TABLE" in made
    assert "2023-11-14T22:13:29.000005Z" in dropped
    assert "shop.orders" in dropped
    assert "DROP TABLE `orders`" in dropped
    assert run_cli_command(["binlog", "find", "--table", "shop.orders", "--kind", "ddl", "--json"]) == 0
    found = json.loads(capsys.readouterr().out)[1]
    assert found["gtid"] == str(gtids("a:9"))
    assert (found["kind"], found["tables"], found["rows"]) == ("ddl", ["shop.orders"], 0)
    assert found["thread_id"] == 7


def test_times_are_shown_in_utc(log: RelayNode, capsys: Captured, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without a zone it is this machine's, which the answer says."""
    assert run_cli_command(["binlog", "find", "--time", "2023-11-14 23:13:24 Europe/Berlin"]) == 0
    told, heading, before, after = capsys.readouterr().out.splitlines()
    assert told == "time 2023-11-14 23:13:24+01:00 is 2023-11-14T22:13:24Z"
    assert heading.startswith("SIDE")
    assert (before.split()[0], after.split()[0]) == ("before", "after")
    assert run_cli_command(["binlog", "find", "--time", "2023-11-14 22:13:24Z", "--json"]) == 0
    sides = {each["side"]: each["gtid"][-1] for each in json.loads(capsys.readouterr().out)}
    assert sides == {"before": "3", "after": "4"}


def test_find_reports_gtids_missing_from_the_log(log: RelayNode, capsys: Captured) -> None:
    """What is there is found nevertheless."""
    own = str(gtids("a:1"))[:36]
    assert run_cli_command(["binlog", "find", "--gtid", f"{own}:9-11", "--json"]) == ExitCode.NOT_EXACT
    output = capsys.readouterr()
    assert [each["gtid"] for each in json.loads(output.out)] == [f"{own}:9"]
    assert output.err == f"kingbus: {own}:10-11 is not in the log that the relay has received\n"
    assert run_cli_command(["binlog", "find", "--gtid", "0-1-7", "--json"]) == ExitCode.NOT_EXACT
    assert capsys.readouterr().err == "kingbus: 0-1-7 is not in the log that the relay has received\n"


def test_find_warns_if_the_time_range_starts_before_the_oldest_binlog(api: RunningApi, capsys: Captured) -> None:
    """If nothing is found there, that proves nothing."""
    node = RelayNode()
    node.session(start_set=gtids("a:1"))
    file = BinlogFile("binlog.000002", UUID_A, gtids("a:1"), time=START - 1)
    change(file, 2, [("insert", "shop.orders", 1)])
    node.hold(file)
    api.pair.n2.channel.relay = node.relay
    early, begins = "2023-11-14 22:13:19Z", "2023-11-14 22:13:20Z"
    why = "kingbus: log and archive only begin at 2023-11-14T22:13:20Z\n"
    for time, told in ((early, why), (begins, "")):
        for option in ("--from", "--to"):
            assert run_cli_command(["binlog", "find", option, time, "--json"]) == (ExitCode.NOT_EXACT if told else 0)
            assert capsys.readouterr().err == told
    assert (
        run_cli_command(["binlog", "find", "--from", early, "--gtid", str(gtids("a:1")), "--json"])
        == ExitCode.NOT_EXACT
    )
    assert (
        capsys.readouterr().err
        == f"{why[:-1]}; {gtids('a:1')} is older than log and archive, so it cannot be searched\n"
    )


def test_empty_find_result_explains_which_changes_binlogs_do_not_record(log: RelayNode, capsys: Captured) -> None:
    assert run_cli_command(["binlog", "find", "--statement", "delete from orders"]) == 0
    assert "row events have no statement text" in capsys.readouterr().err
    assert run_cli_command(["binlog", "find", "--table", "shop.items"]) == 0
    assert "cascade" in capsys.readouterr().err
    assert run_cli_command(["binlog", "find", "--table", "shop.orders"]) == 0
    assert "kingbus: " not in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "numbers"),
    [
        ("--min-rows 6", "234"),
        ("--min-rows 7", "34"),
        ("--min-rows 100000", "4"),
        ("--min-rows 6 --limit 1", "2"),
        ("--min-rows 6 --kind delete", "24"),
        ("--min-rows 2 --table shop.orders", "24"),
    ],
)
@pytest.mark.parametrize("size", [3, 100])
def test_find_filters_transactions_by_the_number_of_changed_rows(
    api: RunningApi, capsys: Captured, options: str, numbers: str, size: int
) -> None:
    """Only the rows that were asked about count, and a statement may have changed any number."""
    node = RelayNode()
    file = BinlogFile("binlog.000001", UUID_A, gtids(""), time=START)
    change(file, 1, [("delete", "shop.orders", 1)])
    change(file, 2, [("delete", "shop.orders", 6)])
    change(file, 3, [("delete", "shop.orders", 1), ("insert", "shop.items", 6)])
    run(file, 4, "DELETE FROM orders")
    node.hold(file, size=size)
    api.pair.n2.channel.relay = node.relay
    assert run_cli_command(["binlog", "find", *options.split(), "--json"]) == 0
    assert "".join(each["gtid"][-1] for each in json.loads(capsys.readouterr().out)) == numbers


def test_find_suggests_a_recover_command_on_the_last_line_of_stderr(log: RelayNode, capsys: Captured) -> None:
    for kind, words in ("insert", f"undo {gtids('a:8')}"), ("ddl", f"plan --before {gtids('a:9')}"):
        assert run_cli_command(["binlog", "find", "--kind", kind]) == 0
        output = capsys.readouterr()
        assert f": kingbus recover {words} --target " in output.err.splitlines()[-1]
        assert "recover" not in output.out


@pytest.mark.parametrize(
    ("status", "until", "why"),
    [
        ({}, None, ""),
        ({"status": "stopped"}, None, "not running (stopped)"),
        ({"status": "stopped", "mysql_addr": ""}, None, ""),
        ({"seconds_behind_source": 40}, None, "40 s behind"),
        ({"seconds_behind_source": 40}, START - 1, ""),
        ({"clock_difference_seconds": 30}, None, "silent for 31 s"),
    ],
)
def test_find_warns_if_the_relay_has_not_yet_received_the_requested_time_range(
    status: dict[str, object], until: int | None, why: str
) -> None:
    receiver = {"status": "running", "mysql_addr": "db:3306", "seconds_behind_source": 0}
    receiver |= {"received_until": "2023-11-14T22:13:20Z", "last_received": "2023-11-14T22:00:00Z"}
    told = format_relay_lag_warning(receiver | status, until=until, now=START + 1)
    assert why in told
    assert bool(told) == bool(why)


@pytest.mark.parametrize("held", [1, 100])
def test_find_does_not_list_a_rolled_back_xa_transaction_as_a_change(
    api: RunningApi, capsys: Captured, monkeypatch: pytest.MonkeyPatch, held: int
) -> None:
    """Also if its id is used again, and if it ends after what is searched."""
    monkeypatch.setattr(question, "HELD_MAX", held)
    node, file = RelayNode(), BinlogFile("binlog.000001", UUID_A, gtids(""), time=START)
    prepare(file, 1, "aa")
    run(file, 2, "XA COMMIT X'aa',X'',1")
    prepare(file, 3, "aa")
    prepare(file, 4, "bb")
    prepare(file, 5, "cc", commits=True)
    run(file, 6, "XA ROLLBACK X'aa',X'',1")
    prepare(file, 7, "aa")
    run(file, 8, "XA COMMIT X'aa',X'',1")
    node.hold(file, size=5)
    api.pair.n2.channel.relay = node.relay
    assert run_cli_command(["binlog", "find", "--table", "shop.orders", "--json"]) == 0
    output = capsys.readouterr()
    listed = {each["gtid"][-1]: each["xa"] for each in json.loads(output.out)}
    assert listed == {"1": "committed", "4": "prepared", "5": None, "7": "committed"}
    assert f"rolled back, and are not listed: {gtids('a:3')};" in output.err
    assert f"only prepared, as far as the log goes: {gtids('a:4')}\n" in output.err
    assert run_cli_command(["binlog", "find", "--gtid", str(gtids("a:3"))]) == 0
    shown = capsys.readouterr().out
    assert "rolled back" in shown
    assert "delete" not in shown


def test_find_reports_when_the_result_limit_is_reached(log: RelayNode, capsys: Captured) -> None:
    assert run_cli_command(["binlog", "find", "--limit", "3", "--json"]) == 0
    output = capsys.readouterr()
    assert len(json.loads(output.out)) == 3
    assert "stopped after 3" in output.err
    assert run_cli_command(["binlog", "find", "--table", "shop.nothing"]) == 0
    assert "nothing found" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "code", "why"),
    [
        (["--time", "soon"], 2, "--time: 'soon' is not a time"),
        (["--time", "2026-10-25 02:30 Europe/Berlin"], 2, "came twice"),
        (["--time", "2999-01-01"], 1, "time: 2999-01-01 00:00:00+00:00 is in the future"),
        (["--time", "2001-01-01"], 1, "2001-01-01 00:00:00+00:00 is before the oldest transaction"),
        (["--time", "2023-11-14", "--kind", "ddl"], 2, "time cannot be combined with other conditions"),
        (["--from", "2023-11-15", "--to", "2023-11-14"], 2, "from is later than to"),
        (["--table", "orders"], 2, "'orders' has no schema"),
        (["--table", "shop.orders,items"], 2, "has 'items': write DB.TABLE"),
        (["--table", "shop.ord%"], 2, "% is not a wildcard"),
        (["--kind", "drop"], 2, "'drop' is not one of ddl, insert, update, delete"),
        (["--gtid", "nonsense"], 2, "gtid:"),
        (["--channel", "none"], 1, "no such channel"),
        (["--limit", "0"], 2, "limit"),
        (["--cluster-key-file", "x"], 2, "--data-dir"),
        (["--data-dir", "/nowhere"], 1, "/nowhere"),
    ],
)
def test_invalid_arguments_print_a_one_line_error(
    log: RelayNode, capsys: Captured, arguments: list[str], code: int, why: str
) -> None:
    """One line that names the option."""
    assert run_cli_command(["binlog", "find", *arguments]) == code
    output = capsys.readouterr()
    assert why in output.err
    assert len(output.err.splitlines()) == 1
    assert not output.out


def test_find_warns_and_searches_only_the_log_if_the_archive_is_unreachable(
    api: RunningApi, log: RelayNode, capsys: Captured
) -> None:
    """The log is searched nevertheless."""
    archived = ArchivedNode(log)
    archived.store.calls_left = 0
    api.pair.n2.channel.archive = archived.archiver
    assert run_cli_command(["binlog", "find", "--kind", "DDL", "--json"]) == ExitCode.NOT_EXACT
    output = capsys.readouterr()
    assert len(json.loads(output.out)) == 2
    assert "only the log was searched, not the archive: " in output.err


def test_a_wrong_archive_key_fails_only_searches_that_need_the_archive(
    api: RunningApi, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    def load() -> None:
        raise ArchiveEncryptionKeyError("the archive has another key")

    old = BinlogFile("binlog.000001", UUID_A, gtids(""), time=START)
    run(old, 1, "CREATE TABLE orders (id INT)")
    new = BinlogFile("binlog.000002", UUID_A, gtids("a:1"), time=START)
    run(new, 2, "DROP TABLE orders")
    old.rotate(new.name)
    node = RelayNode()
    node.hold(old, new)
    archived = ArchivedNode(node)
    monkeypatch.setattr(archived.catalogue, "load", load)
    api.pair.n2.channel.relay, api.pair.n2.channel.archive = node.relay, archived.archiver
    assert run_cli_command(["binlog", "find"]) == ExitCode.NOT_EXACT
    archived.purge(1)
    began = node.relay.state.files[0].first_time
    for options in (f"--gtid {gtids('a:2')}", f"--from {began + 1}"):
        assert run_cli_command(f"binlog find {options}".split()) == 0
        assert "only the log was searched" in capsys.readouterr().err
    older = ("", f"--gtid {gtids('a:1-2')}", f"--from {began}", f"--time {began}")
    for command in (*(f"binlog find {each}" for each in older), "archive list"):
        assert run_cli_command(command.split()) == 1
        assert tuple(capsys.readouterr()) == ("", "kingbus: the archive has another key\n")


def test_search_is_cancelled_when_the_client_disconnects(
    api: RunningApi, log: RelayNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """And makes room for the next one; more than the node allows are refused."""
    begun = threading.Semaphore(0)
    step = search.TransactionSearch.step

    async def endless(self: search.TransactionSearch) -> object:
        await step(self)
        begun.release()
        await trio.sleep(0.01)
        return []

    monkeypatch.setattr(question, "PROGRESS_SECONDS", 0)
    with monkeypatch.context() as patch, httpx.Client(base_url=api.url) as client:
        patch.setattr(search.TransactionSearch, "step", endless)
        with client.stream("GET", "/binlog/find"), client.stream("GET", "/binlog/find"):
            assert begun.acquire(timeout=10)
            refused = client.get("/binlog/find")
            assert refused.status_code == 503
            assert "busy with 2 searches" in refused.json()["message"]

    def answered() -> httpx.Response | None:
        answer = httpx.get(f"{api.url}/binlog/find")
        return answer if answer.status_code == 200 else None

    answer = wait_for(answered, what="a search that is not refused")
    assert answer.headers["content-type"] == find_routes.NDJSON_MEDIA_TYPE
    assert json.loads(answer.text.splitlines()[-1]) == {
        "message": "success",
        "is_cut": False,
        "warning": None,
        "warnings": [],
    }


def test_a_failed_search_prints_an_error_and_no_partial_results(
    log: RelayNode, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What was found before is not shown as if it were everything."""
    step = search.TransactionSearch.step

    async def purged(self: search.TransactionSearch) -> object:
        if self.scan_progress.read:
            raise PurgedWhileReadingError("binlog.000001 was purged while it was read")
        return await step(self)

    monkeypatch.setattr(walk, "STEP_BYTES", 1)
    monkeypatch.setattr(search.TransactionSearch, "step", purged)
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)  # with a progress bar
    assert run_cli_command(["binlog", "find", "--json"]) == 1
    output = capsys.readouterr()
    assert not output.out
    assert "kingbus: binlog.000001 was purged while it was read" in output.err
