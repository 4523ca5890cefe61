"""`kingbus source set`: what it changes, and what stays."""

import pytest

from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.cli.main import run_cli_command
from tests.support.admin.running_api import RunningApi

Captured = pytest.CaptureFixture[str]
SET = ["source", "set"]
FIRST = [*SET, "--addr", "h:1,h:2", "--user", "repl"]


def stored(api: RunningApi) -> SourceConfig:
    config = api.pair.shared.state.source_config
    assert config is not None
    return config


def test_source_set_keeps_stored_values_for_omitted_options(api: RunningApi, monkeypatch: pytest.MonkeyPatch) -> None:
    """Semi-sync, server id and TLS among it; each can be changed and switched off by itself."""
    monkeypatch.setenv("KINGBUS_SOURCE_PASSWORD", "hunter2")
    options = ["--semi-sync", "--server-id", "9", "--connect-timeout", "5"]
    assert run_cli_command([*FIRST, *options, "--tls-ca", "/ca.pem"]) == 0
    before = SourceConfig()
    before.CopyFrom(stored(api))
    assert (before.semi_sync, before.server_id, before.connect_timeout) == (True, 9, 5)
    assert (before.tls.mode, before.tls.ca) == ("verify-ca", "/ca.pem")

    monkeypatch.delenv("KINGBUS_SOURCE_PASSWORD")
    assert run_cli_command(FIRST) == 0
    for config in (before, stored(api)):
        config.ClearField("password")  # sealed anew
    assert stored(api) == before
    assert run_cli_command([*SET, "--tls-cert", "/c.pem", "--tls-key", "/k.pem"]) == 0
    assert run_cli_command([*SET, "--tls", "verify-identity"]) == 0
    now = stored(api)
    assert list(now.addresses) == ["h:1", "h:2"]
    assert (now.tls.mode, now.tls.ca) == ("verify-identity", "/ca.pem")
    assert (now.tls.cert, now.tls.key) == ("/c.pem", "/k.pem")

    off = ["--no-semi-sync", "--server-id", "0", "--connect-timeout", "0", "--tls", "disabled"]
    assert run_cli_command([*SET, *off, "--compression", "zlib"]) == 0
    assert run_cli_command([*SET, "--user", "other"]) == 0
    now = stored(api)
    assert (now.semi_sync, now.server_id, now.connect_timeout) == (False, 0, 0)
    assert (now.tls.mode, now.compression, now.user) == ("disabled", "zlib", "other")


def test_source_set_rejects_incomplete_settings_and_names_the_missing_option(api: RunningApi, capsys: Captured) -> None:
    """Nothing given, no source yet, and TLS that lacks a file: each says what is needed."""
    for arguments, code, part in (
        (SET, 2, "nothing to store"),
        ([*SET, "--semi-sync"], 1, "mysql_addr is required (kingbus source set --addr"),
        ([*SET, "--addr", "h:1"], 1, "mysql_user is required"),
        ([*FIRST, "--tls", "verify-ca"], 1, "mode verify-ca needs ca"),
        ([*FIRST, "--tls-key", "/k.pem"], 1, "cert and key go together"),
    ):
        assert run_cli_command(arguments) == code
        told = capsys.readouterr().err
        assert part in told
        assert told.count("\n") == 1
    assert api.pair.shared.state.source_config is None


def test_source_set_stores_the_group_replication_role_to_follow(api: RunningApi) -> None:
    """The default as nothing, which members of older versions accept."""
    assert run_cli_command([*FIRST, "--follow", "secondary"]) == 0
    assert run_cli_command([*SET, "--follow", "leader"]) == 1
    assert run_cli_command([*SET, "--user", "other"]) == 0
    assert stored(api).follow == "secondary"
    assert run_cli_command([*SET, "--follow", "auto"]) == 0
    assert stored(api).follow == ""
