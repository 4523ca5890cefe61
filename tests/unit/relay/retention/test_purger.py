"""The purger over a real relay in memory: who is asked, what is proposed, who is waited for."""

import json
from dataclasses import replace

import pytest
import trio

from kingbus.base import metrics
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import Command, LogEnd, MemberAttributes, User, UserChanges
from kingbus.relay.retention.purger import UnknownBinlogFileError
from kingbus.relay.retention.replica_needs import ReplicaDisconnect
from kingbus.relay.retention.replica_tracker import ReplicaStillAttachedError, UnknownReplicaError
from kingbus.relay.state.contents import UNCOMPACTED_FILE_NAMES_MAX
from kingbus.relay.state.retention import OldestBinlogNeededByReplica, RetentionPolicy
from tests.support.relay.purger import Answer, Rig, look, running
from tests.support.relay_logs import binlog

SECOND = 2  # the other member's id
LATER = 4e9


async def test_leader_purges_binlogs_that_exceed_the_disk_quota(autojump_clock) -> None:
    """Whole files, as few as will do; the same again changes nothing."""
    rig = Rig()
    rig.reserve_for(len(rig.node.held.log.entries) - rig.index_of(2) + 4)
    async with running(rig):
        await look()
        assert rig.files == rig.all[1:]
        assert str(rig.node.state.purged).endswith(":1-4")
        assert [rig.overtaken[-1](file) for file in rig.all] == [False, True, True, True]
        before = len(rig.node.held.log.entries)
        rig.disk.reserve = 1 << 30  # the log has not been cut here
        await look()
        assert len(rig.node.held.log.entries) == before


async def test_binlog_name_list_is_compacted_once_when_it_is_long(autojump_clock) -> None:
    rig = Rig(others=(SECOND,))
    rig.members.says(SECOND)
    for number in range(UNCOMPACTED_FILE_NAMES_MAX):
        rig.node.state.names_used.add(f"other.{number:06}", 1)
    async with running(rig):
        await look()
        assert rig.node.state.packs_names
        entries = len(rig.node.held.log.entries)
        await look()
        assert len(rig.node.held.log.entries) == entries


async def test_follower_reports_disk_usage_but_does_not_purge(autojump_clock) -> None:
    """A follower measures and answers."""
    rig = Rig()
    rig.reserve_for(1)
    async with running(rig, leads=False):
        await look()
        assert rig.files == rig.all
        assert rig.disk.measured > 1
        answer = json.loads(await rig.purger.answer_retention_rpc(SECOND, b'{"replicas": []}'))
    assert answer == {
        "first_needed": len(rig.node.held.log.entries),
        "reserve_bytes": rig.disk.reserve,
        "replicas": [],
        "readers": [],
        "allowance_spent": 0,
    }


async def test_purge_honours_the_smaller_disk_quota_of_a_lagging_member(autojump_clock) -> None:
    """Its log says nothing yet, and it has announced nothing."""
    rig = Rig(others=(SECOND,))
    rig.reserve_for(len(rig.node.held.log.entries) - rig.index_of(2) + 4)
    said = {"first_needed": 1, "reserve_bytes": rig.disk.reserve, "replicas": []}
    rig.members.answers[SECOND] = lambda: Answer(json.dumps(said).encode())
    rig.disk.reserve = 1 << 30
    async with running(rig):
        await rig.until(lambda: rig.files == rig.all[1:])


async def test_purge_frees_enough_space_for_the_member_with_the_least_free_disk(autojump_clock) -> None:
    """By what it says of its own disk, and where it does not answer by the reserve it announced."""
    rig = Rig(others=(SECOND,))
    rig.members.says(SECOND, first_needed=rig.index_of(2))
    async with running(rig):
        await rig.until(lambda: rig.files == rig.all[1:])

        def refuses() -> Answer:
            raise KingbusError("nobody is there")

        rig.members.answers[SECOND] = refuses
        await look()
        assert rig.files == rig.all[1:]
        rig.reserve_for(len(rig.node.held.log.entries) - rig.index_of(2) + 5)
        small, rig.disk.reserve = rig.disk.reserve, 1 << 30
        attributes = MemberAttributes(member_id=SECOND, reserve_bytes=small)
        rig.node.held.command(Command(member_attributes=attributes))
        await rig.until(lambda: rig.files == rig.all[2:])


async def test_purge_ignores_a_member_that_sends_an_invalid_reply(autojump_clock) -> None:
    """An older version, or a broken answer, neither stops purging nor ends the node."""
    rig = Rig(others=(SECOND, 3, 4))
    rig.members.answers = {
        SECOND: lambda: Answer(b"", status=404),
        3: lambda: Answer(b"{}"),
        4: lambda: Answer(b'{"first_needed": 1, "replicas": [["r"]]}'),
    }
    rig.reserve_for(1)
    async with running(rig):
        await rig.until(lambda: rig.files == rig.all[-1:])


