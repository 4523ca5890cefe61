"""Text that others choose stays text in whatever the command line prints."""

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

import kingbus
from kingbus.admin.api.client import AdminClient
from kingbus.admin.health.checks.replicas import _advice_to_forget_replica
from kingbus.base.texts import escape_to_one_line, quote_shell_word, quote_shell_words, quote_sql_string
from kingbus.cli.common.output import print_stdout, show_json, show_table
from kingbus.cli.main import run_cli_command

FOREIGN = "[bold]x\nforged\r\x1b[2J\x85\u2028\u202e\u2066\ud800"
NAMES = ["a b", "x; echo y", "it's", "$HOME", "`id`", "-h", "*", "", "ü", "a\nb\n", "%s\\\x1b"]
PARSED = re.compile(r"time|until|since|expires|gtid|role|version")
"""Fields that kingbus writes itself, and that commands parse."""


def words_in_a_shell(text: str) -> list[str]:
    script = f"printf '%s\\0' {text}"
    printed = subprocess.run(["bash", "--posix", "-c", script], capture_output=True, check=True)
    return printed.stdout.decode().split("\0")[:-1]


@pytest.mark.process
def test_quoted_names_are_parsed_back_unchanged_by_a_shell() -> None:
    quoted = " ".join(map(quote_shell_word, NAMES))
    assert quoted.isprintable()
    assert words_in_a_shell(quoted) == NAMES


@pytest.mark.parametrize("uuid", ["x; echo y", "`id`", "--help"])
@pytest.mark.process
def test_the_suggested_forget_command_quotes_the_replica_uuid_for_the_shell(uuid: str) -> None:
    (command,) = re.findall("`([^`]*)`", _advice_to_forget_replica({"uuid": uuid, "channel": "two"}))
    arguments = ["--channel", "two", "--", uuid] if uuid[0] == "-" else [uuid, "--channel", "two"]
    assert words_in_a_shell(command) == ["kingbus", "replica", "forget", *arguments]


def test_quotes_and_backslashes_are_escaped_in_sql_string_literals() -> None:
    assert quote_sql_string("a'; b\\") == "'a''; b\\\\'"


def test_text_output_escapes_control_characters_and_json_output_keeps_them(capsys: pytest.CaptureFixture[str]) -> None:
    print_stdout("a\nb\u202e", "c\u200dd")
    show_table([{"a": "\n\t", "b": 1}], {"a": "A", "b": "B"})
    assert capsys.readouterr().out == "a\\nb\\u202e\nc\u200dd\nA     B\n\\n\\t  1\n"
    show_json(FOREIGN)
    assert json.loads(capsys.readouterr().out) == FOREIGN


def with_foreign_text(value: Any) -> Any:
    match value:
        case dict():
            return {key: each if PARSED.search(key) else with_foreign_text(each) for key, each in value.items()}
        case list():
            return list(map(with_foreign_text, value))
        case str():
            return value + FOREIGN
    return value


@pytest.mark.usefixtures("api")
def test_control_characters_in_api_replies_cannot_forge_cli_output(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """With foreign text in the strings of every reply."""
    assert run_cli_command(["user", "create", "ana", "--role", "read"]) == 0
    ask = AdminClient.ask

    def asked(client: AdminClient, method: str, path: str, *more: Any, **named: Any) -> Any:
        reply = ask(client, method, path, *more, **named)
        # Commands ask for each channel by its name, which is validated.
        return reply if path == "/channels" else with_foreign_text(reply)

    monkeypatch.setattr(AdminClient, "ask", asked)
    commands = "status, doctor, audit, member list, user list, source status, server status, cluster upgrade-check"
    for command in commands.split(", "):
        capsys.readouterr()
        run_cli_command(command.split())
        printed = "".join(capsys.readouterr())
        assert "unexpected" not in printed, command
        assert "[bold]x" in printed, command
        for line in printed.split("\n"):
            assert line.isprintable() and not line.startswith("forged"), command


@pytest.mark.process
def test_shell_quoted_file_names_with_special_characters_work_in_bash(tmp_path: Path) -> None:
    """After the escaping of the output, and in a real shell."""
    names = ["a b", "it's", "-v", "$HOME", "`id`", "~", "*", "a\nb\n", "\x1b[m", "caf\udce9", "é!"]
    for number, name in enumerate(names):
        (tmp_path / name).write_text(f"{number} ")
    command = escape_to_one_line(f"cat {quote_shell_words(map(Path, names))}")
    found = subprocess.run(["bash", "-c", command], cwd=tmp_path, capture_output=True, check=True)
    assert found.stdout.split() == [b"%d" % number for number in range(len(names))]


def test_shell_quoting_is_done_only_in_the_texts_module() -> None:
    package = Path(kingbus.__file__).parent
    quoting = re.compile(rb"shlex\.(quote|join)")
    found = [file.name for file in package.rglob("*.py") if quoting.search(file.read_bytes())]
    assert found == ["texts.py"]
