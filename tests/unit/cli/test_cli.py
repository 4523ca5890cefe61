"""The commands: what they print, their exit codes, and one clear line when something is wrong."""

import json
import re
from pathlib import Path

import pytest

from kingbus.base.pb.command_pb2 import LogEnd, MemberAttributes, User
from kingbus.cli.main import run_cli_command
from kingbus.cli.run import build_standalone_node_options
from kingbus.cluster.storage.at_rest import LogEncodingStatus
from tests.support.admin.fakes import FakeArchive
from tests.support.admin.running_api import RunningApi
from tests.support.lost_majority import Machine

Captured = pytest.CaptureFixture[str]


def failed(arguments: list[str], code: int, capsys: Captured) -> str:
    """The one line on stderr of a command that must fail with this code."""
    assert run_cli_command(arguments) == code
    found = capsys.readouterr()
    assert found.out == ""
    assert found.err.count("\n") == 1
    assert "Traceback" not in found.err
    return found.err


def test_the_version_option_prints_the_program_name_and_version(capsys: Captured) -> None:
    """`--version` prints name and version."""
    assert run_cli_command(["--version"]) == 0
    assert capsys.readouterr().out.startswith("kingbus ")


@pytest.mark.parametrize(
    "arguments",
    [
        ["nothing"],
        ["member", "add"],
        ["member", "add", "n3"],
        ["status", "--colour"],
        ["run"],
        ["run", "--config", "a", "--source", "b"],
        ["server", "start", "--addr", "h:1", "--user", "u"],
        ["user", "set", "ana"],
        ["status", "--token-file", "/nonexistent/token"],
        ["status", "--token-file", "/dev/null"],
        ["status", "--admin", "localhost"],
        ["status", "--admin", "foo:1"],
        ["status", "--admin", "http://h:port"],
        ["run", "--config", "a", "--listen", "127.0.0.1:1"],
        ["source", "set", "--addr", "h:1", "--user", ""],
        ["binlog", "purge"],
        ["binlog", "purge", "--to", "a", "--before", "2026-11-21"],
    ],
)
def test_usage_errors_print_one_line_and_exit_with_2(arguments: list[str], capsys: Captured) -> None:
    """What cannot be meant ends with 2 and one line."""
    failed(arguments, 2, capsys)


