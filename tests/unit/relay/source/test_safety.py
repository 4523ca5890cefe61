"""What the log says of the source's confirmed commits, and what a failover makes of that."""

import itertools

import pytest

from kingbus.base.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.mysql.servers.semi_sync import LOSSLESS_SEMI_SYNC_SETTINGS, find_unacknowledged_commits_problem
from kingbus.relay.source.monitor import safety
from kingbus.relay.source.monitor.safety import FailoverCommitSafety

SAFE, UNKNOWN, UNSAFE = (
    FailoverCommitSafety(is_safe=True),
    FailoverCommitSafety(),
    FailoverCommitSafety(unsafe="it was off"),
)
FOR_GOOD = {"enabled": "ON", **LOSSLESS_SEMI_SYNC_SETTINGS}
TEN_SECONDS = FOR_GOOD | {"timeout": "10000"}
NOT_ALONE = FOR_GOOD | {"wait_no_replica": "OFF"}
OFF = FOR_GOOD | {"enabled": "OFF"}
SETTINGS = (FOR_GOOD, TEN_SECONDS, NOT_ALONE, OFF, {})
RECORDS = (SAFE, UNKNOWN, UNSAFE)


def choice(record, settings=FOR_GOOD, **more):
    return SourceChoice(is_safe=record.is_safe, unsafe=record.unsafe, semi_sync=settings, **more)


def test_commits_are_reported_safe_only_once_the_relay_has_caught_up_with_the_source():
    for before, holds, broken, has_caught_up in itertools.product(
        RECORDS, (True, False, None), (None, find_unacknowledged_commits_problem("a:1", None, others=0)), (True, False)
    ):
        now = safety.assess_semi_sync_commit_safety(before, holds=holds, breach=broken, has_caught_up=has_caught_up)
        if broken:
            assert not now.is_safe and "no semi-sync plugin" in now.unsafe
        else:
            assert now == (SAFE if holds and has_caught_up else before)


def test_without_semi_sync_commits_are_unsafe_and_lag_counts_as_data_loss():
    """A lag that hovers changes nothing, since each change is an entry of the log."""
    record, lost = UNKNOWN, []
    for lag in (0, 1, None, 4, 5, 4, None, 600, 1, 0, 4):
        record = safety.assess_async_commit_safety(record, seconds_behind=lag)
        lost.append(int(bool(record.unsafe)))
        assert not safety.assess_async_commit_safety(SAFE, seconds_behind=lag).is_safe, lag
    assert lost == [0, 0, 0, 0, 1, 1, 1, 1, 1, 0, 0]


def test_commits_are_safe_after_a_source_error_only_if_semi_sync_cannot_time_out():
    stopped = SourceConfig(semi_sync=True)
    for record, settings in itertools.product(RECORDS, SETTINGS):
        now, holds = choice(record, settings), record == SAFE and settings == FOR_GOOD
        after = safety.assess_commit_safety_after_error(now)
        assert (after.is_safe, bool(after.unsafe)) == (holds, not holds), now
        assert bool(safety.known_loss(now, stopped, unseen_seconds=11)) != holds, now
    assert not safety.known_loss(choice(SAFE, TEN_SECONDS), stopped, unseen_seconds=9)
    started = SourceConfig(started=True)
    found = [safety.known_loss(choice(each), started, unseen_seconds=1e6) for each in RECORDS]
    assert found == ["", "", UNSAFE.unsafe]


@pytest.mark.parametrize(
    ("settings", "seconds", "is_lost"),
    [(TEN_SECONDS, 9, False), (TEN_SECONDS, 11, True), (NOT_ALONE, 1, False), (NOT_ALONE, 9, True)],
)
def test_disconnection_longer_than_the_semi_sync_timeout_is_reported_as_data_loss(settings, seconds, is_lost):
    started = SourceConfig(started=True, semi_sync=True)
    loss = safety.known_loss(choice(SAFE, settings), started, unseen_seconds=seconds)
    assert bool(loss) == is_lost


def test_automatic_failover_requires_that_an_isolated_source_cannot_commit_alone():
    for record, settings, started, asks in itertools.product(RECORDS, SETTINGS, (True, False), (True, False)):
        now, config = choice(record, settings), SourceConfig(started=started, semi_sync=asks)
        may = record == SAFE and settings == FOR_GOOD and started and asks
        assert bool(safety.explain_no_automatic_failover(now, config)) != may, (now, config)
    assert safety.explain_no_automatic_failover(choice(SAFE), None)


@pytest.mark.parametrize(
    ("own", "predecessors", "may"),
    [({}, [FOR_GOOD], True), ({}, [OFF, FOR_GOOD], False), (TEN_SECONDS, [FOR_GOOD], False)],
)
def test_newly_promoted_source_inherits_its_predecessors_semi_sync_settings(own, predecessors, may):
    now = choice(SAFE, own, retired=[{"semi_sync": each} for each in predecessors])
    assert bool(safety.explain_no_automatic_failover(now, SourceConfig(started=True, semi_sync=True))) != may
    assert bool(safety.known_loss(now, SourceConfig(semi_sync=True), unseen_seconds=11)) != may
    assert safety.assess_commit_safety_after_error(now).is_safe == may


@pytest.mark.parametrize(
    ("record", "stored", "is_enabled", "is_kept"),
    [
        (SAFE, FOR_GOOD, True, True),
        (UNSAFE, FOR_GOOD, False, True),
        (UNSAFE, TEN_SECONDS, True, False),
        (UNSAFE, OFF, True, False),
    ],
)
def test_stored_semi_sync_settings_survive_a_restart_of_the_source_as_read_only(record, stored, is_enabled, is_kept):
    now = choice(record, stored)
    assert safety.should_keep_semi_sync_settings(now, is_read_only=True, is_enabled=is_enabled) is is_kept
    assert not safety.should_keep_semi_sync_settings(now, is_read_only=False, is_enabled=is_enabled)
