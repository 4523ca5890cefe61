"""What the journal says, and what it leaves out."""

from collections.abc import Sequence
from dataclasses import replace

import trio

from kingbus.admin.journal import observations as facts
from kingbus.admin.journal.change_detector import (
    FORGET_SUBJECT_AFTER_SECONDS,
    JOURNAL_KIND_LEADER,
    JOURNAL_KIND_MEMBER,
    JOURNAL_KIND_PURGE,
    JOURNAL_KIND_REPLICA,
    JOURNAL_KIND_WARNING,
    PURGE_ENTRY_INTERVAL_SECONDS,
    REPLICAS_NAMED_PER_ENTRY_MAX,
    SUBJECT_LINES_PER_MINUTE_MAX,
    JournalChangeDetector,
    JournalObservation,
    build_journal_lines,
)
from kingbus.admin.journal.webhook import ClusterEventWebhook
from kingbus.base.membership.cluster import Cluster
from kingbus.base.membership.member import Member
from kingbus.base.pb.command_pb2 import JournalLine, SourceConfig
from kingbus.cluster.node.leadership import LeadershipTracker
from kingbus.relay.retention.purger import ReplicaPurgeForecast
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.retention import OldestBinlogNeededByReplica
from tests.support.admin.fakes import FakeReceiverStatus, FakeStatus
from tests.support.memory_node import eventually

UP = JournalObservation(kind=JOURNAL_KIND_MEMBER, subject="n2", state="up", text="n2 is up")
DOWN = replace(UP, state="down", text="n2 is down", is_normal_state=False)
WARNED = JournalObservation(
    kind=JOURNAL_KIND_WARNING,
    subject="n1",
    state="on",
    text="n1: 7 s ahead",
    is_normal_state=False,
    code="clock-differs",
)


def told(news: JournalChangeDetector, kind: str, facts: Sequence[JournalObservation], now: float = 0.0) -> list[str]:
    """The states that get a line, which is then stored."""
    found = news.find_changed_states(kind, facts, now)
    news.mark_as_recorded(found, now)
    return [each.state for each in found]


def test_new_leader_does_not_journal_states_that_are_already_normal() -> None:
    """What is as ever is told once it has changed, and each state once."""
    news = JournalChangeDetector(())
    assert told(news, JOURNAL_KIND_MEMBER, [UP]) == []
    assert told(news, JOURNAL_KIND_MEMBER, [DOWN], 1) == ["down"]
    assert told(news, JOURNAL_KIND_MEMBER, [DOWN], 2) == []
    assert told(JournalChangeDetector(()), JOURNAL_KIND_MEMBER, [DOWN]) == ["down"]
    assert told(news, JOURNAL_KIND_MEMBER, [UP, replace(UP, subject="n3")], 3) == ["up", "up"]


def test_new_leader_journals_each_state_change_missed_during_the_election_once() -> None:
    """It repeats nothing, and tells what changed when nobody led."""
    lines = build_journal_lines([DOWN, WARNED], 0, 100.0)
    news = JournalChangeDetector(lines)
    assert told(news, JOURNAL_KIND_MEMBER, [DOWN], 101) == []
    assert told(news, JOURNAL_KIND_WARNING, [replace(WARNED, text="n1: 12 s behind")], 101) == []
    assert told(JournalChangeDetector(lines), JOURNAL_KIND_MEMBER, [UP], 101) == ["up"]


