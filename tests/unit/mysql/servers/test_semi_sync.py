"""Whether a commit that a semi-sync source confirms is in the relay."""

import pytest

from kingbus.mysql.protocol.versions import server_flavor_of
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.semi_sync import (
    LOSSLESS_SEMI_SYNC_SETTINGS,
    build_uninstalled_semi_sync_state,
    find_unacknowledged_commits_problem,
    find_unsafe_settings_problem,
    parse_semi_sync_state,
)

SWITCH_ON = "kingbus source semi-sync on --as USER"


@pytest.mark.parametrize("word", ["source", "master"])
@pytest.mark.parametrize(
    ("enabled", "status", "needed", "others", "code"),
    [
        ("ON", "ON", 1, 0, None),
        ("ON", "ON", 2, 1, None),
        ("ON", "ON", 1, 1, "semi-sync-shared"),
        ("ON", "ON", 2, 3, "semi-sync-shared"),
        ("ON", "OFF", 1, 0, "semi-sync-timed-out"),
        ("OFF", "OFF", 1, 0, "semi-sync-off"),
    ],
)
def test_semi_sync_is_safe_only_if_the_source_must_wait_for_the_relay(
    word: str, enabled: str, status: str, needed: int, others: int, code: str | None
) -> None:
    prefix, replica = f"rpl_semi_sync_{word}_", "replica" if word == "source" else "slave"
    count = f"{prefix}wait_for_{replica}_count"
    semi_sync = parse_semi_sync_state({f"{prefix}enabled": enabled, count: str(needed)}, {f"{prefix}status": status})
    found = find_unacknowledged_commits_problem("db:1", semi_sync, others=others)
    assert (found and found.code) == code
    assert code != "semi-sync-shared" or f"{count} = {others + 1}" in found.advice
    assert code != "semi-sync-off" or "it was switched off, or a restart" in found.text


@pytest.mark.parametrize(
    ("version", "word"), [("8.0.26", "source"), ("5.7.44-log", "master"), ("10.2.4-MariaDB", "master")]
)
def test_a_server_without_the_semi_sync_plugin_is_told_which_plugin_to_install(version: str, word: str) -> None:
    found = find_unacknowledged_commits_problem("db:1", parse_semi_sync_state({}, {}), others=0)
    assert (found.code, found.action) == ("semi-sync-off", SWITCH_ON)
    assert (
        f"semisync_{word}.so"
        in build_uninstalled_semi_sync_state(
            ReplicationSqlDialect.from_flavor_and_version(server_flavor_of(version), version)
        ).install_plugin_statement
    )


@pytest.mark.parametrize(
    ("name", "value", "is_in_group", "remedy"),
    [
        ("timeout", "10000", False, "4294967295"),
        ("timeout", "0", True, "4294967295"),
        ("timeout", "86400000", False, None),
        ("wait_point", "AFTER_COMMIT", False, "AFTER_SYNC"),
        ("wait_no_replica", "OFF", False, "ON"),
        ("wait_no_replica", "OFF", True, None),
    ],
)
def test_weak_semi_sync_setting_causes_a_warning_but_does_not_mark_commits_unsafe(
    name: str, value: str, is_in_group: bool, remedy: str | None
) -> None:
    variable = f"rpl_semi_sync_source_{name}"
    semi_sync = parse_semi_sync_state({"rpl_semi_sync_source_enabled": "ON", variable: value}, {})
    assert find_unacknowledged_commits_problem("db:1", semi_sync, others=0) is None
    found = find_unsafe_settings_problem("db:1", semi_sync, is_in_group=is_in_group)
    assert (found and found.action) == (remedy and SWITCH_ON)
    assert not remedy or (variable in found.text and LOSSLESS_SEMI_SYNC_SETTINGS[name] == remedy)
