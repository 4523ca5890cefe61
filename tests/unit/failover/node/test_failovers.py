"""How the journal tells a promotion, and what becomes of the old source."""

from dataclasses import replace

from kingbus.admin.journal.change_detector import (
    FORGET_SUBJECT_AFTER_SECONDS,
    JOURNAL_KIND_SOURCE,
    JournalChangeDetector,
    JournalObservation,
    build_journal_lines,
)
from kingbus.base.pb.command_pb2 import FencedServer, JournalLine, Promotion
from kingbus.failover.node.events import (
    GUARD_REASONS_WAIT_SECONDS,
    LOGGED_CALLED_OFF_PROMOTIONS_MAX,
    PromotionJournalObserver,
)
from kingbus.failover.node.guards import FormerSourceState
from kingbus.failover.node.models import Rewound
from kingbus.failover.node.promotion_evidence import ObservedPromotion
from kingbus.failover.node.promotions import PromotionOperations
from kingbus.relay.source.monitor.monitor import ReplicationConnectionState
from kingbus.relay.state.instances import ROLE_FORMER_SOURCE, ROLE_REPLICA, DatabaseInstance
from tests.support.admin.api_client import Browser
from tests.support.admin.failover import CANDIDATES, FIRST, SECOND, THIRD
from tests.support.admin.fakes import Pair

OLD = DatabaseInstance(address="old:1", role=ROLE_FORMER_SOURCE)
REASONS = ["new:1 is chosen as the only fit candidate", "third:1 is not chosen: it is suspect"]
FENCED = [FencedServer(address="old:1")]


def record(state: str, time: int = 102, **more: object) -> Promotion:
    fields = {"id": 7, "replaces": "old:1", "candidate": "new:1", "by_guard": True} | more
    return Promotion(state=state, time=time, **fields)


def witnessed(state: str, **more: object) -> ObservedPromotion:
    return ObservedPromotion(
        promotion_record=record(state, **more),
        first_noticed_at=102,
        was_begun_on_this_leader=True,
        source_loss_reason="nobody reaches it",
        old_source_last_alive_at=100.5,
        guard_candidate_reasons=REASONS,
    )


class Journal:
    """The lines so far. Each call stands for a new leader, which has nothing but these lines."""

    def __init__(self, channel: str = "") -> None:
        self.channel = channel
        self.lines: list[JournalLine] = []

    def promotion(self, found: ObservedPromotion, now: float) -> list[str]:
        story = PromotionJournalObserver(self.channel, self.lines, now)
        return self._add(list(story.observe_promotion_steps([found], [], "")), now)

    def old_source(self, last: Promotion, entry: DatabaseInstance | None, seen: FormerSourceState) -> list[str]:
        now = self.lines[-1].time / 1e6 + 60
        story = PromotionJournalObserver(self.channel, self.lines, now)
        return self._add(list(story.observe_old_sources(last, filter(None, [entry]), {"old:1": seen})), now)

    def _add(self, observed: list[JournalObservation], now: float) -> list[str]:
        news = JournalChangeDetector(self.lines).find_changed_states(JOURNAL_KIND_SOURCE, observed, now)
        added = build_journal_lines(news, self.lines[-1].time if self.lines else 0, now)
        self.lines += added
        return [each.text for each in added]


def test_failover_steps_are_journaled_once_and_in_order() -> None:
    journal, found = Journal(), replace(witnessed("done", time=103), ended_at=103.25)
    assert journal.promotion(found, 104) == [
        "the source old:1 is lost: nobody reaches it. Its last known sign of life was at 1970-01-01T00:01:40.5Z",
        *REASONS,
        "a guard promoted new:1 in place of old:1",
        (
            "database writes paused for at most 2.8 s, from the last known sign of life of old:1 at "
            "1970-01-01T00:01:40.5Z to the end of the promotion at 1970-01-01T00:01:43.2Z"
        ),
    ]
    assert (journal.lines[3].subject, journal.lines[3].state) == ("promotion 7", "promoted, new:1")
    assert journal.promotion(found, 105) == []


def test_journal_keeps_receiver_status_and_source_switch_events_in_order() -> None:
    pulling = JournalObservation(kind=JOURNAL_KIND_SOURCE, subject="", state="any", text="")
    for address, index in (("old:1", 0), ("new:1", 3)):
        told = PromotionJournalObserver("", (), 104).observe_promotion_steps([witnessed("done")], [pulling], address)
        assert list(told).index(pulling) == index


def test_write_downtime_of_a_failover_is_computed_across_a_raft_leader_change() -> None:
    journal = Journal("orders")
    journal.promotion(witnessed("begun"), 102)
    promoted, pause = journal.promotion(
        ObservedPromotion(promotion_record=record("done", 110), first_noticed_at=115), 115
    )
    assert promoted == "channel orders: a guard promoted new:1 in place of old:1"
    assert "at most 10.5 s, from the last known sign of life of old:1" in pause


def test_journal_waits_a_limited_time_for_the_guards_failover_explanation() -> None:
    found = ObservedPromotion(promotion_record=record("done"), first_noticed_at=105)
    assert Journal().promotion(found, 105) == []
    assert Journal().promotion(replace(found, guard_candidate_reasons=REASONS), 105)[:2] == REASONS
    chosen, _, pause = Journal().promotion(found, 105 + GUARD_REASONS_WAIT_SECONDS)
    assert chosen == "the new source new:1 is chosen for reasons that only the guard's output shows"
    assert pause.endswith("when writes stopped is not known, so the pause cannot be measured")
    assert Journal().promotion(found, 200 + FORGET_SUBJECT_AFTER_SECONDS) == []