async def test_purging_by_age_waits_for_the_replicas_of_all_members(autojump_clock) -> None:
    """One attached here, one seen on another member a while ago; each as long as it counts."""
    rig = Rig(policy=RetentionPolicy(file_age_seconds_max=60, absent_replica_wait_seconds=3600), others=(SECOND,))
    rig.now = LATER
    rig.attached = [("here", rig.all[2])]
    rig.members.says(SECOND, replicas=[["there", rig.index_of(2), 3500.0]])
    async with running(rig):
        await rig.until(lambda: rig.files == rig.all[1:])
        rig.members.says(SECOND)
        await look(200)  # it was not seen again
        assert rig.files == rig.all[2:]
        rig.attached = [("here", rig.all[3])]
        await rig.until(lambda: rig.files == rig.all[3:])


async def test_a_doubtful_replica_counts_only_while_the_list_does_not_wait_for_it(autojump_clock) -> None:
    rig = Rig(policy=RetentionPolicy(file_age_seconds_max=60, absent_replica_wait_seconds=3600), others=(SECOND,))
    rig.now = LATER
    rig.doubtful = [OldestBinlogNeededByReplica(replica="away", index=rig.index_of(2), seen_seconds_ago=60)]
    async with running(rig):
        await look(200)
        assert rig.files == rig.all[1:]
        rig.attached = [("away", rig.all[2])]
        await rig.until(lambda: rig.files == rig.all[2:])


async def test_purge_by_age_does_not_wait_for_a_replica_the_operator_removed(autojump_clock) -> None:
    """On every member. One that is attached cannot be forgotten, nor one that nobody knows."""
    rig = Rig(policy=RetentionPolicy(file_age_seconds_max=60, absent_replica_wait_seconds=3600), others=(SECOND,))
    rig.now = LATER
    rig.attached = [("here", rig.all[2])]
    rig.members.says(SECOND, replicas=[["there", rig.index_of(2), 60.0]])
    async with running(rig):
        await rig.until(lambda: rig.files == rig.all[1:])
        for replica, error in (("here", ReplicaStillAttachedError), ("other", UnknownReplicaError)):
            with pytest.raises(error):
                await rig.purger.replicas.forget_replica(replica)
        await rig.purger.replicas.forget_replica("there")
        await rig.until(lambda: rig.files == rig.all[2:])
        (told,) = (each for each in rig.members.told[-1]["replicas"] if each[0] == "there")
        assert told[3:] == [0, "", 1]


async def test_purge_by_age_does_not_wait_for_a_replica_promoted_to_source(autojump_clock) -> None:
    rig = Rig(policy=RetentionPolicy(file_age_seconds_max=60, absent_replica_wait_seconds=3600), others=(SECOND,))
    rig.now = LATER
    promoted = [rig.node.state.source.source_uuid, rig.index_of(2), 60.0]
    rig.members.says(SECOND, replicas=[promoted, ["there", rig.index_of(3), 60.0]])
    async with running(rig):
        await look(200)
        assert rig.files == rig.all[2:]


async def test_promoted_replica_stops_holding_back_purges_from_the_time_it_was_last_seen(autojump_clock) -> None:
    rig = Rig(others=(SECOND,))
    source = rig.node.state.source.source_uuid
    rig.members.says(SECOND, replicas=[[source, rig.index_of(2), 60.0]])
    async with running(rig):
        await look(2.0)
        rig.members.says(SECOND)
        await look()
        (told,) = (each for each in rig.members.told[-1]["replicas"] if each[0] == source)
        assert told[5] == 1, "it is forgotten"
        assert told[2] > 50, "as of the time when it was last seen"


async def test_the_replicas_of_a_removed_channel_are_forgotten(autojump_clock) -> None:
    rig = Rig(others=(SECOND,))
    index = rig.index_of(2)
    rig.members.says(SECOND, replicas=[["there", index, 60.0], ["removed", index, 60.0, 5]])

    def handed_round() -> set[str]:
        return {each[0] for told in rig.members.told[-1:] for each in told["replicas"]}

    async with running(rig):
        await rig.until(lambda: "there" in handed_round())
        rig.members.says(SECOND)
        await look(200)
        assert handed_round() == {"there"}