def test_a_password_in_the_source_url_is_refused(
    capsys: Captured, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """It would show in `ps`; the message does not repeat it."""
    monkeypatch.setenv("KINGBUS_SERVER_PASSWORD", "x")
    arguments = ["run", "--source", "mysql://u:hunter2@h:1", "--data-dir", str(tmp_path)]

    line = failed([*arguments, "--server-user", "r"], 2, capsys)
    assert "hunter2" not in line
    assert "KINGBUS_SOURCE_PASSWORD" in line


@pytest.mark.parametrize("url", ["mysql://u@h:1?x=1", "mysql://u@h:1/d", "mysql://u@h:1#f", "h:1"])
def test_unsupported_parts_of_a_source_url_are_refused(
    url: str, capsys: Captured, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Not silently left out."""
    monkeypatch.setenv("KINGBUS_SERVER_PASSWORD", "x")
    arguments = ["run", "--source", url, "--data-dir", str(tmp_path), "--server-user", "r"]
    assert "must be mysql://USER@HOST:PORT" in failed(arguments, 2, capsys)


@pytest.mark.parametrize(("scheme", "flavor"), [("mysql", "auto"), ("mariadb", "mariadb")])
def test_the_scheme_of_the_source_url_may_name_its_flavor(
    scheme: str, flavor: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("KINGBUS_SERVER_PASSWORD", "x")
    options = build_standalone_node_options(f"{scheme}://a%40b@h", tmp_path, "127.0.0.1:3390", None, "r")
    source = options.config.source
    assert (source.flavor, source.user, str(source.addresses[0])) == (flavor, "a@b", "h:3306")


def test_a_missing_configuration_file_is_reported_with_its_path(capsys: Captured, tmp_path: Path) -> None:
    """It is named once a line."""
    path = tmp_path / "none.yaml"
    assert run_cli_command(["run", "--config", str(path)]) == 2
    lines = capsys.readouterr().err.splitlines()
    assert lines[0] == f"{path}: No such file or directory"


def test_a_token_with_control_characters_is_refused_without_being_printed(capsys: Captured, tmp_path: Path) -> None:
    """One line that names the file and does not show the token."""
    file = tmp_path / "token"
    file.write_text("ge\x07heim\n")
    line = failed(["status", "--token-file", str(file)], 2, capsys)
    assert str(file) in line
    assert "heim" not in line


def test_run_without_a_config_file_requires_listener_user_and_password(capsys: Captured, tmp_path: Path) -> None:
    """Without both, exit 2 before anything is created."""
    arguments = ["run", "--source", "mysql://u@h:1", "--data-dir", str(tmp_path / "d")]

    assert "KINGBUS_SERVER_PASSWORD" in failed(arguments, 2, capsys)
    assert not (tmp_path / "d").exists()


def test_a_refused_connection_prints_a_hint_and_exits_with_1(capsys: Captured) -> None:
    """A refused connection is one line with a hint, exit code 1."""
    line = failed(["status", "--admin", "http://127.0.0.1:1"], 1, capsys)

    assert "check that the node is running" in line


def test_config_check_prints_each_problem_with_its_key(capsys: Captured, tmp_path: Path) -> None:
    """Every problem with its key on a line of its own, exit 2; a good file exits 0."""
    path = tmp_path / "kingbus.yaml"
    path.write_text("name: n1\ncolour: green\nelection-timeout: 1ms\n")

    assert run_cli_command(["config", "check", str(path)]) == 2
    lines = capsys.readouterr().err.splitlines()
    assert any("colour: unknown key" in line for line in lines)
    assert any("peer-url: is required" in line for line in lines)
    assert any("election-timeout" in line for line in lines)

    path.write_text("name: n1\npeer-url: http://127.0.0.1:1\ndata-dir: d\n")
    assert run_cli_command(["config", "check", str(path)]) == 0
    assert "no problems" in capsys.readouterr().out

    path.write_text("name: n1\npeer-url: http://0.0.0.0:1\ndata-dir: d\n")
    assert run_cli_command(["config", "check", str(path)]) == 2
    assert run_cli_command(["config", "check", "--join", str(path)]) == 0


def test_config_check_finds_the_problems_that_would_fail_a_start(
    capsys: Captured, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Secrets that are missing, empty or malformed, beside what is wrong with the keys."""
    monkeypatch.delenv("KINGBUS_SERVER_PASSWORD", raising=False)
    path, empty, sound = tmp_path / "kingbus.yaml", tmp_path / "empty", tmp_path / "sound"
    empty.write_text("\n")
    sound.write_text("secret\n")
    start = "name: n1\npeer-url: http://127.0.0.1:1\ndata-dir: d\nreserve-data-size: 1GB\n"

    def complaints(text: str) -> dict[str, str]:
        path.write_text(text)
        code = run_cli_command(["config", "check", str(path)])
        told = capsys.readouterr()
        lines = told.err.splitlines()
        assert code == (2 if lines else 0), told
        if lines:
            assert f"{len(lines) - 1} problem" in lines.pop()
        lines = [line.removeprefix(f"{path}: ") for line in lines]
        return {line.partition(": ")[0]: line.partition(": ")[2] for line in lines}

    server = "server: {addr: '127.0.0.1:3390', user: r}\n"
    assert complaints(start + "colour: green\n" + server).keys() == {"colour", "server.password-file"}
    monkeypatch.setenv("KINGBUS_SERVER_PASSWORD", "x")
    assert complaints(start + server) == {}
    keys = {
        "auth": f"{{token-file: {empty}, read-token-file: {tmp_path}/none}}",
        "cluster-key-file": f"{sound}",
        "source": f"{{addr: 'h:1', user: u, password-file: {tmp_path}/none}}",
        "server": f"{{addr: '127.0.0.1:3390', user: r, password-file: {tmp_path}}}",
    }
    found = complaints(start + "".join(f"{key}: {value}\n" for key, value in keys.items()))
    assert found.keys() == {
        *("auth.token-file", "auth.read-token-file", "cluster-key-file"),
        *("source.password-file", "server.password-file"),
    }
    assert "is empty" in found["auth.token-file"]
    assert "secret" not in str(found.values()).replace(str(sound), "")
    assert complaints(start + f"auth: {{token-file: {sound}}}\n") == {}


def test_status_prints_the_verdict_first_and_internals_only_with_verbose(api: RunningApi, capsys: Captured) -> None:
    """The verdict first; what a node has inside only if asked for; `--json` has the same facts."""
    assert run_cli_command(["status"]) == 0
    text = capsys.readouterr().out
    assert text.startswith("OK 2 of 2 members up; one more failure stops the cluster\n")
    assert "leader" in text
    assert "state_hash" not in text
    api.pair.at_rest = LogEncodingStatus(
        level=3, key_id="5eed", data_bytes=400, stored_bytes=100, segments=3, transformed_segments=2, sealed_segments=1
    )
    assert run_cli_command(["status", "--verbose"]) == 0
    text = capsys.readouterr().out
    assert "zstd level 3, sealed with cluster-key 5eed, 100 bytes stored for 400 (x 0.25)" in text
    assert "of 3 segments 2 transformed, 1 sealed" in text
    assert "state_hash" in text

    assert run_cli_command(["status", "--json"]) == 0
    facts = json.loads(capsys.readouterr().out)
    assert [member["name"] for member in facts["cluster"]] == ["n1", "n2"]
    assert facts["source"]["status"] == "stopped"
    assert facts["verdict"]["status"] == "OK"


def test_status_lists_the_recoveries(api: RunningApi, capsys: Captured) -> None:
    """If there are any: where each ends."""
    assert run_cli_command(["status"]) == 0
    assert "recover" not in capsys.readouterr().out.lower()
    end = LogEnd(file=1, file_name="binlog.000007", position=4711, time=1_700_000_000)
    api.pair.shared.state.users = {"r1": User(name="r1", end=end, expires=1_700_009_999)}
    assert run_cli_command(["status"]) == 0
    line = next(line for line in capsys.readouterr().out.splitlines() if line.startswith("r1"))
    assert line.split() == [
        "r1", "2023-11-14T22:13:20Z", "binlog.000007", "4711", "2023-11-15T00:59:59Z",
    ]  # fmt: skip


def test_status_command_succeeds_and_reports_no_leader_when_there_is_none(api: RunningApi, capsys: Captured) -> None:
    """What the leader alone knows is told as missing."""
    api.pair.shared.leader_id = 0

    assert run_cli_command(["status"]) == 0
    assert "no leader" in capsys.readouterr().out


def test_member_commands_change_the_membership_and_print_the_members(api: RunningApi, capsys: Captured) -> None:
    """Add, update, promote, remove, list and transfer go to the API and print the members."""
    add = ["member", "add", "n3", "--peer-url", "http://127.0.0.1:5003", "--learner"]
    assert run_cli_command(add) == 0
    table = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert {line[0]: line[2] for line in table[1:]} == {"n1": "leader", "n2": "voter", "n3": "learner"}
    assert "exists already" in failed(add, 1, capsys)
    assert run_cli_command(["member", "update", "n3", "--peer-url", "http://127.0.0.1:6003"]) == 0
    assert "6003" in capsys.readouterr().out
    assert run_cli_command(["member", "promote", "n3"]) == 0
    assert "learner" not in capsys.readouterr().out
    assert run_cli_command(["member", "remove", "n3"]) == 0
    assert "n3" not in capsys.readouterr().out
    replace = ["member", "replace", "n2"]
    assert "is unknown" in failed([*replace, "n4"], 1, capsys)
    assert run_cli_command([*replace, "n4", "--peer-url", "http://127.0.0.1:5004"]) == 0
    assert "5004" in capsys.readouterr().out
    assert run_cli_command(["member", "replace", "n4", "n2", "--peer-url", "http://127.0.0.1:5002"]) == 0
    capsys.readouterr()
    assert run_cli_command(["member", "list", "--json"]) == 0
    assert [member["name"] for member in json.loads(capsys.readouterr().out)] == ["n1", "n2"]
    assert run_cli_command(["member", "transfer-leader", "n2"]) == 0
    assert capsys.readouterr().out == "n2 leads\n"


def test_source_commands_configure_start_and_stop_the_receiver(
    api: RunningApi, capsys: Captured, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`set` stores, its password from a file or the environment; start, stop, status follow."""
    password = tmp_path / "password"
    password.write_text("hunter2\n")
    set_source = ["source", "set", "--addr", "10.0.0.9:3306,10.0.0.8:3306", "--user", "repl"]

    assert run_cli_command([*set_source, "--password-file", str(password)]) == 0
    config = api.pair.shared.state.source_config
    assert config is not None
    assert list(config.addresses) == ["10.0.0.9:3306", "10.0.0.8:3306"]
    assert not config.started
    api.pair.n1.receiver.checked.clear()  # `set` has asked for the size of its files
    assert run_cli_command(["source", "start"]) == 0
    assert api.pair.n1.receiver.checked == [("10.0.0.9:3306", "hunter2")]
    assert capsys.readouterr().out.endswith("started the receiver\n")
    assert "started (replication is running; stop it first: kingbus source stop)" in failed(set_source, 1, capsys)
    assert run_cli_command(["source", "stop"]) == 0
    monkeypatch.setenv("KINGBUS_SOURCE_PASSWORD", "hunter3")
    assert run_cli_command([*set_source, "--server-id", "9", "--start-from", "now"]) == 0
    assert run_cli_command([*set_source, "--mode", "position", "--compression", "zlib"]) == 0
    config = api.pair.shared.state.source_config
    assert config is not None
    assert (config.start_from, config.mode, config.compression) == ("earliest", "position", "zlib")
    assert config.flavor == ""
    assert capsys.readouterr().out.endswith("stored the settings of the source\n")
    assert "mode" in failed([*set_source, "--mode", "file"], 1, capsys)
    of_mariadb = ["--mode", "gtid", "--flavor", "mariadb", "--start-from", "0-1-5"]
    assert run_cli_command([*set_source, *of_mariadb]) == 0
    assert run_cli_command(set_source) == 0, "what is not said stays"
    assert api.pair.shared.state.source_config.flavor == "mariadb"
    assert api.pair.shared.state.source_config.start_from == "0-1-5"
    assert run_cli_command(["source", "status"]) == 0
    text = capsys.readouterr().out
    assert "10.0.0.9:3306" in text
    assert "not connected (--tls preferred)" in text
    assert "_" not in text, "labels, not the names of fields"
    assert "hunter" not in text
    api.pair.n1.receiver.refusal = "Access denied for user 'repl'@'x'"
    assert "Access denied for user 'repl'@'x'" in failed(["source", "start"], 1, capsys)
    tried = api.pair.n1.receiver.checked[-2:]
    assert tried == [("10.0.0.9:3306", "hunter3"), ("10.0.0.8:3306", "hunter3")]


def test_server_commands_control_the_listener_and_binlog_commands_list_its_files(
    api: RunningApi, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The listener of the node asked; the list of files."""
    monkeypatch.setenv("KINGBUS_SERVER_PASSWORD", "hunter2")
    start = ["server", "start", "--addr", "127.0.0.1:3390", "--user", "relay"]
    assert run_cli_command(start) == 0
    assert api.pair.n2.listener.is_running
    assert run_cli_command(["server", "status"]) == 0
    assert "running" in capsys.readouterr().out
    api.pair.n2.listener.taken.add("127.0.0.1:3390")
    line = failed(start, 1, capsys)
    assert "listen on 127.0.0.1:3390: address already in use" in line
    assert run_cli_command(["server", "stop"]) == 0
    assert "no longer listens" in capsys.readouterr().out
    assert run_cli_command(["binlog", "list"]) == 0
    assert capsys.readouterr().out.startswith("FILE")
    assert run_cli_command(["binlog", "events", "binlog.000001", "--from", "14", "--limit", "1"]) == 0
    listed = capsys.readouterr()
    assert listed.out.splitlines()[1].split() == ["14", "Xid", "1", "24", "COMMIT"]
    assert "go on with --from 24" in listed.err
    assert "no such file" in failed(["binlog", "events", "nothing"], 1, capsys)


def test_a_listener_password_longer_than_32_characters_causes_a_warning(
    api: RunningApi, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is said, and stored all the same: other clients take longer ones."""
    start = ["server", "start", "--addr", "127.0.0.1:3390", "--user", "relay"]
    for length, warned in ((32, False), (33, True), (44, True)):
        monkeypatch.setenv("KINGBUS_SERVER_PASSWORD", "x" * length)
        assert run_cli_command(start) == 0
        told = capsys.readouterr().err
        assert ("longer than 32 characters" in told) == warned
        assert api.pair.n2.listener.is_running


def test_starting_the_listener_with_a_new_user_warns_that_the_old_user_remains(
    api: RunningApi, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Replicas log in as the first one; how to remove it is said."""
    monkeypatch.setenv("KINGBUS_SERVER_PASSWORD", "hunter2")
    start = ["server", "start", "--addr", "127.0.0.1:3390", "--user"]
    for user, warned in (("relay", False), ("relay", False), ("operator", True)):
        assert run_cli_command([*start, user]) == 0
        assert ("DROP USER 'relay'" in capsys.readouterr().err) == warned


def test_server_start_warns_if_the_listener_user_replaces_a_cluster_user(
    api: RunningApi, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its replicas may be locked out at this node."""
    monkeypatch.setenv("KINGBUS_SERVER_PASSWORD", "hunter2")
    assert run_cli_command(["user", "create", "shop", "--role", "replication"]) == 0
    for user, warned in (("relay", False), ("shop", True)):
        assert run_cli_command(["server", "start", "--addr", "127.0.0.1:3390", "--user", user]) == 0
        assert (f"'{user}' replaces the cluster's user" in capsys.readouterr().err) == warned
    assert api.pair.n2.listener.is_running


def test_purge_accepts_a_file_name_or_a_time_and_lists_the_remaining_files(
    api: RunningApi, capsys: Captured, monkeypatch: pytest.MonkeyPatch
) -> None:
    """To a file or before a time; what is left is listed. A user may, if told so."""
    purger = api.pair.n1.purger
    purger.held = {"binlog.000002"}
    assert run_cli_command(["binlog", "purge", "--to", "binlog.000002"]) == 0
    assert capsys.readouterr().out.startswith("FILE")
    assert run_cli_command(["binlog", "purge", "--before", "1970-01-01 00:01:00", "--json"]) == 0
    assert json.loads(capsys.readouterr().out) == []
    assert purger.asked == ["binlog.000002", 60.0]
    assert "no such file" in failed(["binlog", "purge", "--to", "x"], 1, capsys)
    assert "not a time" in failed(["binlog", "purge", "--before", "x"], 1, capsys)

    monkeypatch.setenv("KINGBUS_SERVER_PASSWORD", "hunter2")
    start = ["server", "start", "--addr", "127.0.0.1:3390", "--user", "relay", "--admin-user"]
    assert run_cli_command(start) == 0
    (user,) = api.pair.shared.state.servers[api.pair.n2.node.id].users
    assert list(user.rights) == ["replication", "admin"]
    for more, rights in (([], ["replication", "admin"]), (["--no-admin-user"], ["replication"])):
        moved = ["server", "start", "--addr", "127.0.0.1:3391", "--user", "relay", *more]
        assert run_cli_command(moved) == 0
        (user,) = api.pair.shared.state.servers[api.pair.n2.node.id].users
        assert list(user.rights) == rights


def test_source_set_warns_if_the_disk_quota_is_too_small_for_the_binlog_size(api: RunningApi, capsys: Captured) -> None:
    """On stderr; the source is stored all the same."""
    node = api.pair.n1.node
    api.pair.shared.state.members[node.id] = MemberAttributes(member_id=node.id, reserve_bytes=1 << 30)
    api.pair.n1.receiver.binlog_size = 1 << 30
    assert run_cli_command(["source", "set", "--addr", "h:1", "--user", "u"]) == 0
    warned = capsys.readouterr().err
    assert warned.startswith("kingbus: warning: reserve-data-size (1GB) is less than 3 x")
    assert api.pair.shared.state.source_config is not None


def test_archive_commands_show_the_status_and_the_files_of_the_archive(api: RunningApi, capsys: Captured) -> None:
    """Where none is configured that is said; else what the node asked knows of it."""
    assert run_cli_command(["archive", "status"]) == 0
    assert capsys.readouterr().out == "no archive is configured\n"
    assert run_cli_command(["status"]) == 0
    assert "ARCHIVE" not in capsys.readouterr().out
    api.pair.n2.channel.archive = FakeArchive()
    assert run_cli_command(["archive", "status"]) == 0
    shown = capsys.readouterr().out
    assert "s3://bucket/one/" in shown
    assert "2023-11-14T22:13:20Z" in shown
    assert run_cli_command(["archive", "list"]) == 0
    heading, row = capsys.readouterr().out.splitlines()
    assert heading.startswith("FILE")
    assert row.split()[:1] == ["binlog.000001"]
    assert run_cli_command(["status"]) == 0
    assert "\nARCHIVE\nLocation" in capsys.readouterr().out


def test_an_export_from_an_empty_log_writes_nothing(api: RunningApi, capsys: Captured, tmp_path: Path) -> None:
    """Nothing is written, and a file that is not there is named; so is a set that is none."""
    to = ["binlog", "export", "--to", str(tmp_path / "files")]
    assert run_cli_command([*to, "--json"]) == 0
    assert capsys.readouterr().out == "[]\n"
    assert "binlog.000007 does not exist" in failed([*to, "--from", "binlog.000007"], 1, capsys)
    assert "--gtid" in failed([*to, "--gtid", "nonsense"], 2, capsys)
    assert "not a data directory" in failed([*to, "--data-dir", str(tmp_path)], 1, capsys)


def test_token_from_the_token_file_is_sent_to_the_admin_api(
    capsys: Captured, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Without it the API refuses; the token is in no output."""
    token = tmp_path / "token"
    token.write_text("hunter2\n")
    with RunningApi(token="hunter2") as api:
        line = failed(["status", "--admin", api.url], 1, capsys)
        assert "bearer token" in line
        assert "KINGBUS_TOKEN_FILE" in line
        assert run_cli_command(["status", "--admin", api.url, "--token-file", str(token)]) == 0
        monkeypatch.setenv("KINGBUS_TOKEN_FILE", str(token))
        assert run_cli_command(["status", "--admin", api.url]) == 0
        assert "hunter2" not in capsys.readouterr().out


def test_storage_recover_requires_the_node_name_as_confirmation(capsys: Captured, tmp_path: Path) -> None:
    """Without the flag, without a terminal, with another name: refused, and nothing is changed."""
    words = ["storage", "recover", "--data-dir", str(tmp_path)]
    assert "--force-new-cluster" in failed(words, 2, capsys)
    words.append("--force-new-cluster")
    assert "not a data directory" in failed(words, 1, capsys)
    machine = Machine(tmp_path, real=True)
    before = machine.examine()

    assert run_cli_command(words) == 2
    told = capsys.readouterr()
    assert "--yes-i-am" in told.err
    facts = dict(re.split("  +", line, maxsplit=1) for line in told.out.splitlines())
    assert facts["Last index"] == "6"
    assert facts["Last term"] == "2"
    assert facts["Commit index"] == "5"
    assert "Executed GTIDs" in facts
    assert run_cli_command([*words, "--yes-i-am", "b"]) == 1
    assert "is 'a', not 'b'" in capsys.readouterr().err
    assert machine.examine() == before

    assert run_cli_command([*words, "--yes-i-am", "a", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["members"] == ["a", "b", "c"]
    assert machine.examine().is_only_member
    assert "already the only member of its cluster" in failed([*words, "--yes-i-am", "a"], 1, capsys)


def test_short_help_option_works_for_every_subcommand(capsys: pytest.CaptureFixture[str]) -> None:
    """On every level."""
    for words in ([], ["cluster"], ["cluster", "scrub"]):
        assert run_cli_command([*words, "-h"]) == 0
        assert capsys.readouterr().out.startswith(" ".join(["Usage: kingbus", *words]))


def test_shells_complete_commands_and_options(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """What a shell asks when somebody presses the tab key."""
    monkeypatch.setenv("_KINGBUS_COMPLETE", "complete_bash")
    for typed, expected in (("kingbus clu", "cluster"), ("kingbus cluster scrub --js", "--json")):
        monkeypatch.setenv("COMP_WORDS", typed)
        monkeypatch.setenv("COMP_CWORD", str(typed.count(" ")))
        with pytest.raises(SystemExit):
            run_cli_command([])
        assert capsys.readouterr().out.split() == [expected]
