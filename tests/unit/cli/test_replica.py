"""`kingbus replica sql`: what a replica is told."""

import pytest

from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.replica import _build_change_source_statements, _find_attach_warnings

NODES = [{"host": "10.0.0.1", "port": 3390}]
FOUND = {"version": "9.7.4", "flavor": "mysql", "group_name": "g"}


def test_replica_statements_include_source_ssl_when_tls_is_requested() -> None:
    plain, secure = (
        _build_change_source_statements(FOUND, NODES, "repl", "8.4.2", "", tls=tls)[0] for tls in (False, True)
    )
    assert "SOURCE_SSL" not in plain
    assert secure.replace(" SOURCE_SSL=1,", "") == plain


def test_mariadb_source_gets_mariadb_replica_statements_and_mysql_source_refuses_them() -> None:
    """Whatever is said of their version, and no others."""
    found = {"version": "10.11.18-MariaDB-log", "flavor": "mariadb", "group_name": "g"}
    for version in ("", "10.5", "11.4.2-MariaDB"):
        attach, start = _build_change_source_statements(found, NODES, "repl", version, "", tls=False)
        assert "MASTER_USE_GTID=slave_pos" in attach and start == "START SLAVE"
    demotion, attach, _ = _build_change_source_statements(
        found | {"primary_ids": [1, 7]}, NODES, "repl", "", "", tls=False
    )
    assert "server_id IN (1, 7)" in demotion and attach.startswith("CHANGE MASTER")
    with pytest.raises(UsageError, match="does not know the GTIDs"):
        _build_change_source_statements(FOUND, NODES, "repl", "10.11.18-MariaDB", "", tls=False)


@pytest.mark.parametrize(
    ("version", "setting", "word"), [("8.4.2", "PERSIST replica", "SOURCE"), ("5.7.44", "GLOBAL slave", "MASTER")]
)
def test_a_short_net_timeout_also_sets_a_matching_heartbeat_period(version: str, setting: str, word: str) -> None:
    first, attach, *_ = _build_change_source_statements(FOUND, NODES, "repl", version, "c", tls=False, net_timeout=3)
    assert first == f"SET {setting}_net_timeout = 3"
    assert attach.endswith(f", {word}_HEARTBEAT_PERIOD=1.0 FOR CHANNEL 'c'")


def test_unparsable_replica_version_is_a_usage_error() -> None:
    assert _build_change_source_statements(FOUND, NODES, "repl", "5", "", tls=False)[-1] == "START SLAVE"
    with pytest.raises(UsageError, match="is no version"):
        _build_change_source_statements(FOUND, NODES, "repl", "newest", "", tls=False)


def test_replica_statements_are_refused_for_a_relay_without_gtids() -> None:
    with pytest.raises(UsageError, match="needs GTIDs"):
        _build_change_source_statements(FOUND | {"by_position": True}, NODES, "repl", "", "", tls=False)


def test_attaching_a_replica_warns_if_the_source_uses_semi_sync_but_the_relay_does_not() -> None:
    source = {"source_semi_sync": {"enabled": "ON"}, "semi_sync": False, "hosting": "own", "retired": []}
    assert "source set --semi-sync" in next(_find_attach_warnings(source))
    assert not list(_find_attach_warnings(source | {"semi_sync": True}))
