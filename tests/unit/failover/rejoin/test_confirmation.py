"""A guard takes back only commits that nobody can have been told of."""

from dataclasses import replace

import pytest

from kingbus.failover.rejoin.own_log import (
    UnreplicatedCommitCollector,
    UnreplicatedCommitsPerUptime,
    reasons_commits_may_be_confirmed,
)
from kingbus.mysql.binlog.artificial import build_event
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.header import FLAG_IGNORABLE, EventHeader
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.semi_sync import LOSSLESS_SEMI_SYNC_SETTINGS, SemiSyncState

ON = SemiSyncState(word="source", settings={"enabled": "ON", **LOSSLESS_SEMI_SYNC_SETTINGS})
CRASHED = UnreplicatedCommitsPerUptime(times={99, 100})
IDLE = UnreplicatedCommitsPerUptime(first_commits_were_relayed=False)
WRITTEN = UnreplicatedCommitsPerUptime(times={200}, first_commits_were_relayed=False)


@pytest.mark.parametrize(
    ("runs", "version", "semi_sync", "expected"),
    [
        ([CRASHED, IDLE], "5.7.44", None, ""),
        ([CRASHED, replace(IDLE, was_shut_down=True), IDLE], "8.4.2", ON, ""),
        ([CRASHED, WRITTEN], "8.4.2", ON, ""),
        ([CRASHED, IDLE], "8.4.2", None, "is off"),
        ([CRASHED, WRITTEN], "5.7.44", None, "is off"),
        ([CRASHED, WRITTEN], "8.4.2", replace(ON, is_waiting=False), "time out"),
        ([CRASHED, WRITTEN], "8.4.2", replace(ON, clients=1), "another replica"),
        ([replace(CRASHED, was_shut_down=True), IDLE], "8.4.2", ON, "shut down"),
        ([replace(CRASHED, first_commits_were_relayed=False), IDLE], "8.4.2", ON, "did not see"),
        ([replace(WRITTEN, times={90})], "5.7.44", ON, "only later"),
        ([replace(WRITTEN, may_have_kept_committing=True)], "5.7.44", ON, "only later"),
        ([replace(WRITTEN, times={90}, may_have_kept_committing=True)], "8.4.2", ON, ""),
        ([UnreplicatedCommitsPerUptime(times={150}), IDLE], "8.4.2", ON, "did not see"),
        ([UnreplicatedCommitsPerUptime(times={90, 95, 99}), IDLE], "8.4.2", ON, "went on"),
        ([replace(CRASHED, kept_committing=True)], "8.4.2", ON, "went on"),
        ([replace(CRASHED, commit_group_count=3), IDLE], "10.11.9-MariaDB", ON, "went on"),
    ],
)
def test_old_sources_commits_count_as_unacknowledged_only_if_semi_sync_was_surely_on(
    runs, version, semi_sync, expected
):
    facts = DatabaseServerFacts(
        address="db:3306",
        dialect=ReplicationSqlDialect.from_version_string(version),
        uuid="",
        server_id=1,
        started=min(runs[-1].times, default=200),
        executed=GtidSet(),
        semi_sync=semi_sync,
    )
    why = next(reasons_commits_may_be_confirmed(runs, facts, lost_at=100), "")
    assert expected in why
    assert bool(why) == bool(expected)


def test_second_commit_of_a_session_is_noticed_behind_an_ignorable_event():
    reader = UnreplicatedCommitCollector()
    reader.all.append(UnreplicatedCommitsPerUptime())
    for type_, flags in [(EventType.GTID, 0), (100, FLAG_IGNORABLE), (EventType.QUERY, 0)] * 2:
        event = build_event(type_, bytes(25), server_id=1, crc=False, flags=flags)
        reader.process_event(EventHeader.decode(event), event, is_own=True)
    assert reader.all[-1].kept_committing
