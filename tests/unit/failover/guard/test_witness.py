"""When a guard must doubt the relay's word that commits are safe."""

from dataclasses import replace

import pytest

from kingbus.base.errors import KingbusError
from kingbus.failover.guard import witness
from kingbus.failover.guard.watcher import CatchUpTimeEstimator, ReceiverStallDetector
from kingbus.failover.guard.witness import SEMI_SYNC_SEEN_OFF_REASON, SOURCE_NOT_MONITORED_REASON
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.semi_sync import LOSSLESS_SEMI_SYNC_SETTINGS, SemiSyncState

UUID = "3e11fa47-71ca-11e1-9e33-c80aa9429562"
PROTECTED = DatabaseServerFacts(
    address="a:1",
    dialect=ReplicationSqlDialect.from_version_string("8.4.0"),
    uuid=UUID,
    server_id=1,
    executed=GtidSet(),
    started=5,
    semi_sync=SemiSyncState(word="source", settings=LOSSLESS_SEMI_SYNC_SETTINGS | {"enabled": "ON"}),
)
UNPROTECTED = replace(PROTECTED, semi_sync=SemiSyncState(word="source", settings={"enabled": "OFF"}))
KNOWN = witness.SemiSyncEvidence(source="a:1", safe_until=100.0, started=5, checked_at=100.0)
LOST = KNOWN.updated_with_reach("lost")


def refusing(known: witness.SemiSyncEvidence, since: int, until: int) -> witness.SemiSyncEvidence:
    for now in range(since, until):
        known = known.updated_with_refused_connection(now, asked_at=now)
    return known


def test_commits_are_marked_unsafe_as_soon_as_disabling_semi_sync_is_announced():
    seen = KNOWN.updated_with_poll_result(
        PROTECTED, 101, asked_at=101, has_notice=True
    ).updated_with_refused_connection(102, asked_at=102)
    assert seen.assess(200, seconds_since_outage=5000)[1] == SEMI_SYNC_SEEN_OFF_REASON


def test_a_source_without_semi_sync_is_unsafe_only_if_it_is_writable():
    restarted = replace(UNPROTECTED, guards=frozenset({"read_only"}), started=101)
    assert (
        KNOWN.updated_with_poll_result(UNPROTECTED, 101, asked_at=101, has_notice=False).assess(101, 0)[1]
        == SEMI_SYNC_SEEN_OFF_REASON
    )
    assert KNOWN.updated_with_poll_result(restarted, 101, asked_at=101, has_notice=False).assess(101, 50)[1] == ""


def test_a_source_that_was_lost_before_the_outage_is_replaced_minutes_later():
    assert refusing(LOST, 101, 400).updated_with_reach("unknown").assess(400, seconds_since_outage=0)[1] == ""


def test_a_source_that_went_away_during_the_outage_is_not_replaced_until_the_relay_has_checked_it():
    returned = LOST.updated_with_poll_result(PROTECTED, 101, asked_at=101, has_notice=False)
    for known in (refusing(each, 102, 400) for each in (KNOWN, returned)):
        assert known.assess(400, 0) == (witness.CommitSafety.UNKNOWN, witness.SOURCE_RAN_IN_OUTAGE_REASON)
        assert known.assess(400, 0, is_checked=True)[1] == ""


def test_a_new_leader_need_not_know_that_its_predecessor_has_checked_the_outage():
    assert refusing(KNOWN, 101, 105).assess(105, seconds_since_outage=6)[1] == ""


def test_failover_is_unsafe_if_the_source_went_unmonitored_during_a_relay_outage():
    assert KNOWN.assess(400, seconds_since_outage=5000)[1] == ""
    assert KNOWN.assess(400, seconds_since_outage=10)[1] == SOURCE_NOT_MONITORED_REASON
    assert (
        KNOWN.updated_with_refused_connection(390, asked_at=390).assess(400, seconds_since_outage=10)[1]
        == SOURCE_NOT_MONITORED_REASON
    )


def test_gap_in_monitoring_closes_only_if_the_semi_sync_source_did_not_restart():
    restarted = replace(PROTECTED, started=300)
    assert KNOWN.updated_with_poll_result(PROTECTED, 399, asked_at=399, has_notice=False).is_current(400)
    assert (
        KNOWN.updated_with_poll_result(restarted, 399, asked_at=399, has_notice=False).assess(400, 0)[1]
        == SOURCE_NOT_MONITORED_REASON
    )


def test_a_gap_holds_back_only_the_guard_that_has_it_however_long_it_watches_afterwards():
    known = KNOWN
    for now in range(120, 200):
        known = known.updated_with_refused_connection(now, asked_at=now)
        assert known.assess(now, now - 120)[0] is witness.CommitSafety.UNKNOWN
    assert not known.is_current(200)


