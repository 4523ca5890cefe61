"""Files as editors save them, and values as people write them: understood, or refused by cause."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kingbus.admin.api.errors import BadRequestError
from kingbus.admin.api.validation import validated
from kingbus.admin.channels.models import SourceTls, StartSource
from kingbus.admin.members.join_tokens import CreateToken
from kingbus.base.errors import ConfigError
from kingbus.base.security.secrets import ClusterKeyring, SecretError, read_secret_file, read_token_file
from kingbus.cli.main import run_cli_command
from kingbus.daemon import config
from kingbus.daemon.startup.options import options_of

BASE = "name: n1\npeer-url: http://127.0.0.1:5001\ndata-dir: /d\n"
CLEAN = BASE + "log-level: warn\nsource:\n  addr: db1:3306\n  user: repl\n  semi-sync: true\n"
LIBRARY_WORDS = re.compile(r"Input should|valid integer|Errno|could not be cast|<unicode|Traceback")

ENCODINGS: dict[str, Callable[[str], bytes]] = {
    "bom": lambda text: text.encode("utf-8-sig"),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "no-last-line-end": lambda text: text.rstrip().encode(),
    "empty-lines": lambda text: (text + "\n \n").encode(),
}


def refusal(text: str) -> str:
    with pytest.raises(ConfigError) as caught:
        config.parse_text(text)
    assert not LIBRARY_WORDS.search(str(caught.value))
    return str(caught.value)


def source(line: str) -> str:
    """A configuration whose source has this line."""
    lines = {"addr": "addr: h:1", "user": "user: u"} | {line.partition(":")[0]: line}
    return BASE + "source:\n" + "".join(f"  {each}\n" for each in lines.values())


@pytest.mark.parametrize("form", ENCODINGS)
def test_config_and_secret_files_parse_the_same_in_every_supported_encoding(tmp_path: Path, form: str) -> None:
    """The configuration, a password, a token and the cluster key."""
    file, key = tmp_path / "file", ClusterKeyring.generate_random_key()
    file.touch(0o600)
    file.write_bytes(ENCODINGS[form](CLEAN))
    assert config.load(file) == config.parse_text(CLEAN)
    file.write_bytes(ENCODINGS[form]("pässword\n"))
    assert read_secret_file(file).reveal() == read_token_file(file).reveal() == "pässword"
    file.write_bytes(ENCODINGS[form](key.key.hex().upper() + "\n"))
    assert ClusterKeyring.load(file) == key


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_configuration_with_a_byte_order_mark_is_read_and_its_mistakes_are_found(tmp_path: Path, encoding: str) -> None:
    def load(text: str) -> config.Config:
        (file := tmp_path / "file").write_bytes(f"\ufeff{text}".replace("\n", "\r\n").encode(encoding))
        return config.load(file)

    assert load(CLEAN) == config.parse_text(CLEAN)
    for wrong in (f"{BASE}\tlog-level: warn\n", f"{BASE}log-level: \a\n", f"name:n1\n{BASE}"):
        with pytest.raises(ConfigError) as caught:
            load(wrong)
        assert str(caught.value) == refusal(wrong)


@pytest.mark.parametrize("encoding", ["latin-1", "utf-16-le", "utf-32"])
def test_configuration_in_another_encoding_is_rejected_with_the_cause(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "file").write_bytes(f"# für Köln\n{CLEAN}".encode(encoding))
    with pytest.raises(ConfigError, match="is not text in UTF-8"):
        config.load(tmp_path / "file")


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ("word\n".encode("utf-16"), "UTF-8"),
        ("word\n".encode("utf-16-le"), "UTF-8"),
        ("wörd\n".encode("latin-1"), "UTF-8"),
        (b"\nword\n", "empty line"),
    ],
)
def test_malformed_password_file_is_rejected_with_the_cause(tmp_path: Path, content: bytes, cause: str) -> None:
    """Instead of being read as another password."""
    (tmp_path / "file").write_bytes(content)
    with pytest.raises(SecretError, match=cause):
        read_secret_file(tmp_path / "file")


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        (source("server-id: 0100"), source("server-id: 100")),
        (source("server-id: '0x10'"), source("server-id: 16")),
        (source("user: 007"), source("user: '007'")),
        (source("user: no"), source("user: 'no'")),
        (source("user: 2026-01-01"), source("user: '2026-01-01'")),
        (source("addr: 10:30"), source("addr: '10:30'")),
        (source("addr:   db1  "), source("addr: db1:3306")),
        (source("semi-sync: 'ON'"), source("semi-sync: true")),
        (source("connect-timeout: 90"), source("connect-timeout: 1 min 30 s")),
        (source("compression: off"), source("compression: none")),
        (source("start-from: NOW"), source("start-from: now")),
        (source("tls: {mode: VERIFY_CA, ca: c}"), source("tls: {mode: verify-ca, ca: c}")),
        (source("tls: {ca: c}"), source("tls: {mode: verify-ca, ca: c}")),
        (BASE + "tls: {source: {ca: c}}", BASE + "tls: {source: {mode: verify-ca, ca: c}}"),
        (source("<<: {server-id: 7, user: x}"), source("server-id: 7")),
        (BASE + "reserve-data-size: 020", BASE + "reserve-data-size: 20 GiB"),
        (BASE + "server: {version: 8.10}", BASE + "server: {version: '8.10'}"),
        (BASE + "log-level: WARNING", BASE + "log-level: warn"),
        (BASE + "retain: {for: 1w}", BASE + "retain: {for: 7 days}"),
        (BASE + "retain: {for: 30min}", BASE + "retain: {for: 1800s}"),
        (BASE + "retain: {for: off}", BASE),
        (BASE + "metrics-addr: :2728", BASE + "metrics-addr: 0.0.0.0:2728"),
        *(
            (BASE + f"initial-cluster: {members}", BASE + "initial-cluster: n1=http://127.0.0.1:5001")
            for members in ("\n- n1 = http://127.0.0.1:5001", "\n  n1: http://127.0.0.1:5001")
        ),
    ],
)
def test_config_values_are_parsed_according_to_the_type_of_their_key(written: str, meant: str) -> None:
    """Not by YAML's guess."""
    assert config.parse_text(written) == config.parse_text(meant)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (source("addr: ${SRC}:3306"), "not expanded"),
        (source("addr: $SRC"), "not expanded"),
        (source("user: {{ user }}"), "not expanded"),
        (BASE + "source: {addr: ${SRC}}", "not expanded"),
        (source("user: \u201crepl\u201d"), "typographic quotes"),
        (source("user: repl\u00a0"), "non-breaking space"),
        (CLEAN.replace(": repl", ":\u00a0repl"), "non-breaking space"),
        (CLEAN.replace("  ", "\u00a0\u00a0"), "non-breaking space"),
        (CLEAN.replace("  ", "\t"), "tab"),
        (CLEAN.replace(": repl", ":repl"), "space after the colon"),
        (CLEAN.replace("log-level", "Log_Level"), "did you mean log-level"),
        (CLEAN.replace("  user", "user"), "indentation"),
        (CLEAN + "name: n2", "the configuration key name is given twice, first in line 1"),
        (f"```yaml\n{CLEAN}```", "Markdown"),
        (BASE + "retain: {for: 7}", "needs a unit"),
        (BASE + "retain: {for: 1M}", "minutes or months"),
        (BASE + "a: &a [*a]", "nested too deeply"),
        (source("server-id: 1.5"), "must be a number"),
    ],
)
def test_invalid_config_text_gives_an_error_naming_the_cause(text: str, cause: str) -> None:
    """Also one that an editor does not show."""
    assert cause in refusal(text)