async def test_an_invalid_webhook_host_name_causes_a_warning() -> None:
    """The node goes on and says why nothing is delivered."""
    leadership, state = LeadershipTracker(), RelayState()
    leadership.set(1)
    state.journal = (JournalLine(time=1),)
    webhook = ClusterEventWebhook(
        "http://a..b/x", token=None, cluster_id="1", leadership=leadership, state=lambda: state, clock=lambda: 0.0
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(webhook.run)
        (told,) = await eventually(lambda: list(map(str, webhook.problems())), "a warning")
        nursery.cancel_scope.cancel()
    assert told.endswith("does not accept events: no host can have this name")


def test_journal_event_that_failed_to_be_stored_is_retried_at_the_next_poll() -> None:
    """A line that could not be stored comes with the next look."""
    news = JournalChangeDetector(())
    assert (
        news.find_changed_states(JOURNAL_KIND_MEMBER, [DOWN], 0)
        == news.find_changed_states(JOURNAL_KIND_MEMBER, [DOWN], 1)
        == [DOWN]
    )


def test_journal_records_member_removals_and_cleared_warnings() -> None:
    """Of members that were removed, and of warnings, unless the member does not answer."""
    news = JournalChangeDetector(())
    assert told(news, JOURNAL_KIND_WARNING, [WARNED]) == ["on"]
    assert news.find_changed_states(JOURNAL_KIND_WARNING, [], 1, judge=lambda _: "") == []
    assert told(news, JOURNAL_KIND_WARNING, [], 2) == ["over"]
    assert told(news, JOURNAL_KIND_WARNING, [], 3) == []
    assert told(news, JOURNAL_KIND_WARNING, [WARNED], 4) == ["on"]
    told(news, JOURNAL_KIND_MEMBER, [UP, replace(UP, subject="n3")], 5)
    texts = [each.text for each in news.find_changed_states(JOURNAL_KIND_MEMBER, [], 6)]
    assert texts == ["n2 was removed from the cluster", "n3 was removed from the cluster"]
    assert told(news, JOURNAL_KIND_MEMBER, [], 6) == ["removed", "removed"]
    assert told(news, JOURNAL_KIND_MEMBER, [], 7 + FORGET_SUBJECT_AFTER_SECONDS) == []


def test_a_joining_member_is_not_journaled_as_down_before_it_has_joined() -> None:
    """It is not down before it has come, and then it has joined."""
    members = tuple(
        Member(id=number, name=f"n{number}", peer_urls=(f"http://h:{number}",), learner=number == 2)
        for number in (1, 2)
    )
    cluster = Cluster(cluster_id=1, index=1, members=members)
    news, texts = JournalChangeDetector(()), []
    for up, announced in (({1}, ()), ({1, 2}, (2,)), ({1}, (2,))):
        status = FakeStatus(1, "leader", 1, 10, up=frozenset(up))
        found = news.find_changed_states(JOURNAL_KIND_MEMBER, list(facts.members(cluster, status, announced)), 0)
        news.mark_as_recorded(found, 0)
        texts += [each.text for each in found]
    assert texts == ["n2 has joined the cluster", "n2 is down"]


def test_journaled_receiver_error_contains_the_source_address_only_once() -> None:
    """Most do by themselves."""
    state = RelayState()
    state.source_config = SourceConfig(addresses=["h:1"])
    for error in ("h:1: Connection refused", "Connection refused"):
        receiver = FakeReceiverStatus(status="connecting", error=error, address="h:1")
        (fact,) = facts.observe_replication_state("", state, receiver)
        assert fact.text == "h:1: Connection refused"


def test_starting_receiver_is_not_journaled_as_stopped() -> None:
    state = RelayState()
    for started, expected in ((True, ""), (False, "stopped")):
        state.source_config = SourceConfig(addresses=["h:1"], started=started)
        (fact,) = facts.observe_replication_state("", state, FakeReceiverStatus(status="stopped"))
        assert fact.state == expected


def test_journal_distinguishes_replicas_on_the_same_host_by_uuid() -> None:
    needs = [
        OldestBinlogNeededByReplica(replica=uuid, index=1, seen_seconds_ago=0, host=host)
        for uuid, host in (("a", "db1"), ("b", "db1"), ("c", "db2"))
    ]
    seen = [
        ReplicaPurgeForecast(retention_need=each, bytes_until_file_purged=1, seconds_until_file_purged=None)
        for each in needs
    ]
    observed = facts.replicas(seen, {0: ""}, None, {})
    assert [each.name for each in observed] == ["db1 (a)", "db1 (b)", "db2"]
    observed = facts.replicas(seen, {0: ""}, None, {("", "a"): "db1.example:3306"})
    assert next(observed).text == "replica db1.example:3306 is attached"


def test_journal_entries_for_a_flapping_member_are_rate_limited() -> None:
    """A few lines a minute about each subject; the last state is told in the end."""
    news = JournalChangeDetector(())
    looks = [told(news, JOURNAL_KIND_MEMBER, [(UP, DOWN)[at % 2]], at) for at in range(59)]
    assert sum(map(len, looks)) == SUBJECT_LINES_PER_MINUTE_MAX
    assert told(news, JOURNAL_KIND_MEMBER, [UP], 200) + told(news, JOURNAL_KIND_MEMBER, [DOWN], 201) != []
    purges = [
        JournalObservation(kind=JOURNAL_KIND_PURGE, subject="", state=f"binlog.{at}", text="") for at in range(100)
    ]
    news = JournalChangeDetector(())
    told(news, JOURNAL_KIND_PURGE, purges[:1])
    assert [at for at in range(1, 100) if told(news, JOURNAL_KIND_PURGE, [purges[at]], at * 20)] == [
        1,
        1 + int(PURGE_ENTRY_INTERVAL_SECONDS) // 20,
        1 + 2 * int(PURGE_ENTRY_INTERVAL_SECONDS) // 20,
        1 + 3 * int(PURGE_ENTRY_INTERVAL_SECONDS) // 20,
    ]
    leaders = [JournalObservation(kind=JOURNAL_KIND_LEADER, subject="", state=str(at), text="") for at in range(20)]
    assert sum(len(told(news, JOURNAL_KIND_LEADER, [each], 0)) for each in leaders) == len(leaders) - 1


def test_creating_the_first_binlog_is_not_journaled_as_a_purge() -> None:
    """A new cluster has no files at first, and nothing was purged when it gets one."""
    news = JournalChangeDetector(())
    first = JournalObservation(kind=JOURNAL_KIND_PURGE, subject="", state="binlog.1", text="")
    assert told(news, JOURNAL_KIND_PURGE, []) == told(news, JOURNAL_KIND_PURGE, [first], 1) == []
    assert told(news, JOURNAL_KIND_PURGE, [replace(first, state="binlog.2")], 2) == ["binlog.2"]


def test_unknown_member_state_creates_no_journal_entry() -> None:
    """An empty state is neither news nor an end."""
    news = JournalChangeDetector(())
    told(news, JOURNAL_KIND_MEMBER, [UP])
    assert told(news, JOURNAL_KIND_MEMBER, [replace(UP, state="")], 1) == []
    assert told(news, JOURNAL_KIND_MEMBER, [UP], 2) == []


def test_simultaneous_replica_events_are_combined_into_one_journal_entry() -> None:
    """One line for all that come at once; ids rise even when the clock goes back."""
    replicas = [
        JournalObservation(kind=JOURNAL_KIND_REPLICA, subject=f"uuid-{at}", name=f"host{at}", state="attached", text="")
        for at in range(REPLICAS_NAMED_PER_ENTRY_MAX + 3)
    ]
    (line,) = build_journal_lines(replicas, 0, 1.0)
    assert line.text == "8 replicas are attached: host0, host1, host2, host3, host4 and 3 more"
    lines = build_journal_lines([*replicas[:2], DOWN], 5_000_000, 1.0)
    assert [each.time for each in lines] == [5_000_001, 5_000_002, 5_000_003]


def test_journal_texts_are_truncated_and_free_of_control_codes() -> None:
    """What a replica or a source calls itself is bounded, and has no control codes."""
    (line,) = build_journal_lines([replace(DOWN, text="\x1b[2J" + "x" * 5000)], 0, 1.0)
    assert line.text.isprintable()
    assert len(line.text) <= 500
