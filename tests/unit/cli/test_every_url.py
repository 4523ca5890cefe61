"""Every command that is given an admin URL verifies it in the same way, before it says anything."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kingbus.base.security.authority import ClusterCertificateAuthority
from kingbus.cli.main import command_tree, run_cli_command
from tests.support.admin.running_api import RunningApi
from tests.support.issued import OTHER_AUTHORITY, authority_file

Captured = pytest.CaptureFixture[str]
URLS = {"admin", "via", "source", "url"}
"""What a URL is called in the functions of the commands."""
NEW_YEAR = "2026-01-01 00:00:00Z"
GIVEN = {
    "--addr": "127.0.0.1:1",
    "--peer-url": "http://127.0.0.1:1",
    "--role": "read",
    "--target": "mysql://root@127.0.0.1:1",
    "--to": "{directory}/new",
    "--config": "{directory}/node.yaml",
}
"""For options that are required; others are just `x`."""
ARGUMENTS = {
    "source give-up": "3e11fa47-71ca-11e1-9e33-c80aa9429562:1",
    "source semi-sync": "on",
    "source maintenance": "on",
}
"""Those that a command checks before it asks; others are just `x`."""
ALSO = {
    "instance set": ["--priority", "60"],
    "backup note": ["--gtids", "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5"],
    "binlog find": ["--table", "shop.orders"],
    "binlog purge": ["--to", "binlog.000002"],
    "recover undo": ["3e11fa47-71ca-11e1-9e33-c80aa9429562:1", "--target", GIVEN["--target"]],
    "recover begin": ["--until", NEW_YEAR],
    "recover plan": ["--backup-gtids", "3e11fa47-71ca-11e1-9e33-c80aa9429562:1", "--until", NEW_YEAR],
    "source review": ["--accept", "commits"],
    "user set": ["--role", "read"],
}
NONE = {"run", "logout", "source check", "storage restore", "archive verify --from", "archive keys", "archive decrypt"}
"""Their URL is a source's, an archive's, or only a name in a file."""
OWN = {"join", "login", "recover run", "storage repair"}
"""They need a node, a server or a data directory first, and have tests of their own."""
PUBLIC = {"ca show"}


def commands() -> Iterator[tuple[str, Any]]:
    """Each with its words."""
    left: list[tuple[str, Any]] = [("", command_tree())]
    while left:
        words, command = left.pop()
        below = getattr(command, "commands", {})
        left += [(f"{words} {name}".strip(), each) for name, each in below.items()]
        if not below:
            yield words, command


WITH_URL = {
    words: command
    for words, command in commands()
    if words not in NONE and URLS & {each.name for each in command.params}
}


def test_every_command_that_takes_a_url_has_the_tls_and_token_options() -> None:
    lacking = [
        words
        for words, command in WITH_URL.items()
        if not {"ca", "cert", "key", "token_file"} <= {each.name for each in command.params}
    ]
    assert not lacking
    assert len(WITH_URL) > 40


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningApi]:
    with RunningApi("a-token", tmp_path_factory.mktemp("node")) as running:
        yield running


@pytest.mark.parametrize("words", sorted(WITH_URL.keys() - OWN))
def test_every_command_that_takes_a_url_verifies_the_nodes_certificate(
    secure: RunningApi, words: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Captured
) -> None:
    """With another authority nothing is asked; with the right one it is the token that lacks."""
    monkeypatch.setenv("KINGBUS_LOGINS", str(tmp_path / "logins.json"))
    monkeypatch.setenv("KINGBUS_SOURCE_PASSWORD", "x")
    monkeypatch.setenv("KINGBUS_SERVER_PASSWORD", "x")
    (tmp_path / "node.yaml").write_text(f"name: n1\npeer-url: http://127.0.0.1:1\ndata-dir: {tmp_path}/data\n")
    asked = [*words.split(), *ALSO.get(words, [])]
    for each in WITH_URL[words].params:
        name = next((option for option in each.opts if option.startswith("--")), "")
        if name in {"--admin", "--via"}:
            asked += [name, secure.url]
        elif each.required and name:
            asked += [name, (GIVEN.get(name) or "x").format(directory=tmp_path)]
        elif each.required:
            asked.append(ARGUMENTS.get(words, "x"))
    other, right = tmp_path / "other", tmp_path / "right"
    for directory in (other, right):
        directory.mkdir()
    wrong = authority_file(other, OTHER_AUTHORITY)
    assert run_cli_command([*asked, "--ca", str(wrong)]) != 0
    assert f"its certificate is not signed by {wrong}" in capsys.readouterr().err
    own = authority_file(right, ClusterCertificateAuthority.derive_from_cluster_key(secure.pair.secret))
    assert (run_cli_command([*asked, "--ca", str(own)]) == 0) == (words in PUBLIC)
    assert "this needs a bearer token" in capsys.readouterr().err or words in PUBLIC
