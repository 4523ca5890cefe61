"""What is told of a source before it is stored: each setting, what is wrong, what to do."""

from dataclasses import replace
from typing import Any

import pytest

from kingbus.mysql.servers.semi_sync import parse_semi_sync_state
from kingbus.mysql.servers.survey import SourceConfigurationReport
from kingbus.relay.source.advice import SettingCheckResult, check_source_settings
from tests.support.source.server_info import source_info

RIGHT = {
    "binlog_checksum": "CRC32",
    "binlog_expire_logs_seconds": "2592000",
    "binlog_format": "ROW",
    "binlog_row_image": "FULL",
    "innodb_flush_log_at_trx_commit": "1",
    "log_replica_updates": "ON",
    "rpl_semi_sync_source_enabled": "ON",
    "rpl_semi_sync_source_wait_point": "AFTER_SYNC",
    "sync_binlog": "1",
}
SURVEY = SourceConfigurationReport(info=source_info(), variables=RIGHT, tls_version="TLSv1.3", replicas={7: "db2:3306"})


def checks(
    survey: SourceConfigurationReport = SURVEY,
    *,
    clock: float = 1000.0,
    own_id: int = 0,
    mode: str = "gtid",
    flavor: str = "",
    **changed: Any,
) -> dict[str, SettingCheckResult]:
    """By name."""
    told = source_info(**{"clock": 1000, **changed})
    survey = replace(survey, info=told, semi_sync=survey.semi_sync or parse_semi_sync_state(survey.variables, {}))
    found = check_source_settings(survey, clock=clock, own_id=own_id, mode=mode, flavor=flavor)
    assert len({each.name for each in found}) == len(found)
    return {each.name: each for each in found}


def test_source_with_recommended_settings_passes_all_checks() -> None:
    found = checks()
    assert {each.verdict for each in found.values()} == {"ok"}
    assert found["retention"].value == "30 days (configured)"
    assert (found["tls"].value, found["clock"].value) == ("TLSv1.3", "0 s")
    assert not any(each.problem for each in found.values())


@pytest.mark.parametrize(
    ("name", "changed", "value", "verdict", "hint"),
    [
        ("binlog_row_image", {"binlog_row_image": "MINIMAL"}, "MINIMAL", "warning", "SET PERSIST"),
        ("binlog_checksum", {"binlog_checksum": "NONE"}, "NONE", "warning", "= CRC32"),
        ("binlog_format", {"binlog_format": "MIXED"}, "MIXED", "warning", "= ROW"),
        ("sync_binlog", {"sync_binlog": "0"}, "0", "warning", "sync_binlog = 1"),
        (
            "retention",
            {"binlog_expire_logs_seconds": "7200"},
            "2 hours",
            "warning",
            "binlog_expire_logs_seconds = 604800",
        ),
        ("retention", {"binlog_expire_logs_seconds": "0"}, "until purged (configured)", "ok", ""),
        (
            "retention",
            {"binlog_expire_logs_seconds": "9", "binlog_expire_logs_auto_purge": "OFF"},
            "until purged (configured)",
            "ok",
            "",
        ),
        (
            "semi_sync",
            {"rpl_semi_sync_source_wait_point": "AFTER_COMMIT"},
            "ON, AFTER_COMMIT",
            "warning",
            "= AFTER_SYNC",
        ),
        ("semi_sync", {"rpl_semi_sync_source_enabled": "OFF"}, "OFF", "ok", "source semi-sync on"),
        ("semi_sync", {"rpl_semi_sync_source_timeout": "10000"}, "ON, timeout 10 s", "warning", "timeout = 4294967295"),
        (
            "semi_sync",
            {"rpl_semi_sync_source_wait_no_replica": "OFF"},
            "ON, only with a replica",
            "warning",
            "wait_no_replica = ON",
        ),
    ],
)
def test_source_check_reports_each_bad_mysql_variable_with_a_suggested_fix(
    name: str, changed: dict[str, str], value: str, verdict: str, hint: str
) -> None:
    found = checks(replace(SURVEY, variables=RIGHT | changed))
    assert (found[name].value, found[name].verdict) == (value, verdict)
    assert hint in found[name].hint
    assert bool(found[name].problem) == (verdict != "ok")
    assert [each.name for each in found.values() if each.verdict != "ok"] == ([name] if verdict != "ok" else [])