async def test_a_manual_purge_names_the_replicas_it_would_cut_off(autojump_clock) -> None:
    """Replicas that went away, by name; attached ones are waited for. Nothing is purged."""
    rig = Rig(others=(SECOND,))
    rig.attached = [("here", rig.all[2])]
    gone = ["gone", rig.index_of(2), 60.0, 0, "db7"]
    rig.members.says(SECOND, replicas=[gone, ["new", rig.index_of(4), 60.0]])
    rig.node.lead()
    archive = ["archive", rig.index_of(2), 60.0]
    rig.members.says(SECOND, replicas=[gone, archive, ["new", rig.index_of(4), 60.0]])
    for wanted in (rig.all[3], LATER):
        (lost,) = await rig.purger.would_cut_off(wanted)
        assert (lost.retention_need.replica, lost.retention_need.host) == ("gone", "db7")
        assert lost.bytes_until_file_purged > 0
    assert await rig.purger.would_cut_off(rig.all[1]) == []
    with pytest.raises(UnknownBinlogFileError):
        await rig.purger.would_cut_off("binlog.999999")
    assert rig.files == rig.all


async def test_running_recovery_protects_its_binlogs_from_age_based_and_manual_purges(autojump_clock) -> None:
    """By age and by hand, until it is gone; but room is made all the same."""
    rig = Rig(policy=RetentionPolicy(file_age_seconds_max=60))
    rig.now = LATER
    user = User(name="r", end=LogEnd(file=2, position=99))
    rig.node.held.command(Command(user_changes=UserChanges(users=[user])))
    async with running(rig):
        await look()
        await rig.purger.purge_to(rig.all[3])
        assert rig.files == rig.all
        rig.reserve_for(len(rig.node.held.log.entries) - rig.index_of(2) + 4)
        await look()
        assert rig.files == rig.all[1:]
        rig.node.held.command(Command(user_changes=UserChanges(dropped=["r"])))
        await rig.until(lambda: rig.files == rig.all[3:])


async def test_without_an_age_limit_nothing_is_purged_while_there_is_space(autojump_clock) -> None:
    """However old it is."""
    rig = Rig()
    rig.now = LATER
    async with running(rig):
        await look()
        assert rig.files == rig.all


async def test_the_leader_shares_known_replica_positions_with_all_members(autojump_clock) -> None:
    """So that whoever leads next waits for the same replicas."""
    rig = Rig(others=(SECOND,))
    rig.attached = [("here", rig.all[1])]
    rig.members.says(SECOND, replicas=[["there", rig.index_of(3), 5.0]])
    async with running(rig):
        await look()
        told = rig.members.told[-1]
    assert isinstance(told, dict)
    names = {name: index for name, index, _ in told["replicas"]}
    assert names == {"here": rig.index_of(2), "there": rig.index_of(3)}


async def test_metric_warns_before_binlogs_that_a_replica_needs_are_purged(autojump_clock) -> None:
    """Its metric falls as the log grows, to 0 when its file is gone."""
    rig = Rig()
    rig.attached = [("slow", rig.all[0]), ("quick", rig.all[3])]
    rig.reserve_for(len(rig.node.held.log.entries) + 2)

    def left(replica: str) -> float:
        rig.purger.show()
        return metrics.value("kingbus_replica_bytes_until_cut_off", replica=replica)

    async with running(rig):
        await look()
        first = left("slow")
        assert 0 < first < left("quick")
        rig.node.held.hold(binlog(5, range(17, 19)), size=1)
        await look()
        assert rig.all[0] not in rig.files
        assert left("slow") == 0 < left("quick")
        labels = {"channel": "", "replica": "slow", "host": ""}
        seconds = "kingbus_replica_seconds_until_cut_off"
        assert metrics.PROMETHEUS_REGISTRY.get_sample_value(seconds, labels) == 0
        assert metrics.value("kingbus_binlog_files") == len(rig.files)
        assert metrics.value("kingbus_binlog_first_file", file=rig.files[0]) == 1


async def test_a_manual_purge_by_file_or_time_keeps_files_that_are_being_read(autojump_clock) -> None:
    """To a file or before a time; what is being read stays; an unknown file is an error."""
    rig = Rig(others=(SECOND,))
    rig.members.says(SECOND)
    rig.node.lead()
    with pytest.raises(UnknownBinlogFileError, match="no such file"):
        await rig.purger.purge_to("binlog.999999")
    await rig.purger.purge_to(rig.all[1])
    assert rig.files == rig.all[1:]
    rig.members.says(SECOND, replicas=[["there", rig.index_of(2), 1.0]])
    await rig.purger.purge_to(rig.all[3])
    assert rig.files == rig.all[2:]
    await look(10)
    rig.members.says(SECOND)
    await rig.purger.purge_before(LATER)
    assert rig.files == rig.all[3:]
    assert rig.purger.has_nothing_left_to_purge
    await rig.purger.purge_to(rig.all[3])
    assert rig.files == rig.all[3:]