def test_an_answer_from_before_a_stall_does_not_vouch_for_the_stall():
    for woken in (
        KNOWN.updated_with_poll_result(PROTECTED, 130, asked_at=101, has_notice=False),
        KNOWN.updated_with_refused_connection(130, asked_at=101),
        KNOWN.updated_with_safe_view(130, asked_at=101),
    ):
        assert woken.assess(131, 2)[0] is witness.CommitSafety.UNKNOWN
        assert not woken.is_current(131)


def test_a_slow_answer_does_not_shorten_the_record_but_a_clock_that_was_set_back_does():
    assert KNOWN.updated_with_safe_view(101, asked_at=90) == KNOWN
    assert KNOWN.updated_with_safe_view(51, asked_at=50).safe_until == 50


def test_a_login_is_urgent_only_while_it_can_still_prevent_a_gap():
    assert [KNOWN.is_about_to_lapse(now) for now in (101, 102, 104)] == [False, True, False]


def waiting(acknowledged: int = 0) -> DatabaseServerFacts:
    return replace(PROTECTED, semi_sync=replace(PROTECTED.semi_sync, waiting=1, acknowledged=acknowledged))


@pytest.mark.parametrize(
    ("second", "seconds", "is_heard", "is_doubted"),
    [
        (waiting(), 3, False, True),
        (waiting(), 2, False, False),  # The source dies in an election.
        (waiting(1), 3, False, False),
        (waiting(), 3, True, False),
        (replace(waiting(), guards=frozenset({"read_only"})), 3, False, False),
    ],
)
def test_a_source_is_doubted_if_it_leaves_commits_that_have_waited_for_long(second, seconds, is_heard, is_doubted):
    known = KNOWN.updated_with_waits(waiting(), 100, is_heard=False)
    known = known.updated_with_waits(second, 100 + seconds, is_heard=is_heard)
    assert (known.assess(104, 5000)[1], known.is_current(101)) == ("", not is_doubted)
    restarted = known.updated_with_waits(replace(PROTECTED, started=104), 104, is_heard=False)
    for after in (known.updated_with_absence(), restarted):
        assert after.assess(104, 5000)[1] == (witness.SOURCE_LEFT_WAITING_REASON if is_doubted else "")


def test_a_guard_that_cannot_keep_its_record_does_not_start(tmp_path):
    (tmp_path / "guard-doubt.json").mkdir()
    for directory in (tmp_path, tmp_path / "missing"):
        with pytest.raises(KingbusError, match="cannot keep its record"):
            witness.SemiSyncEvidenceFile(directory, "")


def test_guard_remembers_that_semi_sync_was_off_until_the_relay_has_recorded_it(tmp_path):
    before = witness.SemiSyncEvidenceFile(tmp_path, "")
    before.update_evidence(
        "a:1", lambda each: each.updated_with_poll_result(UNPROTECTED, 101, asked_at=101, has_notice=False)
    )
    before.save_if_commits_may_be_unsafe()
    after = witness.SemiSyncEvidenceFile(tmp_path, "")
    assert (after.evidence_for_source("a:1").seen, after.evidence_for_source("b:1").seen) == (
        SEMI_SYNC_SEEN_OFF_REASON,
        "",
    )
    after.update_evidence("a:1", lambda each: each.reset_as_safe(0))
    assert not list(tmp_path.iterdir())


def test_replica_catch_up_time_is_estimated_from_the_apply_rate():
    link = ReplicaStatus(received=GtidSet.parse(f"{UUID}:1-620"))
    backlog = CatchUpTimeEstimator()
    looks = [
        replace(PROTECTED, executed=GtidSet.parse(f"{UUID}:1-{count}"), links=(link,)) for count in (10, 12, 20, 620)
    ]
    times = 0, 1, 5, 6
    assert [backlog.estimate_catch_up_seconds(*each) for each in zip(looks, times, strict=True)] == [0, 0, 300, 0]


def test_a_guard_without_a_usable_record_knows_nothing_until_the_relay_has_checked():
    new = witness.SemiSyncEvidence(source="a:1")
    for each in (
        new,
        new.updated_with_refused_connection(50, asked_at=50),
        new.updated_with_poll_result(PROTECTED, 50, asked_at=50, has_notice=False),
        KNOWN.updated_with_refused_connection(50, asked_at=50),  # the clock was set back
    ):
        assert each.assess(50, 10)[0] is witness.CommitSafety.UNKNOWN
        assert each.assess(50, 10, is_checked=True)[0] is witness.CommitSafety.SAFE


def test_a_receiver_is_stuck_only_if_it_stays_at_one_event():
    detector = ReceiverStallDetector()

    def is_stuck(now, position, *, is_queueing=True):
        link = ReplicaStatus(read_until=("f", position), is_queueing=is_queueing)
        return detector.mark(replace(PROTECTED, links=(link,)), now).links[0].cannot_write

    assert not any([is_stuck(0, 1), is_stuck(20, 2), is_stuck(21, 2)])
    assert is_stuck(30, 2)
    assert not is_stuck(60, 2, is_queueing=False)
