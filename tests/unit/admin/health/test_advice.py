"""Actions that depend on the facts, and problems that end once the advice is followed."""

import copy

import pytest

from kingbus.admin.health.checks.examination import find_problems
from tests.support.health.reports import NOW, Facts, Fault, archive, refused, source

DAY = 86400


def actions(healthy: Facts, fault: Fault) -> dict[str, str]:
    facts = copy.deepcopy(healthy)
    fault(facts)
    return {each.code: each.action for each in find_problems(facts, NOW)}


@pytest.mark.parametrize(
    ("version", "days", "action"),
    [
        ("8.4.3", 1, f"binlog_expire_logs_seconds = {30 * DAY}"),
        ("8.4.3", 30, f"binlog_expire_logs_seconds = {37 * DAY}"),
        ("5.7.44-log", 1, "expire_logs_days = 30"),
        ("10.5.2-MariaDB", 1, "expire_logs_days = 30"),
        ("8.0.39-azure", 1, "server parameters"),
        ("8.0.31-google", 1, "database flags"),
        ("8.4.0-u2-cloud", 1, "the source's DB system"),
        ("8.4.3", 0, "the source's provider"),
    ],
)
def test_the_advice_for_a_source_that_purges_too_early_is_a_longer_binlog_retention(
    healthy: Facts, version: str, days: int, action: str
) -> None:
    fault = source(
        source_version=version, source_keeps_seconds=days * DAY, seconds_behind_source=max(600, days * DAY - 600)
    )
    assert actions(healthy, fault)["source-purges"].endswith(action)


def test_archive_gap_warning_clears_once_a_newer_backup_is_recorded(healthy: Facts) -> None:
    assert "kingbus backup note" in actions(healthy, archive(files_missing=2))["archive-gap"]
    assert actions(healthy, archive(files_missing=2, backup_after_gap="new")) == {}


@pytest.mark.parametrize("has_older_log", [True, None, False])
def test_a_replica_from_before_the_relays_start_catches_up_unless_the_source_has_purged_that(
    healthy: Facts, has_older_log: bool | None
) -> None:
    source(source_has_older_log=has_older_log)(facts := copy.deepcopy(healthy))
    action = actions(facts, refused("early"))["replica-does-not-fit"]
    assert ("--erase" in action, "catch up" in action) == (has_older_log is False, has_older_log is not False)


def test_the_advice_for_a_cut_off_replica_includes_replica_forget(healthy: Facts) -> None:
    assert "kingbus replica forget " in actions(healthy, refused("purged"))["replica-cut-off"]