@pytest.mark.parametrize(
    "text",
    [
        *(source(f"password: {start}hunter2") for start in ("", "*", "!", "@", '"', "[", "a: ")),
        *(source(line) for line in ("pw: hunter2", "password:hunter2", "password hunter2: 1")),
        *(source(f"addr: {each}") for each in ("u:hunter2@h:1", "u:hunter2", "x://u:a/hunter2@h")),
        BASE + "source: {password: a,hunter2}",
        BASE + "admin-url: http://u:[hunter2]@h:1",
        BASE + "initial-cluster: n1=http://u:a,hunter2,b@h:1",
        BASE + "events: {webhook: hooks.example.com/hunter2}",
    ],
)
def test_validation_errors_never_show_a_password(text: str) -> None:
    """Wherever it was typed."""
    assert "hunter2" not in refusal(text)


@given(st.sampled_from(sorted(config.keys())), st.text(max_size=20))
def test_any_config_value_is_accepted_or_raises_a_readable_config_error(key: str, value: str) -> None:
    """No other error gets out, and no library speaks."""
    section: object = value
    top, *inner = key.split(".")
    for name in reversed(inner):
        section = {name: section}
    message = ""
    try:
        config.parse({"name": "n", "peer-url": "http://h:1", "data-dir": "/d", top: section})
    except ConfigError as error:
        message = str(error)
    assert not LIBRARY_WORDS.search(message)