def test_failover_downtime_includes_the_time_of_an_earlier_unfinished_promotion() -> None:
    journal = Journal()
    journal.promotion(witnessed("switched"), 102)
    second = witnessed("done", id=9, time=120, replaces="new:1", unfinished=record("switched"))
    pause = journal.promotion(replace(second, old_source_last_alive_at=115), 130)[-1]
    assert "at most 20.5 s, from the last known sign of life of old:1" in pause


def test_switchover_write_downtime_is_measured_from_fencing_the_old_source() -> None:
    journal, begun = Journal(), record("begun", by_guard=False, fenced=FENCED)
    assert journal.promotion(
        ObservedPromotion(promotion_record=begun, first_noticed_at=90, old_source_fenced_at=101.5), 102
    ) == ["new:1 is chosen by an operator as the new source", "the promotion makes old:1 read-only"]
    done = record("done", by_guard=False, fenced=FENCED)
    pause = journal.promotion(ObservedPromotion(promotion_record=done, first_noticed_at=103, ended_at=102.0), 103)[-1]
    assert pause.startswith("database writes paused for at most 0.5 s, from the fence of the old source")
    assert journal.old_source(done, OLD, "") == ["the old source old:1 is fenced: it is read-only, and no replica yet"]


def test_write_downtime_start_is_unknown_if_the_old_source_was_already_read_only() -> None:
    fenced = [FencedServer(address="old:1", were_on=["read_only"])]
    done = record("done", by_guard=False, fenced=fenced)
    pause = Journal().promotion(
        ObservedPromotion(promotion_record=done, first_noticed_at=90, old_source_fenced_at=101), 103
    )[-1]
    assert pause.endswith("when writes stopped is not known, so the pause cannot be measured")


def test_repeated_failed_promotions_are_journaled_only_up_to_a_limit() -> None:
    journal = Journal()
    told = [journal.promotion(witnessed("called-off", id=at), 102 + at) for at in range(1, 50)]
    assert told[0][-1] == "the promotion of new:1 was called off"
    assert sum(map(bool, told)) == LOGGED_CALLED_OFF_PROMOTIONS_MAX
    assert len(journal.promotion(witnessed("done", id=50), 160)) == 5


def test_journal_tracks_the_old_source_until_it_rejoins_even_after_another_promotion() -> None:
    journal, done = Journal(), record("done")
    journal.promotion(witnessed("done"), 103)
    assert journal.old_source(done, OLD, "") == []
    assert journal.old_source(done, OLD, "down") == [
        "the old source old:1 is down, and has not rejoined as a replica of the new source"
    ]
    assert journal.old_source(done, OLD, "") == journal.old_source(done, OLD, "down") == []
    later = record("begun", id=9, replaces="new:1")
    assert journal.old_source(later, replace(OLD, held="it has DDL"), "read-only") == [
        "the old source old:1 cannot become a replica yet, and waits for an operator: it has DDL"
    ]
    assert journal.old_source(later, replace(OLD, role=ROLE_REPLICA), "") == [
        "the old source old:1 has rejoined as a read-only replica"
    ]
    assert journal.old_source(later, None, "") == []


def test_journal_entry_for_a_rollback_lists_the_gtids_and_the_saved_binlog_copy() -> None:
    report = Rewound(address="old:1", transactions=2, gtids="a:8-9", file="/saved/a.binlog")
    (told,) = PromotionJournalObserver("", (), 0).observe_undone_transactions([report])
    assert told.text == (
        "old:1 was rewound by 2 transactions that no other server has (a:8-9); a copy is in /saved/a.binlog"
    )


async def test_leader_records_the_reasons_and_timing_of_each_replica_promotion() -> None:
    """A guard's reasons may come first, and those for another candidate do not count."""
    pair = Pair()
    browser, evidence = Browser(pair.n2), pair.n1.subject(PromotionOperations).evidence
    await Browser(pair.n1).data("PUT", "/binlog/syncer/start", CANDIDATES)
    receiver = pair.n1.receiver
    await receiver.records.store_source_choice(receiver.records.choice(pair.shared.state.source_config))
    receiver.session = ReplicationConnectionState(is_running=True)
    assert not evidence.recent_promotions()
    receiver.session = ReplicationConnectionState(failures=1)
    for candidate in (SECOND, THIRD):
        body = {"candidate": candidate, "replaces": FIRST, "reasons": [candidate]}
        await browser.data("POST", "/binlog/syncer/guard/reasons", body)
    body = {"candidate": SECOND, "replaces": FIRST, "is_lost": True}
    begun = await browser.data("POST", "/binlog/syncer/promotion", body)
    for state in ("calling-off", "called-off"):
        await browser.data("PUT", "/binlog/syncer/promotion", {"id": begun["id"], "state": state})
    await browser.data("POST", "/binlog/syncer/promotion", {"candidate": THIRD, "replaces": FIRST})
    first, second = evidence.recent_promotions()
    assert (first.promotion_record.state, first.guard_candidate_reasons) == ("called-off", [SECOND])
    assert first.source_loss_reason == "it does not answer the operator's command"
    assert 0 < first.old_source_last_alive_at <= first.ended_at
    assert (second.promotion_record.state, second.source_loss_reason) == ("begun", "")