def test_a_setting_that_the_receiver_would_refuse_is_an_error() -> None:
    """In the receiver's own words, and with the way out."""
    no_gtids = checks(gtid_mode="OFF")["gtid_mode"]
    assert (no_gtids.verdict, no_gtids.value) == ("error", "OFF")
    assert "must be ON" in no_gtids.problem and "OFF_PERMISSIVE" in no_gtids.hint
    assert checks(gtid_mode="OFF", mode="position")["gtid_mode"].verdict == "ok"
    assert checks(has_binlog=False)["log_bin"].verdict == "error"
    assert "binlog_storage_engine" in checks(binlog_engine="innodb")["log_bin"].problem
    assert checks(flavor="mariadb")["version"].verdict == "error"
    for changed, own_id in (({}, 11), ({"server_id": 0}, 5)):
        found = checks(own_id=own_id, **changed)["server_id"]
        assert found.verdict == "error" and found.hint
    taken = checks(own_id=7)["server_id"]
    assert taken.verdict == "warning" and "db2:3306" in taken.problem


def test_rds_binlog_retention_hours_are_checked_and_null_is_an_error() -> None:
    """NULL is its default, and keeps nothing."""
    for hours, verdict in (("NULL", "error"), ("5", "warning"), ("48", "ok"), (None, "warning")):
        found = checks(replace(SURVEY, is_rds=True, rds_binlog_retention_hours=hours))["retention"]
        assert found.verdict == verdict, hours
        assert bool(found.hint) == (verdict != "ok")
    aurora = replace(
        SURVEY, is_rds=True, rds_binlog_retention_hours="NULL", variables=RIGHT | {"aurora_version": "3.08.0"}
    )
    assert checks(aurora)["retention"].verdict == "warning"
    variables = RIGHT | {"binlog_row_image": "MINIMAL"}
    found = checks(replace(SURVEY, is_rds=True, rds_binlog_retention_hours="48", variables=variables))
    assert "parameter group" in found["binlog_row_image"].hint


def test_a_mariadb_server_that_could_never_be_promoted_gets_a_warning() -> None:
    """The warning comes before the server replicates, since the remedy is a restart."""
    survey = replace(SURVEY, variables={"log_slave_updates": "OFF"})
    found = checks(survey, version="10.11.19-MariaDB-log")["log_slave_updates"]
    assert (found.verdict, found.wanted) == ("warning", {"log_slave_updates": "ON"})
    assert "cannot be promoted" in found.problem


def test_minimal_binlog_row_metadata_passes_the_check_with_a_hint_to_use_full() -> None:
    assert "binlog_row_metadata" not in checks()
    survey = replace(SURVEY, variables=RIGHT | {"binlog_row_metadata": "MINIMAL"})
    found = checks(survey)["binlog_row_metadata"]
    assert (found.verdict, found.problem) == ("ok", "")
    assert found.hint.endswith("SET PERSIST binlog_row_metadata = FULL")


def test_source_check_warns_about_log_replica_updates_off_and_binlog_do_db_filters() -> None:
    """What a replica does not log, and databases that are left out."""
    variables = RIGHT | {"log_replica_updates": "OFF"}
    found = checks(
        replace(SURVEY, variables=variables, filters={"binlog_do_db": "shop"}), unlogged="log_replica_updates"
    )
    assert found["log_replica_updates"].verdict == found["binlog_do_db"].verdict == "warning"
    assert checks(replace(SURVEY, variables=variables))["log_replica_updates"].verdict == "ok"


def test_clock_skew_and_an_unencrypted_remote_connection_cause_warnings() -> None:
    plain = replace(SURVEY, tls_version="")
    assert checks(plain, address="db:3306")["tls"].verdict == "warning"
    assert checks(plain, address="127.0.0.1:3306")["tls"].verdict == "ok"
    late = checks(clock=1030.4)["clock"]
    assert (late.value, late.verdict) == ("-30 s", "warning")
    assert "30 s behind" in late.problem