def test_api_accepts_the_same_value_formats_as_the_config_file() -> None:
    """And refuses without repeating a password."""
    written = {
        "mysql_addrs": "db1, db2:3307",
        "syncer_id": "0100",
        "connect_timeout": "1min",
        "follow": "PRIMARY",
        "tls": {"mode": "VERIFY_IDENTITY", "ca": "c"},
    }
    found = validated(StartSource, written)
    assert found.addresses == ["db1:3306", "db2:3307"]
    assert (found.syncer_id, found.connect_timeout, found.follow) == (100, 60, "primary")
    assert found.tls == SourceTls(mode="verify-identity", ca="c")
    assert validated(CreateToken, {"ttl": "1w"}).ttl == 7 * 86400
    with pytest.raises(BadRequestError, match="host:port") as caught:
        validated(StartSource, {"mysql_addr": "u:hunter2@db1:3306"})
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        ("source set --connect-timeout soon", "'--connect-timeout': not a duration"),
        ("source set --server-id one", "'--server-id': must be a number"),
        ("audit --limit 0", "must be at least 1"),
        ("source check mysql://u:hunter2/x@h", "takes no password"),
        ("source check mysql://u@h:port", "with a port"),
        ("source set --password-file hunter2", "give the name of a file"),
        ("source set --user u hunter2", "too many arguments"),
        ("status --admin http://u:hunter2/x@h:1", "not an admin URL"),
    ],
)
def test_invalid_options_are_refused_with_the_cause_and_without_the_password(
    words: str, cause: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Before anything is dialled, and without a password."""
    assert run_cli_command(words.split()) == 2
    message = capsys.readouterr().err
    assert cause in message
    assert "hunter2" not in message


def test_config_check_rejects_the_same_configs_as_startup(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """An empty password for replicas, and a stored key that others may read."""
    file, password, key = tmp_path / "yaml", tmp_path / "password", tmp_path / "cluster.key"
    server = f"server: {{addr: 127.0.0.1, user: r, password-file: {password}}}"
    file.write_text(BASE.replace("/d\n", f"{tmp_path}\n") + server)
    password.write_text("\n")
    ClusterKeyring.generate_random_key().store(key)
    key.chmod(0o644)

    assert run_cli_command(["config", "check", str(file)]) == 2
    checked = capsys.readouterr().err
    with pytest.raises(ConfigError) as caught:
        options_of(config.load(file))
    assert [each.key for each in caught.value.problems] == ["server.password-file", "data-dir"]
    assert all(str(each) in checked for each in caught.value.problems)

    key.chmod(0o600)
    password.write_text('"word"\n')
    assert run_cli_command(["config", "check", str(file)]) == 0
    assert "has quotes" in capsys.readouterr().err

    file.write_text(source("start-from: yesterday"))
    assert run_cli_command(["config", "check", str(file)]) == 2