async def test_attached_replicas_of_a_channel_are_collected_from_every_member(autojump_clock) -> None:
    """Who left a moment ago is not attached, although the files that they need are kept."""
    rig = Rig(others=(2,))
    index = rig.index_of(1)
    rig.attached = [("here", rig.files[0])]
    told = [["there", index, 0.0], ["gone", index, 0.5], ["of no channel", index, 0.0, 5]]
    rig.members.says(2, replicas=told)
    assert await rig.purger.replicas.fetch_attached_replicas(0) == ["here", "there"]
    assert await rig.purger.replicas.fetch_attached_replicas(5) == []
    rig.attached = []
    await trio.sleep(1)
    rig.members.says(2, replicas=[["there", index, 1.0]])
    assert await rig.purger.replicas.fetch_attached_replicas(0) == []


async def test_listing_attached_replicas_waits_for_a_slow_members_reply(autojump_clock) -> None:
    rig = Rig(others=(2,))
    rig.members.says(2, replicas=[["there", rig.index_of(1), 0.0]])
    rig.members.answer_seconds = 3
    assert await rig.purger.replicas.fetch_attached_replicas(0) == ["there"]


async def test_a_node_that_has_yet_to_receive_a_replicas_file_does_not_call_it_cut_off() -> None:
    """A new member hears of the replicas before it has any file."""
    rig = Rig()
    rig.node.state.files.clear()
    ahead = OldestBinlogNeededByReplica(replica="attached", index=rig.node.state.index + 1, seen_seconds_ago=0.0)
    rig.purger.replicas.restore_saved_replica_positions([ahead, replace(ahead, replica="overtaken", index=1)])
    assert [(each.retention_need.replica, each.needs_purged_file) for each in rig.purger.seen()] == [
        ("overtaken", True)
    ]


async def test_replicas_whose_dump_was_refused_stay_in_the_replica_list() -> None:
    """Servers, and programs that have read before. They can be forgotten at once."""
    rig = Rig()
    rig.left = [
        ReplicaDisconnect(replica="known", host="h", file=rig.files[1]),
        ReplicaDisconnect(replica="known", host="h", file="", refusal="other"),
        ReplicaDisconnect(replica="stranger", host="h", file="", refusal="purged"),
        ReplicaDisconnect(replica="new", host="h", file="", refusal="ahead", is_server=True),
        ReplicaDisconnect(replica="old", host="h", file="", refusal="purged", is_server=True),
    ]
    assert [
        (each.retention_need.replica, each.retention_need.dump_refusal_reason, each.needs_purged_file)
        for each in rig.purger.seen()
    ] == [("known", "other", False), ("new", "ahead", False), ("old", "purged", True)]
    assert rig.purger.replicas.get_recently_connected_replicas() == set()
    await rig.purger.replicas.forget_replica("old")
    assert len(rig.purger.seen()) == 2


async def test_refused_old_source_is_tracked_as_a_replica_only_after_the_failover() -> None:
    """In a switchover the old source may be attached before the relay has left it."""
    rig = Rig()
    old = rig.node.state.source.source_uuid
    rig.left = [ReplicaDisconnect(replica=old, host="h", file="", refusal="other", is_server=True)]
    assert rig.purger.seen() == []

    rig.node.held.session(epoch=2, uuid=bytes(range(16)))

    assert [(each.retention_need.replica, each.retention_need.dump_refusal_reason) for each in rig.purger.seen()] == [
        (old, "other")
    ]


async def test_follower_notifies_other_members_once_when_a_replica_disconnects(autojump_clock) -> None:
    """Without this, a replica that was attached only briefly is unknown to them for seconds."""
    rig = Rig(others=(SECOND,))
    rig.members.says(SECOND)
    async with running(rig, leads=False):
        await look()
        assert rig.members.told == []
        rig.left.append(ReplicaDisconnect(replica="brief", host="h", file=rig.files[1]))
        await look(1.0)
        (told,) = rig.members.told
        assert [each[:2] for each in told["replicas"]] == [["brief", rig.index_of(2)]]
        await look()
        assert len(rig.members.told) == 1


async def test_a_burst_that_fills_the_reserve_is_purged_before_the_next_regular_check(autojump_clock) -> None:
    rig = Rig()
    rig.reserve_for(len(rig.node.held.log.entries) + 4)
    async with running(rig):
        await look(20.2)
        assert rig.files == rig.all
        rig.node.held.hold(binlog(5, range(17, 21)), size=1)
        await look(0.1)
        assert rig.all[0] not in rig.files


async def test_commits_far_below_the_reserve_cause_no_extra_checks(autojump_clock, monkeypatch) -> None:
    rig, checks = Rig(), []
    usage = rig.disk.get_disk_usage
    monkeypatch.setattr(rig.disk, "get_disk_usage", lambda: replace(usage(), segment_bytes=1 << 20))
    monkeypatch.setattr(rig.purger.backpressure, "review", lambda: checks.append(None))
    async with running(rig):
        for number in range(5, 30):
            rig.node.held.hold(binlog(number, range(number + 12, number + 13)), size=1)
            await look(0.1)
    assert len(checks) == 3