def test_mariadb_source_is_checked_for_mariadb_specific_settings() -> None:
    variables = {"gtid_strict_mode": "OFF", "expire_logs_days": "0.5", "binlog_format": "MIXED"}
    found = checks(replace(SURVEY, variables=variables), version="10.11.6-MariaDB-log", server_uuid="mariadb-server-11")
    assert found["gtid_strict_mode"].verdict == "warning"
    assert found["gtid_strict_mode"].hint.startswith("SET GLOBAL gtid_strict_mode = ON")
    assert (found["version"].verdict, found["version"].hint) == ("ok", "")
    assert (found["retention"].value, found["retention"].verdict) == ("12 hours", "warning")
    assert "expire_logs_days = 7" in found["retention"].hint
    assert "gtid_mode" not in found and "server_uuid" not in found


def test_azure_retains_no_binlogs_by_default() -> None:
    """There 0 seconds are not "for ever"."""
    for seconds, verdict in (("0", "error"), ("600", "warning"), ("604800", "ok")):
        variables = RIGHT | {"aad_auth_only": "OFF", "binlog_expire_logs_seconds": seconds}
        found = checks(replace(SURVEY, variables=variables))["retention"]
        assert found.verdict == verdict
        assert ("604800 in its server parameters" in found.hint) == (verdict != "ok")


@pytest.mark.parametrize(
    ("version", "is_rds", "more", "place", "binlog"),
    [
        ("8.0.40", True, {}, "its parameter group", "automated backups"),
        ("8.0.39", True, {"aurora_version": "3.08.0"}, "cluster's parameter", "binlog_format"),
        ("8.0.31-google", False, {}, "database flags", "--enable-bin-log"),
    ],
)
def test_hints_are_adapted_to_the_cloud_provider(
    version: str, is_rds: bool, more: dict[str, str], place: str, binlog: str
) -> None:
    """There is neither SET GLOBAL nor a configuration file."""
    survey = replace(SURVEY, is_rds=is_rds, variables=RIGHT | more | {"sync_binlog": "0"})
    found = checks(survey, version=version, gtid_mode="OFF")
    assert place in found["gtid_mode"].hint
    assert place in found["sync_binlog"].hint
    assert binlog in checks(survey, version=version, has_binlog=False)["log_bin"].hint


@pytest.mark.parametrize(
    ("signs", "variables", "value"),
    [
        ({}, {"log_bin_basename": "/log/mysql-bin-changelog"}, "unknown"),
        ({"address": "db.mysql.rds.aliyuncs.com:3306"}, {}, "unknown"),
        ({"version": "8.0.31-google"}, {"binlog_expire_logs_seconds": "0"}, "unknown"),
        ({"version": "8.0.31-google"}, {"binlog_expire_logs_seconds": "3600"}, "1 hours"),
        ({"version": "8.4.0-u2-cloud"}, {"binlog_expire_logs_seconds": "3600"}, "1 hours"),
        (
            {"version": "8.0.32-cloud"},
            {"binlog_expire_logs_seconds": "3600", "binlog_row_metadata": "MINIMAL"},
            "1 hours",
        ),
    ],
)
def test_advice_for_a_managed_server_needs_no_super(
    signs: dict[str, Any], variables: dict[str, str], value: str
) -> None:
    wrong = {"sync_binlog": "0", "binlog_format": "MIXED", "log_replica_updates": "OFF"}
    for filters in (None, {"binlog_do_db": "shop"}):
        survey = replace(SURVEY, variables=RIGHT | wrong | variables, filters=filters, replicas=None)
        found = checks(survey, own_id=5, gtid_mode="OFF", unlogged="log_replica_updates", **signs)
        assert (found["retention"].value, found["retention"].verdict) == (value, "warning")
        for each in found.values():
            assert not each.wanted
            assert not any(word in each.hint for word in ("SET ", "configuration file")), each


def test_a_slow_login_or_query_is_no_clock_difference():
    for between, value in (((1000, 1000.1), "0 s"), ((993, 1007), "0 s"), ((1030, 1031), "-30 s")):
        assert checks(clock=1040, clock_read_between=between)["clock"].value == value
