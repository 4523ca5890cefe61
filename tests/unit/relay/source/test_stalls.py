"""A source that cannot commit is noticed within a few pulses, and a busy one is left in peace."""

from dataclasses import replace

import pytest

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.semi_sync import SemiSyncState
from kingbus.mysql.servers.server_info import SourcePollResult
from kingbus.relay.source.monitor.commits import (
    SEMI_SYNC_POLL_HISTORY_LENGTH,
    detect_lost_acknowledgements,
    diagnose_waiting_commits,
    find_too_few_ack_replicas_problem,
)

A = "50b5308f-e4f4-11f1-a9f2-02fc00000001"
NONE, SEVEN, EIGHT = GtidSet(), GtidSet.parse(f"{A}:7"), GtidSet.parse(f"{A}:8")
PLAIN = SourcePollResult(read_only=False)


def pulse(*, clients=1, waiting=0, acknowledged=5, is_waiting=True, **settings):
    state = SemiSyncState(
        word="source",
        settings={"enabled": "ON", **settings},
        is_waiting=is_waiting,
        clients=clients,
        waiting=waiting,
        acknowledged=acknowledged,
    )
    return replace(PLAIN, semi_sync=state)


ALONE, HELD, LOGGING = pulse(clients=0), pulse(waiting=3), replace(PLAIN, logging=SEVEN)


@pytest.mark.parametrize(
    ("polls", "acknowledges", "unsent", "action"),
    [
        # Also before the first commit waits.
        ([ALONE] * 2, False, NONE, "kingbus source set --semi-sync"),
        ([PLAIN, PLAIN, ALONE, ALONE], True, NONE, "kingbus source semi-sync on"),
        ([pulse(wait_for_replica_count="2")] * 2, True, NONE, "other semi-sync replicas"),
        ([HELD] * SEMI_SYNC_POLL_HISTORY_LENGTH, True, NONE, "the members' disks"),
        ([LOGGING] * SEMI_SYNC_POLL_HISTORY_LENGTH, False, SEVEN, "free space"),
    ],
)
def test_stalled_commit_report_never_advises_disabling_semi_sync_or_killing_sessions(
    polls, acknowledges, unsent, action
):
    """No advice releases them: that would confirm what the relay lacks."""
    found = diagnose_waiting_commits("a:1", polls, acknowledges=acknowledges, unsent=unsent)
    assert (found.code, found.subject) == ("commits-wait", "a:1") and action in found.action
    said = f"{found.action} {found.advice}".lower()
    assert not [each for each in ("set global", " off", "kill", "shut", "restart") if each in said]
    fenced = [*polls[:-1], replace(polls[-1], read_only=True)]
    assert diagnose_waiting_commits("a:1", fenced, acknowledges=acknowledges, unsent=unsent) is None


CALM = {
    "not asked yet": [],
    "no plugin": [PLAIN] * 4,
    "idle": [pulse()] * 4,
    "busy": [pulse(waiting=9, acknowledged=count) for count in range(4)],
    "slow": [HELD, HELD, HELD, pulse(waiting=3, acknowledged=6)],
    "a change of the leader": [pulse(), ALONE, HELD, HELD],
    "just attached": [pulse(), pulse(), pulse(), ALONE],
    "held for two seconds": [HELD] * 3,
    "switched off": [ALONE, ALONE, ALONE, pulse(clients=0, enabled="OFF")],
    "the plugin is removed": [ALONE, ALONE, ALONE, PLAIN],
    "timed out": [pulse(clients=0, is_waiting=False)] * 4,
    "does not wait alone": [pulse(clients=0, wait_no_replica="OFF")] * 4,
    "logs one after the other": [replace(PLAIN, logging=EIGHT), *[LOGGING] * 3],
}


@pytest.mark.parametrize("acknowledges", [True, False])
def test_no_stall_is_reported_while_commits_proceed(acknowledges):
    for name, polls in CALM.items():
        unsent = polls[-1].logging if polls else NONE
        assert diagnose_waiting_commits("a:1", polls, acknowledges=acknowledges, unsent=unsent) is None, name


def test_source_that_commits_without_waiting_for_semi_sync_is_reported():
    found = {name for name, polls in CALM.items() if find_too_few_ack_replicas_problem("a:1", polls)}
    assert found == {"timed out", "does not wait alone"}
    assert "semi-sync on" in find_too_few_ack_replicas_problem("a:1", CALM["timed out"]).action
    needs_two = pulse(clients=0, is_waiting=False, wait_for_replica_count="2")
    assert find_too_few_ack_replicas_problem("a:1", [needs_two] * 2).action.endswith("replica_count = 1")


def test_lost_semi_sync_acks_are_reported_only_if_commits_wait_or_have_timed_out():
    found = {name for name, polls in CALM.items() if detect_lost_acknowledgements("a:1", polls)}
    assert not found
    assert detect_lost_acknowledgements("a:1", [HELD] * SEMI_SYNC_POLL_HISTORY_LENGTH).code == "commits-wait"
    fallen_back = [pulse(is_waiting=False)] * SEMI_SYNC_POLL_HISTORY_LENGTH
    assert detect_lost_acknowledgements("a:1", fallen_back).code == "semi-sync-timed-out"
    needs_another = [pulse(clients=2, waiting=3, wait_for_replica_count="2")] * SEMI_SYNC_POLL_HISTORY_LENGTH
    assert detect_lost_acknowledgements("a:1", needs_another) is None
